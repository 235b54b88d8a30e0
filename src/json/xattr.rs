//! Pure: the JSON forms of extended attributes, and of the bucket documents that they hold.

use base64::prelude::{BASE64_STANDARD, Engine};
use dfs_core::types::DfsPath;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The extended attributes of an entry.
#[derive(Serialize)]
pub struct XattrsJson<'a> {
    pub path: &'a DfsPath,
    pub xattrs: Vec<XattrJson<'a>>,
}

/// One extended attribute.
#[derive(Serialize)]
pub struct XattrJson<'a> {
    name: &'a str,
    /// Null unless the value is UTF-8.
    value: Option<&'a str>,
    value_base64: String,
}

impl<'a> XattrJson<'a> {
    pub fn new(name: &'a str, value: &'a [u8]) -> Self {
        XattrJson {
            name,
            value: std::str::from_utf8(value).ok(),
            value_base64: BASE64_STANDARD.encode(value),
        }
    }
}

/// Where the buckets are.
#[derive(Serialize, ToSchema)]
#[schema(as = Buckets)]
pub struct BucketsJson {
    pub directory: String,
}

/// A document that configures a bucket.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BucketDocument)]
pub struct BucketDocumentJson {
    /// The JSON that `aws s3api` takes for it, as a string. Null: the bucket has none.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required = true)]
    pub text: Option<String>,
}

/// What a run of lifecycle rules has done, or a dry run would do.
#[derive(Serialize)]
pub struct LifecycleRunJson {
    /// As it was given.
    pub bucket: String,
    pub dry_run: bool,
    pub expired: u64,
    pub erased_versions: u64,
    pub erased_markers: u64,
    pub aborted_uploads: u64,
    /// Versions that are due, but locked.
    pub retained: u64,
    pub failed: u64,
}
