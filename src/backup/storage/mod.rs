//! Where a repository's files are kept.
//!
//! - `local`: in a directory.
//! - `s3`: below a prefix of a bucket.
//! - `bucket`: signed requests with the same settings, for imports.
//! - `http`: the HTTP client for S3.
//! - `traits`: [`Storage`], which both implement.

mod bucket;
mod http;
mod local;
mod s3;
mod traits;

pub use bucket::S3Bucket;
pub use local::{LocalStorage, TEMPORARY_SUFFIX};
pub use s3::S3Storage;
pub use traits::Storage;
