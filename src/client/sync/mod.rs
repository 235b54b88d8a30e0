//! Makes a remote tree like a local one, or a local tree like a remote one.
//!
//! ```text
//! enter a directory ── merge its two listings ── inspect a batch ── decide ─┬─ copy
//!        ▲                                                                  ├─ set attributes
//!        └──────────────────────────────────────────────────────────────────┴─ remove
//! ```
//! A sync keeps no state between runs, so an interrupted one is simply run again. An unchanged
//! file costs one `lstat` and its share of a listing page. It needs a request of its own only if
//! its extended attributes are compared.
//!
//! # Other writers
//! Each change is conditional on what the listing showed: a remote file on its ETag, a local file
//! on its identity, size and times, a new name on being free, and the removal of a directory on its
//! being empty. If the condition fails, the entry is a conflict and is left alone. A name is removed
//! only if a listing of the source that succeeded covers it and lacks it. A file that was written
//! between the start of the sync and its listing is recognised by its time, and is a conflict too.
//!
//! # Memory
//! Each directory in progress holds one page of its remote listing, and the names of its local
//! listing, which must be sorted. Tasks run depth first, so these are at most the directories on
//! `jobs` paths.
//!
//! # Files
//! - `root`: the entry point; `options`, `report`: its arguments and results
//! - `run`: what all tasks share; `schedule`: runs them
//! - `directory`: the start and the end of one directory; `files`: the entries in it
//! - `listing`: the names of both sides; `item`: what both sides have under one name
//! - `compare`: what to do about it
//! - `target`: does it, through `push` in the cluster or `pull` on the local side
//!
//! `restore/` likewise writes only what differs, but its source is a backup.

mod compare;
mod directory;
mod files;
mod item;
mod listing;
mod options;
mod pull;
mod push;
mod report;
mod restore;
mod root;
mod run;
mod schedule;
mod target;

pub use options::{Direction, SyncOptions};
pub(crate) use report::is_concurrent_change;
pub use report::{SyncChange, SyncProgress, SyncReport};
