//! Validates a mutation request and estimates its cost. Called by the shard's leader before it
//! proposes the request; changes no state.

use crate::caller::Caller;
use crate::cluster::component::Cluster;
use dfs_core::codec;
use dfs_core::error::{Error, Invalid, Reason, Result};
use dfs_core::limits::{
    MUTATION_BYTES_MAX, PATH_BYTES_MAX, REQUEST_EXTENTS_MAX, REQUEST_TOKENS_MAX, SESSION_SLOTS_MAX,
};
use dfs_core::types::DfsPath;
use dfs_proto::{LockTokens, Mutation, Op, Proof};

/// Encoded size of a mutation's optional fields: twice the most lock tokens with the longest paths.
const EXTENSIONS_BYTES_MAX: usize = 2 * REQUEST_TOKENS_MAX * PATH_BYTES_MAX;

/// Checks a mutation's limits before any work is done for it.
///
/// # Errors
/// `usage`; `denied` if it names a path at or below `.snap`.
pub(crate) fn validate_mutation(mutation: &Mutation) -> Result<()> {
    if !(1..=Mutation::ops_max(mutation.atomic)).contains(&mutation.ops.len()) {
        return Err(Reason::Invalid(Invalid::OpCount).into());
    }
    if mutation.slot.0 >= SESSION_SLOTS_MAX {
        return Err(Reason::Invalid(Invalid::Slot).into());
    }
    if mutation.atomic && mutation.ops.iter().any(|op| op.facts().is_on_object) {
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

/// Keeps snapshot paths out of the log, because nothing there can change.
fn ensure_live_paths(mutation: &Mutation) -> Result<()> {
    for op in &mutation.ops {
        op.facts().paths().try_for_each(DfsPath::ensure_live)?;
    }
    let LockTokens(tokens) = mutation.extensions.get().unwrap_or_default();
    tokens.iter().try_for_each(|token| token.path.ensure_live())
}

/// Returns whether an operation that removes a directory without keys follows one that may move a
/// directory. The leader finds the child shards to check for keys by their paths before the request,
/// so it would miss one that the request has moved there.
fn clears_after_move(ops: &[Op]) -> bool {
    let may_move_dir = |op: &Op| {
        let facts = op.facts();
        // The rename of an object moves only a file.
        facts.cleared.is_none() && facts.roles().any(|(_, role)| role.attaches())
    };
    let mut rest = ops.iter().skip_while(|op| !may_move_dir(op));
    rest.any(|op| op.facts().cleared.is_some())
}

/// Counts the extents of a request. Call it after embedded content was cut into chunks: no replica
/// could decode a log entry with too many.
///
/// # Errors
/// `usage` above the limit for one request.
pub(crate) fn count_extents(ops: &[Op]) -> Result<u64> {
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
pub(crate) fn verify_proofs(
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
