//! Pure: the JSON form of the cluster's status.

use crate::values::text;
use dfs_core::types::{ClusterId, GroupId, NodeId};
use dfs_proto::{GroupInfo, NodeStatusInfo, Overview, RingHealth};
use serde::Serialize;
use utoipa::ToSchema;

/// The health of the cluster, its nodes and its shards.
#[derive(Serialize, ToSchema)]
#[schema(as = Status)]
pub struct StatusJson<'a> {
    #[serde(serialize_with = "text")]
    #[schema(value_type = String)]
    cluster: ClusterId,
    /// `green`, `yellow` or `red`.
    health: &'a str,
    #[schema(value_type = Vec<String>)]
    reasons: &'a [String],
    /// Remarks that do not affect the health.
    #[schema(value_type = Vec<String>)]
    notes: &'a [String],
    /// Any this many more nodes can fail now, without a loss of data or of a quorum.
    failures_tolerated: u32,
    nodes: Vec<NodeJson<'a>>,
    /// Empty unless the caller is an administrator.
    shards: Vec<ShardJson<'a>>,
    ring: RingJson,
}

impl<'a> StatusJson<'a> {
    pub fn new(Overview { status, ring }: &'a Overview) -> Self {
        StatusJson {
            cluster: status.cluster,
            health: &status.health,
            reasons: &status.reasons,
            notes: &status.notes,
            failures_tolerated: status.failures_tolerated,
            nodes: status.nodes.iter().map(node_json).collect(),
            shards: status.groups.iter().map(shard_json).collect(),
            ring: ring_json(*ring),
        }
    }
}

/// Counts of chunk copies, from the latest backfill scan of each node.
#[derive(Serialize, ToSchema)]
#[schema(as = Ring)]
struct RingJson {
    /// Copies missing from their owner: either being created, or with no node available for them.
    under_replicated: u64,
    /// The under-replicated copies that have no node available for them.
    without_node: u64,
    /// Excess replicas: copies on a node that no longer owns them.
    moving: u64,
    /// Missing copies of chunks that no node has.
    lost: u64,
    /// Age of the oldest count; `null` until every node has completed a scan.
    counted_ms_ago: Option<u64>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Node)]
struct NodeJson<'a> {
    #[schema(value_type = u64)]
    node: NodeId,
    address: &'a str,
    state: &'a str,
    zone: &'a str,
    rack: &'a str,
    version: &'a str,
    /// Size in bytes of the file systems that hold the node's chunks.
    disk_total: u64,
    disk_available: u64,
    /// Bytes used on them, by dfs and by everything else.
    used: u64,
    chunks: u64,
    chunk_bytes: u64,
    /// Number of shards that this node leads.
    leaders: u64,
    uptime_ms: u64,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Shard)]
struct ShardJson<'a> {
    #[schema(value_type = u64)]
    shard: GroupId,
    prefix: &'a str,
    #[schema(value_type = Option<u64>)]
    leader: Option<NodeId>,
    #[schema(value_type = Vec<u64>)]
    replicas: &'a [NodeId],
    term: u64,
    applied: u64,
    entries: u64,
    bytes: u64,
    /// Deletions that are not purged yet.
    deletions: u64,
    /// Recent request rate.
    ops_per_second: u64,
}

fn node_json(node: &NodeStatusInfo) -> NodeJson<'_> {
    NodeJson {
        node: node.node,
        address: &node.address,
        state: &node.state,
        zone: &node.zone,
        rack: &node.rack,
        version: &node.version,
        disk_total: node.disk_total,
        disk_available: node.disk_available,
        used: node.disk_total.saturating_sub(node.disk_available),
        chunks: node.chunks,
        chunk_bytes: node.chunk_bytes,
        leaders: node.leaders,
        uptime_ms: node.uptime_ms,
    }
}

fn ring_json(ring: RingHealth) -> RingJson {
    RingJson {
        under_replicated: ring.under_replicated,
        without_node: ring.without_node,
        moving: ring.moving,
        lost: ring.lost,
        counted_ms_ago: ring.counted_ms_ago,
    }
}

fn shard_json(group: &GroupInfo) -> ShardJson<'_> {
    ShardJson {
        shard: group.group,
        prefix: &group.prefix,
        leader: group.leader,
        replicas: &group.replicas,
        term: group.term,
        applied: group.applied,
        entries: group.entries,
        bytes: group.bytes,
        deletions: group.deletions,
        ops_per_second: group.rate,
    }
}
