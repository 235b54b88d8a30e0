//! The listings of a bucket's keys. The gateway keeps nothing between two pages: each continues
//! after the last key of the previous one, through any node.
//!
//! - `objects`: ListObjects and ListObjectsV2.
//! - `versions`: ListObjectVersions.
//! - `query`: what they share.
//! - `encoding`: `encoding-type=url`.

mod encoding;
mod objects;
mod query;
mod versions;

pub(crate) use encoding::Encoding;
pub(crate) use objects::{list_objects, list_objects_v2};
pub(crate) use versions::{insert_versions, list_object_versions};
