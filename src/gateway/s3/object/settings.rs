//! The tags and the ACL of an object.

use bytes::Bytes;
use dfs_client::Reason;
use dfs_client::types::{Precondition, Uid, Xattrs};
use s3s::{S3Request, S3Result, dto};

use crate::context::Context;
use crate::error::not_implemented;
use crate::key::Key;
use crate::public::{self, Subject};
use crate::{acl, etag, tags};

pub(crate) async fn get_object_tagging(
    cx: Context,
    req: S3Request<dto::GetObjectTaggingInput>,
) -> S3Result<dto::GetObjectTaggingOutput> {
    let key = cx.key(&req.input.bucket, &req.input.key)?;
    let version_id = req.input.version_id;
    let (_, _, xattrs) = look_up(&cx, &key, version_id.as_deref()).await?;
    Ok(dto::GetObjectTaggingOutput {
        tag_set: tags::of(&xattrs),
        version_id,
    })
}

pub(crate) async fn put_object_tagging(
    cx: Context,
    req: S3Request<dto::PutObjectTaggingInput>,
) -> S3Result<dto::PutObjectTaggingOutput> {
    let key = cx.key(&req.input.bucket, &req.input.key)?;
    let version_id = req.input.version_id;
    set_tags(&cx, &key, version_id.as_deref(), req.input.tagging.tag_set).await?;
    Ok(dto::PutObjectTaggingOutput { version_id })
}

pub(crate) async fn delete_object_tagging(
    cx: Context,
    req: S3Request<dto::DeleteObjectTaggingInput>,
) -> S3Result<dto::DeleteObjectTaggingOutput> {
    let key = cx.key(&req.input.bucket, &req.input.key)?;
    let version_id = req.input.version_id;
    set_tags(&cx, &key, version_id.as_deref(), Vec::new()).await?;
    Ok(dto::DeleteObjectTaggingOutput { version_id })
}

pub(crate) async fn get_object_acl(
    cx: Context,
    req: S3Request<dto::GetObjectAclInput>,
) -> S3Result<dto::GetObjectAclOutput> {
    let key = cx.key(&req.input.bucket, &req.input.key)?;
    let (uid, etag, xattrs) = look_up(&cx, &key, req.input.version_id.as_deref()).await?;
    let (owner, grants) = acl::describe(&cx, uid, &Subject::object(&etag), &xattrs).await?;
    Ok(dto::GetObjectAclOutput {
        grants: Some(grants),
        owner: Some(owner),
        request_charged: None,
    })
}

pub(crate) async fn put_object_acl(
    cx: Context,
    req: S3Request<dto::PutObjectAclInput>,
) -> S3Result<dto::PutObjectAclOutput> {
    let input = req.input;
    let key = cx.key(&input.bucket, &input.key)?;
    let canned = input.acl.as_ref().map(dto::ObjectCannedACL::as_str);
    let is_public = acl::is_public(canned, input.access_control_policy.as_ref())?;
    key.require_file()?;
    let version = etag::parse_version_id(input.version_id.as_deref())?;
    let file = cx.open(&key, version).await?.file().clone();
    let value = match is_public {
        true => cx.sign(&Subject::object(&etag::of(&file))),
        false => Bytes::new(),
    };
    let same = Precondition::Matches(file.etag());
    let stored = cx.set_xattr(&key.path, same, public::XATTR, value).await;
    stored.map_err(|error| match error.reason {
        Some(Reason::VersionMismatch { .. }) if version.is_some() => {
            not_implemented("changes to the ACL of an old version")
        }
        _ => key.read_error(error),
    })?;
    Ok(dto::PutObjectAclOutput::default())
}

/// Returns the owner, the ETag and the attributes of an object or marker.
async fn look_up(
    cx: &Context,
    key: &Key,
    version_id: Option<&str>,
) -> S3Result<(Uid, dto::ETag, Xattrs)> {
    let version = etag::parse_version_id(version_id)?;
    if key.is_marker {
        let attrs = cx.marker_attrs(key).await?.filter(|_| version.is_none());
        let uid = attrs.ok_or_else(|| key.not_found())?.uid;
        return Ok((uid, etag::of_marker(), Xattrs::default()));
    }
    let object = cx.open(key, version).await?;
    let file = object.file();
    Ok((file.attrs.uid, etag::of(file), object.xattrs().clone()))
}

async fn set_tags(
    cx: &Context,
    key: &Key,
    version_id: Option<&str>,
    set: dto::TagSet,
) -> S3Result<()> {
    key.require_file()?;
    let value = tags::from_set(set, tags::OBJECT_TAGS_MAX)?;
    let version = etag::parse_version_id(version_id)?;
    let precondition = version.map_or(Precondition::Exists, Precondition::Matches);
    let stored = cx
        .set_xattr(&key.path, precondition, tags::XATTR, value)
        .await;
    stored.map_err(|error| match error.reason {
        Some(Reason::VersionMismatch { .. } | Reason::Replaced { .. }) => {
            not_implemented("changes to the tags of an old version")
        }
        Some(Reason::NoUserXattrs) => key.not_found(),
        _ => key.read_error(error),
    })
}
