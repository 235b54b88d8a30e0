//! The settings of a bucket that clients ask for. Only its ACL and tags can be changed.

use dfs_client::access::tags as bucket_tags;
use dfs_client::access::{CannedAcl, DocumentKind};
use dfs_client::types::Xattrs;
use s3s::{S3Request, S3Result, dto, s3_error};

use super::documents;
use crate::acl;
use crate::context::{Context, LEVEL};
use crate::error::{by_code, to_s3};
use crate::headers::tags;

/// The attribute that holds the location which a bucket was created with.
const LOCATION_XATTR: &str = "user.s3.location";

/// The most bytes of a location: a region is one label of a host name.
const LOCATION_BYTES_MAX: usize = 63;

/// Returns the attributes of a new bucket.
pub(super) fn xattrs_for_location(
    location: Option<dto::BucketLocationConstraint>,
) -> S3Result<Xattrs> {
    let name = location.as_ref().map_or("", |location| location.as_str());
    match name {
        "" => Ok(Xattrs::default()),
        _ if is_location(name) => {
            let value = name.to_owned().into();
            Ok(Xattrs([(LOCATION_XATTR.to_owned(), value)].into()))
        }
        _ => Err(s3_error!(
            InvalidLocationConstraint,
            "{name:?} is no region; use at most {LOCATION_BYTES_MAX} letters, digits, `-`, `_` and `.`"
        )),
    }
}

/// Clients sign with the location as their region, so it must fit into the header Authorization.
fn is_location(name: &str) -> bool {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    name.len() <= LOCATION_BYTES_MAX && name.chars().all(is_valid)
}

/// Clients take no location for `us-east-1`. Any region may sign a request.
pub(crate) async fn get_bucket_location(
    cx: Context,
    req: S3Request<dto::GetBucketLocationInput>,
) -> S3Result<dto::GetBucketLocationOutput> {
    let bucket = cx.bucket(&req.input.bucket)?;
    cx.read_bucket(&bucket).await?;
    // The caller may know the location, but perhaps not the other attributes.
    let xattrs = cx
        .shared
        .gateway
        .node_client()
        .fs()
        .xattrs(&bucket, LEVEL)
        .await;
    let xattrs = xattrs.map_err(|error| to_s3(error, &bucket))?;
    let name = xattrs.0.get(LOCATION_XATTR);
    let name = name.and_then(|name| str::from_utf8(name).ok());
    let name = name.filter(|name| is_location(name));
    Ok(dto::GetBucketLocationOutput {
        location_constraint: name.map(|name| name.to_owned().into()),
    })
}

pub(crate) async fn get_bucket_acl(
    cx: Context,
    req: S3Request<dto::GetBucketAclInput>,
) -> S3Result<dto::GetBucketAclOutput> {
    let bucket = cx.bucket(&req.input.bucket)?;
    let info = cx.read_bucket(&bucket).await?;
    let name = info.documents.get(&DocumentKind::Acl);
    let (owner, grants) = acl::describe(&cx, info.owner, name.and_then(|it| CannedAcl::named(it)));
    Ok(dto::GetBucketAclOutput {
        grants: Some(grants),
        owner: Some(owner),
    })
}

pub(crate) async fn put_bucket_acl(
    cx: Context,
    req: S3Request<dto::PutBucketAclInput>,
) -> S3Result<dto::PutBucketAclOutput> {
    let input = req.input;
    let canned = input.acl.as_ref().map(dto::BucketCannedACL::as_str);
    let policy = input.access_control_policy.as_ref();
    let bucket = cx.bucket(&input.bucket)?;
    if cx.enforced_owner.is_some() {
        // A denial comes first, because the error describes the bucket.
        cx.read_bucket(&bucket).await?;
        return Err(acl::disabled());
    }
    let requested = acl::requested(canned, policy, cx.bucket_owner(&bucket).await?)?;
    if requested == Some(CannedAcl::PublicReadWrite) {
        acl::require_public_writes(&cx.shared)?;
    }
    set_acl(&cx, &input.bucket, requested).await?;
    Ok(dto::PutBucketAclOutput::default())
}

pub(crate) async fn get_bucket_tagging(
    cx: Context,
    req: S3Request<dto::GetBucketTaggingInput>,
) -> S3Result<dto::GetBucketTaggingOutput> {
    let text = documents::read(&cx, &req.input.bucket, DocumentKind::Tags).await?;
    let pairs = bucket_tags::parse(&text).map_err(|error| by_code(&error))?;
    let tag_set = tags::to_set(pairs.into_iter());
    Ok(dto::GetBucketTaggingOutput { tag_set })
}

pub(crate) async fn put_bucket_tagging(
    cx: Context,
    req: S3Request<dto::PutBucketTaggingInput>,
) -> S3Result<dto::PutBucketTaggingOutput> {
    set_tags(&cx, &req.input.bucket, req.input.tagging.tag_set).await?;
    Ok(dto::PutBucketTaggingOutput::default())
}

pub(crate) async fn delete_bucket_tagging(
    cx: Context,
    req: S3Request<dto::DeleteBucketTaggingInput>,
) -> S3Result<dto::DeleteBucketTaggingOutput> {
    set_tags(&cx, &req.input.bucket, Vec::new()).await?;
    Ok(dto::DeleteBucketTaggingOutput::default())
}

pub(super) async fn set_acl(cx: &Context, name: &str, acl: Option<CannedAcl>) -> S3Result<()> {
    documents::write(
        &cx.with_acl(acl),
        name,
        DocumentKind::Acl,
        acl.map(CannedAcl::name),
    )
    .await
}

pub(super) async fn set_tags(cx: &Context, name: &str, set: dto::TagSet) -> S3Result<()> {
    let value = tags::from_set(set, tags::BUCKET_TAGS_MAX)?;
    documents::write(
        cx,
        name,
        DocumentKind::Tags,
        Some(&bucket_tags::document(&value)),
    )
    .await
}
