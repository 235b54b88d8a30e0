//! Writes the entries of a tree.
//!
//! - `put`: uploads a local tree; `writer`: what that shares with a tree copy
//! - `read_only`: the modes of directories

mod put;
pub(crate) mod read_only;
pub(crate) mod writer;
