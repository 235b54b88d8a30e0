//! Pure: a shard's snapshot rows, their index by age, and their summary in the header.
//!
//! All functions fail only with `corrupt`, for a corrupt record.

use crate::schema::keys;
use crate::schema::records::{decode, encode};
use crate::schema::snapshots::SnapshotRow;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{ShardTime, SnapshotId};
use dfs_store::KeyspaceRead;

/// Returns the shard's row of a snapshot.
pub fn find(view: &dyn KeyspaceRead, id: SnapshotId) -> Result<Option<SnapshotRow>> {
    let row = view.get(&keys::snapshot(id))?;
    row.map(|row| decode(&row)).transpose()
}

/// Returns all rows of the shard, in the order of their ids.
pub fn rows(view: &dyn KeyspaceRead) -> Result<Vec<SnapshotRow>> {
    let table = keys::table(keys::SNAPSHOTS);
    let mut rows = Vec::new();
    view.scan(&table, keys::after(&table).as_deref(), &mut |_, row| {
        rows.push(decode(row)?);
        Ok(true)
    })?;
    Ok(rows)
}

/// Adds the newest row. The snapshot shows the tree as it is now.
///
/// No visible entry may have changed since the row's time and sequence number were taken. The shard
/// must have no prepared operation, because its replay uses earlier ids and an earlier time.
pub fn insert(batch: &mut WriteBatch<'_>, row: &SnapshotRow) {
    let mut summary = batch.header().snapshot_summary();
    summary.newest = summary.newest.max(row.sequence);
    batch.header_mut().extensions.set(&summary);
    batch.put(keys::snapshot(row.id), encode(row));
    batch.put(keys::snapshot_by_age(row.time, row.sequence), Bytes::new());
}

/// Removes a stored row. Maintenance then frees what only that snapshot needed.
pub fn remove(batch: &mut WriteBatch<'_>, row: &SnapshotRow) -> Result<()> {
    batch.delete(keys::snapshot(row.id));
    batch.delete(keys::snapshot_by_age(row.time, row.sequence));
    let mut summary = batch.header().snapshot_summary();
    summary.newest = newest_until(batch, ShardTime(u64::MAX))?;
    summary.removals += 1;
    batch.header_mut().extensions.set(&summary);
    Ok(())
}

/// Returns the highest sequence number of the snapshots taken at or before `time`; 0 if there is
/// none. The bound is inclusive, because several log entries can have the same shard time.
pub(crate) fn newest_until(view: &dyn KeyspaceRead, time: ShardTime) -> Result<u64> {
    let from = keys::snapshot_by_age(time, u64::MAX);
    let end = keys::after(&[keys::SNAPSHOTS_BY_AGE]);
    let mut newest = 0;
    view.scan(&from, end.as_deref(), &mut |key, _| {
        newest = !keys::split_last_number(key)?.1;
        Ok(false)
    })?;
    Ok(newest)
}

/// Returns the sequence numbers of all rows, highest first.
pub(crate) fn sequences(view: &dyn KeyspaceRead) -> Result<Vec<u64>> {
    let table = keys::table(keys::SNAPSHOTS_BY_AGE);
    let mut sequences = Vec::new();
    view.scan(&table, keys::after(&table).as_deref(), &mut |key, _| {
        sequences.push(!keys::split_last_number(key)?.1);
        Ok(true)
    })?;
    Ok(sequences)
}
