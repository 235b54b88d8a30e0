//! Pure: changes the records of the lease tables, and keeps their counters and the recursive stats
//! correct.

use crate::schema::keys;
use crate::schema::leases::{LeaseRow, LeaseTotals, Place};
use crate::schema::records::{decode, encode};
use crate::schema::reject::{StepResult, WALK_MAX, reject, unreachable_dir};
use crate::state::dir_delta::DirDelta;
use crate::state::write_batch::WriteBatch;
use crate::state::{checksum, resolve};
use bytes::Bytes;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::LEASES_MAX;
use dfs_core::types::{Inode, Uid};
use dfs_store::record::record_hash;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// The tables of [`LeaseRow`].
pub(crate) const TABLES: [u8; 2] = [keys::LOCKS, keys::RANGE_LOCKS];

/// Leases that one user may hold in a shard.
const USER_LEASES_MAX: u64 = LEASES_MAX / 4;

/// The fences of an incarnation of the cluster start at its number times 2 to this power. That is
/// 256 times the gap that a recovery skips, and half a year of 60,000 locks a second.
const FENCE_COUNT_BITS: u32 = 40;

/// What some records add to the counters. Arithmetic wraps, so that it can hold a difference.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    totals: LeaseTotals,
    by_user: BTreeMap<Uid, u64>,
}

impl Counts {
    /// Counts a record.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.count(key, value, u64::wrapping_add)
    }

    fn count(&mut self, key: &[u8], value: &[u8], with: fn(u64, u64) -> u64) -> Result<()> {
        self.totals.checksum = with(self.totals.checksum, record_hash(key, value));
        for (lease, count) in LeaseRow::decode(key, value)?.leases() {
            self.totals.leases = with(self.totals.leases, count);
            let of_user = self.by_user.entry(lease.user).or_default();
            *of_user = with(*of_user, count);
        }
        Ok(())
    }

    /// Returns the counter records of a shard that has exactly the counted records, in key order.
    pub fn records(&self) -> Vec<(Bytes, Bytes)> {
        let totals = (self.totals.leases > 0).then(|| (keys::lease_totals(), encode(&self.totals)));
        let users = self.by_user.iter();
        let users = users.map(|(user, count)| (keys::lease_count(*user), encode(count)));
        totals.into_iter().chain(users).collect()
    }
}

/// Creates, replaces or removes a record of either table. For a lock, `stats_until` is the nearest
/// directory at or above it that is in the trash, if any.
pub(crate) fn set(
    batch: &mut WriteBatch<'_>,
    key: Bytes,
    new: Option<Bytes>,
    stats_until: Option<Inode>,
) -> Result<()> {
    let is_lock = key[0] == keys::LOCKS;
    let dir = keys::inode_of(&key)?;
    let exists = new.is_some();
    let existed = replace(batch, key, new)?;
    if !is_lock || existed == exists {
        return Ok(());
    }
    let mut delta = DirDelta::default();
    delta.stats.leases = u64::from(exists).wrapping_sub(existed.into());
    checksum::propagate_until(batch, dir, delta, stats_until)
}

/// Like [`set`], but leaves the recursive stats alone. Returns whether there was a record.
pub(super) fn replace(batch: &mut WriteBatch<'_>, key: Bytes, new: Option<Bytes>) -> Result<bool> {
    let old = batch.get(&key)?;
    let mut change = Counts::default();
    if old == new {
        return Ok(old.is_some());
    }
    if let Some(old) = &old {
        change.count(&key, old, u64::wrapping_sub)?;
    }
    if let Some(new) = &new {
        change.add(&key, new)?;
    }
    store(batch, key, new);
    for (user, added) in change.by_user.into_iter().filter(|(_, added)| *added != 0) {
        let key = keys::lease_count(user);
        let count = counter::<u64>(batch, &key)?.wrapping_add(added);
        store(batch, key, (count > 0).then(|| encode(&count)));
    }
    let mut totals: LeaseTotals = counter(batch, &keys::lease_totals())?;
    totals.leases = totals.leases.wrapping_add(change.totals.leases);
    totals.checksum = totals.checksum.wrapping_add(change.totals.checksum);
    let totals = (totals.leases > 0).then(|| encode(&totals));
    store(batch, keys::lease_totals(), totals);
    Ok(old.is_some())
}

fn store(batch: &mut WriteBatch<'_>, key: Bytes, value: Option<Bytes>) {
    match value {
        Some(value) => batch.put(key, value),
        None => batch.delete(key),
    }
}

fn counter<T: DeserializeOwned + Default>(batch: &WriteBatch<'_>, key: &[u8]) -> Result<T> {
    batch.get(key)?.map_or(Ok(T::default()), |row| decode(&row))
}

/// Removes a record, wherever in the tree or the trash its directory is.
pub(crate) fn remove(batch: &mut WriteBatch<'_>, key: Bytes) -> Result<()> {
    let stats_until = match key[0] {
        keys::LOCKS => resolve::removed_ancestor(batch, keys::inode_of(&key)?)?,
        _ => None,
    };
    set(batch, key, None, stats_until)
}

/// Rejects if the user or the shard has too many leases. Call it after one was added.
pub(crate) fn ensure_within_limits(batch: &WriteBatch<'_>, user: Uid) -> StepResult<()> {
    if counter::<u64>(batch, &keys::lease_count(user))? > USER_LEASES_MAX {
        let max = USER_LEASES_MAX;
        return reject(Reason::TooManyLeases { max });
    }
    if counter::<LeaseTotals>(batch, &keys::lease_totals())?.leases > LEASES_MAX {
        reject(Reason::TooManyLeases { max: LEASES_MAX })
    } else {
        Ok(())
    }
}

/// Issues the fence of a new lease.
///
/// A recovery may give a shard a path that a lost shard had, with no transaction between the two.
/// So each incarnation starts above all fences of the earlier ones.
pub(crate) fn next_fence(batch: &mut WriteBatch<'_>) -> u64 {
    let header = batch.header_mut();
    let floor = u64::from(header.incarnation.0).saturating_mul(1 << FENCE_COUNT_BITS);
    header.fence = header.fence.max(floor).saturating_add(1);
    header.fence
}

/// Returns the records of a table that belong to `top` or to a directory below it, also one in the
/// trash. Reads the entire table.
pub(crate) fn rows_below(
    batch: &mut WriteBatch<'_>,
    table: u8,
    top: Inode,
) -> Result<Vec<(Bytes, Bytes)>> {
    let prefix = keys::table(table);
    let mut below = Vec::new();
    let mut known = BTreeMap::from([(top, true)]);
    for (key, value) in batch.collect(&prefix, &prefix, usize::MAX)? {
        let dir = match LeaseRow::decode(&key, &value)? {
            LeaseRow::Lock(_) => keys::inode_of(&key)?,
            LeaseRow::File(file) => match file.place {
                Place::Here { dir, .. } => dir,
                Place::Renamed(_) | Place::Split(_) => continue,
            },
        };
        if is_at_or_below(batch, dir, &mut known)? {
            below.push((key, value));
        }
    }
    Ok(below)
}

/// Walks up to a directory whose verdict is `known`, and adds those on the way.
fn is_at_or_below(
    batch: &mut WriteBatch<'_>,
    dir: Inode,
    known: &mut BTreeMap<Inode, bool>,
) -> Result<bool> {
    let mut visited = Vec::new();
    let mut at = dir;
    let is_below = loop {
        if let Some(is_below) = known.get(&at) {
            break *is_below;
        }
        visited.push(at);
        match batch.find_dir(at)?.map(|record| record.parent) {
            _ if visited.len() > WALK_MAX => return Err(unreachable_dir(dir)),
            Some(parent) if parent != at => at = parent,
            _ => break false,
        }
    };
    known.extend(visited.into_iter().map(|dir| (dir, is_below)));
    Ok(is_below)
}
