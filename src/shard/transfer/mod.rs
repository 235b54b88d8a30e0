//! Copies a tree from one shard to another, for a cross-shard rename or a merge. A tree is one file
//! with its old versions, or a directory with everything below it, including its trash.
//!
//! - [`export`]: reads a tree piece by piece.
//! - `import`: stores a piece in the target, under new ids.
//! - `staging`: the hidden directory in which the copy waits until it gets a name or is purged.
//! - [`renumber`]: carries the new ids from one piece to the next.
//!
//! Inodes, pages and blobs get new ids, because both shards may share a keyspace on a node, where
//! the source still has the records under the old ones. Everything that users see is kept: file ids,
//! versions, times, attributes, policies, and the time that each lease has left.

pub mod export;
pub(crate) mod import;
pub mod renumber;
pub(crate) mod staging;
