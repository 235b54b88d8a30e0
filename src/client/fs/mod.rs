//! The namespace operations of `Fs`, and the copies of `Files`.
//!
//! - `read`, `list`: metadata reads; `boundaries`: reads that span shards
//! - `snapshot_totals`: the totals of a directory in a snapshot, across shards
//! - `walk`: walks a tree
//! - `write`: single changes; `batch`: atomic batches
//! - `policy`: sets and copies policies
//! - `remove_tree`, `undelete_tree`: remove and restore a tree entry by entry
//! - `copy`, `copy_tree`: copies, concatenations and restores, all by reference
//! - `accounts`: the names of users and groups
//! - `op_status`: the result of an earlier change
//! - `posix`: finds a renamed entry, and reports the capacity

pub(crate) mod accounts;
pub(crate) mod batch;
pub(crate) mod boundaries;
pub(crate) mod copy;
mod copy_tree;
pub(crate) mod list;
pub(crate) mod op_status;
mod policy;
pub(crate) mod posix;
pub(crate) mod read;
mod remove_tree;
mod snapshot_totals;
mod undelete_tree;
pub(crate) mod walk;
pub(crate) mod write;
