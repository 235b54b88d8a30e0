//! ACLs. Permission bits decide what users may do, so an ACL says only whether a request without a
//! signature may read, and for a bucket, whether it may write.

use std::sync::Arc;

use bytes::Bytes;
use dfs_client::types::{DfsPath, Precondition, Uid, Xattrs};
use dfs_client::{Code, Setting};
use dfs_gateway_server::Key as AccessKey;
use http::{HeaderMap, HeaderValue};
use s3s::{S3Result, dto, s3_error};

use crate::access;
use crate::context::{Context, Shared};
use crate::error::{by_code, not_implemented, to_s3};
use crate::public::{self, PUBLIC_READ, PUBLIC_READ_WRITE, Subject};

/// The grantee of `public-read`.
const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";

/// What a request without a signature may do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Acl {
    Private,
    PublicRead,
    /// Only for a bucket.
    PublicReadWrite,
}

impl Acl {
    /// Returns the canned ACL of this name, if it is implemented.
    pub(crate) fn named(name: &str) -> Option<Acl> {
        match name {
            "private" => Some(Acl::Private),
            PUBLIC_READ => Some(Acl::PublicRead),
            PUBLIC_READ_WRITE => Some(Acl::PublicReadWrite),
            _ => None,
        }
    }

    /// Returns a request's headers with this as its canned ACL, which is what a policy tests. The
    /// guard has not seen an ACL in the body.
    pub(crate) fn added_to(self, mut headers: HeaderMap) -> HeaderMap {
        let name = match self {
            Acl::Private => "private",
            Acl::PublicRead => PUBLIC_READ,
            Acl::PublicReadWrite => PUBLIC_READ_WRITE,
        };
        headers.insert("x-amz-acl", HeaderValue::from_static(name));
        headers
    }
}

/// Fails with 403 unless an administrator has allowed changes without a signature.
pub(crate) fn require_public_writes(shared: &Shared) -> S3Result<()> {
    if shared.gateway.node().is_enabled(Setting::S3PublicWrites) {
        return Ok(());
    }
    Err(s3_error!(
        AccessDenied,
        "every change must be signed while the setting s3_public_writes is off; `dfs key create` \
         makes an access key"
    ))
}

/// Returns the valid access key that has published a subject with these attributes, if one has. A
/// grant of writes includes reads.
pub(crate) async fn publisher(
    shared: &Shared,
    subject: &Subject,
    xattrs: &Xattrs,
) -> S3Result<Option<Arc<AccessKey>>> {
    let Some(id) = public::claimed_key(xattrs) else {
        return Ok(None);
    };
    match shared.gateway.key(id).await {
        Ok(key) => {
            let is_signed = |subject: &Subject| subject.is_signed(xattrs, key.secret());
            let is_published = is_signed(subject) || is_signed(&subject.writable());
            Ok(is_published.then_some(key))
        }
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
    for (subject, permission) in [
        (subject, dto::Permission::READ),
        (&subject.writable(), dto::Permission::WRITE),
    ] {
        if publisher(&cx.shared, subject, xattrs).await?.is_some() {
            let who = dto::Owner::default();
            grants.push(grant(dto::Type::GROUP, permission, who, Some(ALL_USERS)));
        }
    }
    let user = dto::Type::CANONICAL_USER;
    let all = dto::Permission::FULL_CONTROL;
    grants.push(grant(user, all, owner.clone(), None));
    Ok((owner, grants))
}

/// Returns the ACL that PutBucketAcl or PutObjectAcl asks for.
pub(crate) fn requested(
    canned: Option<&str>,
    policy: Option<&dto::AccessControlPolicy>,
    owner: Uid,
) -> S3Result<Acl> {
    let acl = match (canned, policy) {
        (Some(name), None) => Acl::named(name),
        (None, Some(policy)) => of_document(policy, &owner.0.to_string()),
        _ => None,
    };
    let others = "ACLs other than private, public-read and public-read-write (`dfs chmod` gives users access)";
    acl.ok_or_else(|| not_implemented(others))
}

/// Recognises the documents of [`describe`], with their grants in any order. `None`: the document
/// names another owner, or grants more or less.
fn of_document(policy: &dto::AccessControlPolicy, owner: &str) -> Option<Acl> {
    let mut has_owner = false;
    let mut is_public = false;
    let mut is_writable = false;
    for grant in policy.grants.as_ref()? {
        let grantee = grant.grantee.as_ref()?;
        let permission = grant.permission.as_ref()?.as_str();
        match (permission, grantee.id.as_deref(), grantee.uri.as_deref()) {
            (dto::Permission::FULL_CONTROL, Some(id), None) if id == owner => has_owner = true,
            (dto::Permission::READ, None, Some(ALL_USERS)) => is_public = true,
            (dto::Permission::WRITE, None, Some(ALL_USERS)) => is_writable = true,
            _ => return None,
        }
    }
    let acl = match (is_public, is_writable) {
        (false, false) => Acl::Private,
        (true, false) => Acl::PublicRead,
        (true, true) => Acl::PublicReadWrite,
        (false, true) => return None,
    };
    let named = policy.owner.as_ref().and_then(|it| it.id.as_deref());
    (has_owner && named.is_none_or(|id| id == owner)).then_some(acl)
}

/// Replaces the ACL of a bucket.
pub(crate) async fn set_on_bucket(cx: &Context, bucket: &DfsPath, acl: Acl) -> S3Result<()> {
    let id = cx.bucket_dir(bucket).await?.attrs.id;
    if acl != Acl::Private {
        access::require_public_acls(cx, bucket).await?;
    }
    let value = match acl {
        Acl::Private => Bytes::new(),
        Acl::PublicRead => cx.sign(&Subject::bucket(id)),
        Acl::PublicReadWrite => {
            require_public_writes(&cx.shared)?;
            cx.sign(&Subject::bucket(id).writable())
        }
    };
    let stored = cx.set_xattr(bucket, Precondition::Is(id), public::XATTR, value);
    stored.await.map_err(|error| to_s3(error, bucket))
}
