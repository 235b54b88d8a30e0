//! Fuzz target for the ranges of chunks that nodes send.

use bytes::Bytes;
use dfs_core::codec;
use dfs_core::limits::GROUP_BYTES;
use dfs_core::outboard::{self, RangeVerifier};
use dfs_core::types::{ChunkHash, ChunkRange};

/// Returns a chunk of a few verification groups, of which the last is short.
fn sample_chunk() -> Vec<u8> {
    (0..2 * GROUP_BYTES + 100)
        .map(|at| (at % 251) as u8)
        .collect()
}

/// Verifies the bytes of a range against an arbitrary outboard. Only the right one may pass, for
/// whatever range a node names.
pub(crate) fn chunk_range(bytes: &[u8]) {
    let Ok((range, given)) = codec::decode::<(ChunkRange, Bytes)>(bytes) else {
        return;
    };
    let chunk = sample_chunk();
    let Some(part) = chunk.get(range.offset as usize..range.end() as usize) else {
        return;
    };
    if !range.is_valid() {
        return;
    }
    let mut verifier = RangeVerifier::new(range);
    verifier.update(part);
    if verifier.matches(&given) && range.chunk_len as usize == chunk.len() {
        assert_eq!(range.chunk.hash, ChunkHash::of(&chunk));
        assert_eq!(given, outboard::from_chunk(&range, &chunk));
    }
}

pub(crate) fn chunk_ranges() -> Vec<Vec<u8>> {
    let chunk = sample_chunk();
    let entire = ChunkRange::entire(ChunkHash::of(&chunk), chunk.len() as u32);
    let group = GROUP_BYTES as u32;
    let ranges = [
        (0, entire.len),
        (group, group),
        (2 * group, 100),
        (4096, 8192),
    ];
    let ranges = ranges.map(|(offset, len)| ChunkRange {
        offset,
        len,
        ..entire
    });
    let encode = |range| codec::encode(&(range, outboard::from_chunk(&range, &chunk)));
    ranges.map(encode).into()
}
