//! The operations on the snapshots of a directory. Its home shard executes them.
//!
//! - `request`: checks the permissions of an `Op::Snapshot`, and applies it.
//! - `create`: commits a snapshot.
//! - `schedules`: sets, removes and runs schedules.
//! - `holds`: takes and releases holds.
//! - `copies`: records the results of backups and mirrors, on any directory.

mod copies;
pub(crate) mod create;
mod holds;
pub(crate) mod request;
pub(crate) mod schedules;
