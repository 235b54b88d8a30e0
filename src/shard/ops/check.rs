//! Pure: checks a precondition without changing anything (`Op::Check`).

use crate::ops::access;
use crate::schema::records::Entry;
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::write_batch::WriteBatch;
use crate::state::{precondition, resolve};
use dfs_access::{Action, Details, Subject};
use dfs_core::error::{Invalid, Reason};
use dfs_core::types::{DfsPath, ETag, Precondition};
use dfs_proto::{Effect, OpOutput};

/// Applies `Op::Check`.
pub(crate) fn check(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    precondition: Precondition,
) -> StepResult<OpOutput> {
    if precondition == Precondition::Supersede {
        return reject(Reason::Invalid(Invalid::Precondition));
    }
    let Some(location) = &access::locate(batch, caller, path)? else {
        if !resolve::is_own_root(batch, path)? {
            return reject(Reason::WrongShard);
        }
        access::look_up_root(batch, caller)?;
        let root = resolve::root_entry(batch)?;
        precondition::check(precondition, Some(&root))?;
        return Ok(root.output(Effect::Unchanged));
    };
    let entry = resolve::find(batch, location.parent, &location.name)?.map(|found| found.entry);
    if let Some(file) = entry.as_ref().and_then(Entry::file).map(Subject::File) {
        access::require(
            batch,
            caller,
            Action::Lookup,
            location,
            file,
            Details::default(),
        )?;
    }
    access::precondition(batch, caller, location, precondition, entry.as_ref())?;
    match entry {
        Some(entry) => access::output(batch, caller, location, &entry, Effect::Unchanged),
        None if precondition == Precondition::Any => reject(Reason::NoSuchEntry),
        None => Ok(OpOutput {
            etag: ETag::default(),
            effect: Effect::Unchanged,
        }),
    }
}
