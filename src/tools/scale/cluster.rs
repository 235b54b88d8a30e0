//! The size of the modelled cluster, and its nodes.

use dfs_core::types::NodeId;
use dfs_ring::Member;

/// Size of the modelled cluster.
#[derive(Clone, Copy, Debug)]
pub struct ScaleOptions {
    /// Number of nodes before any join.
    pub nodes: u64,
    /// Nodes are assigned round-robin to this many zones.
    pub zones: u64,
    /// Files and directories.
    pub entries: u64,
    /// A shard with more entries is split.
    pub shard_entries: u64,
    /// Nodes that join at once in the balancer scenario.
    pub joining: u64,
    /// Bytes of chunks on each node.
    pub node_bytes: u64,
    /// Determines the shape of the directory tree.
    pub seed: u64,
}

/// Returns `nodes` ring members of equal weight, spread over `zones`, with 40 nodes in a rack.
pub(crate) fn members(nodes: u64, zones: u64) -> Vec<Member> {
    let member = |node: u64| Member {
        zone: format!("zone-{}", node % zones.max(1)),
        rack: format!("rack-{}", node / zones.max(1) / 40),
        ..Member::new(NodeId(node + 1), 1_000)
    };
    (0..nodes).map(member).collect()
}
