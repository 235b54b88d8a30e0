//! The documents that configure a bucket, for both gateways. docs/design/interfaces/bucket-policies.md
//! explains the design.
//!
//! - `store`: [`Buckets`] reads, caches and changes them
//! - `cors`: the document of this name

pub mod cors;
mod name;
mod store;

pub use cors::Cors;
pub use name::check_name;
pub use store::{BucketConfig, Buckets};
