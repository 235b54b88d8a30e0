//! Pure: merges a name range into its parent shard, whose leader coordinates.
//!
//! 1. `TxnStep::Freeze` to the range, which verifies that it holds nothing that cannot be copied.
//! 2. `TxnStep::Freeze` to the ranges that were split off it. They become children of the parent.
//! 3. `TxnStep::Stage` and `TxnStep::AdoptSlots` to the parent, as in the [`merge`](super::merge) of a
//!    directory.
//! 4. `Command::MergeRange` is the commit point. No row moves: the staged directory's inode becomes the one
//!    under which the layout stores the names. The range is then destroyed like any removed shard.
//!
//! A range with locks on paths or snapshot rows is not merged. Those are keyed by the directory's own inode.

use crate::quotas::boundary::{self, Arriving};
use crate::schema::command::Principal;
use crate::schema::cross_shard::Reattachment;
use crate::schema::history::JunctionChange;
use crate::schema::keys;
use crate::schema::leases::Place;
use crate::schema::ranges::{Layout, key_bounds};
use crate::schema::records::{ChildShard, Entry, FormerChild, LoggedChange, encode};
use crate::schema::reject::{StepResult, reject};
use crate::schema::steps::{Freeze, MergeRange, TxnOutput};
use crate::sessions::evicted;
use crate::state::caller::Caller;
use crate::state::changelog::{self, junction_log};
use crate::state::dir_delta::{DirDelta, attrs_hash};
use crate::state::intents::ensure_attached;
use crate::state::leases::{self, ranges};
use crate::state::subtree::DirRow;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::range_count::row_delta;
use crate::state::write_batch::usage::Direction;
use crate::state::{junctions, resolve, transactions};
use crate::transfer::staging;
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
pub fn plan(view: &dyn KeyspaceRead, shard: GroupId, require_empty: bool) -> Result<Reattachment> {
    let planned = WriteBatch::new(view)?.attempt(|batch| {
        child_range(batch, shard)?;
        Ok(Reattachment {
            shard,
            from: junctions::link_of(batch, shard)?,
            to: None,
            require_empty,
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

/// Returns whether this range holds nothing that would prevent its merge, if it is small enough.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn is_mergeable(view: &dyn KeyspaceRead) -> Result<bool> {
    Ok(WriteBatch::new(view)?.attempt(ensure_mergeable)?.is_ok())
}

fn ensure_mergeable(batch: &mut WriteBatch<'_>) -> StepResult<()> {
    let header = batch.header().clone();
    let stats = batch.dir(header.root)?.stats;
    let has_snapshot_rows = header.snapshot_summary().newest > 0;
    if stats.uploads > 0 {
        reject(Reason::HasUploads)
    } else if stats.leases > 0 || has_snapshot_rows {
        reject(Reason::RangeInUse)
    } else if evicted::has_marks(batch, header.time)? {
        reject(Reason::HasEvictedSlots)
    } else if ranges::has_moved_out(batch, header.time)? {
        reject(Reason::HasMovedLocks)
    } else if !junctions::all_children_reconciled(batch)? {
        reject(Reason::Unreconciled)
    } else {
        Ok(())
    }
}

/// Applies `TxnStep::Freeze` to a range that is being merged.
pub(super) fn freeze(
    batch: &mut WriteBatch<'_>,
    request: &Freeze,
    wall: Timestamp,
) -> StepResult<TxnOutput> {
    ensure_mergeable(batch)?;
    range_rows::begin_merge(batch)?;
    freeze::freeze(batch, request, wall)
}

/// Applies `Command::MergeRange`.
pub(crate) fn merge(batch: &mut WriteBatch<'_>, request: &MergeRange) -> StepResult<OpOutput> {
    let range = request.frozen.first().ok_or(Reason::PreparationOutdated)?;
    let shard = range.shard;
    let (names, row) = child_range(batch, shard)?;
    let staged = staging::take(batch, request.staging)?;
    transactions::commit(batch, &request.frozen, None)?;
    let root = resolve::root_entry(batch)?;
    if staged.id() != root.id() {
        return reject(Reason::PreparationOutdated);
    }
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
    adopt_rows(batch, &staged, &taken)?;
    range_rows::store_names_under(batch, taken.intervals(), staged.inode())?;
    if batch.layout()?.segments.len() > SEGMENTS_MAX {
        return reject(Reason::RangeInUse);
    }
    range_rows::edit_root(batch, |root| root.add_changes_of(&request.range.root))?;
    range_rows::subtract(batch)?;
    Ok(root.output(Effect::Changed))
}

/// Adds the rows of a staged directory to the root's totals, and drops its record. They must have
/// names in `taken`.
fn adopt_rows(batch: &mut WriteBatch<'_>, staged: &Entry, taken: &Layout) -> StepResult<()> {
    let root = batch.header().root;
    let dir = staged.inode();
    let record = batch.dir(dir)?.clone();
    if record.stats.leases > 0 || record.attrs.xattrs.is_some() {
        return reject(Reason::RangeInUse);
    }
    let live = resolve::live_dir(batch, root)?.ok_or(Reason::PreparationOutdated)?;
    boundary::before_merge(batch, &live.quotas, dir, Arriving::Range)?;
    batch.count_below(Some(staged), Direction::In)?;
    let shown_head = |table| keys::rows_of(table, root);
    let mut totals = DirDelta::default();
    for table in [keys::ENTRIES, keys::DELETED] {
        let head = keys::rows_of(table, dir);
        for (key, value) in batch.collect(&head, &head, usize::MAX)? {
            let name = keys::name_of(&key)?;
            if taken.interval_at(name.as_bytes()).is_none() {
                return reject(Reason::PreparationOutdated);
            }
            if let Some(entry) = DirRow::decode(&key, &value)?.entry() {
                show_in_root(batch, entry)?;
            }
            let shown = [&shown_head(table), &key[head.len()..]].concat();
            totals = totals.plus(row_delta(&shown, &value, &|it| batch.peek_dir(it))?.0);
        }
    }
    totals.newest = record.newest;
    batch.apply_delta(root, totals)?;
    batch.raise_reach(root, record.reach)?;
    batch.raise_trash_due(root, record.subtree_fields().trash_due)?;
    batch.set_dir(dir, None)?;
    Ok(())
}

/// Adapts the records that name the directory of an adopted entry, which is now shown as the root.
fn show_in_root(batch: &mut WriteBatch<'_>, entry: &Entry) -> Result<()> {
    let root = batch.header().root;
    if let Entry::Dir { inode, .. } = *entry {
        // Its stored parent stays, but checksums cover the records as they are shown.
        let mut record = batch.dir(inode)?.clone();
        let stored = attrs_hash(inode, &mut record);
        record.parent = root;
        let change = attrs_hash(inode, &mut record).wrapping_sub(stored);
        batch.apply_delta(inode, DirDelta::checksum(change))?;
    } else if let Some(mut locked) = ranges::find(batch, entry)?
        && let Place::Here { dir, .. } = &mut locked.place
    {
        *dir = root;
        leases::set(batch, ranges::key_of(entry), Some(encode(&locked)), None)?;
    }
    Ok(())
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
