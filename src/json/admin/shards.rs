//! Pure: the JSON forms of shards, their checks and their recovery.

use crate::view::json_view;
use dfs_core::types::{DfsPath, GroupId, NodeId};
use dfs_proto::{GroupInfo, RecoveryOutcome};
use serde::Serialize;

json_view! {
    /// A row of `dfs shard ls`.
    pub struct ListedShardJson(it: GroupInfo) {
        "group": it.group,
        "prefix": it.prefix,
        "leader": it.leader,
        "replicas": it.replicas,
        "term": it.term,
        "applied": it.applied,
        "entries": it.entries,
        "bytes": it.bytes,
        "deletions": it.deletions,
        "ops_per_second": it.rate,
    }
}

/// The result of `dfs shard split`.
#[derive(Serialize)]
pub struct SplitJson<'a> {
    pub path: &'a DfsPath,
    pub shard: GroupId,
}

/// The document of `dfs explain`.
#[derive(Serialize)]
pub struct ExplainJson<'a> {
    pub path: &'a DfsPath,
    pub shard: GroupId,
    /// Path of the shard's root directory.
    pub prefix: &'a str,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub replicas: &'a [NodeId],
    /// Open ring epochs, newest first; empty if the path has no chunks.
    pub ring_epochs: Vec<u64>,
    pub chunks: usize,
}

/// The result of `dfs fsck`.
#[derive(Serialize)]
pub struct FsckJson<'a> {
    pub path: &'a DfsPath,
    pub dirs: u64,
    pub files: u64,
    pub versions: u64,
    pub references: u64,
    pub chunks: u64,
    pub chunk_bytes: u64,
    pub problems: &'a [String],
}

/// The result of `dfs recover`.
#[derive(Serialize)]
pub struct RecoveryJson<'a> {
    dry_run: bool,
    incarnation: u32,
    open: bool,
    lost: &'a [NodeId],
    shards: Vec<RecoveredShardJson<'a>>,
    notes: &'a [String],
}

#[derive(Serialize)]
struct RecoveredShardJson<'a> {
    shard: GroupId,
    prefix: &'a str,
    /// The node that it continues from, and the last log entry there; null: there is none.
    node: Option<NodeId>,
    last_entry: Option<u64>,
}

impl RecoveryJson<'_> {
    pub fn new(outcome: &RecoveryOutcome, dry_run: bool) -> RecoveryJson<'_> {
        let shards = outcome.groups.iter().map(|it| RecoveredShardJson {
            shard: it.group,
            prefix: &it.prefix,
            node: it.survivor.map(|(node, _)| node),
            last_entry: it.survivor.map(|(_, last)| last.0),
        });
        RecoveryJson {
            dry_run,
            incarnation: outcome.incarnation.0,
            open: outcome.is_open,
            lost: &outcome.lost,
            shards: shards.collect(),
            notes: &outcome.notes,
        }
    }
}
