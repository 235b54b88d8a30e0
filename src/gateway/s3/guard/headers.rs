//! Pure: the headers that ask for features which dfs does not have. To ignore one would break a
//! promise, such as that an object is locked.

use s3s::S3Result;

use crate::error::not_implemented;
use crate::headers::checksum::Algorithm;
use crate::headers::lock;

/// Fails with 501 if a header asks for a missing feature. `name` is in lower case.
pub(super) fn check(name: &str, value: &[u8]) -> S3Result<()> {
    match missing_feature(name, value) {
        None => Ok(()),
        Some(feature) => Err(not_implemented(format_args!("{feature} ({name})"))),
    }
}

fn missing_feature(name: &str, value: &[u8]) -> Option<&'static str> {
    const ACLS: &str = "this ACL";
    let unless = |allowed: &[&str], feature| {
        let is_value = |allowed: &&str| allowed.as_bytes().eq_ignore_ascii_case(value);
        (!value.is_empty() && !allowed.iter().any(is_value)).then_some(feature)
    };
    if name == "content-range" {
        return Some("writes of a range");
    }
    match name.strip_prefix("x-amz-")? {
        "acl" => unless(&["private", "bucket-owner-full-control"], ACLS),
        "object-ownership" => unless(&["BucketOwnerEnforced"], ACLS),
        "storage-class" => unless(&["STANDARD"], "storage classes"),
        "website-redirect-location" => Some("websites"),
        "write-offset-bytes" => Some("appends through S3"),
        "mfa" => Some("multi-factor authentication"),
        "checksum-mode" | "checksum-type" | "checksum-algorithm" => None,
        rest if rest.starts_with("checksum-") && Algorithm::of_header(name).is_none() => {
            Some("this checksum algorithm")
        }
        rest if rest.starts_with("grant-") => Some(ACLS),
        rest if rest.starts_with("object-lock-") && !lock::HEADERS.contains(&name) => {
            Some("this kind of lock")
        }
        _ => None,
    }
}
