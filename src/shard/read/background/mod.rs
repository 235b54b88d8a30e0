//! Pure: the scans of a node's background work.
//!
//! - `buckets`: the directories with documents.
//! - `counted_dirs`: finds those, and the directories whose cold files are converted.
//! - `due`, `changes`: find work for maintenance tasks.
//! - `references`: the chunks that the shard refers to.
//! - `space`: what holds the content of the shard.
//! - `split_point`: chooses where to split a large shard.
//! - `weak_policies`: the directories whose redundancy survives too few failures.

pub(super) mod buckets;
pub(super) mod changes;
pub(super) mod counted_dirs;
pub(super) mod due;
pub(super) mod references;
pub(super) mod space;
pub(super) mod split_point;
pub(super) mod weak_policies;
