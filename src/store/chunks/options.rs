//! Chunk store options. `node` uses the defaults; tests use small values.

use crate::OnFatal;
use crate::chunks::layout::OUTBOARD_CHUNK_BYTES_MAX;
use dfs_core::limits::{
    CHUNK_BYTES_MAX, CHUNK_WRITERS_MAX, CHUNKS_QUEUED_BYTES_MAX, GROUP_BYTES, MIB,
    SMALL_CHUNK_BYTES_MAX,
};
use dfs_core::types::FragmentId;
use std::sync::Arc;
use std::time::Duration;

/// Sizes and limits of a chunk store.
#[derive(Clone)]
pub struct ChunkOptions {
    /// Chunks below this many bytes go into packs, others into files of their own. A chunk of exactly
    /// this size is packed if it gets an outboard.
    pub pack_chunk_bytes_max: u64,
    /// Packed chunks of more than this many bytes get an outboard, unless they are to be compressed.
    pub pack_outboard_above_bytes: u64,
    /// Maximum chunk size, bytes.
    pub chunk_bytes_max: u64,
    /// A pack accepts no more records once it has this many bytes. This is also the unit of
    /// compaction.
    pub pack_bytes_max: u64,
    /// Maximum number of records per pack; each has an 8-byte tombstone slot. Changing this does
    /// not affect existing packs, which store their slot count in their header.
    pub pack_records_max: u32,
    /// Size of an outboard group in bytes, which is the minimum read from a large chunk. A power of
    /// two from 1,024 to `GROUP_BYTES`.
    pub group_bytes: u32,
    /// Bytes that are written, read and hashed at once. A multiple of `group_bytes`.
    pub slice_bytes: u64,
    /// Memory budget for small chunks that are waiting to be appended, bytes.
    pub queued_bytes_max: u64,
    /// Maximum number of large chunks being written at once. Each holds an open file and one slice
    /// of memory, and 2 MiB more while it compresses. A packed chunk of `pack_chunk_bytes_max`
    /// counts as one.
    pub large_writers_max: usize,
    /// Maximum number of large chunks kept open with their outboards (about 8 KiB per 16 MiB
    /// chunk).
    pub open_chunks_max: usize,
    /// Maximum number of packs kept open.
    pub open_packs_max: usize,
    /// Number of unflushed index changes (about 100 bytes each) that forces a flush.
    pub index_changes_max: usize,
    /// Maximum time before index changes are flushed.
    pub index_flush_after: Duration,
    /// Whether packs are compacted in the background. If false, only `ChunkStore::compact`
    /// compacts them.
    pub compact_in_background: bool,
    /// Stops the process (`fail_stop`), except on a chunk disk and in tests.
    pub on_fatal: OnFatal,
}

impl Default for ChunkOptions {
    fn default() -> Self {
        ChunkOptions {
            pack_chunk_bytes_max: SMALL_CHUNK_BYTES_MAX,
            pack_outboard_above_bytes: 4 * GROUP_BYTES,
            chunk_bytes_max: CHUNK_BYTES_MAX,
            pack_bytes_max: 128 * MIB,
            pack_records_max: 8_192,
            group_bytes: GROUP_BYTES as u32,
            slice_bytes: MIB,
            queued_bytes_max: CHUNKS_QUEUED_BYTES_MAX,
            large_writers_max: CHUNK_WRITERS_MAX,
            open_chunks_max: 256,
            open_packs_max: 256,
            index_changes_max: 16_384,
            index_flush_after: Duration::from_secs(1),
            compact_in_background: true,
            on_fatal: Arc::new(|what, error| crate::fail_stop(what, error)),
        }
    }
}

impl ChunkOptions {
    /// Returns whether a pack can hold this fragment, with a suitable codec.
    pub(super) fn may_pack(&self, id: FragmentId, chunk_len: u32) -> bool {
        u64::from(chunk_len) <= self.pack_chunk_bytes_max && !id.chunk.redundancy.is_erasure_coded()
    }

    /// Checks what the formats and the memory budget rely on. No setting changes these options.
    pub(super) fn assert_consistent(&self) {
        assert!(u64::from(self.group_bytes) <= GROUP_BYTES);
        assert!(self.slice_bytes.is_multiple_of(self.group_bytes.into()));
        assert!(self.pack_chunk_bytes_max <= self.queued_bytes_max);
        assert!(self.pack_chunk_bytes_max <= OUTBOARD_CHUNK_BYTES_MAX);
        assert!(self.chunk_bytes_max <= u64::from(u32::MAX));
    }
}
