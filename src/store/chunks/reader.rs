//! Streams a chunk in verified pieces, so that a large chunk is never fully in memory.

use crate::chunks::core::{ChunkHandle, Core};
use crate::chunks::large::trailer::FragmentTrailer;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{Compression, FragmentId};
use futures::future::BoxFuture;
use std::ops::Range;
use std::sync::Arc;

/// Returns a fragment's bytes in order. It verifies every piece unless it is told not to.
pub struct ChunkReader {
    pub(super) core: Arc<Core>,
    pub(super) id: FragmentId,
    pub(super) handle: ChunkHandle,
    pub(super) offset: u64,
    pub(super) verification: Verification,
}

/// Who verifies the bytes of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verification {
    /// The store does, and quarantines a corrupt copy.
    Store,
    /// The receiver does, and repeats the read with `Store` after a mismatch. The store still
    /// verifies a copy that has no intact outboard, is compressed or is known to be corrupt. Without
    /// an outboard, a wrong offset in a pack would reveal another chunk's bytes.
    Receiver,
}

impl ChunkReader {
    /// Sets who verifies the following reads.
    pub fn verified_by(mut self, verification: Verification) -> ChunkReader {
        self.verification = verification;
        self
    }

    /// Returns the bytes of the entire chunk.
    pub fn chunk_len(&self) -> u64 {
        self.handle.encoding().chunk_len.into()
    }

    /// Returns the uncompressed bytes of the fragment, including those already read.
    pub fn fragment_len(&self) -> u64 {
        self.handle.len()
    }

    /// Returns the compression that was requested for the fragment, whether or not it shrank.
    pub fn compression(&self) -> Compression {
        self.handle.encoding().compression()
    }

    /// Returns the trailer that a copy of the fragment needs, or `None` for a replica.
    pub fn trailer(&self) -> Option<FragmentTrailer> {
        match &self.handle {
            ChunkHandle::Small(..) | ChunkHandle::Packed(_) => None,
            ChunkHandle::Large(chunk) => chunk.verifier.trailer(),
        }
    }

    /// Reads and verifies a range of the fragment, without moving the position.
    ///
    /// # Errors
    /// `corrupt` with file and offset; `usage` if the range is out of bounds.
    pub fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let len = self.fragment_len();
            if range.start > range.end || range.end > len {
                return Err(Error::usage(format!(
                    "chunk {} has {len} bytes; a read of bytes {range:?} is out of bounds",
                    self.id
                )));
            }
            self.read_range(range).await
        })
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
            let wanted = self.offset.saturating_add(max.max(1) as u64);
            let end = wanted.min(self.handle.slice_end(self.offset));
            let piece = self.read_range(self.offset..end).await?;
            self.offset = end;
            Ok(Some(piece))
        })
    }

    /// Returns the bytes of `outer` before and after `inner`. Both must lie within the fragment.
    pub(super) async fn read_margins(
        &self,
        outer: Range<u64>,
        inner: Range<u64>,
    ) -> Result<(Bytes, Bytes)> {
        let before = outer.start..inner.start;
        let after = inner.end..outer.end;
        if before.is_empty() || after.is_empty() || inner.end - inner.start > GROUP_BYTES {
            return Ok((
                self.read_range(before).await?,
                self.read_range(after).await?,
            ));
        }
        let all = self.read_range(outer).await?;
        let index = |offset: u64| (offset - before.start) as usize;
        Ok((
            all.slice(..index(before.end)),
            all.slice(index(after.start)..),
        ))
    }

    async fn read_range(&self, range: Range<u64>) -> Result<Bytes> {
        if self.verification == Verification::Receiver
            && !range.is_empty()
            && !self.core.quarantine.contains(&self.id)
            // After a failure, the verified read reports the corruption.
            && let Some(bytes) = self.read_unverified(range.clone()).await
        {
            return Ok(bytes);
        }
        self.core.read_range(self.id, &self.handle, range).await
    }

    async fn read_unverified(&self, range: Range<u64>) -> Option<Bytes> {
        match &self.handle {
            ChunkHandle::Large(chunk) if chunk.is_readable_as_stored() => {
                chunk.read_unverified(range).await.ok()
            }
            ChunkHandle::Packed(chunk) => chunk.read_unverified(range).await.ok(),
            ChunkHandle::Large(_) | ChunkHandle::Small(..) => None,
        }
    }
}
