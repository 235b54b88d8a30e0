//! `dfs status`: prints the cluster overview as one screen of text or as JSON.

mod workers;

use crate::output::error::Outcome;
use crate::output::status::render_status;
use crate::support::context::Context;
use dfs_core::types::{ClusterId, GroupId, NodeId};
use dfs_proto::{GroupInfo, NodeStatusInfo, RingHealth};
use serde::Serialize;

const EXAMPLES: &str = "\
# Show the health of the cluster
dfs status

# Get it in a script: green, yellow or red
dfs status --json | jq -r .health

# List the background workers of the node that responds
dfs status --workers";

/// Show the health of the cluster, its nodes and its shards
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Also list the background workers of the node that responds
    #[arg(long)]
    workers: bool,
}

#[derive(Serialize)]
struct StatusJson<'a> {
    #[serde(serialize_with = "crate::output::entry::text")]
    cluster: ClusterId,
    health: &'a str,
    reasons: &'a [String],
    /// Remarks that do not affect the health.
    notes: &'a [String],
    /// Any this many more nodes can fail now, without a loss of data or of a quorum.
    failures_tolerated: u32,
    nodes: Vec<NodeJson<'a>>,
    shards: Vec<ShardJson<'a>>,
    ring: RingJson,
    /// Present only with `--workers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    workers: Option<Vec<workers::Worker>>,
}

/// Counts of chunk copies, from the latest backfill scan of each node.
#[derive(Serialize)]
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

#[derive(Serialize)]
struct NodeJson<'a> {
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

#[derive(Serialize)]
struct ShardJson<'a> {
    shard: GroupId,
    prefix: &'a str,
    leader: Option<NodeId>,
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

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let overview = client.overview().await?;
    let workers = match args.workers {
        true => Some(workers::parse(&client.metrics().await?)),
        false => None,
    };
    let status = &overview.status;
    if cx.json() {
        return cx.out.json(&StatusJson {
            cluster: status.cluster,
            health: &status.health,
            reasons: &status.reasons,
            notes: &status.notes,
            failures_tolerated: status.failures_tolerated,
            nodes: status.nodes.iter().map(node_json).collect(),
            shards: status.groups.iter().map(shard_json).collect(),
            ring: ring_json(overview.ring),
            workers,
        });
    }
    let mut text = render_status(&overview);
    if let Some(workers) = workers {
        text = format!("{text}\n{}", workers::render(&workers));
    }
    cx.out.write(|out| out.write_all(text.as_bytes()))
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

#[cfg(test)]
mod tests;
