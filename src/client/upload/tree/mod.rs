//! Writes the entries of a tree.
//!
//! - `put`: uploads a local tree; `writer`: what that shares with a tree copy
//! - `files`: commits files in batches; `read_only`: the modes of directories; `markers`: their origins

mod files;
pub(crate) mod markers;
mod put;
pub(crate) mod read_only;
pub(crate) mod writer;
