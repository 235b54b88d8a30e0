//! Computes from the cluster view which nodes store a chunk.

use crate::cluster::view::ClusterState;
use dfs_core::limits::COPIES;
use dfs_core::types::{ChunkHash, Epoch, NodeId};

/// Extra ring nodes that are considered as handoff nodes.
const HANDOFF_NODES_MAX: usize = 3;

impl ClusterState {
    /// Returns a chunk's acting set, best node first: its owners in the newest epoch, skipping
    /// nodes that are down.
    pub fn acting_set(&self, hash: &ChunkHash) -> Vec<NodeId> {
        let ring = self.rings.newest();
        let owners = ring.owners_without(hash, COPIES, &|node| self.is_down(node));
        let mut acting_set = owners.to_vec();
        if !self.online.is_empty() {
            // Nodes that have missed recent heartbeats go last.
            acting_set.sort_by_key(|node| !self.online.contains(node));
        }
        acting_set
    }

    /// Returns the nodes to read a chunk from, most likely first.
    pub fn read_candidates(&self, hash: &ChunkHash) -> Vec<NodeId> {
        let down = |node| self.is_down(node);
        self.rings.read_candidates(hash, COPIES, &down).collect()
    }

    /// Returns the handoff nodes for unresponsive nodes of the acting set: the next nodes on the
    /// ring.
    pub fn handoff_nodes(&self, hash: &ChunkHash, unresponsive: &[NodeId]) -> Vec<NodeId> {
        let acting_set = self.acting_set(hash);
        let ring = self.rings.newest();
        let down = |node| self.is_down(node) || unresponsive.contains(&node);
        let owners = ring.owners_without(hash, COPIES + HANDOFF_NODES_MAX, &down);
        let others = owners.iter().filter(|node| !acting_set.contains(node));
        others.copied().collect()
    }

    /// Returns whether an owner of the chunk is down. That owner may have the only copy.
    pub fn has_owner_down(&self, hash: &ChunkHash) -> bool {
        let owners = self.rings.newest().owners(hash, COPIES);
        owners.iter().any(|node| self.is_down(*node))
    }

    /// Returns the ring epoch under which new chunks are placed.
    pub fn newest_epoch(&self) -> Epoch {
        self.rings.newest().epoch()
    }
}
