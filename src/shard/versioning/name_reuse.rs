//! Pure: gives the history of a [hidden directory](super::hidden_dirs) to the directory that takes its
//! name, so that each path has one sequence of versions.
//!
//! A new directory gets the inode of the hidden one, in constant time. A renamed one has its own, so the
//! marker rows move. If the permissions differ, the old versions first record those that they had.

use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry, decode};
use crate::schema::reject::{StepResult, reject};
use crate::schema::versioning::is_marker_key;
use crate::state::caller::Caller;
use crate::state::changelog::Stamp;
use crate::state::resolve::{self, EntryLocation};
use crate::state::trash::StoredDeletion;
use crate::state::write_batch::WriteBatch;
use crate::state::{entries, versions};
use crate::versioning::chain::VersionChain;
use crate::versioning::walk::{Visited, Walk};
use crate::versioning::{hidden_dirs, markers};
use bytes::Bytes;
use dfs_access::{Permissions, STICKY, Superseded};
use dfs_core::error::{Reason, Result, VersioningReason};
use dfs_core::types::{DirOrigin, Inode, Kind};

/// Names and old versions whose rights one operation records: a quarter of the work budget.
const RECORDED_MAX: u64 = 5_000;
/// Rows of hidden directories that one rename reads and moves: a quarter of the work budget.
const MOVED_ROWS_MAX: usize = 2_000;

/// Creates a directory with this record in the place of a hidden one, and returns its entry.
pub(crate) fn recreate(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    stamp: Stamp,
    location: &EntryLocation,
    hidden: &StoredDeletion,
    record: DirRecord,
) -> StepResult<Entry> {
    ensure_may_take(batch, caller, location, hidden)?;
    keep_rights(batch, location, &hidden.row.entry, (&record.attrs).into())?;
    markers::take(batch, hidden, location.scope())?;
    let inode = hidden.row.entry.inode();
    let id = record.attrs.id;
    entries::recreate_dir(batch, stamp, inode, record)?;
    let entry = Entry::Dir { inode, id };
    entries::set_renamed(batch, stamp, location, None, Some(&entry))?;
    Ok(entry)
}

/// Moves the history of the hidden directory at a location, if there is one, into the directory that a
/// rename has put there. Rejects if both have versions of the same path, which have their own numbers.
pub(crate) fn after_rename(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
) -> StepResult<()> {
    let Some(hidden) = markers::find_dir_at(batch, location)? else {
        return Ok(());
    };
    let found = resolve::find(batch, location.parent, &location.name)?;
    let Some(found) = found.filter(|found| found.entry.kind() == Kind::Dir) else {
        return Ok(());
    };
    ensure_may_take(batch, caller, location, &hidden)?;
    let mut rows_left = MOVED_ROWS_MAX;
    let mut pending = vec![(location.clone(), hidden.row.entry.clone(), found.entry)];
    while let Some((at, old, new)) = pending.pop() {
        let new = match new {
            Entry::Dir { inode, .. } if !hidden_dirs::governs_history(batch.dir(inode)?) => inode,
            _ => return reject(VersioningReason::MustCopy),
        };
        let permissions = (&batch.dir(new)?.attrs).into();
        keep_rights(batch, &at, &old, permissions)?;
        let dir = at.enter(batch, new)?;
        for found in marker_rows(batch, old.inode(), &mut rows_left)? {
            let target = EntryLocation::new(dir.clone(), keys::name_of(&found.key)?);
            if let Some(other) = occupant(batch, &target, found.row.entry.kind())? {
                pending.push((target, found.row.entry, other));
            } else {
                markers::take(batch, &found, location.scope())?;
                markers::insert_row(batch, &target, &found.row)?;
            }
        }
    }
    // It has nothing left but emptied hidden directories, trash and uploads.
    hidden_dirs::discard(batch, caller, hidden, location.scope(), false)?;
    Ok(())
}

/// Rejects a caller whom a sticky parent would keep from renaming the hidden directory, as its successor can be.
fn ensure_may_take(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    hidden: &StoredDeletion,
) -> StepResult<()> {
    let parent = location.parent_permissions();
    let user = caller.actor();
    let dir = batch.dir(hidden.row.entry.inode())?;
    let is_foreign = dir.origin != DirOrigin::Implicit
        && !user.admin
        && ![dir.attrs.uid, parent.uid].contains(&user.uid);
    if caller.checked && parent.mode & STICKY != 0 && is_foreign {
        return reject(Reason::StickyDir);
    }
    Ok(())
}

/// Returns the marker rows of a directory. Rejects if it has more than `rows_left` in its trash.
fn marker_rows(
    batch: &WriteBatch<'_>,
    dir: Inode,
    rows_left: &mut usize,
) -> StepResult<Vec<StoredDeletion>> {
    let prefix = keys::rows_of(keys::DELETED, dir);
    let rows = batch.collect(&prefix, &prefix, *rows_left + 1)?;
    let Some(left) = rows_left.checked_sub(rows.len()) else {
        return reject(VersioningReason::MustCopy);
    };
    *rows_left = left;
    let stored = |(key, raw): (Bytes, Bytes)| {
        let row = decode(&raw)?;
        Ok(StoredDeletion { key, raw, row })
    };
    let markers = rows.into_iter().filter(|(key, _)| is_marker_key(key));
    markers.map(stored).collect()
}

/// Returns the entry or marker row at a location that cannot share its name with a marker row of `kind`.
fn occupant(batch: &WriteBatch<'_>, location: &EntryLocation, kind: Kind) -> Result<Option<Entry>> {
    let is_dir = kind == Kind::Dir;
    let live = resolve::find(batch, location.parent, &location.name)?.map(|found| found.entry);
    let removed = if is_dir {
        markers::find_dir_at(batch, location)?
    } else {
        markers::find_at(batch, location)?
    };
    let live = live.filter(|entry| (entry.kind() == Kind::Dir) == is_dir);
    Ok(live.or(removed.map(|found| found.row.entry)))
}

/// Keeps the versions below the hidden directory `old` from gaining readers when a directory with the
/// permissions `new` takes its place. Too many versions pass unchanged, unless that could open them.
fn keep_rights(
    batch: &mut WriteBatch<'_>,
    location: &EntryLocation,
    old: &Entry,
    new: Permissions,
) -> StepResult<()> {
    let permissions = Permissions::from(&batch.dir(old.inode())?.attrs);
    if permissions == new {
        return Ok(());
    }
    let Some(names) = names_below(batch, location, old)? else {
        if permissions.admits_all_searchers_of(&new) {
            return Ok(());
        }
        return reject(VersioningReason::WouldOpenHistory);
    };
    for name in names {
        let Some(chain) = VersionChain::of(name.entry) else {
            continue;
        };
        for number in chain.numbers().skip(1) {
            let mut file = chain.read(batch, number)?;
            let Some(record) = file.attrs.extensions.get::<Superseded>() else {
                continue;
            };
            let kept = record.without_dirs_from(location.depth(), &name.ancestors);
            if kept != record {
                file.attrs.extensions.set(&kept);
                // A backup recognizes an unchanged version by this counter.
                file.attr_changes += 1;
                versions::replace_old(batch, chain.inode, file)?;
            }
        }
    }
    Ok(())
}

/// Returns the marker rows below a hidden directory; `None` if they and their versions are too many.
fn names_below(
    batch: &mut WriteBatch<'_>,
    location: &EntryLocation,
    top: &Entry,
) -> Result<Option<Vec<Visited>>> {
    let mut count = batch.dir(top.inode())?.version_stats().markers;
    let mut walk = Walk::new(top, &location.absolute_path(), location.ancestors());
    let mut names = Vec::new();
    while count <= RECORDED_MAX
        && let Some(visited) = walk.next(batch, |dir, _| dir.version_stats().markers > 0)?
    {
        if let Entry::File { old_versions, .. } = visited.entry
            && !visited.is_removed
        {
            count += u64::from(old_versions);
            names.push(visited);
        }
    }
    Ok((count <= RECORDED_MAX && !walk.is_exhausted()).then_some(names))
}
