//! ACLs. Permission bits decide who may do what, so the only ACL is the one that gives the owner full
//! control.

use dfs_client::types::DfsPath;
use s3s::{S3Result, dto};

use crate::context::Context;
use crate::error::not_implemented;

/// The permission bits of the group and of others.
const SHARED_BITS: u16 = 0o077;

/// Returns the grants of every bucket and object.
pub(crate) fn grants(owner: &dto::Owner) -> dto::Grants {
    let grantee = dto::Grantee {
        display_name: owner.display_name.clone(),
        id: owner.id.clone(),
        type_: dto::Type::from_static(dto::Type::CANONICAL_USER),
        email_address: None,
        uri: None,
    };
    vec![dto::Grant {
        grantee: Some(grantee),
        permission: Some(dto::Permission::from_static(dto::Permission::FULL_CONTROL)),
    }]
}

/// Accepts a request to set an ACL only if there is nothing to do: it asks for `private`, and no other
/// user can use the bucket.
pub(crate) async fn require_private(
    cx: &Context,
    bucket: &DfsPath,
    canned: Option<&str>,
    policy: Option<&dto::AccessControlPolicy>,
) -> S3Result<()> {
    let mode = cx.bucket_dir(bucket).await?.attrs.mode;
    match (canned, policy) {
        (Some("private"), None) if mode & SHARED_BITS == 0 => Ok(()),
        _ => Err(not_implemented("ACLs (`dfs chmod` changes who has access)")),
    }
}
