//! Pure: the root leader's in-memory record of each node's latest heartbeat. Only changes of node
//! state are written to the log, and not by this module.
//!
//! A node that sends heartbeats but cannot be reached at its address counts as unresponsive since
//! the first failed attempt to reach it. So does a node since it has reported that its data disk hangs.

use crate::cluster::reported::ReportedReplicas;
use crate::cluster::view::liveness::LivenessLog;
use dfs_core::types::{GroupId, LogIndex, NameRange, NodeId};
pub use dfs_proto::REMOVED_PREFIX;
use dfs_proto::{Fault, GroupLocation, NodeHeartbeat};
use dfs_store::reserve::LOW_SPACE_BYTES;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A node with a heartbeat within this time is online and receives new work.
pub const ONLINE_WITHIN: Duration = Duration::from_secs(5);

/// A node is unreachable once the attempts to reach it have failed for this long. That takes three
/// dials.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(4);
/// A node that was reached is tried again after this long.
const RECHECK_AFTER: Duration = Duration::from_secs(5);

/// A pass over all nodes is followed by a pause of a millisecond for this many of them. So the leader's
/// work for each heartbeat does not grow with the cluster.
const NODES_PER_PAUSE_MS: usize = 100;

/// The node heartbeats received since the current leadership began.
#[derive(Default)]
pub struct Liveness {
    /// The term of the leadership; 0 before the first.
    term: u64,
    /// Monotonic start time of the leadership. A node that has sent no heartbeat counts as
    /// unresponsive since then.
    since: Duration,
    /// Without their lists of replicas.
    latest: BTreeMap<NodeId, (Duration, NodeHeartbeat)>,
    pub(super) replicas: ReportedReplicas,
    checks: BTreeMap<NodeId, Check>,
    /// Since when each node has reported a hung data disk.
    hung_since: BTreeMap<NodeId, Duration>,
    published: LivenessLog,
    /// The earliest times for the next passes over all nodes: for `published`, and for the locations.
    next_publish: Duration,
    next_relocation: Duration,
}

/// The attempts to reach a node during its current series of heartbeats.
#[derive(Clone, Copy)]
struct Check {
    /// When the latest one ended.
    at: Duration,
    /// When the first one since the last success failed; `None` if the latest one succeeded.
    failing_since: Option<Duration>,
}

impl Liveness {
    /// Returns the state for this term, resetting it if the term has changed. Old or absent
    /// heartbeats from before the leadership must not make a node appear unresponsive.
    pub fn in_term(&mut self, term: u64, now: Duration) -> &mut Self {
        if self.term != term {
            *self = Liveness {
                term,
                since: now,
                ..Liveness::default()
            };
        }
        self
    }

    /// Records a node's latest heartbeat. Returns false instead if it has only the changes to a list
    /// of replicas that is not the recorded one.
    pub fn record(&mut self, node: NodeId, mut heartbeat: NodeHeartbeat, now: Duration) -> bool {
        if !self.replicas.record(node, &mut heartbeat) {
            return false;
        }
        let last = self.last(node, now);
        if last.is_none_or(|(age, last)| {
            age > ONLINE_WITHIN || last.incarnation != heartbeat.incarnation
        }) {
            // The node was down, which explains the failures.
            self.checks.remove(&node);
        }
        if has_hung_disk(&heartbeat) {
            self.hung_since.entry(node).or_insert(now);
        } else {
            self.hung_since.remove(&node);
        }
        self.latest.insert(node, (now, heartbeat));
        true
    }

    /// Returns the nodes that send heartbeats and are due for an attempt to reach them.
    pub fn due_for_check(&self, now: Duration) -> Vec<NodeId> {
        let is_due = |node: &NodeId| {
            self.checks.get(node).is_none_or(|check| {
                check.failing_since.is_some() || now.saturating_sub(check.at) >= RECHECK_AFTER
            })
        };
        self.heard(now).filter(is_due).collect()
    }

    /// Records the result of an attempt to reach a node.
    pub fn record_check(&mut self, node: NodeId, reached: bool, now: Duration) {
        let earlier = self.checks.get(&node).and_then(|check| check.failing_since);
        let check = Check {
            at: now,
            failing_since: (!reached).then(|| earlier.unwrap_or(now)),
        };
        self.checks.insert(node, check);
    }

    /// Returns whether a node sends heartbeats but cannot be reached.
    pub fn is_unreachable(&self, node: NodeId, now: Duration) -> bool {
        let last = self.last(node, now);
        last.is_some_and(|(age, _)| age <= ONLINE_WITHIN) && self.unreachable_since(node).is_some()
    }

    /// Returns since when a node has been of no use in spite of its heartbeats.
    fn unusable_since(&self, node: NodeId) -> Option<Duration> {
        let hung = self.hung_since.get(&node).copied();
        hung.into_iter().chain(self.unreachable_since(node)).min()
    }

    fn unreachable_since(&self, node: NodeId) -> Option<Duration> {
        let check = self.checks.get(&node)?;
        (check.failing_since).filter(|since| check.at.saturating_sub(*since) >= UNREACHABLE_AFTER)
    }

    /// Returns the nodes with a heartbeat within [`ONLINE_WITHIN`].
    fn heard(&self, now: Duration) -> impl Iterator<Item = NodeId> {
        let latest = self.latest.iter();
        let fresh = latest.filter(move |(_, (at, _))| now.saturating_sub(*at) <= ONLINE_WITHIN);
        fresh.map(|(node, _)| *node)
    }

    /// Returns how long a node has been unresponsive, at most the age of this leadership.
    pub fn unresponsive_for(&self, node: NodeId, now: Duration) -> Duration {
        let last = self.latest.get(&node).map_or(self.since, |(at, _)| *at);
        let unusable = self.unusable_since(node);
        now.saturating_sub(unusable.map_or(last, |since| since.min(last)))
    }

    /// Returns a node's latest heartbeat, without its replicas, and its age; `None`: there was none
    /// during this leadership.
    pub fn last(&self, node: NodeId, now: Duration) -> Option<(Duration, &NodeHeartbeat)> {
        let (at, heartbeat) = self.latest.get(&node)?;
        Some((now.saturating_sub(*at), heartbeat))
    }

    /// Returns the nodes with a heartbeat within [`ONLINE_WITHIN`], except unusable ones.
    pub fn online(&self, now: Duration) -> BTreeSet<NodeId> {
        let is_usable = |node: &NodeId| self.unusable_since(*node).is_none();
        self.heard(now).filter(is_usable).collect()
    }

    /// Returns those of `nodes` that have been unresponsive for at least `offline_after`.
    pub fn offline(
        &self,
        nodes: impl Iterator<Item = NodeId>,
        now: Duration,
        offline_after: Duration,
    ) -> BTreeSet<NodeId> {
        nodes
            .filter(|node| self.unresponsive_for(*node, now) >= offline_after)
            .collect()
    }

    /// Returns the online and offline nodes for heartbeat responses, updated if that is due.
    pub(super) fn published(
        &mut self,
        members: impl Iterator<Item = NodeId>,
        now: Duration,
        offline_after: Duration,
    ) -> &LivenessLog {
        if now >= self.next_publish {
            let offline = self.offline(members, now, offline_after);
            self.published.publish(self.online(now), offline);
            self.next_publish = self.next_pass(now);
        }
        &self.published
    }

    /// Returns the groups whose locations may have changed since the last call.
    pub(super) fn take_changed(&mut self, now: Duration) -> BTreeSet<GroupId> {
        if now >= self.next_relocation {
            self.replicas.set_heard(self.heard(now).collect());
            self.next_relocation = self.next_pass(now);
        }
        self.replicas.take_changed()
    }

    fn next_pass(&self, now: Duration) -> Duration {
        let pause_ms = self.latest.len() / NODES_PER_PAUSE_MS;
        now + Duration::from_millis(pause_ms as u64)
    }

    /// Returns the location of a group, as reported by its leader with the highest term.
    pub(super) fn location(&self, group: GroupId, now: Duration) -> Option<GroupLocation> {
        let leaders = self.replicas.of_group(group).filter(|(_, it)| it.is_leader);
        let (node, leader) = leaders.max_by_key(|(_, it)| it.term)?;
        let members = leader.voters.iter().chain(&leader.learners);
        let broken = self.replicas.of_group(group).filter(|(_, it)| {
            it.broken && members.clone().any(|(member, _)| *member == it.replica)
        });
        let (age, _) = self.last(node, now)?;
        Some(GroupLocation {
            group,
            prefix: prefix_of(group),
            leader: (age <= ONLINE_WITHIN).then_some(node),
            term: leader.term,
            voters: leader.voters.clone(),
            stable_voter_ids: leader.stable_voter_ids.clone(),
            learners: leader.learners.clone(),
            broken: broken.map(|(_, it)| it.replica).collect(),
            applied: leader.applied,
            entries: leader.entries,
            bytes: leader.bytes,
            deletions: leader.deletions,
            rate: leader.rate,
        })
    }
}

/// Returns the location of a group that no leader has reported.
pub(crate) fn unknown_location(group: GroupId) -> GroupLocation {
    GroupLocation {
        group,
        prefix: prefix_of(group),
        leader: None,
        term: 0,
        voters: Vec::new(),
        stable_voter_ids: Vec::new(),
        learners: Vec::new(),
        broken: Vec::new(),
        applied: LogIndex(0),
        entries: 0,
        bytes: 0,
        deletions: 0,
        rate: 0,
    }
}

/// Names a group in a message. A prefix that is no path has its parentheses already.
pub fn group_name(group: GroupId, prefix: &str) -> String {
    if prefix.starts_with('/') {
        format!("group {group} ({})", NameRange::describe_prefix(prefix))
    } else {
        format!("group {group} {prefix}")
    }
}

/// Returns the prefix to show for a group of which only the id is known.
pub fn prefix_of(group: GroupId) -> String {
    match group {
        GroupId::ROOT => "(root group)".into(),
        GroupId::FIRST => "/".into(),
        // The root group has not registered the shard yet.
        _ => "(new shard)".into(),
    }
}

/// Returns whether a node's heartbeat reports that the disk of its data directory hangs.
pub(crate) fn has_hung_disk(heartbeat: &NodeHeartbeat) -> bool {
    heartbeat.faults.has(Fault::DiskHung)
}

/// Returns whether a node's heartbeat reports too little space for new data.
pub(crate) fn is_full(heartbeat: &NodeHeartbeat) -> bool {
    heartbeat.disk_total > 0 && heartbeat.disk_available < LOW_SPACE_BYTES
}

/// Returns whether a node's heartbeat reports that it takes no new chunks.
pub(crate) fn rejects_chunks(heartbeat: &NodeHeartbeat) -> bool {
    is_full(heartbeat) || heartbeat.chunk_space.is_some_and(|space| space.is_full)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const OFFLINE_AFTER: Duration = Duration::from_secs(30);

    #[test]
    fn the_name_of_a_group_has_one_pair_of_parentheses() {
        let names = GroupId::BUILTIN.map(|group| group_name(group, &prefix_of(group)));
        assert_eq!(names, ["group 0 (root group)", "group 1 (/)"]);
    }

    fn offline(heard: &Liveness, now: Duration) -> BTreeSet<NodeId> {
        heard.offline([NodeId(1), NodeId(2)].into_iter(), now, OFFLINE_AFTER)
    }

    #[test]
    fn a_new_leader_waits_the_full_timeout_before_marking_nodes_offline() {
        let mut heard = Liveness::default();
        let started = 100 * SECOND;
        let heartbeat = NodeHeartbeat::default();
        heard
            .in_term(3, started)
            .record(NodeId(1), heartbeat.clone(), started);
        assert!(offline(&heard, started).is_empty(), "the first leadership");
        let late = started + 40 * SECOND;
        heard
            .in_term(3, late)
            .record(NodeId(1), heartbeat.clone(), late);
        assert_eq!(
            offline(&heard, late),
            [NodeId(2)].into(),
            "the same leadership"
        );
        // Another node was leader in between.
        let again = late + 500 * SECOND;
        heard.in_term(5, again).record(NodeId(2), heartbeat, again);
        assert!(offline(&heard, again).is_empty(), "another leadership");
        assert_eq!(heard.online(again), [NodeId(2)].into());
        let late = again + 31 * SECOND;
        assert_eq!(
            offline(heard.in_term(5, late), late),
            [NodeId(1), NodeId(2)].into()
        );
    }

    /// Node 1 sends a heartbeat, and an attempt to reach it ends, in each of these seconds.
    fn run(heard: &mut Liveness, seconds: std::ops::Range<u32>, reached: bool) -> Duration {
        for second in seconds.clone() {
            heard.record(NodeId(1), NodeHeartbeat::default(), second * SECOND);
            heard.record_check(NodeId(1), reached, second * SECOND);
        }
        (seconds.end - 1) * SECOND
    }

    #[test]
    fn a_node_that_sends_heartbeats_but_cannot_be_reached_is_unresponsive() {
        let mut heard = Liveness::default();
        let now = run(&mut heard, 0..3, false);
        assert_eq!(heard.online(now), [NodeId(1)].into(), "one bad moment");
        let now = run(&mut heard, 3..6, false);
        assert!(heard.is_unreachable(NodeId(1), now) && heard.online(now).is_empty());
        assert_eq!(heard.due_for_check(now), [NodeId(1)]);
        let now = run(&mut heard, 6..32, false);
        assert!(offline(&heard, now).contains(&NodeId(1)));
        let now = run(&mut heard, 32..33, true);
        assert_eq!(heard.online(now), [NodeId(1)].into());
        assert!(!offline(&heard, now).contains(&NodeId(1)) && heard.due_for_check(now).is_empty());
    }

    #[test]
    fn attempts_that_failed_while_a_node_was_down_are_forgotten() {
        let mut heard = Liveness::default();
        run(&mut heard, 0..1, false);
        heard.record_check(NodeId(1), false, 6 * SECOND);
        assert!(!heard.is_unreachable(NodeId(1), 6 * SECOND));
        let now = run(&mut heard, 7..8, false);
        assert_eq!(heard.online(now), [NodeId(1)].into());
    }
}
