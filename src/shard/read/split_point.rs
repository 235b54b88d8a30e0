//! Pure: chooses the directory at which a shard that has grown too large is split in half.

use crate::read::records::{dir_record, header, prefix};
use crate::schema::keys;
use crate::schema::records::{Entry, decode};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Inode};
use dfs_store::KeyspaceRead;

/// Maximum number of entries scanned: a few tenths of a second.
const SCAN_ENTRIES_MAX: usize = 500_000;
/// A directory is worth splitting off only if it has at least one in this many of the shard's
/// entries.
const MIN_SHARE_DIVISOR: u64 = 10;

/// Returns the directory whose subtree is closest to half of the shard and can become a shard.
/// Returns `None` if none is large enough, or none was found within half a million scanned entries.
/// `limit` is the number of entries that a shard may have.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn split_point(view: &dyn KeyspaceRead, limit: u64) -> Result<Option<DfsPath>> {
    let root = header(view)?.root;
    let total = dir_record(view, root)?.stats.entries;
    let path = match prefix(view)? {
        prefix if prefix.is_empty() => DfsPath::root(),
        prefix => DfsPath::parse(&prefix)?,
    };
    let mut left = SCAN_ENTRIES_MAX;
    let dirs_in = |dir: &(DfsPath, Inode)| dirs_in(view, dir, &mut left);
    Ok(nearest_half(total, limit, (path, root), dirs_in)?.map(|(path, _)| path))
}

/// Returns the directory below `root` that is closest to half of `total` entries. A candidate needs
/// at least a tenth of `total` or of `limit`, whichever is less. `dirs_in` returns a directory's
/// subdirectories, each with its recursive entry count.
///
/// # Errors
/// Those of `dirs_in`.
pub fn nearest_half<D: Clone>(
    total: u64,
    limit: u64,
    root: D,
    mut dirs_in: impl FnMut(&D) -> Result<Vec<(D, u64)>>,
) -> Result<Option<D>> {
    let mut at: D = root;
    let mut best: Option<(u64, D)> = None;
    loop {
        let dirs = dirs_in(&at)?;
        for (dir, entries) in &dirs {
            let distance = total.abs_diff(entries.saturating_mul(2));
            let is_better = best.as_ref().is_none_or(|(least, _)| distance <= *least);
            if entries.saturating_mul(MIN_SHARE_DIVISOR) >= total.min(limit) && is_better {
                best = Some((distance, dir.clone()));
            }
        }
        // Only a directory with more than half of the entries can contain a better candidate.
        let Some((large, _)) = dirs.into_iter().find(|(_, entries)| entries * 2 > total) else {
            return Ok(best.map(|(_, dir)| dir));
        };
        at = large;
    }
}

/// Returns a directory's subdirectories with their paths and recursive entry counts.
fn dirs_in(
    view: &dyn KeyspaceRead,
    (path, dir): &(DfsPath, Inode),
    left: &mut usize,
) -> Result<Vec<((DfsPath, Inode), u64)>> {
    let prefix = keys::rows_of(keys::ENTRIES, *dir);
    let mut found = Vec::new();
    view.scan(
        &prefix,
        keys::after(&prefix).as_deref(),
        &mut |key, value| {
            if let Entry::Dir { inode, .. } = decode(value)? {
                found.push((keys::name_of(key)?, inode));
            }
            *left = left.saturating_sub(1);
            Ok(*left > 0)
        },
    )?;
    let counted = found.into_iter().map(|(name, inode)| {
        let entries = dir_record(view, inode)?.stats.entries;
        Ok(((path.join(&name)?, inode), entries))
    });
    counted.collect()
}
