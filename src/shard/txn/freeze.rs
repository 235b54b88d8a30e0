//! Pure: freezes a shard while its parent link changes: when an ancestor is renamed, removed or
//! undeleted, gets another owner, mode or policy, or becomes a shard.
//!
//! All requests to a frozen shard wait, and it accepts no split and no import. After the decision
//! it resumes under its new link, or under the old one.
//!
//! 1. Requests name paths, and a shard rejects paths outside its own. So the old path stops working
//!    at the commit on every route, and the new one is not visible earlier.
//! 2. A shard is frozen for one change at a time, and only if it is attached where the coordinator
//!    expects. While it is frozen, neither its contents nor its link change, so the links of its
//!    own children, which are frozen next, can be computed from them.
//! 3. A shard with prepared operations is not frozen, so it cannot end up attached below itself. A
//!    shard is not removed while a participant may still ask it for a decision.
//! 4. A shard in which a lock is held, or that has a locked version, keeps its path.
//! 5. A shard whose root has snapshots or schedules is neither removed nor merged.
//!
//! # Removed shards
//! A shard that was removed with an ancestor directory has no path and serves no requests until it
//! is undeleted. When the deletion is purged, its junction becomes a row in the table of shards
//! to destroy. The leader of the shard with that row then has the root group destroy it.

use crate::delegations;
use crate::ops::path_limits::ensure_dir_fits;
use crate::schema::cross_shard::{Participant, Reattachment};
use crate::schema::history::OwnJunction;
use crate::schema::keys;
use crate::schema::records::{DirRecord, LoggedChange, ParentLink, encode};
use crate::schema::reject::{StepResult, reject};
use crate::schema::steps::{AccessKind, Freeze, FreezePurpose, Principal, TxnOutput};
use crate::schema::txn_record::{Frozen, Transaction};
use crate::state::caller::Caller;
use crate::state::changelog::{self, junction_log};
use crate::state::dir_delta::DirDelta;
use crate::state::intents::{AttachState, REMOVED_TXN, attach_state, ensure_no_intent_below};
use crate::state::junctions::{add_former_child, attached_children, children_under};
use crate::state::leases::locks;
use crate::state::snapshots::home;
use crate::state::transactions::commits;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::Direction;
use crate::txn::range_rows;
use crate::versioning::{object_lock, tree};
use dfs_access::User;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DirOrigin, GroupId, Timestamp, TxnId};

/// Applies `TxnStep::Freeze`.
pub(super) fn freeze(
    batch: &mut WriteBatch<'_>,
    request: &Freeze,
    wall: Timestamp,
) -> StepResult<TxnOutput> {
    let reattachment = &request.reattachment;
    let link = match attach_state(batch)? {
        AttachState::Frozen => return reject(Reason::ShardFrozen),
        AttachState::Attached => batch.parent_link()?,
        AttachState::Detached => None,
    };
    if link.as_ref().map(place) != reattachment.from.as_ref().map(place) {
        return reject(Reason::PreparationOutdated);
    }
    let root = batch.header().root;
    let paths = [&link, &reattachment.to].map(|link| link.as_ref().map(ParentLink::prefix));
    let loses_path =
        link.is_some() && paths[0] != paths[1] && request.purpose == FreezePurpose::Reattach;
    if loses_path {
        locks::ensure_none_below(batch, root)?;
    }
    if reattachment.require_empty {
        delegations::ensure_shard_free(batch, AccessKind::Read)?;
    }
    let entries = batch.dir(root)?.shown_stats().entries;
    if reattachment.require_empty && (entries > 0 || tree::stats(batch, root)?.markers > 0) {
        return reject(Reason::NotEmpty { entries });
    }
    if loses_path {
        object_lock::ensure_none_below(batch, wall, root)?;
    }
    tree::ensure_can_inherit(batch, reattachment)?;
    if reattachment.to.is_none() && home::is_protected(batch)? {
        return reject(Reason::HasSnapshots);
    }
    ensure_no_intent_below(batch, root)?;
    if reattachment.to.is_none() && !commits(batch)?.is_empty() {
        return reject(Reason::TxnInDoubt);
    }
    // A removed shard still has its last link.
    if let (Some(from), Some(to)) = (batch.parent_link()?, &reattachment.to) {
        ensure_dir_fits(batch, root, &from.prefix(), &to.prefix())?;
    }
    // A shard that only gets another parent shard looks the same to its clients.
    if link.as_ref().map(|it| &it.dirs) != reattachment.to.as_ref().map(|it| &it.dirs) {
        delegations::ensure_shard_free(batch, AccessKind::Change)?;
    }
    let children = children_under(batch, root)?;
    let txn = TxnId(batch.next_id()?);
    batch.put_intent(keys::freeze_intent(), encode(&txn));
    let frozen = Transaction::Frozen(Frozen {
        coordinator: request.coordinator,
        user: request.user,
        to: reattachment.to.clone(),
        was_removed: link.is_none(),
    });
    batch.put(keys::transaction(txn), encode(&frozen));
    let shard = batch.header().group;
    let fence = batch.header().fence;
    let participant = Participant { shard, txn, fence };
    Ok(TxnOutput::Frozen {
        participant,
        children,
    })
}

/// Returns the parent shard and the path that a link names.
fn place(link: &ParentLink) -> (GroupId, String) {
    (link.parent, link.prefix())
}

/// Unfreezes the shard and, on commit, records its new link or its removal. `commit_id` is for the
/// change row.
pub(super) fn finish(
    batch: &mut WriteBatch<'_>,
    frozen: Frozen,
    commit_id: Option<TxnId>,
    wall: Timestamp,
) -> Result<()> {
    let is_removed = match commit_id {
        Some(_) => frozen.to.is_none(),
        None => frozen.was_removed,
    };
    if is_removed {
        batch.put_intent(keys::freeze_intent(), encode(&REMOVED_TXN))
    } else {
        batch.delete(keys::freeze_intent())
    }
    batch.set_reattached();
    let Some(txn) = commit_id else {
        return range_rows::finish_merge(batch, false);
    };
    for child in attached_children(batch)? {
        add_former_child(batch, &child)?;
    }
    let root = batch.header().root;
    let record = batch.dir(root)?.clone();
    let user = Principal::from(User {
        uid: frozen.user,
        ..User::default()
    });
    let caller = Caller::new(&user, wall).in_txn(txn);
    changelog::record_root(batch, &caller, record.attrs.id, LoggedChange::Reattached)?;
    let from = batch.parent_link()?.filter(|_| !frozen.was_removed);
    if from.as_ref().map(ParentLink::prefix) != frozen.to.as_ref().map(ParentLink::prefix) {
        let from = from.as_ref().map(place);
        let moved = OwnJunction::Moved {
            txn,
            from,
            is_removed,
        };
        junction_log::record_own(batch, &moved);
    }
    if let Some(mut to) = frozen.to {
        let of_range = to.take_range_step();
        let name = to.dirs.last().map(|step| step.name.clone());
        let reattachment = Reattachment {
            shard: batch.header().group,
            from,
            to: Some(to.clone()),
            require_empty: false,
        };
        // As in `entries::keep_renamed`.
        let origin = match record.origin {
            DirOrigin::Implicit if reattachment.unlinks_root() && of_range.is_none() => {
                DirOrigin::Plain
            }
            origin => origin,
        };
        let mut record = DirRecord {
            name,
            origin,
            ..record
        };
        if let Some(inherited) = of_range {
            record.set_inherited(inherited);
        }
        // As in `entries::with_new_ctime`. The shard cannot tell whether its root was undeleted or
        // an ancestor, and a needless ctime is the harmless error.
        if frozen.was_removed || reattachment.unlinks_root() {
            record.attrs.ctime = wall;
        }
        batch.count_root(Direction::Out)?;
        let hash = batch.set_dir(root, Some(record))?;
        batch.count_root(Direction::In)?;
        batch.apply_delta(root, DirDelta::checksum(hash))?;
        batch.put(keys::parent_link(), encode(&to));
    }
    range_rows::finish_merge(batch, true)
}
