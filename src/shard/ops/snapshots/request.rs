//! Pure: checks and applies an `Op::Snapshot`.
//!
//! The state machine never splits or freezes a shard for it. If either is needed, it rejects the
//! operation with `PreparationOutdated`, and the leader does that first.

use crate::ops::attrs::{effect, find_subject};
use crate::ops::snapshots::create::{self, FrozenShards};
use crate::ops::snapshots::schedules;
use crate::schema::command::Request;
use crate::schema::records::Entry;
use crate::schema::reject::{OpError, StepResult, reject};
use crate::schema::snapshot_home::{DirSnapshot, RecordedCopy};
use crate::state::caller::Caller;
use crate::state::intents::ensure_attached;
use crate::state::snapshots::home;
use crate::state::write_batch::WriteBatch;
use crate::state::{permission, resolve};
use dfs_access::{Action, Details};
use dfs_core::error::{AccessReason, Code, Invalid, Reason, Result};
use dfs_core::limits::{
    SCHEDULE_EVERY_MS_MAX, SCHEDULE_EVERY_MS_MIN, SCHEDULE_KEEP_MAX, TEMPORARY_SNAPSHOT_TTL_MS,
};
use dfs_core::types::{CopyKind, Name, Precondition, SnapshotId, SnapshotOrigin, WallTime};
use dfs_proto::{Effect, OpOutput, OpResult, SnapshotOp, SnapshotStep};

/// Runs the snapshot operation of a request, and rolls it back if it is rejected.
pub(crate) fn run(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    request: &Request,
    op: &SnapshotOp,
) -> Result<OpResult> {
    let mutation = &request.mutation;
    if mutation.atomic || mutation.ops.len() > 1 {
        return Ok(Err(Reason::Invalid(Invalid::Snapshot).into()));
    }
    let frozen = FrozenShards {
        participants: &request.cross_shard.participants,
        totals: mutation.extensions.get().unwrap_or_default(),
    };
    let result = batch.attempt(|batch| apply(batch, caller, op, frozen))?;
    // Only `busy` aborts the request. After any other rejection it would commit its participants.
    if result.is_err_and(|why| why.reason.code() != Code::Busy) && !frozen.participants.is_empty() {
        return Ok(Err(Reason::PreparationOutdated.into()));
    }
    Ok(result)
}

fn apply(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &SnapshotOp,
    frozen: FrozenShards<'_>,
) -> StepResult<OpOutput> {
    let dir = authorize(batch, caller, op)?;
    let effect = if dir.inode() == batch.header().root {
        apply_at_home(batch, caller, &op.step, frozen)?
    } else {
        apply_without_home(&op.step)?
    };
    Ok(dir.output(effect))
}

/// Returns the operation's directory, provided that the operation is valid and the caller may run it.
pub(crate) fn authorize(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &SnapshotOp,
) -> StepResult<Entry> {
    ensure_attached(batch)?;
    validate(&op.step)?;
    let (location, found) = find_subject(batch, caller, &op.path, Precondition::Any)?;
    let dir = found.entry;
    if dir.file().is_some() {
        return reject(Reason::NotDir { kind: dir.kind() });
    }
    let is_removal = matches!(
        op.step,
        SnapshotStep::Remove { .. } | SnapshotStep::RemoveSchedule { .. }
    );
    let ceiling = Reason::Access(AccessReason::SnapshotsForbidden);
    let verdict = permission::authorize(
        batch,
        &caller.checked(),
        Action::Snapshot,
        location.as_ref(),
        &dir,
        Details::default(),
    );
    match verdict {
        // A ceiling is the last rule, so all others allow the removal.
        Err(OpError::Rejected(why)) if is_removal && why.reason == ceiling => Ok(dir),
        verdict => verdict.map(|()| dir),
    }
}

fn validate(step: &SnapshotStep) -> StepResult<()> {
    match step {
        SnapshotStep::Create {
            origin: SnapshotOrigin::Schedule { .. },
            ..
        } => reject(Reason::Invalid(Invalid::Snapshot)),
        SnapshotStep::Create {
            name: Some(name), ..
        } => resolve::check_name(name),
        SnapshotStep::SetSchedule { every_ms, keep }
            if !(SCHEDULE_EVERY_MS_MIN..=SCHEDULE_EVERY_MS_MAX).contains(every_ms)
                || !(1..=SCHEDULE_KEEP_MAX).contains(keep) =>
        {
            reject(Reason::InvalidSchedule)
        }
        _ => Ok(()),
    }
}

/// Applies a step to a directory that is not a shard's root, and so has no snapshots.
fn apply_without_home(step: &SnapshotStep) -> StepResult<Effect> {
    match step {
        SnapshotStep::Create { .. } | SnapshotStep::SetSchedule { .. } => {
            reject(Reason::PreparationOutdated)
        }
        SnapshotStep::Renew { .. } | SnapshotStep::Remove { .. } => reject(Reason::NoSuchSnapshot),
        SnapshotStep::RemoveSchedule { .. } => reject(Reason::NoSuchSchedule),
        SnapshotStep::RecordCopy { .. } => Ok(Effect::Unchanged),
    }
}

fn apply_at_home(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    step: &SnapshotStep,
    frozen: FrozenShards<'_>,
) -> StepResult<Effect> {
    match step {
        SnapshotStep::Create {
            name,
            origin,
            temporary,
        } => {
            create::ensure_below_limit(batch, caller)?;
            create::create(batch, caller, name.as_ref(), *origin, *temporary, frozen)
                .map(Effect::Snapshot)
        }
        SnapshotStep::Renew { id } => renew(batch, caller, *id),
        SnapshotStep::Remove { name, id, force } => remove(batch, caller, name, *id, *force),
        SnapshotStep::SetSchedule { every_ms, keep } => {
            schedules::set(batch, caller, *every_ms, *keep).map(|()| Effect::Changed)
        }
        SnapshotStep::RemoveSchedule { every_ms } => {
            schedules::remove(batch, caller, *every_ms).map(|()| Effect::Changed)
        }
        SnapshotStep::RecordCopy { kind, as_of } => record_copy(batch, caller, *kind, *as_of),
    }
}

fn renew(batch: &mut WriteBatch<'_>, caller: &Caller<'_>, id: SnapshotId) -> StepResult<Effect> {
    let found = home::by_name(batch)?
        .into_iter()
        .find(|(_, it)| it.attrs.id == id);
    let (name, mut snapshot) = found.ok_or(Reason::NoSuchSnapshot)?;
    ensure_may_change(caller, &snapshot)?;
    let expires = batch.header().time.plus_ms(TEMPORARY_SNAPSHOT_TTL_MS);
    snapshot.expires = snapshot.expires.and(Some(expires));
    home::put(batch, &name, &snapshot);
    Ok(effect(snapshot.expires.is_some()))
}

fn remove(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    name: &Name,
    id: Option<SnapshotId>,
    force: bool,
) -> StepResult<Effect> {
    let found = home::find(batch, name)?.filter(|it| id.is_none_or(|id| id == it.attrs.id));
    let snapshot = found.ok_or(Reason::NoSuchSnapshot)?;
    ensure_may_change(caller, &snapshot)?;
    if snapshot.attrs.origin == SnapshotOrigin::Mirror && !force {
        return reject(Reason::MirrorBase);
    }
    home::remove(batch, name, &snapshot)?;
    Ok(Effect::Snapshot(snapshot.attrs))
}

fn ensure_may_change(caller: &Caller<'_>, snapshot: &DirSnapshot) -> StepResult<()> {
    if snapshot.by_admin && !caller.user.admin {
        return reject(Reason::AdminsSnapshot);
    }
    Ok(())
}

fn record_copy(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    kind: CopyKind,
    as_of: Option<WallTime>,
) -> StepResult<Effect> {
    let mut record = home::record(batch)?;
    let old = record.copies.remove(&kind);
    let by_admin = caller.user.admin;
    if old.is_some_and(|old| old.by_admin) && !by_admin {
        // The owner's own backup succeeds, but is not recorded.
        return as_of.map_or(reject(Reason::AdminsSnapshot), |_| Ok(Effect::Unchanged));
    }
    let known = old
        .filter(|old| old.by_admin == by_admin)
        .map(|old| old.as_of);
    // A time in the future would silence the alert until then.
    let now = caller.wall.wall_time();
    let new = as_of.map(|time| RecordedCopy {
        as_of: time.max(known.unwrap_or(time)).min(now),
        by_admin,
    });
    record.copies.extend(new.map(|copy| (kind, copy)));
    home::put_record(batch, &record);
    Ok(effect(new != old))
}
