//! The snapshots of directories. Their contents are read like any path, below `DIR/.snap/NAME`.
//!
//! - `diff/`: compares, clones, rolls back and mirrors them
//! - `manage`: creates and removes snapshots and schedules
//! - `list`: lists them, also for a whole tree
//! - `temporary`: a guard that keeps a temporary snapshot from expiring

pub(crate) mod diff;
mod list;
pub(crate) mod manage;
pub(crate) mod temporary;
