//! The chunk store of one node: content-addressed, verified on every read, durable on return.
//! Called by `node`; knows nothing of files, placement or the network.
//!
//! # Files
//! Each line uses only the lines below it.
//! - `disks/`: one store on each of the node's disks. The rest of this page is about one store.
//! - `store`, `writer`, `reader`, `check`, `repair`: the public API.
//! - `recovery/`: brings the index up to date at open.
//! - `background/`: the tasks that append to packs, compact them, and save the index and the
//!   quarantine.
//! - `core`: the state that all of the above share, and the read path.
//! - `pack/`, `large/`: the two kinds of file that hold chunks.
//! - `index/`: the map from hash to location.
//! - `layout` (the format), `options`, `hash`, `corruption`, `quarantine`, `fail_stop`.
//!
//! # Writing
//! A chunk of `pack_chunk_bytes_max` (1 MiB) or more gets its own file. Its bytes are hashed while
//! they are written to a temporary file, followed by the outboard and a footer; then come
//! fdatasync, rename and a directory sync. A smaller chunk is buffered in memory, verified, and
//! appended to the newest pack by the `Appender`, which commits all queued chunks with one write
//! and one sync. Receiving, hashing and syncing of different chunks thus overlap, and syncs are
//! shared.
//!
//! Writes are idempotent: a file is replaced by an identical one, and a record is appended again
//! only if the stored one is known to be corrupt.
//!
//! # Removing
//! A chunk file is unlinked and its directory is synced. A pack record gets a tombstone in a slot
//! at the start of its own pack. The slots are allocated with the pack, so removal needs no space,
//! and they are deleted with it, so no other pack has to keep them. Synced records are never
//! modified. When half of a pack is dead, compaction copies its live records and removes it.
//!
//! # Index
//! The index maps hashes to locations. It is a cache: changes are flushed to its KV engine in
//! batches, after they are durable. At open, recovery scans each pack past its indexed end (all of
//! it, if the index was lost) and reconciles the chunk directories with the index. A corrupt index
//! is rebuilt.
//!
//! After the index is lost, a removed chunk can reappear in three cases: its removal coincided with
//! a crash during compaction; its row was corrupt when it was removed or rewritten; or its pack
//! could not be opened then. Such a chunk is unreferenced, and the next GC cycle collects it.
//!
//! # Corruption
//! A small chunk is verified in full. A large one is verified group by group against its outboard,
//! which is first verified against the hash. A mismatch is a `corrupt` error that names file and
//! offset, and the chunk then counts as absent ([`ChunkStore::have`]) until it is rewritten. If
//! only the outboard is corrupt, it is recomputed, and the chunk is rewritten from its own data
//! ([`ChunkStore::repair_locally`]). The quarantine persists across restarts. A pack scan skips
//! corrupt bytes by searching for the next record header that contains its own address.
//!
//! A file with a corrupt inode cannot be opened, replaced or removed until fsck has run. Its chunks
//! count as absent; startup reports this and continues. Meanwhile, writes to the path of such a
//! chunk file are rejected, so that other nodes store the chunk. A later startup that can open the
//! pack rescans it. If the pack becomes openable while the node runs, its chunks count as present
//! again at once.
//!
//! # Full and failing disks
//! Lack of space is an ordinary error: the partial write is removed, and reads and removals keep
//! working. Any other write or sync error stops the store (`on_fatal`), unless a corrupt inode
//! caused it.
//!
//! # Format
//! All numbers are little-endian. Each CRC is the CRC-32C of the 60 bytes before it.
//!
//! ```text
//! chunks/tmp/N                 being written; removed at open
//! chunks/ab/cdef…              hash abcdef…:
//!   data                       len bytes
//!   outboard                   32 bytes per group, if more than one: BLAKE3 chaining values
//!   footer (64)                magic[8] format u32  group_bytes u32  len u64
//!                              hash[32] encoding[4] crc u32
//!
//! packs/0000000001.pack
//!   header (64)                magic[8] format u32  slots u32        number u64  0[36]   crc u32
//!   tombstones                 slots × { unit u32, crc u32 of (number u64, unit) }; 0: free;
//!                              unit = record's offset / 64; 2^32-1: the pack is retired
//!   records, 64-byte aligned   magic[8] len u32     offset / 64 u32  number u64
//!                              hash[32] encoding[4] crc u32
//!                              data, zeros up to the next multiple of 64
//! ```
//! `encoding` is reserved for redundancy (2 bytes), fragment index and codec, and must be zero.
//!
//! # Invariants
//! 1. A chunk that [`ChunkWriter::finish`] acknowledged is readable after any crash.
//! 2. Every returned byte has been verified against the chunk's hash.
//! 3. A chunk whose removal [`ChunkStore::remove`] acknowledged does not reappear after a crash.
//! 4. An index rebuilt from scratch equals the incrementally maintained one.
//! 5. Memory use is bounded by the options, not by the number of chunks or waiting requests.

mod background;
mod check;
mod compression;
mod core;
mod corruption;
mod disks;
mod fail_stop;
mod hash;
mod index;
mod large;
mod layout;
mod options;
mod pack;
mod quarantine;
mod reader;
mod recovery;
mod repair;
mod store;
#[cfg(test)]
mod tests;
mod writer;

#[cfg(any(test, feature = "testing"))]
pub use disks::SimDisks;
pub use disks::reserved_bytes;
pub use disks::{
    ChunkCheckReport, ChunkDisks, DISK_OPERATIONS_MAX, DiskAccess, DiskLock, DiskMonitor,
    DiskOwner, DiskPlan, DiskReport, DiskWriter, MonitoredDisk, Stall,
};
pub use hash::next_hash;
pub use index::rows::ChunkUsage;
pub use large::outboard::{Outboard, OutboardBuilder};
pub use large::trailer::{FragmentTrailer, ParityChecksum};
pub use options::ChunkOptions;
pub use reader::ChunkReader;
pub use store::ChunkStore;
pub use writer::ChunkWriter;
