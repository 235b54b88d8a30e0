//! Pure: maintains the recursive stats and subtree checksums of directories, in one upward walk per
//! change.
//!
//! # The subtree checksum
//! A directory's checksum is the wrapping sum of:
//! - the *attribute hash* of its own record, computed without the fields that describe its
//!   subtree,
//! - the `record_hash` of each of its entries, upload rows and deletion rows,
//! - the checksums of its subdirectories, including deleted ones that are not purged yet.
//!
//! So each of these records counts in exactly one directory, and the root's checksum covers them
//! all: any lost or changed record shows as a mismatch. Removing a tree only replaces its entry's
//! hash with that of its deletion row, so the tree stays covered until it is purged. Recursive
//! stats count only visible entries and shrink at once.
//!
//! # Records of files
//! Blobs, versions, pages and references are keyed by ids. So renaming or removing a file touches
//! none of them. They count in the header's shard-wide content checksum instead, as do the history
//! and the retained rows of snapshots. Session slots and change rows
//! have their own counters in the header.
//!
//! # The upward walk
//! [`propagate`] adds a [`DirDelta`] to every directory from the changed one up to the shard's
//! root. For entries and deletions, the modules `entries` and `trash` call it.

use crate::state::dir_delta::DirDelta;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::Inode;

/// Replaces a record that counts in a subtree checksum. Returns the change of that checksum.
pub(crate) fn replace(
    batch: &mut WriteBatch<'_>,
    key: Bytes,
    old: Option<&Bytes>,
    new: Option<Bytes>,
) -> Result<u64> {
    batch.replace_row(key, old, new)
}

/// Like [`WriteBatch::replace_content`], for a record whose stored value the caller has not read.
pub(crate) fn set_content(
    batch: &mut WriteBatch<'_>,
    key: Bytes,
    new: Option<Bytes>,
) -> Result<()> {
    let old = batch.get(&key)?;
    if old != new {
        batch.replace_content(key, old.as_ref(), new);
    }
    Ok(())
}

/// Adds a delta to a directory and all its ancestors, up to the shard's root.
pub(crate) fn propagate(batch: &mut WriteBatch<'_>, dir: Inode, delta: DirDelta) -> Result<()> {
    propagate_until(batch, dir, delta, None)
}

/// Like [`propagate`], but the stats stop after `stats_until`, a deleted directory that its
/// ancestors no longer count. The checksum still propagates to the root.
pub(crate) fn propagate_until(
    batch: &mut WriteBatch<'_>,
    dir: Inode,
    delta: DirDelta,
    stats_until: Option<Inode>,
) -> Result<()> {
    batch.apply_delta_up(dir, delta, stats_until)
}
