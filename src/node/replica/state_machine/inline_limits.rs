//! Caches the inline limits of the directories that a leader has written to lately. Looking one up
//! for each small file would open a read view and resolve its path once more.

use dfs_core::types::DfsPath;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A full cache starts again.
const DIRS_MAX: usize = 32;

/// The cache of one replica.
#[derive(Default)]
pub(crate) struct InlineLimitCache(Mutex<Arc<InlineLimits>>);

impl InlineLimitCache {
    /// Returns the present limits. Call it before opening the view from which others are added, so that
    /// those are dropped if a directory changes in between.
    pub(crate) fn current(&self) -> Arc<InlineLimits> {
        self.0.lock().clone()
    }

    /// Call this after a change that may give a path another policy is published, and before it is
    /// acknowledged.
    pub(super) fn invalidate(&self) {
        *self.0.lock() = Arc::default();
    }
}

/// The size up to which the files of a directory stay in the metadata, in bytes.
#[derive(Default)]
pub(crate) struct InlineLimits(Mutex<BTreeMap<DfsPath, u64>>);

impl InlineLimits {
    pub(crate) fn get(&self, dir: &DfsPath) -> Option<u64> {
        self.0.lock().get(dir).copied()
    }

    pub(crate) fn insert(&self, dir: DfsPath, bytes: u64) {
        let mut limits = self.0.lock();
        if limits.len() == DIRS_MAX {
            limits.clear();
        }
        limits.insert(dir, bytes);
    }
}
