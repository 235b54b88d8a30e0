//! Assembles a fragment from the intact groups of corrupt copies, when too few intact ones are left.
//!
//! It is an ordinary write: the store verifies and syncs the new copy before it replaces the corrupt
//! one, which may hold the only intact copy of a group. The other holders then repair theirs.

use crate::chunk::component::Chunks;
use crate::chunk::erasure::stripe::Block;
use crate::chunk::fetch::inspect::{Inspection, Recipe};
use crate::chunk::fetch::plan::Step;
use crate::chunk::gather::outboard_of;
use crate::chunk::handoff::{ChunkContent, ReplicaSource};
use crate::chunk::search::{FIND_TIMEOUT, is_lost};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ChunkId, FragmentId};
use dfs_store::chunks::FragmentTrailer;
use futures::future::{BoxFuture, try_join_all};

/// Attempts beyond one for each copy. An attempt ends at the first corruption that its holder did not
/// know of, and the next inspection then covers that copy.
const EXTRA_ATTEMPTS: usize = 2;

impl Chunks {
    /// Assembles a fragment and stores it locally. Returns the length of its chunk, or `None` if the
    /// nodes that are up have too little of it, now or at a recent attempt.
    ///
    /// # Errors
    /// Those of this node, or of another that may have what is missing.
    pub(crate) fn assemble(&self, fragment: FragmentId) -> BoxFuture<'_, Result<Option<u32>>> {
        Box::pin(async move {
            let chunk = fragment.chunk;
            let nodes = self.nodes_up();
            if !self.is_assembly_due(chunk, nodes.len()) {
                return Ok(None);
            }
            let mut has_read = false;
            for _ in 0..chunk.redundancy.width() + EXTRA_ATTEMPTS {
                let found = self.inspect(chunk, &nodes).await;
                has_read |= !found.corrupt.is_empty();
                let Some(recipe) = self.recipe(fragment, &found).await else {
                    found.failure.map_or(Ok(()), Err)?;
                    break;
                };
                has_read = true;
                match self.store_assembled(fragment, &found, recipe).await {
                    Ok(true) => {
                        tracing::info!(%fragment, "assembled a chunk from corrupt copies");
                        self.assembly_backoff.lock().record_success(chunk);
                        self.repair_queue.hint_missing(found.corrupt);
                        return Ok(Some(found.chunk_len));
                    }
                    Ok(false) => break,
                    Err(error) if is_lost(&error) => {}
                    Err(error) => return Err(error),
                }
            }
            if has_read {
                self.postpone_assembly(chunk, nodes.len());
            }
            Ok(None)
        })
    }

    /// Returns whether the corrupt copies of a chunk suffice for its repair, as far as is known.
    pub(crate) fn can_assemble(&self, chunk: ChunkId) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let nodes = self.nodes_up();
            if !self.is_assembly_due(chunk, nodes.len()) {
                return false;
            }
            let found = self.inspect(chunk, &nodes).await;
            for index in 0..chunk.redundancy.needed() as u8 {
                if self.recipe(chunk.fragment(index), &found).await.is_none() {
                    if !found.corrupt.is_empty() && found.failure.is_none() {
                        self.postpone_assembly(chunk, nodes.len());
                    }
                    return false;
                }
            }
            true
        })
    }

    fn is_assembly_due(&self, chunk: ChunkId, nodes: usize) -> bool {
        let now = self.env.clock.now();
        self.assembly_backoff.lock().is_due(chunk, nodes, now)
    }

    fn postpone_assembly(&self, chunk: ChunkId, nodes: usize) {
        let now = self.env.clock.now();
        (self.assembly_backoff.lock()).record_failure(chunk, nodes, now);
    }

    /// Returns false, and stores nothing, if decoded bytes do not match the chunk's hash.
    async fn store_assembled(
        &self,
        fragment: FragmentId,
        found: &Inspection,
        recipe: Recipe,
    ) -> Result<bool> {
        let content = ChunkContent {
            len: found.chunk_len,
            compression: found.compression,
            source: ReplicaSource::Stream,
        };
        let (_pin, mut writer) = self.begin_write(fragment, &content).await?;
        let mut trailer = None;
        match recipe {
            Recipe::Combined(bytes) => writer.write(bytes).await?,
            Recipe::Steps(steps) => {
                for step in steps {
                    let Some(block) = self.run_step(fragment, step).await? else {
                        return Ok(false);
                    };
                    writer.write(block.0).await?;
                    trailer = block.1;
                }
            }
        }
        writer.finish_with(trailer).await?;
        Ok(true)
    }

    /// Returns the bytes of a step and the fragment's trailer. `None`: they do not match the hash.
    async fn run_step(
        &self,
        fragment: FragmentId,
        step: Step,
    ) -> Result<Option<(Bytes, Option<FragmentTrailer>)>> {
        let Step { stripe, holders } = step;
        let _permit = self.stripe_permits.acquire().await;
        let mut reads = Vec::new();
        for holder in &holders {
            reads.push(self.read_stripe_on(*holder, stripe, FIND_TIMEOUT, true));
        }
        let read = try_join_all(reads).await?;
        let first = read.first();
        let first = first.ok_or_else(|| Error::failed("a step has no source"))?;
        if !stripe.code.is_erasure_coded() {
            // The holder has verified these groups, and the writer verifies the entire replica.
            return Ok(Some((first.bytes.clone(), None)));
        }
        let outboard = outboard_of(first.trailer.clone())?;
        let indexes = holders.iter().map(|(_, source)| source.index);
        let blocks: Vec<Block> = indexes.zip(read.into_iter().map(|it| it.bytes)).collect();
        let recover = move || {
            let bytes = stripe.recover(&outboard, &blocks, fragment.index)?;
            Some((bytes, Some(FragmentTrailer::new(outboard))))
        };
        Ok(self.env.run_blocking(recover).await)
    }
}
