//! Pure: the cross-shard steps of a directory snapshot: what its leader must prepare, the freeze of
//! the home shard's descendants, and the cleanup after a removal.
//!
//! 1. A shard with an intent is not frozen, so a snapshot never shows half of a transaction.
//! 2. A shard stores its snapshot row only once it has learned of the commit. So if the home shard
//!    does not know the id of a stored row, that snapshot was removed.

use crate::ops::snapshots::create::{new_row, own_totals};
use crate::ops::snapshots::{request, schedules};
use crate::schema::command::Request;
use crate::schema::cross_shard::Participant;
use crate::schema::keys;
use crate::schema::records::{Deleted, decode, encode};
use crate::schema::reject::{StepResult, reject};
use crate::schema::snapshot_home::{HomeRecord, PendingSnapshot, SnapshotFreeze, SnapshotTask};
use crate::schema::snapshots::SnapshotParent;
use crate::schema::steps::TxnOutput;
use crate::schema::txn_record::Transaction;
use crate::sessions::has_final_reply;
use crate::state::caller::Caller;
use crate::state::changelog::Stamp;
use crate::state::intents::{AttachState, attach_state, ensure_no_intent_below};
use crate::state::junctions::children_under;
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::snapshots::{self, home};
use crate::state::transactions::find_transaction;
use crate::state::write_batch::{WriteBatch, has_intents};
use crate::state::{entries, trash};
use crate::txn::range_rows;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{GroupId, Inode, SnapshotId, Timestamp, TxnId};
use dfs_proto::SnapshotOp;
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};

/// Entries that one `PurgeLiveTree` moves to the trash. Each changes a few records.
const PURGED_ENTRIES_MAX: usize = 1_000;

/// What the leader must do before it proposes a snapshot operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotPlan {
    /// Nothing: the shard executes or rejects the operation alone, or has a cached reply.
    Propose,
    /// Split the directory off. These child shards are below it.
    Split(Vec<GroupId>),
    /// Wait for the shard's intents, and freeze its descendants.
    Freeze,
}

/// Tries the snapshot operation of a request that has no participants yet.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn plan(
    view: &dyn KeyspaceRead,
    sent: &Request,
    op: &SnapshotOp,
    wall: Timestamp,
) -> Result<SnapshotPlan> {
    if has_final_reply(view, sent)? {
        return Ok(SnapshotPlan::Propose);
    }
    let batch = &mut WriteBatch::new(view)?;
    let caller = Caller::new(&sent.user, wall).checked();
    let Ok(dir) = batch.attempt(|batch| request::authorize(batch, &caller, op))? else {
        return Ok(SnapshotPlan::Propose);
    };
    let rejection = request::run(batch, &caller, sent, op)?
        .err()
        .map(|why| why.reason);
    if !matches!(
        rejection,
        Some(Reason::PreparationOutdated | Reason::NameLocked)
    ) {
        Ok(SnapshotPlan::Propose)
    } else if dir.inode() == batch.header().root {
        Ok(SnapshotPlan::Freeze)
    } else {
        child_ids(batch, dir.inode()).map(SnapshotPlan::Split)
    }
}

/// The state of a shard, as far as it concerns snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotState {
    /// It takes part in an undecided transaction, or is removed.
    pub has_intents: bool,
    /// A snapshot covers it.
    pub has_rows: bool,
    /// `SnapshotTask::PurgeLiveTree` would find nothing.
    pub is_empty: bool,
    /// The shards that are attached to its tree.
    pub children: Vec<GroupId>,
}

/// Reads a shard's state, also while it is frozen or removed.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn state(view: &dyn KeyspaceRead) -> Result<SnapshotState> {
    let batch = &mut WriteBatch::new(view)?;
    let root = batch.header().root;
    Ok(SnapshotState {
        has_intents: has_intents(view)?,
        has_rows: batch.header().snapshot_summary().newest > 0,
        is_empty: batch.dir(root)?.stats.entries == 0 && !home::is_protected(view)?,
        children: child_ids(batch, root)?,
    })
}

fn child_ids(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<Vec<GroupId>> {
    Ok(children_under(batch, dir)?
        .iter()
        .map(|it| it.shard)
        .collect())
}

/// Returns those of its own snapshots that a home shard has removed.
pub(super) fn removed(view: &dyn KeyspaceRead, asked: Vec<SnapshotId>) -> Result<Vec<SnapshotId>> {
    let mut removed = Vec::new();
    for id in asked {
        if snapshots::find(view, id)?.is_none() {
            removed.push(id);
        }
    }
    Ok(removed)
}

/// Applies `TxnStep::Snapshot`.
pub(super) fn apply(
    batch: &mut WriteBatch<'_>,
    task: &SnapshotTask,
    wall: Timestamp,
) -> StepResult<TxnOutput> {
    match task {
        SnapshotTask::Freeze(request) => return freeze(batch, request),
        SnapshotTask::RunSchedule(run) => schedules::run(batch, run, wall)?,
        SnapshotTask::ScheduleFailed {
            every_ms,
            due,
            error,
        } => schedules::record_failure(batch, *every_ms, *due, error)?,
        SnapshotTask::Expire => expire(batch)?,
        SnapshotTask::DropRows(ids) => drop_rows(batch, ids)?,
        SnapshotTask::PurgeLiveTree => purge_live_tree(batch, wall)?,
    }
    Ok(TxnOutput::Applied)
}

/// Freezes the shard. The rejection is `NameLocked` if the snapshot may wait for the transaction
/// that is in its way.
fn freeze(batch: &mut WriteBatch<'_>, request: &SnapshotFreeze) -> StepResult<TxnOutput> {
    match attach_state(batch)? {
        AttachState::Attached => {}
        AttachState::Detached => return reject(Reason::PreparationOutdated),
        AttachState::Frozen if must_yield(batch, request.depth)? => {
            return reject(Reason::SnapshotPending);
        }
        AttachState::Frozen => return reject(Reason::NameLocked),
    }
    if batch.parent_link()?.map(|link| link.parent) != Some(request.parent) {
        return reject(Reason::PreparationOutdated);
    }
    let root = batch.header().root;
    ensure_no_intent_below(batch, root)?;
    let mut row = new_row(batch, request.home)?;
    row.extensions.set(&SnapshotParent(request.parent));
    let txn = TxnId(row.sequence);
    let pending = PendingSnapshot {
        row,
        depth: request.depth,
    };
    batch.put_intent(keys::freeze_intent(), encode(&txn));
    batch.put(
        keys::transaction(txn),
        encode(&Transaction::FrozenForSnapshot(pending)),
    );
    Ok(TxnOutput::FrozenForSnapshot {
        participant: Participant {
            shard: batch.header().group,
            txn,
            fence: batch.header().fence,
        },
        children: child_ids(batch, root)?,
        totals: own_totals(batch)?,
    })
}

/// Returns whether the shard is frozen for a snapshot at or above this depth. A snapshot waits only
/// for deeper ones, so two never wait for each other.
fn must_yield(batch: &WriteBatch<'_>, depth: u16) -> Result<bool> {
    let Some(intent) = batch.get(&keys::freeze_intent())? else {
        return Ok(false);
    };
    let holder = find_transaction(batch, decode(&intent)?)?;
    Ok(matches!(holder, Some(Transaction::FrozenForSnapshot(other)) if other.depth <= depth))
}

/// Unfreezes the shard and, on commit, stores its row (rule 2).
pub(super) fn finish(
    batch: &mut WriteBatch<'_>,
    mut pending: PendingSnapshot,
    commit_id: Option<TxnId>,
) {
    batch.delete(keys::freeze_intent());
    if let Some(id) = commit_id {
        pending.row.id = SnapshotId(id.0);
        snapshots::insert(batch, &pending.row);
    }
}

fn expire(batch: &mut WriteBatch<'_>) -> Result<()> {
    let now = batch.header().time;
    let record = home::record(batch)?;
    for (name, snapshot) in home::by_name(batch)? {
        if snapshot.has_expired(now) && !record.is_held(snapshot.attrs.id, now) {
            home::remove(batch, &name, &snapshot)?;
        }
    }
    Ok(())
}

fn drop_rows(batch: &mut WriteBatch<'_>, ids: &[SnapshotId]) -> Result<()> {
    for id in ids {
        if let Some(row) = snapshots::find(batch, *id)?
            && row.home != batch.header().group
        {
            snapshots::remove(batch, &row)?;
        }
    }
    Ok(())
}

/// Turns entries of the root into deletions that are due. The ordinary purge then frees what no
/// snapshot needs. Writes no change rows: for watchers, the shard's history ended with its removal.
fn purge_live_tree(batch: &mut WriteBatch<'_>, wall: Timestamp) -> StepResult<()> {
    if !matches!(attach_state(batch)?, AttachState::Detached) {
        return reject(Reason::PreparationOutdated);
    }
    // A removed shard has snapshots of its own only if a recovery has undone their removal.
    for (name, snapshot) in home::by_name(batch)? {
        home::remove(batch, &name, &snapshot)?;
    }
    home::put_record(batch, &HomeRecord::default());
    range_rows::purge(batch)?;
    let root = resolve::root_dir(batch)?;
    let at = batch.header().time;
    let revision = batch.header().revision;
    let prefix = keys::rows_of(keys::ENTRIES, root.inode);
    for (key, raw) in batch.collect(&prefix, &prefix, PURGED_ENTRIES_MAX)? {
        let location = EntryLocation::new(root.clone(), keys::name_of(&key)?);
        let found = StoredEntry {
            entry: decode(&raw)?,
            raw,
        };
        entries::set(
            batch,
            Stamp { revision, wall },
            &location,
            Some(&found),
            None,
        )?;
        let row = Deleted {
            entry: found.entry,
            at,
            due: at,
            user: None,
        };
        trash::insert(batch, root.inode, &location.name, &row)?;
    }
    Ok(())
}
