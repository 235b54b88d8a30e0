//! The tree as an object store changes it (`Op::Object`). `docs/design/interfaces/s3.md` has the rules.
//!
//! - `change`: puts and deletes objects, and deletes buckets.
//! - `paths`: resolves keys, creates implicit directories and replaces hidden ones.
//! - `documents`: the documents of a bucket.
//! - `markers`: the keys that end in `/`.
//! - `versions`: erases, expires and locks single versions.
//! - `restore`: restores the versions of a backup.
//! - `prune`: drops the implicit directories that hold nothing.

mod change;
mod documents;
mod markers;
mod paths;
mod prune;
mod restore;
mod versions;

pub(crate) use change::apply;
pub(crate) use documents::{copy_document, set_document};
pub(crate) use paths::{clear_hidden, is_versioned, target};
pub(crate) use prune::prune_dirs;
pub(crate) use restore::restore_version;
