//! Runs a job. These steps are the same for each source and each target.
//!
//! - `job`: the arguments, and the set-up; `quotas`, `renames`: what precedes the walk
//! - `schedule`: runs the walk, the planner and the work that comes of them
//! - `planner`: turns steps into work, and enters directories
//! - `inspect`: looks up targets, and plans attributes and settings; `swaps`: rejects substitutes
//! - `files`: compares, copies and links files; `removals`: removes entries, and ends directories
//! - `copier`: what these share

mod copier;
mod files;
mod inspect;
mod job;
mod planner;
mod quotas;
mod removals;
mod renames;
mod schedule;
mod swaps;

pub(crate) use copier::{Base, EarlierSource, MirrorPass};
pub(super) use job::{Job, Source};
