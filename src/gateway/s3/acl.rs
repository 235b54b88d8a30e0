//! The canned ACLs in headers and XML. Permission bits and policies give users access, so an ACL says
//! only what everyone may do. `None` stands for `private`.

use dfs_client::Setting;
use dfs_client::access::CannedAcl;
use dfs_client::types::{Uid, Xattrs};
use http::{HeaderMap, StatusCode};
use s3s::{S3Error, S3Result, dto, s3_error};

use crate::context::{Context, Shared};
use crate::error::{custom, not_implemented};

/// The grantee of `public-read` and `public-read-write`.
const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
/// The grantee of `authenticated-read`.
const AUTHENTICATED_USERS: &str = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers";
/// The attribute in which a multipart upload keeps the header until it is completed.
const UPLOAD_XATTR: &str = "user.s3.x-amz-acl";
/// The missing feature of a request for `ObjectWriter` or `BucketOwnerPreferred`.
pub(crate) const OTHER_OWNERSHIPS: &str = "an ownership other than BucketOwnerEnforced";

/// Returns the ACL of this name.
pub(crate) fn named(name: &[u8]) -> Option<CannedAcl> {
    CannedAcl::named(str::from_utf8(name).ok()?)
}

/// Returns the ACL that the headers of a write ask for.
pub(crate) fn of_headers(headers: &HeaderMap) -> Option<CannedAcl> {
    named(headers.get("x-amz-acl")?.as_bytes())
}

/// Returns whether the headers of a write give any access to others than the bucket's owner.
pub(crate) fn is_asked_for(headers: &HeaderMap) -> bool {
    let has_grant = headers
        .keys()
        .any(|name| name.as_str().starts_with("x-amz-grant-"));
    has_grant || of_headers(headers).is_some()
}

/// Stores an ACL among the attributes of a multipart upload.
pub(crate) fn keep_in(acl: CannedAcl, xattrs: &mut Xattrs) {
    xattrs.0.insert(UPLOAD_XATTR.to_owned(), acl.name().into());
}

/// Removes it from those attributes.
pub(crate) fn take_from(xattrs: &mut Xattrs) -> Option<CannedAcl> {
    named(&xattrs.0.remove(UPLOAD_XATTR)?)
}

/// Fails with 403 unless an administrator has allowed changes without a signature. A shard would deny
/// them too, but could not name the setting.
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

/// Returns the error for an ACL in a bucket with ownership controls. The shards would ignore it.
pub(crate) fn disabled() -> S3Error {
    let text = "the bucket does not allow ACLs, because its ownership is BucketOwnerEnforced; \
        use a bucket policy, or DeleteBucketOwnershipControls";
    custom(
        "AccessControlListNotSupported",
        StatusCode::BAD_REQUEST,
        text,
    )
}

/// Returns the error for a bucket that would have both an ACL and ownership controls.
pub(crate) fn beside_ownership() -> S3Error {
    let text = "a bucket with the ownership BucketOwnerEnforced must have the ACL private; \
        use a bucket policy instead of its ACL";
    custom(
        "InvalidBucketAclWithObjectOwnership",
        StatusCode::BAD_REQUEST,
        text,
    )
}

/// Returns the owner and the grants of a bucket or object.
pub(crate) fn describe(
    cx: &Context,
    uid: Uid,
    acl: Option<CannedAcl>,
) -> (dto::Owner, dto::Grants) {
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
    let owner = cx.object_owner(uid);
    let acl = acl.filter(|_| cx.enforced_owner.is_none());
    let mut grants = Vec::new();
    for &(permission, group) in group_grants(acl) {
        let who = dto::Owner::default();
        grants.push(grant(dto::Type::GROUP, permission, who, Some(group)));
    }
    let user = dto::Type::CANONICAL_USER;
    let all = dto::Permission::FULL_CONTROL;
    grants.push(grant(user, all, owner.clone(), None));
    (owner, grants)
}

/// Returns the ACL that PutBucketAcl or PutObjectAcl asks for.
pub(crate) fn requested(
    canned: Option<&str>,
    policy: Option<&dto::AccessControlPolicy>,
    owner: Uid,
) -> S3Result<Option<CannedAcl>> {
    let mut all = [
        None,
        Some(CannedAcl::PublicRead),
        Some(CannedAcl::PublicReadWrite),
        Some(CannedAcl::AuthenticatedRead),
    ]
    .into_iter();
    let found = match (canned, policy) {
        (Some(name), None) => all.find(|acl| acl.map_or("private", CannedAcl::name) == name),
        (None, Some(policy)) => {
            let grants = group_grants_in(policy, &owner.0.to_string());
            all.find(|acl| grants.as_deref() == Some(group_grants(*acl)))
        }
        _ => None,
    };
    found.ok_or_else(|| {
        not_implemented("this ACL (a bucket policy or `dfs acl set` gives users access)")
    })
}

/// Returns the permissions of an ACL with their groups, in sorted order.
fn group_grants(acl: Option<CannedAcl>) -> &'static [(&'static str, &'static str)] {
    use dto::Permission as P;
    match acl {
        None => &[],
        Some(CannedAcl::PublicRead) => &[(P::READ, ALL_USERS)],
        Some(CannedAcl::PublicReadWrite) => &[(P::READ, ALL_USERS), (P::WRITE, ALL_USERS)],
        Some(CannedAcl::AuthenticatedRead) => &[(P::READ, AUTHENTICATED_USERS)],
    }
}

/// Like [`group_grants`], for a document. `None`: it names another user, or gives the owner less.
fn group_grants_in<'a>(
    policy: &'a dto::AccessControlPolicy,
    owner: &str,
) -> Option<Vec<(&'a str, &'a str)>> {
    let mut has_owner = false;
    let mut grants = Vec::new();
    for grant in policy.grants.as_ref()? {
        let grantee = grant.grantee.as_ref()?;
        let permission = grant.permission.as_ref()?.as_str();
        match (permission, grantee.id.as_deref(), grantee.uri.as_deref()) {
            (dto::Permission::FULL_CONTROL, Some(id), None) if id == owner => has_owner = true,
            (_, None, Some(group)) => grants.push((permission, group)),
            _ => return None,
        }
    }
    grants.sort_unstable();
    grants.dedup();
    let named = policy.owner.as_ref().and_then(|it| it.id.as_deref());
    (has_owner && named.is_none_or(|id| id == owner)).then_some(grants)
}
