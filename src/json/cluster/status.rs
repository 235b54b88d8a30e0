//! Pure: the JSON form of the cluster's status.

pub mod name_range;

use crate::cluster::status::name_range::{NamesJson, dir_of, names_of};
use crate::timestamp::Time;
use crate::values::text;
use dfs_core::types::{ClusterId, GroupId, NodeId};
use dfs_proto::load::LoadHistory;
use dfs_proto::{
    CheckRole, ClusterStatus, DiskStatus, GroupInfo, HealthCheck, LostFile, NodeLabels, NodeStatus,
    RingHealth, ToleratedFailures, Traffic,
};
use serde::Serialize;
use utoipa::ToSchema;

/// The health of the cluster, its nodes and its shards. A figure that is unknown is `null`.
#[derive(Serialize, ToSchema)]
#[schema(as = Status)]
pub struct StatusJson<'a> {
    #[serde(serialize_with = "text")]
    #[schema(value_type = String)]
    cluster: ClusterId,
    /// The node that responded.
    #[schema(value_type = u64)]
    node: NodeId,
    /// `green`, `yellow` or `red`.
    health: &'a str,
    /// The message of each check.
    reasons: Vec<String>,
    /// Why the health is not green. Critical checks come first.
    checks: Vec<CheckJson<'a>>,
    /// Some of the file versions that have lost data. Empty unless the caller is an administrator.
    lost_files: Vec<LostFileJson<'a>>,
    /// Remarks that do not affect the health.
    #[schema(value_type = Vec<String>)]
    notes: &'a [String],
    /// Any this many more nodes can fail now, without a loss of data or of a quorum.
    failures_tolerated: u32,
    nodes: Vec<NodeJson<'a>>,
    /// Empty unless the caller is an administrator.
    shards: Vec<ShardJson<'a>>,
    ring: RingJson,
    /// The redundancies in use, the default first.
    by_redundancy: Vec<RedundancyStatusJson>,
}

/// The state of the chunks that have one redundancy.
#[derive(Serialize, ToSchema)]
#[schema(as = RedundancyStatus)]
struct RedundancyStatusJson {
    /// A replica count such as `3x`, or an erasure code such as `4+2`.
    redundancy: String,
    /// Any this many more nodes can fail now, and its completely written chunks stay readable.
    failures_tolerated: u32,
}

impl<'a> StatusJson<'a> {
    pub fn new(status: &'a ClusterStatus) -> Self {
        let names = status.nodes.iter().map(|it| (it.node, it.name.clone()));
        let labels = NodeLabels::new(names.collect());
        let ToleratedFailures(in_use) = &status.tolerated_by_redundancy;
        let by_redundancy = in_use
            .iter()
            .map(|(redundancy, count)| RedundancyStatusJson {
                redundancy: redundancy.to_string(),
                failures_tolerated: *count,
            });
        StatusJson {
            cluster: status.cluster,
            node: status.node,
            health: status.health().as_str(),
            reasons: status.reasons(),
            checks: status.roles().map(check_json).collect(),
            lost_files: status.lost_files.iter().map(lost_file_json).collect(),
            notes: &status.notes,
            failures_tolerated: status.failures_tolerated,
            nodes: status
                .nodes
                .iter()
                .map(|it| node_json(it, labels.of(it.node)))
                .collect(),
            shards: status
                .groups
                .iter()
                .zip(names_of(&status.groups))
                .map(shard_json)
                .collect(),
            ring: ring_json(status.ring),
            by_redundancy: by_redundancy.collect(),
        }
    }
}

/// One reason why the cluster is not green. `code` and `subject` identify it while it holds.
#[derive(Serialize, ToSchema)]
#[schema(as = HealthCheck)]
struct CheckJson<'a> {
    /// The kind of problem, such as `node_down`.
    code: &'a str,
    /// `node 3`, `shard 7`, or empty for the whole cluster.
    subject: &'a str,
    /// `warning` or `critical`.
    severity: &'a str,
    message: &'a str,
    /// What to do; may be empty.
    hint: &'a str,
    /// `cause` for a node, disk or link that does not work, `consequence`, or `independent`.
    role: &'a str,
}

/// A file version with a chunk that has no intact copy, or too few intact fragments.
#[derive(Serialize, ToSchema)]
#[schema(as = LostFile)]
pub struct LostFileJson<'a> {
    path: &'a str,
    version: u64,
    /// `current`, `old` or `removed`.
    state: &'a str,
}

/// Counts of chunk copies, from the latest backfill scan of each node that is up. A fragment of an
/// erasure code counts as a copy.
#[derive(Serialize, ToSchema)]
#[schema(as = Ring)]
struct RingJson {
    /// Copies missing from their owner: either being created, or with no node available for them.
    under_replicated: u64,
    /// The under-replicated copies that have no node available for them.
    without_node: u64,
    /// Copies that another node stores for an owner without space. They are not under-replicated.
    misplaced: u64,
    /// Excess replicas: copies on a node that no longer owns them.
    moving: u64,
    /// Missing copies that can be neither fetched nor rebuilt.
    lost: u64,
    /// Age of the oldest count; `null` until every node has completed a scan.
    counted_ms_ago: Option<u64>,
}

/// A member of the cluster. The figures of a node that is down are `null`.
#[derive(Serialize, ToSchema)]
#[schema(as = Node)]
struct NodeJson<'a> {
    #[schema(value_type = u64)]
    node: NodeId,
    name: Option<&'a str>,
    /// How messages call the node: `node 3`, or `node 3 (store-3)` if the name tells it from the others.
    label: String,
    address: &'a str,
    /// `healthy`, `warning`, `critical`, `draining`, `unreachable`, `silent` or `offline`.
    state: &'a str,
    zone: &'a str,
    rack: &'a str,
    version: &'a str,
    /// Size in bytes of the file systems that hold the node's chunks.
    disk_total: Option<u64>,
    disk_available: Option<u64>,
    /// Bytes used on them, by dfs and by everything else.
    used: Option<u64>,
    chunks: Option<u64>,
    chunk_bytes: Option<u64>,
    /// Number of shards that this node leads.
    leaders: u64,
    uptime_ms: Option<u64>,
    /// Age of the node's last report.
    reported_ms_ago: Option<u64>,
    /// The data directory, then the chunk directories. For a node that is down, as last reported.
    disks: Vec<DiskJson<'a>>,
    traffic: Option<TrafficJson>,
}

/// A data directory or a chunk directory. Its errors are counted since the node opened it.
#[derive(Serialize, ToSchema)]
#[schema(as = Disk)]
pub struct DiskJson<'a> {
    /// Empty unless the caller is an administrator.
    path: &'a str,
    /// `healthy`, `rebalancing`, `full`, `hung`, `draining`, `drained`, `failed` or `missing`.
    state: &'a str,
    /// Why it has failed, or why its drain is stuck. `null` unless the caller is an administrator.
    reason: Option<&'a str>,
    /// Size in bytes of its file system.
    total: Option<u64>,
    available: Option<u64>,
    /// Bytes used on it, by dfs and by everything else.
    used: Option<u64>,
    /// `null` if it has failed, or is a data directory that stores no chunks.
    chunks: Option<u64>,
    chunk_bytes: Option<u64>,
    io_errors: u64,
    /// Chunks that were found corrupt, including those that are repaired.
    corrupt_chunks: u64,
    /// When its last complete scrub ended, in RFC 3339; `null` if there was none.
    scrubbed: Option<String>,
}

/// The client requests that a node has served in the last few seconds.
#[derive(Serialize, ToSchema)]
#[schema(as = Traffic)]
struct TrafficJson {
    requests_per_second: u64,
    /// Requests that failed by the cluster's fault.
    errors_per_second: u64,
    /// `null` if there was no request to measure.
    latency_p50_us: Option<u64>,
    latency_p99_us: Option<u64>,
    read_bytes_per_second: u64,
    written_bytes_per_second: u64,
}

/// The load of the whole cluster in the last hour.
#[derive(Serialize, ToSchema)]
#[schema(as = LoadHistory)]
pub struct LoadHistoryJson {
    /// The time that one point stands for.
    interval_ms: u64,
    /// Oldest first. An interval is absent if the node was down, or had no contact with a quorum.
    points: Vec<LoadPointJson>,
}

/// One interval. Its rates are means, and its latencies the highest that any node has reported.
#[derive(Serialize, ToSchema)]
#[schema(as = LoadPoint)]
struct LoadPointJson {
    /// The time since the interval started.
    ms_ago: u64,
    traffic: TrafficJson,
    /// Missing copies of chunks at its end; `null` if unknown.
    under_replicated: Option<u64>,
    /// Excess copies of chunks at its end; `null` if unknown.
    moving: Option<u64>,
}

impl LoadHistoryJson {
    pub fn new(history: &LoadHistory) -> Self {
        let points = history.points.iter().map(|&(ms_ago, load)| LoadPointJson {
            ms_ago,
            traffic: traffic_json(load.traffic),
            under_replicated: load.under_replicated,
            moving: load.moving,
        });
        LoadHistoryJson {
            interval_ms: history.interval_ms,
            points: points.collect(),
        }
    }
}

/// A shard, or the root group. Its figures are `null` until a leader has reported them.
#[derive(Serialize, ToSchema)]
#[schema(as = Shard)]
struct ShardJson<'a> {
    #[schema(value_type = u64)]
    shard: GroupId,
    /// A path, or `(root group)`, `(new shard)` or `(removed)`.
    prefix: &'a str,
    /// The shard's part of that directory; `null` for the directory's own shard.
    names: Option<NamesJson>,
    #[schema(value_type = Option<u64>)]
    leader: Option<NodeId>,
    #[schema(value_type = Vec<u64>)]
    replicas: &'a [NodeId],
    term: Option<u64>,
    applied: Option<u64>,
    entries: Option<u64>,
    bytes: Option<u64>,
    /// Deletions that are not purged yet.
    deletions: Option<u64>,
    /// Recent request rate; `null` without a leader.
    ops_per_second: Option<u64>,
}

fn check_json((role, check): (CheckRole, &HealthCheck)) -> CheckJson<'_> {
    CheckJson {
        code: &check.code,
        subject: &check.subject,
        severity: check.severity.as_str(),
        message: &check.message,
        hint: &check.hint,
        role: role.as_str(),
    }
}

/// Returns the JSON form of a file version that has lost data.
pub fn lost_file_json(file: &LostFile) -> LostFileJson<'_> {
    LostFileJson {
        path: &file.path,
        version: file.version.0,
        state: file.state.as_str(),
    }
}

fn node_json(node: &NodeStatus, label: String) -> NodeJson<'_> {
    let usage = node.current_usage();
    NodeJson {
        node: node.node,
        name: node.name.as_deref(),
        label,
        address: &node.address,
        state: &node.state,
        zone: &node.zone,
        rack: &node.rack,
        version: &node.version,
        disk_total: usage.map(|it| it.disk_total),
        disk_available: usage.map(|it| it.disk_available),
        used: usage.map(|it| it.disk_total.saturating_sub(it.disk_available)),
        chunks: usage.map(|it| it.chunks),
        chunk_bytes: usage.map(|it| it.chunk_bytes),
        leaders: node.leaders,
        uptime_ms: usage.map(|it| it.uptime_ms),
        reported_ms_ago: node.reported_ms_ago,
        disks: node.disks.iter().map(disk_json).collect(),
        traffic: node.traffic.map(traffic_json),
    }
}

/// Returns the JSON form of a disk.
pub fn disk_json(disk: &DiskStatus) -> DiskJson<'_> {
    DiskJson {
        path: &disk.path,
        state: disk.state.as_str(),
        reason: disk.reason.as_deref(),
        total: disk.total,
        available: disk.available,
        used: disk.used(),
        chunks: disk.chunks,
        chunk_bytes: disk.chunk_bytes,
        io_errors: disk.io_errors,
        corrupt_chunks: disk.corrupt_chunks,
        scrubbed: disk.scrubbed.map(|at| Time::exact(at).to_string()),
    }
}

fn traffic_json(traffic: Traffic) -> TrafficJson {
    TrafficJson {
        requests_per_second: traffic.requests_per_second,
        errors_per_second: traffic.errors_per_second,
        latency_p50_us: traffic.latency_p50_us,
        latency_p99_us: traffic.latency_p99_us,
        read_bytes_per_second: traffic.read_bytes_per_second,
        written_bytes_per_second: traffic.written_bytes_per_second,
    }
}

fn ring_json(ring: RingHealth) -> RingJson {
    RingJson {
        under_replicated: ring.under_replicated,
        without_node: ring.without_node,
        misplaced: ring.misplaced,
        moving: ring.moving,
        lost: ring.lost,
        counted_ms_ago: ring.counted_ms_ago,
    }
}

fn shard_json((group, names): (&GroupInfo, Option<NamesJson>)) -> ShardJson<'_> {
    let known = |figure: u64| (group.term > 0).then_some(figure);
    ShardJson {
        shard: group.group,
        prefix: dir_of(&group.prefix),
        names,
        leader: group.leader,
        replicas: &group.replicas,
        term: known(group.term),
        applied: known(group.applied),
        entries: known(group.entries),
        bytes: known(group.bytes),
        deletions: known(group.deletions),
        ops_per_second: group.leader.map(|_| group.rate),
    }
}
