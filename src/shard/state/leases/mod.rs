//! Pure: the two lease tables of a shard, and their counters. `docs/design/metadata/locks.md` gives the
//! reasons for the design.
//!
//! 1. Every reader ignores an expired lease, so no grant depends on when its record is dropped. Until
//!    then, the holder of advisory locks can reclaim them.
//! 2. The totals and the counts per user match the records. [`set`] maintains them.
//! 3. A lock's directory is one of the shard's own, and `RecursiveStats::leases` counts the locks
//!    in and below a directory, expired or not.
//! 4. A record of advisory locks is keyed by the file's inode as well as its id. So the copy of a
//!    file that is staged for an import has locks of its own, which no request can reach.
//!
//! This file has what a split, a purge and a recovery do to leases.
//!
//! - `table`: changes records and counters.
//! - `locks`: finds the locks that cover a name or are below a directory.
//! - `ranges`: the advisory locks of a file.

pub(crate) mod locks;
pub(crate) mod ranges;
mod table;

pub(crate) use table::{Counts, TABLES, ensure_within_limits, next_fence, remove, set};

use crate::schema::keys;
use crate::schema::leases::{LeaseRow, Place};
use crate::schema::records::{Entry, encode};
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, Inode};
use dfs_store::RecordChange;
use table::{replace, rows_below};

/// Returns the records of the leases in and below a directory.
pub(crate) fn all_below(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<Vec<(Bytes, Bytes)>> {
    let mut rows = Vec::new();
    for table in TABLES {
        rows.extend(rows_below(batch, table, dir)?);
    }
    Ok(rows)
}

/// Takes out the leases that go to the shard `new`, and returns that shard's records. It starts with
/// this shard's time, so the leases end when they would have ended here.
pub(crate) fn split_off(
    batch: &mut WriteBatch<'_>,
    rows: Vec<(Bytes, Bytes)>,
    new: GroupId,
) -> Result<Vec<RecordChange>> {
    let mut counts = Counts::default();
    for (key, value) in &rows {
        let left = match LeaseRow::decode(key, value)? {
            LeaseRow::Lock(_) => None,
            LeaseRow::File(file) => Some(encode(&ranges::forward(file, Place::Split(new)))),
        };
        // The recursive stats leave with the directory.
        replace(batch, key.clone(), left)?;
        counts.add(key, value)?;
    }
    let records = rows.into_iter().chain(counts.records());
    Ok(records.map(|(key, value)| (key, Some(value))).collect())
}

/// Drops the leases of a file or directory that is being purged. `stats_until` is as in [`set`].
pub(crate) fn purge(batch: &mut WriteBatch<'_>, entry: &Entry, stats_until: Inode) -> Result<()> {
    match *entry {
        Entry::Dir { inode, .. } if batch.dir(inode)?.stats.leases > 0 => {
            let prefix = keys::rows_of(keys::LOCKS, inode);
            for (key, _) in batch.collect(&prefix, &prefix, usize::MAX)? {
                set(batch, key, None, Some(stats_until))?;
            }
        }
        // A record that says where the file went outlives the copy that it left behind.
        Entry::File { .. } if ranges::find(batch, entry)?.is_some() => {
            set(batch, ranges::key_of(entry), None, None)?;
        }
        Entry::Dir { .. } | Entry::File { .. } | Entry::Junction { .. } => {}
    }
    Ok(())
}

/// Ends all leases of the shard.
pub(crate) fn remove_all(batch: &mut WriteBatch<'_>) -> Result<()> {
    for prefix in TABLES.map(keys::table) {
        for (key, _) in batch.collect(&prefix, &prefix, usize::MAX)? {
            remove(batch, key)?;
        }
    }
    Ok(())
}
