//! The pieces of a file's content. A content is a sequence of extents without gaps or overlaps, so
//! an extent's offset in the file is the sum of the lengths before it.

use crate::limits::{CHUNK_BYTES_MAX, GROUP_BYTES, INLINE_BYTES_MAX, RANGE_ALIGN_BYTES};
use crate::values::ids::{ChunkHash, PageId};
use crate::values::redundancy::Redundancy;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Range;

/// The name of a chunk. It includes the redundancy, so that placement, repair and GC need not look
/// up any policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChunkId {
    pub hash: ChunkHash,
    pub redundancy: Redundancy,
}

impl From<ChunkHash> for ChunkId {
    fn from(hash: ChunkHash) -> ChunkId {
        let redundancy = Redundancy::DEFAULT;
        ChunkId { hash, redundancy }
    }
}

impl fmt::Display for ChunkId {
    /// Writes the hash, followed by the redundancy unless that is the default.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.redundancy == Redundancy::DEFAULT {
            return write!(f, "{}", self.hash);
        }
        write!(f, "{} ({})", self.hash, self.redundancy)
    }
}

/// A byte range of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChunkRange {
    pub chunk: ChunkId,
    /// Length of the entire chunk in bytes.
    pub chunk_len: u32,
    /// Start of the range in the chunk.
    pub offset: u32,
    pub len: u32,
}

impl ChunkRange {
    /// Returns the range that covers a chunk of `len` bytes.
    pub fn entire(chunk: impl Into<ChunkId>, len: u32) -> ChunkRange {
        ChunkRange {
            chunk: chunk.into(),
            chunk_len: len,
            offset: 0,
            len,
        }
    }

    /// Returns whether the range covers its chunk.
    pub fn is_entire(&self) -> bool {
        self.offset == 0 && self.len == self.chunk_len
    }

    /// Returns the offset in the chunk at which the range ends.
    pub fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.len)
    }

    /// Returns whether the range is not empty, lies in its chunk, and is aligned to
    /// `RANGE_ALIGN_BYTES`. Only then can it be verified without revealing the bytes next to it.
    pub fn is_valid(&self) -> bool {
        let end = self.end();
        let chunk_len = u64::from(self.chunk_len);
        self.len > 0
            && end <= chunk_len
            && chunk_len <= CHUNK_BYTES_MAX
            && u64::from(self.offset).is_multiple_of(RANGE_ALIGN_BYTES)
            && (end == chunk_len || end.is_multiple_of(RANGE_ALIGN_BYTES))
    }

    /// Returns the bytes of the chunk that the range covers.
    pub fn bytes(&self) -> Range<u64> {
        self.offset.into()..self.end()
    }

    /// Returns the part of the range that contains these bytes of the chunk, widened to multiples of
    /// `align` as far as the range allows. The bytes must overlap the range.
    pub fn around(&self, bytes: Range<u64>, align: u64) -> ChunkRange {
        let start = (bytes.start - bytes.start % align).max(self.offset.into());
        let end = bytes.end.next_multiple_of(align).min(self.end());
        ChunkRange {
            offset: start as u32,
            len: (end - start) as u32,
            ..*self
        }
    }

    /// Returns the entire groups that the range overlaps.
    pub fn widened_to_groups(&self) -> ChunkRange {
        ChunkRange::entire(self.chunk, self.chunk_len).around(self.bytes(), GROUP_BYTES)
    }

    /// Cuts the range at each multiple of `step` bytes in its chunk.
    pub fn split(self, step: u64) -> impl Iterator<Item = ChunkRange> {
        let steps = u64::from(self.offset) / step..self.end().div_ceil(step);
        steps.map(move |index| self.around(index * step..(index + 1) * step, 1))
    }

    /// Returns whether every byte of `other` is in this range.
    pub fn contains(&self, other: &ChunkRange) -> bool {
        (self.chunk, self.chunk_len) == (other.chunk, other.chunk_len)
            && self.offset <= other.offset
            && other.end() <= self.end()
    }
}

/// A run of bytes of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Extent {
    /// This many zero bytes, which take no space.
    Hole(u64),
    Chunk(ChunkRange),
    /// The bytes themselves. In a request this is embedded content. In a page it is what remains of
    /// a small file that has grown.
    Inline(Bytes),
}

impl Extent {
    /// Returns the number of bytes of the file that the extent covers.
    pub fn bytes(&self) -> u64 {
        match self {
            Extent::Hole(bytes) => *bytes,
            Extent::Chunk(range) => u64::from(range.len),
            Extent::Inline(data) => data.len() as u64,
        }
    }

    /// Returns the range of a chunk that the extent refers to, if any.
    pub fn chunk(&self) -> Option<&ChunkRange> {
        match self {
            Extent::Chunk(range) => Some(range),
            Extent::Hole(_) | Extent::Inline(_) => None,
        }
    }

    /// Returns whether the extent may be stored in a page.
    pub fn is_valid(&self) -> bool {
        match self {
            Extent::Hole(bytes) => *bytes > 0,
            Extent::Chunk(range) => range.is_valid(),
            Extent::Inline(_) => (1..=INLINE_BYTES_MAX).contains(&self.bytes()),
        }
    }

    /// Returns the part from `start` to `end`, counted from the start of the extent. Returns `None`
    /// if that part is empty, exceeds the extent, or is no valid range of a chunk.
    pub fn slice(&self, start: u64, end: u64) -> Option<Extent> {
        if start >= end || end > self.bytes() {
            return None;
        }
        match self {
            Extent::Hole(_) => Some(Extent::Hole(end - start)),
            Extent::Inline(data) => Some(Extent::Inline(data.slice(start as usize..end as usize))),
            Extent::Chunk(range) => {
                let part = ChunkRange {
                    offset: range.offset.checked_add(start as u32)?,
                    len: (end - start) as u32,
                    ..*range
                };
                part.is_valid().then_some(Extent::Chunk(part))
            }
        }
    }
}

/// A page of extents with its totals, as a file version or a page index lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRef {
    pub id: PageId,
    /// Bytes of the file that the page covers, and how many of them are holes.
    pub bytes: u64,
    pub hole_bytes: u64,
    /// Number of extents, and how many of them refer to chunks.
    pub extents: u16,
    pub chunks: u16,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_widened_and_split_by_its_offsets_in_the_chunk() {
        let chunk = ChunkRange::entire(ChunkHash([1; 32]), 100);
        let range = chunk.around(17..61, 5);
        assert_eq!(range.bytes(), 15..65);
        assert_eq!(range.around(16..18, 10).bytes(), 15..20);
        assert_eq!(range.around(41..62, 10).bytes(), 40..65);
        let parts = Vec::from_iter(range.split(20).map(|part| part.bytes()));
        assert_eq!(parts, [15..20, 20..40, 40..60, 60..65]);
        assert_eq!(range.widened_to_groups(), chunk);
    }

    #[test]
    fn a_chunk_is_cut_only_at_aligned_offsets() {
        let len = 2 * RANGE_ALIGN_BYTES + 10;
        let extent = Extent::Chunk(ChunkRange::entire(ChunkHash([1; 32]), len as u32));
        assert!(extent.slice(0, RANGE_ALIGN_BYTES).is_some());
        assert!(extent.slice(RANGE_ALIGN_BYTES, len).is_some());
        assert_eq!(extent.slice(1, RANGE_ALIGN_BYTES), None);
        assert_eq!(extent.slice(0, len - 1), None);
        assert_eq!(extent.slice(0, len + 1), None);
    }
}
