//! Pure: writes and trims the changelog, which has one row per revision, for watchers.

pub(crate) mod junction_log;
pub(crate) mod objects;

use crate::schema::command::MaintenanceProgress;
use crate::schema::history::{ChangeDetails, Guard, LoggedObject, Moved};
use crate::schema::keys;
use crate::schema::records::{ChangeRow, LoggedChange, encode};
use crate::schema::reject::corrupt_record;
use crate::state::caller::Caller;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_access::{Ancestors, Permissions};
use dfs_core::codec;
use dfs_core::error::Result;
use dfs_core::types::{FileId, Revision, Timestamp};

/// A change that has its row in the changelog. The functions that change the tree require one, so
/// that no change can be hidden from watchers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    pub revision: Revision,
    pub wall: Timestamp,
}

/// Like [`record_object`], for a change that affects no key of S3.
pub(crate) fn record(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    id: FileId,
    location: &EntryLocation,
    change: LoggedChange,
) -> Stamp {
    record_object(batch, caller, id, location, change, LoggedObject::default())
}

/// Allocates the next revision and writes its row, for a change of the entry at a location.
pub(crate) fn record_object(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    id: FileId,
    location: &EntryLocation,
    change: LoggedChange,
    object: LoggedObject,
) -> Stamp {
    let guards = guards(location.ancestors());
    let moved = None;
    let details = ChangeDetails {
        guards,
        moved,
        object,
    };
    write(batch, caller, id, location.path(), change, details)
}

/// Like [`record`], for an entry that is renamed or undeleted.
pub(crate) fn record_move(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    id: FileId,
    location: &EntryLocation,
    change: LoggedChange,
    moved: Moved,
    object: LoggedObject,
) -> Stamp {
    let guards = guards(location.ancestors());
    let moved = Some(moved);
    let details = ChangeDetails {
        guards,
        moved,
        object,
    };
    write(batch, caller, id, location.path(), change, details)
}

/// Like [`record`], for the shard's root.
pub(crate) fn record_root(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    id: FileId,
    change: LoggedChange,
) -> Result<Stamp> {
    record_root_object(batch, caller, id, change, LoggedObject::default())
}

/// Like [`record_object`], for the shard's root.
pub(crate) fn record_root_object(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    id: FileId,
    change: LoggedChange,
    object: LoggedObject,
) -> Result<Stamp> {
    let root = resolve::root_dir(batch)?;
    let mut guards = guards(&root.ancestors);
    guards.retain(|guard| usize::from(guard.depth) < root.depth);
    let moved = None;
    let details = ChangeDetails {
        guards,
        moved,
        object,
    };
    Ok(write(batch, caller, id, String::new(), change, details))
}

/// Returns what a row stores of the ancestors of its path, from the top down.
pub(crate) fn guards(ancestors: &Ancestors) -> Vec<Guard> {
    let guard = |depth: usize, permissions, has_rules| Guard {
        depth: u16::try_from(depth).unwrap_or(u16::MAX),
        permissions,
        has_rules,
    };
    let restricted = ancestors.restricted.iter();
    let mut guards = Vec::from_iter(restricted.map(|(depth, it)| guard(*depth, it.clone(), false)));
    let buckets = ancestors.buckets.iter();
    for bucket in buckets.filter(|it| it.documents().decide_access()) {
        let open = Permissions {
            uid: bucket.owner,
            mode: 0o555,
            ..Permissions::default()
        };
        match guards.binary_search_by_key(&bucket.depth, |it| it.depth.into()) {
            Ok(at) => guards[at].has_rules = true,
            Err(at) => guards.insert(at, guard(bucket.depth, open, true)),
        }
    }
    guards
}

fn write(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    id: FileId,
    path: String,
    change: LoggedChange,
    details: ChangeDetails,
) -> Stamp {
    let wall = caller.wall;
    let header = batch.header_mut();
    let row = ChangeRow {
        time: header.time,
        wall,
        user: caller.user.author(),
        id,
        path,
        change,
        txn: caller.txn,
    };
    let row = encode(&(row, codec::FORMAT, details));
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
    junction_log::trim(batch)?;
    Ok(MaintenanceProgress {
        dropped,
        more: batch.header().changes_trimmed < upto,
    })
}

/// Returns the row after the trimmed ones, which must exist.
fn oldest_row(batch: &WriteBatch<'_>) -> Result<(Revision, Bytes)> {
    let trimmed = batch.header().changes_trimmed;
    let table = keys::table(keys::CHANGES);
    let from = keys::change(trimmed.next());
    if let Some(row) = batch.get(&from)? {
        return Ok((trimmed.next(), row));
    }
    if let Some((key, row)) = batch.collect(&table, &from, 1)?.pop()
        && ChangeRow::decode(&row)?.change == (LoggedChange::Recovered { after: trimmed })
        && let Some(revision) = keys::number_at(&key, 1)
    {
        return Ok((Revision(revision), row));
    }
    let why = format!("the change row of revision {} is missing", trimmed.next());
    Err(corrupt_record(why))
}
