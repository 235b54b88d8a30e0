//! The changes of keys that move no content. Each is one operation of one shard, and
//! takes effect at most once. All fail like [`Fs::change`](crate::Fs::change).

use crate::client::Objects;
use dfs_access::CannedAcl;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, ETag, Precondition, Replacement, VersionId, Xattrs};
use dfs_proto::{Effect, NewPublicAcl, ObjectOp, ObjectStep, Op, OpOutput, VersionStep};

impl Objects<'_> {
    /// Moves an object to the trash or adds a delete marker, or erases one `version`. Returns `None`
    /// if there is no such object or version; `precondition` is then not checked.
    ///
    /// # Errors
    /// [`Reason::NoSuchAncestor`] without the bucket.
    pub async fn delete(
        self,
        bucket: &DfsPath,
        path: &DfsPath,
        precondition: Precondition,
        version: Option<ETag>,
    ) -> Result<Option<OpOutput>> {
        self.remove(ObjectOp::new(
            bucket,
            path,
            ObjectStep::Delete {
                precondition,
                version,
            },
        ))
        .await
    }

    /// Like [`delete`](Self::delete), for any id. Outside a versioned tree, `null` is the object itself.
    pub async fn delete_version(
        self,
        bucket: &DfsPath,
        path: &DfsPath,
        precondition: Precondition,
        id: VersionId,
        bypass_governance: bool,
    ) -> Result<Option<OpOutput>> {
        // Without versioning, this request keeps the only version in the trash.
        if let VersionId::ETag(etag) = id
            && !bypass_governance
        {
            return self.delete(bucket, path, precondition, Some(etag)).await;
        }
        let erase = VersionStep::Erase {
            precondition,
            bypass_governance,
        };
        let step = ObjectStep::Version(Some(id), erase);
        self.remove(ObjectOp::new(bucket, path, step)).await
    }

    async fn remove(self, op: ObjectOp) -> Result<Option<OpOutput>> {
        let output = self.rpc.change_shared(op.into()).await?;
        Ok((output.effect != Effect::Unchanged).then_some(output))
    }

    /// Creates the key `path/`, which stays while objects come and go below it.
    ///
    /// # Errors
    /// [`Reason::NotDir`] if `path` is a file.
    pub async fn put_dir_marker(
        self,
        bucket: &DfsPath,
        path: &DfsPath,
        precondition: Precondition,
        xattrs: Xattrs,
        acl: Option<CannedAcl>,
    ) -> Result<()> {
        if !xattrs.is_within_limit() {
            let bytes = xattrs.bytes() as u64;
            return Err(Reason::XattrsTooLarge { bytes }.at(path));
        }
        let step = ObjectStep::PutDirMarker {
            precondition,
            xattrs,
            acl: acl.map(|acl| NewPublicAcl::new(acl, bucket)),
        };
        let op = ObjectOp::new(bucket, path, step);
        self.rpc.change_shared(op.into()).await.map(drop)
    }

    /// Removes the key `path/` if it exists, and nothing below it.
    pub async fn delete_dir_marker(self, bucket: &DfsPath, path: &DfsPath) -> Result<()> {
        let op = ObjectOp::new(bucket, path, ObjectStep::DeleteDirMarker);
        self.rpc.change_shared(op.into()).await.map(drop)
    }

    /// Renames an object with all its versions, if both preconditions hold. An object that it
    /// replaces goes to the trash. Returns its ETag, which does not change.
    ///
    /// # Errors
    /// [`Reason::NoSuchEntry`] if `from` is no object. An error has the path that it concerns.
    pub async fn rename(
        self,
        bucket: &DfsPath,
        from: &DfsPath,
        to: &DfsPath,
        source: Precondition,
        target: Precondition,
    ) -> Result<ETag> {
        let replace = Replacement::Object {
            bucket_depth: u16::try_from(bucket.depth()).map_err(|_| Reason::TooDeep.at(bucket))?,
            source,
            target,
        };
        let from = from.clone();
        let to = to.clone();
        // A rename between shards would delay the operations that shared its request.
        let renamed = self
            .rpc
            .send_one(Op::Rename {
                from,
                to,
                replace,
                posix: None,
            })
            .await?;
        Ok(renamed.etag)
    }
}
