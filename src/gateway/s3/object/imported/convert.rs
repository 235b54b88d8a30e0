//! Pure: converts the key, the headers and the tags of an imported object by the rules of PutObject.

use dfs_client::types::{DfsPath, Xattrs};
use dfs_client::{Error, Result};
use http::HeaderMap;
use s3s::{S3Error, dto};

use crate::headers::{metadata, tags};
use crate::key::{Key, fault_of};

/// Returns the path of a key below `dir`, or else why a tree cannot hold it.
pub fn path_of(dir: &DfsPath, key: &str) -> std::result::Result<DfsPath, &'static str> {
    let parsed = Key::parse(dir.clone(), key);
    parsed.map(|key| key.path).map_err(|_| {
        let mut names = key.strip_suffix('/').unwrap_or(key).split('/');
        names
            .find_map(fault_of)
            .unwrap_or("it is too long or too deep")
    })
}

/// Returns the extended attributes for the headers of a response and for these tags.
///
/// # Errors
/// `failed` if PutObject would reject them.
pub fn xattrs_of(
    headers: &HeaderMap,
    tags: Vec<(String, String)>,
    is_marker: bool,
) -> Result<Xattrs> {
    let rejected = |error: S3Error| Error::failed(error.message().unwrap_or("invalid metadata"));
    let mut xattrs = metadata::from_headers(headers).map_err(rejected)?;
    if !tags.is_empty() {
        let set = tags.into_iter().map(|(key, value)| dto::Tag {
            key: Some(key),
            value: Some(value),
        });
        let value = tags::from_set(set.collect(), tags::OBJECT_TAGS_MAX).map_err(rejected)?;
        xattrs.0.insert(tags::XATTR.to_owned(), value);
    }
    if is_marker {
        metadata::retain_for_marker(&mut xattrs);
    }
    Ok(xattrs)
}

/// Returns whether [`xattrs_of`] writes attributes of this name.
pub fn is_metadata(xattr: &str) -> bool {
    metadata::is_header(xattr) || xattr == tags::XATTR
}
