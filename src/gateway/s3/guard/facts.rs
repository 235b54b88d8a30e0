//! Pure: what the shards need to know of a request in order to apply a bucket policy.

use dfs_client::access::{Facts, HeaderFact};
use dfs_client::types::PolicyAction;
use dfs_gateway_server::Peer;
use http::{HeaderMap, Uri};

use super::query::Query;
use crate::context::copy_source;

/// The headers that describe a new object.
const OBJECT_HEADERS: [(HeaderFact, &str); 4] = [
    (HeaderFact::Acl, "x-amz-acl"),
    (HeaderFact::Encryption, "x-amz-server-side-encryption"),
    (HeaderFact::StorageClass, "x-amz-storage-class"),
    (HeaderFact::MetadataDirective, "x-amz-metadata-directive"),
];

/// Returns only the values that the operation acts on. A client could add any other to meet a condition.
pub(super) fn facts_of(operation: &str, peer: &Peer, uri: &Uri, headers: &HeaderMap) -> Facts {
    let mut facts = peer.facts(headers);
    for (fact, name) in OBJECT_HEADERS {
        let Some(value) = headers.get(name) else {
            continue;
        };
        let applies = match operation {
            "CopyObject" => true,
            "PutObject" | "CreateMultipartUpload" => fact != HeaderFact::MetadataDirective,
            "CreateBucket" | "PutBucketAcl" | "PutObjectAcl" => fact == HeaderFact::Acl,
            _ => false,
        };
        if applies {
            facts.set_header(fact, &String::from_utf8_lossy(value.as_bytes()));
        }
    }
    if matches!(
        operation,
        "ListObjects" | "ListObjectsV2" | "ListObjectVersions"
    ) && let Some(count) = Query::of(uri).get("max-keys")
    {
        facts.set_header(HeaderFact::MaxKeys, count);
    }
    // The operation rejects a malformed source.
    if matches!(operation, "CopyObject" | "UploadPartCopy")
        && let Ok((bucket, key, _)) = copy_source(headers)
    {
        facts.set_header(HeaderFact::CopySource, &format!("{bucket}/{key}"));
    }
    facts
}

/// Returns the name of an operation in policies; `None`: it is not served.
pub(super) fn action_of(operation: &str) -> Option<PolicyAction> {
    use PolicyAction as A;
    Some(match operation {
        "GetObject" | "HeadObject" => A::GetObject,
        "PutObject"
        | "CopyObject"
        | "RenameObject"
        | "CreateMultipartUpload"
        | "UploadPart"
        | "UploadPartCopy"
        | "CompleteMultipartUpload" => A::PutObject,
        "DeleteObject" | "DeleteObjects" => A::DeleteObject,
        "GetObjectAttributes" => A::GetObjectAttributes,
        "GetObjectAcl" => A::GetObjectAcl,
        "PutObjectAcl" => A::PutObjectAcl,
        "GetObjectTagging" => A::GetObjectTagging,
        "PutObjectTagging" => A::PutObjectTagging,
        "DeleteObjectTagging" => A::DeleteObjectTagging,
        "GetObjectRetention" => A::GetObjectRetention,
        "PutObjectRetention" => A::PutObjectRetention,
        "GetObjectLegalHold" => A::GetObjectLegalHold,
        "PutObjectLegalHold" => A::PutObjectLegalHold,
        "AbortMultipartUpload" => A::AbortMultipartUpload,
        "ListParts" => A::ListMultipartUploadParts,
        "ListObjects" | "ListObjectsV2" | "HeadBucket" | "ListBuckets" => A::ListBucket,
        "ListObjectVersions" => A::ListBucketVersions,
        "ListMultipartUploads" => A::ListBucketMultipartUploads,
        "CreateBucket" => A::CreateBucket,
        "DeleteBucket" => A::DeleteBucket,
        "GetBucketLocation" => A::GetBucketLocation,
        "GetBucketVersioning" => A::GetBucketVersioning,
        "PutBucketVersioning" => A::PutBucketVersioning,
        "GetBucketAcl" => A::GetBucketAcl,
        "PutBucketAcl" => A::PutBucketAcl,
        "GetBucketTagging" => A::GetBucketTagging,
        "PutBucketTagging" | "DeleteBucketTagging" => A::PutBucketTagging,
        "GetBucketNotificationConfiguration" => A::GetBucketNotification,
        "PutBucketNotificationConfiguration" => A::PutBucketNotification,
        "ListenBucketNotification" => A::ListenBucketNotification,
        "GetBucketCors" => A::GetBucketCORS,
        "PutBucketCors" | "DeleteBucketCors" => A::PutBucketCORS,
        "GetBucketPolicy" => A::GetBucketPolicy,
        "PutBucketPolicy" => A::PutBucketPolicy,
        "DeleteBucketPolicy" => A::DeleteBucketPolicy,
        "GetBucketPolicyStatus" => A::GetBucketPolicyStatus,
        "GetPublicAccessBlock" => A::GetBucketPublicAccessBlock,
        "PutPublicAccessBlock" | "DeletePublicAccessBlock" => A::PutBucketPublicAccessBlock,
        "GetBucketEncryption" => A::GetEncryptionConfiguration,
        "PutBucketEncryption" | "DeleteBucketEncryption" => A::PutEncryptionConfiguration,
        "GetBucketLifecycleConfiguration" => A::GetLifecycleConfiguration,
        "PutBucketLifecycleConfiguration" | "DeleteBucketLifecycle" => A::PutLifecycleConfiguration,
        "GetObjectLockConfiguration" => A::GetBucketObjectLockConfiguration,
        "PutObjectLockConfiguration" => A::PutBucketObjectLockConfiguration,
        "GetBucketReplication" => A::GetReplicationConfiguration,
        "GetBucketWebsite" => A::GetBucketWebsite,
        "GetBucketOwnershipControls" => A::GetBucketOwnershipControls,
        "PutBucketOwnershipControls" | "DeleteBucketOwnershipControls" => {
            A::PutBucketOwnershipControls
        }
        _ => return None,
    })
}
