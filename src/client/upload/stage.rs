//! Stages the chunks of an upload as they finish, in any order. One request is in flight at a time,
//! and the next takes all chunks that have finished meanwhile. So a slow shard gets larger requests
//! instead of more.

use crate::rpc::change::Change;
use crate::upload::reservation::Upload;
use dfs_core::error::{Error, Result};
use dfs_core::types::Extent;
use dfs_proto::{Op, Proof};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The chunks of one upload that wait to be staged. Their number is bounded by the window.
#[derive(Default)]
pub(super) struct Stager {
    waiting: Mutex<Vec<Waiting>>,
    /// Held by the caller that sends the current request.
    turn: tokio::sync::Mutex<()>,
}

struct Waiting {
    offset: u64,
    proof: Proof,
    result: oneshot::Sender<Result<()>>,
}

impl Stager {
    /// Stages the chunk of `proof` at `offset`. All chunks of a request share its error.
    pub(super) async fn stage(&self, upload: &Upload<'_>, offset: u64, proof: Proof) -> Result<()> {
        let (result, mut staged) = oneshot::channel();
        self.waiting.lock().push(Waiting {
            offset,
            proof,
            result,
        });
        let _turn = self.turn.lock().await;
        if staged.is_empty() {
            let mut batch = std::mem::take(&mut *self.waiting.lock());
            batch.sort_by_key(|chunk| chunk.offset);
            let sent = upload.send(stage_change(upload, &batch)).await.map(drop);
            for chunk in batch {
                let _ = chunk.result.send(sent.clone());
            }
        }
        let cancelled = |_| Error::failed("the upload was cancelled");
        staged.try_recv().map_err(cancelled)?
    }
}

/// Returns one operation for each run of adjacent chunks.
fn stage_change(upload: &Upload<'_>, chunks: &[Waiting]) -> Change {
    let runs = chunks.chunk_by(|a, b| a.offset + u64::from(a.proof.right.len) == b.offset);
    let ops = runs.map(|run| {
        let extents = run.iter().map(|chunk| Extent::Chunk(chunk.proof.right));
        upload.stage_op(run[0].offset, extents.collect())
    });
    Change {
        proofs: chunks.iter().map(|chunk| chunk.proof).collect(),
        ack: upload.writer.options.ack,
        ..Change::new(ops.collect::<Vec<Op>>())
    }
}
