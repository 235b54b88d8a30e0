//! The snapshots of directories. Their contents are read like any path, below `DIR/.snap/NAME`.
//!
//! - `manage`: creates and removes snapshots and schedules
//! - `list`: lists them, also for a whole tree
//! - `temporary`: a guard that keeps a temporary snapshot from expiring, and one that holds a snapshot
//! - `placement`: chooses the directory of a temporary snapshot
//! - `by_time`: finds the snapshot of a path at some time

pub(crate) mod by_time;
mod list;
pub(crate) mod manage;
mod placement;
pub(crate) mod temporary;
