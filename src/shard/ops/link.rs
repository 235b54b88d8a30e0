//! Pure: applies `Op::Link`, which gives a file a further name in its directory.

use crate::links;
use crate::ops::{access, rename};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::permission::{READ, WRITE};
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use dfs_core::error::Reason;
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
    if is_versioned || file.links() >= LINKS_MAX || !may_link(caller, file) {
        return reject(Reason::CannotLink);
    }
    links::add_name(batch, caller, &source, &found.entry, target.name)?;
    Ok(access::output(caller, &found.entry, Effect::Changed))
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
    access::precondition(caller, Precondition::Absent, taken)?;
    access::write_parent(caller, &location)?;
    Ok(location)
}

/// The rule of Linux's `protected_hardlinks`. Any user could otherwise block a file, with a lock on
/// its new name.
fn may_link(caller: &Caller<'_>, file: &FileInfo) -> bool {
    let is_plain = file.kind() == Kind::File && file.attrs.mode & SET_ID_BITS == 0;
    let user = caller.user;
    !caller.checked || user.owns(&file.attrs) || is_plain && user.may(&file.attrs, READ | WRITE)
}
