//! Computes from the cluster view which nodes store a chunk.

use crate::cluster::view::ClusterState;
use crate::cluster::view::epochs::candidates;
use dfs_core::limits::PARITY_FRAGMENTS_MAX;
use dfs_core::types::{ChunkId, Epoch, FragmentId, NodeId};
use dfs_proto::NodeInfo;
use dfs_ring::{Candidate, Placement, Standing};

/// Extra ring nodes that are considered as handoff nodes for replicas.
const HANDOFF_NODES_MAX: usize = 3;
/// Handoff nodes of one erasure-coded fragment: enough for m fragments to find distinct ones.
const SPARE_NODES_MAX: usize = PARITY_FRAGMENTS_MAX as usize;

impl ClusterState {
    /// Returns a chunk's owners in the newest epoch, including those that are down.
    pub fn owners(&self, chunk: ChunkId) -> Placement {
        self.rings.newest().placement(chunk)
    }

    /// Returns a chunk's acting set, best node first: its owners in the newest epoch, with spare
    /// nodes in place of those that are down. A fragment for which no node is spare is omitted.
    pub fn acting_set(&self, chunk: ChunkId) -> Placement {
        let ring = self.rings.newest();
        let mut acting_set = ring.placement_without(chunk, &|node| self.is_down(node));
        if !self.online.is_empty() {
            // Nodes that have missed recent heartbeats go last.
            acting_set.sort_by_key(|(node, _)| !self.online.contains(node));
        }
        acting_set
    }

    /// Returns the fragment that a node should store, if it is in the chunk's acting set.
    pub fn acting_fragment(&self, chunk: ChunkId, node: NodeId) -> Option<FragmentId> {
        let mut acting_set = self.acting_set(chunk).into_iter();
        acting_set.find_map(|(acting, fragment)| (acting == node).then_some(fragment))
    }

    /// Returns the nodes to read a chunk's fragments from, most likely first.
    pub fn read_candidates(&self, chunk: ChunkId) -> Placement {
        self.rings
            .read_candidates(chunk, &|node| self.is_down(node))
    }

    /// Returns the handoff nodes for unresponsive nodes of the acting set: the next nodes on the
    /// ring. With an erasure code, one node may be listed for several fragments.
    pub fn handoff_nodes(&self, chunk: ChunkId, unresponsive: &[NodeId]) -> Placement {
        let acting_set = self.acting_set(chunk);
        let ring = self.rings.newest();
        let down = |node| self.is_down(node) || unresponsive.contains(&node);
        if !chunk.redundancy.is_erasure_coded() {
            let count = chunk.redundancy.width() + HANDOFF_NODES_MAX;
            let nodes = ring.owners_without(&chunk.hash, count, &down);
            let replicas = nodes.iter().map(|node| (*node, FragmentId::from(chunk)));
            return replicas.filter(|pair| !acting_set.contains(pair)).collect();
        }
        let mut handoff = Placement::new();
        for (node, fragment) in &acting_set {
            if unresponsive.contains(node) {
                let spares = ring.spare_nodes(&acting_set, *fragment, SPARE_NODES_MAX, &down);
                handoff.extend(spares.into_iter().map(|spare| (spare, *fragment)));
            }
        }
        handoff
    }

    /// Returns whether an owner of the chunk is down, and so may have the only copy of a fragment.
    /// A fragment without an owner counts as one whose owner is down.
    pub fn has_owner_down(&self, chunk: ChunkId) -> bool {
        let owners = self.owners(chunk);
        let redundancy = chunk.redundancy;
        (redundancy.is_erasure_coded() && owners.len() < redundancy.width())
            || owners.iter().any(|(node, _)| self.is_down(*node))
    }

    /// Returns whether a node is down or has missed recent heartbeats.
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.is_down(node) || !(self.online.is_empty() || self.online.contains(&node))
    }

    /// Describes these nodes for an estimate of the next epoch.
    pub fn ring_candidates(&self, nodes: &[NodeInfo]) -> Vec<Candidate> {
        let ring = self.rings.newest().nodes();
        candidates(nodes, &|info| {
            if !self.is_down(info.node) {
                Standing::Wanted
            } else if ring.binary_search(&info.node).is_ok() {
                Standing::Offline
            } else {
                // An evicted node stays out of the ring while it is down.
                Standing::Unwanted
            }
        })
    }

    /// Returns the ring epoch under which new chunks are placed.
    pub fn newest_epoch(&self) -> Epoch {
        self.rings.newest().epoch()
    }
}
