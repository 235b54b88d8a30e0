//! Adds and removes nodes of the in-memory test cluster.

use crate::testing::{NodeState, State, TestCluster};
use dfs_core::types::NodeId;

impl TestCluster {
    /// Adds nodes until `last` is the highest id.
    pub(crate) fn grow_to(&self, last: u64) {
        let mut state = self.state();
        let leader_hint = state.leader;
        for id in 1..=last {
            state.nodes.entry(NodeId(id)).or_insert(NodeState {
                leader_hint,
                ..NodeState::default()
            });
        }
        state.rebalance();
    }

    /// Drains and removes a node, which never responds again.
    pub(crate) fn remove(&self, node: u64) {
        self.restart(node);
        self.freeze(node);
        let mut state = self.state();
        state.node(node).removed = true;
        state.rebalance();
    }
}

impl State {
    pub(super) fn members(&self) -> impl Iterator<Item = NodeId> {
        let members = self.nodes.iter().filter(|(_, node)| !node.removed);
        members.map(|(id, _)| *id)
    }

    /// Moves every chunk to its owners.
    fn rebalance(&mut self) {
        let chunks = self.nodes.values_mut().flat_map(|node| node.chunks.drain());
        for (hash, bytes) in Vec::from_iter(chunks) {
            for owner in self.owners(&hash) {
                self.node(owner.0).chunks.insert(hash, bytes.clone());
            }
        }
    }
}
