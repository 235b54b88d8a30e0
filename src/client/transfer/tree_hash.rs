//! Pure: computes the BLAKE3 hash of a file from parts that were hashed in parallel.
//!
//! BLAKE3 is a binary tree over 1 KiB leaves. A range whose length is a power of two and whose
//! offset is a multiple of that length is a subtree. Any part consists of a few subtrees, and of at
//! most an incomplete leaf at each end. The chaining values of subtrees are computed independently,
//! and merged in order. See the BLAKE3 paper, section 2.4, and `blake3::hazmat`.

use blake3::Hasher;
use blake3::hazmat::{
    ChainingValue, HasherExt, Mode, max_subtree_len, merge_subtrees_non_root, merge_subtrees_root,
};
use dfs_core::types::ChunkHash;
use std::ops::Range;

/// Bytes hashed at a time: small enough for the CPU cache, large enough for BLAKE3's full SIMD
/// width.
pub(crate) const PIECE_BYTES: usize = 128 << 10;
const LEAF_BYTES: u64 = blake3::CHUNK_LEN as u64;

/// Returns true if parts of this size are subtrees.
pub(crate) fn is_subtree_size(part_bytes: u64) -> bool {
    part_bytes.is_power_of_two() && part_bytes >= LEAF_BYTES
}

/// Returns a hasher for the subtree at this offset of a file.
pub(crate) fn subtree_hasher(offset: u64) -> Hasher {
    let mut hasher = Hasher::new();
    hasher.set_input_offset(offset);
    hasher
}

/// Hashes one part incrementally. The default computes only the part's own hash.
#[derive(Default)]
pub(crate) struct PartHasher {
    own: Box<Hasher>,
    /// The part's nodes in the file's tree, in order, each with the number of bytes that it still
    /// lacks. Empty if `own` is all that the file's hash needs.
    nodes: Vec<(u64, TreeNode)>,
}

enum TreeNode {
    Subtree(Box<Hasher>),
    IncompleteLeaf(Vec<u8>),
}

impl PartHasher {
    /// Returns a hasher that also computes what a [`FileHasher`] needs of these bytes of a file.
    pub(crate) fn in_file(mut span: Range<u64>, is_last: bool) -> PartHasher {
        let mut hasher = PartHasher::default();
        if span.start == 0 && (is_last || is_subtree_size(span.end)) {
            return hasher;
        }
        while !span.is_empty() {
            let rest = span.end - span.start;
            let mut len = rest.min(LEAF_BYTES - span.start % LEAF_BYTES);
            let node = if len < LEAF_BYTES {
                TreeNode::IncompleteLeaf(Vec::new())
            } else {
                let len_max = max_subtree_len(span.start).unwrap_or(u64::MAX);
                len = len_max.min(1 << rest.ilog2());
                TreeNode::Subtree(Box::new(subtree_hasher(span.start)))
            };
            hasher.nodes.push((len, node));
            span.start += len;
        }
        hasher
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        // Alternate in small pieces, so that the second hasher finds the bytes in the CPU cache.
        for mut piece in bytes.chunks(PIECE_BYTES) {
            self.own.update(piece);
            for (missing, node) in &mut self.nodes {
                let (taken, rest) = piece.split_at(piece.len().min(*missing as usize));
                match node {
                    TreeNode::Subtree(hasher) => _ = hasher.update(taken),
                    TreeNode::IncompleteLeaf(leaf) => leaf.extend_from_slice(taken),
                }
                *missing -= taken.len() as u64;
                piece = rest;
            }
        }
    }

    /// Returns the part's own hash.
    pub(crate) fn hash(&self) -> ChunkHash {
        ChunkHash(*self.own.finalize().as_bytes())
    }
}

/// Computes a file's hash from its parts, which may have any lengths.
#[derive(Default)]
pub(crate) struct FileHasher {
    /// Counts in leaves.
    tree: TreeHash,
    /// The bytes that follow those in `tree`: at most one leaf.
    leaf: Vec<u8>,
    parts: u64,
    /// The hash of the only part, which is then the file's hash.
    only: Option<ChunkHash>,
}

impl FileHasher {
    /// Adds the next part, which is not empty. Its hasher was made by [`PartHasher::in_file`].
    pub(crate) fn add(&mut self, part: &PartHasher) {
        self.only = (self.parts == 0).then(|| part.hash());
        self.parts += 1;
        if part.nodes.is_empty() {
            self.add_subtree(&part.own);
        }
        for (missing, node) in &part.nodes {
            assert_eq!(*missing, 0, "the part was hashed completely");
            if self.leaf.len() as u64 == LEAF_BYTES {
                self.end_leaf();
            }
            match node {
                TreeNode::Subtree(hasher) => self.add_subtree(hasher),
                TreeNode::IncompleteLeaf(bytes) => self.leaf.extend_from_slice(bytes),
            }
        }
    }

    pub(crate) fn finish(mut self) -> ChunkHash {
        if let Some(only) = self.only {
            return only;
        }
        if self.tree.units == 0 {
            return ChunkHash::of(&self.leaf);
        }
        if !self.leaf.is_empty() {
            self.end_leaf();
        }
        self.tree.finish()
    }

    fn end_leaf(&mut self) {
        let mut hasher = subtree_hasher(self.tree.units * LEAF_BYTES);
        hasher.update(&self.leaf);
        self.add_subtree(&hasher);
        self.leaf.clear();
    }

    fn add_subtree(&mut self, hasher: &Hasher) {
        let leaves = hasher.count().div_ceil(LEAF_BYTES);
        self.tree.push(hasher.finalize_non_root(), leaves);
    }
}

/// Merges the subtrees of one file, in order.
///
/// Invariant: the stack holds one value for each set bit of the number of units before the newest
/// subtree, plus that subtree. It is merged only when another follows, because it may be a child of
/// the root.
#[derive(Debug, Default)]
pub(crate) struct TreeHash {
    /// The length so far, in multiples of the smallest subtree.
    units: u64,
    stack: Vec<ChainingValue>,
}

impl TreeHash {
    /// Adds the next subtree of a file whose subtrees, except for the last, have the same length.
    pub(crate) fn push_subtree(&mut self, subtree: ChainingValue) {
        self.push(subtree, 1);
    }

    /// Returns the hash of the whole file.
    ///
    /// # Panics
    /// Unless it has two or more subtrees.
    pub(crate) fn finish(mut self) -> ChunkHash {
        self.merge_down_to(2);
        let root = merge_subtrees_root(&self.stack[0], &self.stack[1], Mode::Hash);
        ChunkHash(*root.as_bytes())
    }

    fn push(&mut self, subtree: ChainingValue, units: u64) {
        self.merge_down_to(self.units.count_ones() as usize);
        self.stack.push(subtree);
        self.units += units;
    }

    fn merge_down_to(&mut self, len: usize) {
        while self.stack.len() > len
            && let [.., left, right] = &mut self.stack[..]
        {
            *left = merge_subtrees_non_root(left, right, Mode::Hash);
            self.stack.pop();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Hashes a file in parts of these lengths, and compares all hashes with those of BLAKE3.
    fn check(lens: &[usize], is_end_known: bool) {
        let size: usize = lens.iter().sum();
        let data: Vec<u8> = (0..size).map(|i| (i * 7 + i / 251) as u8).collect();
        let mut file = FileHasher::default();
        let mut start = 0;
        for len in lens.iter().filter(|len| **len > 0) {
            let end = start + len;
            let is_last = is_end_known && end == size;
            let mut part = PartHasher::in_file(start as u64..end as u64, is_last);
            for piece in data[start..end].chunks(7_000) {
                part.update(piece);
            }
            assert_eq!(part.hash(), ChunkHash::of(&data[start..end]));
            file.add(&part);
            start = end;
        }
        assert_eq!(file.finish(), ChunkHash::of(&data), "{lens:?}");
    }

    #[test]
    fn equals_blake3_for_every_number_of_parts_and_ragged_ends() {
        for len in [512, 1_000, 1_024, 3_072, 8_192] {
            for parts in 0..20 {
                for rest in [0, 1, 1_023, len - 1] {
                    let mut lens = vec![len; parts];
                    lens.push(rest);
                    check(&lens, true);
                }
            }
        }
    }

    #[test]
    fn sizes_that_are_not_subtrees_are_recognized() {
        assert!(is_subtree_size(1_024) && is_subtree_size(16 << 20));
        for bad in [0, 1, 512, 1_000, 3_072] {
            assert!(!is_subtree_size(bad), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn equals_blake3_wherever_the_file_is_cut(
            lens in prop::collection::vec(
                prop_oneof![1usize..1_500, 1usize..40_000, (1usize..17).prop_map(|n| n << 10)], 0..8
            ),
            is_end_known: bool,
        ) {
            check(&lens, is_end_known);
        }
    }
}
