//! Pure: checks for intents, the locks of cross-shard transactions.
//!
//! An intent on a name blocks requests for that name and for all paths through it. The freeze
//! intent blocks the entire shard, or marks it as removed. A blocked request is rejected with
//! `busy`, and the client retries it.

use crate::schema::keys;
use crate::schema::records::decode;
use crate::schema::reject::{StepResult, corrupt_record, reject};
use crate::schema::txn_record::Transaction;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{Inode, Name, TxnId};
use dfs_store::{KeyspaceRead, VisitRecord};

/// Rejects a name that has an intent.
pub(crate) fn ensure_no_intent(
    batch: &WriteBatch<'_>,
    parent: Inode,
    name: &Name,
) -> StepResult<()> {
    if batch.has_intents() && batch.get(&keys::intent(parent, name))?.is_some() {
        reject(Reason::NameLocked)
    } else {
        Ok(())
    }
}

/// Rejects a directory that has an intent anywhere below it.
pub(crate) fn ensure_no_intent_below(batch: &mut WriteBatch<'_>, dir: Inode) -> StepResult<()> {
    if batch.has_intents() && batch.intent_dirs()?.contains(&dir) {
        reject(Reason::NameLocked)
    } else {
        Ok(())
    }
}

/// Returns the first name of a directory that has an intent and sorts after `after`.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn first_locked_name(
    view: &dyn KeyspaceRead,
    dir: Inode,
    after: Option<&Name>,
) -> Result<Option<Name>> {
    let prefix = keys::rows_of(keys::INTENTS, dir);
    let from = after.map_or(prefix.clone(), |name| {
        keys::successor(&keys::intent(dir, name))
    });
    let mut first = None;
    view.scan(&from, keys::after(&prefix).as_deref(), &mut |key, _| {
        first = Some(keys::name_of(key)?);
        Ok(false)
    })?;
    Ok(first)
}

/// A read view that hides intents, for stale reads. It shows the state before all undecided
/// transactions.
pub struct WithoutIntents<'v>(pub &'v dyn KeyspaceRead);

impl KeyspaceRead for WithoutIntents<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        match key.first() {
            Some(&keys::INTENTS) => Ok(None),
            _ => self.0.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()> {
        match from.first() {
            Some(&keys::INTENTS) => Ok(()),
            _ => self.0.scan(from, to, visit),
        }
    }

    fn is_exclusive(&self) -> bool {
        self.0.is_exclusive()
    }
}

/// The transaction id in the freeze intent of a removed shard.
pub(crate) const REMOVED_TXN: TxnId = TxnId(0);

/// Whether a shard is attached, according to its freeze intent.
pub(crate) enum AttachState {
    Attached,
    /// A path change is in progress.
    Frozen,
    Detached,
}

fn decode_attach_state(frozen: Option<Bytes>) -> Result<AttachState> {
    Ok(match frozen.map(|txn| decode::<TxnId>(&txn)).transpose()? {
        None => AttachState::Attached,
        Some(REMOVED_TXN) => AttachState::Detached,
        Some(_) => AttachState::Frozen,
    })
}

/// Reads the shard's attach state from its freeze intent.
pub(crate) fn attach_state(batch: &WriteBatch<'_>) -> Result<AttachState> {
    if batch.has_intents() {
        decode_attach_state(batch.get(&keys::freeze_intent())?)
    } else {
        Ok(AttachState::Attached)
    }
}

/// Rejects any operation while the shard is frozen.
pub(crate) fn ensure_not_frozen(batch: &WriteBatch<'_>) -> StepResult<()> {
    match attach_state(batch)? {
        AttachState::Frozen => reject(Reason::ShardFrozen),
        AttachState::Attached | AttachState::Detached => Ok(()),
    }
}

/// Rejects any operation while the shard is frozen or removed.
pub(crate) fn ensure_attached(batch: &WriteBatch<'_>) -> StepResult<()> {
    ensure_not_frozen(batch)?;
    match attach_state(batch)? {
        AttachState::Detached => reject(Reason::WrongShard),
        AttachState::Attached | AttachState::Frozen => Ok(()),
    }
}

/// Returns whether the shard has a path. Used by reads.
///
/// # Errors
/// `busy` while the shard is frozen; `corrupt` for a corrupt record.
pub(crate) fn has_path(view: &dyn KeyspaceRead) -> Result<bool> {
    match decode_attach_state(view.get(&keys::freeze_intent())?)? {
        AttachState::Attached => Ok(true),
        AttachState::Frozen => Err(Reason::ShardFrozen.into()),
        AttachState::Detached => Ok(false),
    }
}

/// Returns whether the shard was removed with an ancestor directory.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn is_removed(view: &dyn KeyspaceRead) -> Result<bool> {
    let Some(txn) = view.get(&keys::freeze_intent())? else {
        return Ok(false);
    };
    // A frozen shard counts as being in its previous state.
    let frozen = match decode::<TxnId>(&txn)? {
        REMOVED_TXN => return Ok(true),
        txn => view.get(&keys::transaction(txn))?,
    };
    match frozen.map(|row| decode(&row)).transpose()? {
        Some(holder) => Ok(Transaction::was_removed(&holder)),
        None => Err(corrupt_record(
            "a shard is frozen but has no freeze transaction",
        )),
    }
}
