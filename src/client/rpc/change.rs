//! Pure: a change as its sender describes it, and the response to it.

use crate::api::error::invalid_response;
use crate::api::options::OpIds;
use crate::state::opid::OpId;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::SESSION_HORIZON_MS;
use dfs_core::types::{Ack, DfsPath};
use dfs_proto::delegation::QueuedBatch;
use dfs_proto::{Mutation, Op, OpOutput, OpResult, Proof, WriteTicket};
use serde::Serialize;
use std::time::Duration;
use xxhash_rust::xxh3::Xxh3Default;

/// The bytes of a request that are hashed together.
const DIGEST_BUFFER_BYTES: usize = 1_024;

/// How much longer than the client's timeout a request that may have been executed is repeated. Its
/// session may be half the horizon old already, and the shard must still have its reply.
pub(crate) const OUTCOME_WAIT: Duration = Duration::from_millis(SESSION_HORIZON_MS / 3);

/// The operations of one request, and how to send them. Set what differs from the default:
/// `ChangeRequest { proofs, ack, ..ChangeRequest::new(ops).under(ids, step) }`.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangeRequest {
    pub(crate) ops: Vec<Op>,
    /// One proof for each range that [`Op::chunks`] returns, in order over all operations.
    pub(crate) proofs: Vec<Proof>,
    /// Either all operations commit or none does.
    pub(crate) atomic: bool,
    /// How many copies of each referenced chunk must be durable.
    pub(crate) ack: Ack,
    pub(crate) ids: OpIds,
    /// Distinguishes the requests of a command that share `ids`. Empty for its only request.
    pub(crate) step: String,
    /// The [`digest_of`] what the user asked for, if the operations can differ between two runs of
    /// the command. `None`: that of the operations.
    pub(crate) digest: Option<u64>,
    /// The path of the operations that have none, such as an upload's target. It routes them, and
    /// appears in their errors.
    pub(crate) path: Option<DfsPath>,
    /// How much longer than the client's timeout the request is repeated once it may have been
    /// executed.
    pub(crate) outcome_wait: Duration,
    /// A policy may get a redundancy that survives fewer failures than the cluster.
    pub(crate) allows_lower_tolerance: bool,
    /// Present if the operations were queued under a write delegation.
    pub(crate) queued: Option<QueuedBatch>,
}

impl ChangeRequest {
    /// Returns a change of independent operations with an automatic id.
    pub(crate) fn new(ops: Vec<Op>) -> ChangeRequest {
        ChangeRequest {
            ops,
            ..ChangeRequest::default()
        }
    }

    /// Returns this change as one step of the command with these ids.
    pub(crate) fn under(self, ids: &OpIds, step: &str) -> ChangeRequest {
        ChangeRequest {
            ids: ids.clone(),
            step: step.to_owned(),
            ..self
        }
    }

    /// Returns the path of one of the operations.
    pub(crate) fn path_of<'a>(&'a self, op: &'a Op) -> Option<&'a DfsPath> {
        op.path().or(self.path.as_ref())
    }

    /// Returns the operations at these ascending indices as a change with an automatic id.
    pub(crate) fn select(&self, indices: &[usize]) -> ChangeRequest {
        let mut part = ChangeRequest {
            ack: self.ack,
            allows_lower_tolerance: self.allows_lower_tolerance,
            path: self.path.clone(),
            ..ChangeRequest::default()
        };
        let mut proofs = self.proofs.iter();
        for (index, op) in self.ops.iter().enumerate() {
            let own: Vec<&Proof> = proofs.by_ref().take(op.chunks().count()).collect();
            if indices.binary_search(&index).is_ok() {
                part.ops.push(op.clone());
                part.proofs.extend(own);
            }
        }
        part
    }

    /// Returns the same request under the same id, but with only the operations at these ascending
    /// indices. The others are skipped.
    pub(crate) fn restrict(&self, indices: &[usize]) -> ChangeRequest {
        let mut part = self.select(indices).under(&self.ids, &self.step);
        let own = std::mem::replace(&mut part.ops, vec![Op::Skip; self.ops.len()]);
        for (index, op) in indices.iter().zip(own) {
            part.ops[*index] = op;
        }
        part.digest = Some(self.digest());
        part
    }

    /// Returns the value of [`Mutation::digest`].
    pub(super) fn digest(&self) -> u64 {
        self.digest
            .unwrap_or_else(|| digest_of(&(self.atomic, &self.ops)))
    }

    /// Fails with `usage` unless one request can hold the operations.
    pub(super) fn ensure_op_count(&self) -> Result<()> {
        let count = self.ops.len();
        let limit = Mutation::ops_max(self.atomic);
        if (1..=limit).contains(&count) {
            Ok(())
        } else {
            Err(Error::usage(format!(
                "a request must have 1 to {limit} operations, not {count}"
            )))
        }
    }

    /// Words the rejections among a shard's results, each with the path of its operation.
    pub(crate) fn word(&self, results: Vec<OpResult>) -> Vec<Result<OpOutput>> {
        let word = |(result, op): (OpResult, &Op)| {
            result.map_err(|rejection| rejection.to_error(op, self.path.as_ref()))
        };
        results.into_iter().zip(&self.ops).map(word).collect()
    }
}

/// Returns the hash by which a shard tells a retry from another request under the same id.
pub(crate) fn digest_of<T: Serialize + ?Sized>(request: &T) -> u64 {
    let mut hasher = Xxh3Default::new();
    // Most pieces are single bytes, and each update has a fixed cost.
    let mut small = Vec::new();
    codec::stream(request, &mut |piece| {
        if small.len() + piece.len() <= DIGEST_BUFFER_BYTES {
            return small.extend_from_slice(piece);
        }
        hasher.update(&small);
        hasher.update(piece);
        small.clear();
    });
    hasher.update(&small);
    hasher.digest()
}

/// The response to a [`ChangeRequest`].
#[derive(Debug)]
pub(crate) struct ChangeResponse {
    /// One result per operation. In a rejected atomic change, all errors but the cause are
    /// [`Reason::NotExecuted`].
    pub(crate) results: Vec<Result<OpOutput>>,
    /// For each operation, the id of the request that contained it.
    pub(crate) ids: Vec<OpId>,
    /// One ticket per reservation, in order if they are all in one shard.
    pub(crate) tickets: Vec<WriteTicket>,
}

impl ChangeResponse {
    /// Returns the id and the output of a change with a single operation.
    pub(crate) fn into_single(self) -> Result<(OpId, OpOutput)> {
        let first = self.ids.into_iter().zip(self.results).next();
        let (id, result) = first.ok_or_else(|| invalid_response("one result"))?;
        Ok((id, result?))
    }

    /// Returns the index and the error of the operation that aborted an atomic change.
    pub(crate) fn cause_of_abort(&self) -> Option<(usize, &Error)> {
        let errors = self.results.iter().enumerate();
        let errors = errors.filter_map(|(index, result)| Some((index, result.as_ref().err()?)));
        errors.min_by_key(|(_, error)| error.is(Reason::NotExecuted))
    }
}

/// Returns whether an operation was not executed because another shard owns its path.
pub(crate) fn is_redirect(result: &Result<OpOutput>) -> bool {
    matches!(result, Err(error) if error.code == Code::Redirect)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::{ChunkHash, ChunkRange, Extent, Inode, Mac, Name, ShardTime, UploadId};
    use dfs_proto::{EntryRef, UploadRef};

    fn proof(byte: u8) -> Proof {
        Proof {
            right: ChunkRange::entire(ChunkHash([byte; 32]), 1),
            expires: ShardTime(0),
            key_epoch: 0,
            mac: Mac([0; 16]),
        }
    }

    fn stage(chunks: &[u8]) -> Op {
        let entry = EntryRef {
            dir: Inode::ROOT,
            name: Name::parse("f").unwrap(),
        };
        let id = UploadId([0; 16]);
        let extent = |byte: &u8| Extent::Chunk(proof(*byte).right);
        Op::Stage {
            upload: UploadRef { entry, id },
            offset: 0,
            extents: chunks.iter().map(extent).collect(),
        }
    }

    #[test]
    fn selected_operations_keep_their_own_proofs() {
        let change = ChangeRequest {
            proofs: [1, 2, 3, 4].map(proof).into(),
            ..ChangeRequest::new(vec![stage(&[1]), stage(&[]), stage(&[2, 3]), stage(&[4])])
        };
        assert_eq!(change.select(&[1, 2]).proofs, [2, 3].map(proof));
        assert_eq!(change.select(&[0, 3]).proofs, [1, 4].map(proof));
    }

    /// Shards store digests, so a retry by a newer client must compute the same one.
    #[test]
    fn a_digest_is_the_hash_of_the_encoding() {
        for len in [0, 100, 5_000] {
            let request = (stage(&[1]), "x".repeat(len));
            let expected = xxhash_rust::xxh3::xxh3_64(&codec::encode(&request));
            assert_eq!(digest_of(&request), expected);
        }
    }

    #[test]
    fn digest_ignores_proofs_but_not_atomicity() {
        let plain = ChangeRequest::new(vec![stage(&[1])]);
        let proved = ChangeRequest {
            proofs: vec![proof(1)],
            ..plain.clone()
        };
        let atomic = ChangeRequest {
            atomic: true,
            ..plain.clone()
        };
        assert_eq!(plain.digest(), proved.digest());
        assert_ne!(plain.digest(), atomic.digest());
    }
}
