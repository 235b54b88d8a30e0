//! The chunks that the latest backfill scan has found referenced, as a Bloom filter. Routine garbage
//! collection skips them, and so asks the shards only about the rest.
//!
//! The filter only spares chunks, so a wrong answer delays a deletion and never causes one. Each scan
//! has a new salt, so that no garbage is spared twice for the same reason.

use dfs_core::types::ChunkId;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// With these, one garbage chunk in 400 is spared.
const BITS_PER_CHUNK: u64 = 16;
const PROBES: u64 = 4;
/// Bounds on the size, in words of 64 bits: 32 KiB and 64 MiB.
const WORDS_MIN: u64 = 4 << 10;
const WORDS_MAX: u64 = 8 << 20;
/// With fewer bits for each chunk, it would spare more than a third of the garbage, and is not used.
const BITS_PER_CHUNK_MIN: u64 = 3;

/// A set of chunks with false positives. A scan fills it while garbage collection reads it.
pub(super) struct ReferenceFilter {
    salt: u64,
    words: Vec<AtomicU64>,
    /// Additions that have set a bit.
    added: AtomicU64,
}

impl ReferenceFilter {
    /// Returns an empty filter for about this many chunks.
    pub fn new(chunks: u64, salt: u64) -> ReferenceFilter {
        let words = (chunks.saturating_mul(BITS_PER_CHUNK) / 64).clamp(WORDS_MIN, WORDS_MAX);
        ReferenceFilter {
            salt,
            words: (0..words).map(|_| AtomicU64::new(0)).collect(),
            added: AtomicU64::new(0),
        }
    }

    pub fn add(&self, chunk: ChunkId) {
        let mut is_new = false;
        for (word, bit) in self.bits(chunk) {
            is_new |= word.fetch_or(bit, Relaxed) & bit == 0;
        }
        self.added.fetch_add(is_new.into(), Relaxed);
    }

    /// Returns true if the chunk was probably added. Always false once the filter is too full.
    pub fn spares(&self, chunk: ChunkId) -> bool {
        self.added.load(Relaxed) * BITS_PER_CHUNK_MIN <= self.bit_count()
            && (self.bits(chunk)).all(|(word, bit)| word.load(Relaxed) & bit != 0)
    }

    fn bit_count(&self) -> u64 {
        self.words.len() as u64 * 64
    }

    /// Double hashing (Kirsch and Mitzenmacher, 2006).
    fn bits(&self, chunk: ChunkId) -> impl Iterator<Item = (&AtomicU64, u64)> {
        let redundancy = u16::from_be_bytes([chunk.redundancy.data, chunk.redundancy.parity]);
        let hash = xxh3_128_with_seed(&chunk.hash.0, self.salt ^ u64::from(redundancy));
        let step = (hash >> 64) as u64 | 1;
        (0..PROBES).map(move |probe| {
            let at = (hash as u64).wrapping_add(probe.wrapping_mul(step)) % self.bit_count();
            (&self.words[(at / 64) as usize], 1 << (at % 64))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ChunkHash;

    fn chunk(number: u64) -> ChunkId {
        ChunkHash::of(&number.to_le_bytes()).into()
    }

    fn filled(expected: u64, added: u64, salt: u64) -> ReferenceFilter {
        let filter = ReferenceFilter::new(expected, salt);
        (0..added).for_each(|number| filter.add(chunk(number)));
        filter
    }

    #[test]
    fn little_garbage_is_spared_and_other_garbage_under_the_next_salt() {
        let [first, second] = [1 << 20, 2 << 20].map(|salt| filled(20_000, 20_000, salt));
        assert!((0..20_000).all(|number| first.spares(chunk(number))));
        let garbage = (20_000..40_000).map(chunk);
        let spared = Vec::from_iter(garbage.filter(|it| first.spares(*it)));
        assert!((1..100).contains(&spared.len()), "{}", spared.len());
        assert!(spared.iter().filter(|it| second.spares(**it)).count() < 3);
    }

    #[test]
    fn an_overfull_filter_spares_nothing() {
        assert!(!filled(0, 200_000, 0).spares(chunk(0)));
    }
}
