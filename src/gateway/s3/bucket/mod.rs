//! The operations on buckets.
//!
//! - `manage`: create, head, delete.
//! - `list`: ListBuckets.
//! - `cors`: the rules for web pages of other origins.
//! - `encryption`: the default encryption.
//! - `policy`: the policy and the public access block.
//! - `documents`: stores such settings, and answers 404 for absent ones.
//! - `settings`: location, versioning, ACL and tags.

mod cors;
mod documents;
mod encryption;
mod list;
mod manage;
mod policy;
mod settings;

pub(crate) use cors::{delete_bucket_cors, get_bucket_cors, put_bucket_cors};
pub(crate) use documents::{
    get_bucket_lifecycle_configuration, get_bucket_ownership_controls, get_bucket_replication,
    get_bucket_website, get_object_lock_configuration,
};
pub(crate) use encryption::{
    delete_bucket_encryption, get_bucket_encryption, put_bucket_encryption,
};
pub(crate) use list::list_buckets;
pub(crate) use manage::{create_bucket, delete_bucket, head_bucket};
pub(crate) use policy::{
    delete_bucket_policy, delete_public_access_block, get_bucket_policy, get_bucket_policy_status,
    get_public_access_block, put_bucket_policy, put_public_access_block,
};
pub(crate) use settings::{
    delete_bucket_tagging, get_bucket_acl, get_bucket_location, get_bucket_tagging,
    get_bucket_versioning, put_bucket_acl, put_bucket_tagging,
};
