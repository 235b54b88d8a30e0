//! Pure: the reads that return pages of entries.
//!
//! - `list`: a directory, and its trash.
//! - `scan`: the keys of a bucket, in S3's order.
//! - `find`: the entries of a tree that match a filter; `public`: its test for what is public;
//!   `uncoded`: its test for what is still to be erasure coded.
//! - `multipart`: multipart uploads and their parts; `uploads`: the unfinished uploads of both kinds.
//! - `shard_roots`: the child shards below a directory.

mod find;
pub(super) mod list;
mod multipart;
mod public;
mod scan;
mod shard_roots;
mod uncoded;
pub(super) mod uploads;
