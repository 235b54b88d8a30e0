//! The operations on buckets.
//!
//! - `manage`: create, head, delete.
//! - `list`: ListBuckets.
//! - `cors`: the rules for web pages of other origins.
//! - `encryption`: the default encryption.
//! - `lifecycle`: the rules that expire objects.
//! - `ownership`: the ownership controls, which disable ACLs.
//! - `policy`: the policy and the public access block.
//! - `documents`: stores such settings, and answers 404 for absent ones.
//! - `settings`: location, ACL and tags.
//! - `versioning`: versioning and Object Lock.

mod cors;
mod documents;
mod encryption;
mod lifecycle;
mod list;
mod manage;
mod notification;
mod ownership;
mod policy;
mod settings;
mod versioning;

pub(crate) use cors::{delete_bucket_cors, get_bucket_cors, put_bucket_cors};
pub(crate) use documents::{get_bucket_replication, get_bucket_website};
pub(crate) use encryption::{
    delete_bucket_encryption, get_bucket_encryption, put_bucket_encryption,
};
pub(crate) use lifecycle::{
    delete_bucket_lifecycle, get_bucket_lifecycle_configuration, put_bucket_lifecycle_configuration,
};
pub(crate) use list::list_buckets;
pub(crate) use manage::{create_bucket, delete_bucket, head_bucket};
pub(crate) use notification::{
    get_bucket_notification_configuration, listen, put_bucket_notification_configuration,
};
pub(crate) use ownership::{
    delete_bucket_ownership_controls, get_bucket_ownership_controls, put_bucket_ownership_controls,
};
pub(crate) use policy::{
    delete_bucket_policy, delete_public_access_block, get_bucket_policy, get_bucket_policy_status,
    get_public_access_block, put_bucket_policy, put_public_access_block,
};
pub(crate) use settings::{
    delete_bucket_tagging, get_bucket_acl, get_bucket_location, get_bucket_tagging, put_bucket_acl,
    put_bucket_tagging,
};
pub(crate) use versioning::{
    get_bucket_versioning, get_object_lock_configuration, put_bucket_versioning,
    put_object_lock_configuration,
};
