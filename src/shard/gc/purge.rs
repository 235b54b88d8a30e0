//! Pure: purges the records of removed files and trees (`MaintenanceTask::Purge`).
//!
//! A deletion that is due is purged from the leaves up: a directory's record is dropped after
//! everything in it, together with its entry or deletion row. So the records left at the end of a
//! write batch are still reachable, and the next task starts at the same row and descends to them.
//! Deletions inside a removed tree are purged with it, whether due or not, and so are its uploads
//! and leases. Pages are not dropped but released, because a reader may still need them.
//!
//! 1. After each task, every record is reachable from the root, every file is complete, and all
//!    checksums are correct.
//! 2. A deletion whose purge has started cannot be undeleted, because its row is due.

use crate::gc::task::{Budget, changeable_row};
use crate::ops::uploads::{self, StoredUpload};
use crate::schema::command::MaintenanceProgress;
use crate::schema::keys;
use crate::schema::records::{Deleted, Entry, decode, encode};
use crate::schema::versioning::Bypass;
use crate::state::dir_delta::DirDelta;
use crate::state::snapshots::retained;
use crate::state::subtree::{DIR_ROWS, DirRow};
use crate::state::trash::{self, StoredDeletion};
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::Scope;
use crate::state::{checksum, entries, leases, resolve, versions};
use crate::versioning::markers;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{Inode, ShardTime};
use std::collections::VecDeque;

/// Maximum number of a directory's rows that are read ahead.
const READ_AHEAD_MAX: u32 = 256;

/// Applies `MaintenanceTask::Purge`.
pub(crate) fn purge(
    batch: &mut WriteBatch<'_>,
    rows: &[Bytes],
    records: u32,
    now: bool,
) -> Result<MaintenanceProgress> {
    let mut budget = Budget::new(records);
    for key in rows {
        let Some(deletion) = take_due(batch, key, now)? else {
            continue;
        };
        let bypass = deletion.row.is_hidden().then_some(Bypass::Copies);
        if !batch.with_bypass(bypass, |batch| purge_tree(batch, deletion, &mut budget))? {
            return Ok(budget.progress(true));
        }
    }
    Ok(budget.progress(false))
}

/// Returns a deletion if it is due. With `now`, makes it due first, unless it is hidden or a
/// marker row.
pub(super) fn take_due(
    batch: &mut WriteBatch<'_>,
    key: &Bytes,
    now: bool,
) -> Result<Option<StoredDeletion>> {
    let Some(mut raw) = changeable_row(batch, keys::DELETED, key)? else {
        return Ok(None);
    };
    let mut row: Deleted = decode(&raw)?;
    let time = batch.header().time;
    if row.due > time {
        if !now || row.is_hidden() || row.is_marker() {
            return Ok(None);
        }
        row.due = time;
        let old = std::mem::replace(&mut raw, encode(&row));
        let hash = checksum::replace(batch, key.clone(), Some(&old), Some(raw.clone()))?;
        checksum::propagate(batch, keys::inode_of(key)?, DirDelta::checksum(hash))?;
    }
    let key = key.clone();
    Ok(Some(StoredDeletion { key, raw, row }))
}

/// The row that links a file or directory to its parent.
#[derive(Debug)]
enum ParentRow {
    Entry {
        key: Bytes,
        raw: Bytes,
        entry: Entry,
        /// The highest directory whose recursive stats include the entry.
        stats_until: Inode,
        /// When that directory was removed.
        visible_until: ShardTime,
    },
    Deleted(StoredDeletion),
}

impl ParentRow {
    fn entry(&self) -> &Entry {
        match self {
            ParentRow::Entry { entry, .. } => entry,
            ParentRow::Deleted(deletion) => &deletion.row.entry,
        }
    }

    /// Returns the last time at which the entry may have been visible.
    fn visible_until(&self) -> ShardTime {
        match self {
            ParentRow::Entry { visible_until, .. } => *visible_until,
            ParentRow::Deleted(deletion) => deletion.row.at,
        }
    }

    /// Returns the highest directory whose recursive stats include the rows of the linked one.
    fn stats_until(&self, batch: &mut WriteBatch<'_>) -> Result<Inode> {
        let inode = self.entry().inode();
        Ok(match self {
            ParentRow::Entry { stats_until, .. } => *stats_until,
            ParentRow::Deleted(hidden)
                if hidden.row.is_marker() && hidden.row.entry.file().is_none() =>
            {
                resolve::removed_ancestor(batch, inode)?.unwrap_or(inode)
            }
            ParentRow::Deleted(_) => inode,
        })
    }
}

/// An entry on the stack of the descent.
#[derive(Debug)]
struct Frame {
    link: ParentRow,
    /// The key ranges of a directory's rows that are not read yet: prefix and start.
    ranges: VecDeque<(Bytes, Bytes)>,
    read_ahead: VecDeque<(Bytes, Bytes)>,
}

impl Frame {
    fn new(link: ParentRow) -> Frame {
        let ranges = match link.entry() {
            Entry::Dir { inode, .. } => {
                let prefixes = DIR_ROWS.map(|table| keys::rows_of(table, *inode));
                prefixes.map(|prefix| (prefix.clone(), prefix)).into()
            }
            Entry::File { .. } | Entry::Junction { .. } => VecDeque::new(),
        };
        Frame {
            link,
            ranges,
            read_ahead: VecDeque::new(),
        }
    }

    /// Returns the next row below the entry, or `None` if there is none.
    fn next(&mut self, batch: &WriteBatch<'_>, limit: u32) -> Result<Option<(Bytes, Bytes)>> {
        while self.read_ahead.is_empty()
            && let Some((prefix, from)) = self.ranges.front_mut()
        {
            let limit = limit.clamp(1, READ_AHEAD_MAX) as usize;
            self.read_ahead = batch.collect(prefix, from, limit)?.into();
            match self.read_ahead.back() {
                Some((last, _)) => *from = keys::successor(last),
                None => drop(self.ranges.pop_front()),
            }
        }
        Ok(self.read_ahead.pop_front())
    }
}

/// Purges one deletion. Returns false if the budget ran out first.
fn purge_tree(
    batch: &mut WriteBatch<'_>,
    deletion: StoredDeletion,
    budget: &mut Budget,
) -> Result<bool> {
    let removed = deletion.row.at;
    let mut frames = vec![Frame::new(ParentRow::Deleted(deletion))];
    while let Some(mut frame) = frames.pop() {
        if budget.is_empty(batch) {
            return Ok(false);
        }
        let Some((key, raw)) = frame.next(batch, budget.left())? else {
            if !drop_old_versions(batch, &mut frame.link, budget)? {
                return Ok(false);
            }
            budget.take(drop_leaf(batch, &frame.link, removed)?);
            continue;
        };
        let stats_until = frame.link.stats_until(batch)?;
        let visible_until = frame.link.visible_until();
        frames.push(frame);
        match DirRow::decode(&key, &raw)? {
            DirRow::Entry(entry) => frames.push(Frame::new(ParentRow::Entry {
                key,
                raw,
                entry,
                stats_until,
                visible_until,
            })),
            DirRow::Deleted(row) => {
                frames.push(Frame::new(ParentRow::Deleted(StoredDeletion {
                    key,
                    raw,
                    row,
                })));
            }
            DirRow::Upload(row) => {
                uploads::release(
                    batch,
                    StoredUpload { key, raw, row },
                    Scope::Removed(stats_until),
                )?;
                budget.take(1);
            }
        }
    }
    Ok(true)
}

/// Drops the old versions of a file. Returns false if some are left for the next task; their number
/// is then stored in the link's row.
fn drop_old_versions(
    batch: &mut WriteBatch<'_>,
    link: &mut ParentRow,
    budget: &mut Budget,
) -> Result<bool> {
    let entry = match link {
        ParentRow::Entry { entry, .. } => entry,
        ParentRow::Deleted(deletion) => &mut deletion.row.entry,
    };
    if !entry.owns_records() {
        return Ok(true);
    }
    let Entry::File {
        inode,
        old_versions,
        file,
    } = entry
    else {
        return Ok(true);
    };
    let dropped = versions::drop_old(batch, *inode, *old_versions, file)?;
    budget.take(2 * u64::from(dropped));
    *old_versions -= dropped;
    if *old_versions == 0 || dropped == 0 {
        return Ok(true);
    }
    let (key, old, new) = match &*link {
        ParentRow::Entry {
            key, raw, entry, ..
        } => (key, raw, encode(entry)),
        ParentRow::Deleted(StoredDeletion { key, raw, row }) => (key, raw, encode(row)),
    };
    let hash = checksum::replace(batch, key.clone(), Some(old), Some(new))?;
    checksum::propagate(batch, keys::inode_of(key)?, DirDelta::checksum(hash))?;
    Ok(false)
}

/// Drops a file, a junction or an empty directory with its link. `removed` is the time at which
/// its tree was removed. Returns about the number of records changed.
fn drop_leaf(batch: &mut WriteBatch<'_>, link: &ParentRow, removed: ShardTime) -> Result<u64> {
    let stats_until = link.stats_until(batch)?;
    leases::purge(batch, link.entry(), stats_until)?;
    match link {
        ParentRow::Deleted(marker) if marker.row.is_marker() => {
            let scope = resolve::scope_of(batch, keys::inode_of(&marker.key)?)?;
            markers::take(batch, marker, scope)?;
        }
        ParentRow::Deleted(deletion) => trash::take(batch, deletion)?,
        ParentRow::Entry {
            key,
            raw,
            entry,
            stats_until,
            ..
        } => {
            let hash = checksum::replace(batch, key.clone(), Some(raw), None)?;
            let below = entries::subtree(batch, entry)?.negated();
            let delta = below.plus(DirDelta::checksum(hash));
            checksum::propagate_until(batch, keys::inode_of(key)?, delta, Some(*stats_until))?;
        }
    }
    match link.entry() {
        Entry::Dir { inode, .. } => {
            if let Some(xattrs) = batch.dir(*inode)?.attrs.xattrs {
                retained::give_up_xattrs(batch, xattrs)?;
            }
            batch.set_dir(*inode, None)?;
            Ok(2)
        }
        entry if !entry.owns_records() => Ok(1),
        Entry::File { inode, file, .. } => {
            versions::drop_current(batch, *inode, file, link.visible_until())?;
            Ok(2)
        }
        // The child shard is destroyed with its junction.
        Entry::Junction { shard, .. } => {
            batch.put(keys::to_destroy(*shard), encode(&removed));
            Ok(1)
        }
    }
}
