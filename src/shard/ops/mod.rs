//! The namespace operations. `run` runs those of a request, and states the order of all guards.
//! `dispatch` maps each [`Op`](dfs_proto::Op) to a function in one of the other files.
//!
//! - `access`: the permission checks that the others call.
//! - `writable`: those for a new version, and who owns what is created under a grant.
//! - `dirs`: creates directories.
//! - `write`: creates files and their versions.
//! - `rewrite`: replaces the chunks of a file, and keeps everything else.
//! - `uploads`: reserves, stages and aborts uploads.
//! - `multipart`: uploads in numbered parts, as in S3.
//! - `objects`: keys and buckets, with their implicit directories.
//! - `pins`: keeps dropped versions for their readers.
//! - [`leases`]: locks, and the check of all other operations against them.
//! - `attrs`: sets attributes, policies, quotas and ceilings.
//! - `check`: checks a precondition.
//! - `posix`: the ids that a mount expects, and the attributes in its results.
//! - `remove`: removes and undeletes entries.
//! - `link`: gives a file a further name.
//! - `rename`: renames and exchanges entries within the shard.
//! - `snapshots`: creates and removes directory snapshots, and their schedules.
//! - `path_limits`: keeps the paths in a moved directory within their limits.
//! - `move_across`: renames between shards.
//! - `public_acl`: publishes an object.

pub(crate) mod access;
pub(crate) mod attrs;
pub(crate) mod check;
pub(crate) mod dirs;
pub(crate) mod dispatch;
pub mod leases;
pub(crate) mod link;
pub(crate) mod move_across;
pub(crate) mod multipart;
pub(crate) mod objects;
pub(crate) mod path_limits;
pub(crate) mod pins;
pub(crate) mod posix;
mod public_acl;
pub(crate) mod remove;
pub(crate) mod rename;
pub(crate) mod rewrite;
pub(crate) mod run;
pub(crate) mod snapshots;
pub(crate) mod uploads;
mod writable;
pub(crate) mod write;
