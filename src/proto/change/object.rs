//! The changes of the tree as an object store sees it. Shards store them in their logs: append
//! variants, never reorder. `docs/design/interfaces/s3.md` has the rules.

use crate::change::data::Data;
use crate::change::version::{NewLock, NewPublicAcl, VersionStep};
use dfs_core::types::{
    ChunkHash, DfsPath, ETag, FileId, ImportedFrom, Precondition, S3Checksum, UploadId, VersionId,
    Xattrs,
};
use serde::{Deserialize, Serialize};

/// A change of the key at `path`. A rename is an [`Op::Rename`](crate::Op::Rename) with
/// [`Replacement::Object`](dfs_core::types::Replacement::Object).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectOp {
    pub path: DfsPath,
    /// The number of components of `path` that name the bucket, which must exist. Missing
    /// directories below it are created as implicit ones.
    pub bucket_depth: u16,
    pub step: ObjectStep,
}

/// What an [`ObjectOp`] does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectStep {
    /// Starts an upload, as [`Op::Reserve`](crate::Op::Reserve) does.
    Reserve {
        upload: UploadId,
        precondition: Precondition,
    },
    /// Creates an object or its next version. It replaces a hidden directory.
    Put(PutObject),
    /// Removes an object. Succeeds, with [`Effect::Unchanged`](crate::Effect::Unchanged), if the
    /// name is free or is not a regular file. In a versioned tree it adds a delete marker, also to a
    /// free name unless there is a precondition.
    Delete {
        /// Checked only if there is an object; with `version`, against that version.
        precondition: Precondition,
        /// Erase only this version, if it is kept. If it is the current one, its predecessor takes
        /// its place.
        version: Option<ETag>,
    },
    /// Creates the key `path/`: makes a directory, or marks the one that is there.
    PutDirMarker {
        /// `Is` names the directory, whether or not it has a key yet.
        precondition: Precondition,
        /// Replaces the directory's attributes `user.mime_type` and `user.s3.*`.
        xattrs: Xattrs,
        /// `None`: the key is private.
        acl: Option<NewPublicAcl>,
    },
    /// Removes the key `path/`: makes the directory implicit. Succeeds if there is none.
    DeleteDirMarker,
    /// Moves the directory at `path` to the trash, if it holds nothing but hidden directories.
    DeleteBucket,
    /// Changes one version of a file of any kind, also behind a delete marker; `None`: the latest.
    /// Outside a bucket, `bucket_depth` is 0.
    Version(Option<VersionId>, VersionStep),
    /// Like `DeleteDirMarker`, whatever the permissions of the directory are. Its owner sends this for
    /// the copy of an implicit directory. It rejects a directory with another id; `None`: any will do.
    MakeImplicit(Option<FileId>),
}

/// A version of an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutObject {
    /// `Any` and `Is` are not valid.
    pub precondition: Precondition,
    pub data: Data,
    /// See [`FileInfo::hash`](dfs_core::types::FileInfo::hash).
    pub hash: Option<ChunkHash>,
    /// All extended attributes of the version.
    pub xattrs: Xattrs,
    /// The writer's claim; the shard does not verify it.
    pub checksum: Option<S3Checksum>,
    /// Any but the default needs a tree with Object Lock.
    pub lock: NewLock,
    /// The version records this source, and gets that object's time as its mtime.
    pub imported_from: Option<ImportedFrom>,
    /// `None`: the version is private.
    pub acl: Option<NewPublicAcl>,
}

impl ObjectOp {
    /// Returns the change of the key at `path` in `bucket`.
    pub fn new(bucket: &DfsPath, path: &DfsPath, step: ObjectStep) -> ObjectOp {
        ObjectOp {
            path: path.clone(),
            // A path has at most `DEPTH_MAX` components.
            bucket_depth: bucket.depth() as u16,
            step,
        }
    }
}
