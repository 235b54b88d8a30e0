//! Pure: the headers of an object, stored as extended attributes of its file.
//!
//! | header | attribute |
//! |---|---|
//! | `Content-Type` | `user.mime_type`, as in the freedesktop.org convention |
//! | `Cache-Control` and the other standard headers | `user.s3.cache-control` and so on |
//! | `x-amz-meta-NAME` | `user.s3.meta.NAME` |
//! | `x-amz-tagging` | `user.s3.tags` |
//! | `x-amz-checksum-*` | `user.s3.checksum`: algorithm, digest and ETag, separated by spaces |
//!
//! Any user who may write the file can set these attributes, so none is trusted to be well-formed.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use dfs_client::limits::XATTR_NAME_BYTES_MAX;
use dfs_client::types::{FileInfo, S3Checksum, Xattrs};
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::{S3Result, s3_error};

use crate::headers::checksum::{Algorithm, Checksum};
use crate::headers::{etag, tags};

/// The standard headers that an object keeps, each with its attribute.
const STANDARD: [(&str, &str); 6] = [
    ("content-type", TYPE_XATTR),
    ("cache-control", "user.s3.cache-control"),
    ("content-disposition", "user.s3.content-disposition"),
    ("content-encoding", "user.s3.content-encoding"),
    ("content-language", "user.s3.content-language"),
    ("expires", "user.s3.expires"),
];

const TYPE_XATTR: &str = "user.mime_type";
/// The content type of a key that ends in `/`, unless it was given another.
const MARKER_TYPE: &str = "application/x-directory";
const META_HEADER_PREFIX: &str = "x-amz-meta-";
const META_XATTR_PREFIX: &str = "user.s3.meta.";
const CHECKSUM_XATTR: &str = "user.s3.checksum";

/// Where rclone keeps the MD5 of an object whose ETag is none.
const RCLONE_MD5: &str = "md5chksum";

/// The most bytes of the names and values of an object's headers. AWS allows 2 KiB of user metadata
/// in 8 KiB of headers.
const METADATA_BYTES_MAX: usize = 8 << 10;

/// Returns the attributes for the headers and tags of a request.
///
/// # Errors
/// `MetadataTooLarge`, `InvalidTag`.
pub(crate) fn from_request(headers: &HeaderMap) -> S3Result<Xattrs> {
    let mut xattrs = from_headers(headers)?;
    xattrs.0.extend(tags_of_request(headers)?);
    Ok(xattrs)
}

/// Returns the attribute for the header `x-amz-tagging`, if it names any tags.
pub(crate) fn tags_of_request(headers: &HeaderMap) -> S3Result<Option<(String, Bytes)>> {
    let header = headers.get("x-amz-tagging");
    let value = header.map(|header| tags::from_header(header.as_bytes()));
    let value = value.transpose()?.filter(|value| !value.is_empty());
    Ok(value.map(|value| (tags::XATTR.to_owned(), value)))
}

/// Like [`from_request`], without the tags.
pub(crate) fn from_headers(headers: &HeaderMap) -> S3Result<Xattrs> {
    let mut xattrs = Xattrs::default();
    let mut bytes = 0;
    for (name, value) in headers {
        let value = if *name == CONTENT_ENCODING {
            without_aws_chunked(value.as_bytes())
        } else {
            Bytes::copy_from_slice(value.as_bytes())
        };
        let name = name.as_str();
        let xattr = match name.strip_prefix(META_HEADER_PREFIX) {
            Some(name) => [META_XATTR_PREFIX, name].concat(),
            None => match STANDARD.iter().find(|(header, _)| *header == name) {
                Some((_, xattr)) if !value.is_empty() => (*xattr).to_owned(),
                _ => continue,
            },
        };
        bytes += name.len() + value.len();
        if bytes > METADATA_BYTES_MAX || xattr.len() > XATTR_NAME_BYTES_MAX {
            return Err(s3_error!(
                MetadataTooLarge,
                "the metadata is too large; send at most {METADATA_BYTES_MAX} bytes, with names of \
                 at most {}",
                XATTR_NAME_BYTES_MAX - META_XATTR_PREFIX.len()
            ));
        }
        xattrs.0.insert(xattr, value);
    }
    Ok(xattrs)
}

/// Returns whether [`from_headers`] writes attributes of this name.
pub(crate) fn is_header(xattr: &str) -> bool {
    xattr.starts_with(META_XATTR_PREFIX) || STANDARD.iter().any(|(_, name)| *name == xattr)
}

/// Returns the headers of an object. `has_md5`: S3 wrote its present content.
pub(crate) fn to_headers(xattrs: &Xattrs, has_md5: bool) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let default_type = HeaderValue::from_static("application/octet-stream");
    headers.insert(CONTENT_TYPE, default_type);
    let mut missing = 0_u32;
    for (xattr, value) in &xattrs.0 {
        if let Some(name) = xattr.strip_prefix(META_XATTR_PREFIX) {
            // A change through another interface keeps the attributes, and rclone would take the
            // file for corrupt.
            if name == RCLONE_MD5 && !has_md5 {
                continue;
            }
            let name = HeaderName::try_from([META_HEADER_PREFIX, name].concat());
            match (name, meta_value(value)) {
                (Ok(name), Some(value)) => drop(headers.insert(name, value)),
                _ => missing += 1,
            }
        } else if let Some((name, _)) = STANDARD.iter().find(|(_, name)| *name == xattr.as_str())
            && let Ok(value) = HeaderValue::from_maybe_shared(value.clone())
        {
            headers.insert(*name, value);
        }
    }
    if missing > 0 {
        headers.insert("x-amz-missing-meta", missing.into());
    }
    let tags = tags::of(xattrs).len();
    if tags > 0 {
        headers.insert("x-amz-tagging-count", tags.into());
    }
    headers
}

/// Returns the headers of a key that ends in `/`.
pub(crate) fn to_marker_headers(xattrs: &Xattrs) -> HeaderMap {
    let mut headers = to_headers(xattrs, true);
    if !xattrs.0.contains_key(TYPE_XATTR) {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(MARKER_TYPE));
    }
    headers
}

/// Keeps what a key that ends in `/` stores: its tags, and its headers except the default type.
pub(crate) fn retain_for_marker(xattrs: &mut Xattrs) {
    xattrs.0.retain(|name, value| match name.as_str() {
        TYPE_XATTR => *value != MARKER_TYPE,
        name => is_header(name) || name == tags::XATTR,
    });
}

/// Records the checksum of the content whose ETag is `content`.
pub(crate) fn set_checksum(xattrs: &mut Xattrs, checksum: &Checksum, content: S3Checksum) {
    let name = checksum.algorithm.name();
    let etag = etag::of_checksum(content);
    let value = format!("{name} {} {}", checksum.text(), etag.value());
    xattrs.0.insert(CHECKSUM_XATTR.to_owned(), value.into());
}

/// Returns the checksum of a file's content. One that was recorded for other content is ignored: a
/// write through another interface keeps the attributes.
pub(crate) fn checksum_of(file: &FileInfo, xattrs: &Xattrs) -> Option<Checksum> {
    checksum_for(file.attrs.extensions.get()?, xattrs)
}

fn checksum_for(content: S3Checksum, xattrs: &Xattrs) -> Option<Checksum> {
    let mut fields = str::from_utf8(xattrs.0.get(CHECKSUM_XATTR)?)
        .ok()?
        .split(' ');
    let algorithm = Algorithm::parse(fields.next()?).ok()?;
    let checksum = Checksum::parse(algorithm, fields.next()?.as_bytes()).ok()?;
    (etag::parse_checksum(fields.next()?)? == content).then_some(checksum)
}

/// Removes `aws-chunked`, which describes the request and not the object, from a list of encodings.
fn without_aws_chunked(list: &[u8]) -> Bytes {
    let encodings = list.split(|byte| *byte == b',');
    let kept: Vec<&[u8]> = encodings
        .filter(|name| !name.trim_ascii().eq_ignore_ascii_case(b"aws-chunked"))
        .collect();
    Bytes::copy_from_slice(kept.join(&b',').trim_ascii())
}

/// Returns user metadata as a header. Text that is not ASCII is encoded by RFC 2047, as AWS does.
fn meta_value(value: &Bytes) -> Option<HeaderValue> {
    if value.is_ascii() {
        return HeaderValue::from_maybe_shared(value.clone()).ok();
    }
    let text = str::from_utf8(value).ok()?;
    HeaderValue::try_from(format!("=?UTF-8?B?{}?=", BASE64.encode(text))).ok()
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn aws_chunked_is_no_encoding_of_the_object() {
        assert_eq!(without_aws_chunked(b"aws-chunked"), "");
        assert_eq!(without_aws_chunked(b"gzip,aws-chunked"), "gzip");
        assert_eq!(without_aws_chunked(b"aws-chunked, gzip, br"), "gzip, br");
    }

    #[test]
    fn a_checksum_is_valid_only_for_the_content_that_it_was_recorded_for() {
        let checksum = Checksum::parse(Algorithm::Crc32, b"NSRBwg==").unwrap();
        let content = |byte| S3Checksum {
            md5: [byte; 16],
            parts: 0,
        };
        let mut xattrs = Xattrs::default();
        set_checksum(&mut xattrs, &checksum, content(1));
        assert_eq!(checksum_for(content(1), &xattrs), Some(checksum));
        assert_eq!(checksum_for(content(2), &xattrs), None);
    }

    proptest! {
        #[test]
        fn any_attribute_is_shown_or_counted_as_missing(
            stored in btree_map("[a-c \n]{1,3}", any::<Vec<u8>>(), 0..5),
        ) {
            let count = stored.len();
            let xattr = |(name, value): (String, Vec<u8>)| {
                (format!("{META_XATTR_PREFIX}{name}"), value.into())
            };
            let headers = to_headers(&Xattrs(stored.into_iter().map(xattr).collect()), true);
            let shown = headers.keys().filter(|name| name.as_str().starts_with(META_HEADER_PREFIX));
            let missing = headers.get("x-amz-missing-meta");
            let missing = missing.map_or(0, |n| n.to_str().unwrap().parse::<usize>().unwrap());
            prop_assert_eq!(shown.count() + missing, count);
        }
    }
}
