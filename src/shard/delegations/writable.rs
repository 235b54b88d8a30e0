//! Pure: decides whether a subtree is eligible for a write delegation. Its holder acknowledges changes
//! before the shard has seen them, so nothing that the holder cannot foresee should reject them.

use crate::schema::delegations::Delegation;
use crate::schema::keys;
use crate::schema::leases::{LeaseRow, LeaseTotals};
use crate::schema::records::{Entry, decode};
use crate::schema::steps::Principal;
use crate::state::write_batch::{ResolvedDir, WriteBatch};
use crate::state::{leases, resolve};
use dfs_core::error::Result;
use dfs_core::types::{DirOrigin, Inode, QuotaHolder, QuotaId, RecursiveStats, Usage};
use dfs_proto::delegation::Declined;

/// What each quota must have left: twice what a holder queues, because it learns of a recall only
/// after the batch that has caused it.
const QUOTA_MARGIN: Usage = Usage {
    bytes: 16 << 20,
    entries: 2_048,
    ..Usage::ZERO
};
/// Entries that a grant reads to find the policies and quotas below its directory: a few milliseconds.
const ENTRIES_READ_MAX: usize = 16_384;
/// Quotas below a delegated directory. Each change of the holder reads them all.
const QUOTA_DIRS_MAX: usize = 8;
/// A shard with more leases is not searched for advisory locks. That is safe, because their holders
/// recall the delegation when they use the file.
const LEASES_READ_MAX: u64 = 1_024;

/// Returns why a directory is ineligible, as far as its record and its ancestors tell.
pub(super) fn objection(
    batch: &mut WriteBatch<'_>,
    user: &Principal,
    dir: &ResolvedDir,
) -> Result<Option<Declined>> {
    if dir.versioned.is_some()
        || !dir.ancestors.buckets.is_empty()
        || is_near_quota(batch, user, dir)?
    {
        return Ok(Some(Declined::Subtree));
    }
    let record = batch.dir(dir.inode)?;
    let stats = record.stats;
    let own_sum = RecursiveStats::owner_hash(user.uid).wrapping_mul(stats.dirs);
    let owns_all = user.admin || record.attrs.uid == user.uid && stats.owner_sum == own_sum;
    let has_implicit = record.origin == DirOrigin::Implicit || stats.implicit_dirs > 0;
    Ok((!owns_all || has_implicit || stats.leases > 0).then_some(Declined::Directory))
}

fn is_near_quota(batch: &mut WriteBatch<'_>, user: &Principal, dir: &ResolvedDir) -> Result<bool> {
    for quota in &dir.quotas {
        let (local, elsewhere) = batch.dir_usage(quota)?;
        let used = local + elsewhere.unwrap_or_default();
        if quota
            .limits
            .excess(quota.holder(), used, QUOTA_MARGIN)
            .is_some()
        {
            return Ok(true);
        }
    }
    let row = batch.quota_row(QuotaId::User(user.uid))?;
    let used = row.local + row.elsewhere;
    Ok(row
        .limits
        .excess(QuotaHolder::User(user.uid), used, QUOTA_MARGIN)
        .is_some())
}

/// Returns whether a directory without child shards is near its own quota.
fn is_nearly_full(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<bool> {
    let holder = QuotaHolder::Dir { depth: 0 };
    let record = batch.find_dir(dir)?;
    Ok(record.is_some_and(|it| {
        it.settings
            .quota
            .excess(holder, it.usage(), QUOTA_MARGIN)
            .is_some()
    }))
}

/// Returns whether the subtree of a write delegation is still eligible for it.
pub(super) fn is_still_eligible(
    batch: &mut WriteBatch<'_>,
    user: &Principal,
    row: &Delegation,
) -> Result<bool> {
    for dir in &row.quota_dirs {
        // A directory that has left the subtree may be in another shard by now.
        if !resolve::is_own(batch, *dir)? || is_nearly_full(batch, *dir)? {
            return Ok(false);
        }
    }
    match resolve::live_dir(batch, row.dir)? {
        Some(dir) => Ok(objection(batch, user, &dir)?.is_none()),
        None => Ok(false),
    }
}

/// Reads the directories below `top`, and returns those with a quota. Returns `None` if one is ineligible,
/// or if they are too many to tell.
pub(super) fn survey(batch: &mut WriteBatch<'_>, top: Inode) -> Result<Option<Vec<Inode>>> {
    let mut quota_dirs = Vec::new();
    let mut entries = 0;
    let mut is_ineligible = has_advisory_locks(batch, top)?;
    let mut pending = vec![(top, batch.dir(top)?.stats.dirs)];
    while !is_ineligible && let Some((dir, mut dirs_left)) = pending.pop() {
        if dirs_left == 0 {
            continue;
        }
        let prefix = keys::rows_of(keys::ENTRIES, dir);
        batch.scan(&prefix, keys::after(&prefix).as_deref(), &mut |_, row| {
            if let Entry::Dir { inode, .. } = decode(row)? {
                let record = batch.peek_dir(inode)?;
                is_ineligible |= record.settings.policy.versioning.is_some();
                quota_dirs.extend(record.settings.quota.is_set().then_some(inode));
                dirs_left = dirs_left.saturating_sub(1 + record.stats.dirs);
                pending.push((inode, record.stats.dirs));
            }
            entries += 1;
            is_ineligible |= entries > ENTRIES_READ_MAX || quota_dirs.len() > QUOTA_DIRS_MAX;
            Ok(dirs_left > 0 && !is_ineligible)
        })?;
    }
    for dir in &quota_dirs {
        is_ineligible |= is_nearly_full(batch, *dir)?;
    }
    Ok((!is_ineligible).then_some(quota_dirs))
}

fn has_advisory_locks(batch: &mut WriteBatch<'_>, top: Inode) -> Result<bool> {
    let Some(totals) = batch.get(&keys::lease_totals())? else {
        return Ok(false);
    };
    if decode::<LeaseTotals>(&totals)?.leases <= LEASES_READ_MAX {
        for (key, row) in leases::all_below(batch, top)? {
            if LeaseRow::decode(&key, &row)?.expires() > batch.header().time {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
