//! Pure: what the nodes have reported about their links, and the health checks about those.

use crate::status::health::checks::{Facts, warning};
use dfs_core::types::NodeId;
use dfs_proto::HealthCheck;
use std::collections::BTreeSet;

/// The findings of all nodes that are up.
#[derive(Default)]
pub(super) struct Links {
    /// The two ends of each link that is down, the lower id first.
    down: BTreeSet<(NodeId, NodeId)>,
    deaf: BTreeSet<NodeId>,
}

impl Links {
    pub fn of(facts: &Facts<'_>) -> Links {
        let mut links = Links::default();
        for (node, _, heartbeat) in facts.current_heartbeats() {
            let report = &heartbeat.faults;
            let ends = |other: NodeId| (other.min(*node), other.max(*node));
            links.down.extend(report.cut_off.iter().copied().map(ends));
            links.deaf.extend(&report.deaf);
        }
        links
    }

    /// Returns whether a node is at one end of a link that is down. Other nodes reach it.
    pub fn is_cut(&self, node: NodeId) -> bool {
        self.down
            .iter()
            .any(|ends| node == ends.0 || node == ends.1)
    }

    /// Returns whether a node sends, but does not receive.
    pub fn is_deaf(&self, node: NodeId) -> bool {
        self.deaf.contains(&node)
    }

    /// Counts each link that is down as one failed node, because its two ends form no quorum.
    pub fn add_one_end_of_each(&self, failed: &mut BTreeSet<NodeId>) {
        for (one, other) in &self.down {
            if !failed.contains(one) {
                failed.insert(*other);
            }
        }
    }

    pub fn checks(&self) -> impl Iterator<Item = HealthCheck> {
        self.down.iter().map(|(one, other)| {
            let what = format!("nodes {one} and {other} are running, but cannot reach each other");
            let hint =
                "check the firewalls and routes between the two; `dfs doctor` tests each link";
            warning("link_down", &format!("node {one}"), what, hint)
        })
    }
}
