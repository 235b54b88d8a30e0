//! The ownership controls of a bucket, which can only be `BucketOwnerEnforced`.

use dfs_client::access::{DocumentKind, OWNER_ENFORCED};
use s3s::dto::ObjectOwnership;
use s3s::{S3Request, S3Result, dto, s3_error};

use super::documents;
use crate::acl::OTHER_OWNERSHIPS;
use crate::context::Context;
use crate::error::not_implemented;

pub(crate) async fn get_bucket_ownership_controls(
    cx: Context,
    req: S3Request<dto::GetBucketOwnershipControlsInput>,
) -> S3Result<dto::GetBucketOwnershipControlsOutput> {
    let text = documents::read(&cx, &req.input.bucket, DocumentKind::Ownership).await?;
    let rules = vec![dto::OwnershipControlsRule {
        object_ownership: text.into(),
    }];
    Ok(dto::GetBucketOwnershipControlsOutput {
        ownership_controls: Some(dto::OwnershipControls { rules }),
    })
}

pub(crate) async fn put_bucket_ownership_controls(
    cx: Context,
    req: S3Request<dto::PutBucketOwnershipControlsInput>,
) -> S3Result<dto::PutBucketOwnershipControlsOutput> {
    let rules = req.input.ownership_controls.rules.iter();
    match Vec::from_iter(rules.map(|rule| rule.object_ownership.as_str()))[..] {
        [OWNER_ENFORCED] => enforce_owner(&cx, &req.input.bucket).await?,
        [ObjectOwnership::OBJECT_WRITER | ObjectOwnership::BUCKET_OWNER_PREFERRED] => {
            return Err(not_implemented(OTHER_OWNERSHIPS));
        }
        _ => {
            return Err(s3_error!(
                MalformedXML,
                "send exactly one Rule, with the ObjectOwnership {OWNER_ENFORCED}"
            ));
        }
    }
    Ok(dto::PutBucketOwnershipControlsOutput::default())
}

pub(crate) async fn delete_bucket_ownership_controls(
    cx: Context,
    req: S3Request<dto::DeleteBucketOwnershipControlsInput>,
) -> S3Result<dto::DeleteBucketOwnershipControlsOutput> {
    documents::write(&cx, &req.input.bucket, DocumentKind::Ownership, None).await?;
    Ok(dto::DeleteBucketOwnershipControlsOutput::default())
}

pub(super) async fn enforce_owner(cx: &Context, name: &str) -> S3Result<()> {
    documents::write(cx, name, DocumentKind::Ownership, Some(OWNER_ENFORCED)).await
}
