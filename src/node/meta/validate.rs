//! Validates a mutation request and estimates its cost. Called by the shard's leader before it
//! proposes the request; changes no state.

use crate::caller::Caller;
use crate::cluster::component::Cluster;
use crate::meta::component::Meta;
use crate::replica::handle::Group;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Invalid, Reason, Result};
use dfs_core::limits::{BATCH_BYTES_MAX, REQUEST_EXTENTS_MAX, SESSION_SLOTS_MAX};
use dfs_core::types::{DfsPath, Replacement};
use dfs_proto::{MultipartStep, Mutation, ObjectStep, Op, Proof};
use dfs_shard::PARENT_DIRS_MAX;
use dfs_shard::read::UserView;
use dfs_shard::schema::command::Request;
use dfs_shard::txn::trial::cleared_path;
use std::collections::HashSet;

/// Cost of creating one directory, counted in extents.
const EXTENTS_PER_DIR: u64 = 8;
/// Encoded size of a mutation: a full batch of content, and as much again for its names.
const MUTATION_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX;

impl Meta {
    /// Returns the cost, counted in extents, of the missing ancestor directories that a request
    /// may have to create. One that the user may not look up counts as missing.
    ///
    /// # Errors
    /// `usage` above the limit for one request.
    pub(super) async fn weight_of_parents(&self, shard: &Group, request: &Request) -> Result<u64> {
        let ops = &request.mutation.ops;
        if let Some(dirs) = count_missing_ancestors(paths_with_parents(ops), |_| Ok(false))? {
            return Ok(dirs * EXTENTS_PER_DIR);
        }
        let paths: Vec<DfsPath> = paths_with_parents(ops).cloned().collect();
        let (machine, user) = (shard.machine.clone(), request.user.clone());
        let count = move || {
            let view = machine.view()?;
            count_missing_ancestors(paths.iter(), |path| {
                exists(UserView::new(&view, &user), path)
            })
        };
        let dirs = self.env.run_blocking(count).await;
        let dirs = dirs.map_err(|error| shard.handle_read_error(error))?;
        let dirs = dirs.ok_or_else(|| {
            let why = format!(
                "the directories to create have more than {PARENT_DIRS_MAX} missing ancestors"
            );
            Error::usage(why).hint("create fewer directories in one request")
        })?;
        Ok(dirs * EXTENTS_PER_DIR)
    }
}

/// Returns whether this shard has an entry at a path.
fn exists(view: UserView<'_>, path: &str) -> Result<bool> {
    match view.stat(&DfsPath::parse(path)?) {
        Err(error) if error.code == Code::Corrupt => Err(error),
        found => Ok(found.is_ok()),
    }
}

/// Returns the paths of the operations that also create their ancestors.
fn paths_with_parents(ops: &[Op]) -> impl Iterator<Item = &DfsPath> {
    ops.iter().filter_map(|op| match op {
        Op::Mkdir {
            path,
            parents: true,
            ..
        } => Some(path),
        Op::Object(op) if matches!(op.step, ObjectStep::PutDirMarker { .. }) => Some(&op.path),
        _ => cleared_path(op),
    })
}

/// Counts the ancestors of these paths that do not exist. Returns `None` for more than
/// [`PARENT_DIRS_MAX`].
///
/// # Errors
/// Those of the existence check.
fn count_missing_ancestors<'p>(
    paths: impl Iterator<Item = &'p DfsPath>,
    exists: impl Fn(&str) -> Result<bool>,
) -> Result<Option<u64>> {
    let (mut known, mut dirs) = (HashSet::new(), 0);
    for path in paths {
        let mut at = path.as_str();
        // Stop at a directory that exists or was counted: the same holds for its ancestors.
        while let Some((above, _)) = at.rsplit_once('/')
            && !above.is_empty()
            && known.insert(above)
            && !exists(above)?
        {
            dirs += 1;
            at = above;
        }
        if dirs > PARENT_DIRS_MAX {
            return Ok(None);
        }
    }
    Ok(Some(dirs))
}

/// Returns whether an operation adds data. All other operations must work on a full disk.
pub(super) fn needs_space(op: &Op) -> bool {
    let op = op.plain();
    if let Op::Object(op) = op {
        return match &op.step {
            ObjectStep::Reserve { .. } | ObjectStep::PutDirMarker { .. } => true,
            ObjectStep::Put(put) => put.data.staged.is_none(),
            ObjectStep::Delete { .. } | ObjectStep::DeleteDirMarker | ObjectStep::DeleteBucket => {
                false
            }
        };
    }
    if let Op::Multipart(op) = op {
        return match &op.step {
            MultipartStep::Create { .. } | MultipartStep::ReservePart { .. } => true,
            MultipartStep::PutPart { data, .. } => data.staged.is_none(),
            MultipartStep::Complete(_) | MultipartStep::Abort => false,
        };
    }
    matches!(op, Op::Mkdir { .. } | Op::Reserve { .. } | Op::Stage { .. })
        // A write that only commits an upload has its data stored already.
        || matches!(op, Op::Write(write) if write.body.data().iter().all(|it| it.staged.is_none()))
}

/// Checks a mutation's limits before any work is done for it.
///
/// # Errors
/// `usage`.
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
    if clears_after_move(&mutation.ops) {
        let why = "an operation on an object cannot follow a rename or an undelete in one request";
        return Err(Error::usage(why).hint("send them in separate requests"));
    }
    let bytes = codec::encoded_len(mutation);
    if bytes > MUTATION_BYTES_MAX {
        return Err(Error::usage(format!(
            "a request may have at most {MUTATION_BYTES_MAX} bytes, not {bytes}"
        )));
    }
    Ok(())
}

/// Returns whether an operation that removes a directory without keys follows one that may move a
/// directory. The leader finds the child shards to check for keys by their paths before the request,
/// so it would miss one that the request has moved there.
fn clears_after_move(ops: &[Op]) -> bool {
    let may_move_dir = |op: &Op| match op.plain() {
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
    let (mut proofs, mut signer) = (proofs.iter(), None);
    for range in ops.iter().flat_map(Op::chunks) {
        let signer = signer.get_or_insert_with(|| cluster.signer(caller.uid));
        signer.verify_range(proofs.next().ok_or(Reason::BadProof)?, range)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_shard::testing::path;

    fn mkdir_p(at: &str) -> Op {
        Op::Mkdir {
            path: path(at),
            attrs: Default::default(),
            parents: true,
        }
    }

    /// Without the limit, many new paths of maximum depth would exhaust the memory of every
    /// replica.
    #[test]
    fn ancestors_created_by_one_request_are_limited() {
        let deep = |at: u64| mkdir_p(&format!("/{at}{}", "/d".repeat(254)));
        let limit = PARENT_DIRS_MAX / 254;
        let fits: Vec<Op> = (0..limit).map(deep).collect();
        let above =
            |ops: &[Op]| count_missing_ancestors(paths_with_parents(ops), |_| Ok(false)).unwrap();
        assert_eq!(above(&fits), Some(limit * 254));
        let more: Vec<Op> = (0..=limit).map(deep).collect();
        assert_eq!(above(&more), None);
        // All but the deepest 100 ancestors of each path exist.
        let exists = |path: &str| Ok(path.matches("/d").count() < 154);
        let missing = count_missing_ancestors(paths_with_parents(&more), exists).unwrap();
        assert_eq!(missing, Some((limit + 1) * 100));
        // A shared ancestor counts once, and the named directories do not count.
        let sibling = |at: u64| mkdir_p(&format!("/a/b/c/{at}"));
        let many: Vec<Op> = (0..10_000).map(sibling).collect();
        assert_eq!(above(&many), Some(3));
    }
}
