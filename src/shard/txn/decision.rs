//! Pure: applies the steps of cross-shard transactions, and keeps their decisions.

use crate::delegations;
use crate::quotas::boundary;
use crate::schema::command::CHUNK_PIN_MS;
use crate::schema::keys;
use crate::schema::records::encode;
use crate::schema::reject::StepResult;
use crate::schema::steps::{Decision, FreezePurpose, TxnOutput, TxnStep};
use crate::schema::txn_record::{EXPORT_RETENTION_MS, Transaction};
use crate::sessions;
use crate::state::intents::ensure_attached;
use crate::state::transactions::find_transaction;
use crate::state::write_batch::WriteBatch;
use crate::transfer::{import, staging};
use crate::txn::{freeze, merge_range, prepare, recovery, snapshot};
use dfs_core::error::Result;
use dfs_core::types::{ShardTime, Timestamp, TxnId};
use dfs_proto::Rejection;

/// Applies one transaction step. A rejected step changes nothing.
pub(crate) fn apply_step(
    batch: &mut WriteBatch<'_>,
    step: &TxnStep,
    wall: Timestamp,
) -> Result<Result<TxnOutput, Rejection>> {
    batch.attempt(|batch| dispatch(batch, step, wall))
}

fn dispatch(batch: &mut WriteBatch<'_>, step: &TxnStep, wall: Timestamp) -> StepResult<TxnOutput> {
    match step {
        TxnStep::Stage(request) => return import::stage(batch, request),
        TxnStep::Prepare(request) => return prepare::prepare(batch, request, wall),
        TxnStep::Freeze(request) if request.purpose == FreezePurpose::MergeRange => {
            return merge_range::freeze(batch, request, wall);
        }
        TxnStep::Freeze(request) => return freeze::freeze(batch, request, wall),
        TxnStep::Snapshot(task) => return snapshot::apply(batch, task, wall),
        TxnStep::Delegation(step) => return delegations::apply(batch, step, wall),
        TxnStep::Resolve(txn) => return Ok(TxnOutput::Resolved(resolve(batch, *txn)?)),
        TxnStep::Discard(staged) => staging::discard(batch, *staged)?,
        TxnStep::AdoptSlots(slots) => {
            ensure_attached(batch)?;
            sessions::merge_session_slots(batch, slots)?;
        }
        TxnStep::Finish { txn, decision } => finish(batch, *txn, *decision, wall)?,
        TxnStep::EnterQuotas(quotas) => boundary::enter(batch, quotas)?,
        TxnStep::Forget(txn) => forget(batch, *txn)?,
        TxnStep::Recover(step) => recovery::apply(batch, step, wall)?,
    }
    Ok(TxnOutput::Applied)
}

/// Applies the coordinator's decision. Does nothing if it is already applied.
fn finish(
    batch: &mut WriteBatch<'_>,
    txn: TxnId,
    decision: Decision,
    wall: Timestamp,
) -> Result<()> {
    let commit_id = match decision {
        Decision::Commit { id, fence } => {
            batch.header_mut().fence = batch.header().fence.max(fence);
            Some(id)
        }
        Decision::Abort => None,
    };
    match find_transaction(batch, txn)? {
        Some(Transaction::Prepared(prepared)) => prepare::finish(batch, &prepared, commit_id)?,
        Some(Transaction::Frozen(frozen)) => freeze::finish(batch, frozen, commit_id, wall)?,
        Some(Transaction::FrozenForSnapshot(pending)) => {
            snapshot::finish(batch, pending, commit_id)
        }
        _ => return Ok(()),
    }
    batch.delete(keys::transaction(txn));
    Ok(())
}

/// Returns the decision on a transaction. Aborts it if it is undecided (invariant 1).
fn resolve(batch: &mut WriteBatch<'_>, txn: TxnId) -> Result<Decision> {
    match find_transaction(batch, txn)? {
        Some(Transaction::Committed(committed)) => return Ok(committed.decision),
        Some(_) => {}
        None => {
            let at = batch.header().time;
            batch.put(keys::transaction(txn), encode(&Transaction::Aborted { at }));
        }
    }
    Ok(Decision::Abort)
}

/// Drops a commit record, or a record that has expired.
fn forget(batch: &mut WriteBatch<'_>, txn: TxnId) -> Result<()> {
    let now = batch.header().time;
    let row = find_transaction(batch, txn)?;
    if row.is_some_and(|row| matches!(row, Transaction::Committed(_)) || is_expired(&row, now)) {
        batch.delete(keys::transaction(txn));
    }
    Ok(())
}

/// Returns whether a record that is kept for a fixed time is no longer needed (invariants 1 and 4).
pub fn is_expired(row: &Transaction, now: ShardTime) -> bool {
    match row {
        Transaction::Aborted { at } => now.since(*at) > 2 * CHUNK_PIN_MS,
        Transaction::JunctionExported { at, .. } => now.since(*at) > EXPORT_RETENTION_MS,
        Transaction::Prepared(_)
        | Transaction::Frozen(_)
        | Transaction::FrozenForSnapshot(_)
        | Transaction::Committed(_) => false,
    }
}
