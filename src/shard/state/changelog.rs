//! Pure: writes and trims the changelog, which has one row per revision, for watchers.

use crate::schema::command::MaintenanceProgress;
use crate::schema::keys;
use crate::schema::records::{Change, ChangeRow, decode, encode};
use crate::schema::reject::corrupt_record;
use crate::state::caller::Caller;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{FileId, Revision, Timestamp};

/// A change that has its row in the changelog. The functions that change the tree require one, so
/// that no change can be hidden from watchers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    pub revision: Revision,
    pub wall: Timestamp,
}

/// Allocates the next revision and writes its row. `path` is that of the entry below the shard's
/// root, as [`EntryLocation::path`](crate::state::resolve::EntryLocation::path) returns it.
pub(crate) fn record(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    id: FileId,
    path: String,
    change: Change,
) -> Stamp {
    let wall = caller.wall;
    let header = batch.header_mut();
    let row = encode(&ChangeRow {
        time: header.time,
        wall,
        user: caller.user.uid,
        id,
        path,
        change,
        txn: caller.txn,
    });
    let revision = header.revision.next();
    header.revision = revision;
    header.changes_bytes = header.changes_bytes.wrapping_add(row.len() as u64);
    batch.put(keys::change(revision), row);
    Stamp { revision, wall }
}

/// Applies `MaintenanceTask::TrimChanges`: drops at most `rows` of the oldest change rows, up to
/// revision `upto`.
pub(crate) fn trim(
    batch: &mut WriteBatch<'_>,
    upto: Revision,
    rows: u32,
) -> Result<MaintenanceProgress> {
    let upto = upto.min(batch.header().revision);
    let mut dropped = 0;
    while dropped < u64::from(rows) && batch.header().changes_trimmed < upto {
        let (revision, row) = oldest_row(batch)?;
        batch.delete(keys::change(revision));
        let header = batch.header_mut();
        header.changes_bytes = header.changes_bytes.wrapping_sub(row.len() as u64);
        header.changes_trimmed = revision;
        dropped += 1;
    }
    Ok(MaintenanceProgress {
        dropped,
        more: batch.header().changes_trimmed < upto,
    })
}

/// Returns the row after the trimmed ones, which must exist.
fn oldest_row(batch: &WriteBatch<'_>) -> Result<(Revision, Bytes)> {
    let trimmed = batch.header().changes_trimmed;
    let (table, from) = (keys::table(keys::CHANGES), keys::change(trimmed.next()));
    if let Some(row) = batch.get(&from)? {
        return Ok((trimmed.next(), row));
    }
    if let Some((key, row)) = batch.collect(&table, &from, 1)?.pop()
        && decode::<ChangeRow>(&row)?.change == (Change::Recovered { after: trimmed })
        && let Some(revision) = keys::number_at(&key, 1)
    {
        return Ok((Revision(revision), row));
    }
    let why = format!("the change row of revision {} is missing", trimmed.next());
    Err(corrupt_record(why))
}
