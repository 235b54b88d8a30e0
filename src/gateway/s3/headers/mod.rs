//! Converts between the headers of S3 and the values of dfs.
//!
//! - `metadata`, `tags`: an object's headers and tags as extended attributes.
//! - `lock`: retentions and legal holds.
//! - `encryption`: `x-amz-server-side-encryption`, which needs encrypted disks.
//! - `conditions`: `If-Match` and its relatives.
//! - `etag`, `checksum`: ETags, version ids, times and checksums.

pub(crate) mod checksum;
pub(crate) mod conditions;
pub(crate) mod encryption;
pub(crate) mod etag;
pub(crate) mod lock;
pub(crate) mod metadata;
pub(crate) mod tags;
