//! The operations on buckets.
//!
//! - `manage`: create, head, delete.
//! - `list`: ListBuckets.
//! - `settings`: location, versioning, ACL and tags.

mod list;
mod manage;
mod settings;

pub(crate) use list::list_buckets;
pub(crate) use manage::{create_bucket, delete_bucket, head_bucket};
pub(crate) use settings::{
    delete_bucket_tagging, get_bucket_acl, get_bucket_location, get_bucket_tagging,
    get_bucket_versioning, put_bucket_acl, put_bucket_tagging,
};
