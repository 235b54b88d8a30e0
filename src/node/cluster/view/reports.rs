//! Pure: the group locations that the nodes report themselves while the root group is unreachable.
//!
//! They serve only to route requests. Decisions that remove replicas or nodes rely on the root
//! leader's locations alone, because these may be incomplete.

use dfs_core::types::{GroupId, NodeId};
use dfs_proto::GroupLocation;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The best report about each group.
#[derive(Default)]
pub(crate) struct Reports {
    /// Each location with the node that reported it.
    groups: BTreeMap<GroupId, (NodeId, Arc<GroupLocation>)>,
    nodes: BTreeSet<NodeId>,
}

impl Reports {
    /// Merges a node's report. The highest term wins, then the leader, then the longest log.
    pub(crate) fn record(&mut self, node: NodeId, groups: &[GroupLocation]) {
        let rank = |by, it: &GroupLocation| (it.term, it.leader == Some(by), it.applied);
        self.nodes.insert(node);
        for new in groups {
            let is_better = self.groups.get(&new.group).is_none_or(|(by, old)| {
                *by == node && new.term >= old.term || rank(node, new) >= rank(*by, old)
            });
            if is_better {
                self.groups.insert(new.group, (node, Arc::new(new.clone())));
            }
        }
    }

    pub(crate) fn has_reported(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    pub(crate) fn get(&self, group: GroupId) -> Option<Arc<GroupLocation>> {
        self.groups.get(&group).map(|(_, it)| it.clone())
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.keys().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::liveness::unknown_location;

    #[test]
    fn the_leader_of_the_highest_term_is_believed_until_it_retracts() {
        let mut reports = Reports::default();
        let mut report = |by, term, leader: Option<u64>| {
            let location = GroupLocation {
                term,
                leader: leader.map(NodeId),
                ..unknown_location(GroupId::FIRST)
            };
            reports.record(NodeId(by), &[location]);
            let best = reports.get(GroupId::FIRST).unwrap();
            best.leader.map(|node| node.0)
        };
        assert_eq!(report(1, 3, Some(1)), Some(1));
        assert_eq!(report(2, 4, Some(2)), Some(2));
        assert_eq!(report(1, 3, Some(1)), Some(2));
        assert_eq!(report(3, 4, None), Some(2));
        assert_eq!(report(2, 4, None), None);
    }
}
