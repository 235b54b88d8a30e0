//! Pure: attaches name ranges to the shard's root and detaches them. Keeps their rows, their count in
//! the root record and the layout in step.

use crate::schema::history::JunctionChange;
use crate::schema::keys;
use crate::schema::ranges::outside;
use crate::schema::records::{ChildShard, DirRecord, decode, encode};
use crate::schema::reject::{StepResult, reject};
use crate::schema::txn_record::Transaction;
use crate::state::changelog::{Stamp, junction_log};
use crate::state::dir_delta::DirDelta;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::Direction;
use crate::state::{entries, junctions};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, DirOrigin, GroupId, Inode, NameRange, TxnId};

/// Returns the shard's root if it is the directory at this path.
pub(super) fn ensure_root(batch: &mut WriteBatch<'_>, dir: &DfsPath) -> StepResult<Inode> {
    if dir.as_str().trim_end_matches('/') != &*batch.prefix()? {
        return reject(Reason::WrongShard);
    }
    Ok(batch.header().root)
}

/// Changes the root record, and raises its version and its validators.
pub(super) fn edit_root(
    batch: &mut WriteBatch<'_>,
    edit: impl FnOnce(&mut DirRecord),
) -> Result<()> {
    let root = batch.header().root;
    let mut record = batch.dir(root)?.clone();
    edit(&mut record);
    let stamp = Stamp {
        revision: batch.header().revision,
        wall: record.attrs.ctime,
    };
    entries::update_dir(batch, stamp, root, record)
}

/// Makes a range a child of this shard.
pub(super) fn attach(batch: &mut WriteBatch<'_>, shard: GroupId, row: ChildShard) -> Result<()> {
    batch.put(keys::child_shard(shard), encode(&row));
    batch.apply_delta(row.dir, DirDelta::of_ranges(1))?;
    edit_root(batch, |root| root.edit_division(|it| it.ranges += 1))
}

/// Takes one range out of the root's totals.
pub(super) fn subtract(batch: &mut WriteBatch<'_>) -> Result<()> {
    batch.apply_delta(batch.header().root, DirDelta::of_ranges(1).negated())?;
    edit_root(batch, |root| {
        root.edit_division(|it| it.ranges = it.ranges.saturating_sub(1))
    })
}

/// Makes the shard the owner of names for which it has no rows. They get a new inode: a replica of
/// their former owner may lag or await its removal, and so still have rows under the old one.
pub(super) fn take_names(batch: &mut WriteBatch<'_>, intervals: Vec<NameRange>) -> StepResult<()> {
    let inode = batch.next_inode()?;
    Ok(store_names_under(batch, intervals, inode)?)
}

/// Makes the shard the owner of names whose rows are under an inode of its own.
pub(super) fn store_names_under(
    batch: &mut WriteBatch<'_>,
    intervals: Vec<NameRange>,
    inode: Inode,
) -> Result<()> {
    let mut layout = batch.layout()?;
    for names in intervals {
        layout.cut(&names);
        layout.add(names, inode);
    }
    batch.set_layout(&layout);
    Ok(())
}

/// Turns a range into the shard of an entire directory. A recovery does so if its parent has lost it.
pub(super) fn become_directory(batch: &mut WriteBatch<'_>) -> StepResult<()> {
    let Some(names) = batch.header_mut().names.take() else {
        return Ok(());
    };
    batch.count_root(Direction::In)?;
    edit_root(batch, |root| root.origin = DirOrigin::Plain)?;
    take_names(batch, outside(&names))
}

/// Marks the ranges of a purged directory for destruction. Their rows still lead to their snapshots.
pub(super) fn purge(batch: &mut WriteBatch<'_>) -> Result<()> {
    for (shard, _) in junctions::child_ranges(batch)? {
        if batch.get(&keys::to_destroy(shard))?.is_none() {
            batch.put(keys::to_destroy(shard), encode(&batch.header().time));
            subtract(batch)?;
        }
    }
    Ok(())
}

/// Notes that the shard is frozen for its merge. It reserves an id for each child range now, because
/// [`finish_merge`] must not fail.
pub(super) fn begin_merge(batch: &mut WriteBatch<'_>) -> StepResult<()> {
    let mut ids = Vec::new();
    for _ in junctions::child_ranges(batch)? {
        ids.push(TxnId(batch.next_id()?));
    }
    batch.put(keys::table(keys::MERGING_RANGE), encode(&ids));
    Ok(())
}

/// Ends any freeze. If that has merged this range, its children now belong to its parent.
pub(super) fn finish_merge(batch: &mut WriteBatch<'_>, is_committed: bool) -> Result<()> {
    let key = keys::table(keys::MERGING_RANGE);
    if batch.header().names.is_none() {
        return Ok(());
    }
    let Some(ids) = batch.get(&key)? else {
        return Ok(());
    };
    batch.delete(key);
    if !is_committed {
        return Ok(());
    }
    let at = batch.header().time;
    let revision = batch.header().revision;
    let children = junctions::child_ranges(batch)?.into_iter();
    for ((shard, names), id) in children.zip(decode::<Vec<TxnId>>(&ids)?) {
        batch.delete(keys::child_shard(shard));
        subtract(batch)?;
        // A scan over all shards may have passed the parent already.
        batch.put(
            keys::transaction(id),
            encode(&Transaction::JunctionExported { shard, at }),
        );
        let prefix = names.prefix_in(&batch.prefix()?);
        junction_log::record_child(batch, revision, shard, &prefix, JunctionChange::HandedOver)?;
    }
    Ok(())
}
