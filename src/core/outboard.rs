//! Pure: verifies part of a chunk against the chunk's hash, without the rest of its bytes.
//!
//! BLAKE3 is a binary tree over 1 KiB leaves (section 2.1 of its paper), and the hash is its root.
//! A valid [`ChunkRange`] divides that tree into subtrees that lie entirely inside the range or
//! entirely outside. The *outboard* of the range is the chaining values of the largest subtrees
//! outside, from left to right: at most two for each level of the tree, and none for an entire
//! chunk. A node sends it with the bytes. The reader hashes the subtrees inside, and merges all
//! values into the root.
//!
//! This is the idea of Bao. Its encodings interleave the values with the bytes and include those
//! that the reader can compute, so that it may use bytes before the last has arrived. Our readers
//! wait for the entire range, and nodes send the bytes as they are stored.

use crate::types::{ChunkHash, ChunkRange};
use blake3::Hasher;
use blake3::hazmat::{self, ChainingValue, HasherExt, Mode};
use bytes::Bytes;
use std::ops::Range;

/// Returns the outboard of a valid range. `value_of` returns the chaining value of the subtree
/// that covers these bytes of the chunk.
pub fn build(range: &ChunkRange, value_of: impl FnMut(Range<u64>) -> ChainingValue) -> Bytes {
    let outside = subtrees(range).into_iter();
    let outside = outside.filter(|subtree| !is_inside(subtree, range));
    outside.flat_map(value_of).collect()
}

/// Returns the outboard of a valid range, given all bytes of its chunk.
pub fn from_chunk(range: &ChunkRange, chunk: &[u8]) -> Bytes {
    build(range, |subtree| {
        let bytes = &chunk[subtree.start as usize..subtree.end as usize];
        chaining_value(subtree.start, bytes)
    })
}

/// Returns the chaining value of the subtree that has these bytes, at this offset in its chunk.
pub fn chaining_value(offset: u64, bytes: &[u8]) -> ChainingValue {
    hasher_at(offset).update(bytes).finalize_non_root()
}

/// Verifies the bytes of one range while they arrive.
#[derive(Debug)]
pub struct RangeVerifier {
    range: ChunkRange,
    /// The subtrees inside the range that are not yet complete, the last one first.
    pending: Vec<Range<u64>>,
    /// Hashes the next pending subtree.
    hasher: Hasher,
    /// The chaining values of the complete subtrees, from left to right.
    values: Vec<ChainingValue>,
    received_bytes: u64,
}

impl RangeVerifier {
    /// Starts to verify a range. One that is not valid never matches.
    pub fn new(range: ChunkRange) -> RangeVerifier {
        let mut pending = subtrees(&range);
        pending.retain(|subtree| is_inside(subtree, &range));
        pending.reverse();
        RangeVerifier {
            range,
            hasher: hasher_at(pending.last().map_or(0, |first| first.start)),
            pending,
            values: Vec::new(),
            received_bytes: 0,
        }
    }

    /// Adds the next bytes of the range.
    pub fn update(&mut self, mut bytes: &[u8]) {
        self.received_bytes += bytes.len() as u64;
        while let Some(subtree) = self.pending.last() {
            let missing = (subtree.end - subtree.start - self.hasher.count()) as usize;
            let (now, later) = bytes.split_at(missing.min(bytes.len()));
            self.hasher.update(now);
            // The root is finalized differently, by `matches`.
            if now.len() < missing || self.range.is_entire() {
                return;
            }
            self.values.push(self.hasher.finalize_non_root());
            self.pending.pop();
            self.hasher = hasher_at(self.pending.last().map_or(0, |next| next.start));
            bytes = later;
        }
    }

    /// Returns whether the bytes received are exactly that range of the chunk.
    pub fn matches(&self, outboard: &[u8]) -> bool {
        self.range.is_valid()
            && self.received_bytes == u64::from(self.range.len)
            && self.root(outboard) == Some(self.range.chunk.hash)
    }

    /// Returns `None` if the outboard has too few or too many values.
    fn root(&self, outboard: &[u8]) -> Option<ChunkHash> {
        if self.range.is_entire() {
            let hash = self.hasher.finalize();
            return outboard.is_empty().then_some(ChunkHash(*hash.as_bytes()));
        }
        let (outside, []) = outboard.as_chunks() else {
            return None;
        };
        let mut values = Values {
            range: &self.range,
            inside: self.values.iter(),
            outside: outside.iter(),
        };
        let [left, right] = children(&(0..u64::from(self.range.chunk_len)));
        let left = values.merge(left)?;
        let right = values.merge(right)?;
        let hash = hazmat::merge_subtrees_root(&left, &right, Mode::Hash);
        let is_used_up = values.outside.next().is_none();
        is_used_up.then_some(ChunkHash(*hash.as_bytes()))
    }
}

/// The chaining values that are not yet merged.
struct Values<'a> {
    range: &'a ChunkRange,
    inside: std::slice::Iter<'a, ChainingValue>,
    outside: std::slice::Iter<'a, ChainingValue>,
}

impl Values<'_> {
    fn merge(&mut self, subtree: Range<u64>) -> Option<ChainingValue> {
        if is_inside(&subtree, self.range) {
            return self.inside.next().copied();
        }
        if is_outside(&subtree, self.range) {
            return self.outside.next().copied();
        }
        let [left, right] = children(&subtree);
        let left = self.merge(left)?;
        let right = self.merge(right)?;
        Some(hazmat::merge_subtrees_non_root(&left, &right, Mode::Hash))
    }
}

/// Returns the largest subtrees that are inside or outside the range, from left to right, or none
/// if the range is not valid.
fn subtrees(range: &ChunkRange) -> Vec<Range<u64>> {
    let root = range.is_valid().then(|| 0..u64::from(range.chunk_len));
    let mut found = Vec::new();
    let mut stack = Vec::from_iter(root);
    while let Some(subtree) = stack.pop() {
        if is_inside(&subtree, range) || is_outside(&subtree, range) {
            found.push(subtree);
        } else {
            stack.extend(children(&subtree).into_iter().rev());
        }
    }
    found
}

fn children(subtree: &Range<u64>) -> [Range<u64>; 2] {
    let middle = subtree.start + hazmat::left_subtree_len(subtree.end - subtree.start);
    [subtree.start..middle, middle..subtree.end]
}

fn is_inside(subtree: &Range<u64>, range: &ChunkRange) -> bool {
    u64::from(range.offset) <= subtree.start && subtree.end <= range.end()
}

fn is_outside(subtree: &Range<u64>, range: &ChunkRange) -> bool {
    subtree.end <= u64::from(range.offset) || range.end() <= subtree.start
}

fn hasher_at(offset: u64) -> Hasher {
    let mut hasher = Hasher::new();
    hasher.set_input_offset(offset);
    hasher
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::RANGE_ALIGN_BYTES;

    const UNIT: usize = RANGE_ALIGN_BYTES as usize;

    fn sample(len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        Hasher::new().finalize_xof().fill(&mut bytes);
        bytes
    }

    fn range_of(chunk: &[u8], bytes: Range<usize>) -> ChunkRange {
        ChunkRange {
            offset: bytes.start as u32,
            len: bytes.len() as u32,
            ..ChunkRange::entire(ChunkHash::of(chunk), chunk.len() as u32)
        }
    }

    fn matches(range: ChunkRange, bytes: &[u8], outboard: &[u8]) -> bool {
        let mut verifier = RangeVerifier::new(range);
        bytes.chunks(3_000).for_each(|part| verifier.update(part));
        verifier.matches(outboard)
    }

    #[test]
    fn every_range_of_every_shape_of_tree_verifies() {
        for len in (0..7).flat_map(|units| [units * UNIT + 1, (units + 1) * UNIT]) {
            let chunk = sample(len);
            for start in (0..len).step_by(UNIT) {
                for last in (start..len).step_by(UNIT) {
                    let bytes = start..len.min(last + UNIT);
                    let range = range_of(&chunk, bytes.clone());
                    let outboard = from_chunk(&range, &chunk);
                    assert_eq!(outboard.is_empty(), range.is_entire());
                    assert!(matches(range, &chunk[bytes], &outboard), "{range:?}");
                }
            }
        }
    }

    #[test]
    fn other_bytes_or_values_never_match() {
        let chunk = sample(5 * UNIT + 7);
        let range = range_of(&chunk, UNIT..3 * UNIT);
        let bytes = &chunk[UNIT..3 * UNIT];
        let outboard = from_chunk(&range, &chunk);
        let flipped = |bytes: &[u8], at: usize| {
            let mut bytes = bytes.to_vec();
            bytes[at] ^= 1;
            bytes
        };
        for at in [0, UNIT, 2 * UNIT - 1] {
            assert!(!matches(range, &flipped(bytes, at), &outboard));
        }
        for at in (0..outboard.len()).step_by(32) {
            assert!(!matches(range, bytes, &flipped(&outboard, at)));
        }
        assert!(!matches(range, &bytes[1..], &outboard));
        assert!(!matches(range, &chunk[UNIT..=3 * UNIT], &outboard));
        assert!(!matches(range, &chunk[..2 * UNIT], &outboard));
        assert!(!matches(range, bytes, &outboard[32..]));
        assert!(!matches(range, bytes, &[&outboard[..], &[0; 32]].concat()));
        assert!(!matches(range, bytes, &[&outboard[..], &[0]].concat()));
        assert!(!matches(range_of(&chunk, 1..9), &chunk[1..9], &outboard));
    }
}
