//! Buckets and the documents that configure them, for both gateways and `dfs bucket`.
//! docs/design/interfaces/bucket-policies.md explains the design.
//!
//! - `store`: [`Buckets`] caches the documents that a gateway applies itself
//! - `changes`: reads and changes documents for a caller
//! - `cors`: the document of this name
//! - `name`: the names that a bucket may have
//! - `metrics`: the requests and the size of each bucket

mod changes;
pub mod cors;
mod metrics;
mod name;
mod store;

pub use changes::{read_document, wait_for_leases, write_document};
pub use cors::Cors;
pub use metrics::{BucketMeter, BucketMetrics};
pub use name::check_name;
pub use store::{BucketConfig, Buckets};
