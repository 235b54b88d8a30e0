//! The chunk store of one node: content-addressed, verified on every read, durable on return.
//! Called by `node`; knows nothing of files, placement or the network.
//!
//! It stores fragments, by `FragmentId`. A replica is the fragment that holds its entire chunk.
//! Below, "chunk" stands for either.
//!
//! # Files
//! Each line uses only the lines below it.
//! - `disks/`: one store on each of the node's disks. The rest of this page is about one store.
//! - `store`, `writer`, `reader`, `check`, `repair`: the public API.
//! - `recovery/`: brings the index up to date at open.
//! - `background/`: the tasks that append to packs, compact them, and save the index and the
//!   quarantine.
//! - `install`: makes a finished file the stored copy of its chunk.
//! - `core`: the state that all of the above share, and the read path.
//! - `pack/`: the files that hold many chunks.
//! - `large/`: chunks with an outboard, and the files that hold one chunk.
//! - `io/`: the use of the page cache, long runs on a disk that seeks, and the turns of background work.
//! - `index/`: the map from id to location.
//! - `layout` (the format), `options`, `hash`, `compression`, `corruption`, `quarantine`,
//!   `fail_stop`.
//!
//! # Writing
//! A chunk of up to `pack_chunk_bytes_max` (4 MiB) is buffered in memory, verified, and appended to
//! the newest pack by the `Appender`, which commits all queued chunks with one write and one sync.
//! Receiving, hashing and syncing of different chunks thus overlap, and syncs are shared. A larger
//! chunk gets its own file, and so may one that is not small if memory is short. Its bytes are hashed
//! while they are written to a temporary file, followed by the outboard and a footer; then come
//! fdatasync, rename and a directory sync.
//!
//! Most records of more than 256 KiB have the same outboard and frames as a file, and are read by
//! the same code. So has every erasure-coded fragment, which is verified by its [`FragmentTrailer`].
//! Compression is invisible to callers: hashes, offsets and lengths refer to uncompressed bytes.
//!
//! Writes are idempotent: a file is replaced by an equivalent one, and a record is appended again
//! only if the stored one is known to be corrupt, the write adds compression, or it is parity.
//!
//! # Removing
//! A chunk file is unlinked and its directory is synced. A pack record gets a tombstone in a slot
//! at the start of its own pack. The slots are allocated with the pack, so removal needs no space,
//! and they are deleted with it, so no other pack has to keep them. Synced records are never
//! modified. When enough of a pack is dead, compaction copies its live records and removes it.
//!
//! # Index
//! The index maps ids to locations. It is a cache: changes are flushed to its KV engine in
//! batches, after they are durable. At open, recovery scans each pack past its indexed end (all of
//! it, if the index was lost) and reconciles the chunk directories with the index. A corrupt index
//! is rebuilt.
//!
//! After the index is lost, a removed chunk can reappear in three cases: its removal coincided with
//! a crash during compaction; its row was corrupt when it was removed or rewritten; or its pack
//! could not be opened then. Such a chunk is unreferenced, and the next GC cycle collects it.
//!
//! # Corruption
//! A chunk without an outboard is verified in full. Any other is verified group by group against it,
//! and the outboard is first verified against the hash. A mismatch is a `corrupt` error that names file
//! and offset, and the chunk then counts as absent ([`ChunkStore::have`]) until it is rewritten. If
//! only a replica's outboard is corrupt, it is recomputed, and the chunk is rewritten from its own data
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
//! See `docs/reference/formats.md`.
//!
//! # Invariants
//! 1. A chunk that [`ChunkWriter::finish`] acknowledged is readable after any crash.
//! 2. Every returned byte has been verified against the chunk's hash, or its parity checksum, unless
//!    its type says otherwise.
//! 3. A chunk whose removal [`ChunkStore::remove`] acknowledged does not reappear after a crash.
//! 4. An index rebuilt from scratch equals the incrementally maintained one. After a crash, the row
//!    of a file whose compression was interrupted may be stale until it is confirmed or scrubbed.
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
mod install;
mod io;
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
pub use disks::{
    ChunkCheckReport, ChunkDisks, DISK_OPERATIONS_MAX, DiskAccess, DiskChange, DiskLock,
    DiskMonitor, DiskOwner, DiskPlan, DiskReport, DiskWriter, MonitoredDisk, Stall,
    ensure_separate,
};
pub use disks::{DiskScrub, ScrubDisk, ScrubStep};
pub use disks::{Reservation, WholeFragment, reserved_bytes};
pub use hash::next_hash;
pub use index::rows::ChunkUsage;
pub use io::ReadPlan;
pub use large::outboard::{Outboard, OutboardBuilder};
pub use large::trailer::{FragmentTrailer, ParityChecksum};
pub use options::{ChunkOptions, REPAIR_BATCH_BYTES, REPAIR_BYTES_PER_DISK};
pub use reader::{ChunkReader, Verification};
pub use repair::{Remains, StoredCopy};
pub use store::ChunkStore;
pub use writer::{ChunkWriter, aligned_buffer};
