//! Gives the copy of an object the public ACL of its source. That is a change of its own, because a
//! bucket or a ceiling that forbids it must not cost the content.

use crate::api::error::is_transient;
use crate::api::options::OpIds;
use crate::transfer::owners::OwnerMap;
use crate::transfer::report::NotKept;
use crate::transfer::version_attrs::PublicAcl;
use crate::upload::write::writer::Writer;
use dfs_access::{CannedAcl, User};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, ETag, Gid, Uid, VersionId};
use dfs_proto::{NewPublicAcl, VersionStep};
use futures::future::BoxFuture;

impl Writer<'_> {
    /// Makes the version `copy` at `path` as public as its source, and sends nothing if it is. The last
    /// `copied_depth` names of the path are below the top of the copied tree. Only an administrator can
    /// publish a copy; otherwise the ACL counts as not kept.
    ///
    /// # Errors
    /// Transient ones, and any that leave the copy public although its source is not.
    pub(crate) fn copy_public_acl<'s>(
        &'s self,
        path: &'s DfsPath,
        (copy, present): (ETag, Option<CannedAcl>),
        wanted: Option<&'s PublicAcl>,
        copied_depth: usize,
        owners: &'s OwnerMap,
    ) -> BoxFuture<'s, Result<NotKept>> {
        Box::pin(async move {
            let mut not_kept = NotKept::default();
            if present == wanted.map(|it| it.acl) {
                return Ok(not_kept);
            }
            let send = |step| {
                let id = Some(VersionId::ETag(copy));
                let versions = self.client.versioning();
                versions.change(path, id, step, &OpIds::Automatic)
            };
            if let Some(wanted) = wanted {
                let is_admin = self.client.rpc.with_hello(|hello| hello.admin);
                let bucket = wanted.bucket_of_copy(path, copied_depth);
                let author = translated(&wanted.author, owners).filter(|_| is_admin);
                if let Some((bucket, author)) = bucket.zip(author) {
                    let acl = NewPublicAcl::new(wanted.acl, &bucket);
                    match send(VersionStep::CopyAcl(acl, author)).await {
                        Ok(_) => return Ok(not_kept),
                        Err(error) if is_transient(&error) => return Err(error),
                        Err(error) => self.progress.note(&format!("not published: {error}")),
                    }
                }
                not_kept.public_acls = 1;
            }
            if present.is_some() {
                send(VersionStep::SetAcl(None)).await?;
            }
            Ok(not_kept)
        })
    }
}

/// Returns `None` if an id would be that of an unrelated account.
fn translated(author: &User, owners: &OwnerMap) -> Option<User> {
    let ids = |uid, gid| {
        owners
            .check(uid, gid)
            .ok()
            .map(|()| owners.translate(uid, gid))
    };
    let group = |gid: &Gid| Some(ids(Uid(0), *gid)?.1);
    let (uid, gid) = ids(author.uid, author.gid)?;
    Some(User {
        uid,
        gid,
        groups: author.groups.iter().map(group).collect::<Option<_>>()?,
        admin: author.admin,
    })
}
