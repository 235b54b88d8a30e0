//! The S3 gateway. A bucket is a directory, and a key is a path below it. The gateway holds no
//! state: the shards decide every condition and permission. s3s parses requests, verifies
//! signatures and writes XML.
//!
//! From the top layer down:
//!
//! | module | contents |
//! |---|---|
//! | `service` | [`handler`]: puts the guard, s3s and the handlers together |
//! | `handlers` | leads from each S3 operation to its function |
//! | `guard/` | rejects what is not implemented or not signed, and bounds what s3s buffers |
//! | `bucket/`, `object/`, `list`, `multipart/` | the operations |
//! | `acl` | the ACLs `private` and `public-read` |
//! | `context` | the access key of a request, and the paths that its names refer to |
//! | `body` | a request body that verifies its length and checksums |
//! | `metadata`, `tags`, `public` | headers, tags and `public-read` as extended attributes |
//! | `conditions` | `If-Match` and its relatives |
//! | `key`, `etag`, `checksum`, `error` | conversions between the values of S3 and of dfs |

#![warn(missing_docs)]

mod acl;
mod body;
mod bucket;
mod checksum;
mod conditions;
mod context;
mod error;
mod etag;
mod guard;
mod handlers;
mod key;
mod list;
mod metadata;
mod multipart;
mod object;
mod public;
mod service;
mod tags;

pub use service::{S3Options, handler};
