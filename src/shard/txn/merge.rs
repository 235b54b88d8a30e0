//! Pure: merges a child shard into its parent. This is not the reverse of a split: the two share a
//! keyspace on some nodes but not on others, and some replicas lag. So the child's contents are
//! written again through the parent's log.
//!
//! # Protocol
//! The parent's leader coordinates.
//!
//! 1. `TxnStep::Freeze` to the child, which then no longer changes.
//! 2. `TxnStep::Stage` to the parent, once per piece of the child's tree, and then
//!    `TxnStep::AdoptSlots` for its session slots.
//! 3. `Command::Merge`: the staged tree replaces the junction. This entry is the commit point.
//! 4. `TxnStep::Finish` to the child. It no longer has a path and is destroyed like any removed
//!    shard. Until then it serves the readers that have resolved a file in it.
//!
//! # Invariants
//! 1. A crash before the commit leaves only a staged tree, which expires.
//! 2. The parent returns the same reply for every request that the child has executed, and never
//!    executes a request whose reply the child may have dropped.
//! 3. A shard that is merged has no child shards, no uploads, no transaction in doubt, and no
//!    forwarding record that a holder of advisory locks may still need. It is no home shard.

use crate::ops::rename::resolve_source;
use crate::quotas::boundary::{self, Arriving};
use crate::read;
use crate::schema::cross_shard::Reattachment;
use crate::schema::history::JunctionChange;
use crate::schema::keys;
use crate::schema::payload::{Piece, SessionSlots};
use crate::schema::ranges::reserved_name;
use crate::schema::records::{Entry, LoggedChange, SessionSlotRow, decode, encode};
use crate::schema::reject::{StepResult, reject};
use crate::schema::steps::{Merge, Principal};
use crate::sessions::{evicted, merge_replies};
use crate::state::caller::Caller;
use crate::state::changelog::junction_log;
use crate::state::intents::ensure_attached;
use crate::state::leases::ranges;
use crate::state::resolve::{EntryLocation, StoredEntry};
use crate::state::snapshots::home;
use crate::state::write_batch::WriteBatch;
use crate::state::{changelog, entries, junctions, transactions};
use crate::transfer::export::{self, Cursor, TreeLimits};
use crate::transfer::staging;
use dfs_access::User;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, GroupId, TxnId};
use dfs_proto::{Effect, OpOutput};
use dfs_store::KeyspaceRead;
use std::collections::BTreeSet;

/// Returns the reattachment for which the child shard at `path` must be frozen.
///
/// # Errors
/// The reason why the parent's state does not allow the merge; `busy` while the child is not yet
/// reconciled.
pub fn plan(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<Reattachment> {
    let planned = WriteBatch::new(view)?.attempt(|batch| {
        let (.., shard) = resolve_junction(batch, path)?;
        if !junctions::is_child_reconciled(view, shard)? {
            return reject(Reason::Unreconciled);
        }
        Ok(Reattachment {
            shard,
            from: junctions::link_of(batch, shard)?,
            to: None,
            require_empty: false,
        })
    })?;
    planned.map_err(|rejection| rejection.reason.at(path))
}

fn resolve_junction(
    batch: &mut WriteBatch<'_>,
    path: &DfsPath,
) -> StepResult<(EntryLocation, StoredEntry, GroupId)> {
    ensure_attached(batch)?;
    let (location, found) = resolve_source(batch, path)?;
    match found.entry {
        Entry::Junction { shard, .. } => Ok((location, found, shard)),
        Entry::Dir { .. } | Entry::File { .. } => reject(Reason::NotShardRoot),
    }
}

/// Returns whether this shard has child shards that prevent its merge. Those that only wait to be
/// destroyed do not, nor do the ranges of a range.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn has_children(view: &dyn KeyspaceRead) -> Result<bool> {
    let to_destroy = read::shards_to_destroy(view)?.into_iter();
    let mut harmless = BTreeSet::from_iter(to_destroy.map(|(child, _)| child));
    if read::header(view)?.names.is_some() {
        harmless.extend(
            junctions::child_ranges(view)?
                .iter()
                .map(|(child, _)| *child),
        );
    }
    Ok((read::child_shards(view)?.iter()).any(|child| !harmless.contains(child)))
}

pub(super) fn ensure_frozen_by(view: &dyn KeyspaceRead, txn: TxnId) -> StepResult<()> {
    let intent = view.get(&keys::freeze_intent())?;
    if intent.map(|row| decode::<TxnId>(&row)).transpose()? == Some(txn) {
        Ok(())
    } else {
        reject(Reason::PreparationOutdated)
    }
}

/// Exports a piece of the tree of a shard that is frozen by `txn`. Rejects a shard that cannot be
/// merged.
pub(super) fn export_tree(
    view: &dyn KeyspaceRead,
    txn: TxnId,
    cursor: Cursor,
    names_max: u64,
    piece_bytes: usize,
) -> StepResult<(Piece, Option<Cursor>)> {
    ensure_frozen_by(view, txn)?;
    let header = read::header(view)?;
    if has_children(view)? {
        return reject(Reason::HasChildShards);
    } else if home::is_protected(view)? {
        return reject(Reason::HasSnapshots);
    } else if evicted::has_marks(view, header.time)? {
        return reject(Reason::HasEvictedSlots);
    } else if cursor == Cursor::default() && ranges::has_moved_out(view, header.time)? {
        return reject(Reason::HasMovedLocks);
    }
    let root = read::dir_record(view, header.root)?;
    // The root of a range of `/` has no name, and needs none.
    let name = root.name.or(header.names.map(|_| reserved_name()));
    let name = name.ok_or(Reason::IsRoot)?;
    let inode = header.root;
    let id = root.attrs.id;
    let limits = TreeLimits {
        names: names_max,
        piece_bytes,
        with_locks: true,
    };
    export::piece(view, name, &Entry::Dir { inode, id }, cursor, limits)
}

/// Returns those of a child's session slots that add something to the parent's.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn new_slots(view: &dyn KeyspaceRead, child: SessionSlots) -> Result<SessionSlots> {
    let mut slots = Vec::new();
    for (session, slot, row) in child.slots {
        let known = view.get(&keys::session_slot(session, slot))?;
        let known: Option<SessionSlotRow> = known.map(|row| decode(&row)).transpose()?;
        if known.is_none_or(|known| known.seq < row.seq || merge_replies(&known, &row).is_some()) {
            slots.push((session, slot, row));
        }
    }
    Ok(SessionSlots { slots, ..child })
}

/// Applies `Command::Merge`: the staged tree replaces the junction.
pub(crate) fn merge(batch: &mut WriteBatch<'_>, request: &Merge) -> StepResult<OpOutput> {
    let (location, found, shard) = resolve_junction(batch, &request.path)?;
    let merged = staging::take(batch, request.staging)?;
    if shard != request.child.shard || merged.id() != found.entry.id() {
        return reject(Reason::PreparationOutdated);
    }
    junctions::before_change(batch, &found.entry)?;
    transactions::commit(batch, &[request.child], None)?;
    let user = Principal::from(User {
        uid: request.user,
        ..User::default()
    });
    let caller = Caller::new(&user, request.wall).in_txn(request.child.txn);
    let last = request.last;
    let change = LoggedChange::Merged { shard, last };
    let stamp = changelog::record(batch, &caller, merged.id(), &location, change);
    let path = request.path.as_str();
    junction_log::record_child(batch, stamp.revision, shard, path, JunctionChange::Merged)?;
    boundary::before_merge(batch, location.quotas(), merged.inode(), Arriving::Dir)?;
    entries::set(batch, stamp, &location, Some(&found), Some(&merged))?;
    batch.put(keys::to_destroy(shard), encode(&batch.header().time));
    Ok(merged.output(Effect::Changed))
}
