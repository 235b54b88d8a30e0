//! Pure: the operations that are implemented, each with the query names that it understands.

use http::{HeaderMap, Method, Uri};
use s3s::{S3Result, s3_error};

use super::headers;
use super::query::Query;
use super::signature::EMPTY_CRC32;
use crate::acl;
use crate::body::Payload;
use crate::error::not_implemented;
use crate::headers::checksum::Algorithm;
use crate::headers::conditions;

/// The most bytes of an XML body: enough for 10,000 parts with checksums, or 1,000 long keys.
pub(crate) const XML_BYTES_MAX: usize = 4 << 20;
/// The most bytes of the XML of an ACL, which has at most three grants.
const ACL_BYTES_MAX: usize = 16 << 10;
/// The most bytes of any other XML without keys or parts: 50 tags of 384 escaped characters.
const SETTINGS_BYTES_MAX: usize = 256 << 10;

/// The query names of every operation: the SDKs' name for it, and those of presigned URLs.
/// `response-*` affects only reads of objects, but Bun adds it to every URL.
const COMMON: &str = "x-id AWSAccessKeyId Expires Signature X-Amz-Algorithm X-Amz-Credential \
    X-Amz-Date X-Amz-Expires X-Amz-Security-Token X-Amz-Signature X-Amz-SignedHeaders \
    response-cache-control \
    response-content-disposition response-content-encoding response-content-language \
    response-content-type response-expires";

/// The query names with which S3 or MinIO selects another operation, or another thing to read.
pub(super) const SUBRESOURCES: &str = "abac accelerate acl analytics annotation attributes cors delete \
    encryption intelligent-tiering inventory legal-hold lifecycle list-type location logging \
    metadataConfiguration metadataInventoryTable metadataJournalTable metadataTable metrics \
    notification object-lock ownershipControls partNumber policy policyStatus publicAccessBlock \
    renameObject replication requestPayment restore retention select session tagging torrent \
    uploadId uploads versionId versioning versions website bucket-region lambdaArn \
    replication-check replication-metrics replication-reset-status";

/// Returns whether a request is served even if its operation does not know this query name. Only a
/// read is: web pages add names that defeat caches, and mc asks for extensions of MinIO.
pub(super) fn is_ignored(method: &Method, name: &str) -> bool {
    let mut reserved = SUBRESOURCES
        .split_whitespace()
        .chain(COMMON.split_whitespace());
    method.is_safe()
        && !reserved.any(|reserved| reserved == name)
        && !name.starts_with("response-")
        && !name.to_ascii_lowercase().starts_with("x-amz-")
}

/// Returns the query names of an operation, separated by spaces. `None`: it is not implemented.
fn query_names(operation: &str) -> Option<&'static str> {
    Some(match operation {
        "ListBuckets" => "continuation-token max-buckets prefix",
        "CreateBucket" | "HeadBucket" | "DeleteBucket" | "PutObject" | "CopyObject" => "",
        "GetBucketLocation" => "location",
        "GetBucketVersioning" | "PutBucketVersioning" => "versioning",
        "GetBucketAcl" | "PutBucketAcl" => "acl",
        "GetBucketTagging" | "PutBucketTagging" | "DeleteBucketTagging" => "tagging",
        "GetBucketEncryption" | "PutBucketEncryption" | "DeleteBucketEncryption" => "encryption",
        "GetBucketPolicy" | "PutBucketPolicy" | "DeleteBucketPolicy" => "policy",
        "GetBucketPolicyStatus" => "policyStatus",
        "GetPublicAccessBlock" | "PutPublicAccessBlock" | "DeletePublicAccessBlock" => {
            "publicAccessBlock"
        }
        "GetBucketLifecycleConfiguration"
        | "PutBucketLifecycleConfiguration"
        | "DeleteBucketLifecycle" => "lifecycle",
        "GetObjectLockConfiguration" | "PutObjectLockConfiguration" => "object-lock",
        "GetBucketReplication" => "replication",
        "GetBucketWebsite" => "website",
        "GetBucketOwnershipControls"
        | "PutBucketOwnershipControls"
        | "DeleteBucketOwnershipControls" => "ownershipControls",
        "GetBucketCors" | "PutBucketCors" | "DeleteBucketCors" => "cors",
        "GetBucketNotificationConfiguration" | "PutBucketNotificationConfiguration" => {
            "notification"
        }
        "ListenBucketNotification" => "events ping prefix suffix",
        "ListObjects" => "delimiter encoding-type marker max-keys prefix",
        "ListObjectsV2" => {
            "list-type continuation-token delimiter encoding-type fetch-owner max-keys prefix \
             start-after"
        }
        "ListObjectVersions" => {
            "versions delimiter encoding-type key-marker max-keys prefix version-id-marker"
        }
        "GetObject" | "HeadObject" => "partNumber versionId",
        "GetObjectAttributes" => "attributes versionId",
        "GetObjectAcl" | "PutObjectAcl" => "acl versionId",
        "GetObjectTagging" | "PutObjectTagging" | "DeleteObjectTagging" => "tagging versionId",
        "GetObjectRetention" | "PutObjectRetention" => "retention versionId",
        "GetObjectLegalHold" | "PutObjectLegalHold" => "legal-hold versionId",
        "RenameObject" => "renameObject",
        "DeleteObject" => "versionId",
        "DeleteObjects" => "delete",
        "CreateMultipartUpload" => "uploads",
        "UploadPart" | "UploadPartCopy" => "uploadId partNumber",
        "CompleteMultipartUpload" | "AbortMultipartUpload" => "uploadId",
        "ListParts" => "uploadId encoding-type max-parts part-number-marker",
        "ListMultipartUploads" => {
            "uploads delimiter encoding-type key-marker max-uploads prefix upload-id-marker"
        }
        _ => return None,
    })
}

/// Fails with 501 unless the operation that s3s has chosen implements all that the request asks for,
/// and with 400 if its body is too large.
pub(super) fn check(
    operation: &str,
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
) -> S3Result<()> {
    let query = Query::of(uri);
    let known = query_names(operation).ok_or_else(|| not_implemented(operation))?;
    for (name, value) in query.pairs() {
        let mut known = known.split_whitespace().chain(COMMON.split_whitespace());
        if !known.any(|known| known == name)
            && !is_redundant(name, value, headers)
            && !is_ignored(method, name)
        {
            let what = format_args!("the query name {name:?} in this {method} request");
            return Err(not_implemented(what));
        }
    }
    let takes_acl = matches!(
        operation,
        "CreateBucket"
            | "PutBucketAcl"
            | "PutObject"
            | "CopyObject"
            | "CreateMultipartUpload"
            | "PutObjectAcl"
    );
    for (name, value) in headers {
        if !(takes_acl && name == "x-amz-acl" && acl::named(value.as_bytes()).is_some()) {
            headers::check(name.as_str(), value.as_bytes())?;
        }
    }
    if let Some(name) = headers
        .keys()
        .find(|name| ignores(operation, name.as_str()))
    {
        return Err(not_implemented(format_args!("{name} on {operation}")));
    }
    let takes_conditions = matches!(
        operation,
        "PutObject" | "CopyObject" | "RenameObject" | "DeleteObject" | "CompleteMultipartUpload"
    );
    if conditions::TARGET.any_in(headers) && !takes_conditions && !method.is_safe() {
        return Err(not_implemented(format_args!("conditions on {operation}")));
    }
    check_body(operation, headers)
}

/// Returns whether a header is one that only other operations act on.
fn ignores(operation: &str, header: &str) -> bool {
    let is_copy = matches!(operation, "CopyObject" | "UploadPartCopy");
    match header.strip_prefix("x-amz-").unwrap_or_default() {
        "copy-source-range" => operation != "UploadPartCopy",
        "if-match-size" | "if-match-last-modified-time" => operation != "DeleteObject",
        rest if rest.starts_with("if-") => true,
        "source-expected-bucket-owner" => !is_copy,
        "bucket-object-lock-enabled" | "object-ownership" => operation != "CreateBucket",
        rest if rest.starts_with("object-lock-") => !matches!(
            operation,
            "PutObject" | "CopyObject" | "CreateMultipartUpload"
        ),
        rest if rest.starts_with("copy-source") => !is_copy,
        rest if rest.starts_with("rename-source") => operation != "RenameObject",
        _ => is_copy && Algorithm::of_header(header).is_some(),
    }
}

/// Rejects a body that the operation would drop, or that s3s cannot read.
fn check_body(operation: &str, headers: &HeaderMap) -> S3Result<()> {
    let length = headers.get("content-length");
    let length = length.and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    let bytes_max = match operation {
        "DeleteObjects" | "CompleteMultipartUpload" => XML_BYTES_MAX,
        "PutBucketAcl" | "PutObjectAcl" => ACL_BYTES_MAX,
        _ => SETTINGS_BYTES_MAX,
    };
    match operation {
        "PutObject" | "UploadPart" => Ok(()),
        "CopyObject" | "UploadPartCopy" | "RenameObject" if length > Some(0) => Err(s3_error!(
            InvalidRequest,
            "{operation} takes no body; send either a source or content"
        )),
        "CopyObject" | "UploadPartCopy" | "RenameObject" => Ok(()),
        _ if Payload::of(headers) != Payload::Plain => Err(not_implemented(format_args!(
            "the encoding aws-chunked on {operation}"
        ))),
        _ if length > Some(bytes_max) => Err(s3_error!(
            MaxMessageLengthExceeded,
            "the body of {operation} has at most {bytes_max} bytes; send less at once"
        )),
        _ => Ok(()),
    }
}

/// Returns whether a query name is a header that an SDK has moved into a presigned URL, and that
/// changes nothing.
fn is_redundant(name: &str, value: &str, headers: &HeaderMap) -> bool {
    let name = name.to_ascii_lowercase();
    match name.as_str() {
        "x-amz-user-agent" | "x-amz-checksum-mode" | "x-amz-sdk-checksum-algorithm" => true,
        "x-amz-content-sha256" => value == "UNSIGNED-PAYLOAD",
        "x-amz-checksum-crc32" if value == EMPTY_CRC32 => true,
        "x-amz-acl" | "x-amz-storage-class" if headers::check(&name, value.as_bytes()).is_ok() => {
            true
        }
        // `rewrite` has made it a header, or boto3 has copied a header that version 2 signs.
        _ if name.starts_with("x-amz-") || name.starts_with("content-") => {
            headers.get(&name).is_some_and(|sent| sent == value)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(operation: &str, uri: &str, pairs: &[(&'static str, &str)]) -> bool {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, value.parse().unwrap());
        }
        check(operation, &Method::PUT, &uri.parse().unwrap(), &headers).is_ok()
    }

    #[test]
    fn a_query_name_must_belong_to_the_operation_that_would_run() {
        assert!(passes("PutObject", "/b/k?x-id=PutObject", &[]));
        assert!(passes("RenameObject", "/b/k?renameObject", &[]));
        assert!(!passes("PutObject", "/b/k?annotation", &[]));
        assert!(!passes("PutObject", "/b/k?uploadId=1", &[]));
        assert!(!passes("CopyObject", "/b/k?renameObject", &[]));
        assert!(!passes("DeleteObject", "/b/k?acl", &[]));
        assert!(!passes("DeleteBucket", "/b?metadataConfiguration", &[]));
        assert!(!passes("DeleteBucketWebsite", "/b?website", &[]));
    }

    #[test]
    fn metadata_in_a_url_is_not_dropped() {
        let uri = "/b/k?x-amz-meta-a=1";
        assert!(!passes("PutObject", uri, &[]));
        assert!(passes("PutObject", uri, &[("x-amz-meta-a", "1")]));
    }

    #[test]
    fn a_change_that_cannot_check_a_condition_rejects_it() {
        assert!(passes("PutObject", "/b/k", &[("if-match", "e")]));
        assert!(!passes(
            "PutObjectTagging",
            "/b/k?tagging",
            &[("if-match", "e")]
        ));
    }
}
