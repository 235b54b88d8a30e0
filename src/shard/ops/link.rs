//! Pure: applies `Op::Link`, which gives a file a further name in its directory.

use crate::links;
use crate::ops::{access, rename};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::permission;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use crate::versioning::gains::GainCheck;
use dfs_access::{Action, Details, Subject};
use dfs_core::error::{Reason, VersioningReason};
use dfs_core::limits::LINKS_MAX;
use dfs_core::types::{DfsPath, FileInfo, Kind, Precondition, SET_ID_BITS, VersionHistory};
use dfs_proto::{Effect, OpOutput};

/// Applies `Op::Link`.
pub(crate) fn link(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    from: &DfsPath,
    to: &DfsPath,
) -> StepResult<OpOutput> {
    let (source, found) = rename::find_source(batch, caller, from)?;
    let file = found.entry.file().ok_or(Reason::IsDir)?;
    if !links::is_beside(batch, &source, from, to) {
        return reject(Reason::CannotLink);
    }
    let target = free_name(batch, caller, to).map_err(OpError::at_target)?;
    let is_versioned =
        source.versioned_tree().is_some() || file.attrs.extensions.contains::<VersionHistory>();
    if is_versioned || file.links() >= LINKS_MAX || !may_link(batch, caller, &source, file)? {
        return reject(Reason::CannotLink);
    }
    let gains = GainCheck { caller, from, to };
    let checked = gains
        .leave(batch, &source, &found.entry)
        .and_then(|()| gains.enter(batch, &target, &found.entry));
    match checked {
        Err(OpError::Rejected(why)) if why.reason == VersioningReason::MustCopy.into() => {
            return reject(Reason::CannotLink);
        }
        checked => checked?,
    }
    links::add_name(batch, caller, &source, &found.entry, target.name)?;
    access::output(batch, caller, &source, &found.entry, Effect::Changed)
}

/// Returns the location of a name that the caller may create.
fn free_name(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<EntryLocation> {
    let location = access::target(batch, caller, path)?;
    let taken = resolve::find(batch, location.parent, &location.name)?;
    let taken = taken.as_ref().map(|found| &found.entry);
    access::precondition(batch, caller, &location, Precondition::Absent, taken)?;
    access::create(batch, caller, &location, Kind::File)?;
    Ok(location)
}

/// The rule of Linux's `protected_hardlinks`. Any user could otherwise block a file, with a lock on
/// its new name.
fn may_link(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &FileInfo,
) -> StepResult<bool> {
    if !caller.checked || caller.counts_as_owner(&file.attrs) {
        return Ok(true);
    }
    let mut may = file.kind() == Kind::File && file.attrs.mode & SET_ID_BITS == 0;
    let subject = Subject::File(file);
    let details = Details::default();
    for action in [Action::Read, Action::Write] {
        may &= permission::verdict(batch, caller, action, location, subject, details)?.is_allowed();
    }
    Ok(may)
}
