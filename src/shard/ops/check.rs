//! Pure: checks a precondition without changing anything (`Op::Check`).

use crate::schema::reject::{StepResult, reject};
use crate::state::write_batch::WriteBatch;
use crate::state::{precondition, resolve};
use dfs_core::error::{Invalid, Reason};
use dfs_core::types::{DfsPath, ETag, Precondition};
use dfs_proto::{Effect, OpOutput};

/// Applies `Op::Check`.
pub(crate) fn check(
    batch: &mut WriteBatch<'_>,
    path: &DfsPath,
    precondition: Precondition,
) -> StepResult<OpOutput> {
    if precondition == Precondition::Supersede {
        return reject(Reason::Invalid(Invalid::Precondition));
    }
    let entry = match resolve::locate(batch, path)? {
        Some(at) => resolve::find(batch, at.parent, &at.name)?.map(|found| found.entry),
        None if resolve::is_own_root(batch, path)? => Some(resolve::root_entry(batch)?),
        None => return reject(Reason::WrongShard),
    };
    precondition::check(precondition, entry.as_ref())?;
    match entry {
        Some(entry) => Ok(entry.output(Effect::Unchanged)),
        None if precondition == Precondition::Any => reject(Reason::NoSuchEntry),
        None => Ok(OpOutput {
            etag: ETag::default(),
            effect: Effect::Unchanged,
        }),
    }
}
