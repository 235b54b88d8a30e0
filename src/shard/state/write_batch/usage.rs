//! Pure: reads and writes the quota table, and keeps the counters of owners.
//!
//! 1. The counters of all owners add up to the usage of the shard.
//! 2. Each counter is exact unless the header notes an estimate. Only an estimate or a correction
//!    changes its error, so a correction that was computed from an earlier state still holds.

use crate::schema::keys;
use crate::schema::quotas::{self, DirQuota, OwnerCounts, QuotaRow, row_key};
use crate::schema::records::{Deleted, Entry, Upload, decode};
use crate::schema::reject::corrupt_record;
use crate::schema::usage::{charged_user, counted_bytes};
use crate::schema::versioning::is_marker_key;
use crate::state::dir_delta::DirDelta;
use crate::state::write_batch::meter::DIR_COST;
use crate::state::write_batch::{Undo, WriteBatch};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{Inode, QuotaId, Uid, Usage};
use std::collections::BTreeMap;

/// Rows that one request reads to find the owners in the trees that it removes or adds: about a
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
    pub rows_read: u64,
}

impl TreeOwners {
    pub fn estimate(owner: Uid, usage: Usage) -> TreeOwners {
        TreeOwners {
            usage: [(owner, usage)].into(),
            is_estimate: true,
            rows_read: 0,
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

/// Where the rows of a directory count.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    /// In all its ancestors and for their users. An operation is checked against these quotas.
    Live(&'a [DirQuota]),
    /// Only up to this directory, which is in the trash.
    Removed(Inode),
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
        self.view.scan(
            &quotas::DIR_ROWS,
            Some(&quotas::ALLOWANCES),
            &mut |key, row| {
                rows.insert(quotas::id_of(key)?, decode(row)?);
                Ok(true)
            },
        )?;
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
        if quota.local != quota.inode {
            let elsewhere = self.quota_row(quota.id())?.elsewhere;
            return Ok((self.shard_usage()?, Some(elsewhere)));
        }
        let record = self.dir(quota.local)?;
        let local = record.usage();
        if record.stats.junctions == 0 && !self.header.is_range_of(quota.inode) {
            return Ok((local, None));
        }
        Ok((local, Some(self.quota_row(quota.id())?.elsewhere)))
    }

    /// Returns what the shard adds to the directories above its root.
    pub(crate) fn shard_usage(&mut self) -> Result<Usage> {
        let own = self.root_charge()?.map_or(Usage::ZERO, |(_, usage)| usage);
        Ok(self.dir(self.header.root)?.usage() + own)
    }

    /// Returns the usage of the shard's root itself, if it counts here.
    pub(crate) fn root_charge(&mut self) -> Result<Option<(Uid, Usage)>> {
        let charge = self.dir(self.header.root)?.charge();
        Ok(self.header.counts_root().then_some(charge))
    }

    /// Counts the shard's root for its owner, if it counts here.
    pub(crate) fn count_root(&mut self, direction: Direction) -> Result<()> {
        match self.root_charge()? {
            Some((owner, usage)) => self.count_for_owner(owner, direction.of(usage)),
            None => Ok(()),
        }
    }

    /// Adds a delta to a directory and its ancestors, and notes it for their quotas.
    pub(crate) fn propagate_in(
        &mut self,
        scope: Scope<'_>,
        dir: Inode,
        delta: DirDelta,
    ) -> Result<()> {
        match scope {
            Scope::Live(quotas) => {
                self.usage_log.add_to_dirs(quotas, delta.usage());
                self.apply_delta_up(dir, delta, None)
            }
            Scope::Removed(top) => self.apply_delta_up(dir, delta, Some(top)),
        }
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

    /// Counts an entry or that of a marker row for its users, without what is below it.
    pub(crate) fn count_entry(
        &mut self,
        scope: Scope<'_>,
        entry: &Entry,
        direction: Direction,
    ) -> Result<()> {
        if self.counts_owners() && matches!(scope, Scope::Live(_)) {
            for (owner, usage) in self.charges(entry)? {
                self.count_for_owner(owner, direction.of(usage))?;
            }
        }
        Ok(())
    }

    /// Counts the row of an upload for its user, and returns the change of its directory.
    pub(crate) fn count_upload(
        &mut self,
        scope: Scope<'_>,
        upload: &Upload,
        direction: Direction,
    ) -> Result<DirDelta> {
        if let Scope::Live(_) = scope {
            let (user, usage) = upload.charge();
            self.count_for_owner(user, direction.of(usage))?;
        }
        Ok(match direction {
            Direction::In => DirDelta::of_upload(upload),
            Direction::Out => DirDelta::of_upload(upload).negated(),
        })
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
            self.usage_log.entries_read += tree.rows_read;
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
        let estimate = TreeOwners::estimate(charged_user(&record.attrs), record.usage());
        if record.stats.entries > affordable {
            return Ok(estimate);
        }
        let tree = self.read_owners_below(dir, affordable)?;
        if tree.rows_read > affordable {
            return Ok(TreeOwners {
                rows_read: affordable,
                ..estimate
            });
        }
        Ok(tree)
    }

    /// Returns the usage below a directory by owner. Gives up once it has read more than `rows_max`.
    pub(crate) fn read_owners_below(&mut self, top: Inode, rows_max: u64) -> Result<TreeOwners> {
        let mut tree = TreeOwners::default();
        // Bounds the walk in a corrupt tree that has a cycle.
        let mut dirs_left = self.dir(top)?.stats.dirs;
        let mut markers_left = self.dir(top)?.version_stats().markers;
        let wrong = || corrupt_record(format!("the totals of directory {top} are wrong"));
        let mut pending = self.counted_rows(top)?;
        while tree.rows_read <= rows_max
            && let Some(prefix) = pending.pop()
        {
            self.scan(&prefix, keys::after(&prefix).as_deref(), &mut |key, row| {
                let mut add =
                    |(owner, usage): (Uid, Usage)| *tree.usage.entry(owner).or_default() += usage;
                if key[0] == keys::UPLOADS {
                    add(decode::<Upload>(row)?.charge());
                } else if is_marker_key(key) {
                    let entry = decode::<Deleted>(row)?.entry;
                    self.charges(&entry)?.for_each(add);
                    if let Entry::Dir { inode, .. } = entry {
                        markers_left = markers_left.checked_sub(1).ok_or_else(wrong)?;
                        pending.extend(self.counted_rows(inode)?);
                    }
                } else if key[0] == keys::ENTRIES {
                    let entry: Entry = decode(row)?;
                    self.charges(&entry)?.for_each(add);
                    if let Entry::Dir { inode, .. } = entry {
                        dirs_left = dirs_left.checked_sub(1).ok_or_else(wrong)?;
                        pending.extend(self.counted_rows(inode)?);
                    }
                }
                tree.rows_read += 1;
                Ok(tree.rows_read <= rows_max)
            })?;
        }
        Ok(tree)
    }

    /// Returns the key prefixes under which a directory may have rows that count.
    fn counted_rows(&self, dir: Inode) -> Result<Vec<Bytes>> {
        let record = self.peek_dir(dir)?;
        let tables = [
            (keys::ENTRIES, record.stats.entries),
            (keys::UPLOADS, record.stats.uploads),
            (keys::DELETED, record.version_stats().markers),
        ];
        let used = tables.into_iter().filter(|(_, rows)| *rows > 0);
        Ok(used.map(|(table, _)| keys::rows_of(table, dir)).collect())
    }

    /// Returns the usage of an entry itself, by user. Does not cache a directory's record, because a
    /// count reads all directories of the shard.
    fn charges(&self, entry: &Entry) -> Result<impl Iterator<Item = (Uid, Usage)> + use<>> {
        let own = match entry {
            Entry::File { file, .. } => Some((
                charged_user(&file.attrs),
                Usage::of_entry(counted_bytes(file)),
            )),
            Entry::Dir { inode, .. } => {
                self.charge(DIR_COST)?;
                Some(self.peek_dir(*inode)?.charge())
            }
            Entry::Junction { .. } => None,
        };
        Ok(own.into_iter().chain(entry.version_charges()))
    }
}
