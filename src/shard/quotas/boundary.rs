//! Pure: moves usage between a shard and the others in the entry of a split, merge or rename, so that
//! each side sees the same totals as before.

use crate::schema::quotas::{DirQuota, QuotaRow, index_key, row_key};
use crate::schema::records::encode;
use crate::schema::reject::corrupt_record;
use crate::schema::snapshots::monitored_key;
use crate::state::dir_delta::DirDelta;
use crate::state::resolve;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::{Direction, TreeOwners};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{Inode, QuotaId, ShardTime, Usage};
use dfs_store::RecordChange;
use std::collections::BTreeMap;

/// How long an adjustment overrides the root leader's totals. Those are right again once both sides
/// have reported, which they do every second.
pub(crate) const HOLD_MS: u64 = 3_000;

/// The quota rows of a shard that is being split off.
pub(crate) struct ChildQuotas(BTreeMap<QuotaId, QuotaRow>);

/// Accounts for a split, before it changes any stats and before the child copies the header.
///
/// Without `range`, all of `dir` leaves, and the caller replaces its entry with `entries::set`.
/// Otherwise only some of its names leave, which have this usage.
pub(crate) fn before_split(
    batch: &mut WriteBatch<'_>,
    dir: Inode,
    range: Option<Usage>,
) -> Result<ChildQuotas> {
    let leaving = range.unwrap_or(batch.dir(dir)?.usage());
    let resolved = resolve::live_dir(batch, dir)?;
    let resolved = resolved.ok_or_else(|| corrupt_record("a new shard has no path"))?;
    let floor_until = batch.header().time.plus_ms(HOLD_MS);
    let mut child = BTreeMap::new();
    for quota in &resolved.quotas {
        let (local, row) = dir_row(batch, quota)?;
        let leaving = match range {
            None if quota.inode != dir => leaving + batch.dir(dir)?.charge().1,
            _ => leaving,
        };
        let with = |elsewhere| QuotaRow {
            elsewhere,
            floor_until,
            ..row
        };
        child.insert(quota.id(), with(row.elsewhere + local - leaving));
        batch.put_quota_row(quota.id(), &with(row.elsewhere + leaving));
    }
    if !batch.counts_owners() {
        return Ok(ChildQuotas(child));
    }
    let owners = match range {
        None => owners_of_tree(batch, dir)?,
        Some(usage) => TreeOwners::estimate(batch.dir(dir)?.charge().0, usage),
    };
    let mut rows = batch.quota_rows()?;
    for owner in owners.usage.keys() {
        rows.entry(QuotaId::User(*owner)).or_default();
    }
    for (id, row) in rows {
        let QuotaId::User(owner) = id else { continue };
        let leaving = owners.usage.get(&owner).copied().unwrap_or_default();
        let mut childs = QuotaRow {
            local: leaving,
            history_bytes: 0,
            ..row
        };
        if row.limits.is_set() {
            childs.elsewhere += row.local - leaving;
            childs.floor_until = floor_until;
            let elsewhere = row.elsewhere + leaving;
            batch.put_quota_row(
                id,
                &QuotaRow {
                    elsewhere,
                    floor_until,
                    ..row
                },
            );
        }
        child.insert(id, childs);
    }
    if range.is_some() {
        batch.count_tree(&owners, Direction::Out)?;
    }
    batch.edit_owner_counts(|counts| counts.is_shifted |= owners.is_estimate);
    Ok(ChildQuotas(child))
}

impl ChildQuotas {
    /// Returns the new shard's quota table, and its index of monitored directories. `has_left` tells
    /// which directories it gets.
    pub(crate) fn into_records(
        mut self,
        batch: &mut WriteBatch<'_>,
        has_left: impl Fn(&mut WriteBatch<'_>, Inode) -> Result<bool>,
    ) -> Result<Vec<RecordChange>> {
        let mut records = Vec::new();
        for dir in batch.indexed_dirs(Inode(0), usize::MAX)? {
            if has_left(batch, dir)? {
                let id = QuotaId::Dir(dir);
                self.0.insert(id, batch.quota_row(id)?);
                batch.put_quota_row(id, &QuotaRow::default());
                batch.delete(index_key(dir));
                records.push((index_key(dir), Some(Bytes::new())));
            }
        }
        for dir in batch.monitored_dirs(usize::MAX)? {
            if has_left(batch, dir)? {
                batch.delete(monitored_key(dir));
                records.push((monitored_key(dir), Some(Bytes::new())));
            }
        }
        for (id, row) in self.0 {
            if row != QuotaRow::default() {
                records.push((Bytes::copy_from_slice(&row_key(id)), Some(encode(&row))));
            }
        }
        Ok(records)
    }
}

/// What a merge brings of its staged directory.
#[derive(Clone, Copy)]
pub(crate) enum Arriving {
    /// The directory with everything below it.
    Dir,
    /// Only what is below it.
    Range,
}

/// Accounts for a merge, before the staged tree of `dir` comes under these quotas.
pub(crate) fn before_merge(
    batch: &mut WriteBatch<'_>,
    quotas: &[DirQuota],
    dir: Inode,
    part: Arriving,
) -> Result<()> {
    let ceiling_until = batch.header().time.plus_ms(HOLD_MS);
    let arriving = match part {
        Arriving::Dir => DirDelta::of_dir(batch.dir(dir)?).usage(),
        Arriving::Range => batch.dir(dir)?.usage(),
    };
    for quota in quotas {
        let (_, row) = dir_row(batch, quota)?;
        // The child may have grown since its last report.
        let elsewhere = (row.elsewhere - arriving).at_least(Usage::ZERO);
        batch.put_quota_row(
            quota.id(),
            &QuotaRow {
                elsewhere,
                ceiling_until,
                ..row
            },
        );
    }
    if !batch.counts_owners() {
        return Ok(());
    }
    let owners = match part {
        Arriving::Dir => owners_of_tree(batch, dir)?,
        Arriving::Range => batch.owners_below(dir)?,
    };
    for (owner, arriving) in owners.usage {
        let mut row = batch.quota_row(QuotaId::User(owner))?;
        if row.limits.is_set() {
            row.ceiling_until = ceiling_until;
            row.elsewhere += -arriving;
            if !owners.is_estimate {
                row.elsewhere = row.elsewhere.at_least(Usage::ZERO);
            }
            batch.put_quota_row(QuotaId::User(owner), &row);
        }
    }
    batch.edit_owner_counts(|counts| counts.is_shifted |= owners.is_estimate);
    Ok(())
}

/// Accounts for this shard's half of a rename. The other half takes these changes back.
pub(super) fn after_rename(
    batch: &mut WriteBatch<'_>,
    changes: Vec<(QuotaId, Usage)>,
) -> Result<()> {
    let now = batch.header().time;
    for (id, change) in changes {
        let mut row = batch.quota_row(id)?;
        row.elsewhere = (row.elsewhere - change).at_least(Usage::ZERO);
        // Holds are apart, or steady renames would hide all removals elsewhere.
        if (-change).raises()
            && (row.floor_until == ShardTime(0) || now > row.floor_until.plus_ms(HOLD_MS))
        {
            row.floor_until = now.plus_ms(HOLD_MS);
        }
        batch.put_quota_row(id, &row);
    }
    Ok(())
}

/// Applies `TxnStep::EnterQuotas`. If the transaction aborts, a later update drops the unused rows.
pub(crate) fn enter(batch: &mut WriteBatch<'_>, quotas: &[(Inode, Usage)]) -> Result<()> {
    for (dir, elsewhere) in quotas {
        let id = QuotaId::Dir(*dir);
        let mut row = batch.quota_row(id)?;
        row.elsewhere = elsewhere.at_least(Usage::ZERO);
        row.floor_until = batch.header().time.plus_ms(HOLD_MS);
        batch.put_quota_row(id, &row);
    }
    Ok(())
}

/// Returns the local usage of a quota, and its row. A row that is left from a time when the tree
/// spanned shards is ignored.
fn dir_row(batch: &mut WriteBatch<'_>, quota: &DirQuota) -> Result<(Usage, QuotaRow)> {
    Ok(match batch.dir_usage(quota)? {
        (local, Some(_)) => (local, batch.quota_row(quota.id())?),
        (local, None) => (local, QuotaRow::default()),
    })
}

/// Returns what `entries::set` will count for a directory and everything below it.
fn owners_of_tree(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<TreeOwners> {
    let mut owners = batch.owners_below(dir)?;
    let (owner, own) = batch.dir(dir)?.charge();
    *owners.usage.entry(owner).or_default() += own;
    Ok(owners)
}
