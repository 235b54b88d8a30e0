//! Pure: checks a precondition without changing anything (`Op::Check`).

use crate::ops::access;
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::resolve;
use crate::state::write_batch::WriteBatch;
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
    let entry = match access::locate(batch, caller, path)? {
        Some(at) => resolve::find(batch, at.parent, &at.name)?.map(|found| found.entry),
        None if resolve::is_own_root(batch, path)? => Some(resolve::root_entry(batch)?),
        None => return reject(Reason::WrongShard),
    };
    access::precondition(caller, precondition, entry.as_ref())?;
    match entry {
        Some(entry) => Ok(access::output(caller, &entry, Effect::Unchanged)),
        None if precondition == Precondition::Any => reject(Reason::NoSuchEntry),
        None => Ok(OpOutput {
            etag: ETag::default(),
            effect: Effect::Unchanged,
        }),
    }
}
