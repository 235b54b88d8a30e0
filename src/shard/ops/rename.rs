//! Pure: renames and exchanges entries within a shard. A rename is one delete and one insert,
//! whatever is below the entry. Identities, versions and times stay as they are.

use crate::ops::path_limits;
use crate::ops::remove::before_rmdir;
use crate::schema::records::{Change, Entry};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::changelog::{self, Stamp};
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::write_batch::WriteBatch;
use crate::state::{entries, mounts, precondition, trash};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Kind, Precondition, Replacement};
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
    let (source, moved) = resolve_source(batch, from)?;
    if from == to {
        if let Replacement::Matching(etag) = replace {
            precondition::check(Precondition::Matches(etag), Some(&moved.entry))?;
        }
        return Ok(moved.entry.output(Effect::Unchanged));
    }
    mounts::before_change(batch, &moved.entry)?;
    let (target, existing) = match validate_target(batch, moved.entry.kind(), to, replace) {
        // The leader did not know that another shard has the target, and must prepare that first.
        Err(OpError::Rejected(rejection)) if rejection.reason == Reason::WrongShard => {
            return reject(Reason::PreparationOutdated);
        }
        validated => validated?,
    };
    path_limits::ensure_entry_fits(batch, &moved.entry, from, to)?;
    if let (Replacement::Exchange, Some(other)) = (replace, &existing) {
        path_limits::ensure_entry_fits(batch, &other.entry, to, from)?;
    }
    let other = existing.as_ref().map(|found| found.entry.id());
    let change = match (replace, other) {
        (Replacement::Exchange, Some(other)) => Change::Exchanged {
            with: source.path(),
            other,
        },
        (_, replaced) => Change::Renamed {
            from: source.path(),
            replaced,
        },
    };
    let stamp = changelog::record(batch, caller, moved.entry.id(), target.path(), change);
    entries::set(batch, stamp, &source, Some(&moved), None)?;
    link(batch, stamp, &target, existing.as_ref(), &moved.entry)?;
    match existing {
        None => {}
        Some(other) if replace == Replacement::Exchange => {
            link(batch, stamp, &source, None, &other.entry)?;
        }
        Some(replaced) => {
            let trash_ms = target.settings().trash_ms;
            trash::discard(batch, &target, replaced.entry, caller.user.uid, trash_ms)?;
        }
    }
    Ok(moved.entry.output(Effect::Changed))
}

/// Rejects a rename that no tree allows. Only the paths are compared, because the directories
/// between them may be in other shards.
pub(crate) fn validate_paths(from: &DfsPath, to: &DfsPath, replace: Replacement) -> StepResult<()> {
    if from.is_root() || to.is_root() {
        return reject(Reason::IsRoot);
    }
    let is_nested =
        to.is_at_or_below(from) || replace == Replacement::Exchange && from.is_at_or_below(to);
    match is_nested && from != to {
        true => reject(Reason::BelowItself),
        false => Ok(()),
    }
}

/// Resolves the entry to be renamed.
pub(crate) fn resolve_source(
    batch: &mut WriteBatch<'_>,
    from: &DfsPath,
) -> StepResult<(EntryLocation, StoredEntry)> {
    let source = resolve::locate(batch, from)?.ok_or(Reason::IsRoot)?;
    let moved = resolve::find(batch, source.parent, &source.name)?;
    Ok((source, moved.ok_or(Reason::NoSuchEntry)?))
}

/// Validates the target for an entry of kind `moved`. Returns its location and the entry that is
/// there, for which [`mounts::before_change`] has been called. A rejection is marked `at_target`.
pub(crate) fn validate_target(
    batch: &mut WriteBatch<'_>,
    moved: Kind,
    to: &DfsPath,
    replace: Replacement,
) -> StepResult<(EntryLocation, Option<StoredEntry>)> {
    let target = resolve::target(batch, to).map_err(OpError::at_target)?;
    let existing = resolve::find(batch, target.parent, &target.name)?;
    let entry = existing.as_ref().map(|found| &found.entry);
    validate_replacement(batch, moved, entry, replace).map_err(OpError::at_target)?;
    Ok((target, existing))
}

fn validate_replacement(
    batch: &mut WriteBatch<'_>,
    moved: Kind,
    existing: Option<&Entry>,
    replace: Replacement,
) -> StepResult<()> {
    let precondition = match replace {
        Replacement::Exchange => {
            return mounts::before_change(batch, existing.ok_or(Reason::NoSuchEntry)?);
        }
        Replacement::Never => Precondition::Absent,
        Replacement::Posix => Precondition::Any,
        Replacement::Matching(etag) => Precondition::Matches(etag),
    };
    precondition::check(precondition, existing)?;
    let Some(replaced) = existing else {
        return Ok(());
    };
    match (moved, replaced.kind()) {
        (Kind::Dir, Kind::Dir) => before_rmdir(batch, replaced),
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
    if let Entry::Mount { shard, .. } = entry {
        mounts::update_child_row(batch, *shard, location.parent, &location.name)?;
    }
    entries::set(batch, stamp, location, old, Some(entry))
}
