//! The default encryption of a bucket, which can only be `AES256`.

use dfs_client::access::DocumentKind;
use s3s::{S3Request, S3Result, dto, s3_error};

use super::documents;
use crate::context::Context;
use crate::headers::encryption::{self, AES256};

pub(crate) async fn get_bucket_encryption(
    cx: Context,
    req: S3Request<dto::GetBucketEncryptionInput>,
) -> S3Result<dto::GetBucketEncryptionOutput> {
    let algorithm = documents::read(&cx, &req.input.bucket, DocumentKind::Encryption).await?;
    let rules = vec![dto::ServerSideEncryptionRule {
        apply_server_side_encryption_by_default: Some(dto::ServerSideEncryptionByDefault {
            kms_master_key_id: None,
            sse_algorithm: algorithm.into(),
        }),
        blocked_encryption_types: None,
        bucket_key_enabled: None,
    }];
    Ok(dto::GetBucketEncryptionOutput {
        server_side_encryption_configuration: Some(dto::ServerSideEncryptionConfiguration {
            rules,
        }),
    })
}

/// `BucketKeyEnabled` is not stored: as in S3, it has no effect on `AES256`. Nor is
/// `BlockedEncryptionTypes`, which can only name SSE-C: dfs always rejects that.
pub(crate) async fn put_bucket_encryption(
    cx: Context,
    req: S3Request<dto::PutBucketEncryptionInput>,
) -> S3Result<dto::PutBucketEncryptionOutput> {
    let default = match &req.input.server_side_encryption_configuration.rules[..] {
        [rule] => rule.apply_server_side_encryption_by_default.as_ref(),
        _ => None,
    };
    let default = default.ok_or_else(|| {
        s3_error!(
            MalformedXML,
            "send exactly one Rule, with ApplyServerSideEncryptionByDefault"
        )
    })?;
    let has_kms_key = default
        .kms_master_key_id
        .as_ref()
        .is_some_and(|id| !id.is_empty());
    encryption::require_aes256(default.sse_algorithm.as_str(), has_kms_key)?;
    encryption::require_declared("this request", encryption::is_declared(&cx.shared.gateway))?;
    documents::write(
        &cx,
        &req.input.bucket,
        DocumentKind::Encryption,
        Some(AES256),
    )
    .await?;
    Ok(dto::PutBucketEncryptionOutput::default())
}

pub(crate) async fn delete_bucket_encryption(
    cx: Context,
    req: S3Request<dto::DeleteBucketEncryptionInput>,
) -> S3Result<dto::DeleteBucketEncryptionOutput> {
    documents::write(&cx, &req.input.bucket, DocumentKind::Encryption, None).await?;
    Ok(dto::DeleteBucketEncryptionOutput::default())
}
