//! Pure: the lists of replicas in node heartbeats, as deltas. A node remembers what it has sent
//! ([`SentReplicas`]), and the root leader what it has received ([`ReportedReplicas`]).
//!
//! A delta names the list that it changes, and the leader applies it only to that list. After a
//! lost or late message, a restart or an election, the node therefore sends its complete list.

use dfs_core::types::{GroupId, NodeId};
use dfs_proto::{Incarnation, NodeHeartbeat, ReplicaDelta, ReplicaReport};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

/// A node's reports by group. A broken replica that still runs has two.
pub(crate) type ReportsByGroup = BTreeMap<GroupId, Vec<ReplicaReport>>;

/// The list of a node's latest heartbeat.
#[derive(Default)]
pub(crate) struct SentReplicas {
    number: u64,
    reports: ReportsByGroup,
}

impl SentReplicas {
    /// Adds reports to a heartbeat. For a delta, `current` has at least the groups that have
    /// changed, without reports if their replicas are gone. Otherwise it has all groups.
    pub(crate) fn fill(
        &mut self,
        heartbeat: &mut NodeHeartbeat,
        current: ReportsByGroup,
        is_delta: bool,
    ) {
        if !is_delta {
            self.reports.clear();
        }
        let mut removed = Vec::new();
        for (group, reports) in current {
            if reports.is_empty() {
                removed.extend(self.reports.remove(&group).map(|_| group));
            } else if self.reports.get(&group) != Some(&reports) {
                heartbeat.replicas.extend_from_slice(&reports);
                self.reports.insert(group, reports);
            }
        }
        let base = is_delta.then_some(self.number);
        self.number += 1;
        heartbeat.replica_delta = Some(ReplicaDelta {
            number: self.number,
            base,
            removed,
        });
    }
}

#[derive(Default)]
struct NodeList {
    /// `None`: the node has not numbered it.
    id: Option<(Incarnation, u64)>,
    reports: ReportsByGroup,
}

/// The replicas that all nodes have reported to the root leader.
#[derive(Default)]
pub(super) struct ReportedReplicas {
    lists: BTreeMap<NodeId, NodeList>,
    by_group: BTreeSet<(GroupId, NodeId)>,
    changed: BTreeSet<GroupId>,
    /// The nodes that had a recent heartbeat when the changes were last taken.
    heard: BTreeSet<NodeId>,
    /// The reported replicas of destroyed groups.
    destroyed: BTreeSet<(NodeId, GroupId)>,
}

impl ReportedReplicas {
    /// Takes the replicas out of a heartbeat. Returns false if they are a delta to another list.
    pub(super) fn record(&mut self, node: NodeId, heartbeat: &mut NodeHeartbeat) -> bool {
        let list = self.lists.entry(node).or_default();
        let delta = heartbeat.replica_delta.take();
        let id = |number| (heartbeat.incarnation, number);
        let base = delta.as_ref().and_then(|delta| delta.base).map(id);
        if base.is_some() && base != list.id {
            return false;
        }
        list.id = delta.as_ref().map(|delta| id(delta.number));
        let replaced = match delta {
            Some(delta) if base.is_some() => delta.removed,
            _ => list.reports.keys().copied().collect(),
        };
        let mut new = ReportsByGroup::from_iter(replaced.into_iter().map(|it| (it, Vec::new())));
        for report in take(&mut heartbeat.replicas) {
            let reports = new.entry(report.group).or_default();
            reports.reserve_exact(1);
            reports.push(report);
        }
        new.retain(|group, reports| list.reports.get(group) != Some(reports));
        for (group, reports) in new {
            self.changed.insert(group);
            if reports.is_empty() {
                list.reports.remove(&group);
                self.by_group.remove(&(group, node));
                self.destroyed.remove(&(node, group));
            } else {
                list.reports.insert(group, reports);
                self.by_group.insert((group, node));
            }
        }
        true
    }

    /// Marks the groups on the nodes that have entered or left `heard` as changed.
    pub(super) fn set_heard(&mut self, heard: BTreeSet<NodeId>) {
        let nodes = heard.symmetric_difference(&self.heard);
        for list in nodes.filter_map(|node| self.lists.get(node)) {
            self.changed.extend(list.reports.keys());
        }
        self.heard = heard;
    }

    /// Returns the groups whose locations may have changed since the last call.
    pub(super) fn take_changed(&mut self) -> BTreeSet<GroupId> {
        take(&mut self.changed)
    }

    /// Returns changes that the caller could not process.
    pub(super) fn put_back(&mut self, mut changed: BTreeSet<GroupId>) {
        self.changed.append(&mut changed);
    }

    /// Returns the group of each report.
    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.by_group.iter().map(|(group, _)| *group)
    }

    pub(super) fn of_node(&self, node: NodeId) -> Vec<ReplicaReport> {
        let list = self.lists.get(&node).into_iter();
        list.flat_map(|it| it.reports.values())
            .flatten()
            .cloned()
            .collect()
    }

    pub(super) fn of_group(
        &self,
        group: GroupId,
    ) -> impl Iterator<Item = (NodeId, &ReplicaReport)> {
        let nodes = self
            .by_group
            .range((group, NodeId(0))..=(group, NodeId(u64::MAX)));
        nodes.flat_map(|(group, node)| self.lists[node].reports[group].iter().map(|it| (*node, it)))
    }

    /// Notes that the reported replicas of a group have to be removed.
    pub(super) fn mark_destroyed(&mut self, group: GroupId) {
        let replicas = Vec::from_iter(self.of_group(group).map(|(node, _)| (node, group)));
        self.destroyed.extend(replicas);
    }

    /// Returns the destroyed groups of which a node still reports a replica.
    pub(super) fn destroyed_on(&self, node: NodeId) -> impl Iterator<Item = GroupId> {
        let replicas = self
            .destroyed
            .range((node, GroupId(0))..=(node, GroupId(u64::MAX)));
        replicas.map(|(_, group)| *group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NODE: NodeId = NodeId(1);

    proptest! {
        #[test]
        fn a_recorded_heartbeat_leaves_the_complete_list(
            steps in prop::collection::vec((0..4u64, 0..3u64, 0..10u8), 1..80),
        ) {
            let mut sender = SentReplicas::default();
            let mut leader = ReportedReplicas::default();
            let mut incarnation = Incarnation::default();
            let mut current = ReportsByGroup::new();
            let mut earlier = Vec::new();
            let mut is_recorded = false;
            for (group, term, fault) in steps {
                let group = GroupId(group);
                let report = ReplicaReport { group, term, ..ReplicaReport::default() };
                current.insert(group, Vec::from_iter((term > 0).then_some(report)));
                match fault {
                    0 => leader = ReportedReplicas::default(),
                    1 => {
                        sender = SentReplicas::default();
                        incarnation.start += 1;
                        is_recorded = false;
                    }
                    2 | 3 if !earlier.is_empty() => _ = leader.record(NODE, &mut earlier.remove(0)),
                    _ => {}
                }
                let mut heartbeat = NodeHeartbeat { incarnation, ..NodeHeartbeat::default() };
                let is_delta = is_recorded;
                sender.fill(&mut heartbeat, current.clone(), is_delta);
                prop_assert!(!is_delta || heartbeat.replicas.len() <= 1);
                earlier.push(heartbeat.clone());
                let is_lost = fault == 4;
                is_recorded = !is_lost && leader.record(NODE, &mut heartbeat);
                prop_assert!(is_recorded || is_lost || is_delta && fault < 4);
                if is_recorded {
                    let all = Vec::from_iter(current.values().flatten().cloned());
                    prop_assert!(leader.groups().eq(all.iter().map(|it| it.group)));
                    prop_assert_eq!(leader.of_node(NODE), all);
                }
            }
        }
    }
}
