//! Pure: remembers which groups of which fragments were read lately, so that a first read can bypass
//! the page cache and a second one can fill it.
//!
//! These are two generations of a blocked Bloom filter (Putze, Sanders and Singler, 2007). When the
//! newer is full, the older is forgotten. A false positive only caches a group too early.

use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::FragmentId;
use std::ops::Range;

/// Groups for each word of a full generation. About 1 % of the lookups then give a false positive.
const GROUPS_PER_WORD: usize = 4;
/// Bits that a group sets in its word.
const BITS_PER_GROUP: u32 = 4;
/// The least size of a generation: 64 MiB of data.
const WORDS_MIN: usize = 256;

pub(super) struct ReadHistory {
    newer: Vec<u64>,
    older: Vec<u64>,
    /// Groups in `newer`.
    groups: usize,
}

impl ReadHistory {
    /// Returns a history of the last `bytes / 2` to `bytes` that were read. It takes `bytes / 32_768`
    /// of memory.
    pub fn new(bytes: u64) -> ReadHistory {
        let words = ((bytes / 2 / GROUP_BYTES) as usize / GROUPS_PER_WORD).max(WORDS_MIN);
        ReadHistory {
            newer: vec![0; words],
            older: vec![0; words],
            groups: 0,
        }
    }

    /// Records the read of a range of a fragment. Returns whether all its groups were read before.
    pub fn record(&mut self, id: FragmentId, range: &Range<u64>) -> bool {
        let mut is_repeated = true;
        for group in range.start / GROUP_BYTES..range.end.div_ceil(GROUP_BYTES) {
            is_repeated &= self.record_key(key_of(id, group));
        }
        is_repeated
    }

    fn record_key(&mut self, key: u64) -> bool {
        let word = (key >> 32) as usize % self.newer.len();
        let bit = |at: u32| 1u64 << ((key >> (6 * at)) % 64);
        let bits = (0..BITS_PER_GROUP).fold(0, |bits, at| bits | bit(at));
        if self.newer[word] & bits == bits {
            return true;
        }
        let is_known = self.older[word] & bits == bits;
        if self.groups == self.newer.len() * GROUPS_PER_WORD {
            std::mem::swap(&mut self.newer, &mut self.older);
            self.newer.fill(0);
            self.groups = 0;
        }
        self.newer[word] |= bits;
        self.groups += 1;
        is_known
    }
}

/// Mixes the group and the fragment's index into the chunk's hash, with the finalizer of SplitMix64.
fn key_of(id: FragmentId, group: u64) -> u64 {
    let hash = u64::from_le_bytes(*id.chunk.hash.0.first_chunk().expect("a hash is longer"));
    let mut key = hash ^ (group << 8) ^ u64::from(id.index);
    key = (key ^ (key >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    key = (key ^ (key >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    key ^ (key >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::limits::{GIB, MIB};
    use dfs_core::types::ChunkHash;

    /// Reads these chunks, and returns how many of the reads count as repeated.
    fn repeated(history: &mut ReadHistory, chunks: Range<u32>, range: Range<u64>) -> usize {
        let id = |number: u32| FragmentId::from(ChunkHash::of(&number.to_le_bytes()));
        chunks.filter(|it| history.record(id(*it), &range)).count()
    }

    #[test]
    fn half_the_memory_is_remembered_and_more_than_all_of_it_is_not() {
        let history = &mut ReadHistory::new(GIB);
        assert_eq!(repeated(history, 0..100, 0..MIB), 0);
        assert_eq!(repeated(history, 1_000..1_500, 0..MIB), 0);
        assert_eq!(repeated(history, 1_000..1_500, 0..MIB), 500);
        assert_eq!(repeated(history, 2_000..3_100, 0..MIB), 0);
        assert_eq!(repeated(history, 1_000..1_500, 0..MIB), 0);
    }

    #[test]
    fn another_piece_of_a_chunk_is_a_first_read() {
        let history = &mut ReadHistory::new(GIB);
        for piece in 0..8 {
            let range = piece * GROUP_BYTES..(piece + 1) * GROUP_BYTES;
            assert!(repeated(history, 0..1_000, range) < 20);
        }
        assert_eq!(repeated(history, 0..1_000, 100..8 * GROUP_BYTES), 1_000);
    }
}
