//! Streams a chunk in verified pieces, so that a large chunk is never fully in memory.

use crate::chunks::core::{ChunkHandle, Core};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::ChunkHash;
use futures::future::BoxFuture;
use std::sync::Arc;

/// Returns a chunk's bytes in order, verifying every piece.
pub struct ChunkReader {
    pub(super) core: Arc<Core>,
    pub(super) hash: ChunkHash,
    pub(super) handle: ChunkHandle,
    pub(super) offset: u64,
}

impl ChunkReader {
    /// Returns the total length of the chunk, not the remaining length.
    pub fn chunk_len(&self) -> u64 {
        self.handle.len()
    }

    /// Returns the next piece of at most `max` bytes, or `None` at the end. Pieces stop at slice
    /// boundaries, so that nothing is read twice.
    ///
    /// # Errors
    /// `corrupt` with file and offset. The pieces returned earlier are valid.
    pub fn next(&mut self, max: usize) -> BoxFuture<'_, Result<Option<Bytes>>> {
        Box::pin(async move {
            let len = self.handle.len();
            if self.offset >= len {
                return Ok(None);
            }
            let boundary = (self.offset + 1).next_multiple_of(self.core.options.slice_bytes);
            let wanted = self.offset.saturating_add(max.max(1) as u64);
            let end = wanted.min(boundary).min(len);
            let piece = self
                .core
                .read_range(self.hash, &self.handle, self.offset..end)
                .await?;
            self.offset = end;
            Ok(Some(piece))
        })
    }
}
