//! Background task that changes the membership of the groups that this node leads: it adds,
//! replaces and spreads replicas. The pure planner decides, and this task executes one step at a
//! time.
//!
//! It also checks whether local replicas that get no messages from a leader have been removed.

use crate::placement::component::Placement;
use crate::placement::member_plan::{
    MemberChange, MemberPlanner, MemberState, has_quorum_without, tie_breaker,
};
use crate::replica::activity::Visits;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, NodeId, ReplicaId};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::call;
use dfs_raft::RaftGroup;
use dfs_root::{RootCommand, RootOutput};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of each group's membership.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// The interval of the checks that follow a change, and their number. Adding a replica takes several
/// changes, each of which waits for the one before.
const FOLLOW_UP_INTERVAL: Duration = Duration::from_millis(50);
const FOLLOW_UPS: u32 = 6;
/// Timeout for a step that another node executes.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// A learner that lags by at most this many entries has caught up.
const CAUGHT_UP_ENTRIES: u64 = 1_000;
/// A learner on an online node that makes no progress for this long is replaced.
const LEARNER_STUCK_AFTER: Duration = Duration::from_secs(600);
/// Minimum interval between two identical warnings about a group's membership.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// A replica without leader contact for this long checks whether it is still a member.
const LEADERLESS_AFTER: Duration = Duration::from_secs(20);
/// Interval between polls for replicas without leader contact.
const STALE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a leadership transfer.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of replicas of all groups on each node.
pub(crate) type ReplicaCounts = BTreeMap<NodeId, usize>;

/// Executes the next membership change of each group that this node leads.
#[derive(Default)]
pub(crate) struct MembershipWorker {
    visits: Visits,
    /// The latest warning about each group, and its time.
    logged: BTreeMap<GroupId, (Duration, Error)>,
    /// Checks that are still to come at the shorter interval.
    follow_ups: u32,
}

impl Worker for MembershipWorker {
    type Component = Placement;
    const NAME: &'static str = "membership";

    async fn wait(&mut self, placement: &Arc<Placement>) {
        match self.follow_ups {
            0 => placement.env.wait_for_tick(CHECK_INTERVAL).await,
            _ => tokio::time::sleep(FOLLOW_UP_INTERVAL).await,
        }
        self.follow_ups = self.follow_ups.saturating_sub(1);
    }

    async fn work(&mut self, placement: &Arc<Placement>, errors: &Errors) {
        let loads = placement.replica_counts_by_node();
        for (group, running) in placement.replicas.due_replicas(&mut self.visits) {
            if !running.raft().is_leader() {
                // Learner progress from one term of leadership is meaningless in a later one.
                (placement.learners.lock()).retain(|(other, _), _| *other != group);
                continue;
            }
            let result = placement
                .advance_membership(group, running.raft(), &loads)
                .await;
            if result != Ok(false) || !running.raft().members().learners.is_empty() {
                self.visits.again(group);
            }
            match result {
                Ok(has_changed) => {
                    self.logged.remove(&group);
                    if has_changed {
                        self.follow_ups = FOLLOW_UPS;
                    }
                }
                Err(error) if error.code.is_retryable() => {}
                Err(error) => {
                    errors.record(&error);
                    let now = placement.env.clock.now();
                    let is_known = self.logged.get(&group).is_some_and(|(at, logged)| {
                        *logged == error && now.saturating_sub(*at) < LOG_REPEAT_INTERVAL
                    });
                    if !is_known {
                        tracing::warn!(%group, %error, "cannot change the group's membership");
                        self.logged.insert(group, (now, error));
                    }
                }
            }
        }
    }
}

/// Checks whether local replicas without leader contact are still members. They may have been
/// removed without a notification. Separate from the [`MembershipWorker`], because a check may wait
/// long for dead nodes.
#[derive(Default)]
pub(crate) struct StaleReplicaWorker {
    checked_at: BTreeMap<GroupId, Duration>,
}

impl Worker for StaleReplicaWorker {
    type Component = Placement;
    const NAME: &'static str = "stale replicas";

    async fn wait(&mut self, placement: &Arc<Placement>) {
        placement.env.wait_for_tick(STALE_CHECK_INTERVAL).await;
    }

    async fn work(&mut self, placement: &Arc<Placement>, errors: &Errors) {
        let mut leaderless = Vec::new();
        for (group, running) in placement.replicas.awake() {
            if running.raft().since_leader_contact() >= LEADERLESS_AFTER {
                leaderless.push((group, running.raft().status().replica));
            }
        }
        // Replicas that are not running get no messages at all.
        let held = placement.replicas.broken().into_iter();
        for (group, replica, _) in held.chain(placement.replicas.awaiting_repair()) {
            if placement.replicas.running(group).is_none() {
                leaderless.push((group, replica));
            }
        }
        for (group, replica) in leaderless {
            if let Err(error) = placement
                .remove_replica_if_stale(group, replica, &mut self.checked_at)
                .await
            {
                tracing::debug!(
                    %group, %error,
                    "cannot check whether this replica is still a member"
                );
                errors.record(&error);
            }
        }
    }
}

impl Placement {
    /// Executes the next membership change of one group. Returns whether there was one.
    async fn advance_membership(
        self: &Arc<Self>,
        group: GroupId,
        raft: &Arc<RaftGroup>,
        loads: &ReplicaCounts,
    ) -> Result<bool> {
        let members = raft.members();
        let Some(replicas) = self.member_states(group, raft) else {
            return Ok(false);
        };
        let leader = raft.status().replica;
        if replicas
            .iter()
            .any(|member| member.id == leader && member.broken)
        {
            // A broken replica may lack records, and cannot be replaced while it is the leader.
            let intact = replicas.iter().filter(|member| !member.broken);
            let candidates = intact.filter(|member| member.responsive && member.can_vote);
            let candidates: BTreeSet<ReplicaId> = candidates.map(|member| member.id).collect();
            let is_candidate = |replica: ReplicaId| candidates.contains(&replica);
            let transfer = raft.step_down_to(is_candidate, LEADER_TRANSFER_TIMEOUT);
            return transfer.await.map(|()| false);
        }
        let requested = self.relocation_targets(group);
        let next = self.with_member_planner(raft, &replicas, loads, &requested, |planner| {
            planner.next_change()
        });
        let step = match next {
            Some(step) => step,
            // Finish a joint consensus change that an earlier leader left incomplete.
            None if members.joint => {
                let voters = members.voters.iter().map(|(replica, _)| *replica).collect();
                MemberChange::ChangeVoters(voters)
            }
            None => return Ok(false),
        };
        if let MemberChange::ChangeVoters(voters) = &step
            && !members.joint
            && let Some(disagreement) = self.cluster.disagreement(group)
        {
            // Any of its voters may be the right one, or may decide when it returns.
            let view = self.cluster.view();
            let is_needed = |it: &MemberState| {
                disagreement.voters.contains(&(it.id, it.node))
                    && !it.broken
                    && view
                        .node(it.node)
                        .is_some_and(|it| it.state.is_in_cluster())
            };
            if (replicas.iter()).any(|it| is_needed(it) && !voters.contains(&it.id)) {
                self.cluster.ensure_replicas_agree(group)?;
            }
        }
        let change = step.to_string();
        self.apply_member_change(group, raft, &replicas, step)
            .await?;
        tracing::info!(%group, %change, "changed membership");
        Ok(true)
    }

    /// Returns the state of a group's replicas, or `None` if this node does not lead the group.
    pub(super) fn member_states(
        &self,
        group: GroupId,
        raft: &RaftGroup,
    ) -> Option<Vec<MemberState>> {
        let members = raft.members();
        let progress = raft.progress()?;
        let status = raft.status();
        let view = self.cluster.view();
        let broken = self.cluster.broken_replicas(group);
        let reverted = raft.reverted_replicas();
        let responsive = raft.responsive_replicas();
        let now = self.env.clock.now();
        let cannot_vote = self.nodes_without_kek(group);
        let voters = members.voters.iter().map(|member| (member, true));
        let learners = members.learners.iter().map(|member| (member, false));
        let replica = |((id, node), is_voter): (&(ReplicaId, NodeId), bool)| {
            let progress = progress.get(id);
            let matched = progress.copied();
            let matched = matched.map_or(0, |index| index.0);
            // A Raft snapshot advances the learner's index only once it is complete.
            let stuck = !is_voter
                && self.is_learner_stuck(
                    group,
                    *id,
                    matched,
                    raft.is_sending_raft_snapshot(*id),
                    now,
                );
            MemberState {
                id: *id,
                node: *node,
                is_voter,
                can_vote: *id == status.replica
                    || matched > 0
                        && status.last.saturating_sub(matched) <= CAUGHT_UP_ENTRIES
                        && !cannot_vote.contains(node),
                broken: broken.contains(id)
                    || reverted.contains(id)
                    || self.replicas.is_broken(group, *id)
                    || stuck && view.online.contains(node),
                responsive: responsive.contains(id),
            }
        };
        Some(voters.chain(learners).map(replica).collect())
    }

    /// Runs a query against the membership planner for a group that this node leads.
    pub(super) fn with_member_planner<T>(
        &self,
        raft: &RaftGroup,
        replicas: &[MemberState],
        loads: &ReplicaCounts,
        requested: &BTreeSet<NodeId>,
        query: impl Fn(&MemberPlanner<'_>) -> T,
    ) -> T {
        let view = self.cluster.view();
        let status = raft.status();
        query(&MemberPlanner {
            replicas,
            leader: status.replica,
            nodes: &view.cluster.nodes,
            domains: &view.domains,
            tolerance: view.tolerance,
            online: &self.cluster.online_nodes(),
            offline: &view.offline,
            loads,
            tie_breaker: &|node| tie_breaker(status.group, node),
            excluded: &self.excluded_nodes_for(raft, status.group, replicas),
            requested,
        })
    }

    /// Returns the number of replicas on each node.
    pub(super) fn replica_counts_by_node(&self) -> Arc<ReplicaCounts> {
        self.cluster.view().groups.replica_counts()
    }

    async fn apply_member_change(
        self: &Arc<Self>,
        group: GroupId,
        raft: &Arc<RaftGroup>,
        replicas: &[MemberState],
        step: MemberChange,
    ) -> Result<()> {
        tracing::debug!(%group, change = %step, "changing membership");
        match step {
            MemberChange::AddLearner(node) => {
                // Confirm leadership with a quorum first: a newer leader may now rely on the
                // replica on that node.
                raft.read_barrier().await?;
                let term = raft.status().term;
                let here = replicas.iter().find(|replica| replica.node == node);
                let replaces = here.map(|replica| replica.id);
                let replica = match self.cluster.root_command(RootCommand::NextReplica).await? {
                    RootOutput::Replica(replica) => replica,
                    _ => return Err(Error::failed("unexpected reply to a replica id allocation")),
                };
                // Check again: the allocation may have waited for a new root group leader because a
                // node just failed.
                let now = self.member_states(group, raft).unwrap_or_default();
                if replaces.is_some_and(|lost| !has_quorum_without(lost, &now)) {
                    return Err(Error::new(
                        Code::Busy,
                        "the other replicas do not form a quorum",
                    ));
                }
                let request = call::CreateReplica {
                    group,
                    replica,
                    replaces,
                    term,
                };
                let made = self.cluster.peers().call(node, request, STEP_TIMEOUT).await;
                // Do not exclude a node that is merely busy or has just started.
                let exclude = |error: &Error| {
                    if !error.code.is_retryable() {
                        self.exclude_node_for_group(group, node);
                    }
                };
                made.inspect_err(exclude)?;
                raft.add_learner(replica, node).await
            }
            MemberChange::RemoveLearner(replica) => {
                let broken = replicas
                    .iter()
                    .filter(|one| one.id == replica && one.broken);
                broken.for_each(|one| self.exclude_node_for_group(group, one.node));
                raft.remove_learner(replica).await?;
                self.notify_removed_replicas(group, replicas, &BTreeSet::from([replica]));
                Ok(())
            }
            MemberChange::ChangeVoters(voters) => {
                raft.change_voters(&voters).await?;
                let gone: BTreeSet<ReplicaId> = replicas
                    .iter()
                    .map(|replica| replica.id)
                    .filter(|id| !voters.contains(id))
                    .collect();
                self.notify_removed_replicas(group, replicas, &gone);
                self.local.heartbeat_now.notify_one();
                Ok(())
            }
        }
    }

    /// Notifies nodes that their replicas were removed. A node that misses this finds out by its
    /// own membership check.
    fn notify_removed_replicas(
        self: &Arc<Self>,
        group: GroupId,
        replicas: &[MemberState],
        gone: &BTreeSet<ReplicaId>,
    ) {
        for replica in replicas.iter().filter(|replica| gone.contains(&replica.id)) {
            let this = self.clone();
            let to = replica.node;
            let id = replica.id;
            let notify = async move {
                let logged = if to == this.local.id {
                    this.replicas.remove(group, id).await
                } else {
                    let request = call::RemoveReplica { group, replica: id };
                    this.cluster.peers().call(to, request, STEP_TIMEOUT).await
                };
                if let Err(error) = logged {
                    tracing::debug!(
                        %group, replica = %id, %error,
                        "cannot notify a removed replica"
                    );
                }
            };
            self.env
                .spawn
                .spawn("notify removed replica", Box::pin(notify));
        }
    }

    /// Returns the nodes that must not become voters. In the root group these are the nodes that
    /// have not reported having the key-encryption key. A node that has long been unresponsive
    /// counts as not having it.
    fn nodes_without_kek(&self, group: GroupId) -> BTreeSet<NodeId> {
        let root = self.replicas.root().filter(|_| group == GroupId::ROOT);
        let Some(root) = root else {
            return BTreeSet::new();
        };
        let now = self.env.clock.now();
        let liveness = self.cluster.liveness(&root);
        let has_kek = |node: NodeId| match liveness.last(node, now) {
            _ if liveness.unresponsive_for(node, now) >= self.cluster.offline_after() => {
                Some(false)
            }
            last => last.map(|(_, heartbeat)| heartbeat.has_ca_kek),
        };
        let members = root.raft.members();
        let nodes = |replicas: &[(ReplicaId, NodeId)]| -> Vec<NodeId> {
            replicas.iter().map(|(_, node)| *node).collect()
        };
        members_without_kek(&nodes(&members.voters), &nodes(&members.learners), has_kek)
    }

    fn is_learner_stuck(
        &self,
        group: GroupId,
        replica: ReplicaId,
        matched: u64,
        is_receiving_snapshot: bool,
        now: Duration,
    ) -> bool {
        let mut seen = self.learners.lock();
        let last = seen.entry((group, replica)).or_insert((matched, now));
        if last.0 != matched || is_receiving_snapshot {
            *last = (matched, now);
        }
        now.saturating_sub(last.1) > LEARNER_STUCK_AFTER
    }

    /// Removes a local replica if its group's leader reports that it is no longer a member. Queries
    /// are rate-limited.
    async fn remove_replica_if_stale(
        &self,
        group: GroupId,
        replica: ReplicaId,
        checked_at: &mut BTreeMap<GroupId, Duration>,
    ) -> Result<()> {
        let now = self.env.clock.now();
        let asked = checked_at.get(&group).copied().unwrap_or_default();
        if now.saturating_sub(asked) < LEADERLESS_AFTER {
            return Ok(());
        }
        checked_at.insert(group, now);
        let request = call::IsMember { group, replica };
        if self
            .cluster
            .call_leader(group, request, STEP_TIMEOUT)
            .await?
        {
            Ok(())
        } else {
            tracing::warn!(%group, %replica, "this replica was removed");
            self.replicas.remove(group, replica).await
        }
    }
}

/// Returns the members of the root group that cannot decrypt the CA's key. `has_kek` returns
/// what a node has reported, or `None` before its first heartbeat.
///
/// If no voter can decrypt it, the result is empty: waiting would not help, and the group must not
/// be lost along with the key.
fn members_without_kek(
    voters: &[NodeId],
    learners: &[NodeId],
    has_kek: impl Fn(NodeId) -> Option<bool>,
) -> BTreeSet<NodeId> {
    if voters.iter().all(|voter| has_kek(*voter) == Some(false)) {
        return BTreeSet::new();
    }
    let members = voters.iter().chain(learners).copied();
    members
        .filter(|node| has_kek(*node) != Some(true))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_without_the_kek_wait_while_any_voter_may_have_it() {
        let [founder, second, learner] = [1, 2, 3].map(NodeId);
        let who = |message: [Option<bool>; 3]| -> Vec<u64> {
            let has_kek = |node: NodeId| message[node.0 as usize - 1];
            let found = members_without_kek(&[founder, second], &[learner], has_kek);
            found.into_iter().map(|node| node.0).collect()
        };
        let yes = Some(true);
        let no = Some(false);
        assert_eq!(who([yes, yes, no]), [3]);
        assert_eq!(who([yes, yes, yes]), [0; 0]);
        assert_eq!(who([no, yes, None]), [1, 3]);
        assert_eq!(
            who([None, no, no]),
            [1, 2, 3],
            "the founder may have the key"
        );
        assert_eq!(who([no, no, no]), [0; 0], "the key is lost");
    }
}
