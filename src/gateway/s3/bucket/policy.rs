//! Reads and changes the policy and the public access block of a bucket.

use dfs_client::access::{DocumentKind, PublicAccessBlock};
use s3s::{S3Request, S3Result, dto};

use super::documents;
use crate::context::Context;
use crate::error::{by_code, not_implemented};

pub(crate) async fn get_bucket_policy(
    cx: Context,
    req: S3Request<dto::GetBucketPolicyInput>,
) -> S3Result<dto::GetBucketPolicyOutput> {
    let text = documents::read(&cx, &req.input.bucket, DocumentKind::Policy).await?;
    Ok(dto::GetBucketPolicyOutput { policy: Some(text) })
}

pub(crate) async fn put_bucket_policy(
    cx: Context,
    req: S3Request<dto::PutBucketPolicyInput>,
) -> S3Result<dto::PutBucketPolicyOutput> {
    let input = req.input;
    if input.confirm_remove_self_bucket_access == Some(true) {
        return Err(not_implemented("policies that the owner cannot change"));
    }
    documents::write(
        &cx,
        &input.bucket,
        DocumentKind::Policy,
        Some(&input.policy),
    )
    .await?;
    Ok(dto::PutBucketPolicyOutput::default())
}

pub(crate) async fn delete_bucket_policy(
    cx: Context,
    req: S3Request<dto::DeleteBucketPolicyInput>,
) -> S3Result<dto::DeleteBucketPolicyOutput> {
    documents::write(&cx, &req.input.bucket, DocumentKind::Policy, None).await?;
    Ok(dto::DeleteBucketPolicyOutput::default())
}

/// Answers whether the bucket's policy or ACL is public, and in force.
pub(crate) async fn get_bucket_policy_status(
    cx: Context,
    req: S3Request<dto::GetBucketPolicyStatusInput>,
) -> S3Result<dto::GetBucketPolicyStatusOutput> {
    let bucket = cx.bucket(&req.input.bucket)?;
    let is_public = cx.read_bucket(&bucket).await?.is_public;
    Ok(dto::GetBucketPolicyStatusOutput {
        policy_status: Some(dto::PolicyStatus {
            is_public: Some(is_public),
        }),
    })
}

pub(crate) async fn get_public_access_block(
    cx: Context,
    req: S3Request<dto::GetPublicAccessBlockInput>,
) -> S3Result<dto::GetPublicAccessBlockOutput> {
    let text = documents::read(&cx, &req.input.bucket, DocumentKind::PublicAccessBlock).await?;
    let block = PublicAccessBlock::parse(&text).map_err(|error| by_code(&error))?;
    Ok(dto::GetPublicAccessBlockOutput {
        public_access_block_configuration: Some(dto::PublicAccessBlockConfiguration {
            block_public_acls: Some(block.block_public_acls),
            ignore_public_acls: Some(block.ignore_public_acls),
            block_public_policy: Some(block.block_public_policy),
            restrict_public_buckets: Some(block.restrict_public_buckets),
        }),
    })
}

pub(crate) async fn put_public_access_block(
    cx: Context,
    req: S3Request<dto::PutPublicAccessBlockInput>,
) -> S3Result<dto::PutPublicAccessBlockOutput> {
    let given = req.input.public_access_block_configuration;
    let block = PublicAccessBlock {
        block_public_acls: given.block_public_acls == Some(true),
        ignore_public_acls: given.ignore_public_acls == Some(true),
        block_public_policy: given.block_public_policy == Some(true),
        restrict_public_buckets: given.restrict_public_buckets == Some(true),
    };
    documents::write(
        &cx,
        &req.input.bucket,
        DocumentKind::PublicAccessBlock,
        Some(&block.text()),
    )
    .await?;
    Ok(dto::PutPublicAccessBlockOutput::default())
}

pub(crate) async fn delete_public_access_block(
    cx: Context,
    req: S3Request<dto::DeletePublicAccessBlockInput>,
) -> S3Result<dto::DeletePublicAccessBlockOutput> {
    documents::write(
        &cx,
        &req.input.bucket,
        DocumentKind::PublicAccessBlock,
        None,
    )
    .await?;
    Ok(dto::DeletePublicAccessBlockOutput::default())
}
