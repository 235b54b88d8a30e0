//! Streams a chunk in verified pieces, so that a large chunk is never fully in memory.

use crate::chunks::core::{ChunkHandle, Core};
use crate::chunks::large::outboard::Outboard;
use crate::chunks::large::trailer::FragmentTrailer;
use bytes::Bytes;
use dfs_core::error::{Error, Invalid, Reason, Result};
use dfs_core::outboard;
use dfs_core::types::{ChunkRange, Compression, FragmentId};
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
            ChunkHandle::Small(record, _) => record.trailer.clone(),
            ChunkHandle::Large(chunk, ..) => chunk.verifier.trailer(),
        }
    }

    /// Returns whether the reader holds all of the fragment in memory, which its pieces then share.
    pub fn is_in_memory(&self) -> bool {
        matches!(self.handle, ChunkHandle::Small(..))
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

    /// Returns the chaining values with which a client verifies a range of this replica against the
    /// chunk's hash; see [`dfs_core::outboard`]. An entire chunk needs none.
    ///
    /// # Errors
    /// `corrupt` with file and offset; `usage` if it is no valid range of the replica.
    pub fn outboard(&self, range: ChunkRange) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            self.ensure_has(&range)?;
            if range.is_entire() {
                return Ok(Bytes::new());
            }
            self.outboard_of_part(range).await
        })
    }

    fn ensure_has(&self, range: &ChunkRange) -> Result<()> {
        let is_valid = range.is_valid()
            && range.chunk == self.id.chunk
            && !range.chunk.redundancy.is_erasure_coded()
            && u64::from(range.chunk_len) == self.chunk_len();
        if !is_valid {
            return Err(Reason::Invalid(Invalid::Extent).into());
        }
        Ok(())
    }

    async fn outboard_of_part(&self, range: ChunkRange) -> Result<Bytes> {
        let Some(stored) = self.stored_outboard() else {
            let bytes = self.read_range(0..self.chunk_len()).await?;
            let hash = move || outboard::from_chunk(&range, &bytes);
            return Ok(self.core.env.run_blocking(hash).await);
        };
        let groups = stored.align_to_groups(range.bytes());
        let before = self.read_range(groups.start..range.offset.into()).await?;
        let after = self.read_range(range.end()..groups.end).await?;
        Ok(stored.for_range(&range, &before, &after))
    }

    /// Returns the outboard and the bytes of each range, with one read from the first group to the
    /// last. Together they keep at most twice their size in memory.
    pub(super) async fn read_with_outboards(
        &self,
        ranges: &[ChunkRange],
    ) -> Result<Vec<(Bytes, Bytes)>> {
        ranges.iter().try_for_each(|range| self.ensure_has(range))?;
        let stored = self.stored_outboard();
        let groups_of = |range: &ChunkRange| {
            stored.map_or(0..self.chunk_len(), |it| it.align_to_groups(range.bytes()))
        };
        let span = ranges
            .iter()
            .map(groups_of)
            .reduce(|a, b| a.start.min(b.start)..a.end.max(b.end));
        let span = span.unwrap_or_default();
        let all = self.read_range(span.clone()).await?;
        let part =
            |from: u64, to: u64| &all[(from - span.start) as usize..(to - span.start) as usize];
        let wanted_bytes: usize = ranges.iter().map(|range| range.len as usize).sum();
        let mut results = Vec::with_capacity(ranges.len());
        for range in ranges {
            let groups = groups_of(range);
            let Range { start, end } = range.bytes();
            let outboard = match stored {
                _ if range.is_entire() => Bytes::new(),
                Some(stored) => {
                    stored.for_range(range, part(groups.start, start), part(end, groups.end))
                }
                None => self.outboard_of_part(*range).await?,
            };
            let bytes = if 2 * wanted_bytes < all.len() {
                Bytes::copy_from_slice(part(start, end))
            } else {
                all.slice_ref(part(start, end))
            };
            results.push((outboard, bytes));
        }
        Ok(results)
    }

    fn stored_outboard(&self) -> Option<&Outboard> {
        match &self.handle {
            ChunkHandle::Large(chunk, ..) => Some(chunk.verifier.chunk_outboard()),
            ChunkHandle::Small(..) => None,
        }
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
            ChunkHandle::Large(chunk, reads, _) if chunk.is_readable_as_stored() => {
                chunk.data.read(reads, range).await.ok()
            }
            ChunkHandle::Large(..) | ChunkHandle::Small(..) => None,
        }
    }
}
