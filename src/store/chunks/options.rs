//! Chunk store options. `node` uses the defaults; tests use small values.

use crate::OnFatal;
use crate::chunks::layout::{RECORD_FRAGMENT_BYTES_MAX, fragment_len};
use dfs_core::limits::{
    CHUNK_BYTES_MAX, CHUNK_WRITERS_MAX, CHUNKS_QUEUED_BYTES_MAX, GROUP_BYTES, MEMORY_BYTES_DEFAULT,
    MIB, SMALL_CHUNK_BYTES_MAX,
};
use dfs_core::types::{Compression, FragmentId};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Bytes that repair appends to a disk with one sync. A hard disk writes them in 40 ms, and needs
/// 24 ms more for the sync.
pub const REPAIR_BATCH_BYTES: u64 = 8 * MIB;
/// Bytes that repair has in flight for one disk: one batch is written while the next arrives.
pub const REPAIR_BYTES_PER_DISK: u64 = 2 * REPAIR_BATCH_BYTES;

/// Sizes and limits of a chunk store.
#[derive(Clone)]
pub struct ChunkOptions {
    /// Fragments of up to this many bytes go into packs, others into files of their own. One of exactly
    /// this size is packed only if it gets an outboard.
    pub pack_chunk_bytes_max: u64,
    /// Packed replicas of more than this many bytes get an outboard, unless they are small and are to be
    /// compressed.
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
    /// Whether the disk seeks. `None`: ask it.
    pub disk_seeks: Option<bool>,
    /// Bytes that a disk that seeks reads and writes in a row. A multiple of `slice_bytes`.
    pub run_bytes: u64,
    /// Memory that the page cache may have for this disk, bytes. The store remembers the first reads
    /// of up to this much data.
    pub page_cache_bytes: u64,
    /// Memory budget for small replicas that are waiting to be appended, bytes.
    pub queued_bytes_max: u64,
    /// Memory budget for the other records and for long writes, bytes. No writer waits for it: without
    /// it, a fragment gets a file, which is written slice by slice.
    pub buffer_bytes_max: u64,
    /// Maximum number of fragments being written at once, apart from small replicas. Each may hold an
    /// open file and one slice of memory, and 2 MiB more while it compresses.
    pub large_writers_max: usize,
    /// Maximum number of fragments kept open with their outboards (about 8 KiB per 16 MiB chunk).
    pub open_chunks_max: usize,
    /// Maximum number of packs kept open.
    pub open_packs_max: usize,
    /// A start reads this many of the newest packs, and about as many that have changed; at least 1. It
    /// trusts the index for the others, until a read or the scrub finds otherwise.
    pub recent_packs: usize,
    /// Number of unflushed index changes (about 100 bytes each) that forces a flush.
    pub index_changes_max: usize,
    /// Maximum time before index changes are flushed.
    pub index_flush_after: Duration,
    /// Whether packs are compacted in the background. If false, only `ChunkStore::compact`
    /// compacts them.
    pub compact_in_background: bool,
    /// Counts the bytes that compaction has copied. The stores of a node share it, so that it does not
    /// fall when a disk goes.
    pub rewritten_bytes: Arc<AtomicU64>,
    /// Stops the process (`fail_stop`), except on a chunk disk and in tests.
    pub on_fatal: OnFatal,
}

impl Default for ChunkOptions {
    fn default() -> Self {
        ChunkOptions {
            pack_chunk_bytes_max: RECORD_FRAGMENT_BYTES_MAX,
            pack_outboard_above_bytes: 4 * GROUP_BYTES,
            chunk_bytes_max: CHUNK_BYTES_MAX,
            pack_bytes_max: 128 * MIB,
            pack_records_max: 8_192,
            group_bytes: GROUP_BYTES as u32,
            slice_bytes: MIB,
            disk_seeks: None,
            // A seek adds two fifths to its time, and 32 readers take turns within a second.
            run_bytes: 4 * MIB,
            page_cache_bytes: MEMORY_BYTES_DEFAULT,
            queued_bytes_max: CHUNKS_QUEUED_BYTES_MAX,
            // One batch is written, one waits, and as much again arrives.
            buffer_bytes_max: 64 * MIB,
            large_writers_max: CHUNK_WRITERS_MAX,
            open_chunks_max: 256,
            open_packs_max: 256,
            // Together a few seconds of a hard disk.
            recent_packs: 128,
            index_changes_max: 16_384,
            index_flush_after: Duration::from_secs(1),
            compact_in_background: true,
            rewritten_bytes: Arc::default(),
            on_fatal: Arc::new(|what, error| crate::fail_stop(what, error)),
        }
    }
}

/// How a new fragment is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// A record that is always read as a whole.
    Record,
    /// A record that is read in parts, like a file.
    RecordWithOutboard,
    File,
}

impl ChunkOptions {
    /// Returns whether a pack can hold this fragment, with a suitable codec.
    pub(super) fn may_pack(&self, id: FragmentId, chunk_len: u32) -> bool {
        u64::from(fragment_len(id, chunk_len)) <= self.pack_chunk_bytes_max
    }

    /// Returns whether this is a small replica, which is always packed.
    pub(super) fn is_small(&self, id: FragmentId, chunk_len: u32) -> bool {
        let limit = self.pack_chunk_bytes_max.min(SMALL_CHUNK_BYTES_MAX);
        u64::from(chunk_len) < limit && !id.chunk.redundancy.is_erasure_coded()
    }

    /// Returns the form that a valid fragment gets if memory allows.
    pub(super) fn form_of(&self, id: FragmentId, chunk_len: u32, compression: Compression) -> Form {
        let is_small = self.is_small(id, chunk_len);
        // One frame for all of a small chunk compresses better.
        let is_read_in_parts = u64::from(chunk_len) > self.pack_outboard_above_bytes
            && (compression == Compression::Off || !is_small);
        let needs_outboard = is_read_in_parts || id.chunk.redundancy.is_erasure_coded();
        if needs_outboard && self.may_pack(id, chunk_len) {
            Form::RecordWithOutboard
        } else if is_small {
            Form::Record
        } else {
            Form::File
        }
    }

    /// Checks what the formats and the memory budget rely on. No setting changes these options.
    pub(super) fn assert_consistent(&self) {
        assert!(u64::from(self.group_bytes) <= GROUP_BYTES);
        assert!(self.slice_bytes.is_multiple_of(self.group_bytes.into()));
        assert!(self.pack_chunk_bytes_max <= self.queued_bytes_max);
        assert!(self.pack_chunk_bytes_max <= RECORD_FRAGMENT_BYTES_MAX);
        assert!(self.run_bytes > 0 && self.run_bytes.is_multiple_of(self.slice_bytes));
        assert!(self.recent_packs > 0);
        assert!(self.chunk_bytes_max <= u64::from(u32::MAX));
    }
}
