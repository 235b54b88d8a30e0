//! Writes the entries of a tree.
//!
//! - `put`: uploads a local tree; `writer`: what that shares with a tree copy
//! - `import`: writes a tree from a backup; `compare`: finds its files that exist already
//! - `files`: commits files in batches; `read_only`: the modes of directories

mod compare;
mod files;
mod import;
mod put;
pub(crate) mod read_only;
pub(crate) mod writer;
