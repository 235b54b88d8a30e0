//! The documents that configure a bucket, for both gateways. docs/design/interfaces/bucket-policies.md
//! explains the design.
//!
//! - `store`: [`Buckets`] reads, caches and changes them
//! - `config`: [`BucketConfig`], the parsed documents that requests obey
//! - `document`: [`Document`], and its form as an extended attribute
//! - `cors`: the document of this name

mod config;
pub mod cors;
mod document;
mod name;
mod store;

pub use config::{BucketConfig, PublicAccessBlock};
pub use cors::Cors;
pub use document::Document;
pub use name::check_name;
pub use store::{Buckets, DIRECTORY_DEFAULT};
