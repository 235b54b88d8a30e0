//! The changes that a client can request. Shards store them in their logs: append variants, never
//! reorder.

mod admin;
mod attrs;
mod posix;

pub use admin::AdminStep;
pub use attrs::{AttrChanges, ModeChange, SourceAttrs, XattrChange};
pub use posix::PosixOptions;

use crate::change::data::Data;
use crate::change::lease::LeaseOp;
use crate::change::multipart::PartDigests;
use crate::change::object::ObjectOp;
use crate::change::snapshot::SnapshotOp;
use crate::change::version::{NewLock, NewPublicAcl};
use dfs_access::DocumentKind;
use dfs_core::codec;
use dfs_core::limits::{ATOMIC_BATCH_OPS_MAX, BATCH_ITEMS_MAX, PARTS_MAX, REQUEST_EXTENTS_MAX};
use dfs_core::types::{
    ChunkHash, Compression, DfsPath, Extensions, Extent, Inode, Name, OpSeq, Policy, Precondition,
    QuotaChange, Replacement, S3Checksum, SessionId, SessionSlot, ShardTime, Special, UploadId,
    Xattrs,
};
use serde::{Deserialize, Serialize};

/// The operations sent in one session slot under one sequence number. They are applied in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mutation {
    pub session: SessionId,
    pub slot: SessionSlot,
    pub seq: OpSeq,
    /// Shard time at which the session first contacted this shard.
    pub first_contact: ShardTime,
    /// A hash of what the user asked for, by which the shard tells a retry from another request
    /// under the same id. The client computes it, and leaves out what differs between two runs of
    /// one command, such as an upload id.
    pub digest: u64,
    /// Either all operations commit or none does. Otherwise a rejection does not stop the next one.
    pub atomic: bool,
    /// 1 to [`Mutation::ops_max`] operations.
    #[serde(deserialize_with = "codec::at_most::<_, _, ATOMIC_BATCH_OPS_MAX>")]
    pub ops: Vec<Op>,
    pub extensions: Extensions,
}

impl Mutation {
    /// Returns the maximum number of operations in a request.
    pub fn ops_max(atomic: bool) -> usize {
        if atomic {
            ATOMIC_BATCH_OPS_MAX
        } else {
            BATCH_ITEMS_MAX
        }
    }
}

/// One change of the namespace.
///
/// With `posix`, an operation runs as a system call on a mount: the owner of a file may write it
/// whatever its mode, and the result has the new attributes. It is rejected unless
/// [`Op::has_posix_form`] holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Creates a directory. The default mode is 0755.
    Mkdir {
        path: DfsPath,
        /// Create missing ancestors with default attributes, and accept an existing directory,
        /// which stays unchanged.
        parents: bool,
        attrs: AttrChanges,
        posix: Option<Box<PosixOptions>>,
    },
    /// Creates a file or its next version.
    Write(Box<Write>),
    /// Starts an upload to `path`. The reservation is invisible and expires.
    Reserve {
        path: DfsPath,
        upload: UploadId,
        /// Checked now only to fail early; the [`Write`] has its own.
        precondition: Precondition,
        posix: Option<Box<PosixOptions>>,
    },
    /// Puts extents at an offset of an upload, in any order, and extends its reservation. Gaps are
    /// holes. Repeating it changes nothing. Rejected if a file that reaches the end of the extents
    /// would exceed a quota, even if there are none.
    Stage {
        upload: UploadRef,
        offset: u64,
        #[serde(deserialize_with = "codec::at_most::<_, _, REQUEST_EXTENTS_MAX>")]
        extents: Vec<Extent>,
    },
    /// Cancels an upload. Succeeds if there is none.
    Abort(UploadRef),
    /// Moves a file or directory to the trash.
    Remove {
        path: DfsPath,
        what: Removal,
        precondition: Precondition,
        /// Erase it with its old versions instead, so that it cannot be undeleted.
        purge: bool,
        posix: Option<Box<PosixOptions>>,
    },
    /// Renames an entry, or exchanges two.
    Rename {
        from: DfsPath,
        to: DfsPath,
        replace: Replacement,
        posix: Option<Box<PosixOptions>>,
    },
    /// Changes the attributes of a directory or of a file's current version.
    SetAttrs {
        path: DfsPath,
        precondition: Precondition,
        attrs: AttrChanges,
        posix: Option<Box<PosixOptions>>,
    },
    /// Changes the policy of a directory.
    SetPolicy {
        path: DfsPath,
        /// The fields to set.
        set: Box<Policy>,
        /// Make all other fields inherit, instead of leaving them as they are.
        reset: bool,
    },
    /// Restores the most recently removed entry of that name from the trash.
    Undelete { path: DfsPath },
    /// Changes nothing. Rejected unless the precondition holds; with `Any`, unless the path exists.
    Check {
        path: DfsPath,
        precondition: Precondition,
        posix: Option<Box<PosixOptions>>,
    },
    /// Holds the place of an operation that is sent to another shard under the same id, or that has
    /// its result already. Always redirected.
    Skip,
    /// Acquires, renews, releases or checks a lease.
    Lease(Box<LeaseOp>),
    /// One step of a multipart upload.
    Multipart(Box<MultipartOp>),
    /// Changes a key of a bucket.
    Object(Box<ObjectOp>),
    /// Changes the snapshots or schedules of a directory.
    Snapshot(Box<SnapshotOp>),
    /// Changes the quota of a directory.
    SetQuota { path: DfsPath, change: QuotaChange },
    /// Gives the file at `from` the further name `to`, which must be free and in the same directory.
    Link {
        from: DfsPath,
        to: DfsPath,
        posix: Option<Box<PosixOptions>>,
    },
    /// Sets or, with `None`, removes a document of the bucket at `path`. A node accepts it only from a
    /// gateway, which knows what a bucket is, or from an administrator.
    SetDocument {
        path: DfsPath,
        kind: DocumentKind,
        text: Option<String>,
    },
    /// Changes the ceilings of a directory, or what nodes keep up to date in it. Only for administrators.
    Administer { path: DfsPath, step: Box<AdminStep> },
}

impl From<ObjectOp> for Op {
    fn from(op: ObjectOp) -> Op {
        Op::Object(Box::new(op))
    }
}

impl Op {
    /// Returns this operation with its field `posix` set.
    ///
    /// # Panics
    /// If it has no such field. To drop the options would drop their conditions.
    pub fn posix(mut self, options: PosixOptions) -> Op {
        let field = match &mut self {
            Op::Write(write) => &mut write.posix,
            Op::Mkdir { posix, .. }
            | Op::Reserve { posix, .. }
            | Op::Remove { posix, .. }
            | Op::Rename { posix, .. }
            | Op::SetAttrs { posix, .. }
            | Op::Check { posix, .. }
            | Op::Link { posix, .. } => posix,
            _ => panic!("no system call has this operation"),
        };
        *field = Some(Box::new(options));
        self
    }

    /// Returns the field `posix`, if the operation has it.
    pub fn posix_options(&self) -> Option<&PosixOptions> {
        match self {
            Op::Write(write) => write.posix.as_deref(),
            Op::Mkdir { posix, .. }
            | Op::Reserve { posix, .. }
            | Op::Remove { posix, .. }
            | Op::Rename { posix, .. }
            | Op::SetAttrs { posix, .. }
            | Op::Check { posix, .. }
            | Op::Link { posix, .. } => posix.as_deref(),
            _ => None,
        }
    }

    /// Returns whether the operation is valid with [`PosixOptions`].
    pub fn has_posix_form(&self) -> bool {
        match self {
            Op::Mkdir { parents, .. } => !parents,
            Op::Rename { replace, .. } => !matches!(replace, Replacement::Object { .. }),
            Op::Write(_) | Op::Reserve { .. } | Op::Remove { .. } | Op::Link { .. } => true,
            _ => matches!(self, Op::SetAttrs { .. } | Op::Check { .. }),
        }
    }
}

/// A name in a directory that is identified by its inode, and so survives renames above it. A shard
/// that does not own the directory redirects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRef {
    pub dir: Inode,
    pub name: Name,
}

/// Identifies an upload. The directory is the one that [`Op::Reserve`] returned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadRef {
    pub entry: EntryRef,
    pub id: UploadId,
}

/// The file that a [`Write`] changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Path(DfsPath),
    Entry(EntryRef),
}

/// The one operation that changes a file's content.
///
/// A new file has mode 0644 (a link: 0777) and belongs to the caller. A new version keeps the
/// attributes of its predecessor, but gets the current time as its modification time and loses the
/// set-id bits. `attrs` is applied after that; to another user's file, only its modification time
/// and extended attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    pub target: Target,
    /// `Any` and `Is` are valid only if every edit is an append.
    pub precondition: Precondition,
    pub attrs: AttrChanges,
    pub body: Body,
    /// If the file already has this content, only apply `attrs` and make no new version.
    pub skip_if_equal: bool,
    /// See [`Op`].
    pub posix: Option<Box<PosixOptions>>,
}

/// The new content of a [`Write`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// A regular file with exactly this content.
    Replace {
        data: Data,
        /// See [`FileInfo::hash`](dfs_core::types::FileInfo::hash).
        hash: Option<ChunkHash>,
        /// The S3 ETag, for the copy of an object. It is the writer's claim; the shard does not
        /// verify it.
        checksum: Option<S3Checksum>,
    },
    /// The current content of a regular file, or none if it is absent, changed by each edit in
    /// turn.
    Edit(#[serde(deserialize_with = "codec::at_most::<_, _, BATCH_ITEMS_MAX>")] Vec<Edit>),
    Special(Special),
    /// The same bytes in other chunks, for `dfs policy apply`. The new version keeps all attributes
    /// and erases the one that `Precondition::Matches` names.
    Rewrite {
        data: Data,
        /// The compression with which the writer knows all chunks to be written.
        compression: Compression,
    },
}

impl Body {
    /// Returns all data that the body writes.
    pub fn data(&self) -> impl Iterator<Item = &Data> {
        let (whole, edits) = match self {
            Body::Replace { data, .. } | Body::Rewrite { data, .. } => (Some(data), &[][..]),
            Body::Edit(edits) => (None, &edits[..]),
            Body::Special(_) => (None, &[][..]),
        };
        let edited = edits.iter().filter_map(|edit| match edit {
            Edit::Write { data, .. } | Edit::Append(data) => Some(data),
            Edit::Truncate(_) => None,
        });
        whole.into_iter().chain(edited)
    }
}

/// A change to part of a file. An edit may cut a chunk only at a multiple of 4 KiB in it: the writer must
/// read the bytes up to there and include them in its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// Overwrites from `offset` on. A gap after the end of the file becomes a hole.
    Write {
        offset: u64,
        data: Data,
    },
    Append(Data),
    /// Cuts the file to this size, or extends it with a hole.
    Truncate(u64),
}

/// One step of the multipart upload `upload` of the object at `path`. Only the user who created the
/// upload may continue it. It is invisible until it is completed, and expires when it is idle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MultipartOp {
    pub path: DfsPath,
    pub upload: UploadId,
    pub step: MultipartStep,
}

/// What a [`MultipartOp`] does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MultipartStep {
    /// Starts the upload, and creates missing ancestors as implicit directories.
    Create {
        /// The depth of the bucket, which must exist.
        bucket_depth: u16,
        /// Kept for the caller, who may pass them to `Complete`.
        xattrs: Xattrs,
    },
    /// Starts an ordinary upload for the content of a part, as [`Op::Reserve`] does.
    ReservePart { reservation: UploadId },
    /// Adds a part, or replaces the one with this number.
    PutPart {
        /// 1 to `PARTS_MAX`.
        number: u16,
        data: Data,
        digests: PartDigests,
    },
    /// Writes the object from some of the parts, and drops the others with the upload.
    /// Any lock but the default needs a tree with Object Lock.
    Complete(Completion, NewLock),
    /// Drops the upload with its parts. An administrator may abort the upload of any user.
    Abort,
}

/// The object that a multipart upload becomes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Completion {
    /// The number and MD5 of at least one part, in ascending order.
    #[serde(deserialize_with = "codec::at_most::<_, _, PARTS_MAX>")]
    pub parts: Vec<(u16, [u8; 16])>,
    /// The MD5 of the parts' MD5s, for the S3 ETag.
    pub md5: [u8; 16],
    pub precondition: Precondition,
    /// All extended attributes of the object.
    pub xattrs: Xattrs,
    /// `None`: the object is private.
    pub acl: Option<NewPublicAcl>,
}

/// What an [`Op::Remove`] may remove. "File" includes everything that is not a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Removal {
    File,
    FileOrEmptyDir,
    EmptyDir,
    /// A file, or a directory with everything below it.
    Tree,
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ChunkRange;

    #[test]
    fn every_operation_with_data_reports_its_chunks() {
        let range = |number| ChunkRange::entire(ChunkHash([number; 32]), 9);
        let data = |number| Data {
            staged: None,
            extents: vec![Extent::Hole(1), Extent::Chunk(range(number))],
        };
        let entry = EntryRef {
            dir: Inode::ROOT,
            name: Name::parse("f").unwrap(),
        };
        let write = |body| {
            Op::Write(Box::new(Write {
                target: Target::Entry(entry.clone()),
                precondition: Precondition::Absent,
                attrs: AttrChanges::default(),
                body,
                skip_if_equal: false,
                posix: None,
            }))
        };
        let ops = [
            write(Body::Replace {
                data: data(0),
                hash: None,
                checksum: None,
            })
            .posix(PosixOptions::default()),
            write(Body::Edit(vec![
                Edit::Append(data(1)),
                Edit::Truncate(0),
                Edit::Write {
                    offset: 0,
                    data: data(2),
                },
            ])),
            Op::Stage {
                upload: UploadRef {
                    entry,
                    id: UploadId([1; 16]),
                },
                offset: 0,
                extents: data(3).extents,
            },
        ];
        let named: Vec<ChunkRange> = ops.iter().flat_map(Op::chunks).copied().collect();
        assert_eq!(named, [0, 1, 2, 3].map(range));
    }
}
