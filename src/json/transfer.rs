//! Pure: the JSON forms of downloads, tree transfers and syncs.

use crate::view::json_view;
use dfs_client::{GetReport, NotKept, TreeChange, TreeReport};
use dfs_core::types::{DfsPath, FileVersion, Kind, Special};
use serde::Serialize;
use std::borrow::Cow;
use std::path::Path;

json_view! {
    /// The last line of a tree. It has no `path`, which tells it from the lines of the files.
    pub struct TreeJson(target: str, it: TreeReport) {
        "target": target,
        "files": it.files,
        "dirs": it.dirs,
        "symlinks": it.symlinks,
        "special_files": it.special_files,
        "bytes": it.bytes,
        "transferred_bytes": it.transferred_bytes,
        "reused_bytes": it.reused_bytes,
        "failed": it.failures(),
        "not_kept": NotKeptJson(&it.not_kept),
    }
}

json_view! {
    /// The counts of entries that lost something in a transfer.
    pub(crate) struct NotKeptJson(it: NotKept) {
        "hard_links": it.hard_links,
        "special_files": it.special_files,
        "owners": it.owners,
        "set_id_bits": it.set_id_bits,
        "xattrs": it.xattrs,
        "holes": it.holes,
        "dir_attrs": it.dir_attrs,
        "policies": it.policies,
        "histories": it.histories,
        "public_acls": it.public_acls,
    }
}

impl NotKeptJson<'_> {
    pub(crate) fn unless_empty(counts: &NotKept) -> Option<NotKeptJson<'_>> {
        (*counts != NotKept::default()).then_some(NotKeptJson(counts))
    }
}

/// A downloaded file.
#[derive(Serialize)]
pub struct GetJson<'a> {
    path: &'a DfsPath,
    /// Null for standard output.
    local: Option<Cow<'a, str>>,
    kind: Kind,
    /// What a symbolic link points to.
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<Cow<'a, str>>,
    version: FileVersion,
    etag: String,
    size: u64,
    hash: Option<String>,
    chunks: u64,
    fetched_bytes: u64,
    kept_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_kept: Option<NotKeptJson<'a>>,
}

impl GetJson<'_> {
    pub fn new(file: &GetReport) -> GetJson<'_> {
        GetJson {
            path: &file.path,
            // JSON cannot represent a name that is not UTF-8, so convert it lossily.
            local: file.local.as_deref().map(Path::to_string_lossy),
            kind: file.kind(),
            target: Self::link_target(file),
            version: file.etag.version,
            etag: file.etag.to_string(),
            size: file.size,
            hash: file.hash.map(|hash| hash.to_string()),
            chunks: file.chunks,
            fetched_bytes: file.fetched_bytes,
            kept_bytes: file.kept_bytes,
            not_kept: NotKeptJson::unless_empty(&file.not_kept),
        }
    }

    /// Returns what a downloaded symbolic link points to.
    pub fn link_target(file: &GetReport) -> Option<Cow<'_, str>> {
        match &file.special {
            Some(Special::Symlink(target)) => Some(String::from_utf8_lossy(target)),
            _ => None,
        }
    }
}

/// One change of a sync.
#[derive(Serialize)]
pub struct SyncChangeJson<'a> {
    pub change: &'static str,
    pub path: &'a str,
    /// The old path of an entry that is renamed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<&'a str>,
}

impl<'a> SyncChangeJson<'a> {
    pub fn new(change: TreeChange, path: &'a str, from: Option<&'a str>) -> Self {
        let change = match change {
            TreeChange::Copy => "copy",
            TreeChange::Mkdir => "mkdir",
            TreeChange::Update => "update",
            TreeChange::Rename => "rename",
            TreeChange::Delete => "delete",
        };
        SyncChangeJson { change, path, from }
    }
}

json_view! {
    /// The summary of a sync.
    pub struct SyncJson(it: TreeReport) {
        "copied": it.copied,
        "unchanged": it.unchanged,
        "deleted": it.deleted,
        "conflicts": it.conflicts,
        "sent_bytes": it.transferred_bytes,
        "updated": it.updated,
        "renamed": it.renamed,
        "created_dirs": it.created_dirs,
        "failed": it.failed,
        "not_kept": NotKeptJson(&it.not_kept),
    }
}

/// The summary of a sync from S3.
#[derive(Serialize)]
pub struct ImportJson<'a> {
    /// What every sync counts.
    #[serde(flatten)]
    pub sync: SyncJson<'a>,
    /// Copied objects of which only the length could be verified.
    pub unverified: u64,
    /// Failed keys that a tree cannot hold.
    pub invalid_keys: u64,
    /// Copied objects that have a retention or a legal hold in the source. 0 in a dry run.
    pub locks_not_copied: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::PutJson;
    use dfs_client::PutReport;
    use dfs_core::types::{ChunkHash, ETag};

    #[test]
    fn an_uploaded_file_serializes_to_the_documented_json() {
        let report = PutReport {
            path: DfsPath::parse("/a").unwrap(),
            from: None,
            etag: ETag::parse("3-5").unwrap(),
            new_version: true,
            size: 100,
            hash: Some(ChunkHash([1; 32])),
            chunks: 2,
            sent_bytes: 60,
            reused_bytes: 40,
            not_kept: NotKept::default(),
            op_id: "op".into(),
        };
        assert_eq!(
            serde_json::to_string(&PutJson::new(&report)).unwrap(),
            format!(
                "{{\"path\":\"/a\",\"inode\":5,\"version\":3,\"etag\":\"3-5\",\"changed\":true,\
                 \"size\":100,\"hash\":\"{}\",\"chunks\":2,\"sent_bytes\":60,\"reused_bytes\":40,\
                 \"op_id\":\"op\"}}",
                "01".repeat(32)
            )
        );
    }

    #[test]
    fn a_downloaded_file_serializes_to_the_expected_json() {
        let report = GetReport {
            path: DfsPath::parse("/a").unwrap(),
            local: Some("out/a".into()),
            etag: dfs_core::types::ETag::parse("3-9").unwrap(),
            special: None,
            not_kept: NotKept::default(),
            size: 100,
            hash: Some(ChunkHash([1; 32])),
            chunks: 2,
            fetched_bytes: 60,
            kept_bytes: 40,
        };
        assert_eq!(
            serde_json::to_string(&GetJson::new(&report)).unwrap(),
            format!(
                "{{\"path\":\"/a\",\"local\":\"out/a\",\"kind\":\"file\",\"version\":3,\
                 \"etag\":\"3-9\",\"size\":100,\
                 \"hash\":\"{}\",\"chunks\":2,\"fetched_bytes\":60,\"kept_bytes\":40}}",
                "01".repeat(32)
            )
        );
    }
}
