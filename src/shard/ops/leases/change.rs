//! Pure: applies `Op::Lease`. No lease operation takes a revision or changes a directory's version.

use crate::delegations::ensure_free;
use crate::ops::leases::subject::{Subject, ensure_lockable, entry_at, locked_file};
use crate::schema::leases::{Lease, RangeHolder};
use crate::schema::records::{Entry, encode};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::schema::steps::Access;
use crate::state::caller::Caller;
use crate::state::intents::ensure_no_intent_below;
use crate::state::leases::{self, ranges};
use crate::state::permission;
use crate::state::resolve::EntryLocation;
use crate::state::write_batch::WriteBatch;
use dfs_access::{Ancestors, Target};
use dfs_core::error::{Code, Invalid, Reason};
use dfs_core::limits::{FILE_RANGES_MAX, LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN};
use dfs_core::types::{DfsPath, ETag, FileId, LeaseId, ShardTime, Uid};
use dfs_proto::{
    ByteRange, Effect, LeaseOp, LeaseTarget, LockScope, LockToken, Op, OpOutput, RangeMode,
};

/// Returns whether an operation can be part of an atomic batch. One that changes a lease cannot be
/// prepared, because its fence and its end would depend on the time of the decision.
pub(crate) fn is_allowed_in_batch(op: &Op) -> bool {
    !matches!(op, Op::Lease(lease) if !matches!(**lease, LeaseOp::Check(_)))
}

/// Applies `Op::Lease`.
pub(crate) fn apply(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &LeaseOp,
) -> StepResult<OpOutput> {
    let effect = match op {
        LeaseOp::Acquire {
            path,
            scope,
            id,
            ttl_ms,
        } => {
            let expires = end_of(batch, *ttl_ms)?;
            acquire(batch, caller, path, *scope, *id, expires)?
        }
        LeaseOp::SetRange {
            path,
            file,
            id,
            fence,
            range,
            mode,
            ttl_ms,
        } => {
            let request = RangeRequest {
                id: *id,
                fence: *fence,
                range: *range,
                mode: *mode,
                expires: end_of(batch, *ttl_ms)?,
            };
            set_range(batch, caller, path, *file, &request)?
        }
        LeaseOp::Renew { token, ttl_ms } => {
            let action = Action::Renew(end_of(batch, *ttl_ms)?);
            or_lost(with_token(batch, caller, token, action), Reason::LeaseLost)?
        }
        LeaseOp::Release(token) => {
            let released = with_token(batch, caller, token, Action::Release);
            or_lost(released, Reason::NoSuchLease)?
        }
        LeaseOp::Shrink { token, ranges } => {
            or_lost(shrink(batch, caller, token, ranges), Reason::LeaseLost)?
        }
        LeaseOp::ForceRelease { path, scope } => force_release(batch, caller, path, *scope)?,
        // A committed transaction is being finished. The lease was checked when it was prepared.
        LeaseOp::Check(_) if !caller.checked => Effect::Unchanged,
        LeaseOp::Check(token) => {
            let checked = with_token(batch, caller, token, Action::Check);
            or_lost(checked, Reason::LeaseLost)?
        }
    };
    let etag = ETag::default();
    Ok(OpOutput { etag, effect })
}

/// Returns when a lease ends that starts now.
fn end_of(batch: &WriteBatch<'_>, ttl_ms: u64) -> StepResult<ShardTime> {
    if (LEASE_TTL_MS_MIN..=LEASE_TTL_MS_MAX).contains(&ttl_ms) {
        Ok(batch.header().time.plus_ms(ttl_ms))
    } else {
        reject(Reason::InvalidTtl)
    }
}

/// Gives one reason to all the ways in which a token's lease or path can be gone.
fn or_lost(result: StepResult<Effect>, reason: Reason) -> StepResult<Effect> {
    match result {
        Err(OpError::Rejected(why))
            if matches!(why.reason.code(), Code::NotFound | Code::Conflict) =>
        {
            reject(reason)
        }
        result => result,
    }
}

fn leased(batch: &WriteBatch<'_>, lease: &Lease, target: LeaseTarget) -> Effect {
    Effect::Leased {
        fence: lease.fence,
        target,
        shard: batch.header().group,
    }
}

fn new_lease(batch: &mut WriteBatch<'_>, caller: &Caller<'_>, id: LeaseId) -> Lease {
    Lease {
        id,
        user: caller.user.uid,
        fence: leases::next_fence(batch),
        expires: ShardTime(0),
    }
}

/// Extends a lease. It is never shortened: its holder may still count on an earlier renewal.
fn extend(lease: &mut Lease, expires: ShardTime) {
    lease.expires = lease.expires.max(expires);
}

fn acquire(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    scope: LockScope,
    id: LeaseId,
    expires: ShardTime,
) -> StepResult<Effect> {
    let subject = Subject::resolve(batch, caller, path, scope)?;
    subject.ensure_writable(batch, caller, false)?;
    let (mut lease, is_new) = match subject.overlapping(batch)? {
        Some((own, held)) if held == scope && own.belongs_to(caller.user.uid, id) => (own, false),
        Some((other, _)) => {
            return reject(Reason::Locked {
                holder: other.user,
                remaining_ms: other.expires.since(batch.header().time),
            });
        }
        None => (new_lease(batch, caller, id), true),
    };
    extend(&mut lease, expires);
    leases::set(batch, subject.key(), Some(encode(&lease)), None)?;
    if is_new {
        leases::ensure_within_limits(batch, lease.user)?;
        if let Subject::Entries(dir) = subject {
            // Grant no lock while a change of an entry is prepared, because that would commit
            // without the token.
            ensure_no_intent_below(batch, dir)?;
        }
    }
    let target = subject.target(batch)?;
    Ok(leased(batch, &lease, target))
}

/// The fields of `LeaseOp::SetRange` that do not name the file.
struct RangeRequest {
    id: LeaseId,
    fence: Option<u64>,
    range: ByteRange,
    mode: Option<RangeMode>,
    expires: ShardTime,
}

impl RangeRequest {
    /// Returns whether this request of `user` keeps an expired lease from being reclaimed.
    fn ends(&self, expired: &RangeHolder, user: Uid) -> bool {
        if expired.lease.belongs_to(user, self.id) {
            return self.fence.is_none();
        }
        // No program has asked for the bytes of an expanded lock, so that is rejected instead.
        self.range != ByteRange::EXPANDED
            && (self.mode).is_some_and(|mode| expired.conflict(self.range, mode).is_some())
    }
}

fn set_range(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    file: FileId,
    request: &RangeRequest,
) -> StepResult<Effect> {
    let (location, entry) = locked_file(batch, caller, path, file)?;
    ensure_lockable(
        batch,
        caller,
        &location,
        &entry,
        request.range,
        request.mode,
    )?;
    let user = caller.user.uid;
    let id = request.id;
    let now = batch.header().time;
    let mut holders = ranges::claimants(batch, &entry)?;
    holders.retain(|holder| holder.lease.is_live(now) || !request.ends(holder, user));
    let before = ranges::count(&holders);
    let at = holders.iter().position(|it| it.lease.belongs_to(user, id));
    // Reject a request for a lease that has ended. Granting a new one would hide from the holder
    // that its ranges are gone.
    if request.fence.is_some() && request.fence != at.map(|at| holders[at].lease.fence) {
        return reject(Reason::LeaseLost);
    }
    let in_the_way = |mode| ranges::conflict(&holders, user, id, request.range, mode);
    if let Some(other) = request.mode.and_then(in_the_way) {
        // A request to expand must not wait for a recall, because it holds back its own delegation.
        if other.held.is_expanded() && request.range != ByteRange::EXPANDED {
            ensure_free(batch, &Access::expanded_lock(path, other.holder))?;
        }
        return reject(Reason::RangeLocked {
            holder: other.holder,
            remaining_ms: other.expires.since(batch.header().time),
        });
    }
    let mut own = match at {
        Some(at) => holders.remove(at),
        None if request.mode.is_none() => return Ok(Effect::Unchanged),
        None => RangeHolder {
            lease: new_lease(batch, caller, id),
            ranges: Vec::new(),
        },
    };
    request.range.set_in(&mut own.ranges, request.mode);
    extend(&mut own.lease, request.expires);
    let mut effect = Effect::Changed;
    if !own.ranges.is_empty() {
        effect = leased(batch, &own.lease, LeaseTarget::Ranges(file));
        holders.push(own);
    }
    store_within_limits(batch, (&location, &entry), holders, user, before)?;
    Ok(effect)
}

/// Applies `LeaseOp::Shrink`, also to an expired lease, which it does not renew.
fn shrink(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    token: &LockToken,
    parts: &[(ByteRange, RangeMode)],
) -> StepResult<Effect> {
    let LeaseTarget::Ranges(file) = token.target else {
        return reject(Reason::NoSuchLease);
    };
    let user = caller.user.uid;
    let (location, entry) = locked_file(batch, caller, &token.path, file)?;
    let mut holders = ranges::claimants(batch, &entry)?;
    let before = ranges::count(&holders);
    let own = holders
        .iter_mut()
        .find(|it| it.lease.is_named_by(user, token));
    let own = own.ok_or(Reason::NoSuchLease)?;
    let [(ByteRange::EXPANDED, held)] = own.ranges[..] else {
        return Ok(Effect::Unchanged);
    };
    own.ranges.clear();
    for &(range, mode) in parts {
        if !held.covers(range, mode) {
            return reject(Reason::Invalid(Invalid::Range));
        }
        range.set_in(&mut own.ranges, Some(mode));
    }
    holders.retain(|holder| !holder.ranges.is_empty());
    store_within_limits(batch, (&location, &entry), holders, user, before)?;
    Ok(Effect::Changed)
}

/// Stores the holders of a file that had `before` ranges, unless `user` has added too many.
fn store_within_limits(
    batch: &mut WriteBatch<'_>,
    (location, entry): (&EntryLocation, &Entry),
    mut holders: Vec<RangeHolder>,
    user: Uid,
    before: usize,
) -> StepResult<()> {
    let now = batch.header().time;
    if ranges::count(&holders) > FILE_RANGES_MAX {
        holders.retain(|holder| holder.lease.is_live(now));
    }
    let after = ranges::count(&holders);
    if after > FILE_RANGES_MAX {
        let max = FILE_RANGES_MAX as u64;
        return reject(Reason::TooManyLeases { max });
    }
    ranges::store(batch, location, entry, holders)?;
    if after > before {
        leases::ensure_within_limits(batch, user)?;
    }
    Ok(())
}

/// What to do with the lease that a token names.
#[derive(Clone, Copy)]
enum Action {
    Check,
    Renew(ShardTime),
    Release,
}

fn with_token(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    token: &LockToken,
    action: Action,
) -> StepResult<Effect> {
    let scope = match token.target {
        LeaseTarget::Lock { scope, .. } => scope,
        LeaseTarget::Ranges(file) => return with_range_token(batch, caller, token, file, action),
    };
    let subject = Subject::resolve(batch, caller, &token.path, scope)?;
    let lease = subject.lock(batch)?;
    let lease = lease.filter(|lease| lease.is_named_by(caller.user.uid, token));
    let mut lease = lease.ok_or(Reason::NoSuchLease)?;
    match action {
        Action::Check => Ok(Effect::Unchanged),
        Action::Renew(expires) => {
            subject.ensure_writable(batch, caller, true)?;
            extend(&mut lease, expires);
            leases::set(batch, subject.key(), Some(encode(&lease)), None)?;
            let target = subject.target(batch)?;
            Ok(leased(batch, &lease, target))
        }
        Action::Release => {
            leases::set(batch, subject.key(), None, None)?;
            Ok(Effect::Changed)
        }
    }
}

fn with_range_token(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    token: &LockToken,
    file: FileId,
    action: Action,
) -> StepResult<Effect> {
    let (location, entry) = locked_file(batch, caller, &token.path, file)?;
    let mut holders = match action {
        Action::Check => ranges::holders(batch, &entry)?,
        Action::Renew(_) | Action::Release => ranges::claimants(batch, &entry)?,
    };
    let is_own = |holder: &RangeHolder| holder.lease.is_named_by(caller.user.uid, token);
    let at = holders.iter().position(is_own).ok_or(Reason::NoSuchLease)?;
    let effect = match action {
        Action::Check => return Ok(Effect::Unchanged),
        Action::Renew(expires) => {
            let own = &mut holders[at];
            for wanted in [RangeMode::Shared, RangeMode::Exclusive] {
                if let Some((range, _)) = own.ranges.iter().find(|(_, mode)| *mode == wanted) {
                    ensure_lockable(batch, caller, &location, &entry, *range, Some(wanted))?;
                }
            }
            extend(&mut own.lease, expires);
            leased(batch, &own.lease, token.target)
        }
        Action::Release => {
            holders.remove(at);
            Effect::Changed
        }
    };
    ranges::store(batch, &location, &entry, holders)?;
    Ok(effect)
}

fn force_release(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    scope: LockScope,
) -> StepResult<Effect> {
    if !caller.actor().admin {
        return reject(Reason::OnlyAdminForcesUnlock);
    }
    // No directory has a say in this action.
    let ancestors = Ancestors::default();
    let target = Target::new(path.as_str(), &ancestors, dfs_access::Subject::Name);
    permission::verdict_on(batch, caller, dfs_access::Action::Administer, target)?.result()?;
    let subject = Subject::resolve(batch, caller, path, scope)?;
    let mut was_held = subject.lock(batch)?.is_some();
    leases::set(batch, subject.key(), None, None)?;
    if let Subject::Name(location) = &subject
        && let Some(entry) = entry_at(batch, location)?
        && let holders = ranges::claimants(batch, &entry)?
        && !holders.is_empty()
    {
        // The owner of an expanded lock would go on granting ranges until its next renewal.
        for holder in holders {
            if matches!(holder.ranges[..], [(ByteRange::EXPANDED, _)]) {
                ensure_free(batch, &Access::expanded_lock(path, holder.lease.user))?;
            }
        }
        ranges::store(batch, location, &entry, Vec::new())?;
        was_held = true;
    }
    if was_held {
        Ok(Effect::Changed)
    } else {
        reject(Reason::NoSuchLease)
    }
}
