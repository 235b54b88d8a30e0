//! The layout of the replicas' records in the KV engine: a few sorted runs, as in an LSM tree.
//!
//! A B-tree rewrites a page for each random key, and keeps the old page until its transaction ends.
//! So a flush writes its records in order into a new **run**, and small transactions later merge
//! runs by key range. The engine stores each run as blocks of about one page, and provides the
//! index over them, the transactions and the consistent reads.
//!
//! ```text
//! engine key:    run u32 big-endian, from 1 │ the key of the block's last record
//! engine value:  a block (see `block`)
//! ```
//!
//! No checksum covers the engine's own pages, so it may lose a block without an error. A run's
//! **block list** therefore has a second, empty row for each block, whose key has the top bit set.
//!
//! - `manifest`: the list of runs, and which to merge next. `block`: the format of a block.
//! - `read`: lookups and scans over all runs. `write`: flushes, merges and removals, each through
//!   `editor`, which rewrites the affected blocks of one run.
//!
//! # Invariants
//! 1. Of several runs that have a key, the newest has its value.
//! 2. A deletion removes its key from every run. There are no tombstones, so no scan has to skip
//!    deleted records, and their space is free at once.
//! 3. The blocks of a run do not overlap, and none spans two tables or keyspaces.
//! 4. A corrupt block is never rewritten. Every read that it could affect fails, and only the
//!    removal of its keyspace deletes it. So it never lets an older value return.
//! 5. A block that is in the block list, but that the engine does not find, is corrupt.

mod block;
mod editor;
mod manifest;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub(super) use manifest::Manifest;
pub use manifest::MergeBacklog;
pub(super) use read::RunReader;
pub(super) use write::RunWriter;
