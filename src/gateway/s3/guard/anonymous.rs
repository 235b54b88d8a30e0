//! Requests without a signature. Anyone can send them, so a denied one must reveal nothing, and must
//! cost neither a large body nor an entry in a shard's log.

use dfs_client::access::Action;
use dfs_client::types::PolicyAction;
use http::{Method, Uri};
use s3s::path::S3Path;
use s3s::{S3Error, S3ErrorCode, S3Result};

use super::query::Query;
use crate::context::{Context, not_public};

/// Has a shard decide on a change before its body is read.
pub(super) async fn precheck(
    cx: &Context,
    method: &Method,
    path: &S3Path,
    uri: &Uri,
) -> S3Result<()> {
    let query = Query::of(uri);
    // Anyone could otherwise have a public object served as a web page.
    if query.pairs().any(|(name, _)| name.starts_with("response-")) {
        return Err(not_public());
    }
    let action = match cx.action {
        _ if method.is_safe() => return Ok(()),
        // The token of a rename belongs to an access key.
        PolicyAction::PutObject if !Query::of(uri).has("renameObject") => Action::Create,
        PolicyAction::AbortMultipartUpload => Action::AbortUpload,
        // These begin with a read of each key.
        PolicyAction::DeleteObject
        | PolicyAction::PutObjectAcl
        | PolicyAction::PutObjectTagging
        | PolicyAction::DeleteObjectTagging => return Ok(()),
        // Nothing can grant the others.
        _ => return Err(not_public()),
    };
    let (bucket, key) = path.as_object().ok_or_else(not_public)?;
    cx.precheck(&cx.key(bucket, key)?, &[action]).await
}

/// Gives all denials, and a missing bucket, the same error.
pub(crate) fn conceal(error: S3Error) -> S3Error {
    match error.code() {
        S3ErrorCode::AccessDenied | S3ErrorCode::NoSuchBucket => not_public(),
        _ => error,
    }
}
