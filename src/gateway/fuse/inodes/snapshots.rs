//! Pure: local file ids for `.snap` directories and for the entries of snapshots.
//!
//! The cluster gives an entry the same file id in the live tree and in every snapshot. The mount keys
//! its inodes, caches and locks by file id, so it replaces the ids below `.snap` as replies arrive.
//! A local id is never sent to the cluster.
//!
//! ```text
//! bit 62 | 38 bits: number of the (snapshot, range of file ids) | 24 bits: offset in that range
//! ```

use super::recent::Recent;
use dfs_client::types::{FileId, SnapshotId};
use serde::{Deserialize, Serialize};

/// The first local id. The cluster counts file ids up from 1, and never gets this far.
const FIRST_LOCAL_ID: u64 = 1 << 62;
/// The bits that a local id takes from the file id. A shard allocates consecutive ids, so a snapshot
/// needs about one range for each shard.
const OFFSET_BITS: u32 = 24;
/// Ranges that keep their numbers at least, in up to 9 MiB. A range that was not used for longer gets
/// a new number, and its old inodes give ESTALE.
const RANGES_MIN: usize = 114_688;

/// Returns whether an id is that of a `.snap` directory or of anything below one.
pub fn is_in_snapshots(id: FileId) -> bool {
    id.0 >= FIRST_LOCAL_ID
}

/// Assigns local ids. Two entries never get the same one, which a hash could not guarantee.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct LocalIds {
    /// The first local id of each range.
    ranges: Recent<(Option<SnapshotId>, u64), u64>,
    next_range: u64,
}

impl LocalIds {
    pub fn new() -> LocalIds {
        LocalIds {
            ranges: Recent::new(RANGES_MIN),
            next_range: FIRST_LOCAL_ID,
        }
    }

    /// Returns the local id of the entry `id` of a snapshot. Without a snapshot, returns that of the
    /// `.snap` in the directory `id`.
    pub fn get(&mut self, snapshot: Option<SnapshotId>, id: FileId) -> FileId {
        let range_len = 1 << OFFSET_BITS;
        let key = (snapshot, id.0 / range_len);
        let start = self.ranges.get(&key).copied().unwrap_or(self.next_range);
        if start == self.next_range {
            self.next_range += range_len;
        }
        self.ranges.insert(key, start);
        FileId(start + id.0 % range_len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_file_has_one_id_of_its_own_in_each_snapshot() {
        let mut ids = LocalIds::new();
        let files = [1, 2, (1 << 24) - 1, 1 << 24, (1 << 24) + 1, (1 << 50) + 1].map(FileId);
        let snapshots = [None, Some(SnapshotId(1)), Some(SnapshotId(2))];
        let mut assign = || snapshots.map(|snapshot| files.map(|id| ids.get(snapshot, id)));
        let assigned = assign();
        assert_eq!(assign(), assigned);
        let distinct = BTreeSet::from_iter(assigned.concat());
        assert_eq!(distinct.len(), snapshots.len() * files.len());
        assert!(distinct.into_iter().all(is_in_snapshots));
        assert!(!files.into_iter().any(is_in_snapshots));
    }

    #[test]
    fn a_range_in_use_keeps_its_ids_and_an_evicted_one_never_passes_them_on() {
        let mut ids = LocalIds::new();
        ids.ranges = Recent::new(4);
        let in_use = ids.get(None, FileId(1));
        let mut seen = BTreeSet::from([in_use]);
        for snapshot in (1..50).map(SnapshotId) {
            assert!(seen.insert(ids.get(Some(snapshot), FileId(1))));
            assert_eq!(ids.get(None, FileId(1)), in_use);
        }
    }
}
