//! The tags and the ACL of an object.

use bytes::Bytes;
use dfs_client::types::{Precondition, Uid, VersionId, Xattrs};
use dfs_client::{Reason, VersionStep};
use dfs_gateway_server::policy::{Action, Fact};
use s3s::{S3Request, S3Result, dto};

use crate::access::{self, Need};
use crate::acl;
use crate::acl::Acl;
use crate::context::Context;
use crate::error::not_implemented;
use crate::headers::{etag, tags};
use crate::key::Key;
use crate::public::{self, Subject};

pub(crate) async fn get_object_tagging(
    cx: Context,
    req: S3Request<dto::GetObjectTaggingInput>,
) -> S3Result<dto::GetObjectTaggingOutput> {
    let key = cx.existing_key(&req.input.bucket, &req.input.key).await?;
    let version_id = req.input.version_id;
    let ObjectOrMarker {
        xattrs, version_id, ..
    } = look_up(&cx, &key, version_id.as_deref()).await?;
    Ok(dto::GetObjectTaggingOutput {
        tag_set: tags::of(&xattrs),
        version_id,
    })
}

pub(crate) async fn put_object_tagging(
    cx: Context,
    req: S3Request<dto::PutObjectTaggingInput>,
) -> S3Result<dto::PutObjectTaggingOutput> {
    let key = cx.existing_key(&req.input.bucket, &req.input.key).await?;
    let version_id = req.input.version_id;
    let value = tags::from_set(req.input.tagging.tag_set, tags::OBJECT_TAGS_MAX)?;
    let version = etag::parse_version_id(version_id.as_deref())?;
    let mut need = Need::on_object(
        Action::PutObjectTagging,
        &req.input.key,
        version,
        &req.headers,
    );
    need.facts.request_tags = Fact::Known(&value);
    let cx = access::authorize(&cx, &key.bucket, &[need]).await?;
    let version_id = set_tags(&cx, &key, version_id.as_deref(), value).await?;
    Ok(dto::PutObjectTaggingOutput { version_id })
}

pub(crate) async fn delete_object_tagging(
    cx: Context,
    req: S3Request<dto::DeleteObjectTaggingInput>,
) -> S3Result<dto::DeleteObjectTaggingOutput> {
    let key = cx.existing_key(&req.input.bucket, &req.input.key).await?;
    let version_id = req.input.version_id;
    let version_id = set_tags(&cx, &key, version_id.as_deref(), Bytes::new()).await?;
    Ok(dto::DeleteObjectTaggingOutput { version_id })
}

pub(crate) async fn get_object_acl(
    cx: Context,
    req: S3Request<dto::GetObjectAclInput>,
) -> S3Result<dto::GetObjectAclOutput> {
    let key = cx.existing_key(&req.input.bucket, &req.input.key).await?;
    let found = look_up(&cx, &key, req.input.version_id.as_deref()).await?;
    let (owner, grants) = acl::describe(&cx, found.owner, &found.subject, &found.xattrs).await?;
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
    let key = cx.existing_key(&input.bucket, &input.key).await?;
    let canned = input.acl.as_ref().map(dto::ObjectCannedACL::as_str);
    let found = look_up(&cx, &key, input.version_id.as_deref()).await?;
    let requested = acl::requested(canned, input.access_control_policy.as_ref(), found.owner)?;
    if requested == Acl::PublicReadWrite {
        return Err(not_implemented("public-read-write on an object"));
    }
    let headers = requested.added_to(req.headers);
    let version = etag::parse_version_id(input.version_id.as_deref())?;
    let mut need = Need::on_object(Action::PutObjectAcl, &input.key, version, &headers);
    need.facts.object_headers = Fact::Known(&headers);
    let cx = access::authorize(&cx, &key.bucket, &[need]).await?;
    let value = if requested == Acl::PublicRead {
        access::require_public_acls(&cx, &key.bucket).await?;
        cx.sign(&found.subject)
    } else {
        Bytes::new()
    };
    set_xattr(&cx, &key, &found, public::XATTR, value).await?;
    Ok(dto::PutObjectAclOutput::default())
}

/// An object or a marker.
struct ObjectOrMarker {
    owner: Uid,
    subject: Subject,
    xattrs: Xattrs,
    /// Holds until it is replaced.
    same: Precondition,
    /// `None`: the request names no version, and the key is not versioned.
    version_id: Option<String>,
}

async fn look_up(cx: &Context, key: &Key, version_id: Option<&str>) -> S3Result<ObjectOrMarker> {
    let version = etag::parse_version_id(version_id)?;
    if key.is_marker {
        let marker = cx.open_marker(key, version).await?;
        return Ok(ObjectOrMarker {
            owner: marker.attrs.uid,
            subject: Subject::object(&etag::of_marker()),
            xattrs: marker.xattrs,
            same: Precondition::Is(marker.attrs.id),
            version_id: version_id.map(str::to_owned),
        });
    }
    let object = cx.open(key, version).await?;
    let file = object.file();
    Ok(ObjectOrMarker {
        owner: file.attrs.uid,
        subject: Subject::object(&etag::of(file)),
        xattrs: object.xattrs().clone(),
        same: Precondition::Matches(file.etag()),
        version_id: etag::shown_id(file, version),
    })
}

/// Returns the id of the version that has got the tags.
async fn set_tags(
    cx: &Context,
    key: &Key,
    version_id: Option<&str>,
    value: Bytes,
) -> S3Result<Option<String>> {
    if key.is_marker || version_id.is_some() || cx.is_versioned(&key.bucket).await {
        let found = look_up(cx, key, version_id).await?;
        set_xattr(cx, key, &found, tags::XATTR, value).await?;
        return Ok(found.version_id);
    }
    match cx
        .set_xattr(&key.path, Precondition::Exists, tags::XATTR, value)
        .await
    {
        Ok(()) => Ok(None),
        Err(error) if error.is(Reason::NoUserXattrs) => Err(key.not_found()),
        Err(error) => Err(key.read_error(error)),
    }
}

/// Sets an attribute of the version that was found. An empty value removes it.
async fn set_xattr(
    cx: &Context,
    key: &Key,
    found: &ObjectOrMarker,
    name: &str,
    value: Bytes,
) -> S3Result<()> {
    if let (Precondition::Matches(version), Some(_)) = (found.same, &found.version_id) {
        let step = VersionStep::SetXattr {
            name: name.to_owned(),
            value: (!value.is_empty()).then_some(value),
        };
        let id = Some(VersionId::ETag(version));
        let changed = cx.change_version(key, id, step).await;
        return changed.map_err(|error| key.read_error(error));
    }
    let stored = cx.set_xattr(&key.path, found.same, name, value).await;
    stored.map_err(|error| key.read_error(error))
}
