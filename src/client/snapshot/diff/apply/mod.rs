//! Makes a live tree like a snapshot, by applying the steps of a comparison in windows. Each window
//! passes through these phases, and the next one is compared meanwhile:
//!
//! 1. Existing directories get their attributes, and become writable.
//! 2. Files are removed, and then the directories that the walk has left.
//! 3. Directories are created.
//! 4. Files are written, or get their attributes.
//! 5. The directories that the walk has left get their times, and become read-only again.
//!
//! Each change of a file is conditional on its ETag, a creation on a free name, and the removal of a
//! directory on its being empty. There is no state between runs: a repeated run finds what is done.
//!
//! # Files
//! - `run`: the loop; `job`: its arguments; `applier`: sends operations and counts their results
//! - `dirs`, `files`: the phases; `transfer`: content from another cluster

mod applier;
mod dirs;
mod files;
mod job;
mod run;
mod transfer;

pub use job::ApplyOptions;
pub(crate) use job::{ApplyJob, ApplyMode, MirrorBase};
