//! The pieces of a file's content. A content is a sequence of extents without gaps or overlaps, so
//! an extent's offset in the file is the sum of the lengths before it.

use crate::limits::{CHUNK_BYTES_MAX, GROUP_BYTES, INLINE_BYTES_MAX};
use crate::values::ids::{ChunkHash, PageId};
use crate::values::redundancy::Redundancy;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;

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

    /// Returns whether the range is not empty, lies in its chunk, and consists of entire
    /// verification groups. Only then can it be verified without revealing the bytes next to it.
    pub fn is_valid(&self) -> bool {
        let end = self.end();
        let chunk_len = u64::from(self.chunk_len);
        self.len > 0
            && end <= chunk_len
            && chunk_len <= CHUNK_BYTES_MAX
            && u64::from(self.offset).is_multiple_of(GROUP_BYTES)
            && (end == chunk_len || end.is_multiple_of(GROUP_BYTES))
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
    /// if that part is empty, exceeds the extent, or cuts a verification group of a chunk.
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
    fn a_chunk_is_cut_only_between_verification_groups() {
        let len = 2 * GROUP_BYTES + 10;
        let extent = Extent::Chunk(ChunkRange::entire(ChunkHash([1; 32]), len as u32));
        assert!(extent.slice(0, GROUP_BYTES).is_some());
        assert!(extent.slice(GROUP_BYTES, len).is_some());
        assert_eq!(extent.slice(1, GROUP_BYTES), None);
        assert_eq!(extent.slice(0, len - 1), None);
        assert_eq!(extent.slice(0, len + 1), None);
    }
}
