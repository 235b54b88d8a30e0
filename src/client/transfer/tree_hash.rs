//! Pure: computes the BLAKE3 hash of a file from parts that were hashed in parallel.
//!
//! BLAKE3 is a binary tree over 1 KiB leaves. A part whose length is a power of two and whose
//! offset is a multiple of that length is a subtree. The chaining value of each part is computed
//! independently; this module merges the values in order, with at most one pending per tree level.
//! See the BLAKE3 paper, section 2.4, and `blake3::hazmat`.

use blake3::Hasher;
use blake3::hazmat::{
    ChainingValue, HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root,
};
use dfs_core::types::ChunkHash;

/// The hashes of one part: its own hash, and its chaining value in the file's tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartHash {
    pub(crate) hash: ChunkHash,
    /// `None` if the file's parts are not subtrees, or if this is the only part and is not full.
    pub(crate) subtree: Option<ChainingValue>,
}

/// Bytes hashed at a time: small enough for the CPU cache, large enough for BLAKE3's full SIMD
/// width.
pub(crate) const PIECE_BYTES: usize = 128 << 10;

/// Returns true if parts of this size are subtrees.
pub(crate) fn is_subtree_size(part_bytes: u64) -> bool {
    part_bytes.is_power_of_two() && part_bytes >= blake3::CHUNK_LEN as u64
}

#[cfg(test)]
impl PartHash {
    /// Hashes the part at `offset` of its file. All parts have `part_bytes`, except that the last
    /// may be shorter.
    pub(crate) fn of(bytes: &[u8], offset: u64, part_bytes: u64) -> PartHash {
        let mut hasher = PartHasher::for_part(offset, bytes.len() as u64, part_bytes);
        hasher.update(bytes);
        hasher.finish()
    }
}

/// Hashes one part incrementally: as standalone content and, if needed, as a subtree.
#[derive(Debug)]
pub(crate) struct PartHasher {
    own: Hasher,
    /// Computes the part's chaining value in the file's tree.
    subtree: Option<Hasher>,
}

impl PartHasher {
    /// Creates a hasher for the part of `len` bytes at `offset`. It computes the part's own hash
    /// and, if the file's hash needs it, the chaining value.
    pub(crate) fn for_part(offset: u64, len: u64, part_bytes: u64) -> Self {
        // A short first part is the only part, so its own hash is the file's hash.
        let is_only = offset == 0 && len < part_bytes;
        let subtree = is_subtree_size(part_bytes) && !is_only;
        let subtree = subtree.then(|| subtree_hasher(offset));
        PartHasher {
            own: Hasher::new(),
            subtree,
        }
    }

    /// Creates a hasher for the part's own hash only.
    pub(crate) fn own() -> Self {
        PartHasher {
            own: Hasher::new(),
            subtree: None,
        }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        // Alternate in small pieces, so that the second hasher finds the bytes in the CPU cache.
        for piece in bytes.chunks(PIECE_BYTES) {
            for hasher in std::iter::once(&mut self.own).chain(&mut self.subtree) {
                hasher.update(piece);
            }
        }
    }

    /// Returns the hashes. An empty part has no chaining value.
    pub(crate) fn finish(&self) -> PartHash {
        let subtree = self.subtree.as_ref().filter(|hasher| hasher.count() > 0);
        PartHash {
            hash: ChunkHash(*self.own.finalize().as_bytes()),
            subtree: subtree.map(Hasher::finalize_non_root),
        }
    }
}

/// Returns a hasher for the subtree at this offset of a file.
pub(crate) fn subtree_hasher(offset: u64) -> Hasher {
    let mut hasher = Hasher::new();
    hasher.set_input_offset(offset);
    hasher
}

/// Merges the parts of one file, in order.
///
/// Invariant: the stack holds one value for each set bit of the number of parts before the newest,
/// plus the newest part. That one is merged only when another follows, because it may be a child of
/// the root.
#[derive(Debug, Default)]
pub(crate) struct TreeHash {
    parts: u64,
    /// The own hash of the only part, which is then the file's hash.
    single: Option<ChunkHash>,
    stack: Vec<ChainingValue>,
}

impl TreeHash {
    /// Adds the next part.
    ///
    /// # Panics
    /// If one of several parts has no chaining value, because the part size is not a subtree size.
    pub(crate) fn push(&mut self, part: &PartHash) {
        if self.parts == 0 && part.subtree.is_none() {
            self.parts = 1;
        } else {
            self.push_subtree(part.subtree.expect("parts of a tree hash are subtrees"));
        }
        self.single = (self.parts == 1).then_some(part.hash);
    }

    /// Adds the chaining value of the next part of a file that has several.
    pub(crate) fn push_subtree(&mut self, subtree: ChainingValue) {
        let is_complete = self.parts == 0 || !self.stack.is_empty();
        assert!(
            is_complete,
            "no part may follow one that was hashed as the only part"
        );
        // Merge complete subtrees only when another part follows: the last merge must produce the
        // root.
        while self.stack.len() > self.parts.count_ones() as usize {
            self.merge();
        }
        self.stack.push(subtree);
        self.parts += 1;
        self.single = None;
    }

    fn merge(&mut self) {
        let (right, left) = (self.stack.pop(), self.stack.pop());
        let (Some(right), Some(left)) = (right, left) else {
            unreachable!("a merge needs two values on the stack");
        };
        self.stack
            .push(merge_subtrees_non_root(&left, &right, Mode::Hash));
    }

    /// Returns the hash of the whole file.
    ///
    /// # Panics
    /// If the only part was added without its own hash.
    pub(crate) fn finish(mut self) -> ChunkHash {
        if self.parts == 0 {
            return ChunkHash::of(&[]);
        }
        if let Some(single) = self.single {
            return single;
        }
        while self.stack.len() > 2 {
            self.merge();
        }
        let root = merge_subtrees_root(&self.stack[0], &self.stack[1], Mode::Hash);
        ChunkHash(*root.as_bytes())
    }
}

/// Computes a file's hash from its chunks, in order.
pub(crate) enum FileHasher {
    Tree(TreeHash),
    /// For chunk sizes that are not BLAKE3 subtrees: hashes the bytes sequentially.
    InOrder(Box<Hasher>),
}

impl FileHasher {
    pub(crate) fn new(chunk_bytes: u64) -> Self {
        match is_subtree_size(chunk_bytes) {
            true => FileHasher::Tree(TreeHash::default()),
            false => FileHasher::InOrder(Box::default()),
        }
    }

    /// Adds the next chunk. `bytes` is used only if chunks are not subtrees.
    pub(crate) fn add(&mut self, part: &PartHash, bytes: &[u8]) {
        match self {
            FileHasher::Tree(tree) => tree.push(part),
            FileHasher::InOrder(hasher) => drop(hasher.update(bytes)),
        }
    }

    pub(crate) fn finish(self) -> ChunkHash {
        match self {
            FileHasher::Tree(tree) => tree.finish(),
            FileHasher::InOrder(hasher) => ChunkHash(*hasher.finalize().as_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn hash_by_parts(bytes: &[u8], part_bytes: usize) -> ChunkHash {
        let mut tree = TreeHash::default();
        for (index, part) in bytes.chunks(part_bytes).enumerate() {
            let offset = (index * part_bytes) as u64;
            tree.push(&PartHash::of(part, offset, part_bytes as u64));
        }
        tree.finish()
    }

    fn bytes(len: usize) -> Vec<u8> {
        (0..len).map(|i| (i * 7 + i / 251) as u8).collect()
    }

    #[test]
    fn equals_blake3_for_every_number_of_parts_and_ragged_ends() {
        for part in [1_024, 2_048, 8_192] {
            for parts in 0..40 {
                for rest in [0, 1, 1_023, part - 1] {
                    let data = bytes(parts * part + rest);
                    assert_eq!(
                        hash_by_parts(&data, part),
                        ChunkHash::of(&data),
                        "{parts} parts of {part} and {rest}"
                    );
                }
            }
        }
    }

    #[test]
    fn incremental_hashing_gives_the_same_hashes() {
        let data = bytes(5_000);
        for (offset, part_bytes) in [(0, 8_192), (16_384, 8_192), (9_000, 3_000)] {
            let mut hasher = PartHasher::for_part(offset, 5_000, part_bytes);
            data.chunks(700).for_each(|piece| hasher.update(piece));
            let expected = PartHash::of(&data, offset, part_bytes);
            assert_eq!(expected.hash, ChunkHash::of(&data));
            assert_eq!(hasher.finish(), expected);
        }
        let mut hasher = PartHasher::own();
        hasher.update(&data);
        let (hash, subtree) = (ChunkHash::of(&data), None);
        assert_eq!(hasher.finish(), PartHash { hash, subtree });
    }

    #[test]
    fn sizes_that_are_not_subtrees_are_recognized() {
        assert!(is_subtree_size(1_024) && is_subtree_size(16 << 20));
        for bad in [0, 1, 512, 1_000, 3_072] {
            assert!(!is_subtree_size(bad), "{bad}");
            assert_eq!(PartHash::of(b"x", 0, bad).subtree, None);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn equals_blake3_for_any_length(len in 0usize..300_000, power in 10u32..17) {
            let data = bytes(len);
            prop_assert_eq!(hash_by_parts(&data, 1 << power), ChunkHash::of(&data));
        }
    }
}
