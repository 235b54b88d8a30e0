//! Pure: the JSON forms of shards, their checks and their recovery.

use crate::admin::chunks::LocatedChunkJson;
use crate::cluster::status::name_range::{NamesJson, dir_of};
use crate::view::json_view;
use dfs_core::types::{DfsPath, GroupId, NameRange};
use dfs_proto::{ChunkLocation, FsckReport, GroupInfo, RecoveredGroup, RecoveryOutcome};
use serde::Serialize;

json_view! {
    /// A row of `dfs shard ls`.
    pub struct ListedShardJson(it: GroupInfo, names: Option<NamesJson>) {
        "group": it.group,
        "prefix": dir_of(&it.prefix),
        "names": names,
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

json_view! {
    /// The document of `dfs explain`. The open ring epochs are newest first, and empty without chunks.
    pub struct ExplainJson(path: DfsPath, it: GroupInfo, epochs: [u64], chunks: [ChunkLocation]) {
        "path": path,
        "shard": it.group,
        "prefix": dir_of(&it.prefix),
        "leader": it.leader,
        "term": it.term,
        "replicas": it.replicas,
        "ring_epochs": epochs,
        "chunks": chunks.len(),
        "locations": Vec::from_iter(chunks.iter().map(LocatedChunkJson)),
    }
}

json_view! {
    /// The result of `dfs fsck`.
    pub struct FsckJson(path: DfsPath, it: FsckReport) {
        "path": path,
        "dirs": it.dirs,
        "files": it.files,
        "versions": it.versions,
        "references": it.references,
        "chunks": it.chunks,
        "chunk_bytes": it.chunk_bytes,
        "problems": it.problems,
    }
}

json_view! {
    /// The result of `dfs recover`.
    pub struct RecoveryJson(it: RecoveryOutcome, dry_run: bool) {
        "dry_run": dry_run,
        "incarnation": it.incarnation.0,
        "open": it.is_open,
        "lost": it.lost,
        "shards": Vec::from_iter(it.groups.iter().map(RecoveredShardJson)),
        "notes": it.notes,
    }
}

json_view! {
    /// A shard, with the node that it continues from and the last log entry there, or nulls. The
    /// names of a range include those that were split off it.
    struct RecoveredShardJson(it: RecoveredGroup) {
        "shard": it.group,
        "prefix": dir_of(&it.prefix),
        "names": NameRange::of_prefix(&it.prefix).map(|(_, names)| NamesJson::from(names)),
        "node": it.survivor.map(|(node, _)| node),
        "last_entry": it.survivor.map(|(_, last)| last.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovered_range_has_a_path_and_names() {
        let range = RecoveredGroup {
            group: GroupId(3),
            prefix: "/d/[g/../)".into(),
            survivor: None,
        };
        let json = serde_json::to_value(RecoveredShardJson(&range)).unwrap();
        assert_eq!(json["prefix"], "/d");
        assert_eq!(json["names"]["start"], "g");
    }
}
