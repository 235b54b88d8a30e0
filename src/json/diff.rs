//! Pure: the JSON of the diff and the rollback of a snapshot, and of a mirror.

use crate::transfer::SyncJson;
use crate::view::json_view;
use dfs_client::{ChangeKind, EntryInfo, MirrorReport, RollbackReport, SnapshotChange};
use dfs_core::types::{DfsPath, Name};
use serde::Serialize;

/// The text around the changes of a diff, which are written one at a time with commas between them.
pub struct DiffFrame;

impl DiffFrame {
    /// The text after the last change.
    pub const END: &str = "]}";

    /// Returns the text before the first change. `to` is `None` for the live tree.
    pub fn start(path: &DfsPath, from: &Name, to: Option<&Name>) -> String {
        let path = serde_json::json!(path);
        let from = serde_json::json!(from);
        let to = serde_json::json!(to);
        format!(r#"{{"path":{path},"from":{from},"to":{to},"changes":["#)
    }
}

json_view! {
    /// One change of a diff. A directory has no size.
    pub struct SnapshotChangeJson(it: SnapshotChange) {
        "change": match it.kind {
            ChangeKind::Create => "create",
            ChangeKind::Update => "update",
            ChangeKind::Remove => "remove",
            ChangeKind::Attrs => "attrs",
        },
        "path": it.path,
        "kind": it.info.kind(),
        "inode": it.info.id().0,
        "size": match &it.info {
            EntryInfo::File(file) => Some(file.size),
            _ => None,
        },
    }
}

/// The summary of a rollback.
#[derive(Serialize)]
pub struct RollbackJson<'a> {
    #[serde(flatten)]
    changes: SyncJson<'a>,
    saved_as: Option<&'a Name>,
}

impl RollbackJson<'_> {
    pub fn new(report: &RollbackReport) -> RollbackJson<'_> {
        RollbackJson {
            changes: SyncJson(&report.changes),
            saved_as: report.saved_as.as_ref(),
        }
    }
}

/// The summary of one run of a mirror.
#[derive(Serialize)]
pub struct MirrorJson<'a> {
    #[serde(flatten)]
    changes: SyncJson<'a>,
    snapshot: Option<&'a Name>,
    /// The target's snapshot after a run in which entries have failed.
    partial_snapshot: Option<&'a Name>,
    base: Option<&'a Name>,
    reused_bytes: u64,
    saved_as: Option<&'a Name>,
}

impl MirrorJson<'_> {
    pub fn new(report: &MirrorReport) -> MirrorJson<'_> {
        MirrorJson {
            changes: SyncJson(&report.changes),
            snapshot: report.snapshot.as_ref(),
            partial_snapshot: report.partial_snapshot.as_ref(),
            base: report.base.as_ref(),
            reused_bytes: report.changes.reused_bytes,
            saved_as: report.saved_as.as_ref(),
        }
    }
}
