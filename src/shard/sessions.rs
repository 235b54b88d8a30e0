//! Pure: exactly-once execution. A session slot's row caches the last request's sequence, digest
//! and results. The crate's documentation describes the protocol.
//!
//! 1. A request with a cached reply is never executed again. A retry gets the same results.
//! 2. Each slot row has exactly one row in the age index, at the minute of its last use.
//! 3. A dropped row was last used before the header's session horizon, or its slot is marked as
//!    evicted.
//! 4. Only the user for whom a row was created can read or replace it.
//! 5. A cached redirect is not final, because the other shard may have been merged into this one. A
//!    retry that carries a later shard time is evaluated again; a duplicate that was already in
//!    flight gets the cached reply (`is_redirect_retry`). The client skips the operations that it
//!    sends to other shards, and those that have a result.
//! 6. A request that is not atomic pauses after a slice of work, and its other operations get the
//!    result `Deferred`. A request under the same id executes them only if it skips every operation
//!    that is not deferred (`is_continuation`). Any other gets the cached reply.

pub(crate) mod evicted;

use crate::delegations::guard::{Guard, Sender};
use crate::delegations::queued;
use crate::ops::{leases, run};
use crate::read;
use crate::schema::command::{CHUNK_PIN_MS, MaintenanceProgress, Request};
use crate::schema::cross_shard::CrossShard;
use crate::schema::keys;
use crate::schema::payload::SessionSlots;
use crate::schema::records::{SessionSlotRow, decode, encode};
use crate::schema::reject::{aborts_request, corrupt_record};
use crate::state::caller::Caller;
use crate::state::intents::{AttachState, attach_state};
use crate::state::junctions;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Invalid, Reason, Result};
use dfs_core::limits::{SESSION_HORIZON_MS, SESSION_ROWS_MAX, SESSION_SLOTS_MAX};
use dfs_core::types::{OpSeq, SessionId, SessionSlot, ShardTime, Timestamp};
use dfs_proto::{
    LockToken, Mutation, Op, OpOutput, OpResult, Rejection, is_deferred, is_rejected,
    was_redirected,
};
use dfs_store::KeyspaceRead;

const MINUTE_MS: u64 = 60_000;
/// A larger slot row has the results of dozens of operations.
const SMALL_ROW_BYTES_MAX: usize = 256;
/// Total size of the larger rows that a split copies: the results of about a million operations.
const COPIED_ROW_BYTES_MAX: usize = 16 << 20;

/// Applies a request unless it was applied before. Returns one result per operation.
pub(crate) fn apply_request(
    batch: &mut WriteBatch<'_>,
    request: &Request,
    wall: Timestamp,
) -> Result<Vec<OpResult>> {
    let mutation = &request.mutation;
    // These rejections are not cached, so the same request may be sent again.
    let rejected = |reason: Reason| Ok(vec![Err(reason.into()); mutation.ops.len()]);
    if let Some(what) = malformed(mutation) {
        return rejected(Reason::Invalid(what));
    }
    let tokens = match leases::tokens_of(mutation) {
        Ok(tokens) => tokens,
        Err(reason) => return rejected(reason),
    };
    let session = mutation.session;
    let slot = mutation.slot;
    let last = match read::session_slot(batch, session, slot)? {
        // Reveals nothing about the row, even to a user who has learned another's session id.
        Some(row) if request.user.uid != row.user => return rejected(Reason::OtherUsersSession),
        Some(row) if mutation.seq < row.seq => {
            return rejected(Reason::StaleSequence { last: row.seq });
        }
        Some(row) if mutation.seq == row.seq && is_final(&row, mutation) => {
            return if (mutation.digest, mutation.ops.len()) == (row.digest, row.results.len()) {
                Ok(row.results)
            } else {
                rejected(Reason::OpIdReused)
            };
        }
        None if may_be_evicted(batch, mutation)? => return rejected(Reason::SessionExpired),
        last => last,
    };
    let now = batch.header().time;
    if (request.pinned_at).is_some_and(|pinned_at| now.since(pinned_at) > CHUNK_PIN_MS) {
        return rejected(Reason::ConfirmationExpired);
    }
    if let AttachState::Frozen = attach_state(batch)? {
        return rejected(Reason::ShardFrozen);
    }
    let mut results = match execute(batch, request, &tokens, wall)? {
        Ok(results) => results,
        Err(abort) if abort.rejection.reason.code() == Code::Busy => {
            return rejected(abort.rejection.reason);
        }
        // The leader did not know that another shard owns this path. Only the first operation
        // selects the coordinator.
        Err(abort) if abort.rejection.reason == Reason::WrongShard && abort.at > 0 => {
            return rejected(Reason::PreparationOutdated);
        }
        Err(abort) if abort.rejection.reason == Reason::OverBudget && !mutation.atomic => {
            // The leader tries again with fewer operations, unless there is only one.
            let open = mutation.ops.iter().filter(|op| **op != Op::Skip).count();
            let reason = if open > 1 {
                Reason::Deferred
            } else {
                Reason::OverBudget
            };
            not_executed(&mutation.ops, reason).collect()
        }
        Err(abort) => {
            let mut results = vec![Err(Reason::NotExecuted.into()); mutation.ops.len()];
            results[abort.at] = Err(abort.rejection);
            results
        }
    };
    if let Some(last) = last.as_ref().filter(|last| last.seq == mutation.seq) {
        keep_earlier_results(&mut results, last, mutation);
    }
    let row = SessionSlotRow {
        seq: mutation.seq,
        digest: mutation.digest,
        last_used: now,
        results,
        user: request.user.uid,
    };
    debug_assert_eq!(
        row.results.len(),
        mutation.ops.len(),
        "invariant 1: the cached reply is incomplete"
    );
    if let Some(last) = &last {
        debug_assert!(
            row.seq >= last.seq,
            "system invariant 7: an old request ran"
        );
        debug_assert_eq!(
            row.user, last.user,
            "invariant 4: the slot changes its user"
        );
    }
    store(batch, session, slot, last.as_ref(), &row)?;
    Ok(row.results)
}

/// Returns the results of operations that were not executed for this reason.
fn not_executed(ops: &[Op], reason: Reason) -> impl Iterator<Item = OpResult> {
    ops.iter().map(move |op| match op {
        Op::Skip => Err(Reason::WrongShard.into()),
        _ => Err(reason.into()),
    })
}

/// Gives the skipped operations of a request that was evaluated again their earlier results.
fn keep_earlier_results(results: &mut [OpResult], last: &SessionSlotRow, mutation: &Mutation) {
    for ((result, earlier), op) in results.iter_mut().zip(&last.results).zip(&mutation.ops) {
        if *op == Op::Skip {
            *result = *earlier;
        }
    }
}

/// The rejection for which an entire request was rolled back.
struct Abort {
    /// The index of the rejected operation.
    at: usize,
    rejection: Rejection,
}

/// Runs the operations of a request. Any rejection aborts an atomic batch.
fn execute(
    batch: &mut WriteBatch<'_>,
    request: &Request,
    tokens: &[LockToken],
    wall: Timestamp,
) -> Result<Result<Vec<OpResult>, Abort>> {
    let caller = Caller {
        txn: request.cross_shard.txn(),
        tokens,
        ..Caller::new(&request.user, wall).checked()
    };
    let Mutation { ops, atomic, .. } = &request.mutation;
    // Other shards have prepared for all of a request's operations.
    let may_pause = !atomic && request.cross_shard == CrossShard::default();
    let run = |batch: &mut WriteBatch<'_>| {
        run::begin(batch, request);
        let mut guard = Guard::new(batch, &request.user, Sender::of(request));
        let admitted = batch.attempt(|batch| queued::admit(batch, request, wall))?;
        let stamps = match admitted {
            Ok(Some(stamps)) => stamps,
            Ok(None) => return Ok(Ok(vec![Ok(OpOutput::UNCHANGED); ops.len()])),
            Err(rejection) => return Ok(Err(Abort { at: 0, rejection })),
        };
        if let Err(rejection) = guard.check_paths(batch, ops.iter())? {
            return Ok(Err(Abort { at: 0, rejection }));
        }
        let mut results = Vec::with_capacity(ops.len());
        // The guard alone may use up a slice.
        let mut has_started = !batch.is_slice_used();
        for at in 0..ops.len() {
            if may_pause && has_started && batch.is_slice_used() {
                results.extend(not_executed(&ops[at..], Reason::Deferred));
                break;
            }
            has_started |= ops[at] != Op::Skip;
            let caller = stamps.get(at).map_or(caller, |it| caller.stamped(it));
            match batch.within_budget(|batch| run::run_op(batch, &caller, request, at))? {
                Err(rejection)
                    if *atomic
                        || aborts_request(rejection)
                        || run::exceeds_own_quota(request, at, rejection) =>
                {
                    return Ok(Err(Abort { at, rejection }));
                }
                result => results.push(result),
            }
        }
        let checked = batch.attempt(|batch| guard.check_changes(batch))?;
        if let Err(rejection) = checked.and(run::commit(batch, request)?) {
            return Ok(Err(Abort { at: 0, rejection }));
        }
        guard.recall_ineligible(batch, ops)?;
        Ok(Ok(results))
    };
    batch.keep_if(run, Result::is_ok)
}

/// Returns what is wrong with a request, if anything is. Checked before its slot is read.
fn malformed(mutation: &Mutation) -> Option<Invalid> {
    if mutation.slot.0 >= SESSION_SLOTS_MAX {
        Some(Invalid::Slot)
    } else if mutation.seq == OpSeq(0) {
        Some(Invalid::Sequence)
    } else if !(1..=Mutation::ops_max(mutation.atomic)).contains(&mutation.ops.len()) {
        Some(Invalid::OpCount)
    } else if mutation.atomic && !mutation.ops.iter().all(leases::is_allowed_in_batch) {
        Some(Invalid::LeaseInBatch)
    } else if mutation.atomic && mutation.ops.iter().any(|op| op.facts().is_on_object) {
        Some(Invalid::ObjectInBatch)
    } else {
        None
    }
}

/// Returns whether a slot without a row may have had one (rule 3).
fn may_be_evicted(batch: &WriteBatch<'_>, mutation: &Mutation) -> Result<bool> {
    let first_contact = mutation.first_contact.min(batch.header().time);
    let key = keys::session_slot(mutation.session, mutation.slot);
    Ok(first_contact < evicted::horizon(batch)? || evicted::is_marked(batch, &key)?)
}

/// Returns whether a request gets the reply that is cached under its id.
fn is_final(row: &SessionSlotRow, mutation: &Mutation) -> bool {
    !is_redirect_retry(row, mutation) && !is_continuation(row, mutation)
}

/// Returns whether a request is the next part of one that has paused (rule 6).
fn is_continuation(row: &SessionSlotRow, mutation: &Mutation) -> bool {
    let is_open = |(op, result): (&Op, &OpResult)| *op == Op::Skip || is_deferred(result);
    (mutation.digest, mutation.ops.len()) == (row.digest, row.results.len())
        && !mutation.atomic
        && row.results.iter().any(is_deferred)
        && mutation.ops.iter().zip(&row.results).all(is_open)
}

/// Returns whether a request is to be evaluated again (rule 5): this shard has redirected all the
/// operations that it does not skip.
fn is_redirect_retry(row: &SessionSlotRow, mutation: &Mutation) -> bool {
    let is_open =
        |(op, result): (&Op, &OpResult)| *op == Op::Skip || is_rejected(result, Reason::WrongShard);
    let is_rest =
        || mutation.digest == row.digest && mutation.ops.iter().zip(&row.results).all(is_open);
    mutation.ops.len() == row.results.len()
        && mutation.first_contact > row.last_used
        && (was_redirected(&row.results) || !mutation.atomic && is_rest())
}

/// Returns whether the shard has a final reply to this request or to a later one of its slot. Such
/// a request no longer references any chunks.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn has_final_reply(view: &dyn KeyspaceRead, request: &Request) -> Result<bool> {
    let mutation = &request.mutation;
    let row = read::session_slot(view, mutation.session, mutation.slot)?;
    Ok(row.is_some_and(|row| {
        row.seq > mutation.seq || row.seq == mutation.seq && is_final(&row, mutation)
    }))
}

/// Replaces the row `last` of a slot, and maintains rule 2.
pub(crate) fn store(
    batch: &mut WriteBatch<'_>,
    session: SessionId,
    slot: SessionSlot,
    last: Option<&SessionSlotRow>,
    row: &SessionSlotRow,
) -> Result<()> {
    batch.put(keys::session_slot(session, slot), encode(row));
    let minute_of = |row: &SessionSlotRow| row.last_used.0 / MINUTE_MS;
    let age_key = |row| keys::session_slot_by_age(minute_of(row), session, slot);
    match last {
        Some(last) if minute_of(last) == minute_of(row) => return Ok(()),
        Some(last) => batch.delete(age_key(last)),
        None => batch.header_mut().session_slots += 1,
    }
    batch.put(age_key(row), Bytes::new());
    if batch.header().session_slots > SESSION_ROWS_MAX {
        drop_oldest(batch, 1, |_| true)?;
    }
    Ok(())
}

/// Combines this shard's and a merged child's replies to the same request, of which each executed
/// its own operations. Returns `None` if the requests differ or the child's reply adds nothing.
pub(crate) fn merge_replies(
    local: &SessionSlotRow,
    child: &SessionSlotRow,
) -> Option<SessionSlotRow> {
    if (local.seq, local.user) != (child.seq, child.user) {
        return None;
    }
    if was_redirected(&local.results) && !was_redirected(&child.results) {
        // The shard that executed the request has its final form, and the results of an atomic
        // batch belong together.
        return Some(child.clone());
    }
    let is_open =
        |result: &OpResult| is_rejected(result, Reason::WrongShard) || is_deferred(result);
    let is_same = (local.digest, local.results.len()) == (child.digest, child.results.len());
    if !is_same || !local.results.iter().any(is_open) {
        return None;
    }
    let mut merged = local.clone();
    for (result, theirs) in merged.results.iter_mut().zip(&child.results) {
        if is_open(result) {
            *result = *theirs;
        }
    }
    Some(merged)
}

/// Adopts the session slots of a shard that is being merged or destroyed. Of two rows the newer one
/// wins, because a slot has one request in flight and the client has received all earlier replies.
/// If this shard has evicted its own row, the newer one is unknown and the slot stays evicted.
pub(crate) fn merge_session_slots(batch: &mut WriteBatch<'_>, child: &SessionSlots) -> Result<()> {
    let now = batch.header().time;
    let to_local_time = |at: ShardTime| ShardTime(now.0.saturating_sub(child.time.since(at)));
    for (session, slot, row) in &child.slots {
        let key = keys::session_slot(*session, *slot);
        let last = read::session_slot(batch, *session, *slot)?;
        let mut last_used = to_local_time(row.last_used);
        let row = match &last {
            Some(last) => match merge_replies(last, row) {
                Some(merged) => {
                    // Keep the later time, or the row would expire too early.
                    last_used = last_used.max(last.last_used);
                    merged
                }
                None if last.seq >= row.seq || last.user != row.user => continue,
                None => row.clone(),
            },
            None if evicted::is_marked(batch, &key)? => {
                // A request that the child executed more recently must not be executed again
                // either.
                record_eviction(batch, &key, last_used)?;
                continue;
            }
            None => row.clone(),
        };
        let row = SessionSlotRow { last_used, ..row };
        store(batch, *session, *slot, last.as_ref(), &row)?;
    }
    for former in &child.former_children {
        let mut former = former.clone();
        former.until = to_local_time(former.until);
        junctions::add_former_child(batch, &former)?;
    }
    let header = batch.header_mut();
    if child.horizon > ShardTime(0) {
        header.session_horizon = header.session_horizon.max(to_local_time(child.horizon));
    }
    Ok(())
}

/// Applies `MaintenanceTask::ExpireSessionSlots`: drops rows that were unused for longer than the
/// horizon, and the oldest rows above the limit.
pub(crate) fn expire(batch: &mut WriteBatch<'_>, slots: u32) -> Result<MaintenanceProgress> {
    let is_expired = |minute: u64, time: ShardTime| {
        let end = ShardTime(minute.saturating_add(1).saturating_mul(MINUTE_MS));
        end.plus_ms(SESSION_HORIZON_MS) <= time
    };
    let time = batch.header().time;
    // Reads one row more than it drops, to know whether more remain.
    let (dropped, more) = drop_oldest(batch, slots as usize, |minute| is_expired(minute, time))?;
    Ok(MaintenanceProgress { dropped, more })
}

/// Drops up to `limit` of the oldest rows while they are expired or the table is over its limit.
/// Rows that are dropped early are marked as evicted.
fn drop_oldest(
    batch: &mut WriteBatch<'_>,
    limit: usize,
    is_expired: impl Fn(u64) -> bool,
) -> Result<(u64, bool)> {
    evicted::drop_expired(batch, limit.saturating_mul(2))?;
    let prefix = keys::table(keys::SESSION_SLOTS_BY_AGE);
    let mut dropped = 0;
    for (age_key, _) in batch.collect(&prefix, &prefix, limit.saturating_add(1))? {
        let minute = keys::number_at(&age_key, 1)
            .ok_or_else(|| corrupt_record("a key of the session slot age index is too short"))?;
        if !is_expired(minute) && batch.header().session_slots <= SESSION_ROWS_MAX {
            return Ok((dropped, false));
        }
        if dropped == limit as u64 || dropped > 0 && batch.is_slice_used() {
            return Ok((dropped, true));
        }
        let key: Bytes = [&[keys::SESSION_SLOTS][..], &age_key[9..]].concat().into();
        let row: SessionSlotRow = match batch.get(&key)? {
            Some(bytes) => decode(&bytes)?,
            None => {
                return Err(corrupt_record(
                    "a row of the session slot age index has no session slot",
                ));
            }
        };
        drop_row(batch, key, row.last_used)?;
        dropped += 1;
    }
    Ok((dropped, false))
}

/// Evicts the oldest large rows. A split copies all rows while writers wait, so their size needs a
/// bound.
pub(crate) fn trim_for_split(batch: &mut WriteBatch<'_>) -> Result<()> {
    let table = keys::table(keys::SESSION_SLOTS);
    let mut large = Vec::new();
    batch.scan(&table, keys::after(&table).as_deref(), &mut |key, row| {
        if row.len() > SMALL_ROW_BYTES_MAX {
            // The results that follow take long to decode.
            let ((_, _, last_used), _) = codec::decode_start::<(OpSeq, u64, ShardTime)>(row)?;
            large.push((last_used, Bytes::copy_from_slice(key), row.len()));
        }
        Ok(true)
    })?;
    large.sort_unstable();
    let mut total = 0;
    for (last_used, key, bytes) in large.into_iter().rev() {
        total += bytes;
        if total > COPIED_ROW_BYTES_MAX {
            drop_row(batch, key, last_used)?;
        }
    }
    Ok(())
}

/// Drops a slot's row, and maintains rules 2 and 3.
fn drop_row(batch: &mut WriteBatch<'_>, key: Bytes, last_used: ShardTime) -> Result<()> {
    record_eviction(batch, &key, last_used)?;
    let minute = (last_used.0 / MINUTE_MS).to_be_bytes();
    batch.delete(
        [&[keys::SESSION_SLOTS_BY_AGE][..], &minute, &key[1..]]
            .concat()
            .into(),
    );
    batch.delete(key);
    let header = batch.header_mut();
    header.session_slots = header.session_slots.saturating_sub(1);
    Ok(())
}

/// Maintains rule 3 for a slot without a row, given the time of its last use.
fn record_eviction(
    batch: &mut WriteBatch<'_>,
    slot_key: &[u8],
    last_used: ShardTime,
) -> Result<()> {
    if batch.header().time.since(last_used) < SESSION_HORIZON_MS {
        return evicted::mark(batch, slot_key, last_used);
    }
    let header = batch.header_mut();
    header.session_horizon = header.session_horizon.max(last_used.plus_ms(1));
    Ok(())
}
