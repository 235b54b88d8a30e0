//! Pure: collects the blobs that hold parts of some chunks, and chooses those that make up a chunk.
//! A backup has such blobs of a file that was changed in place.

use crate::format::{BlobHash, BlobRef};
use std::collections::{BTreeMap, HashSet};

/// Slices that one search keeps, at about 100 bytes each.
const SLICES_MAX: usize = 1 << 20;

/// The slices that backups have of some chunks. They are only what the listings claim.
#[derive(Default)]
pub(crate) struct ChunkSlices {
    wanted: HashSet<BlobHash>,
    /// The longest slice at each offset of a chunk.
    found: BTreeMap<(BlobHash, u32), BlobRef>,
}

impl ChunkSlices {
    pub(super) fn of(wanted: HashSet<BlobHash>) -> ChunkSlices {
        ChunkSlices {
            wanted,
            found: BTreeMap::new(),
        }
    }

    pub(super) fn add(&mut self, chunk: BlobHash, offset: u32, blob: BlobRef) {
        if self.wanted.contains(&chunk) && self.found.len() < SLICES_MAX {
            let known = self.found.entry((chunk, offset)).or_insert(blob);
            if blob.len > known.len {
                *known = blob;
            }
        }
    }

    /// Returns whether the backups have any part of a chunk.
    pub(crate) fn has_any(&self, chunk: BlobHash) -> bool {
        let mut slices = self.found.range((chunk, 0)..=(chunk, u32::MAX));
        slices.next().is_some()
    }

    /// Returns slices that cover a chunk of `len` bytes, in order and with their offsets. Each starts
    /// at or before the end of its predecessor, and ends after it. `None`: a part is missing.
    pub(crate) fn cover(&self, chunk: BlobHash, len: u32) -> Option<Vec<(u32, BlobRef)>> {
        let end_of = |(offset, blob): &(u32, BlobRef)| u64::from(*offset) + u64::from(blob.len);
        let slices = self.found.range((chunk, 0)..=(chunk, u32::MAX));
        let slices = slices.map(|((_, offset), blob)| (*offset, *blob));
        let mut slices = slices.filter(|it| end_of(it) <= len.into()).peekable();
        let mut chosen = Vec::new();
        let mut covered = 0;
        while covered < u64::from(len) {
            let starting = std::iter::from_fn(|| slices.next_if(|it| u64::from(it.0) <= covered));
            let longest = starting.max_by_key(end_of);
            let longest = longest.filter(|it| end_of(it) > covered)?;
            covered = end_of(&longest);
            chosen.push(longest);
        }
        Some(chosen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the offsets of the slices that are chosen for a chunk of ten bytes.
    fn cover(slices: &[(u32, usize)]) -> Option<Vec<u32>> {
        let chunk = BlobRef::of(b"chunk").hash;
        let mut found = ChunkSlices::of([chunk].into());
        for (offset, len) in slices {
            found.add(chunk, *offset, BlobRef::of(&vec![0; *len]));
        }
        let chosen = found.cover(chunk, 10)?;
        Some(chosen.into_iter().map(|(offset, _)| offset).collect())
    }

    #[test]
    fn slices_make_up_a_chunk_only_without_a_gap() {
        assert_eq!(cover(&[(0, 2), (0, 6), (2, 1), (4, 6)]), Some(vec![0, 4]));
        assert_eq!(cover(&[(0, 4), (5, 5)]), None);
        assert_eq!(cover(&[(0, 4), (4, 0)]), None);
        assert_eq!(cover(&[(0, 4), (4, 7)]), None, "it ends beyond the chunk");
    }
}
