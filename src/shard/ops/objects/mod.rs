//! The tree as an object store changes it (`Op::Object`). `docs/design/interfaces/s3.md` has the rules.
//!
//! - `change`: puts and deletes objects, and deletes buckets.
//! - `paths`: resolves keys, creates implicit directories and replaces hidden ones.
//! - `markers`: the keys that end in `/`.
//! - `prune`: drops the implicit directories that hold nothing.

mod change;
mod markers;
mod paths;
mod prune;

pub(crate) use change::apply;
pub(crate) use paths::{clear_hidden, target};
pub(crate) use prune::prune_dirs;
