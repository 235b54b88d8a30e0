//! Pure: removes and undeletes entries. A removal turns the entry into a deletion row, whatever is
//! below it. The records are purged once that row is due. A file in a versioned tree gets a delete
//! marker instead, and a directory with such markers is hidden.

use crate::links;
use crate::ops::access;
use crate::schema::history::{Moved, OtherEnd};
use crate::schema::records::{Entry, LoggedChange};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::resolve::{EntryLocation, StoredEntry};
use crate::state::settings;
use crate::state::trash::StoredDeletion;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::Direction;
use crate::state::{changelog, entries, junctions, resolve, trash};
use crate::versioning::chain::VersionChain;
use crate::versioning::{hidden_dirs, markers, object_lock, rights, supersede, tree};
use dfs_access::{Action, Subject, mode_within};
use dfs_core::error::{Reason, VersioningReason};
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
    let location = if purge {
        access::locate_history(batch, caller, path)?
    } else {
        access::locate(batch, caller, path)?
    };
    let location = location.ok_or(Reason::IsRoot)?;
    let found = resolve::find(batch, location.parent, &location.name)?;
    if purge && precondition == Precondition::Any {
        let purged = purge_history(batch, caller, &location, what)?;
        if let Some(output) = purged.filter(|_| found.is_none()) {
            return Ok(output);
        }
    }
    if let Some(found) = &found {
        access::unlink(batch, caller, &location, &found.entry)?;
        if purge {
            access::purge(batch, caller, &location, &found.entry)?;
        }
    }
    let keeps_versions = !purge && location.versioned_tree().is_some();
    let found = access::existing(batch, caller, &location, precondition, found)?;
    match (found.entry.kind(), what) {
        (Kind::Dir, Removal::File) => return reject(Reason::IsDir),
        (Kind::Dir, Removal::Tree) if !keeps_versions => {
            before_tree_removal(batch, caller, &location, &found.entry, purge)?;
        }
        (Kind::Dir, _) => {
            match before_rmdir(batch, &location, &found.entry) {
                // The client must remove each file, so that it gets a marker.
                Err(OpError::Rejected(why))
                    if what == Removal::Tree && matches!(why.reason, Reason::NotEmpty { .. }) =>
                {
                    return reject(VersioningReason::HasVersions);
                }
                checked => checked?,
            }
            if hidden_dirs::holds_history(batch, &found.entry)? {
                return hide(batch, caller, &location, found, purge);
            }
        }
        (kind, Removal::EmptyDir) => return reject(Reason::NotDir { kind }),
        _ if keeps_versions => {
            let trash_ms = Effect::KEPT_FOREVER;
            let effect = Effect::Removed { trash_ms };
            let output = access::output(batch, caller, &location, &found.entry, effect)?;
            // Unlike a delete through S3, this erases nothing while versioning is suspended.
            supersede::add_marker(batch, caller, &location, false)?;
            return Ok(output);
        }
        _ => {}
    }
    let trash_ms = if purge {
        0
    } else {
        trash::keep_ms(batch, &location, &found.entry)?
    };
    discard(batch, caller, &location, found, trash_ms)
}

/// Rejects unless the caller may remove a directory with all below it in one step.
fn before_tree_removal(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
    purge: bool,
) -> StepResult<()> {
    let may_remove = access::remove_tree(batch, caller, location, entry, purge).and_then(|()| {
        let path = &location.absolute_path();
        tree::ensure_may_remove(batch, caller, path, location.ancestors(), entry)
    });
    if let Err(denial) = may_remove {
        // The client would go on entry by entry, and remove all but the locked files.
        object_lock::ensure_none_in(batch, caller.wall, entry)?;
        settings::ensure_may_unlink(batch, caller, location, entry)?;
        return Err(denial);
    }
    junctions::ensure_no_snapshots(batch, entry)?;
    junctions::before_change(batch, entry)
}

/// Removes a directory that has nothing but history below it.
fn hide(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    found: StoredEntry,
    purge: bool,
) -> StepResult<OpOutput> {
    // Only the purge of a tree erases versions.
    if purge {
        return reject(VersioningReason::HasVersions);
    }
    settings::ensure_may_unlink(batch, caller, location, &found.entry)?;
    let trash_ms = Effect::KEPT_FOREVER;
    let output = found.entry.output(Effect::Removed { trash_ms });
    hidden_dirs::hide(batch, caller, location, found)?;
    Ok(output)
}

/// Erases what was removed from a name before: with `Removal::Tree` its hidden directory, and the versions
/// behind its marker if the name is free. Returns `None` if it has neither.
fn purge_history(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    what: Removal,
) -> StepResult<Option<OpOutput>> {
    if location.versioned_tree().is_none() || what == Removal::EmptyDir {
        return Ok(None);
    }
    let mut output = None;
    if what == Removal::Tree
        && let Some(hidden) = markers::find_dir_at(batch, location)?
    {
        output = Some(purge_hidden_dir(batch, caller, location, hidden)?);
    }
    if resolve::find(batch, location.parent, &location.name)?.is_none()
        && let Some(marker) = markers::find_at(batch, location)?
    {
        output = Some(purge_marker(batch, caller, location, marker)?);
    }
    if output.is_some() {
        hidden_dirs::discard_emptied(batch, caller, location)?;
    }
    Ok(output)
}

/// Erases all versions below a hidden directory, or none. A client cannot go on entry by entry there.
fn purge_hidden_dir(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    hidden: StoredDeletion,
) -> StepResult<OpOutput> {
    let entry = &hidden.row.entry;
    access::unlink(batch, caller, location, entry)?;
    object_lock::ensure_none_in(batch, caller.wall, entry)?;
    access::purge(batch, caller, location, entry)?;
    let path = &location.absolute_path();
    match tree::ensure_may_remove(batch, caller, path, location.ancestors(), entry) {
        Err(OpError::Rejected(why)) if why.reason == Reason::NotOwnerOfTree => {
            return reject(VersioningReason::OnlyOwnerErases);
        }
        checked => checked?,
    }
    let output = entry.output(Effect::Removed { trash_ms: 0 });
    hidden_dirs::discard(batch, caller, hidden, location.scope(), true)?;
    Ok(output)
}

/// Erases all versions of a name that was removed before.
fn purge_marker(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    marker: StoredDeletion,
) -> StepResult<OpOutput> {
    let entry = &marker.row.entry;
    access::unlink(batch, caller, location, entry)?;
    access::purge(batch, caller, location, entry)?;
    object_lock::ensure_none_in(batch, caller.wall, entry)?;
    let output = access::output(
        batch,
        caller,
        location,
        entry,
        Effect::Removed { trash_ms: 0 },
    )?;
    markers::take(batch, &marker, location.scope())?;
    trash::discard(batch, location, marker.row.entry, caller.user.author(), 0)?;
    Ok(output)
}

/// Moves an entry that the caller may remove to the trash, unless it has other names. Rejects one
/// with a locked version.
pub(crate) fn discard(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    found: StoredEntry,
    trash_ms: u64,
) -> StepResult<OpOutput> {
    object_lock::ensure_none_in(batch, caller.wall, &found.entry)?;
    settings::ensure_may_unlink(batch, caller, location, &found.entry)?;
    let effect = Effect::Removed { trash_ms };
    let output = access::output(batch, caller, location, &found.entry, effect)?;
    let id = found.entry.id();
    let object = changelog::objects::departed(batch, &found.entry)?;
    let stamp =
        changelog::record_object(batch, caller, id, location, LoggedChange::Removed, object);
    entries::set(batch, stamp, location, Some(&found), None)?;
    if links::after_removal(batch, caller, location, &found.entry)? {
        let effect = Effect::Removed { trash_ms: 0 };
        return Ok(OpOutput { effect, ..output });
    }
    trash::discard(batch, location, found.entry, caller.user.author(), trash_ms)?;
    Ok(output)
}

/// Moves an entry whose name a rename has taken to the trash, unless it has other names or holds history.
/// What is below it must no longer count for its owners.
pub(crate) fn discard_replaced(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: Entry,
) -> StepResult<()> {
    if hidden_dirs::holds_history(batch, &entry)? {
        batch.count_below(Some(&entry), Direction::In)?;
        hidden_dirs::insert(batch, caller, location, entry)?;
    } else if !links::after_removal(batch, caller, location, &entry)? {
        let trash_ms = trash::keep_ms(batch, location, &entry)?;
        trash::discard(batch, location, entry, caller.user.author(), trash_ms)?;
    }
    Ok(())
}

/// Like [`junctions::before_change`], for an entry that may be removed only if nothing is below it,
/// apart from history for which it can be hidden.
pub(crate) fn before_rmdir(
    batch: &mut WriteBatch<'_>,
    location: &EntryLocation,
    entry: &Entry,
) -> StepResult<()> {
    junctions::before_change(batch, entry)?;
    match *entry {
        Entry::File { .. } => Ok(()),
        Entry::Junction { shard, .. } => {
            junctions::ensure_no_snapshots(batch, entry)?;
            junctions::require_empty(batch, shard)
        }
        Entry::Dir { inode, .. } => {
            let dir = batch.dir(inode)?;
            let can_hide =
                location.versioned_tree().is_some() && !hidden_dirs::governs_history(dir);
            match dir.stats.entries {
                0 if can_hide || dir.version_stats().markers == 0 => Ok(()),
                0 => reject(VersioningReason::CannotHide),
                entries => reject(Reason::NotEmpty { entries }),
            }
        }
    }
}

/// Applies `Op::Undelete`.
pub(crate) fn undelete(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<OpOutput> {
    let location = access::target_in_history(batch, caller, path)?;
    let taken = resolve::find(batch, location.parent, &location.name)?;
    let taken = taken.as_ref().map(|found| &found.entry);
    access::precondition(batch, caller, &location, Precondition::Absent, taken)?;
    access::create(batch, caller, &location, Kind::File)?;
    hidden_dirs::reveal_ancestors(batch, caller, &location)?;
    let hidden = markers::find_dir_at(batch, &location)?;
    let marker = markers::find_at(batch, &location)?;
    let removed_at = |found: &Option<StoredDeletion>| found.as_ref().map(|it| it.row.at);
    if removed_at(&marker) >= removed_at(&hidden)
        && let Some(output) = erase_markers(batch, caller, &location)?
    {
        return Ok(output);
    }
    if let Some(hidden) = hidden {
        access::create(batch, caller, &location, Kind::Dir)?;
        hidden_dirs::reveal(batch, caller, &location, &hidden)?;
        return Ok(hidden.row.entry.output(Effect::Changed));
    }
    let found = access::deletion_to_restore(batch, caller, &location)?;
    let entry = &found.row.entry;
    if entry.kind() == Kind::Dir {
        access::create(batch, caller, &location, Kind::Dir)?;
    }
    if entry.file().is_some() && marker.is_some() {
        return reject(VersioningReason::NameHasVersions);
    }
    junctions::before_change(batch, entry)?;
    let created = LoggedChange::Created(entry.kind());
    let moved = Moved {
        kind: entry.kind(),
        other_kind: None,
        other_end: OtherEnd::Trash,
    };
    let object = changelog::objects::arrived(caller, entry);
    let stamp =
        changelog::record_move(batch, caller, entry.id(), &location, created, moved, object);
    trash::take(batch, &found)?;
    let entry = &entries::with_new_ctime(batch, stamp, entry)?;
    entries::set(batch, stamp, &location, None, Some(entry))?;
    access::output(batch, caller, &location, entry, Effect::Changed)
}

/// Erases the delete markers of a free name, down to its newest version. Returns `None` if it has no
/// version.
fn erase_markers(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
) -> StepResult<Option<OpOutput>> {
    if location.versioned_tree().is_none() {
        return Ok(None);
    }
    let Some((row, mut chain)) = VersionChain::find(batch, location)? else {
        return Ok(None);
    };
    let mut markers = Vec::new();
    for number in chain.numbers() {
        let file = chain.read(batch, number)?;
        if file.kind() != Kind::DeleteMarker {
            break;
        }
        markers.push(file);
    }
    if markers.len() > chain.old_versions as usize {
        return Ok(None);
    }
    for marker in &markers {
        let verdict = rights::implied(
            batch,
            caller,
            Action::Erase,
            location,
            Subject::File(marker),
        )?;
        match verdict.denial.filter(|_| caller.checked) {
            Some(why) if rights::is_forbidden(verdict) => return reject(why),
            Some(_) => return reject(Reason::NotOwnerOrRemover),
            None => {}
        }
    }
    chain.erase_markers(batch, markers.len())?;
    // A marker may have replaced a version with a stricter mode.
    let attrs = &mut chain.latest.attrs;
    if let Some(marker) = markers.iter().find(|it| it.attrs.id == attrs.id) {
        attrs.mode = mode_within(attrs, &marker.attrs);
    }
    rights::reinstate(batch, caller, location, &mut chain.latest, &markers[0])?;
    let output = access::output(
        batch,
        caller,
        location,
        &chain.clone().into_entry(),
        Effect::Changed,
    )?;
    row.replace(batch, caller, location, chain)?;
    Ok(Some(output))
}
