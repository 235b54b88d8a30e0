//! Pure: reads entries and directory records as of a snapshot's sequence number.
//!
//! A read takes the first history row at or above that number, and otherwise the live record. It
//! ignores an entry whose inode is newer than the snapshot, so that a create needs no history row.
//!
//! The caller must check that the shard has the snapshot's row, and that it
//! [holds the directory](holds_dir). All functions fail only with `corrupt`, for a corrupt record.

use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry, Inherited, decode};
use crate::schema::reject::{WALK_MAX, unreachable_dir};
use crate::schema::snapshots::{LastPermissions, Retained, visible_above};
use bytes::Bytes;
use dfs_access::Permissions;
use dfs_core::error::Result;
use dfs_core::types::{FileId, Inode, Name};
use dfs_store::KeyspaceRead;

/// Returns whether the shard with this root owns or retains a directory. No other shard may read
/// it, because a shared keyspace also holds outdated records of other shards.
pub fn holds_dir(view: &dyn KeyspaceRead, root: Inode, dir: Inode) -> Result<bool> {
    let mut at = dir;
    for _ in 0..WALK_MAX {
        if at == root {
            return Ok(true);
        }
        let Some(record) = view.get(&keys::dir(at))? else {
            return is_retained_dir(view, root, dir);
        };
        let parent = decode::<DirRecord>(&record)?.parent;
        if parent == at {
            // This is the root of another shard.
            return Ok(false);
        }
        at = parent;
    }
    Err(unreachable_dir(dir))
}

/// Returns whether the shard with this root has purged a directory and kept its history.
pub(crate) fn is_retained_dir(view: &dyn KeyspaceRead, root: Inode, dir: Inode) -> Result<bool> {
    Ok(retained_dir(view, root, dir)?.is_some())
}

/// Returns the id of such a directory, and what it permitted in the end.
pub(crate) fn retained_dir(
    view: &dyn KeyspaceRead,
    root: Inode,
    dir: Inode,
) -> Result<Option<(FileId, Inherited)>> {
    let row = view.get(&keys::retained(root, dir.0))?;
    Ok(match row.map(|row| decode::<Retained>(&row)).transpose()? {
        Some(Retained::Dir { id, last }) => Some((id, *last)),
        _ => None,
    })
}

/// Returns a directory's record as of a snapshot, including its stats and checksum.
pub fn dir_at(view: &dyn KeyspaceRead, sequence: u64, dir: Inode) -> Result<Option<DirRecord>> {
    Ok(dir_and_last_permissions(view, sequence, dir)?.map(|(record, _)| record))
}

/// Like [`dir_at`], with what the directory permitted in the end if a new one has its inode.
pub(crate) fn dir_and_last_permissions(
    view: &dyn KeyspaceRead,
    sequence: u64,
    dir: Inode,
) -> Result<Option<(DirRecord, Option<Permissions>)>> {
    let record = match saved(view, sequence, dir, None)? {
        Some(saved) => Some(saved),
        None => view.get(&keys::dir(dir))?,
    };
    let Some(record) = record else {
        return Ok(None);
    };
    let mut record: DirRecord = decode(&record)?;
    let last = record.attrs.extensions.take::<LastPermissions>();
    Ok(Some((record, last.map(|it| it.0))))
}

/// Returns an entry as of a snapshot. The old versions that it counts may no longer exist.
pub fn entry_at(
    view: &dyn KeyspaceRead,
    sequence: u64,
    dir: Inode,
    name: &Name,
) -> Result<Option<Entry>> {
    let value = match saved(view, sequence, dir, Some(name))? {
        Some(saved) => saved,
        None => view.get(&keys::entry(dir, name))?.unwrap_or_default(),
    };
    let is_visible = visible_above(&value)? < sequence;
    is_visible.then(|| decode(&value)).transpose()
}

/// Why [`scan_entries_at`] has returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanEnd {
    /// The directory has no more entries.
    Complete,
    /// The visitor returned false.
    Stopped,
    /// The scan has skipped too many names. It can resume after this one, which is no entry of the
    /// snapshot and must not be shown to a user.
    Paused(Name),
}

/// Visits a directory's entries as of a snapshot, in name order, starting after the name `after`.
/// `visit` gets each name with its encoded [`Entry`]. The scan pauses once it has skipped
/// `skips_max` names that existed only at other times.
pub fn scan_entries_at(
    view: &dyn KeyspaceRead,
    sequence: u64,
    dir: Inode,
    after: Option<&Name>,
    skips_max: usize,
    visit: &mut dyn FnMut(Name, &[u8]) -> Result<bool>,
) -> Result<ScanEnd> {
    let mut end = ScanEnd::Complete;
    let mut skips = 0;
    merge_with_history(view, sequence, dir, after, &mut |name, value| {
        if visible_above(value)? >= sequence {
            skips += 1;
            if skips >= skips_max {
                end = ScanEnd::Paused(name);
            }
        } else if !visit(name, value)? {
            end = ScanEnd::Stopped;
        }
        Ok(end == ScanEnd::Complete)
    })?;
    Ok(end)
}

/// Visits each name that has a live entry or history, with its saved value or else its live one.
/// An empty value means no entry.
fn merge_with_history(
    view: &dyn KeyspaceRead,
    sequence: u64,
    dir: Inode,
    after: Option<&Name>,
    visit: &mut dyn FnMut(Name, &[u8]) -> Result<bool>,
) -> Result<()> {
    let prefix = keys::rows_of(keys::ENTRIES, dir);
    let from = match after {
        Some(name) => keys::successor(&keys::entry(dir, name)),
        None => prefix.clone(),
    };
    let mut changed = next_changed(view, sequence, dir, after)?;
    let mut proceed = true;
    view.scan(&from, keys::after(&prefix).as_deref(), &mut |key, live| {
        let live_name = keys::name_of(key)?;
        while let Some((name, saved)) = changed.take_if(|(name, _)| *name <= live_name) {
            changed = next_changed(view, sequence, dir, Some(&name))?;
            let is_live = name == live_name;
            let fallback: &[u8] = if is_live { live } else { &[] };
            proceed = visit(name, saved.as_deref().unwrap_or(fallback))?;
            if is_live || !proceed {
                return Ok(proceed);
            }
        }
        proceed = visit(live_name, live)?;
        Ok(proceed)
    })?;
    while proceed && let Some((name, saved)) = changed.take() {
        changed = next_changed(view, sequence, dir, Some(&name))?;
        proceed = visit(name, &saved.unwrap_or_default())?;
    }
    Ok(())
}

/// Returns the next name that has history, and the value saved for the snapshot, if any. Takes at
/// most two seeks, however many rows the name has.
fn next_changed(
    view: &dyn KeyspaceRead,
    sequence: u64,
    dir: Inode,
    after: Option<&Name>,
) -> Result<Option<(Name, Option<Bytes>)>> {
    let from = keys::history(dir, after, u64::MAX);
    let Some((key, value)) = first_row(view, &keys::rows_of(keys::HISTORY, dir), &from)? else {
        return Ok(None);
    };
    let name = keys::name_of(&key)?;
    let value = if keys::split_last_number(&key)?.1 >= sequence {
        Some(value)
    } else {
        saved(view, sequence, dir, Some(&name))?
    };
    Ok(Some((name, value)))
}

/// Returns whether some snapshot would change without a history row. `sequences` are the numbers of
/// the shard's snapshots, highest first.
pub(crate) fn is_history_needed(
    view: &dyn KeyspaceRead,
    sequences: &[u64],
    key: &[u8],
    value: &[u8],
) -> Result<bool> {
    let dir = keys::inode_of(key)?;
    let (prefix, number) = keys::split_last_number(key)?;
    // A row serves all snapshots above the previous row's number and up to its own. The newest of
    // them decides, because it shows every entry that an older one shows.
    let served = sequences.get(sequences.partition_point(|sequence| *sequence > number));
    let Some(&sequence) = served.filter(|sequence| **sequence > dir.0) else {
        return Ok(false);
    };
    if sequence < number {
        let from = [prefix, &sequence.to_be_bytes()[..]].concat();
        if first_row(view, prefix, &from)?.is_some_and(|(first, _)| first[..] != *key) {
            return Ok(false);
        }
    }
    if *key == keys::history(dir, None, number)[..] || visible_above(value)? < sequence {
        return Ok(true);
    }
    // The row means "no entry". It is needed only to hide the next value.
    let next = match first_row(view, prefix, &keys::successor(key))? {
        Some((_, next)) => Some(next),
        None => view.get(&keys::entry(dir, &keys::name_of(key)?))?,
    };
    Ok(visible_above(&next.unwrap_or_default())? < sequence)
}

/// Returns the value of the first history row of a name at or above a sequence number.
fn saved(
    view: &dyn KeyspaceRead,
    sequence: u64,
    dir: Inode,
    name: Option<&Name>,
) -> Result<Option<Bytes>> {
    let from = keys::history(dir, name, sequence);
    let (prefix, _) = keys::split_last_number(&from)?;
    Ok(first_row(view, prefix, &from)?.map(|(_, value)| value))
}

/// Returns the first record with this prefix whose key is not before `from`.
fn first_row(
    view: &dyn KeyspaceRead,
    prefix: &[u8],
    from: &[u8],
) -> Result<Option<(Bytes, Bytes)>> {
    let mut first = None;
    view.scan(from, keys::after(prefix).as_deref(), &mut |key, value| {
        first = Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        Ok(false)
    })?;
    Ok(first)
}
