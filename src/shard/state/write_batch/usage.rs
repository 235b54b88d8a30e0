//! Pure: reads and writes the quota table, and keeps the counters of owners.
//!
//! 1. The counters of all owners add up to the usage of the shard.
//! 2. Each counter is exact unless the header notes an estimate. Only an estimate or a correction
//!    changes its error, so a correction that was computed from an earlier state still holds.

use crate::schema::keys;
use crate::schema::quotas::{self, DirQuota, OwnerCounts, QuotaRow, row_key};
use crate::schema::records::{Entry, decode};
use crate::schema::reject::corrupt_record;
use crate::state::write_batch::meter::DIR_COST;
use crate::state::write_batch::{Undo, WriteBatch};
use dfs_core::error::Result;
use dfs_core::types::{Inode, Kind, QuotaId, Uid, Usage};
use std::collections::BTreeMap;

/// Entries that one request reads to find the owners in the trees that it removes or adds: about a
/// millisecond. Larger trees get an estimate.
pub(crate) const ENTRIES_READ_MAX: u64 = 1_000;

/// What a row is charged as. It must not depend on whether an earlier command has changed the row.
const ROW_BYTES: usize = 40;

/// The usage of a tree by owner.
#[derive(Debug, Default)]
pub(crate) struct TreeOwners {
    pub usage: BTreeMap<Uid, Usage>,
    /// All of it is attributed to the owner of the top directory.
    pub is_estimate: bool,
}

impl TreeOwners {
    pub fn estimate(owner: Uid, usage: Usage) -> TreeOwners {
        TreeOwners {
            usage: [(owner, usage)].into(),
            is_estimate: true,
        }
    }
}

/// Whether an entry joins or leaves the tree.
#[derive(Clone, Copy)]
pub(crate) enum Direction {
    In,
    Out,
}

impl Direction {
    fn of(self, usage: Usage) -> Usage {
        match self {
            Direction::In => usage,
            Direction::Out => -usage,
        }
    }
}

impl WriteBatch<'_> {
    pub(crate) fn quota_row(&self, id: QuotaId) -> Result<QuotaRow> {
        self.meter.charge_read(ROW_BYTES)?;
        if let Some(row) = self.changed_quotas.get(&id) {
            return Ok(*row);
        }
        let row = self.view.get(&row_key(id))?;
        row.map_or(Ok(QuotaRow::default()), |row| decode(&row))
    }

    pub(crate) fn put_quota_row(&mut self, id: QuotaId, row: &QuotaRow) {
        self.bytes += ROW_BYTES;
        self.meter.charge_staged(ROW_BYTES);
        let before = self.changed_quotas.insert(id, *row);
        self.push_undo(Undo::Quota(id, before.map(Box::new)));
    }

    /// Returns all rows of directories and owners.
    pub(crate) fn quota_rows(&self) -> Result<BTreeMap<QuotaId, QuotaRow>> {
        let mut rows = BTreeMap::<QuotaId, QuotaRow>::new();
        let end = keys::after(&[keys::QUOTAS]);
        self.view
            .scan(&quotas::DIR_ROWS, end.as_deref(), &mut |key, row| {
                rows.insert(quotas::id_of(key)?, decode(row)?);
                Ok(true)
            })?;
        rows.extend(&self.changed_quotas);
        rows.retain(|_, row| *row != QuotaRow::default());
        self.meter.charge_read(rows.len() * ROW_BYTES)?;
        Ok(rows)
    }

    /// Returns up to `limit` directories of the index, from an inode on.
    pub(crate) fn indexed_dirs(&self, from: Inode, limit: usize) -> Result<Vec<Inode>> {
        let rows = self.collect(&quotas::INDEX, &quotas::index_key(from), limit)?;
        rows.iter()
            .map(|(key, _)| Ok(Inode(keys::split_last_number(key)?.1)))
            .collect()
    }

    /// Returns the usage of a directory's quota in this shard and, unless the shard has its entire
    /// tree, the usage elsewhere.
    pub(crate) fn dir_usage(&mut self, quota: &DirQuota) -> Result<(Usage, Option<Usage>)> {
        let record = self.dir(quota.local)?;
        let local = record.usage();
        if quota.local == quota.inode
            && record.stats.junctions == 0
            && !self.header.is_range_of(quota.inode)
        {
            return Ok((local, None));
        }
        Ok((local, Some(self.quota_row(quota.id())?.elsewhere)))
    }

    pub(crate) fn counts_owners(&self) -> bool {
        self.header.extensions.contains::<OwnerCounts>()
    }

    /// Changes the state of the counters, if the shard keeps any.
    pub(crate) fn edit_owner_counts(&mut self, edit: impl FnOnce(&mut OwnerCounts)) {
        if let Some(mut counts) = self.header.owner_counts() {
            edit(&mut counts);
            self.header.extensions.set(&counts);
        }
    }

    /// Adds to an owner's counter, if the shard keeps any.
    pub(crate) fn count_for_owner(&mut self, owner: Uid, change: Usage) -> Result<()> {
        if self.counts_owners() {
            let mut row = self.quota_row(QuotaId::User(owner))?;
            row.local += change;
            self.put_quota_row(QuotaId::User(owner), &row);
            if row.limits.is_set() {
                self.usage_log.add_to_owner(owner, change);
            }
        }
        Ok(())
    }

    /// Counts an entry for its owner, without what is below it.
    pub(crate) fn count_entry(&mut self, entry: &Entry, direction: Direction) -> Result<()> {
        if self.counts_owners()
            && let Some((owner, usage)) = self.owner_of(entry)?
        {
            self.count_for_owner(owner, direction.of(usage))?;
        }
        Ok(())
    }

    /// Counts what is below an entry for its owners.
    pub(crate) fn count_below(
        &mut self,
        entry: Option<&Entry>,
        direction: Direction,
    ) -> Result<()> {
        if let Some(Entry::Dir { inode, .. }) = entry
            && self.counts_owners()
        {
            let tree = self.owners_below(*inode)?;
            if !tree.is_estimate {
                self.usage_log.entries_read += self.dir(*inode)?.stats.entries;
            }
            self.count_tree(&tree, direction)?;
        }
        Ok(())
    }

    pub(crate) fn count_tree(&mut self, tree: &TreeOwners, direction: Direction) -> Result<()> {
        for (owner, usage) in &tree.usage {
            self.count_for_owner(*owner, direction.of(*usage))?;
        }
        if tree.is_estimate {
            self.edit_owner_counts(|counts| counts.estimates += 1);
        }
        Ok(())
    }

    /// Returns the usage below a directory: exactly if the request can afford to read it.
    pub(crate) fn owners_below(&mut self, dir: Inode) -> Result<TreeOwners> {
        let affordable = ENTRIES_READ_MAX - self.usage_log.entries_read;
        let record = self.dir(dir)?;
        if record.stats.entries > affordable {
            let mut usage = record.usage();
            usage.entries = (record.stats.entries - record.stats.junctions) as i64;
            return Ok(TreeOwners::estimate(record.attrs.uid, usage));
        }
        Ok(TreeOwners {
            usage: self.read_owners_below(dir)?,
            is_estimate: false,
        })
    }

    /// Reads all entries below a directory, and returns their usage by owner.
    pub(crate) fn read_owners_below(&mut self, top: Inode) -> Result<BTreeMap<Uid, Usage>> {
        let mut owners = BTreeMap::<Uid, Usage>::new();
        // Bounds the walk in a corrupt tree that has a cycle.
        let mut dirs_left = self.dir(top)?.stats.dirs;
        let mut pending = vec![top];
        while let Some(dir) = pending.pop() {
            let prefix = keys::rows_of(keys::ENTRIES, dir);
            self.scan(&prefix, keys::after(&prefix).as_deref(), &mut |_, row| {
                let entry: Entry = decode(row)?;
                if let Some((owner, usage)) = self.owner_of(&entry)? {
                    *owners.entry(owner).or_default() += usage;
                }
                if let Entry::Dir { inode, .. } = entry {
                    let wrong =
                        || corrupt_record(format!("the totals of directory {top} are wrong"));
                    dirs_left = dirs_left.checked_sub(1).ok_or_else(wrong)?;
                    pending.push(inode);
                }
                Ok(true)
            })?;
        }
        Ok(owners)
    }

    /// Returns the owner and the usage of an entry itself; `None` for a junction.
    pub(crate) fn owner_of(&self, entry: &Entry) -> Result<Option<(Uid, Usage)>> {
        Ok(match entry {
            Entry::File { file, .. } => {
                let bytes = if file.kind() == Kind::File {
                    file.size
                } else {
                    0
                };
                Some((file.attrs.uid, Usage::of_entry(bytes)))
            }
            Entry::Dir { inode, .. } => Some((self.dir_owner(*inode)?, Usage::of_entry(0))),
            Entry::Junction { .. } => None,
        })
    }

    /// Does not cache the record, because a count reads all directories of the shard.
    fn dir_owner(&self, dir: Inode) -> Result<Uid> {
        self.charge(DIR_COST)?;
        Ok(self.peek_dir(dir)?.attrs.uid)
    }
}
