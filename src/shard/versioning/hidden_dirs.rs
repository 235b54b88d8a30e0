//! Pure: hides a removed directory that holds history, resolves paths through it, and brings it back.
//!
//! 1. A name has a directory or a hidden directory, never both. A file may have the name of either kind
//!    of [marker row](crate::schema::versioning).
//! 2. A hidden directory is inside a versioned tree, and has neither entries nor settings.
//! 3. The erasure of the last version below it moves it to the trash.

use crate::schema::records::{Deleted, DirRecord, Entry, LoggedChange};
use crate::schema::reject::{OpError, StepResult, corrupt_record, reject};
use crate::schema::snapshots::RecordedCopies;
use crate::schema::versioning::NEVER;
use crate::state::caller::Caller;
use crate::state::dir_delta::DirDelta;
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::trash::{self, StoredDeletion};
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::{Direction, Scope};
use crate::state::{changelog, entries, permission};
use crate::versioning::markers;
use dfs_access::{Action, Details, DirSettings, Subject};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{Ceilings, DfsPath, DirOrigin};

/// Returns whether an entry is a directory with delete markers below it, in this shard.
pub(crate) fn holds_history(batch: &mut WriteBatch<'_>, entry: &Entry) -> Result<bool> {
    match *entry {
        Entry::Dir { inode, .. } => {
            batch.uncharged(|batch| Ok(batch.dir(inode)?.version_stats().markers > 0))
        }
        Entry::File { .. } | Entry::Junction { .. } => Ok(false),
    }
}

/// Returns whether the versions below a directory depend on its settings, which no other directory of
/// that name would have.
pub(crate) fn governs_history(dir: &DirRecord) -> bool {
    let policy = &dir.settings.policy;
    policy.versioning.is_some()
        || policy.ceilings != Ceilings::NONE
        || dir.settings.documents.is_some()
}

/// Removes the entry of a directory that has no entries, and keeps it as a hidden one.
pub(crate) fn hide(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    found: StoredEntry,
) -> Result<()> {
    let id = found.entry.id();
    let object = changelog::objects::departed(batch, &found.entry)?;
    let stamp =
        changelog::record_object(batch, caller, id, location, LoggedChange::Removed, object);
    entries::set_renamed(batch, stamp, location, Some(&found), None)?;
    insert(batch, caller, location, found.entry)
}

/// Hides a directory that has lost its entry. What is below it must still count for its owners.
pub(crate) fn insert(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: Entry,
) -> Result<()> {
    let inode = entry.inode();
    let mut record = DirRecord {
        settings: DirSettings::default(),
        ..batch.dir(inode)?.clone()
    };
    record.attrs.extensions.take::<RecordedCopies>();
    let hash = batch.set_dir(inode, Some(record))?;
    batch.apply_delta(inode, DirDelta::checksum(hash))?;
    let row = Deleted {
        entry,
        at: batch.header().time,
        due: NEVER,
        user: Some(caller.user.author()),
    };
    markers::insert_row(batch, location, &row)
}

/// Follows a path through hidden directories as far as they lead; `None` if it passes none. The location
/// is that of the entire path only if it has the same depth. Checks no permission.
pub(crate) fn follow(
    batch: &mut WriteBatch<'_>,
    path: &DfsPath,
) -> StepResult<Option<EntryLocation>> {
    let depth = match resolve::locate(batch, path) {
        Err(OpError::Rejected(why)) => match why.reason {
            Reason::NoSuchAncestor { depth } | Reason::AncestorNotDir { depth, .. } => depth,
            _ => return Ok(None),
        },
        located => return located.map(|_| None),
    };
    let Some(top) = path.ancestor(depth.into()) else {
        return Ok(None);
    };
    let mut location = resolve::locate(batch, &top)?.ok_or(Reason::IsRoot)?;
    for name in path.names().skip(depth.into()) {
        let Some(hidden) = markers::find_dir_at(batch, &location)? else {
            break;
        };
        let dir = location.enter_hidden(batch, hidden.row.entry.inode())?;
        location = EntryLocation::new(dir, name);
    }
    Ok(location.is_hidden().then_some(location))
}

/// Gives a hidden directory its entry back, with its id and attributes. Its name must be free.
pub(crate) fn reveal(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    hidden: &StoredDeletion,
) -> Result<()> {
    let entry = &hidden.row.entry;
    let created = LoggedChange::Created(entry.kind());
    let object = changelog::objects::dir_key(DirOrigin::Implicit, batch.dir(entry.inode())?.origin);
    let stamp = changelog::record_object(batch, caller, entry.id(), location, created, object);
    markers::take(batch, hidden, location.scope())?;
    let entry = entries::with_new_ctime(batch, stamp, entry)?;
    entries::set_renamed(batch, stamp, location, None, Some(&entry))
}

/// Reveals the hidden ancestors of a location that is about to get an entry. Rejects if a file has the
/// name of one, or if the caller is not the custodian and may not create it.
pub(crate) fn reveal_ancestors(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    below: &EntryLocation,
) -> StepResult<()> {
    if !below.is_hidden() {
        return Ok(());
    }
    let steps = resolve::history_steps_to(batch, below.parent)?;
    let mut dir = resolve::root_dir(batch)?;
    for (name, inode) in steps.map_err(|_| Reason::DirRemoved)? {
        let location = EntryLocation::new(dir, name);
        if let Some(hidden) = markers::find_dir_at(batch, &location)? {
            if location.ancestors().custodian != Some(caller.actor().uid) {
                let name = Subject::DirName;
                let details = Details::default();
                permission::require(batch, caller, Action::Create, &location, name, details)?;
            }
            if let Some(file) = resolve::find(batch, location.parent, &location.name)? {
                let depth = location.depth() as u16;
                let kind = file.entry.kind();
                return reject(Reason::AncestorNotDir { depth, kind });
            }
            reveal(batch, caller, &location, &hidden)?;
        }
        dir = location.enter(batch, inode)?;
    }
    Ok(())
}

/// Moves the hidden ancestors of a location that hold no history any more to the trash (rule 3).
pub(crate) fn discard_emptied(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    below: &EntryLocation,
) -> Result<()> {
    let mut dir = below.parent;
    while below.is_hidden() && batch.dir(dir)?.version_stats().markers == 0 {
        let DirRecord { parent, name, .. } = batch.dir(dir)?.clone();
        let hidden = match name.filter(|_| parent != dir) {
            Some(name) => markers::find_dir(batch, parent, &name)?,
            None => None,
        };
        let Some(hidden) = hidden else {
            break;
        };
        // No hidden directory has a quota, so all have the scope of the location.
        discard(batch, caller, hidden, below.scope(), false)?;
        dir = parent;
    }
    Ok(())
}

/// Moves a hidden directory to the trash, with all that is below it. It stays there until the deletions
/// below it are due, unless this is a purge.
pub(crate) fn discard(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    hidden: StoredDeletion,
    scope: Scope<'_>,
    is_purge: bool,
) -> Result<()> {
    markers::take(batch, &hidden, scope)?;
    let entry = hidden.row.entry;
    batch.count_below(Some(&entry), Direction::Out)?;
    let at = batch.header().time;
    let record = batch.dir(entry.inode())?.clone();
    let name = record.name.as_ref();
    let name = name.ok_or_else(|| corrupt_record("a hidden directory has no name"))?;
    let due = if is_purge {
        at
    } else {
        at.max(record.subtree_fields().trash_due)
    };
    let user = Some(caller.user.author());
    let row = Deleted {
        entry,
        at,
        due,
        user,
    };
    trash::insert(batch, record.parent, name, &row).map(drop)
}
