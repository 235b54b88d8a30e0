//! Pure: removes and undeletes entries. A removal turns the entry into a deletion row, whatever is
//! below it. The records are purged once that row is due.

use crate::ops::access;
use crate::schema::history::{Moved, OtherEnd};
use crate::schema::records::{Entry, LoggedChange};
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::resolve::{EntryLocation, StoredEntry};
use crate::state::write_batch::WriteBatch;
use crate::state::{changelog, entries, junctions, resolve, trash};
use dfs_core::error::Reason;
use dfs_core::types::{DfsPath, Kind, Precondition};
use dfs_proto::{Effect, OpOutput, Removal};

/// Applies `Op::Remove`.
pub(crate) fn remove(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    what: Removal,
    precondition: Precondition,
    purge: bool,
) -> StepResult<OpOutput> {
    let location = access::locate(batch, caller, path)?.ok_or(Reason::IsRoot)?;
    let found = resolve::find(batch, location.parent, &location.name)?;
    if let Some(found) = &found {
        access::unlink(batch, caller, &location, &found.entry)?;
        if purge {
            access::purge(batch, caller, &location, &found.entry)?;
        }
    }
    let found = access::existing(caller, precondition, found)?;
    match (found.entry.kind(), what) {
        (Kind::Dir, Removal::File) => return reject(Reason::IsDir),
        (Kind::Dir, Removal::Tree) => {
            access::remove_tree(batch, caller, &found.entry)?;
            junctions::ensure_no_snapshots(batch, &found.entry)?;
            junctions::before_change(batch, &found.entry)?;
        }
        (Kind::Dir, _) => before_rmdir(batch, &found.entry)?,
        (kind, Removal::EmptyDir) => return reject(Reason::NotDir { kind }),
        _ => {}
    }
    let trash_ms = if purge {
        0
    } else {
        trash::keep_ms(batch, &location, &found.entry)?
    };
    discard(batch, caller, &location, found, trash_ms)
}

/// Moves an entry that may be removed to the trash.
pub(crate) fn discard(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    found: StoredEntry,
    trash_ms: u64,
) -> StepResult<OpOutput> {
    let id = found.entry.id();
    let stamp = changelog::record(batch, caller, id, location, LoggedChange::Removed);
    entries::set(batch, stamp, location, Some(&found), None)?;
    let output = access::output(caller, &found.entry, Effect::Removed { trash_ms });
    trash::discard(batch, location, found.entry, caller.user.uid, trash_ms)?;
    Ok(output)
}

/// Like [`junctions::before_change`], for an entry that may be removed only if nothing is below it.
pub(crate) fn before_rmdir(batch: &mut WriteBatch<'_>, entry: &Entry) -> StepResult<()> {
    junctions::before_change(batch, entry)?;
    match *entry {
        Entry::File { .. } => Ok(()),
        Entry::Junction { shard, .. } => {
            junctions::ensure_no_snapshots(batch, entry)?;
            junctions::require_empty(batch, shard)
        }
        Entry::Dir { inode, .. } => match batch.dir(inode)?.stats.entries {
            0 => Ok(()),
            entries => reject(Reason::NotEmpty { entries }),
        },
    }
}

/// Applies `Op::Undelete`.
pub(crate) fn undelete(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<OpOutput> {
    let location = access::target(batch, caller, path)?;
    let taken = resolve::find(batch, location.parent, &location.name)?;
    let taken = taken.as_ref().map(|found| &found.entry);
    access::precondition(caller, Precondition::Absent, taken)?;
    access::write_parent(caller, &location)?;
    let found = access::deletion_to_restore(batch, caller, &location)?;
    let entry = &found.row.entry;
    junctions::before_change(batch, entry)?;
    let created = LoggedChange::Created(entry.kind());
    let moved = Moved {
        kind: entry.kind(),
        other_kind: None,
        other_end: OtherEnd::Trash,
    };
    let stamp = changelog::record_move(batch, caller, entry.id(), &location, created, moved);
    trash::take(batch, &found)?;
    let entry = &entries::with_new_ctime(batch, stamp, entry)?;
    entries::set(batch, stamp, &location, None, Some(entry))?;
    Ok(access::output(caller, entry, Effect::Changed))
}
