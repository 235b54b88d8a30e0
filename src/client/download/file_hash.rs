//! Pure: computes a file's hash from the subtree hashes of its chunks, which may arrive in any
//! order. A match verifies every byte and its position, so the chunks need not be hashed
//! separately.

use crate::transfer::tree_hash::TreeHash;
use blake3::hazmat::ChainingValue;
use dfs_core::error::{Error, Result};
use dfs_core::types::ChunkHash;
use std::collections::BTreeMap;

/// Collects the subtree hashes of a file that has two or more chunks, each a BLAKE3 subtree.
///
/// Invariant: `tree` holds the chunks before `next`; `out_of_order` holds those after a gap.
#[derive(Debug, Default)]
pub(super) struct UnorderedFileHasher {
    tree: TreeHash,
    next: u64,
    out_of_order: BTreeMap<u64, ChainingValue>,
}

impl UnorderedFileHasher {
    /// Adds the chunk at `index`. Each chunk must be added exactly once.
    pub(super) fn add(&mut self, index: u64, subtree: ChainingValue) {
        self.out_of_order.insert(index, subtree);
        while let Some(subtree) = self.out_of_order.remove(&self.next) {
            self.tree.push_subtree(subtree);
            self.next += 1;
        }
    }

    /// Returns the file's hash. All chunks must have been added.
    pub(super) fn finish(self) -> ChunkHash {
        self.tree.finish()
    }
}

/// Compares the computed hash of a file with the stored one.
///
/// # Errors
/// `corrupt` if they differ.
pub(super) fn check_file_hash(found: ChunkHash, expected: ChunkHash) -> Result<()> {
    if found == expected {
        return Ok(());
    }
    Err(Error::corrupt(format!(
        "file hash mismatch: the chunks hash to {found}, expected {expected}"
    ))
    .hint("run `dfs fsck` on it"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::tree_hash::subtree_hasher;
    use blake3::hazmat::HasherExt;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn equals_blake3_in_any_order(
            len in 1_025usize..60_000,
            order in prop::collection::vec(any::<u16>(), 60),
        ) {
            let data: Vec<u8> = (0..len).map(|i| (i * 7 + i / 251) as u8).collect();
            let mut parts: Vec<_> = data
                .chunks(1_024)
                .zip(0u64..)
                .collect();
            parts.sort_by_key(|(_, index)| order[*index as usize]);
            let mut hasher = UnorderedFileHasher::default();
            for (part, index) in parts {
                hasher.add(index, subtree_hasher(index * 1_024).update(part).finalize_non_root());
            }
            prop_assert_eq!(hasher.finish(), ChunkHash::of(&data));
        }
    }

    #[test]
    fn hash_mismatch_is_reported_as_corrupt() {
        let a = ChunkHash::of(b"a");
        let b = ChunkHash::of(b"b");
        assert!(check_file_hash(a, a).is_ok());
        assert_eq!(
            check_file_hash(a, b).unwrap_err().code,
            dfs_core::error::Code::Corrupt
        );
    }
}
