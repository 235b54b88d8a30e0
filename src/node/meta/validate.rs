//! Validates a mutation request and estimates its cost. Called by the shard's leader before it
//! proposes the request; changes no state.

use crate::caller::Caller;
use crate::cluster::component::Cluster;
use crate::replica::group::Group;
use dfs_core::codec;
use dfs_core::error::{Error, Invalid, Reason, Result};
use dfs_core::limits::{
    MUTATION_BYTES_MAX, PATH_BYTES_MAX, REQUEST_EXTENTS_MAX, REQUEST_TOKENS_MAX, SESSION_SLOTS_MAX,
};
use dfs_core::types::{DfsPath, Replacement};
use dfs_proto::delegation::QueuedBatch;
use dfs_proto::{LeaseOp, LockTokens, MultipartStep, Mutation, ObjectStep, Op, Proof};
use dfs_shard::txn::trial::cleared_path;

/// Encoded size of a mutation's optional fields: twice the most lock tokens with the longest paths.
const EXTENSIONS_BYTES_MAX: usize = 2 * REQUEST_TOKENS_MAX * PATH_BYTES_MAX;

/// Returns whether an operation adds data. All other operations must work on a full disk.
pub(super) fn needs_space(op: &Op) -> bool {
    if let Op::Object(op) = op {
        return match &op.step {
            ObjectStep::Reserve { .. } | ObjectStep::PutDirMarker { .. } => true,
            ObjectStep::Put(put) => put.data.staged.is_none(),
            ObjectStep::Delete { .. }
            | ObjectStep::Version(..)
            | ObjectStep::DeleteDirMarker
            | ObjectStep::DeleteBucket => false,
        };
    }
    if let Op::Multipart(op) = op {
        return match &op.step {
            MultipartStep::Create { .. } | MultipartStep::ReservePart { .. } => true,
            MultipartStep::PutPart { data, .. } => data.staged.is_none(),
            MultipartStep::Complete(..) | MultipartStep::Abort => false,
        };
    }
    matches!(op, Op::Mkdir { .. } | Op::Reserve { .. } | Op::Stage { .. })
        // A write that only commits an upload has its data stored already.
        || matches!(op, Op::Write(write) if write.body.data().iter().all(|it| it.staged.is_none()))
}

/// Checks a mutation's limits before any work is done for it.
///
/// # Errors
/// `usage`; `denied` if it names a path at or below `.snap`.
pub(super) fn validate_mutation(mutation: &Mutation) -> Result<()> {
    if !(1..=Mutation::ops_max(mutation.atomic)).contains(&mutation.ops.len()) {
        return Err(Reason::Invalid(Invalid::OpCount).into());
    }
    if mutation.slot.0 >= SESSION_SLOTS_MAX {
        return Err(Reason::Invalid(Invalid::Slot).into());
    }
    if mutation.atomic && mutation.ops.iter().any(Op::is_on_object) {
        return Err(Reason::Invalid(Invalid::ObjectInBatch).into());
    }
    let has_stray_options = |op: &Op| op.posix_options().is_some() && !op.has_posix_form();
    if mutation.ops.iter().any(has_stray_options) {
        return Err(Reason::Invalid(Invalid::Payload).into());
    }
    let is_lone_snapshot_op = !mutation.atomic && matches!(mutation.ops[..], [Op::Snapshot(_)]);
    if !is_lone_snapshot_op && mutation.ops.iter().any(|op| matches!(op, Op::Snapshot(_))) {
        return Err(Reason::Invalid(Invalid::Snapshot).into());
    }
    if clears_after_move(&mutation.ops) {
        let why = "an operation on an object cannot follow a rename or an undelete in one request";
        return Err(Error::usage(why).hint("send them in separate requests"));
    }
    if codec::encoded_len(&mutation.extensions) > EXTENSIONS_BYTES_MAX {
        return Err(Error::usage(format!(
            "the lock tokens of a request may have at most {EXTENSIONS_BYTES_MAX} bytes"
        )));
    }
    let bytes = codec::encoded_len(mutation);
    if bytes > MUTATION_BYTES_MAX {
        return Err(Error::usage(format!(
            "a request may have at most {MUTATION_BYTES_MAX} bytes, not {bytes}"
        )));
    }
    ensure_live_paths(mutation)
}

/// Rejects what only a holder sends, in a shard whose state machine has no delegations yet.
pub(super) async fn ensure_delegations_supported(shard: &Group, mutation: &Mutation) -> Result<()> {
    let shrinks = |op: &Op| matches!(op, Op::Lease(op) if matches!(**op, LeaseOp::Shrink { .. }));
    let needs_delegation =
        mutation.extensions.contains::<QueuedBatch>() || mutation.ops.iter().any(shrinks);
    if needs_delegation && !shard.applied_header()?.has_delegations() {
        // A new leader may not have applied the upgrade yet.
        Box::pin(shard.raft.read_barrier()).await?;
        if !shard.applied_header()?.has_delegations() {
            return Err(Reason::DelegationRevoked.into());
        }
    }
    Ok(())
}

/// Keeps snapshot paths out of the log. Nothing there can change, and a replica of an older version
/// could not decode the longest of them.
fn ensure_live_paths(mutation: &Mutation) -> Result<()> {
    for op in &mutation.ops {
        op.path().map_or(Ok(()), DfsPath::ensure_live)?;
        if let Op::Rename { to, .. } | Op::Link { to, .. } = op {
            to.ensure_live()?;
        }
    }
    let LockTokens(tokens) = mutation.extensions.get().unwrap_or_default();
    tokens.iter().try_for_each(|token| token.path.ensure_live())
}

/// Returns whether an operation that removes a directory without keys follows one that may move a
/// directory. The leader finds the child shards to check for keys by their paths before the request,
/// so it would miss one that the request has moved there.
fn clears_after_move(ops: &[Op]) -> bool {
    let may_move_dir = |op: &Op| match op {
        Op::Rename { replace, .. } => !matches!(replace, Replacement::Object { .. }),
        _ => matches!(op, Op::Undelete { .. }),
    };
    let mut rest = ops.iter().skip_while(|op| !may_move_dir(op));
    rest.any(|op| cleared_path(op).is_some())
}

/// Counts the extents of a request. Call it after embedded content was cut into chunks: no replica
/// could decode a log entry with too many.
///
/// # Errors
/// `usage` above the limit for one request.
pub(super) fn count_extents(ops: &[Op]) -> Result<u64> {
    let extents: usize = ops.iter().map(|op| op.extents().len()).sum();
    if extents > REQUEST_EXTENTS_MAX {
        return Err(Error::usage(format!(
            "a request may have at most {REQUEST_EXTENTS_MAX} extents, not {extents}"
        )));
    }
    Ok(extents as u64)
}

/// Checks that the caller has a proof for each range of a chunk that the operations name.
///
/// # Errors
/// `Reason::BadProof`, `Reason::TicketExpired`; `busy` if a proof's key has not arrived yet.
pub(super) fn verify_proofs(
    cluster: &Cluster,
    caller: &Caller,
    ops: &[Op],
    proofs: &[Proof],
) -> Result<()> {
    let mut proofs = proofs.iter();
    let mut signer = None;
    for range in ops.iter().flat_map(Op::chunks) {
        let signer = signer.get_or_insert_with(|| cluster.signer(caller.uid));
        signer.verify_range(proofs.next().ok_or(Reason::BadProof)?, range)?;
    }
    Ok(())
}
