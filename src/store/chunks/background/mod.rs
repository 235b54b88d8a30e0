//! The chunk store's background tasks. `ChunkStore` starts them, and they stop when it is dropped.
//!
//! - `appender`: appends records and tombstones to packs.
//! - `compaction`: rewrites packs without their dead records.
//! - `save`: saves the index and the quarantine after they change.

pub(super) mod appender;
pub(super) mod compaction;
pub(super) mod save;
