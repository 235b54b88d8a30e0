//! Stages extents: adds them to an upload in its shard. From then on, the cluster repairs their
//! chunks and does not collect them.

use crate::rpc::change::ChangeRequest;
use crate::upload::pipeline::chunk::HeldChunk;
use crate::upload::pipeline::reservation::Upload;
use dfs_core::error::Result;
use dfs_core::limits::MIB;
use dfs_core::types::Extent;
use dfs_proto::{Op, Proof, Staged};
use futures::FutureExt;
use std::sync::Arc;

/// From this size on, a further request costs little against the transfer that it may save.
const ANNOUNCED_BYTES_MIN: u64 = 64 * MIB;

impl Upload {
    /// Fails if a large file of this size would exceed a quota, before its content is sent.
    pub(crate) async fn announce_size(&self, size: u64) -> Result<()> {
        if size < ANNOUNCED_BYTES_MIN {
            return Ok(());
        }
        Box::pin(self.send_stage_ops(vec![self.stage_op(size, Vec::new())], Vec::new())).await
    }

    /// Stages a chunk at `offset`. Chunks that finish while a request is in flight share the next.
    pub(super) async fn stage_chunk(
        self: &Arc<Self>,
        offset: u64,
        chunk: &mut HeldChunk,
    ) -> Result<()> {
        let env = self.uploader.client.env();
        let stage = |proof: Option<Proof>| {
            let call = (offset, proof.expect("a chunk is held"));
            let upload = self.clone();
            let send = move |chunks| upload.clone().send_batch(chunks).boxed();
            self.stager
                .call(env, self.shard(), size_of::<Proof>(), call, send)
        };
        self.refer_to(Some(&mut *chunk), &[], stage).await?;
        self.count_staged(offset, &[Extent::Chunk(chunk.range)]);
        Ok(())
    }

    /// Stages extents whose chunks are stored already, after all that is staged.
    pub(crate) async fn stage_extents(
        &self,
        extents: Vec<Extent>,
        proofs: Vec<Proof>,
    ) -> Result<()> {
        let offset = self.staged().size;
        let send =
            |_| self.send_stage_ops(vec![self.stage_op(offset, extents.clone())], proofs.clone());
        self.refer_to(None, &proofs, send).await?;
        self.count_staged(offset, &extents);
        Ok(())
    }

    /// Stages up to `BATCH_ITEMS_MAX` ranges of stored chunks, each at its offset.
    pub(crate) async fn stage_stored(&self, ranges: &[(u64, Extent, Proof)]) -> Result<()> {
        if ranges.is_empty() {
            return Ok(());
        }
        let mut ops = Vec::new();
        for run in ranges.chunk_by(|(at, extent, _), (next, ..)| at + extent.bytes() == *next) {
            let extents = run.iter().map(|(_, extent, _)| extent.clone());
            ops.push(self.stage_op(run[0].0, extents.collect()));
        }
        let proofs = Vec::from_iter(ranges.iter().map(|(.., proof)| *proof));
        self.refer_to(None, &proofs, |_| {
            self.send_stage_ops(ops.clone(), proofs.clone())
        })
        .await?;
        for (offset, extent, _) in ranges {
            self.count_staged(*offset, std::slice::from_ref(extent));
        }
        Ok(())
    }

    /// Returns all that is staged, as the data of a write. The shard checks the totals.
    pub(crate) fn staged(&self) -> Staged {
        let totals = self.totals.lock();
        Staged {
            upload: self.reference.id,
            size: totals.size,
            hole_bytes: totals.size - totals.data_bytes,
        }
    }

    fn count_staged(&self, mut offset: u64, extents: &[Extent]) {
        let mut totals = self.totals.lock();
        for extent in extents {
            offset += extent.bytes();
            if !matches!(extent, Extent::Hole(_)) {
                totals.data_bytes += extent.bytes();
            }
        }
        totals.size = totals.size.max(offset);
    }

    /// Sends one operation for each run of adjacent chunks. All chunks get the same result.
    async fn send_batch(self: Arc<Self>, mut chunks: Vec<(u64, Proof)>) -> Result<Vec<Result<()>>> {
        chunks.sort_by_key(|(offset, _)| *offset);
        let mut ops = Vec::new();
        for run in
            chunks.chunk_by(|(at, proof), (next, _)| at + u64::from(proof.right.len) == *next)
        {
            let extents = run.iter().map(|(_, proof)| Extent::Chunk(proof.right));
            ops.push(self.stage_op(run[0].0, extents.collect()));
        }
        let proofs = chunks.iter().map(|(_, proof)| *proof).collect();
        let staged = self.send_stage_ops(ops, proofs).await;
        Ok(vec![staged; chunks.len()])
    }

    async fn send_stage_ops(&self, ops: Vec<Op>, proofs: Vec<Proof>) -> Result<()> {
        let change = ChangeRequest {
            proofs,
            ack: self.uploader.ack,
            ..ChangeRequest::new(ops)
        };
        self.send(change).await.map(drop)
    }
}
