//! Pure: runs one operation by calling the function for its kind, and rolls it back if it is
//! rejected.

use crate::ops::{
    attrs, check, dirs, leases, link, multipart, objects, posix, remove, rename, rewrite, uploads,
    write,
};
use crate::quotas::enforce::within_quotas;
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::intents::ensure_attached;
use crate::state::write_batch::WriteBatch;
use dfs_core::error::{Invalid, Reason, Result};
use dfs_proto::{AdminStep, Body, Op, OpOutput, OpResult};

/// Runs one operation within this shard.
pub(crate) fn run_op(batch: &mut WriteBatch<'_>, caller: &Caller<'_>, op: &Op) -> Result<OpResult> {
    let run = |batch: &mut WriteBatch<'_>| run_with_options(batch, caller, op);
    batch.attempt(|batch| within_quotas(batch, caller, op, None, run))
}

/// Runs an operation, as a system call if it has `PosixOptions`.
fn run_with_options(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &Op,
) -> StepResult<OpOutput> {
    ensure_attached(batch)?;
    let Some(options) = op.posix_options() else {
        return dispatch(batch, caller, op);
    };
    if matches!(op, Op::Write(write) if write.attrs.restored_version().is_some()) {
        // Its name may have only a delete marker, before and after.
        posix::check_dir(batch, caller, op, options)?;
        return dispatch(batch, caller, op);
    }
    let caller = Caller {
        posix: Some(options),
        ..*caller
    };
    posix::check(batch, &caller, op, options, None)?;
    let survivor = posix::survivor(batch, &caller, op)?;
    let output = dispatch(batch, &caller, op)?;
    match survivor {
        Some(effect) => Ok(OpOutput { effect, ..output }),
        None => posix::describe(batch, &caller, op, output),
    }
}

fn dispatch(batch: &mut WriteBatch<'_>, caller: &Caller<'_>, op: &Op) -> StepResult<OpOutput> {
    match op {
        Op::Mkdir {
            path,
            parents,
            attrs,
            ..
        } => dirs::mkdir(batch, caller, path, *parents, attrs),
        Op::Write(op) => match (&op.body, op.attrs.restored_version()) {
            (_, Some(version)) => objects::restore_version(batch, caller, op, version),
            (Body::Rewrite { data, compression }, None) => {
                rewrite::rewrite(batch, caller, op, data, *compression)
            }
            _ => write::write(batch, caller, op),
        },
        Op::Reserve {
            path,
            upload,
            precondition,
            ..
        } => uploads::reserve(batch, caller, path, *upload, *precondition),
        Op::Stage {
            upload,
            offset,
            extents,
        } => uploads::stage(batch, caller, upload, *offset, extents),
        Op::Abort(upload) => uploads::abort(batch, caller, upload),
        Op::Remove {
            path,
            what,
            precondition,
            purge,
            ..
        } => remove::remove(batch, caller, path, *what, *precondition, *purge),
        Op::Rename {
            from, to, replace, ..
        } => rename::rename(batch, caller, from, to, *replace),
        Op::Link { from, to, .. } => link::link(batch, caller, from, to),
        Op::SetAttrs {
            path,
            precondition,
            attrs,
            ..
        } => attrs::set_attrs(batch, caller, path, *precondition, attrs),
        Op::SetPolicy { path, set, reset } => attrs::set_policy(batch, caller, path, set, *reset),
        Op::SetDocument { path, kind, text } => {
            objects::set_document(batch, caller, path, *kind, text.as_deref())
        }
        Op::SetQuota { path, change } => attrs::set_quota(batch, caller, path, *change),
        Op::Administer { path, step } => match &**step {
            AdminStep::CopyDocument { kind, document } => {
                objects::copy_document(batch, caller, path, *kind, document)
            }
            AdminStep::RestoreHiddenDir { attrs, origin } => {
                dirs::restore_hidden(batch, caller, path, attrs, *origin)
            }
            step => attrs::administer(batch, caller, path, step),
        },
        Op::Undelete { path } => remove::undelete(batch, caller, path),
        Op::Check {
            path, precondition, ..
        } => check::check(batch, caller, path, *precondition),
        Op::Lease(op) => leases::apply(batch, caller, op),
        Op::Multipart(op) => multipart::apply(batch, caller, op),
        Op::Object(op) => objects::apply(batch, caller, op),
        // It needs its request, so `run::run_op` runs it. It cannot be prepared.
        Op::Snapshot(_) => reject(Reason::Invalid(Invalid::Snapshot)),
        Op::Skip => reject(Reason::WrongShard),
    }
}
