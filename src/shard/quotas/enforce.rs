//! Pure: rejects the operations that exceed a quota.
//!
//! 1. An operation is rejected only if it raises a usage above its limit.
//! 2. A participant checks at prepare, and never at commit. The shard's own changes are not checked.
//! 3. Each half of a cross-shard rename ignores the quotas whose usage the other half takes back:
//!    those above both paths, and those of owners. It adjusts their usage elsewhere instead.

use crate::quotas::boundary;
use crate::schema::cross_shard::Move;
use crate::schema::quotas::DirQuota;
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{QuotaExcess, QuotaHolder, QuotaId, Uid, Usage};
use dfs_proto::{Op, Rejection};

/// Runs an operation, or this shard's `half` of it, and rejects it if it has exceeded a quota. The
/// caller then rolls it back.
pub(crate) fn within_quotas<T>(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &Op,
    half: Option<&Move>,
    run: impl FnOnce(&mut WriteBatch<'_>) -> StepResult<T>,
) -> StepResult<T> {
    batch.usage_log.clear();
    let output = run(batch)?;
    if let (Some(_), Op::Rename { from, to, .. }) = (half, op) {
        let common = from
            .names()
            .zip(to.names())
            .take_while(|(from, to)| from == to)
            .count();
        let log = &mut batch.usage_log;
        let dirs = log
            .dirs
            .extract_if(.., |(quota, _)| usize::from(quota.depth) <= common);
        let mut moved = Vec::from_iter(dirs.map(|(quota, change)| (quota.id(), change)));
        moved.extend(
            log.owners
                .drain(..)
                .map(|(owner, change)| (QuotaId::User(owner), change)),
        );
        boundary::after_rename(batch, moved)?;
    }
    if caller.checked {
        check(batch, op, half)?;
    }
    Ok(output)
}

fn check(batch: &mut WriteBatch<'_>, op: &Op, half: Option<&Move>) -> StepResult<()> {
    while let Some((quota, change)) = batch.usage_log.dirs.pop() {
        if let Some(excess) = dir_excess(batch, &quota, change, change)? {
            let at_target = match (half, op) {
                (Some(half), _) => half.is_target,
                (None, Op::Rename { to, .. }) => {
                    resolve::locate(batch, to)?.is_some_and(|to| to.quotas().contains(&quota))
                }
                (None, _) => false,
            };
            let reason = Reason::QuotaExceeded(excess);
            return Err(OpError::Rejected(Rejection { reason, at_target }));
        }
    }
    while let Some((owner, change)) = batch.usage_log.owners.pop() {
        ensure_none(owner_excess(batch, owner, change, change)?)?;
    }
    Ok(())
}

/// Returns whether any quota may apply at a location.
pub(crate) fn may_limit(batch: &WriteBatch<'_>, location: &EntryLocation) -> bool {
    !location.quotas().is_empty() || batch.counts_owners()
}

/// Rejects an upload if a file of `size` bytes at its location would exceed a quota. This only lets
/// it fail early: it reserves nothing, and its commit is checked like any other operation.
pub(crate) fn ensure_upload_fits(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    size: u64,
) -> StepResult<()> {
    if !caller.checked || !may_limit(batch, location) {
        return Ok(());
    }
    let replaced = match resolve::find(batch, location.parent, &location.name)? {
        Some(found) => batch.owner_of(&found.entry)?,
        None => None,
    };
    let (owner, freed) = replaced.unwrap_or((caller.user.uid, Usage::ZERO));
    let change = Usage::of_entry(size) - freed;
    for quota in location.quotas().iter().rev() {
        ensure_none(dir_excess(batch, quota, change, Usage::ZERO)?)?;
    }
    // The commit of an administrator may name another owner.
    if caller.user.admin {
        return Ok(());
    }
    ensure_none(owner_excess(batch, owner, change, Usage::ZERO)?)
}

/// `applied` is the part of `change` that the records already have.
fn dir_excess(
    batch: &mut WriteBatch<'_>,
    quota: &DirQuota,
    change: Usage,
    applied: Usage,
) -> Result<Option<QuotaExcess>> {
    if !change.raises() {
        return Ok(None);
    }
    let (local, elsewhere) = batch.dir_usage(quota)?;
    let before = local + elsewhere.unwrap_or_default() - applied;
    Ok(quota.limits.excess(quota.holder(), before, change))
}

fn owner_excess(
    batch: &WriteBatch<'_>,
    owner: Uid,
    change: Usage,
    applied: Usage,
) -> Result<Option<QuotaExcess>> {
    let row = batch.quota_row(QuotaId::User(owner))?;
    let before = row.local + row.elsewhere - applied;
    Ok(row.limits.excess(QuotaHolder::User(owner), before, change))
}

fn ensure_none(excess: Option<QuotaExcess>) -> StepResult<()> {
    excess.map_or(Ok(()), |excess| reject(Reason::QuotaExceeded(excess)))
}
