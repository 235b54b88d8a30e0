//! Pure: merges an empty name range into its parent shard, whose leader coordinates.
//!
//! 1. `TxnStep::Freeze` to the range, which verifies that it holds nothing.
//! 2. `TxnStep::Freeze` to the ranges that were split off it. They become children of the parent.
//! 3. `TxnStep::AdoptSlots` to the parent, as in the [`merge`](super::merge) of a directory.
//! 4. `Command::MergeRange` is the commit point. The range is then destroyed like any removed shard.
//!
//! A range with trash or snapshot rows is not merged, because nothing is copied.

use crate::schema::command::Principal;
use crate::schema::cross_shard::Reattachment;
use crate::schema::history::JunctionChange;
use crate::schema::keys;
use crate::schema::ranges::{Layout, key_bounds};
use crate::schema::records::{ChildShard, Deleted, FormerChild, LoggedChange, decode, encode};
use crate::schema::reject::{StepResult, reject};
use crate::schema::steps::{Freeze, MergeRange, TxnOutput};
use crate::sessions::evicted;
use crate::state::caller::Caller;
use crate::state::changelog::{self, junction_log};
use crate::state::intents::ensure_attached;
use crate::state::leases::ranges::has_moved_out;
use crate::state::write_batch::WriteBatch;
use crate::state::{junctions, resolve, transactions};
use crate::txn::{freeze, range_rows};
use crate::view::NAMED_TABLES;
use dfs_access::User;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{GroupId, NameRange, Timestamp};
use dfs_proto::{Effect, OpOutput};
use dfs_store::KeyspaceRead;

/// No merge leaves a shard with more segments, because each read view decodes them all.
const SEGMENTS_MAX: usize = 256;

/// Returns the reattachment for which a child range must be frozen.
///
/// # Errors
/// `busy` if it is not a child of this shard, or is not reconciled yet.
pub fn plan(view: &dyn KeyspaceRead, shard: GroupId) -> Result<Reattachment> {
    let planned = WriteBatch::new(view)?.attempt(|batch| {
        child_range(batch, shard)?;
        Ok(Reattachment {
            shard,
            from: junctions::link_of(batch, shard)?,
            to: None,
            require_empty: true,
        })
    })?;
    planned.map_err(|why| why.reason.into())
}

/// Returns the names of a child range, and its row without them.
fn child_range(batch: &WriteBatch<'_>, shard: GroupId) -> StepResult<(NameRange, ChildShard)> {
    ensure_attached(batch)?;
    let mut row = junctions::child_row(batch, shard)?.ok_or(Reason::PreparationOutdated)?;
    let names = row.names.take().ok_or(Reason::PreparationOutdated)?;
    if !row.reconciled {
        return reject(Reason::Unreconciled);
    }
    Ok((names, row))
}

/// Returns whether this range holds nothing that would prevent its merge.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn is_unused(view: &dyn KeyspaceRead) -> Result<bool> {
    Ok(WriteBatch::new(view)?.attempt(ensure_unused)?.is_ok())
}

fn ensure_unused(batch: &mut WriteBatch<'_>) -> StepResult<()> {
    let header = batch.header().clone();
    let stats = batch.dir(header.root)?.shown_stats();
    let entries = stats.entries;
    let has_snapshot_rows = header.snapshot_summary().newest > 0;
    if entries > 0 {
        reject(Reason::NotEmpty { entries })
    } else if stats.uploads > 0 {
        reject(Reason::HasUploads)
    } else if stats.leases > 0 || has_snapshot_rows || has_trash(batch)? {
        reject(Reason::RangeInUse)
    } else if evicted::has_marks(batch, header.time)? {
        reject(Reason::HasEvictedSlots)
    } else if has_moved_out(batch, header.time)? {
        reject(Reason::HasMovedLocks)
    } else if !junctions::all_children_reconciled(batch)? {
        reject(Reason::Unreconciled)
    } else {
        Ok(())
    }
}

/// Ignores hidden rows. They expire before a removed shard is destroyed, or are of no use.
fn has_trash(batch: &WriteBatch<'_>) -> Result<bool> {
    let rows = keys::rows_of(keys::DELETED, batch.header().root);
    let mut found = false;
    batch.scan(&rows, keys::after(&rows).as_deref(), &mut |_, row| {
        found = !decode::<Deleted>(row)?.is_hidden();
        Ok(!found)
    })?;
    Ok(found)
}

/// Applies `TxnStep::Freeze` to a range that is being merged.
pub(super) fn freeze(
    batch: &mut WriteBatch<'_>,
    request: &Freeze,
    wall: Timestamp,
) -> StepResult<TxnOutput> {
    ensure_unused(batch)?;
    range_rows::begin_merge(batch)?;
    freeze::freeze(batch, request, wall)
}

/// Applies `Command::MergeRange`.
pub(crate) fn merge(batch: &mut WriteBatch<'_>, request: &MergeRange) -> StepResult<OpOutput> {
    let range = request.frozen.first().ok_or(Reason::PreparationOutdated)?;
    let shard = range.shard;
    let (names, row) = child_range(batch, shard)?;
    transactions::commit(batch, &request.frozen, None)?;
    let root = resolve::root_entry(batch)?;
    let user = Principal::from(User {
        uid: request.user,
        ..User::default()
    });
    let caller = Caller::new(&user, request.wall).in_txn(range.txn);
    let change = LoggedChange::RangeMerged {
        shard,
        last: request.range.revision,
        names: names.clone(),
    };
    let revision = changelog::record_root(batch, &caller, root.id(), change)?.revision;
    let dir = batch.prefix()?;
    let prefix = names.prefix_in(&dir);
    junction_log::record_child(batch, revision, shard, &prefix, JunctionChange::Merged)?;
    let until = batch.header().time;
    junctions::add_former_child(
        batch,
        &FormerChild {
            shard,
            prefix,
            until,
        },
    )?;
    batch.put(keys::child_shard(shard), encode(&row));
    batch.put(keys::to_destroy(shard), encode(&until));

    // The shard's empty segments get the new inode too, or each merge would leave one more.
    let mut taken = empty_segments(batch)?;
    taken.add(names, row.dir);
    for (child, names) in &request.range.children {
        taken.cut(names);
        range_rows::attach(
            batch,
            *child,
            ChildShard::of_range(row.dir, names.clone(), true),
        )?;
        let prefix = names.prefix_in(&dir);
        junction_log::record_child(batch, revision, *child, &prefix, JunctionChange::Attached)?;
    }
    range_rows::take_names(batch, taken.intervals())?;
    if batch.layout()?.segments.len() > SEGMENTS_MAX {
        return reject(Reason::RangeInUse);
    }
    range_rows::edit_root(batch, |root| root.add_changes_of(&request.range.root))?;
    range_rows::subtract(batch)?;
    Ok(root.output(Effect::Changed))
}

/// Returns the shard's layout without the segments that have rows.
fn empty_segments(batch: &WriteBatch<'_>) -> Result<Layout> {
    let mut layout = batch.layout()?;
    for segment in std::mem::take(&mut layout.segments) {
        let mut is_empty = true;
        for table in NAMED_TABLES {
            let (from, to) = key_bounds(table, layout.dir, &segment.names);
            batch.scan(&from, to.as_deref(), &mut |_, _| {
                is_empty = false;
                Ok(false)
            })?;
        }
        layout.segments.extend(is_empty.then_some(segment));
    }
    Ok(layout)
}
