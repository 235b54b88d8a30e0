//! Pure: the ACL `public-read`, stored as a signature without expiry. The attribute `user.s3.acl`
//! holds the id of an access key, a space, and the key's HMAC-SHA256 of what it publishes, in base64.
//!
//! Any user who may write a file can set the attribute, but only the holder of a key can sign with
//! it. An unsigned request is served as that key, so it gets no more than a presigned URL could.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use dfs_client::types::{FileId, Xattrs};
use http::HeaderMap;
use ring::hmac;
use s3s::dto;

/// The name of the extended attribute.
pub(crate) const XATTR: &str = "user.s3.acl";

/// The name of the canned ACL.
pub(crate) const PUBLIC_READ: &str = "public-read";

/// The name of the canned ACL of a bucket that also allows writes.
pub(crate) const PUBLIC_READ_WRITE: &str = "public-read-write";

/// Returns whether a request asks for the ACL.
pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    headers
        .get("x-amz-acl")
        .is_some_and(|acl| acl == PUBLIC_READ)
}

/// Returns the id of the key that the attribute names. Nothing is verified yet.
pub(crate) fn claimed_key(xattrs: &Xattrs) -> Option<&str> {
    fields(xattrs).map(|(id, _)| id)
}

/// What a signature publishes.
pub(crate) struct Subject(String);

impl Subject {
    /// The content that has this ETag. Any change of the content ends the grant.
    pub(crate) fn object(etag: &dto::ETag) -> Subject {
        Subject(format!("dfs {PUBLIC_READ} object {}", etag.value()))
    }

    /// The listing of this directory, and not of a later one with its name.
    pub(crate) fn bucket(id: FileId) -> Subject {
        Subject(format!("dfs {PUBLIC_READ} bucket {id}"))
    }

    /// The same bucket, together with writes to it.
    pub(crate) fn writable(&self) -> Subject {
        Subject(format!("{} and writes", self.0))
    }

    /// Returns the value of the attribute.
    pub(crate) fn sign(&self, key_id: &str, secret: &str) -> Bytes {
        let tag = hmac::sign(&hmac_key(secret), self.0.as_bytes());
        format!("{key_id} {}", BASE64.encode(tag)).into()
    }

    /// Returns whether the attribute is a signature of this subject with this secret.
    pub(crate) fn is_signed(&self, xattrs: &Xattrs, secret: &str) -> bool {
        let tag = fields(xattrs).and_then(|(_, tag)| BASE64.decode(tag).ok());
        tag.is_some_and(|tag| hmac::verify(&hmac_key(secret), self.0.as_bytes(), &tag).is_ok())
    }
}

fn fields(xattrs: &Xattrs) -> Option<(&str, &str)> {
    str::from_utf8(xattrs.0.get(XATTR)?).ok()?.split_once(' ')
}

fn hmac_key(secret: &str) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn object(etag: &str) -> Subject {
        Subject::object(&dto::ETag::Strong(etag.into()))
    }

    fn stored(value: impl Into<Bytes>) -> Xattrs {
        Xattrs([(XATTR.to_owned(), value.into())].into())
    }

    #[test]
    fn a_signature_has_stable_bytes_and_publishes_only_its_subject() {
        let value = object("7").sign("ID", "secret");
        assert_eq!(value, "ID ceZUJYfrV/JyBuxLN7SmFbLWumdho+rgVJ2SN09eZrc=");
        let xattrs = stored(value);
        assert_eq!(claimed_key(&xattrs), Some("ID"));
        assert!(object("7").is_signed(&xattrs, "secret"));
        assert!(!object("7").is_signed(&xattrs, "other"));
        assert!(!object("8").is_signed(&xattrs, "secret"));
        assert!(!Subject::bucket(FileId(7)).is_signed(&xattrs, "secret"));
    }

    #[test]
    fn a_signature_for_reading_allows_no_write() {
        let bucket = Subject::bucket(FileId(7));
        let xattrs = stored(bucket.sign("ID", "secret"));
        assert!(!bucket.writable().is_signed(&xattrs, "secret"));
        assert_eq!(bucket.writable().0, bucket.0 + " and writes");
    }

    proptest! {
        #[test]
        fn no_other_value_is_a_signature(value in "(ID )?[A-Z=é ]{0,48}") {
            prop_assert!(!object("7").is_signed(&stored(value), "secret"));
        }
    }
}
