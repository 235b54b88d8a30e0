//! Pure: splits a range of the names of the shard's root off into a shard of its own. As in the
//! [`split`](mod@split) of a directory, no tree record moves.
//!
//! 1. Only a counted range is split off, because `rmdir` and quotas rely on the totals. The leader
//!    counts in the background, between `Command::CountRange` and the split; see `write_batch::range_count`.
//! 2. A range lies within one interval that the shard owns, so ranges are nested or disjoint.
//! 3. A lock on all entries of the directory and a split exclude each other.
//! 4. The names of one file stay together.

use crate::quotas::boundary;
use crate::schema::cross_shard::Reattachment;
use crate::schema::keys;
use crate::schema::leases::{LeaseRow, Place};
use crate::schema::payload::SplitOff;
use crate::schema::ranges::{Anchor, CountedRange, Layout, reserved_name};
use crate::schema::records::{ChildShard, DirRecord, LoggedChange, encode};
use crate::schema::reject::{StepResult, WALK_MAX, reject, unreachable_dir};
use crate::schema::steps::Split;
use crate::sessions;
use crate::state::caller::Caller;
use crate::state::dir_delta::{DirDelta, attrs_hash};
use crate::state::intents::{ensure_attached, ensure_no_intent_below};
use crate::state::leases::{self, locks};
use crate::state::write_batch::WriteBatch;
use crate::state::{changelog, junctions, resolve};
use crate::txn::{range_rows, split};
use bytes::Bytes;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::SNAPSHOTS_NAME;
use dfs_core::types::{
    DfsPath, DirOrigin, DirVersion, Extensions, GroupId, Inode, Name, NameRange, RecursiveStats,
    Timestamp,
};
use dfs_proto::{Effect, OpOutput};
use dfs_store::KeyspaceRead;

/// Returns the names from `start` to the end of the interval that this shard owns.
///
/// # Errors
/// `redirect` if another shard owns the name; `exists` if a range starts there already.
pub fn names_from(view: &dyn KeyspaceRead, dir: &DfsPath, start: Name) -> Result<NameRange> {
    let found = WriteBatch::new(view)?.attempt(|batch| {
        range_rows::ensure_root(batch, dir)?;
        let interval = batch.layout()?.interval_at(start.as_bytes());
        let interval = interval.ok_or(Reason::WrongShard)?;
        let start = Some(start);
        if interval.start == start && batch.header().names.is_some() {
            return reject(Reason::AlreadyShardRoot);
        }
        Ok(NameRange { start, ..interval })
    })?;
    found.map_err(|why| why.reason.at(dir))
}

/// Returns the reattachments of the shards below a range that is to become the shard `new`.
///
/// # Errors
/// The rejection that the command itself would get.
pub fn plan(
    view: &dyn KeyspaceRead,
    dir: &DfsPath,
    names: &NameRange,
    new: GroupId,
) -> Result<Vec<Reattachment>> {
    let planned = WriteBatch::new(view)?.attempt(|batch| {
        let children = validate(batch, dir, names)?;
        Ok(split::handover(batch, &children, new)?)
    })?;
    planned.map_err(|why| why.reason.at(dir))
}

/// Applies `Command::CountRange`.
pub(crate) fn begin_count(batch: &mut WriteBatch<'_>, names: &NameRange) -> StepResult<OpOutput> {
    ensure_attached(batch)?;
    ensure_divisible(batch, names)?;
    batch.begin_range_count(names)?;
    Ok(resolve::root_entry(batch)?.output(Effect::Unchanged))
}

/// Counts a range, in any state after its `Command::CountRange`. Reads all its rows.
///
/// # Errors
/// `busy` if another count has replaced it; otherwise the rejection that the split would get now.
pub fn count(view: &dyn KeyspaceRead, dir: &DfsPath, names: NameRange) -> Result<CountedRange> {
    let counted = WriteBatch::new(view)?.attempt(|batch| {
        let count = batch.range_count()?.filter(|it| it.names == names);
        let count = count.ok_or(Reason::PreparationOutdated)?;
        let base = batch.count_range(&names)?.plus(count.changes.negated());
        let id = count.id;
        let counted = CountedRange { id, names, base };
        totals_now(batch, &counted).map(|_| counted)
    })?;
    counted.map_err(|why| why.reason.at(dir))
}

fn ensure_divisible(batch: &mut WriteBatch<'_>, names: &NameRange) -> StepResult<()> {
    let root = batch.header().root;
    let mut rest = batch.layout()?;
    let is_own = names.start.is_some() && rest.intervals().iter().any(|it| it.covers(names));
    let is_part = !rest.cut(names).is_empty() && !rest.segments.is_empty();
    if !is_own || !is_part {
        return reject(Reason::PreparationOutdated);
    }
    if locks::find(batch, root, None)?.is_some() {
        return reject(Reason::LockedBelow);
    }
    Ok(())
}

/// Checks that a range can become a shard, and returns the child shards below it.
fn validate(
    batch: &mut WriteBatch<'_>,
    dir: &DfsPath,
    names: &NameRange,
) -> StepResult<Vec<(GroupId, ChildShard)>> {
    ensure_attached(batch)?;
    let root = range_rows::ensure_root(batch, dir)?;
    ensure_divisible(batch, names)?;
    // Intents stay in this shard, and the first split changes the name of staged trees.
    ensure_no_intent_below(batch, root)?;
    let mut children = Vec::new();
    for (shard, child) in junctions::child_rows_below(batch, root)? {
        if is_in_range(batch, names, child.dir, &child.name)? {
            if !child.reconciled {
                return reject(Reason::Unreconciled);
            }
            children.push((shard, child));
        }
    }
    Ok(children)
}

/// Returns whether a name in one of the shard's directories leaves with a range.
fn is_in_range(
    batch: &mut WriteBatch<'_>,
    names: &NameRange,
    dir: Inode,
    name: &Name,
) -> Result<bool> {
    let mut at = dir;
    let mut top = Some(name.clone());
    for _ in 0..WALK_MAX {
        if at == batch.header().root {
            let leaves = |it: Name| it.as_str() != SNAPSHOTS_NAME && names.contains(it.as_bytes());
            return Ok(top.is_some_and(leaves));
        }
        let record = batch.dir(at)?;
        (at, top) = (record.parent, record.name.clone());
    }
    Err(unreachable_dir(dir))
}

/// Applies `Command::SplitRange`.
pub(crate) fn split(
    batch: &mut WriteBatch<'_>,
    request: &Split,
    counted: &CountedRange,
) -> StepResult<OpOutput> {
    let names = &counted.names;
    let shard = request.new.group;
    let root = resolve::root_entry(batch)?;
    let dir = root.inode();
    // The command is a duplicate.
    if junctions::child_row(batch, shard)?.is_some() {
        return Ok(root.output(Effect::Unchanged));
    }
    let children = validate(batch, &request.path, names)?;
    let mut totals = totals_now(batch, counted)?;
    let record_change = |batch: &mut WriteBatch<'_>, caller: &Caller<'_>| {
        let change = LoggedChange::RangeSplit(shard, names.clone());
        changelog::record_root(batch, caller, root.id(), change)
    };
    let prefix = names.prefix_in(request.path.as_str());
    let (_, mut records) = split::commit(batch, request, &prefix, children, record_change)?;

    let moved = leases_in(batch, names)?;
    let of_root = keys::rows_of(keys::LOCKS, dir);
    totals.stats.leases += moved.iter().filter(|it| it.0.starts_with(&of_root)).count() as u64;
    records.extend(leases::split_off(batch, moved, shard)?);

    let record = root_of_range(batch.dir(dir)?, dir, totals);
    let quotas = boundary::before_split(batch, dir, Some(record.usage()))?;
    records.extend(quotas.into_records(batch, |batch, dir| {
        is_in_range(batch, names, dir, &reserved_name())
    })?);

    sessions::trim_for_split(batch)?;
    let mut header = split::initial_header(batch, dir, &request.new);
    let anchor = Inode(header.ids.next);
    header.ids.next += 1;
    header.names = Some(names.clone());
    header.extensions.set(&Anchor(anchor));
    let mut layout = batch.layout()?;
    let segments = layout.cut(names);
    batch.set_layout(&layout);
    batch.put(
        Layout::key(anchor),
        encode(&Layout {
            dir,
            anchor,
            segments,
        }),
    );

    // The record is written in its stored form, because this shard's view passes it on unchanged.
    batch.set_dir(
        anchor,
        Some(DirRecord {
            parent: anchor,
            ..record
        }),
    )?;
    batch.apply_delta(dir, totals.negated())?;
    range_rows::attach(
        batch,
        shard,
        ChildShard::of_range(dir, names.clone(), false),
    )?;

    records.extend(split::initial_records(batch, &header)?);
    batch.split_off(SplitOff {
        group: shard,
        root: anchor,
        voters: request.new.voters.clone(),
        records,
    });
    Ok(root.output(Effect::Changed))
}

/// Returns the present totals of a range that was counted, apart from the locks on its names (rule 1).
fn totals_now(batch: &WriteBatch<'_>, counted: &CountedRange) -> StepResult<DirDelta> {
    let count = batch.range_count()?;
    let count = count.filter(|it| it.id == counted.id && it.names == counted.names);
    let totals = (counted.base).plus(count.ok_or(Reason::PreparationOutdated)?.changes);
    if totals.separated_links > 0 {
        return reject(Reason::SeparatesLinks);
    }
    Ok(totals.delta())
}

/// Returns the records of the leases that leave with a range.
fn leases_in(batch: &mut WriteBatch<'_>, names: &NameRange) -> Result<Vec<(Bytes, Bytes)>> {
    let mut moved = Vec::new();
    for (key, value) in leases::all_below(batch, batch.header().root)? {
        let (dir, name) = match LeaseRow::decode(&key, &value)? {
            LeaseRow::Lock(_) => {
                // A lock on all entries has no name, and stays with its directory.
                let name = keys::name_of(&key).unwrap_or_else(|_| reserved_name());
                (keys::inode_of(&key)?, name)
            }
            LeaseRow::File(file) => match file.place {
                Place::Here { dir, name } => (dir, name),
                Place::Renamed(_) | Place::Split(_) => continue,
            },
        };
        if is_in_range(batch, names, dir, &name)? {
            moved.push((key, value));
        }
    }
    Ok(moved)
}

/// Returns the root record of a new range. Its version and times count only the changes in the range,
/// and it is implicit so that it is no S3 key itself.
fn root_of_range(parent: &DirRecord, dir: Inode, totals: DirDelta) -> DirRecord {
    let mut record = DirRecord {
        origin: DirOrigin::Implicit,
        version: DirVersion(0),
        stats: RecursiveStats::default(),
        ..parent.clone()
    };
    record.attrs.mtime = Timestamp::default();
    record.attrs.ctime = Timestamp::default();
    record.attrs.xattrs = None;
    record.attrs.extensions = Extensions::default();
    record.set_inherited(parent.inherited());
    record.edit_subtree_fields(|it| it.trash_due = parent.subtree_fields().trash_due);
    record.checksum = attrs_hash(dir, &mut record);
    totals.add_to(&mut record);
    record
}
