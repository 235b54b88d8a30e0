//! The operations on the snapshots of a directory. Its home shard executes them.
//!
//! - `request`: checks the permissions of an `Op::Snapshot`, and applies it.
//! - `create`: commits a snapshot.
//! - `schedules`: sets, removes and runs schedules.

pub(crate) mod create;
pub(crate) mod request;
pub(crate) mod schedules;
