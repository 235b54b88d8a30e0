//! CreateBucket, HeadBucket and DeleteBucket.

use dfs_client::access::CannedAcl;
use dfs_client::types::{DfsPath, Versioning};
use dfs_client::{Code, Error, OpIds};
use dfs_gateway_server::bucket::wait_for_leases;
use http::StatusCode;
use s3s::{S3Request, S3Result, dto, s3_error};

use super::ownership::enforce_owner;
use super::settings::{set_acl, set_tags, xattrs_for_location};
use crate::acl;
use crate::context::Context;
use crate::error::{by_code, not_implemented, to_s3};
use crate::headers::tags;

/// Creates a bucket. As in AWS's first region, it is no error if the caller owns it already. There
/// are no regions, so its location is only a label.
pub(crate) async fn create_bucket(
    cx: Context,
    req: S3Request<dto::CreateBucketInput>,
    tag_set: dto::TagSet,
) -> S3Result<dto::CreateBucketOutput> {
    let name = req.input.bucket;
    let bucket = cx.bucket(&name)?;
    let requested = acl::of_headers(&req.headers);
    if requested == Some(CannedAcl::PublicReadWrite) {
        acl::require_public_writes(&cx.shared)?;
    }
    // The guard has rejected any other ownership.
    let is_enforced = req
        .input
        .object_ownership
        .is_some_and(|it| !it.as_str().is_empty());
    if is_enforced && requested.is_some() {
        return Err(acl::beside_ownership());
    }
    let configuration = req.input.create_bucket_configuration;
    if (configuration.as_ref()).is_some_and(|it| it.bucket.is_some() || it.location.is_some()) {
        return Err(not_implemented("directory buckets"));
    }
    let location = configuration.and_then(|configuration| configuration.location_constraint);
    let xattrs = xattrs_for_location(location)?;
    let is_locked = req.input.object_lock_enabled_for_bucket == Some(true);
    // Bad tags must not leave a bucket behind.
    tags::from_set(tag_set.clone(), tags::BUCKET_TAGS_MAX)?;
    let mut is_new = false;
    match cx
        .shared
        .gateway
        .buckets()
        .create(
            &cx.client,
            &bucket,
            xattrs,
            is_locked.then_some(Versioning::Locked(None)),
        )
        .await
    {
        Ok(()) => is_new = true,
        // rclone creates the bucket before an upload, also with a key that is limited to a part.
        Err(error) if matches!(error.code, Code::Exists | Code::Denied) => {
            require_own(&cx, &bucket, &error).await?;
            // Object Lock is permanent, so an existing bucket does not get it in passing.
            if is_locked
                && !cx
                    .versioning(&bucket)
                    .await?
                    .is_some_and(Versioning::has_object_lock)
            {
                return Err(s3_error!(
                    BucketAlreadyOwnedByYou,
                    "{bucket}: it exists without Object Lock; use PutObjectLockConfiguration"
                ));
            }
        }
        Err(error) => return Err(by_code(&error)),
    }
    if let Err(mut error) = configure(&cx, &name, tag_set, requested, is_enforced).await {
        // This fails if the bucket has a key by now, the cluster is unavailable, or a session may not delete.
        if is_new && (cx.objects().delete_bucket(&bucket, &OpIds::Automatic).await).is_err() {
            let why = error.message().unwrap_or_default();
            error.set_message(format!(
                "the bucket was created, but without its settings: {why}"
            ));
        }
        return Err(error);
    }
    let location = Some(format!("/{name}"));
    Ok(dto::CreateBucketOutput {
        location,
        bucket_arn: None,
    })
}

/// `private` does not undo a public ACL here, because rclone sends it before every upload.
async fn configure(
    cx: &Context,
    name: &str,
    tag_set: dto::TagSet,
    acl: Option<CannedAcl>,
    is_owner_enforced: bool,
) -> S3Result<()> {
    if is_owner_enforced {
        enforce_owner(cx, name).await?;
    }
    if !tag_set.is_empty() {
        set_tags(cx, name, tag_set).await?;
    }
    if acl.is_some() {
        set_acl(cx, name, acl).await?;
    }
    Ok(())
}

/// Fails unless the bucket that could not be created is the caller's. Permission to use it is not
/// enough, even for an administrator: its owner could read what the caller goes on to store.
async fn require_own(cx: &Context, bucket: &DfsPath, rejection: &Error) -> S3Result<()> {
    match cx.bucket_owner(bucket).await {
        Ok(owner) if owner == cx.signer()?.caller().uid => Ok(()),
        Err(error) if error.status_code() == Some(StatusCode::SERVICE_UNAVAILABLE) => Err(error),
        Err(_) if rejection.code == Code::Denied => Err(by_code(rejection)),
        _ => Err(s3_error!(
            BucketAlreadyExists,
            "{bucket}: another user or a file has this name; choose another"
        )),
    }
}

pub(crate) async fn head_bucket(
    cx: Context,
    req: S3Request<dto::HeadBucketInput>,
) -> S3Result<dto::HeadBucketOutput> {
    cx.read_bucket(&cx.bucket(&req.input.bucket)?).await?;
    Ok(dto::HeadBucketOutput::default())
}

pub(crate) async fn delete_bucket(
    cx: Context,
    req: S3Request<dto::DeleteBucketInput>,
) -> S3Result<dto::DeleteBucketOutput> {
    let bucket = cx.bucket(&req.input.bucket)?;
    let has_documents = !cx.shared.config(&bucket).await?.is_empty();
    let deleted = cx.objects().delete_bucket(&bucket, &OpIds::Automatic).await;
    deleted.map_err(|error| to_s3(error, &bucket))?;
    // They must not apply to the next bucket of this name.
    if has_documents {
        wait_for_leases().await;
    }
    Ok(dto::DeleteBucketOutput::default())
}
