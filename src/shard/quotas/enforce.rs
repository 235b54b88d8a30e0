//! Pure: rejects the operations that exceed a quota.
//!
//! 1. An operation is rejected only if it raises a usage above its limit. A removal never is.
//! 2. A participant checks at prepare, and never at commit. The shard's own changes are not checked.
//! 3. Each half of a cross-shard rename ignores the quotas whose usage the other half takes back:
//!    those above both paths, and those of owners. It adjusts their usage elsewhere instead.
//! 4. The same bytes may be in a file and in several uploads of its name. So a commit ignores those
//!    uploads, and a growing upload counts only beyond them and the file that it would replace.

use crate::quotas::boundary;
use crate::schema::cross_shard::Move;
use crate::schema::keys;
use crate::schema::multipart::MultipartKeys;
use crate::schema::quotas::{Allowance, AllowanceId, DirQuota};
use crate::schema::records::{Upload, decode, encode};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::schema::usage::{charged_user, counted_bytes};
use crate::state::caller::Caller;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage_log::WrittenName;
use crate::versioning::chain::VersionChain;
use crate::versioning::tree;
use bytes::Bytes;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{Quota, QuotaExcess, QuotaHolder, QuotaId, QuotaUnit, Uid, Usage};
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
    note_writer(batch, caller.user.author())?;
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
    if caller.checked && !batch.usage_log.is_removal && !is_administration(caller, op) {
        check(batch, op, half)?;
    }
    Ok(output)
}

/// Returns whether an administrator changes settings or permissions. That must work at a full quota,
/// although it makes an implicit directory count.
fn is_administration(caller: &Caller<'_>, op: &Op) -> bool {
    let is_admin = caller.user.admin && caller.user.author() == caller.user.uid;
    is_admin
        && match op {
            Op::SetQuota { .. } | Op::SetPolicy { .. } | Op::Administer { .. } => true,
            Op::SetAttrs { attrs, .. } => attrs.uid.is_none(),
            _ => false,
        }
}

/// Brings the allowances of a writer up to date, under the quotas that an operation has touched.
fn note_writer(batch: &mut WriteBatch<'_>, user: Uid) -> Result<()> {
    let dirs = batch.usage_log.dirs.iter();
    let mut quotas = Vec::from_iter(dirs.map(|(quota, _)| (quota.id(), quota.limits)));
    if batch.counts_owners() {
        let id = QuotaId::User(user);
        let limits = batch.quota_row(id)?.limits;
        quotas.extend(limits.is_set().then_some((id, limits)));
    }
    for (quota, limits) in quotas {
        let key = AllowanceId { quota, user }.key();
        let known: Option<Allowance> = batch.get(&key)?.as_deref().map(decode).transpose()?;
        let since = match known {
            Some(known) if known.limits == limits => continue,
            Some(known) if !is_stricter(limits, known.limits) => known.since,
            _ => batch.header().time,
        };
        batch.put(key, encode(&Allowance { limits, since }));
    }
    Ok(())
}

/// Returns whether `new` lets a writer keep less history than `old`. A limit of 0 evicts nothing.
fn is_stricter(new: Quota, old: Quota) -> bool {
    let kept = |quota: Quota, unit| quota.limit(unit).filter(|it| *it > 0).unwrap_or(u64::MAX);
    QuotaUnit::ALL
        .into_iter()
        .any(|unit| kept(new, unit) < kept(old, unit))
}

fn check(batch: &mut WriteBatch<'_>, op: &Op, half: Option<&Move>) -> StepResult<()> {
    while let Some((quota, change)) = batch.usage_log.dirs.pop() {
        if !change.raises() {
            continue;
        }
        let after = dir_total(batch, &quota)?;
        if let Some(excess) = excess(batch, quota.limits, quota.holder(), after, change)? {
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
        let row = batch.quota_row(QuotaId::User(owner))?;
        let after = row.local + row.elsewhere;
        ensure_none(excess(
            batch,
            row.limits,
            QuotaHolder::User(owner),
            after,
            change,
        )?)?;
    }
    Ok(())
}

/// Returns whether any quota may apply at a location.
fn may_limit(batch: &WriteBatch<'_>, location: &EntryLocation) -> bool {
    !location.quotas().is_empty() || batch.counts_owners()
}

/// Notes for rule 4 that the operation stores a version at a location.
pub(crate) fn note_commit(batch: &mut WriteBatch<'_>, location: &EntryLocation) {
    batch.usage_log.written = may_limit(batch, location).then(|| WrittenName {
        uploads: keys::uploads_of(location.parent, &location.name),
        growing: None,
        replaced: None,
    });
}

/// Notes for rule 4 that the upload with this key grows. Rejects it already if a file of `size` bytes
/// could not fit at its location, so that it fails early.
pub(crate) fn ensure_upload_fits(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    key: &Bytes,
    size: Option<u64>,
) -> StepResult<()> {
    if !caller.checked || !may_limit(batch, location) {
        return Ok(());
    }
    let latest = VersionChain::find(batch, location)?.map(|(_, chain)| chain.latest);
    let present = latest.map(|file| (charged_user(&file.attrs), counted_bytes(&file)));
    // Only an administrator's rewrite replaces a version that is not `null`.
    let is_kept =
        location.versioned_tree().is_some() && !tree::is_suspended(location) && !caller.user.admin;
    batch.usage_log.written = Some(WrittenName {
        uploads: keys::uploads_of(location.parent, &location.name),
        growing: Some(key.clone()),
        replaced: present.filter(|_| !is_kept),
    });
    let Some(size) = size else { return Ok(()) };
    let change = Usage::of_entry(size) - present.map_or(Usage::ZERO, |it| Usage::of_entry(it.1));
    for quota in location.quotas().iter().rev() {
        let before = dir_total(batch, quota)?.committed();
        ensure_none(quota.limits.excess(quota.holder(), before, change))?;
    }
    let user = caller.user.author();
    // Only the commit then tells who is charged.
    if present.is_some_and(|(owner, _)| owner != user) {
        return Ok(());
    }
    let row = batch.quota_row(QuotaId::User(user))?;
    let before = (row.local + row.elsewhere).committed();
    ensure_none(row.limits.excess(QuotaHolder::User(user), before, change))
}

fn dir_total(batch: &mut WriteBatch<'_>, quota: &DirQuota) -> Result<Usage> {
    let (local, elsewhere) = batch.dir_usage(quota)?;
    Ok(local + elsewhere.unwrap_or_default())
}

/// Like [`Quota::excess`], with rule 4, for a change that has led to the usage `after`.
fn excess(
    batch: &WriteBatch<'_>,
    limits: Quota,
    holder: QuotaHolder,
    after: Usage,
    change: Usage,
) -> Result<Option<QuotaExcess>> {
    let before = after - change;
    let excess = limits.excess(holder, before, change);
    let (Some(_), Some(written)) = (excess, &batch.usage_log.written) else {
        return Ok(excess);
    };
    let ignored = ignored_bytes(batch, written, holder)?;
    let net = |usage: Usage| usage - Usage::of_staged(usage.upload_bytes.clamp(0, ignored));
    let change = net(after) - net(before);
    Ok(limits.excess(holder, net(before), change).and(excess))
}

/// Returns how many bytes of uploads rule 4 leaves out.
fn ignored_bytes(
    batch: &WriteBatch<'_>,
    written: &WrittenName,
    holder: QuotaHolder,
) -> Result<i128> {
    let counts = |user| !matches!(holder, QuotaHolder::User(limited) if limited != user);
    let mut own = 0;
    let mut others = 0;
    let end = keys::after(&written.uploads);
    batch.scan(&written.uploads, end.as_deref(), &mut |key, row| {
        if MultipartKeys::parse(key).is_none() {
            let (user, usage) = decode::<Upload>(row)?.charge();
            if written.growing.as_deref() == Some(key) {
                own = usage.bytes;
            } else if counts(user) {
                others += usage.bytes;
            }
        }
        Ok(true)
    })?;
    let replaced = written.replaced.filter(|(user, _)| counts(*user));
    Ok(match written.growing {
        Some(_) => others.min(own) + replaced.map_or(0, |(_, bytes)| i128::from(bytes)),
        None => others,
    })
}

fn ensure_none(excess: Option<QuotaExcess>) -> StepResult<()> {
    excess.map_or(Ok(()), |excess| reject(Reason::QuotaExceeded(excess)))
}
