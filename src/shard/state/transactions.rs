//! Pure: reads the table of cross-shard transactions, and records a coordinator's commit in it.

use crate::schema::cross_shard::{Incoming, Participant};
use crate::schema::keys;
use crate::schema::records::{decode, encode};
use crate::schema::reject::{StepResult, WALK_MAX, corrupt_record, reject, unreachable_dir};
use crate::schema::steps::Decision;
use crate::schema::txn_record::{Committed, Transaction};
use crate::state::write_batch::WriteBatch;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{ChunkId, GroupId, Inode, Name, TxnId};
use dfs_proto::RequestId;
use dfs_store::KeyspaceRead;
use std::collections::BTreeMap;

/// Returns all transaction records of the shard.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn transactions(view: &dyn KeyspaceRead) -> Result<Vec<(TxnId, Transaction)>> {
    let table = keys::table(keys::TRANSACTIONS);
    let mut all = Vec::new();
    view.scan(&table, keys::after(&table).as_deref(), &mut |key, row| {
        let txn = keys::number_at(key, 1).map(TxnId);
        let txn = txn.ok_or_else(|| corrupt_record("the key of a transaction is too short"))?;
        all.push((txn, decode(row)?));
        Ok(true)
    })?;
    Ok(all)
}

/// Returns the commits that a participant may not have applied yet.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn commits(view: &dyn KeyspaceRead) -> Result<BTreeMap<TxnId, Committed>> {
    let all = transactions(view)?.into_iter();
    let committed = all.filter_map(|(txn, row)| match row {
        Transaction::Committed(committed) => Some((txn, committed)),
        _ => None,
    });
    Ok(committed.collect())
}

/// Returns the record of a transaction, if this shard has one.
pub(crate) fn find_transaction(batch: &WriteBatch<'_>, txn: TxnId) -> Result<Option<Transaction>> {
    let row = batch.get(&keys::transaction(txn))?;
    row.map(|row| decode(&row)).transpose()
}

/// Commits for all participants, and raises the fence to the highest of theirs. Each gets a record
/// that stays until it has applied the decision. Rejects if one has stopped waiting.
pub(crate) fn commit(
    batch: &mut WriteBatch<'_>,
    participants: &[Participant],
    request: Option<RequestId>,
) -> StepResult<()> {
    let Some(first) = participants.first() else {
        return Ok(());
    };
    let fences = participants.iter().map(|participant| participant.fence);
    let fence = fences.fold(batch.header().fence, u64::max);
    batch.header_mut().fence = fence;
    let id = first.txn;
    for &Participant { shard, txn, .. } in participants {
        if find_transaction(batch, txn)?.is_some() {
            return reject(Reason::PreparationOutdated);
        }
        let committed = Transaction::Committed(Committed {
            participant: shard,
            decision: Decision::Commit { id, fence },
            request,
        });
        batch.put(keys::transaction(txn), encode(&committed));
    }
    Ok(())
}

/// Returns whether a name or one of its ancestors has an intent, even in the trash. Maintenance
/// leaves the records of such a name alone, because a prepared operation may depend on them.
pub(crate) fn is_held(batch: &mut WriteBatch<'_>, dir: Inode, name: &Name) -> Result<bool> {
    if !batch.has_intents() {
        return Ok(false);
    }
    // `has_intents` may differ between replicas. Each caller pays for the same walk anyway.
    batch.uncharged(|batch| has_intent_above(batch, dir, name))
}

fn has_intent_above(batch: &mut WriteBatch<'_>, dir: Inode, name: &Name) -> Result<bool> {
    let mut at = dir;
    let mut name = name.clone();
    for _ in 0..WALK_MAX {
        if batch.get(&keys::intent(at, &name))?.is_some() {
            return Ok(true);
        }
        let record = batch.find_dir(at)?.filter(|record| record.parent != at);
        match record.and_then(|record| Some((record.parent, record.name.clone()?))) {
            Some(above) => (at, name) = above,
            None => return Ok(false),
        }
    }
    Err(unreachable_dir(dir))
}

/// Returns the chunks that prepared operations will reference, with their lengths. Those of an
/// entry that arrives from another shard need not be listed: it has references once it is staged.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn prepared_chunks(view: &dyn KeyspaceRead) -> Result<BTreeMap<ChunkId, u32>> {
    let mut found = BTreeMap::new();
    for (_, row) in transactions(view)? {
        if let Transaction::Prepared(prepared) = row {
            let ranges = prepared.ops.iter().flat_map(|(op, _)| op.chunks());
            found.extend(ranges.map(|range| (range.chunk, range.chunk_len)));
        }
    }
    Ok(found)
}

/// Returns the child shards in transit: those recently exported from this shard and those prepared
/// for import. Source and target may both report the same shard, even if the move is aborted later.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn shards_in_transit(view: &dyn KeyspaceRead) -> Result<Vec<GroupId>> {
    let mut shards = Vec::new();
    for (_, row) in transactions(view)? {
        match row {
            Transaction::JunctionExported { shard, .. } => shards.push(shard),
            Transaction::Prepared(prepared) => {
                let halves = prepared.ops.iter().filter_map(|(_, half)| half.as_ref());
                shards.extend(halves.filter_map(|half| match half.incoming? {
                    Incoming::Junction { shard, .. } => Some(shard),
                    Incoming::Staged(_) => None,
                }));
            }
            _ => {}
        }
    }
    Ok(shards)
}
