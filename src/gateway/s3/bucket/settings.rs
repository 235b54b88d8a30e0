//! The settings of a bucket that clients ask for. Only its ACL and tags can be changed.

use dfs_client::access::tags as bucket_tags;
use dfs_client::types::Xattrs;
use dfs_gateway_server::bucket::Document;
use dfs_gateway_server::policy::{Action, Fact, Facts};
use s3s::{S3Request, S3Result, dto, s3_error};

use super::documents;
use crate::access::{self, Need};
use crate::acl;
use crate::context::{Context, LEVEL};
use crate::error::{by_code, to_s3};
use crate::headers::tags;
use crate::public::Subject;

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
            "{name:?} is no region; use lower-case letters, digits and `-`"
        )),
    }
}

/// Clients sign with the location as their region, so it must be one that s3s accepts.
fn is_location(name: &str) -> bool {
    let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    name.len() <= LOCATION_BYTES_MAX && name.chars().all(is_valid)
}

/// Clients take no location for `us-east-1`. Any region may sign a request.
pub(crate) async fn get_bucket_location(
    cx: Context,
    req: S3Request<dto::GetBucketLocationInput>,
) -> S3Result<dto::GetBucketLocationOutput> {
    let bucket = cx.bucket(&req.input.bucket)?;
    let xattrs = match cx.usable_bucket(&bucket).await? {
        Some(dir) if dir.attrs.xattrs.is_some() => cx.fs().xattrs(&bucket, LEVEL).await,
        _ => Ok(Xattrs::default()),
    };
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
    let attrs = cx.bucket_dir(&bucket).await?.attrs;
    let xattrs = cx.fs().xattrs(&bucket, LEVEL).await;
    let xattrs = xattrs.map_err(|error| to_s3(error, &bucket))?;
    let subject = Subject::bucket(attrs.id);
    let (owner, grants) = acl::describe(&cx, attrs.uid, &subject, &xattrs).await?;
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
    let requested = acl::requested(canned, policy, cx.bucket_owner(&bucket).await?)?;
    let headers = requested.added_to(req.headers);
    let need = Need {
        action: Action::PutBucketAcl,
        key: None,
        version: None,
        facts: Facts {
            headers: Fact::Known(&headers),
            object_headers: Fact::Known(&headers),
            ..Facts::default()
        },
    };
    let cx = access::authorize(&cx, &bucket, &[need]).await?;
    acl::set_on_bucket(&cx, &bucket, requested).await?;
    Ok(dto::PutBucketAclOutput::default())
}

pub(crate) async fn get_bucket_tagging(
    cx: Context,
    req: S3Request<dto::GetBucketTaggingInput>,
) -> S3Result<dto::GetBucketTaggingOutput> {
    let text = documents::read(&cx, &req.input.bucket, Document::Tags).await?;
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

pub(super) async fn set_tags(cx: &Context, name: &str, set: dto::TagSet) -> S3Result<()> {
    let value = tags::from_set(set, tags::BUCKET_TAGS_MAX)?;
    documents::write(
        cx,
        name,
        Document::Tags,
        Some(&bucket_tags::document(&value)),
    )
    .await
}
