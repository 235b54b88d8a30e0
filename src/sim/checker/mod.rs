//! The linearizability checker. It validates each directory's history against a sequential model of
//! files with versions, preconditions and complete listings, and formats a report on failure.
//! Called at the end of a run.
//!
//! Other properties are checked elsewhere. The file workload checks that each read returns exactly
//! one written content. The invariants check that acknowledged data is readable, fsck is clean and
//! replicas agree.
//!
//! `history` is the input, `model` the specification, `search` the algorithm, `report` the output.
//! `bucket` has the operations and the specification for the keys of a bucket.
//! `moments` decides whether a directory snapshot shows one point in time.

pub(crate) mod bucket;
pub(crate) mod history;
mod model;
pub(crate) mod moments;
mod report;
mod search;
#[cfg(test)]
mod tests;

pub use model::Directory;
pub use report::report;
pub use search::{EVENTS_MAX, Model, Verdict, search_with};
