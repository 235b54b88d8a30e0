//! Names the actions of each operation, and has `access` decide them. An operation that is not
//! listed here is not served.

use std::sync::Arc;

use dfs_gateway_server::policy::{Action, Fact, Facts};
use dfs_gateway_server::{Key as AccessKey, Peer};
use http::{HeaderMap, Uri};
use s3s::path::S3Path;
use s3s::{S3Result, s3_error};

use super::query::Query;
use super::{anonymous, operations};
use crate::access::{self, Need, Requester};
use crate::context::{Context, Shared, copy_source, not_public};
use crate::error::not_implemented;
use crate::headers::{encryption, etag, lock};

/// Returns the context of a request, or 403. Also checks the encryption that it or its bucket asks for.
pub(super) async fn authorize(
    shared: &Arc<Shared>,
    signer: Option<Arc<AccessKey>>,
    peer: Peer,
    operation: &str,
    path: &S3Path,
    uri: &Uri,
    headers: &HeaderMap,
) -> S3Result<Context> {
    let mut requester = Requester {
        shared,
        peer: &peer,
        key: signer,
        is_by_acl: false,
    };
    let (Some(name), Some(action)) = (path.get_bucket_name(), action_of(operation)) else {
        let cx = requester.own_context().ok_or_else(not_public)?;
        return (operation == "ListBuckets")
            .then_some(cx)
            .ok_or_else(|| not_implemented(operation));
    };
    let query = Query::of(uri);
    // Anyone could otherwise have a public object served as a web page.
    if requester.key.is_none() && query.pairs().any(|(name, _)| name.starts_with("response-")) {
        return Err(not_public());
    }
    let bucket = shared.gateway.buckets().path(name);
    let bucket = bucket.map_err(|error| s3_error!(InvalidBucketName, "{error}"))?;
    let config = access::config(shared, &bucket).await?;
    let is_copy = matches!(operation, "CopyObject" | "UploadPartCopy");
    // The operation rejects a malformed source or version.
    let source = is_copy.then(|| copy_source(headers).ok()).flatten();
    let source = source.map(|(bucket, key, _)| format!("{bucket}/{key}"));
    let is_rename = operation == "PutObject" && operations::is_rename(uri);
    let main = Need {
        action,
        key: path.get_object_key(),
        version: etag::parse_version_id(query.get("versionId")).unwrap_or_default(),
        facts: Facts {
            copy_source: source.as_deref(),
            ..facts_of(
                if is_rename { "RenameObject" } else { operation },
                &query,
                headers,
            )
        },
    };
    let sets_public_acl = headers
        .get("x-amz-acl")
        .is_some_and(|acl| acl.as_bytes().starts_with(b"public-") || acl == "authenticated-read");
    let needs = needs_of(operation, main, sets_public_acl, headers);
    let mut cx = requester.authorize(&bucket, &config, &needs).await?;
    // Without any need, the policy has checked nothing yet.
    if needs.is_empty()
        && !config
            .policy
            .as_ref()
            .is_some_and(|it| it.may_allow_anonymous(action))
    {
        cx = requester.own_context();
    }
    // A public ACL allows no lock, which even the owner could not undo.
    if cx.is_none() && !lock::has_retention(headers) && !lock::has_legal_hold(headers) {
        requester.key = Some(Box::pin(anonymous::publisher(shared, operation, path, uri)).await?);
        requester.is_by_acl = true;
        cx = requester.authorize(&bucket, &config, &needs).await?;
    }
    let mut cx = cx.ok_or_else(not_public)?;
    cx.lifecycle.clone_from(&config.lifecycle);
    if sets_public_acl {
        access::require_public_acls(&cx, &bucket).await?;
    }
    let is_declared = encryption::is_declared(&shared.gateway);
    encryption::check(operation, headers, config.is_encrypted, is_declared)?;
    Ok(cx)
}

/// Adds the actions that the options of a request need.
fn needs_of<'a>(
    operation: &str,
    main: Need<'a>,
    sets_public_acl: bool,
    headers: &HeaderMap,
) -> Vec<Need<'a>> {
    // It authorizes each key of its body.
    if operation == "DeleteObjects" {
        return Vec::new();
    }
    let is_put = main.action == Action::PutObject;
    let has_tags = matches!(main.facts.request_tags, Fact::Known(_));
    let actions = [
        (
            is_put && lock::has_retention(headers),
            Action::PutObjectRetention,
        ),
        (
            is_put && lock::has_legal_hold(headers),
            Action::PutObjectLegalHold,
        ),
        (is_put && has_tags, Action::PutObjectTagging),
        (is_put && sets_public_acl, Action::PutObjectAcl),
        (
            main.action == Action::CreateBucket && sets_public_acl,
            Action::PutBucketAcl,
        ),
        (
            main.action == Action::GetObjectAttributes,
            Action::GetObject,
        ),
    ];
    let needed = actions.into_iter().filter(|(is_needed, _)| *is_needed);
    let mut needs = main.with_bypass(headers);
    needs.extend(needed.map(|(_, action)| Need { action, ..main }));
    needs
}

/// Returns only the values that the operation acts on. A client could add any other to meet a condition.
fn facts_of<'a>(operation: &str, query: &'a Query<'_>, headers: &'a HeaderMap) -> Facts<'a> {
    let mut facts = Facts {
        headers: Fact::Known(headers),
        ..Facts::default()
    };
    match operation {
        "ListObjects" | "ListObjectsV2" | "ListObjectVersions" | "ListMultipartUploads" => {
            facts.prefix = Some(query.get("prefix").unwrap_or_default());
            facts.delimiter = query.get("delimiter");
            facts.max_keys = query
                .get("max-keys")
                .filter(|_| operation != "ListMultipartUploads");
        }
        "PutObject" | "CopyObject" | "CreateMultipartUpload" => {
            facts.object_headers = Fact::Known(headers);
            let replaces = headers
                .get("x-amz-tagging-directive")
                .is_some_and(|it| it == "REPLACE");
            if operation == "CopyObject" && !replaces {
                facts.request_tags = Fact::Unknown;
            } else if let Some(tags) = headers.get("x-amz-tagging").filter(|it| !it.is_empty()) {
                facts.request_tags = Fact::Known(tags.as_bytes());
            }
        }
        "CreateBucket" | "PutBucketAcl" | "PutObjectAcl" => {
            facts.object_headers = Fact::Known(headers)
        }
        // CreateMultipartUpload has had them.
        "UploadPart" | "UploadPartCopy" | "CompleteMultipartUpload" => {
            facts.object_headers = Fact::CheckedElsewhere;
            facts.request_tags = Fact::CheckedElsewhere;
        }
        // They are in the body.
        "PutObjectTagging" => facts.request_tags = Fact::CheckedElsewhere,
        "PutObjectRetention" | "PutObjectLegalHold" => {
            facts.object_headers = Fact::CheckedElsewhere
        }
        _ => {}
    }
    facts
}

fn action_of(operation: &str) -> Option<Action> {
    Some(match operation {
        "GetObject" | "HeadObject" => Action::GetObject,
        "PutObject"
        | "CopyObject"
        | "CreateMultipartUpload"
        | "UploadPart"
        | "UploadPartCopy"
        | "CompleteMultipartUpload" => Action::PutObject,
        "DeleteObject" | "DeleteObjects" => Action::DeleteObject,
        "GetObjectAttributes" => Action::GetObjectAttributes,
        "GetObjectAcl" => Action::GetObjectAcl,
        "PutObjectAcl" => Action::PutObjectAcl,
        "GetObjectTagging" => Action::GetObjectTagging,
        "PutObjectTagging" => Action::PutObjectTagging,
        "DeleteObjectTagging" => Action::DeleteObjectTagging,
        "GetObjectRetention" => Action::GetObjectRetention,
        "PutObjectRetention" => Action::PutObjectRetention,
        "GetObjectLegalHold" => Action::GetObjectLegalHold,
        "PutObjectLegalHold" => Action::PutObjectLegalHold,
        "AbortMultipartUpload" => Action::AbortMultipartUpload,
        "ListParts" => Action::ListMultipartUploadParts,
        "ListObjects" | "ListObjectsV2" | "HeadBucket" => Action::ListBucket,
        "ListObjectVersions" => Action::ListBucketVersions,
        "ListMultipartUploads" => Action::ListBucketMultipartUploads,
        "CreateBucket" => Action::CreateBucket,
        "DeleteBucket" => Action::DeleteBucket,
        "GetBucketLocation" => Action::GetBucketLocation,
        "GetBucketVersioning" => Action::GetBucketVersioning,
        "PutBucketVersioning" => Action::PutBucketVersioning,
        "GetBucketAcl" => Action::GetBucketAcl,
        "PutBucketAcl" => Action::PutBucketAcl,
        "GetBucketTagging" => Action::GetBucketTagging,
        "PutBucketTagging" | "DeleteBucketTagging" => Action::PutBucketTagging,
        "GetBucketCors" => Action::GetBucketCORS,
        "PutBucketCors" | "DeleteBucketCors" => Action::PutBucketCORS,
        "GetBucketPolicy" => Action::GetBucketPolicy,
        "PutBucketPolicy" => Action::PutBucketPolicy,
        "DeleteBucketPolicy" => Action::DeleteBucketPolicy,
        "GetBucketPolicyStatus" => Action::GetBucketPolicyStatus,
        "GetPublicAccessBlock" => Action::GetBucketPublicAccessBlock,
        "PutPublicAccessBlock" | "DeletePublicAccessBlock" => Action::PutBucketPublicAccessBlock,
        "GetBucketEncryption" => Action::GetEncryptionConfiguration,
        "PutBucketEncryption" | "DeleteBucketEncryption" => Action::PutEncryptionConfiguration,
        "GetBucketLifecycleConfiguration" => Action::GetLifecycleConfiguration,
        "PutBucketLifecycleConfiguration" | "DeleteBucketLifecycle" => {
            Action::PutLifecycleConfiguration
        }
        "GetObjectLockConfiguration" => Action::GetBucketObjectLockConfiguration,
        "PutObjectLockConfiguration" => Action::PutBucketObjectLockConfiguration,
        "GetBucketReplication" => Action::GetReplicationConfiguration,
        "GetBucketWebsite" => Action::GetBucketWebsite,
        "GetBucketOwnershipControls" => Action::GetBucketOwnershipControls,
        _ => return None,
    })
}
