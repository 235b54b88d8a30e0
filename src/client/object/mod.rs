//! The tree as an object store sees it, for gateways. It knows no S3 wire types.
//!
//! - `put`: writes and copies objects; `read`: opens and streams them
//! - `keys`: deletes and renames objects; directory markers
//! - `buckets`: creates, deletes and lists buckets
//! - `scan`: lists keys in the order of S3; `multipart`: uploads in parts
//! - `lifecycle`: reads the lifecycle rules of a bucket

mod buckets;
mod keys;
mod lifecycle;
mod multipart;
mod put;
mod read;
mod scan;

pub use buckets::ListedBucket;
pub use multipart::MultipartRef;
pub use put::{ObjectAttrs, ObjectTarget};
pub use read::{Object, ObjectStream};
pub use scan::KeyPage;
