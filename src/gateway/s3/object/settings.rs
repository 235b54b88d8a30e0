//! The tags and the ACL of an object.

use dfs_client::Reason;
use dfs_client::types::{Precondition, Uid, Xattrs};
use s3s::{S3Request, S3Result, dto};

use crate::context::Context;
use crate::error::not_implemented;
use crate::key::Key;
use crate::{acl, etag, tags};

pub(crate) async fn get_object_tagging(
    cx: Context,
    req: S3Request<dto::GetObjectTaggingInput>,
) -> S3Result<dto::GetObjectTaggingOutput> {
    let key = cx.key(&req.input.bucket, &req.input.key)?;
    let version_id = req.input.version_id;
    let (_, xattrs) = owner_and_xattrs(&cx, &key, version_id.as_deref()).await?;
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
    let (uid, _) = owner_and_xattrs(&cx, &key, req.input.version_id.as_deref()).await?;
    let owner = cx.owner(uid);
    Ok(dto::GetObjectAclOutput {
        grants: Some(acl::grants(&owner)),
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
    owner_and_xattrs(&cx, &key, input.version_id.as_deref()).await?;
    let canned = input.acl.as_ref().map(dto::ObjectCannedACL::as_str);
    acl::require_private(
        &cx,
        &key.bucket,
        canned,
        input.access_control_policy.as_ref(),
    )
    .await?;
    Ok(dto::PutObjectAclOutput::default())
}

async fn owner_and_xattrs(
    cx: &Context,
    key: &Key,
    version_id: Option<&str>,
) -> S3Result<(Uid, Xattrs)> {
    let version = etag::parse_version_id(version_id)?;
    if key.is_marker {
        let attrs = cx.marker_attrs(key).await?.filter(|_| version.is_none());
        return Ok((attrs.ok_or_else(|| key.not_found())?.uid, Xattrs::default()));
    }
    let object = cx.open(key, version).await?;
    Ok((object.file().attrs.uid, object.xattrs().clone()))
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
    let stored = cx.set_tags(&key.path, precondition, value).await;
    stored.map_err(|error| match error.reason {
        Some(Reason::VersionMismatch { .. } | Reason::Replaced { .. }) => {
            not_implemented("changes to the tags of an old version")
        }
        Some(Reason::NoUserXattrs) => key.not_found(),
        _ => key.read_error(error),
    })
}
