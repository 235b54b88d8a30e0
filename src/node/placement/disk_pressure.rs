//! Background task that reacts to a lack of space for Raft snapshots. `faults` handles a full disk.
//!
//! A leader without space to build a Raft snapshot that a replica needs transfers leadership to a
//! node that has space. If the receiving node has no space for the snapshot, it is excluded so that
//! another node gets the replica.

use crate::placement::component::Placement;
use crate::placement::leadership::LEADER_TRANSFER_TIMEOUT;
use crate::placement::member_plan::MemberState;
use crate::replica::activity::Visits;
use crate::replica::network::snapshot_transfer::fits;
use crate::replica::state_machine::BuildOutcome;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, NodeId, ReplicaId};
use dfs_env::worker::{Errors, Worker};
use dfs_raft::RaftGroup;
use dfs_store::reserve::LOW_SPACE_BYTES;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the Raft snapshots built on this node.
const RAFT_SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long other nodes are preferred over one that failed to take a replica of a group.
const EXCLUDED_FOR: Duration = Duration::from_secs(300);
/// Limit on the set of checked replicas. A larger set is cleared.
const CHECKED_REPLICAS_MAX: usize = 10_000;

/// Free bytes on the disks of nodes.
type FreeBytes = BTreeMap<NodeId, u64>;
/// Replicas whose nodes were already checked for space for a Raft snapshot.
type CheckedReplicas = BTreeSet<(GroupId, ReplicaId)>;
/// Nodes that failed to take a replica of a group, each with the end of its exclusion.
type Exclusions = BTreeMap<(GroupId, NodeId), Duration>;

/// Looks for other nodes whenever a Raft snapshot does not fit on its sender or receiver.
#[derive(Default)]
pub(crate) struct RaftSnapshotSpaceWorker {
    visits: Visits,
    checked: CheckedReplicas,
}

impl Worker for RaftSnapshotSpaceWorker {
    type Component = Placement;
    const NAME: &'static str = "raft snapshot space";

    async fn wait(&mut self, placement: &Arc<Placement>) {
        placement
            .env
            .wait_for_tick(RAFT_SNAPSHOT_CHECK_INTERVAL)
            .await;
    }

    async fn work(&mut self, placement: &Arc<Placement>, errors: &Errors) {
        if self.checked.len() > CHECKED_REPLICAS_MAX {
            self.checked.clear();
        }
        for (group, running) in placement.replicas.due_replicas(&mut self.visits) {
            let raft = running.raft();
            let machine = running.machine();
            let build = machine.take_build_outcome();
            if build.is_none() && !machine.lacks_snapshot_space() {
                continue;
            }
            // Empty while another node is the leader.
            let replicas = placement.member_states(group, raft).unwrap_or_default();
            if replicas.iter().all(|one| one.can_vote) {
                machine.clear_build_failure();
            } else if let Some(build) = build
                && let Err(error) = placement
                    .after_raft_snapshot_build(group, raft, &replicas, build, &mut self.checked)
                    .await
            {
                tracing::warn!(%group, %error, "a replica is waiting for a Raft snapshot");
                errors.record(&error);
            }
        }
    }
}

/// Returns the eligible voter with the most free space, if that is clearly more than was
/// `available` on this node. Without the margin, two similar nodes would pass leadership back and
/// forth. This node's own heartbeat is not used, because it may date from a moment when the Raft
/// snapshot occupied the space.
fn voter_with_most_space(
    own: NodeId,
    available: u64,
    replicas: &[MemberState],
    free: &FreeBytes,
) -> Option<ReplicaId> {
    let least = available.saturating_add(LOW_SPACE_BYTES);
    let eligible = |member: &&MemberState| {
        member.is_voter && member.can_vote && member.responsive && !member.broken
    };
    let targets = replicas
        .iter()
        .filter(eligible)
        .filter(|member| member.node != own);
    let targets = targets.filter_map(|member| Some((*free.get(&member.node)?, member.id)));
    let most = targets.max().filter(|(space, _)| *space >= least);
    most.map(|(_, target)| target)
}

/// Returns the nodes of lagging replicas that have no space for a Raft snapshot of this size. Each
/// replica is checked once, and again only if its transfer failed, because a transfer in progress
/// uses up the space.
fn nodes_without_space(
    group: GroupId,
    replicas: &[MemberState],
    free: &FreeBytes,
    bytes: u64,
    checked: &mut CheckedReplicas,
    transfer_failed: impl Fn(ReplicaId) -> bool,
) -> Vec<NodeId> {
    let lacks_space = |member: &&MemberState| {
        let free = free.get(&member.node);
        free.is_some_and(|free| !fits(bytes, free.saturating_sub(LOW_SPACE_BYTES)))
    };
    let lagging = replicas.iter().filter(|member| !member.can_vote);
    let due =
        lagging.filter(|member| checked.insert((group, member.id)) || transfer_failed(member.id));
    due.filter(lacks_space).map(|member| member.node).collect()
}

/// Returns the nodes that are excluded for a group.
///
/// Exclusions are extended while a learner catches up on a node that is not excluded, so that its
/// progress is not discarded. A learner on an excluded node does not extend them, because it may
/// never finish. A voter may lag only briefly, so its node counts only if its own Raft snapshot
/// transfer failed.
fn refresh_exclusions(
    group: GroupId,
    replicas: &[MemberState],
    now: Duration,
    excluded: &mut Exclusions,
    transfer_failed: impl Fn(ReplicaId) -> bool,
) -> BTreeSet<NodeId> {
    excluded.retain(|_, until| *until > now);
    let learners = replicas
        .iter()
        .filter(|member| !member.is_voter && !member.broken);
    let has_learner = learners
        .map(|member| (group, member.node))
        .any(|learner| !excluded.contains_key(&learner));
    let voters = replicas
        .iter()
        .filter(|member| member.is_voter && !member.broken);
    let kept = voters.filter(|member| !transfer_failed(member.id));
    let kept: BTreeSet<NodeId> = kept.map(|member| member.node).collect();
    let mut nodes = BTreeSet::new();
    for ((_, node), until) in excluded.iter_mut().filter(|((of, _), _)| *of == group) {
        if has_learner {
            *until = (*until).max(now + EXCLUDED_FOR);
        }
        if !kept.contains(node) {
            nodes.insert(*node);
        }
    }
    nodes
}

impl Placement {
    /// Reacts to a successful or failed Raft snapshot build in a group that this node leads.
    async fn after_raft_snapshot_build(
        &self,
        group: GroupId,
        raft: &RaftGroup,
        replicas: &[MemberState],
        build: BuildOutcome,
        checked: &mut CheckedReplicas,
    ) -> Result<()> {
        let heartbeats = self.status.last_heartbeats().await?.into_iter();
        let known = heartbeats.filter(|(_, _, heartbeat)| heartbeat.disk_total > 0);
        let free = known.map(|(node, _, heartbeat)| (node, heartbeat.disk_available));
        let free: FreeBytes = free.collect();
        match build {
            BuildOutcome::Built(bytes) => {
                let transfer_failed = |replica| raft.is_retrying_raft_snapshot(replica);
                let excluded =
                    nodes_without_space(group, replicas, &free, bytes, checked, transfer_failed);
                // The membership planner then prefers other nodes, including any that join before
                // the next build.
                let until = self.env.clock.now() + EXCLUDED_FOR + raft.raft_snapshot_retry_delay();
                let excluded = excluded.into_iter().map(|node| ((group, node), until));
                self.excluded_nodes.lock().extend(excluded);
                Ok(())
            }
            BuildOutcome::NoSpace(available) => {
                let Some(target) = voter_with_most_space(self.local.id, available, replicas, &free)
                else {
                    let why = "no space on this node to build the Raft snapshot, and no other voter \
                         has more";
                    return Err(Error::new(Code::NoSpace, why));
                };
                raft.step_down_to(|replica| replica == target, LEADER_TRANSFER_TIMEOUT)
                    .await
            }
        }
    }

    /// Excludes a node that failed to take a replica of a group.
    pub(crate) fn exclude_node_for_group(&self, group: GroupId, node: NodeId) {
        let until = self.env.clock.now() + EXCLUDED_FOR;
        let mut excluded = self.excluded_nodes.lock();
        let known = excluded.entry((group, node)).or_default();
        *known = until.max(*known);
    }

    /// Returns the excluded nodes for a group that this node leads.
    pub(super) fn excluded_nodes_for(
        &self,
        raft: &RaftGroup,
        group: GroupId,
        replicas: &[MemberState],
    ) -> BTreeSet<NodeId> {
        let now = self.env.clock.now();
        let transfer_failed = |replica| raft.is_retrying_raft_snapshot(replica);
        let mut excluded = self.excluded_nodes.lock();
        refresh_exclusions(group, replicas, now, &mut excluded, transfer_failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::limits::GIB;

    fn replica(id: u64) -> MemberState {
        MemberState {
            id: ReplicaId(id),
            node: NodeId(id),
            is_voter: id < 4,
            can_vote: id < 4,
            broken: false,
            responsive: true,
        }
    }

    #[test]
    fn leadership_moves_to_a_voter_with_clearly_more_space() {
        let mut replicas = [1, 2, 3, 4].map(replica);
        let target = |replicas: &[MemberState], mut free: [u64; 4]| {
            // The failed Raft snapshot has used up all the space.
            let available = std::mem::take(&mut free[0]) * GIB;
            let free = (1..).map(NodeId).zip(free.map(|gib| gib * GIB));
            voter_with_most_space(NodeId(1), available, replicas, &free.collect())
        };
        assert_eq!(target(&replicas, [5, 7, 9, 99]), Some(ReplicaId(3)));
        assert_eq!(target(&replicas, [5, 5, 5, 99]), None);
        replicas[2].responsive = false;
        assert_eq!(target(&replicas, [5, 7, 9, 99]), Some(ReplicaId(2)));
    }

    #[test]
    fn space_used_by_a_running_transfer_does_not_exclude_the_learner() {
        let replicas = [1, 4, 5].map(replica);
        let mut checked = CheckedReplicas::new();
        let mut excluded = |learners: usize, gib: u64, transfer_failed: bool| {
            let free: FreeBytes = [4, 5].map(|id| (NodeId(id), gib * GIB)).into();
            let members = &replicas[..=learners];
            nodes_without_space(GroupId(7), members, &free, 2 * GIB, &mut checked, |_| {
                transfer_failed
            })
        };
        assert_eq!(excluded(1, 5, false), []);
        assert_eq!(excluded(1, 3, false), []);
        // A second learner is added.
        assert_eq!(excluded(2, 3, false), [NodeId(5)]);
        assert_eq!(excluded(2, 3, true), [NodeId(4), NodeId(5)]);
    }

    #[test]
    fn a_lagging_voter_also_needs_space_for_a_raft_snapshot() {
        let mut replicas = [1, 2, 3].map(replica);
        replicas[2].can_vote = false;
        let free: FreeBytes = [1, 2, 3].map(|id| (NodeId(id), GIB)).into();
        let members = &replicas[..];
        let excluded = nodes_without_space(
            GroupId(7),
            members,
            &free,
            2 * GIB,
            &mut CheckedReplicas::new(),
            |_| true,
        );
        assert_eq!(excluded, [NodeId(3)]);
    }

    #[test]
    fn exclusions_are_extended_while_a_learner_catches_up_elsewhere() {
        let minute = Duration::from_secs(60);
        let after_a_minute = |learner: u64, transfer_failed: bool| -> Vec<u64> {
            let marks = [3, 4, 5].map(|id| ((GroupId(7), NodeId(id)), minute));
            let mut marks: Exclusions = marks.into();
            let replicas = [1, 2, 3, learner].map(replica);
            let mut excluded = |now: Duration| {
                let members = &replicas[..];
                refresh_exclusions(GroupId(7), members, now, &mut marks, |_| transfer_failed)
            };
            assert!(excluded(Duration::ZERO).contains(&NodeId(5)));
            excluded(minute).into_iter().map(|node| node.0).collect()
        };
        assert_eq!(after_a_minute(6, true), [3, 4, 5]);
        assert_eq!(after_a_minute(6, false), [4, 5], "a voter that only lags");
        assert_eq!(
            after_a_minute(4, true),
            [0; 0],
            "the learner is on an excluded node"
        );
    }
}
