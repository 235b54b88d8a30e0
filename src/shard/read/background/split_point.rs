//! Pure: chooses the directory or the range of names at which a shard is split in half.

use crate::read::records::{dir_record, header, prefix};
use crate::read::trace::rows_after;
use crate::schema::keys;
use crate::schema::ranges::{Layout, key_bounds};
use crate::schema::records::{Entry, Header, decode};
use dfs_core::error::Result;
use dfs_core::limits::SNAPSHOTS_NAME;
use dfs_core::types::{DfsPath, Inode, Name, NameRange, Revision};
use dfs_store::KeyspaceRead;

/// Maximum number of entries scanned: a few tenths of a second.
const SCAN_ENTRIES_MAX: usize = 500_000;
/// A directory is worth splitting off only if it has at least one in this many of the shard's
/// entries.
const MIN_SHARE_DIVISOR: u64 = 10;
/// Most rows of a range that is split off automatically. Writes wait while the split counts them.
const RANGE_ROWS_MAX: u64 = 500_000;
/// Reading the record of a subdirectory takes about as long as scanning this many rows.
const SUBDIR_ROWS: u64 = 3;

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

/// Returns a range of the root's names with about half of the shard's entries, or as many as one split
/// may count. Returns `None` if the root has too few names.
///
/// The shard keeps the name that was changed last. So the ranges of a directory that grows at one end
/// are all children of one shard, instead of forming a chain.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn range_by_size(view: &dyn KeyspaceRead) -> Result<Option<NameRange>> {
    let header = header(view)?;
    let total = dir_record(view, header.root)?.shown_stats().entries;
    let active = last_changed_name(view, &header)?;
    let mut best: Option<(u64, NameRange)> = None;
    for mut rest in Layout::read_or_entire(view, &header)?.intervals() {
        while let Some((entries, names)) = first_part(view, header.root, &rest, total.div_ceil(2))?
        {
            let is_full = names.end != rest.end;
            let is_large = is_full || entries.saturating_mul(MIN_SHARE_DIVISOR) >= total;
            rest.start.clone_from(&names.end);
            if entries < total && is_large && !names.contains(active.as_bytes()) {
                return Ok(Some(names));
            } else if entries < total && best.as_ref().is_none_or(|it| it.0 < entries) {
                best = Some((entries, names));
            }
            if !is_full {
                break;
            }
        }
    }
    Ok(best.map(|(_, names)| names))
}

/// Returns a range of the root's names that takes about half of the load. `samples` are the root's
/// names in recent requests, oldest first. Returns `None` if no split would spread the load: it is on
/// one name, or moves through the names in order.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn range_by_load(view: &dyn KeyspaceRead, samples: &[Name]) -> Result<Option<NameRange>> {
    let header = header(view)?;
    let mut sorted = samples.to_vec();
    sorted.sort_unstable();
    let Some(median) = sorted.get(sorted.len() / 2) else {
        return Ok(None);
    };
    let layout = Layout::read_or_entire(view, &header)?;
    let Some(mut names) = layout.interval_at(median.as_bytes()) else {
        return Ok(None);
    };
    let lower = sorted.iter().rfind(|name| *name < median);
    names.start = names.start.max(Some(boundary(lower, median)));
    if let Some((_, counted)) = first_part(view, header.root, &names, u64::MAX)? {
        names = counted;
    }
    let is_spread = |period: &[Name]| {
        let inside = period
            .iter()
            .filter(|it| names.contains(it.as_bytes()))
            .count();
        inside.min(period.len() - inside) * MIN_SHARE_DIVISOR as usize >= period.len()
    };
    let (earlier, later) = samples.split_at(samples.len() / 2);
    Ok((is_spread(earlier) && is_spread(later)).then_some(names))
}

/// Returns the root's name on the path of a recent change; empty if there is none.
fn last_changed_name(view: &dyn KeyspaceRead, header: &Header) -> Result<String> {
    // The rows of splits have no path.
    let after = Revision(header.revision.0.saturating_sub(64));
    let rows = rows_after(view, after, header.revision)?;
    let mut names = rows
        .iter()
        .filter_map(|(_, row)| row.path.split('/').next());
    Ok(names
        .rfind(|name| !name.is_empty())
        .unwrap_or("")
        .to_owned())
}

/// Returns the first of these names that have `wanted` entries or [`RANGE_ROWS_MAX`] rows, with their
/// entries. Returns `None` if they have no rows.
fn first_part(
    view: &dyn KeyspaceRead,
    dir: Inode,
    names: &NameRange,
    wanted: u64,
) -> Result<Option<(u64, NameRange)>> {
    let mut part = names.clone();
    let mut first: Option<Name> = None;
    let mut entries = 0;
    // The entries come last, so that those beyond the end of the other tables do not count.
    for table in [keys::DELETED, keys::UPLOADS, keys::ENTRIES] {
        let rows_max = if table == keys::ENTRIES {
            RANGE_ROWS_MAX
        } else {
            RANGE_ROWS_MAX / 2
        };
        let (from, to) = key_bounds(table, dir, &part);
        let mut rows = 0;
        let mut last = None;
        view.scan(&from, to.as_deref(), &mut |key, value| {
            let name = keys::name_of(key)?;
            if name.as_str() == SNAPSHOTS_NAME {
                return Ok(true);
            } else if (rows >= rows_max || entries >= wanted)
                && last.as_ref().is_some_and(|it| *it < name)
            {
                part.end = Some(boundary(last.as_ref(), &name));
                return Ok(false);
            }
            rows += 1;
            if table == keys::ENTRIES {
                entries += 1;
                if let Entry::Dir { inode, .. } = decode(value)? {
                    entries += dir_record(view, inode)?.stats.entries;
                    rows += SUBDIR_ROWS;
                }
            }
            if first.as_ref().is_none_or(|first| name < *first) {
                first = Some(name.clone());
            }
            last = Some(name);
            Ok(true)
        })?;
    }
    Ok(first.map(|first| {
        part.start.get_or_insert_with(|| boundary(None, &first));
        (entries, part)
    }))
}

/// Returns the shortest name above `before` that `name` starts with. Routes show boundaries to all
/// users, so they should tell little about the entries.
fn boundary(before: Option<&Name>, name: &Name) -> Name {
    let text = name.as_str();
    let mut prefixes = text
        .char_indices()
        .filter_map(|(len, _)| Name::parse(&text[..len]).ok());
    prefixes
        .find(|it| Some(it) > before)
        .unwrap_or_else(|| name.clone())
}
