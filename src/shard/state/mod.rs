//! Reads and changes the records of a shard, below the level of operations.
//!
//! - `write_batch`: stages changes over a read view. All other writes go through it.
//! - `resolve`: resolves paths to entries.
//! - `entries`, `trash`: change entries, directory records and deletions.
//! - `settings`: who may drop a directory's settings, and what its ceilings reject.
//! - `attrs`, `tags`, `precondition`: the rules for attribute changes and for conditions.
//! - [`permission`]: asks for access decisions, and charges them.
//! - `dir_delta`, `checksum`: recursive stats and subtree checksums.
//! - `content`: the records that hold the content of files, and their edits.
//! - `versions`: old versions.
//! - `caller`, `changelog`: the user who makes a change, and the row that records it.
//! - `leases`: the tables of locks and advisory locks.
//! - [`intents`], [`transactions`]: the locks and records of cross-shard transactions.
//! - [`junctions`]: the shard's ancestor path and its child shards.
//! - [`snapshots`]: the rows, history and retained records of directory snapshots.
//! - [`subtree`]: iterates over all records of a subtree.

pub(crate) mod attrs;
pub(crate) mod caller;
pub(crate) mod changelog;
pub(crate) mod checksum;
pub(crate) mod content;
pub(crate) mod dir_delta;
pub(crate) mod entries;
pub mod intents;
pub mod junctions;
pub(crate) mod leases;
pub mod permission;
pub(crate) mod precondition;
pub(crate) mod resolve;
pub(crate) mod settings;
pub mod snapshots;
pub mod subtree;
pub(crate) mod tags;
pub mod transactions;
pub(crate) mod trash;
pub(crate) mod versions;
pub(crate) mod write_batch;
