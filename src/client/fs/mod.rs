//! The namespace operations of `Fs`.
//!
//! - `read`, `list`: metadata reads; `boundaries`: reads that span shards
//! - `snapshot_totals`: the totals of a directory in a snapshot, across shards
//! - `walk`: walks a tree; `find`: searches one; `watch`: reports its changes, in order, from a cursor
//! - `write`: single changes
//! - `policy`: sets and copies policies; `quota`: sets and reads quotas
//! - `remove_tree`, `undelete_tree`: remove and restore a tree entry by entry
//! - `access`: who may do what, and what is public
//! - `accounts`: the names of users and groups
//! - `op_status`: the result of an earlier change
//! - `posix`: finds a renamed entry, and reports the capacity

mod access;
pub(crate) mod accounts;
pub(crate) mod boundaries;
pub(crate) mod find;
pub(crate) mod list;
pub(crate) mod op_status;
mod policy;
pub(crate) mod posix;
mod quota;
pub(crate) mod read;
mod remove_tree;
mod snapshot_totals;
mod undelete_tree;
pub(crate) mod walk;
pub(crate) mod watch;
pub(crate) mod write;
