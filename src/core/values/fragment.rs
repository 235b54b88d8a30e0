//! Pure: the names of the fragments of a chunk, and which of its bytes each one holds.

use crate::limits::GROUP_BYTES;
use crate::values::extent::ChunkId;
use crate::values::ids::ChunkHash;
use crate::values::redundancy::Redundancy;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Range;

/// The name of what a node stores of a chunk. Data fragments come before parity fragments. Every
/// replica is fragment 0, and holds the entire chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FragmentId {
    pub chunk: ChunkId,
    pub index: u8,
}

impl FragmentId {
    /// Returns whether the redundancy is valid and has a fragment with this index.
    pub fn is_valid(self) -> bool {
        self.chunk.redundancy.is_valid() && self.chunk.fragments().any(|other| other == self)
    }

    /// Returns whether the fragment holds parity instead of bytes of the chunk.
    pub fn is_parity(self) -> bool {
        usize::from(self.index) >= self.chunk.redundancy.needed()
    }
}

impl ChunkId {
    /// Returns the fragment with this index.
    pub fn fragment(self, index: u8) -> FragmentId {
        FragmentId { chunk: self, index }
    }

    /// Returns the distinct fragments in order: k + m, or one for replicas.
    pub fn fragments(self) -> impl Iterator<Item = FragmentId> + Clone {
        let count = if self.redundancy.is_erasure_coded() {
            self.redundancy.data.saturating_add(self.redundancy.parity)
        } else {
            1
        };
        (0..count).map(move |index| self.fragment(index))
    }
}

impl From<ChunkId> for FragmentId {
    fn from(chunk: ChunkId) -> FragmentId {
        chunk.fragment(0)
    }
}

impl From<ChunkHash> for FragmentId {
    fn from(hash: ChunkHash) -> FragmentId {
        ChunkId::from(hash).fragment(0)
    }
}

impl fmt::Display for FragmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChunkId { hash, redundancy } = self.chunk;
        if redundancy.is_erasure_coded() {
            write!(f, "{hash} (fragment {} of {redundancy})", self.index)
        } else {
            write!(f, "{}", self.chunk)
        }
    }
}

/// How a chunk is cut into contiguous data fragments, between verification groups. Their numbers of
/// groups differ by at most one, and the longer ones come first. This is a stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FragmentLayout {
    redundancy: Redundancy,
    chunk_len: u32,
}

impl FragmentLayout {
    /// Returns the layout of a chunk of `chunk_len` bytes with the redundancy of its id.
    pub fn new(redundancy: Redundancy, chunk_len: u32) -> FragmentLayout {
        FragmentLayout {
            redundancy,
            chunk_len,
        }
    }

    /// Returns the bytes of the chunk that a fragment holds, or `None` for parity.
    pub fn data_range(&self, index: u8) -> Option<Range<u32>> {
        let is_data = usize::from(index) < self.redundancy.needed();
        is_data.then(|| self.start(index)..self.start(index + 1))
    }

    /// Returns the length of a fragment in bytes. Parity is as long as fragment 0, because shorter
    /// data fragments are padded with zeros for coding.
    pub fn fragment_len(&self, index: u8) -> u32 {
        match self.data_range(index) {
            Some(range) => range.end - range.start,
            None => self.start(1),
        }
    }

    /// Returns the data fragment that holds the byte at `offset`, or the last one past the end.
    pub fn index_at(&self, offset: u32) -> u8 {
        (1..self.redundancy.data)
            .rfind(|index| self.start(*index) <= offset)
            .unwrap_or(0)
    }

    /// Returns the bytes that all owners store together, before compression.
    pub fn raw_bytes(&self) -> u64 {
        let parity = self.redundancy.tolerance() as u64 * u64::from(self.fragment_len(0));
        u64::from(self.chunk_len) + parity
    }

    /// Returns the total length of the first `count` data fragments.
    fn start(&self, count: u8) -> u32 {
        let count = u64::from(count);
        let fragments = self.redundancy.needed() as u64;
        let groups = u64::from(self.chunk_len).div_ceil(GROUP_BYTES);
        let before = count * (groups / fragments) + count.min(groups % fragments);
        (before * GROUP_BYTES).min(u64::from(self.chunk_len)) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: u32 = GROUP_BYTES as u32;

    #[test]
    fn data_fragments_cover_the_chunk_and_differ_by_at_most_one_group() {
        for data in 1..=14 {
            let groups = u32::from(data) + 1..=10 * u32::from(data);
            for len in groups.flat_map(|count| count * GROUP - 1..=count * GROUP + 1) {
                let layout = FragmentLayout::new(Redundancy { data, parity: 1 }, len);
                let longest = layout.fragment_len(0);
                let mut end = 0;
                for index in 0..data {
                    let range = layout.data_range(index).unwrap();
                    assert_eq!((range.start, range.start % GROUP), (end, 0));
                    assert_eq!(layout.index_at(range.start), index);
                    assert_eq!(layout.index_at(range.end - 1), index);
                    let own = layout.fragment_len(index);
                    assert!(own <= longest && longest.div_ceil(GROUP) <= own.div_ceil(GROUP) + 1);
                    end = range.end;
                }
                assert_eq!(end, len);
                assert_eq!(layout.data_range(data), None);
                assert_eq!(layout.fragment_len(data), longest);
                assert_eq!(layout.raw_bytes(), u64::from(len + longest));
            }
        }
    }

    #[test]
    fn a_coded_chunk_has_no_empty_fragment_and_takes_less_space_than_its_replicas() {
        for (data, parity) in (2..=14).flat_map(|data| (1..=4).map(move |parity| (data, parity))) {
            let code = Redundancy { data, parity };
            let smallest = code.coded_bytes_min();
            let ends = (smallest..=3 * smallest).step_by(GROUP as usize);
            for len in ends.flat_map(|end| [end, end + 1]) {
                let layout = FragmentLayout::new(code, len);
                assert!(layout.fragment_len(data - 1) > 0, "{code}: {len}");
                let replicas = FragmentLayout::new(code.replicated(), len);
                assert!(layout.raw_bytes() < replicas.raw_bytes(), "{code}: {len}");
            }
        }
    }

    #[test]
    fn the_longer_fragments_come_first() {
        let layout = FragmentLayout::new(Redundancy { data: 4, parity: 2 }, 33 * GROUP + 5);
        let lengths = [0, 1, 2, 3].map(|index| layout.fragment_len(index));
        assert_eq!(lengths, [9 * GROUP, 9 * GROUP, 8 * GROUP, 7 * GROUP + 5]);
    }
}
