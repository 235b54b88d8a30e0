//! The arguments and the result of making one tree like another.

use crate::snapshot::diff::attrs::AttrMapper;
use crate::snapshot::diff::tree::RemoteTree;
use crate::sync::{SyncProgress, SyncReport};
use crate::transfer::report::TreeReport;
use crate::upload::attrs::CopiedAttrs;
use dfs_core::limits::WINDOW_BYTES_DEFAULT;
use dfs_core::types::{DfsPath, WallTime, Xattrs};
use dfs_proto::EntryInfo;

/// Options for a clone, a rollback, a mirror or a rewrite.
#[derive(Clone, Debug)]
pub struct ApplyOptions {
    /// Only announces and counts the changes, and creates no snapshot. Default: false.
    pub dry_run: bool,
    /// Large files, or batches of small ones, that are written concurrently. Default: 8; 0 counts
    /// as 1.
    pub jobs: usize,
    /// Maximum bytes in flight; one chunk is always allowed. Default: 128 MiB.
    pub window_bytes: u64,
    /// Maximum bytes of content that are sent per second. `None`: unlimited.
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
pub(crate) struct ApplyJob<'a> {
    pub(crate) source: &'a RemoteTree,
    /// A live tree. It is created if it is missing.
    pub(crate) target: &'a RemoteTree,
    pub(crate) mode: ApplyMode<'a>,
    pub(crate) mapper: &'a AttrMapper,
    pub(crate) options: &'a ApplyOptions,
    pub(crate) progress: &'a dyn SyncProgress,
}

/// What the source is compared with, and how its content reaches the target.
#[derive(Clone, Copy)]
pub(crate) enum ApplyMode<'a> {
    /// Compares with the target, and copies by reference. Leaves out policies, as `cp -a` does.
    Clone,
    /// Compares with this saved state of the target, and copies by reference. An entry that has
    /// changed since is a conflict.
    Rollback(&'a RemoteTree),
    /// Compares with the base, or else with the target. Content passes through this client.
    Mirror(Option<&'a MirrorBase>),
}

/// Two snapshots with the same content, one on each side of a mirror.
pub(crate) struct MirrorBase {
    pub(crate) source: RemoteTree,
    pub(crate) target: RemoteTree,
    /// When the one in the source was created.
    pub(crate) created: WallTime,
}

/// What a job has done.
#[derive(Default)]
pub(crate) struct ApplyReport {
    pub(crate) changes: SyncReport,
    /// Counts the entries of the source that were visited, whether or not they had to be written.
    pub(crate) tree: TreeReport,
}

impl ApplyJob<'_> {
    /// Returns the attributes for the copy of an entry that has these extended attributes.
    pub(super) fn wanted(&self, source: &EntryInfo, xattrs: Xattrs) -> CopiedAttrs {
        self.mapper.wanted(source, xattrs)
    }

    /// Returns whether the directory with this relative path gets the policy of its source.
    pub(super) fn copies_policy(&self, dir: &DfsPath) -> bool {
        match self.mode {
            ApplyMode::Clone => false,
            ApplyMode::Rollback(_) => true,
            ApplyMode::Mirror(_) => {
                !self.source.has_cluster_defaults(dir) && !self.target.has_cluster_defaults(dir)
            }
        }
    }

    /// Returns the tree in which to read the target's present entries.
    pub(super) fn present(&self) -> &RemoteTree {
        match self.mode {
            ApplyMode::Rollback(saved) => saved,
            ApplyMode::Clone | ApplyMode::Mirror(_) => self.target,
        }
    }
}
