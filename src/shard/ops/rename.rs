//! Pure: renames and exchanges entries within a shard. A rename is one delete and one insert,
//! whatever is below the entry. It gets a new ctime, and keeps its identity and versions.

use crate::links;
use crate::ops::remove::{self, before_rmdir};
use crate::ops::{access, objects, path_limits};
use crate::schema::history::{Moved, OtherEnd};
use crate::schema::records::{Entry, LoggedChange};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::changelog::{self, Stamp};
use crate::state::leases::ranges;
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::settings;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::Direction;
use crate::state::{entries, junctions};
use crate::versioning::name_reuse;
use crate::versioning::renames::RenameCheck;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Kind, OverwriteRule, Precondition, Replacement};
use dfs_proto::{Effect, OpOutput};

/// Applies `Op::Rename`.
pub(crate) fn rename(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    from: &DfsPath,
    to: &DfsPath,
    replace: Replacement,
) -> StepResult<OpOutput> {
    validate_paths(from, to, replace)?;
    let (source, moved) = find_source(batch, caller, from)?;
    check_source(batch, caller, &source, &moved.entry, replace)?;
    let output = access::output(batch, caller, &source, &moved.entry, Effect::Unchanged)?;
    if from == to {
        let wanted = match replace {
            Replacement::Matching(etag) => Precondition::Matches(etag),
            Replacement::Object { target, .. } => target,
            Replacement::Never | Replacement::Posix | Replacement::Exchange => Precondition::Any,
        };
        access::precondition(batch, caller, &source, wanted, Some(&moved.entry))?;
        return Ok(output);
    }
    junctions::before_change(batch, &moved.entry)?;
    // As in Linux, the errors of looking up the target come before the denials.
    let changes_parent = from.parent() != to.parent();
    let versioning = RenameCheck { from, to, replace };
    let may_leave = authorize_source(
        batch,
        caller,
        &source,
        &moved.entry,
        replace,
        changes_parent,
    )
    .and_then(|()| versioning.check_source(batch, caller, &source, &moved.entry));
    let (target, existing) = match find_target(batch, caller, to, replace) {
        // The leader did not know that another shard has the target, and must prepare that first.
        Err(OpError::Rejected(rejection)) if rejection.reason == Reason::WrongShard => {
            return may_leave.and(reject(Reason::PreparationOutdated));
        }
        found => found.map_err(OpError::at_target)?,
    };
    may_leave?;
    let occupant = existing.as_ref().map(|found| &found.entry);
    validate_replacement(
        batch,
        caller,
        moved.entry.kind(),
        &target,
        occupant,
        replace,
        changes_parent,
    )
    .and_then(|()| versioning.check_target(batch, caller, &target, &moved.entry, occupant))
    .map_err(OpError::at_target)?;
    path_limits::ensure_entry_fits(batch, &moved.entry, from, to)?;
    if let (Replacement::Exchange, Some(other)) = (replace, &existing) {
        access::create(batch, caller, &source, other.entry.kind())?;
        path_limits::ensure_entry_fits(batch, &other.entry, to, from)?;
    }
    if moved.entry.is_linked() && occupant.map(Entry::inode) == Some(moved.entry.inode()) {
        // rename(2) keeps both names of one file. All other interfaces promise that the source goes.
        if caller.posix.is_some() || replace == Replacement::Exchange {
            return Ok(output);
        }
        remove::discard(batch, caller, &source, moved.clone(), 0)?;
    } else {
        move_entry(batch, caller, source, &moved, target, existing, replace)?;
    }
    let effect = Effect::Changed;
    Ok(OpOutput { effect, ..output })
}

/// Executes a rename that has passed all checks.
fn move_entry(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    source: EntryLocation,
    moved: &StoredEntry,
    target: EntryLocation,
    existing: Option<StoredEntry>,
    replace: Replacement,
) -> StepResult<()> {
    let other = existing.as_ref().map(|found| found.entry.id());
    let change = match (replace, other) {
        (Replacement::Exchange, Some(other)) => LoggedChange::Exchanged {
            with: source.path(),
            other,
        },
        (_, replaced) => LoggedChange::Renamed {
            from: source.path(),
            replaced,
        },
    };
    let exchanged = existing
        .as_ref()
        .filter(|_| replace == Replacement::Exchange);
    let details = Moved {
        kind: moved.entry.kind(),
        other_kind: exchanged.map(|other| other.entry.kind()),
        other_end: OtherEnd::Local(changelog::guards(source.ancestors())),
    };
    let object = changelog::objects::arrived(caller, &moved.entry);
    let stamp = changelog::record_move(
        batch,
        caller,
        moved.entry.id(),
        &target,
        change,
        details,
        object,
    );
    entries::set_renamed(batch, stamp, &source, Some(moved), None)?;
    link(batch, stamp, &target, existing.as_ref(), &moved.entry)?;
    match existing {
        None => {}
        Some(other) if replace == Replacement::Exchange => {
            link(batch, stamp, &source, None, &other.entry)?;
            links::after_rename(batch, caller, &source, &other.entry)?;
        }
        Some(replaced) => {
            // A directory without entries may have uploads.
            batch.count_below(Some(&replaced.entry), Direction::Out)?;
            remove::discard_replaced(batch, caller, &target, replaced.entry)?;
        }
    }
    name_reuse::after_rename(batch, caller, &target).map_err(OpError::at_target)?;
    Ok(links::after_rename(batch, caller, &target, &moved.entry)?)
}

/// Rejects a rename that no tree allows. Only the paths are compared, because the directories
/// between them may be in other shards.
pub(crate) fn validate_paths(from: &DfsPath, to: &DfsPath, replace: Replacement) -> StepResult<()> {
    if from.is_root() || to.is_root() {
        return reject(Reason::IsRoot);
    }
    if matches!(replace, Replacement::Object { .. }) && from != to && from.is_at_or_below(to) {
        // The target directory contains the source, so it is not hidden and cannot be replaced.
        return Err(OpError::from(Reason::IsDir).at_target());
    }
    let is_nested =
        to.is_at_or_below(from) || replace == Replacement::Exchange && from.is_at_or_below(to);
    if is_nested && from != to {
        reject(Reason::BelowItself)
    } else {
        Ok(())
    }
}

/// Resolves an entry on the shard's own behalf.
pub(crate) fn resolve_source(
    batch: &mut WriteBatch<'_>,
    from: &DfsPath,
) -> StepResult<(EntryLocation, StoredEntry)> {
    let source = resolve::locate(batch, from)?.ok_or(Reason::IsRoot)?;
    let moved = resolve::find(batch, source.parent, &source.name)?;
    Ok((source, moved.ok_or(Reason::NoSuchEntry)?))
}

/// Resolves the entry that the caller renames.
pub(crate) fn find_source(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    from: &DfsPath,
) -> StepResult<(EntryLocation, StoredEntry)> {
    access::locate(batch, caller, from)?;
    resolve_source(batch, from)
}

/// Rejects the source of a rename of an object unless it is one, and its precondition holds.
pub(crate) fn check_source(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
    replace: Replacement,
) -> StepResult<()> {
    match replace {
        Replacement::Object { .. } if entry.kind() != Kind::File => reject(Reason::NoSuchEntry),
        Replacement::Object { source, .. } => {
            access::precondition(batch, caller, location, source, Some(entry))
        }
        _ => Ok(()),
    }
}

/// Rejects unless the caller may move an entry away from its name and, in an exchange, put another of
/// the same kind there.
pub(crate) fn authorize_source(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
    replace: Replacement,
    changes_parent: bool,
) -> StepResult<()> {
    access::move_away(batch, caller, location, entry, changes_parent)?;
    settings::ensure_may_unlink(batch, caller, location, entry)?;
    if replace == Replacement::Exchange {
        access::create(batch, caller, location, entry.kind())?;
    }
    Ok(())
}

/// Validates the target for an entry of kind `moved` that arrives from another shard. Returns its
/// location and the entry that is there, for which [`junctions::before_change`] has been called. A
/// rejection is marked `at_target`.
pub(crate) fn validate_target(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    moved: Kind,
    to: &DfsPath,
    replace: Replacement,
    changes_parent: bool,
) -> StepResult<(EntryLocation, Option<StoredEntry>)> {
    let (target, existing) = find_target(batch, caller, to, replace).map_err(OpError::at_target)?;
    let occupant = existing.as_ref().map(|found| &found.entry);
    validate_replacement(
        batch,
        caller,
        moved,
        &target,
        occupant,
        replace,
        changes_parent,
    )
    .map_err(OpError::at_target)?;
    Ok((target, existing))
}

/// Looks up the target, and rejects unless it is free or taken as `replace` demands.
fn find_target(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    to: &DfsPath,
    replace: Replacement,
) -> StepResult<(EntryLocation, Option<StoredEntry>)> {
    let target = match replace {
        Replacement::Object { bucket_depth, .. } => {
            objects::target(batch, caller, to, bucket_depth)?
        }
        _ => access::target(batch, caller, to)?,
    };
    let is_guarded = || target.settings().overwrite == OverwriteRule::Conditional;
    let existing = resolve::find(batch, target.parent, &target.name)?;
    let precondition = match replace {
        Replacement::Exchange if existing.is_none() => return reject(Reason::NoSuchEntry),
        Replacement::Exchange | Replacement::Posix => Precondition::Any,
        Replacement::Never => Precondition::Absent,
        Replacement::Matching(etag) => Precondition::Matches(etag),
        Replacement::Object { target, .. }
            if target.supersedes() && existing.is_some() && is_guarded() =>
        {
            return reject(Reason::PreconditionRequired);
        }
        Replacement::Object { target, .. } => target,
    };
    let entry = existing.as_ref().map(|found| &found.entry);
    access::precondition(batch, caller, &target, precondition, entry)?;
    Ok((target, existing))
}

fn validate_replacement(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    moved: Kind,
    target: &EntryLocation,
    existing: Option<&Entry>,
    replace: Replacement,
    changes_parent: bool,
) -> StepResult<()> {
    access::create(batch, caller, target, moved)?;
    let Some(replaced) = existing else {
        return Ok(());
    };
    if replace == Replacement::Exchange {
        access::move_away(batch, caller, target, replaced, changes_parent)?;
        settings::ensure_may_unlink(batch, caller, target, replaced)?;
        return junctions::before_change(batch, replaced);
    }
    access::unlink(batch, caller, target, replaced)?;
    settings::ensure_may_unlink(batch, caller, target, replaced)?;
    match (moved, replaced.kind()) {
        (Kind::Dir, Kind::Dir) => before_rmdir(batch, target, replaced),
        (Kind::Dir, kind) => reject(Reason::NotDir { kind }),
        (_, Kind::Dir) => reject(Reason::IsDir),
        _ => Ok(()),
    }
}

/// Gives an entry that has lost its name a new one.
fn link(
    batch: &mut WriteBatch<'_>,
    stamp: Stamp,
    location: &EntryLocation,
    old: Option<&StoredEntry>,
    entry: &Entry,
) -> Result<()> {
    if let Entry::Junction { shard, .. } = entry {
        junctions::update_child_row(batch, *shard, location.parent, &location.name)?;
    }
    ranges::follow(batch, entry, location)?;
    let entry = &entries::with_new_ctime(batch, stamp, entry)?;
    entries::set_renamed(batch, stamp, location, old, Some(entry))?;
    entries::keep_renamed(batch, stamp, entry)
}
