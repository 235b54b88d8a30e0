//! Pure: the headers that ask for features which dfs does not have. To ignore one would break a
//! promise, such as that an object is locked.

use dfs_client::access::OWNER_ENFORCED;
use s3s::S3Result;

use crate::acl::OTHER_OWNERSHIPS;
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
    // MinIO's clients ask for purges, archives, replicas and more. None of it is only a hint.
    if name.starts_with("x-minio-") {
        return unless(&["false"], "this extension of MinIO");
    }
    if is_foreign_condition(name) {
        return unless(
            &["false"],
            "this condition (send If-Match or If-None-Match)",
        );
    }
    match name.strip_prefix("x-amz-")? {
        "acl" => unless(&["private", "bucket-owner-full-control"], ACLS),
        "object-ownership" => unless(&[OWNER_ENFORCED], OTHER_OWNERSHIPS),
        "meta-snowball-auto-extract" => unless(&["false"], "the unpacking of archives"),
        "replication-status" => unless(&[], "replication"),
        "bucket-namespace" => unless(&["global"], "namespaces of buckets"),
        "transition-default-minimum-object-size" => {
            unless(&["all_storage_classes_128K"], "lifecycle transitions")
        }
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

/// Returns whether a header is a condition of Ceph, R2, Google, Alibaba or Tencent.
fn is_foreign_condition(name: &str) -> bool {
    const STARTS: [&str; 4] = [
        "x-amz-copy-if-",
        "x-amz-delete-if-",
        "cf-copy-destination-if-",
        "x-goog-if-",
    ];
    STARTS.iter().any(|start| name.starts_with(start)) || name.ends_with("-forbid-overwrite")
}
