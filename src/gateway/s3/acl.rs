//! ACLs. Permission bits decide what users may do, so an ACL says only whether a request without a
//! signature may read: `public-read` or `private`.

use std::sync::Arc;

use bytes::Bytes;
use dfs_client::Code;
use dfs_client::types::{DfsPath, Precondition, Uid, Xattrs};
use dfs_gateway_server::Key as AccessKey;
use s3s::{S3Result, dto};

use crate::context::{Context, Shared};
use crate::error::{by_code, not_implemented, to_s3};
use crate::public::{self, PUBLIC_READ, Subject};

/// The grantee of `public-read`.
const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";

/// Returns the valid access key that has published a subject with these attributes, if one has.
pub(crate) async fn publisher(
    shared: &Shared,
    subject: &Subject,
    xattrs: &Xattrs,
) -> S3Result<Option<Arc<AccessKey>>> {
    let Some(id) = public::claimed_key(xattrs) else {
        return Ok(None);
    };
    match shared.gateway.key(id).await {
        Ok(key) => Ok(subject.is_signed(xattrs, key.secret()).then_some(key)),
        Err(error) if matches!(error.code, Code::Denied | Code::NotFound | Code::Usage) => Ok(None),
        Err(error) => Err(by_code(&error)),
    }
}

/// Returns the owner and the grants of a bucket or object.
pub(crate) async fn describe(
    cx: &Context,
    uid: Uid,
    subject: &Subject,
    xattrs: &Xattrs,
) -> S3Result<(dto::Owner, dto::Grants)> {
    let grant = |kind, permission, who: dto::Owner, uri: Option<&str>| dto::Grant {
        grantee: Some(dto::Grantee {
            display_name: who.display_name,
            id: who.id,
            type_: dto::Type::from_static(kind),
            email_address: None,
            uri: uri.map(str::to_owned),
        }),
        permission: Some(dto::Permission::from_static(permission)),
    };
    let owner = cx.owner(uid);
    let mut grants = Vec::new();
    if publisher(&cx.shared, subject, xattrs).await?.is_some() {
        let group = dto::Type::GROUP;
        let read = dto::Permission::READ;
        grants.push(grant(group, read, dto::Owner::default(), Some(ALL_USERS)));
    }
    let user = dto::Type::CANONICAL_USER;
    let all = dto::Permission::FULL_CONTROL;
    grants.push(grant(user, all, owner.clone(), None));
    Ok((owner, grants))
}

/// Returns whether PutBucketAcl or PutObjectAcl asks for `public-read` rather than `private`.
pub(crate) fn is_public(
    canned: Option<&str>,
    policy: Option<&dto::AccessControlPolicy>,
    owner: Uid,
) -> S3Result<bool> {
    let is_public = match (canned, policy) {
        (Some("private"), None) => Some(false),
        (Some(PUBLIC_READ), None) => Some(true),
        (None, Some(policy)) => is_public_policy(policy, &owner.0.to_string()),
        _ => None,
    };
    let others = "ACLs other than private and public-read (`dfs chmod` gives users access)";
    is_public.ok_or_else(|| not_implemented(others))
}

/// Recognises the two documents of [`describe`], with their grants in any order. `None`: the document
/// names another owner, or grants more or less.
fn is_public_policy(policy: &dto::AccessControlPolicy, owner: &str) -> Option<bool> {
    let mut has_owner = false;
    let mut is_public = false;
    for grant in policy.grants.as_ref()? {
        let grantee = grant.grantee.as_ref()?;
        let permission = grant.permission.as_ref()?.as_str();
        match (permission, grantee.id.as_deref(), grantee.uri.as_deref()) {
            (dto::Permission::FULL_CONTROL, Some(id), None) if id == owner => has_owner = true,
            (dto::Permission::READ, None, Some(ALL_USERS)) => is_public = true,
            _ => return None,
        }
    }
    let named = policy.owner.as_ref().and_then(|it| it.id.as_deref());
    (has_owner && named.is_none_or(|id| id == owner)).then_some(is_public)
}

/// Publishes the listing of a bucket, or ends that.
pub(crate) async fn set_on_bucket(cx: &Context, bucket: &DfsPath, is_public: bool) -> S3Result<()> {
    let id = cx.bucket_dir(bucket).await?.attrs.id;
    let value = if is_public {
        cx.sign(&Subject::bucket(id))
    } else {
        Bytes::new()
    };
    let stored = cx.set_xattr(bucket, Precondition::Is(id), public::XATTR, value);
    stored.await.map_err(|error| to_s3(error, bucket))
}
