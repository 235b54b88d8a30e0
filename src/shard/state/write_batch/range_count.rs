//! Pure: counts the totals of a name range while writes to it go on, for its split.
//!
//! While the header has a [`RangeCount`], each write batch adds to it what it has changed in the range.
//! The totals in any later state, minus those changes, are therefore a constant: the **base**. The leader
//! computes it in the background, and the split adds the changes again. No log entry reads the range.
//!
//! The changes are differences between states, so they do not depend on how commands are grouped.

use super::WriteBatch;
use crate::schema::keys;
use crate::schema::ranges::{RangeCount, RangeTotals, key_bounds, reserved_name};
use crate::schema::records::{Deleted, DirRecord, Entry, Upload, decode};
use crate::schema::reject::{StepResult, corrupt_record, reject};
use crate::state::dir_delta::DirDelta;
use bytes::Bytes;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{Inode, Name, NameRange};
use dfs_store::record::record_hash;
use std::collections::BTreeSet;

/// The tables whose rows count in their directory.
const COUNTED_TABLES: [u8; 3] = [keys::ENTRIES, keys::DELETED, keys::UPLOADS];
/// A count ends by itself after this much shard time, in case its leader has failed.
const COUNT_TTL_MS: u64 = 60_000;
/// Most rows that are counted: a few seconds, for which LMDB reuses no freed page.
const COUNTED_ROWS_MAX: u64 = 1 << 23;

impl WriteBatch<'_> {
    /// Starts to record the changes of a range, instead of any other.
    pub(crate) fn begin_range_count(&mut self, names: &NameRange) -> StepResult<()> {
        let count = RangeCount {
            id: self.next_id()?,
            names: names.clone(),
            until: self.header.time.plus_ms(COUNT_TTL_MS),
            // The end of the batch adds all its changes, also those before this command.
            changes: self.changes_in(names)?.negated(),
        };
        self.header.extensions.set(&count);
        Ok(())
    }

    /// Returns the count in progress, with the changes up to now.
    pub(crate) fn range_count(&self) -> Result<Option<RangeCount>> {
        let count = self.header.extensions.get::<RangeCount>();
        let Some(mut count) = count.filter(|it| it.until >= self.header.time) else {
            return Ok(None);
        };
        count.changes = count.changes.plus(self.changes_in(&count.names)?);
        Ok(Some(count))
    }

    /// Adds the changes of this batch to the count in the header, or drops one that has expired.
    pub(super) fn finish_range_count(&mut self) -> Result<()> {
        if self.header.extensions.contains::<RangeCount>() {
            self.start_budget();
            match self.range_count()? {
                Some(count) => self.header.extensions.set(&count),
                None => drop(self.header.extensions.take::<RangeCount>()),
            }
        }
        Ok(())
    }

    /// Reads all rows of a range, and returns what they add to the root, apart from locks.
    pub(crate) fn count_range(&self, names: &NameRange) -> StepResult<RangeTotals> {
        let root = self.header.root;
        let hidden = keys::deletions_of(root, &reserved_name());
        let mut totals = RangeTotals::default();
        let mut rows = 0;
        for table in COUNTED_TABLES {
            let (from, to) = key_bounds(table, root, names);
            self.scan(&from, to.as_deref(), &mut |key, value| {
                rows += 1;
                if !key.starts_with(&hidden) {
                    totals = totals.plus(totals_of(key, value, names, &|it| self.peek_dir(it))?);
                }
                Ok(rows <= COUNTED_ROWS_MAX)
            })?;
        }
        if rows > COUNTED_ROWS_MAX {
            return reject(Reason::RangeTooLarge);
        }
        Ok(totals)
    }

    /// Returns how the staged changes have changed the totals of a range.
    fn changes_in(&self, names: &NameRange) -> Result<RangeTotals> {
        let old_dir = |inode| {
            let record = self.view.get(&keys::dir(inode))?;
            decode(&record.ok_or_else(|| corrupt_record("a directory has no record"))?)
        };
        let mut changes = RangeTotals::default();
        for key in self.affected_rows(names)? {
            let old = self.view.get(&key)?;
            if let Some(new) = self.staged.get(&key).unwrap_or(&old) {
                changes = changes.plus(totals_of(&key, new, names, &|it| self.peek_dir(it))?);
            }
            if let Some(old) = old {
                changes = changes.plus(totals_of(&key, &old, names, &old_dir)?.negated());
            }
        }
        Ok(changes)
    }

    /// Returns the keys of the rows in a range that have changed, or whose directories have.
    fn affected_rows(&self, names: &NameRange) -> Result<BTreeSet<Bytes>> {
        let root = self.header.root;
        let mut rows = BTreeSet::new();
        for table in COUNTED_TABLES {
            let (from, to) = key_bounds(table, root, names);
            let staged = self.staged.range(from..).map(|(key, _)| key.clone());
            rows.extend(staged.take_while(|key| to.as_ref().is_none_or(|to| key < to)));
        }
        for (inode, dir) in self
            .dirs
            .iter()
            .filter(|(it, dir)| dir.dirty && **it != root)
        {
            let top = dir.record.as_ref().filter(|it| it.parent == root);
            let name = top.and_then(|it| it.name.as_ref());
            let is_counted = |it: &&Name| names.contains(it.as_bytes()) && **it != reserved_name();
            let Some(name) = name.filter(is_counted) else {
                continue;
            };
            let key = keys::entry(root, name);
            let entry = self.get(&key)?.map(|it| decode::<Entry>(&it)).transpose()?;
            if entry.is_some_and(|it| it.inode() == *inode) {
                rows.insert(key);
                continue;
            }
            let trash = keys::deletions_of(root, name);
            self.scan(&trash, keys::after(&trash).as_deref(), &mut |key, row| {
                let is_its_row = decode::<Deleted>(row)?.entry.inode() == *inode;
                rows.extend(is_its_row.then(|| Bytes::copy_from_slice(key)));
                Ok(!is_its_row)
            })?;
        }
        let hidden = keys::deletions_of(root, &reserved_name());
        rows.retain(|key| !key.starts_with(&hidden));
        Ok(rows)
    }
}

/// Returns what a row adds to its directory. `dir` returns the record of a subdirectory.
pub(crate) fn row_delta(
    key: &[u8],
    value: &[u8],
    dir: &dyn Fn(Inode) -> Result<DirRecord>,
) -> Result<(DirDelta, Option<Entry>)> {
    let subtree = |entry: &Entry| match entry {
        Entry::Dir { inode, .. } => dir(*inode).map(|it| DirDelta::of_dir(&it)),
        Entry::File { .. } | Entry::Junction { .. } => Ok(DirDelta::of_leaf(entry)),
    };
    let (delta, entry) = match key[0] {
        keys::ENTRIES => {
            let entry = decode(value)?;
            (subtree(&entry)?, Some(entry))
        }
        keys::DELETED => {
            let row: Deleted = decode(value)?;
            (DirDelta::of_deletion(&row, subtree(&row.entry)?), None)
        }
        _ => (DirDelta::of_upload(&decode::<Upload>(value)?), None),
    };
    Ok((
        delta.plus(DirDelta::checksum(record_hash(key, value))),
        entry,
    ))
}

fn totals_of(
    key: &[u8],
    value: &[u8],
    names: &NameRange,
    dir: &dyn Fn(Inode) -> Result<DirRecord>,
) -> Result<RangeTotals> {
    let (delta, entry) = row_delta(key, value, dir)?;
    let next = entry.as_ref().and_then(Entry::next_link);
    let leaves_range = next.is_some_and(|it| !names.contains(it.name.as_bytes()));
    Ok(RangeTotals::new(delta, leaves_range.into()))
}

impl RangeTotals {
    fn new(delta: DirDelta, separated_links: u64) -> RangeTotals {
        RangeTotals {
            stats: delta.stats,
            bytes_high: delta.bytes_high,
            versions: delta.versions,
            checksum: delta.checksum,
            separated_links,
        }
    }

    /// Returns the delta that adds the range to a directory. It raises no bounds.
    pub(crate) fn delta(self) -> DirDelta {
        DirDelta {
            stats: self.stats,
            bytes_high: self.bytes_high,
            versions: self.versions,
            ..DirDelta::checksum(self.checksum)
        }
    }

    pub(crate) fn plus(self, other: RangeTotals) -> RangeTotals {
        let links = self.separated_links.wrapping_add(other.separated_links);
        RangeTotals::new(self.delta().plus(other.delta()), links)
    }

    pub(crate) fn negated(self) -> RangeTotals {
        RangeTotals::new(self.delta().negated(), self.separated_links.wrapping_neg())
    }
}
