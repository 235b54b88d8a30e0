//! Pure: the JSON forms of extended attributes.

use base64::prelude::{BASE64_STANDARD, Engine};
use dfs_core::types::DfsPath;
use serde::Serialize;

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
