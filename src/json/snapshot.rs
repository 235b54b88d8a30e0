//! Pure: the JSON forms of snapshots and their schedules.

use crate::timestamp::Time;
use dfs_client::AccountNames;
use dfs_core::limits::SNAPSHOTS_NAME;
use dfs_core::types::DfsPath;
use dfs_proto::{ScheduleInfo, SnapshotInfo};
use serde::Serialize;
use utoipa::ToSchema;

/// A snapshot of a directory.
#[derive(Serialize, ToSchema)]
#[schema(as = Snapshot)]
pub struct SnapshotJson {
    /// The directory.
    path: String,
    name: String,
    /// Where to read the snapshot.
    snapshot_path: String,
    /// Unique in the cluster, unlike the name.
    id: u64,
    created: String,
    author: String,
    /// The files and directories in the snapshot.
    entries: u64,
    /// The total size of its files, most of which it may share with the live tree.
    bytes: u64,
    /// `manual`, `schedule`, `rollback`, `backup` or `mirror`.
    origin: &'static str,
    /// Only in the result of a change.
    #[serde(skip_serializing_if = "Option::is_none")]
    op_id: Option<String>,
}

impl SnapshotJson {
    pub fn new(dir: &DfsPath, snapshot: &SnapshotInfo, names: &AccountNames) -> Self {
        let SnapshotInfo { name, attrs } = snapshot;
        let parent = dir.as_str().trim_end_matches('/');
        SnapshotJson {
            path: dir.to_string(),
            name: name.to_string(),
            snapshot_path: format!("{parent}/{SNAPSHOTS_NAME}/{name}"),
            id: attrs.id.0,
            created: Time::exact(attrs.created).to_string(),
            author: names.user(attrs.author).into_owned(),
            entries: attrs.entries,
            bytes: attrs.bytes,
            origin: attrs.origin.as_str(),
            op_id: None,
        }
    }

    pub fn with_op_id(mut self, op_id: &str) -> Self {
        self.op_id = Some(op_id.to_owned());
        self
    }
}

/// The snapshots of a directory or a tree, oldest first.
#[derive(Serialize, ToSchema)]
#[schema(as = Snapshots)]
pub struct SnapshotsJson<'a> {
    #[schema(value_type = String)]
    pub path: &'a DfsPath,
    pub snapshots: Vec<SnapshotJson>,
}

/// A snapshot schedule.
#[derive(Serialize, ToSchema)]
#[schema(as = Schedule)]
pub struct ScheduleJson<'a> {
    #[schema(value_type = String)]
    path: &'a DfsPath,
    every_ms: u64,
    keep: u32,
    /// Null until it has created a snapshot.
    last: Option<String>,
    next: String,
    /// Null unless its latest attempt has failed.
    error: Option<&'a str>,
}

impl<'a> ScheduleJson<'a> {
    pub fn new(path: &'a DfsPath, schedule: &'a ScheduleInfo) -> Self {
        ScheduleJson {
            path,
            every_ms: schedule.every_ms,
            keep: schedule.keep,
            last: schedule.last.map(|last| Time::exact(last).to_string()),
            next: Time::exact(schedule.next).to_string(),
            error: schedule.error.as_deref(),
        }
    }
}

/// The schedules of a directory or a tree.
#[derive(Serialize, ToSchema)]
#[schema(as = Schedules)]
pub struct SchedulesJson<'a> {
    pub schedules: Vec<ScheduleJson<'a>>,
}
