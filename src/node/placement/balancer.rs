//! The balancer: a background task on the root group's leader that executes the planned replica
//! moves and leader transfers. It persists nothing; a new leader plans from scratch.

use crate::cluster::liveness::is_full;
use crate::placement::balance_plan::{BalancePlanner, Move, MoveConstraints, MoveKind};
use crate::placement::component::Placement;
use crate::replica::group::RootGroup;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::NodeId;
use dfs_env::worker::{Errors, Worker};
use dfs_proto::LocationCursor;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Interval between balancing rounds. Request rates reflect a change within ten seconds.
const BALANCE_INTERVAL: Duration = Duration::from_secs(5);
/// A group is not moved again for this long, because a new leader reports no load at first.
const MOVE_COOLDOWN: Duration = Duration::from_secs(30);
/// Interval at which the relocation request of a replica move is renewed.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// A replica move is abandoned after this time, so that another can be tried.
const MOVE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// A node that had no space for a replica receives no replica of any group for this long.
const EXCLUDED_FOR: Duration = Duration::from_secs(600);

/// Plans balancing moves while this node leads the root group, and runs each in its own task.
#[derive(Default)]
pub(crate) struct BalanceWorker {
    constraints: Arc<Mutex<MoveConstraints>>,
    /// The inputs of the last plan, if it had no moves.
    balanced: Option<PlanInputs>,
}

/// Identifies all that a plan depends on.
#[derive(PartialEq, Eq)]
struct PlanInputs {
    locations: LocationCursor,
    view: u64,
    online: BTreeSet<NodeId>,
    constraints: MoveConstraints,
}

impl Worker for BalanceWorker {
    type Component = Placement;
    const NAME: &'static str = "balance";

    async fn wait(&mut self, placement: &Arc<Placement>) {
        placement.env.wait_for_tick(BALANCE_INTERVAL).await;
    }

    async fn work(&mut self, placement: &Arc<Placement>, errors: &Errors) {
        let Some(root) = placement.replicas.leading_root() else {
            return;
        };
        let constraints = &self.constraints;
        let faulty = placement.faulty_nodes(&root);
        constraints
            .lock()
            .set_faulty(faulty, placement.env.clock.now());
        let inputs = PlanInputs {
            locations: placement.cluster.published_locations(),
            view: placement.cluster.view().cluster.version,
            online: placement.cluster.online_nodes(),
            constraints: constraints.lock().clone(),
        };
        if self.balanced.as_ref() == Some(&inputs) {
            return;
        }
        let moves = match placement.plan_balancing_moves(&root, &inputs.constraints) {
            Ok(moves) => moves,
            Err(error) => {
                tracing::debug!(%error, "cannot plan balancing moves");
                errors.record(&error);
                return;
            }
        };
        self.balanced = moves.is_empty().then_some(inputs);
        for step in moves {
            constraints.lock().begin(&step);
            let this = placement.clone();
            let constraints = constraints.clone();
            let errors = errors.clone();
            let task = async move {
                match this.execute_balancing_move(step).await {
                    Ok(()) => tracing::info!(%step, "balancing move finished"),
                    Err(error) => {
                        tracing::info!(%step, %error, "balancing move failed");
                        errors.record(&error);
                        if error.code == Code::NoSpace {
                            let until = this.env.clock.now() + EXCLUDED_FOR;
                            constraints.lock().exclude(step.to, until);
                        }
                    }
                }
                constraints.lock().release_nodes(&step);
                tokio::time::sleep(MOVE_COOLDOWN).await;
                constraints.lock().release_group(&step);
            };
            placement.env.spawn.spawn("balance", Box::pin(task));
        }
    }
}

impl Placement {
    fn plan_balancing_moves(
        &self,
        root: &RootGroup,
        constraints: &MoveConstraints,
    ) -> Result<Vec<Move>> {
        let view = self.cluster.view();
        let planner = BalancePlanner {
            nodes: &view.cluster.nodes,
            online: &self.cluster.online_nodes(),
            groups: &self.cluster.all_group_locations(root)?,
            constraints,
        };
        let mut moves = planner.plan();
        moves.extend(planner.plan_idle_transfers(&moves));
        Ok(moves)
    }

    /// Returns the nodes whose last heartbeat reported a full disk or another fault.
    fn faulty_nodes(&self, root: &RootGroup) -> BTreeSet<NodeId> {
        let view = self.cluster.view();
        let now = self.env.clock.now();
        let liveness = self.cluster.liveness(root);
        let faulty = view.members().filter(|info| {
            let last = liveness.last(info.node, now);
            last.is_some_and(|(_, it)| is_full(it) || !it.faults.faults.is_empty())
        });
        faulty.map(|info| info.node).collect()
    }

    async fn execute_balancing_move(&self, step: Move) -> Result<()> {
        match step.kind {
            MoveKind::Leader => self.transfer_leadership(step.group, step.to).await,
            MoveKind::Replica => {
                let to = BTreeSet::from([step.to]);
                let until = self.env.clock.now() + MOVE_TIMEOUT;
                while !self.relocate_replicas(step.group, &to, false).await? {
                    if self.env.clock.now() >= until {
                        return Err(Error::unavailable("the replica move timed out"));
                    }
                    tokio::time::sleep(RENEW_INTERVAL).await;
                }
                Ok(())
            }
        }
    }
}
