//! Handles relocation requests from an operator or the balancer, which move a group's replicas to
//! other nodes.
//!
//! A request lives only in the memory of the group's leader, where the membership planner reads it,
//! and expires unless it is renewed. Replicas that have moved stay where they are.

use crate::cluster::topology::tolerance::THREE_VOTERS;
use crate::placement::component::Placement;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, NodeId};
use dfs_proto::{NodeState, call};
use std::collections::BTreeSet;
use std::time::Duration;

/// A relocation request expires unless it is renewed within this time.
const RELOCATION_TTL: Duration = Duration::from_secs(10);
/// Timeout for one request to the group's leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

impl Placement {
    /// Returns the target nodes of a group's current relocation request.
    pub(super) fn relocation_targets(&self, group: GroupId) -> BTreeSet<NodeId> {
        let now = self.env.clock.now();
        let mut requests = self.relocations.lock();
        requests.retain(|_, (_, since)| now.saturating_sub(*since) < RELOCATION_TTL);
        let request = requests.get(&group);
        request.map(|(nodes, _)| nodes.clone()).unwrap_or_default()
    }

    /// Starts or renews a relocation request for a group that this node leads. Returns whether the
    /// replicas have arrived; until then the caller must keep renewing. `first` marks the first
    /// call of a command.
    ///
    /// # Errors
    /// The reason why a replica cannot be placed there; nothing moves then. `conflict` if another
    /// command has started since.
    pub(crate) fn relocate_as_leader(
        &self,
        group: GroupId,
        to: &BTreeSet<NodeId>,
        first: bool,
    ) -> Result<bool> {
        let raft = self.replicas.ensure_leader(group)?;
        let voters = raft.members().voters;
        let votes = |node: &NodeId| voters.iter().any(|(_, on)| on == node);
        if to.iter().all(votes) {
            if first && let Some(there) = to.first() {
                let why = format!("node {there} already has a replica of shard {group}");
                let hint = "`dfs shard ls` shows where its replicas are";
                return Err(Error::new(Code::Exists, why).hint(hint));
            }
            // Remove only this request; a newer one from another command continues.
            let mut requests = self.relocations.lock();
            requests.retain(|of, (nodes, _)| *of != group || *nodes != *to);
            return Ok(true);
        }
        self.ensure_relocation_targets(to)?;
        self.cluster.ensure_replicas_agree(group)?;
        let Some(replicas) = self.member_states(group, &raft) else {
            return Err(Error::new(Code::Redirect, "not the leader"));
        };
        if first {
            // A new explicit request overrides exclusions, because the node may have space by now.
            let mut excluded = self.excluded_nodes.lock();
            excluded.retain(|(of, node), _| *of != group || !to.contains(node));
        }
        let loads = self.replica_counts_by_node();
        let unsatisfiable = self.with_member_planner(&raft, &replicas, &loads, to, |planner| {
            planner.unsatisfiable_requests()
        });
        if let Some(node) = unsatisfiable.first() {
            if self.excluded_nodes.lock().contains_key(&(group, *node)) {
                let why = format!(
                    "node {node} could not take a replica of shard {group} (it has no space for \
                     it, or failed)"
                );
                return Err(Error::new(Code::NoSpace, why).hint(
                    "`dfs node ls` shows its free space; name another node, or try again in a \
                     few minutes",
                ));
            }
            let why = format!(
                "with a replica on node {node}, shard {group} would span fewer zones or racks, \
                 or have more replicas in one zone, rack or host"
            );
            return Err(Error::new(Code::Conflict, why)
                .hint("name a node in the same zone, rack or host as an existing replica"));
        }
        let now = self.env.clock.now();
        let mut requests = self.relocations.lock();
        // Two alternating requests would discard each other's learner forever.
        if !first
            && let Some((nodes, since)) = requests.get(&group)
            && nodes != to
            && now.saturating_sub(*since) < RELOCATION_TTL
        {
            let why = format!("another move of shard {group} has started");
            let hint = "`dfs shard ls` shows where its replicas are";
            return Err(Error::new(Code::Conflict, why).hint(hint));
        }
        requests.insert(group, (to.clone(), now));
        self.replicas.mark_for_visit(group);
        Ok(false)
    }

    fn ensure_relocation_targets(&self, nodes: &BTreeSet<NodeId>) -> Result<()> {
        let view = self.cluster.view();
        let online = self.cluster.online_nodes();
        let voters = view.tolerance.voters().max(THREE_VOTERS);
        if nodes.len() > voters {
            return Err(Error::usage(format!(
                "a shard has {voters} replicas, but {} nodes were named",
                nodes.len()
            )));
        }
        for node in nodes {
            let state = view.node(*node).map(|info| info.state);
            let why = match state {
                None | Some(NodeState::Removed) => {
                    let error = Error::not_found(format!("there is no node {node}"));
                    return Err(error.hint("`dfs node ls` lists them"));
                }
                Some(NodeState::Joining) => "has not finished joining",
                Some(NodeState::Draining) => "is being drained",
                Some(NodeState::Member) if !online.contains(node) => "is not online",
                Some(NodeState::Member) => continue,
            };
            let error = Error::new(Code::Conflict, format!("node {node} {why}"));
            return Err(error.hint("name another node; `dfs node ls` lists them"));
        }
        Ok(())
    }

    /// Like [`Self::relocate_as_leader`], but forwards to the group's leader if necessary.
    pub(crate) async fn relocate_replicas(
        &self,
        group: GroupId,
        to: &BTreeSet<NodeId>,
        first: bool,
    ) -> Result<bool> {
        self.cluster.ensure_group_known(group).await?;
        if self.replicas.leads(group) {
            return self.relocate_as_leader(group, to, first);
        }
        let nodes = to.iter().copied().collect();
        let request = call::MoveReplicas {
            group,
            to: nodes,
            first,
        };
        self.cluster
            .call_leader(group, request, LEADER_TIMEOUT)
            .await
    }
}
