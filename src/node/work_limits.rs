//! Limits on the work of one step. Operators cannot change them; tests use small values.

use dfs_core::limits::{MERGED_ENTRIES_MAX, MOVED_BYTES_MAX};
use dfs_root::ID_RANGE_LEN;
use dfs_shard::schema::records::IdRange;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkLimits {
    /// Once this many bytes of changes are staged, they are published before more log entries are
    /// applied. Default: 16 MiB.
    pub applied_bytes_max: usize,
    /// Names that a merge may copy. Default: the entry limit for a merge, plus as many deleted
    /// names, which that limit does not count.
    pub merged_names_max: usize,
    /// Bytes after which a piece of a tree that is copied to another shard ends.
    pub piece_bytes: usize,
    /// Ids that a shard uses of each range that the root group allocates. Default: all.
    pub ids_per_range: u64,
    /// Look for directories to prune after any change. Default: only once a minute.
    pub prunes_eagerly: bool,
    /// How often a removed shard, which `dfs gc --now` does not reach, asks whether its directory
    /// snapshots still exist. Default: every minute.
    pub removed_cleanup_interval: Duration,
}

impl WorkLimits {
    /// Limits that short tests reach.
    #[cfg(any(test, feature = "testing"))]
    pub const SMALL: WorkLimits = WorkLimits {
        applied_bytes_max: 4 << 10,
        merged_names_max: 2_000,
        piece_bytes: MOVED_BYTES_MAX,
        ids_per_range: ID_RANGE_LEN,
        prunes_eagerly: false,
        removed_cleanup_interval: Duration::from_secs(2),
    };

    /// Returns the part of an allocated range that a shard uses.
    pub fn usable_ids(&self, ids: IdRange) -> IdRange {
        let end = ids.end.min(ids.next.saturating_add(self.ids_per_range));
        IdRange { end, ..ids }
    }
}

impl Default for WorkLimits {
    fn default() -> Self {
        WorkLimits {
            applied_bytes_max: 16 << 20,
            merged_names_max: 2 * MERGED_ENTRIES_MAX as usize,
            piece_bytes: MOVED_BYTES_MAX,
            ids_per_range: ID_RANGE_LEN,
            prunes_eagerly: false,
            removed_cleanup_interval: Duration::from_secs(60),
        }
    }
}
