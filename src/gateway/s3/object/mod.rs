//! The operations on one key, except those of multipart uploads.
//!
//! - `put`, `copy`, `rename`, `delete`: the changes.
//! - `get`: GetObject and HeadObject; `attributes`: GetObjectAttributes.
//! - `settings`: tags and the ACL; `retention`: the retention and the legal hold.

mod attributes;
mod copy;
mod delete;
mod get;
pub mod imported;
mod put;
mod rename;
mod retention;
mod settings;

pub(crate) use attributes::get_object_attributes;
pub(crate) use copy::copy_object;
pub(crate) use delete::{delete_object, delete_objects};
pub(crate) use get::{add_actual_size, get_object, head_object};
pub(crate) use put::put_object;
pub(crate) use rename::rename_object;
pub(crate) use retention::{
    get_object_legal_hold, get_object_retention, put_object_legal_hold, put_object_retention,
};
pub(crate) use settings::{
    delete_object_tagging, get_object_acl, get_object_tagging, put_object_acl, put_object_tagging,
};
