//! Pure: runs the operations of a request, together with what other shards have prepared for it.
//! Called by `sessions` for a request, and by [`txn`](crate::txn) for a preparation or a trial.
//!
//! # The order of the guards
//! Before the first operation of a request:
//!
//! 1. `sessions`: the request is well-formed and was not executed before, its chunks were confirmed
//!    recently, and the shard is not frozen.
//! 2. `delegations::queued`: a queued batch still has its delegation.
//! 3. `Guard::check_paths`: no path is in another holder's write delegation.
//!
//! Around each operation, from the outside in:
//!
//! 4. `within_budget`: the work budget suffices.
//! 5. `leases::guarded`: no lock forbids it. A denial is reported rather than the lock.
//! 6. `within_quotas`: it has exceeded no quota. This is checked after it has run.
//! 7. `ensure_attached`, then `posix::check`: the shard has a path, and the ids are those that a mount
//!    expects.
//! 8. The operation itself checks intents, permissions, its precondition and Object Lock.
//!
//! After the last operation:
//!
//! 9. `Guard::check_changes`: no change is in another holder's delegation.
//! 10. [`commit`]: exactly the child shards that were reattached are frozen.
//!
//! An operation on snapshots changes no entry, and skips 5 and 6. A participant passes 3 to 9 when it
//! prepares; once the transaction is decided, no guard may reject it.

use crate::ops::{dispatch, leases, move_across, snapshots};
use crate::schema::command::Request;
use crate::schema::cross_shard::{Move, Reattachment, Role};
use crate::state::caller::Caller;
use crate::state::changelog::junction_log;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::reattachment_log::ReattachmentLog;
use crate::state::{junctions, transactions};
use dfs_core::error::{Reason, Result};
use dfs_proto::{Op, OpResult, Rejection};

/// Starts a request.
pub(crate) fn begin(batch: &mut WriteBatch<'_>, request: &Request) {
    batch.reattachment_log = ReattachmentLog::new(request.cross_shard.not_empty.clone());
    batch.reattachment_log.child_trash = request.mutation.extensions.get().unwrap_or_default();
    batch.reattachment_log.revision = batch.header().revision;
}

/// Runs this shard's part of the operation at `index`, and rolls it back if it is rejected.
pub(crate) fn run_op(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    request: &Request,
    index: usize,
) -> Result<OpResult> {
    let op = &request.mutation.ops[index];
    if let Op::Snapshot(op) = op {
        return snapshots::request::run(batch, caller, request, op);
    }
    match request.cross_shard.role(index) {
        None => run_part(batch, caller, op, None),
        Some(Role::Remote(result)) => Ok(*result),
        Some(Role::Move(half)) => Ok(match run_part(batch, caller, op, Some(half))? {
            Err(why) if exceeds_own_quota(request, index, why) => Err(why),
            // Report an unplanned rejection as outdated. A request that is not atomic would
            // otherwise go on and commit the other half.
            Err(why) if !request.mutation.atomic && half.rejection != Some(why) => {
                Err(Reason::PreparationOutdated.into())
            }
            result => result,
        }),
    }
}

/// Returns whether a quota has rejected this shard's half of an exchange, whose other half is
/// prepared. That aborts the entire request, because preparing it again would not help.
pub(crate) fn exceeds_own_quota(request: &Request, index: usize, why: Rejection) -> bool {
    matches!(why.reason, Reason::QuotaExceeded(_))
        && matches!(request.cross_shard.role(index), Some(Role::Move(half)) if half.rejection.is_none())
}

/// Runs an operation, or this shard's half of a rename, unless a lock forbids it.
pub(crate) fn run_part(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &Op,
    half: Option<&Move>,
) -> Result<OpResult> {
    leases::guarded(batch, caller, op, half, |batch| match half {
        Some(half) => move_across::run_half(batch, caller, op, half),
        None => dispatch::run_op(batch, caller, op),
    })
}

/// Ends a request whose operations have run: commits its participants. Rejects, so that all must be
/// rolled back, unless exactly the child shards that it has reattached are frozen for that.
pub(crate) fn commit(
    batch: &mut WriteBatch<'_>,
    request: &Request,
) -> Result<Result<(), Rejection>> {
    let prepared = &request.cross_shard;
    let mutation = &request.mutation;
    let reattachments = junctions::reattachments(batch)?;
    if Reattachment::digest(&reattachments) != prepared.reattachments {
        return Ok(Err(Reason::PreparationOutdated.into()));
    }
    if prepared.participants.is_empty() {
        return Ok(Ok(()));
    }
    let before = batch.reattachment_log.revision;
    junction_log::record_reattachments(batch, before, &reattachments)?;
    let id = Some(mutation.into());
    batch.attempt(|batch| transactions::commit(batch, &prepared.participants, id))
}
