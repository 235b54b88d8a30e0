//! The arguments and the result of making one tree like another.

use crate::diff::attrs::AttrMapper;
use crate::diff::tree::RemoteTree;
use crate::sync::{SyncProgress, SyncReport};
use crate::transfer::report::TreeReport;
use dfs_core::limits::WINDOW_BYTES_DEFAULT;
use dfs_core::types::WallTime;

/// Options for a clone, a rollback or a mirror.
#[derive(Clone, Debug)]
pub struct ApplyOptions {
    /// Only announces and counts the changes, and creates no snapshot. Default: false.
    pub dry_run: bool,
    /// Large files, or batches of small ones, that are written concurrently. Default: 8; 0 counts
    /// as 1.
    pub jobs: usize,
    /// Maximum bytes in flight; one chunk is always allowed. Default: 128 MiB.
    pub window_bytes: u64,
    /// Maximum bytes of content that a mirror sends per second. `None`: unlimited.
    pub bytes_per_second: Option<u64>,
}

impl Default for ApplyOptions {
    fn default() -> Self {
        ApplyOptions {
            dry_run: false,
            jobs: 8,
            window_bytes: WINDOW_BYTES_DEFAULT,
            bytes_per_second: None,
        }
    }
}

/// The task of making `target` like `source`.
pub(in crate::diff) struct ApplyJob<'a> {
    pub(in crate::diff) source: &'a RemoteTree,
    /// A live tree. It is created if it is missing.
    pub(in crate::diff) target: &'a RemoteTree,
    pub(in crate::diff) mode: ApplyMode<'a>,
    pub(in crate::diff) mapper: &'a AttrMapper,
    pub(in crate::diff) options: &'a ApplyOptions,
    pub(in crate::diff) progress: &'a dyn SyncProgress,
}

/// What the source is compared with, and how its content reaches the target.
#[derive(Clone, Copy)]
pub(in crate::diff) enum ApplyMode<'a> {
    /// Compares with the target, and copies by reference. Leaves out policies, as `cp -a` does.
    Clone,
    /// Compares with this saved state of the target, and copies by reference. An entry that has
    /// changed since is a conflict.
    Rollback(&'a RemoteTree),
    /// Compares with the base, or else with the target. Content passes through this client.
    Mirror(Option<&'a MirrorBase>),
}

/// Two snapshots with the same content, one on each side of a mirror.
pub(in crate::diff) struct MirrorBase {
    pub(in crate::diff) source: RemoteTree,
    pub(in crate::diff) target: RemoteTree,
    /// When the one in the source was created.
    pub(in crate::diff) created: WallTime,
}

/// What a job has done.
#[derive(Default)]
pub(in crate::diff) struct ApplyReport {
    pub(in crate::diff) changes: SyncReport,
    /// Counts the entries of the source that were visited, whether or not they had to be written.
    pub(in crate::diff) tree: TreeReport,
}

impl ApplyJob<'_> {
    /// Returns the tree in which to read the target's present entries.
    pub(super) fn present(&self) -> &RemoteTree {
        match self.mode {
            ApplyMode::Rollback(saved) => saved,
            ApplyMode::Clone | ApplyMode::Mirror(_) => self.target,
        }
    }
}
