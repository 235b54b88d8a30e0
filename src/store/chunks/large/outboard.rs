//! Pure: the BLAKE3 outboard of one large chunk: chaining values of its groups, with which any
//! group can be verified against the chunk's hash without reading the others.
//!
//! BLAKE3 is a binary tree over 1 KiB leaves. A group of `group_bytes` (a power of two) that
//! starts at a multiple of its size is a complete subtree, so its chaining value is a node of
//! the tree, and the hash follows from the groups' chaining values alone. A chunk of at most one
//! group has no chaining values: the hash itself verifies it.
//!
//! Used by the read and write paths of large chunks; knows nothing of files.

use crate::chunks::layout::outboard_bytes;
use blake3::Hasher;
use blake3::hazmat::{self, ChainingValue, HasherExt, Mode};
use bytes::Bytes;
use dfs_core::types::{ChunkHash, ChunkRange};
use std::ops::Range;
use std::sync::OnceLock;

/// Groups below each cached inner node: the square root of a default chunk's 256. A proof then merges
/// about 30 values instead of all.
const GROUPS_PER_BRANCH: usize = 16;

/// Chaining values of all groups of a chunk, checked against its hash.
///
/// 1. The chunk's hash follows from `values` (or `values` is empty and the chunk one group), so
///    a group that matches its value is a part of the chunk with that hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outboard {
    hash: ChunkHash,
    /// Bytes of the chunk.
    len: u64,
    group_bytes: u64,
    values: Vec<ChainingValue>,
    /// The value of each run of `GROUPS_PER_BRANCH` groups, computed for the first proof that needs one.
    branches: OnceLock<Vec<ChainingValue>>,
}

impl Outboard {
    /// Parses stored chaining values. Returns `None` if they do not produce `hash`.
    pub fn verified(hash: ChunkHash, len: u64, group_bytes: u64, stored: &[u8]) -> Option<Self> {
        if stored.len() != outboard_bytes(len, group_bytes) {
            return None;
        }
        let values: Vec<ChainingValue> = stored.as_chunks().0.to_vec();
        if !values.is_empty() && root(&values) != hash {
            return None;
        }
        Some(Outboard {
            hash,
            len,
            group_bytes,
            values,
            branches: OnceLock::new(),
        })
    }

    /// Returns the bytes of the chunk.
    pub fn chunk_len(&self) -> u64 {
        self.len
    }

    /// Returns the hash that the values produce.
    pub fn hash(&self) -> ChunkHash {
        self.hash
    }

    pub(super) fn group_bytes(&self) -> u64 {
        self.group_bytes
    }

    /// Returns the stored form.
    pub fn bytes(&self) -> Vec<u8> {
        self.values.concat()
    }

    /// Returns the values with which a reader verifies a valid range of this chunk. `before` and
    /// `after` are the other bytes of the groups that the range cuts, for which no values are stored.
    pub fn for_range(&self, range: &ChunkRange, before: &[u8], after: &[u8]) -> Bytes {
        let start = u64::from(range.offset) - before.len() as u64;
        dfs_core::outboard::build(range, |bytes| {
            for (at, margin) in [(start, before), (range.end(), after)] {
                if at <= bytes.start && bytes.end <= at + margin.len() as u64 {
                    let part = &margin[(bytes.start - at) as usize..(bytes.end - at) as usize];
                    return dfs_core::outboard::chaining_value(bytes.start, part);
                }
            }
            let groups = bytes.start / self.group_bytes..bytes.end.div_ceil(self.group_bytes);
            self.value_of(groups.start as usize..groups.end as usize)
        })
    }

    /// Returns the value of the subtree that has exactly these groups.
    fn value_of(&self, groups: Range<usize>) -> ChainingValue {
        if groups.len() < GROUPS_PER_BRANCH {
            return subtree(&self.values[groups]);
        }
        let all = || self.values.chunks(GROUPS_PER_BRANCH).map(subtree).collect();
        let branches = groups.start / GROUPS_PER_BRANCH..groups.end.div_ceil(GROUPS_PER_BRANCH);
        subtree(&self.branches.get_or_init(all)[branches])
    }

    /// Expands `range` to group boundaries, clamped to the chunk's end.
    pub fn align_to_groups(&self, range: Range<u64>) -> Range<u64> {
        let start = range.start / self.group_bytes * self.group_bytes;
        let end = range
            .end
            .div_ceil(self.group_bytes)
            .saturating_mul(self.group_bytes);
        start..end.min(self.len)
    }

    /// Verifies `bytes`, which are complete groups starting at `offset` (see
    /// [`Outboard::align_to_groups`]). The error is the offset of the first group that does not
    /// match.
    pub fn check(&self, offset: u64, bytes: &[u8]) -> Result<(), u64> {
        debug_assert_eq!(offset % self.group_bytes, 0);
        if self.values.is_empty() {
            let complete = offset == 0 && bytes.len() as u64 == self.len;
            return if complete && ChunkHash::of(bytes) == self.hash {
                Ok(())
            } else {
                Err(offset)
            };
        }
        let mut at = offset;
        for group in bytes.chunks(self.group_bytes as usize) {
            let expected_len = (self.len.saturating_sub(at)).min(self.group_bytes);
            let value = self.values.get((at / self.group_bytes) as usize);
            if group.len() as u64 != expected_len || value != Some(&group_value(at, group)) {
                return Err(at);
            }
            at += expected_len;
        }
        Ok(())
    }
}

/// Computes hash and outboard of a chunk in one pass while its bytes arrive.
pub struct OutboardBuilder {
    group_bytes: u64,
    /// The group being filled.
    hasher: Hasher,
    /// The offset in the chunk of the next byte.
    len: u64,
    values: Vec<ChainingValue>,
}

impl OutboardBuilder {
    /// `group_bytes` is a power of two, at least 1,024.
    pub fn new(group_bytes: u64) -> Self {
        Self::starting_at(group_bytes, 0)
    }

    /// Returns a builder for the groups from `offset` on, for [`OutboardBuilder::matches`].
    pub(super) fn starting_at(group_bytes: u64, offset: u64) -> Self {
        assert!(group_bytes.is_power_of_two() && group_bytes >= 1_024);
        let mut hasher = Hasher::new();
        hasher.set_input_offset(offset);
        OutboardBuilder {
            group_bytes,
            hasher,
            len: offset,
            values: Vec::new(),
        }
    }

    /// Returns whether the received groups, at least one, match a chunk of several groups.
    pub(super) fn matches(mut self, outboard: &Outboard) -> bool {
        self.values.push(self.hasher.finalize_non_root());
        let end = self.len.div_ceil(self.group_bytes) as usize;
        outboard
            .values
            .get(..end)
            .is_some_and(|values| values.ends_with(&self.values))
    }

    /// Hashes the next bytes of the chunk.
    pub fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.hasher.count() == self.group_bytes {
                self.next_group();
            }
            let remaining = (self.group_bytes - self.hasher.count()) as usize;
            let (now, later) = bytes.split_at(remaining.min(bytes.len()));
            self.hasher.update(now);
            self.len += now.len() as u64;
            bytes = later;
        }
    }

    fn next_group(&mut self) {
        self.values.push(self.hasher.finalize_non_root());
        self.hasher = Hasher::new();
        self.hasher.set_input_offset(self.len);
    }

    /// Returns the hash and the outboard of all bytes received.
    pub fn finish(mut self) -> (ChunkHash, Outboard) {
        let hash = if self.values.is_empty() {
            ChunkHash(*self.hasher.finalize().as_bytes())
        } else {
            self.values.push(self.hasher.finalize_non_root());
            root(&self.values)
        };
        let outboard = Outboard {
            hash,
            len: self.len,
            group_bytes: self.group_bytes,
            values: self.values,
            branches: OnceLock::new(),
        };
        (hash, outboard)
    }
}

fn group_value(offset: u64, group: &[u8]) -> ChainingValue {
    let mut hasher = Hasher::new();
    hasher.set_input_offset(offset);
    hasher.update(group);
    hasher.finalize_non_root()
}

/// Returns the hash of a chunk of at least two groups.
fn root(values: &[ChainingValue]) -> ChunkHash {
    let (left, right) = values.split_at(left_count(values.len()));
    let hash = hazmat::merge_subtrees_root(&subtree(left), &subtree(right), Mode::Hash);
    ChunkHash(*hash.as_bytes())
}

fn subtree(values: &[ChainingValue]) -> ChainingValue {
    match values {
        [value] => *value,
        _ => {
            let (left, right) = values.split_at(left_count(values.len()));
            hazmat::merge_subtrees_non_root(&subtree(left), &subtree(right), Mode::Hash)
        }
    }
}

/// Returns the number of groups in the left subtree: the largest power of two below `count`
/// (BLAKE3, section 2.1).
fn left_count(count: usize) -> usize {
    count.next_power_of_two() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_from_cached_branches_equals_one_from_the_bytes() {
        let group = dfs_core::limits::RANGE_ALIGN_BYTES as usize;
        for groups in [16, 17, 32, 33, 48, 50] {
            let chunk = Vec::from_iter((0..groups * group - 1).map(|at| (at % 251) as u8));
            let mut builder = OutboardBuilder::new(group as u64);
            builder.update(&chunk);
            let (hash, outboard) = builder.finish();
            for offset in (0..groups - 1).map(|index| (index * group) as u32) {
                let range = ChunkRange {
                    offset,
                    len: group as u32,
                    ..ChunkRange::entire(hash, chunk.len() as u32)
                };
                let expected = dfs_core::outboard::from_chunk(&range, &chunk);
                assert_eq!(outboard.for_range(&range, &[], &[]), expected);
            }
        }
    }
    use proptest::prelude::*;

    fn sample(len: usize) -> Vec<u8> {
        (0..len).map(|i| (i * 31 + i / 251) as u8).collect()
    }

    #[test]
    fn hash_is_blake3_for_every_shape_of_tree() {
        for groups in 0..20 {
            for extra in [0usize, 1, 1_023] {
                let bytes = sample(groups * 1_024 + extra);
                let mut builder = OutboardBuilder::new(1_024);
                for piece in bytes.chunks(700) {
                    builder.update(piece);
                }
                let (hash, outboard) = builder.finish();
                assert_eq!(hash, ChunkHash::of(&bytes), "{groups} groups and {extra}");
                let again = Outboard::verified(hash, bytes.len() as u64, 1_024, &outboard.bytes());
                assert_eq!(again.as_ref(), Some(&outboard));
                assert_eq!(outboard.check(0, &bytes), Ok(()));
            }
        }
    }

    proptest! {
        /// Invariant 1.
        #[test]
        fn a_changed_group_or_value_is_never_accepted(
            len in 1usize..9_000, at in any::<prop::sample::Index>(), bit in 0u8..8,
        ) {
            let bytes = sample(len);
            let mut builder = OutboardBuilder::new(1_024);
            builder.update(&bytes);
            let (hash, outboard) = builder.finish();
            let flipped = at.index(len);
            let mut wrong = bytes.clone();
            wrong[flipped] ^= 1 << bit;
            let aligned = outboard.align_to_groups(flipped as u64..flipped as u64 + 1);
            let group = aligned.start as usize..aligned.end as usize;
            prop_assert_eq!(outboard.check(aligned.start, &bytes[group.clone()]), Ok(()));
            prop_assert_eq!(outboard.check(aligned.start, &wrong[group]), Err(aligned.start));
            let mut stored = outboard.bytes();
            if !stored.is_empty() {
                let flipped = at.index(stored.len());
                stored[flipped] ^= 1 << bit;
                prop_assert!(Outboard::verified(hash, len as u64, 1_024, &stored).is_none());
            }
        }
    }
}
