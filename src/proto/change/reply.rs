//! The result of each operation of a request. Shards store these in their session slots.

use crate::change::lease::{LeaseOp, LeaseTarget, LockToken};
use crate::change::op::Op;
use crate::change::snapshot::SnapshotAttrs;
use dfs_core::error::{Error, Reason};
use dfs_core::types::{
    Attrs, ClusterIncarnation, Compression, DfsPath, ETag, FileId, FileVersion, Generation, Gid,
    GroupId, Inode, Redundancy, Revision, Timestamp, Uid,
};
use serde::{Deserialize, Serialize};

/// The result of one operation.
pub type OpResult = Result<OpOutput, Rejection>;

/// The output of a successful operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpOutput {
    /// The file that was created, changed or removed, at its resulting version. For a directory,
    /// only `id` is set; for an operation on an upload or a free name, nothing is.
    pub etag: ETag,
    pub effect: Effect,
}

impl OpOutput {
    /// The output of an operation that found nothing to change.
    pub const UNCHANGED: OpOutput = OpOutput {
        etag: ETag {
            id: FileId(0),
            version: FileVersion(0),
            incarnation: ClusterIncarnation(0),
        },
        effect: Effect::Unchanged,
    };
}

/// What a successful operation did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Nothing visible had to change.
    Unchanged,
    Changed,
    /// The result of a write, with the file's size and number of chunks after it.
    Written {
        size: u64,
        chunks: u64,
        /// False if the file already had this content.
        new_version: bool,
    },
    Reserved {
        /// The directory of the upload.
        dir: Inode,
        /// Where that directory was at the time.
        origin: Origin,
        /// The size in which to cut the content.
        chunk_bytes: u64,
        /// How to store the chunks.
        redundancy: Redundancy,
        /// See [`Settings::coded_bytes_min`](dfs_core::types::Settings::coded_bytes_min).
        coded_bytes_min: u32,
        compression: Compression,
    },
    Removed {
        /// How long the entry can be undeleted, in milliseconds. [`Effect::KEPT_FOREVER`]: it has a
        /// delete marker.
        trash_ms: u64,
    },
    /// The caller holds a lease; see [`LeaseOp::token`].
    Leased {
        fence: u64,
        target: LeaseTarget,
        /// The shard that has the lease now.
        shard: GroupId,
    },
    /// The entry after a mkdir, link, write or change of attributes with `PosixOptions`.
    /// For a removal or a rename: the file that has lost its name, if it has other names.
    Attrs(PosixAttrs),
    /// The time of a removal, or of a rename within one shard, with `PosixOptions`. It is the new
    /// mtime and ctime of the directories.
    ChangedAt(Timestamp),
    /// The snapshot that was created or removed.
    Snapshot(SnapshotAttrs),
    /// `Written`, for an object in a versioned tree.
    WrittenVersion {
        size: u64,
        chunks: u64,
        /// The version has the id `null`.
        is_null: bool,
    },
    /// An operation on an object has added a delete marker, or erased a version or a marker. The
    /// output has its [stable id](dfs_core::types::FileInfo::stable_id).
    RemovedVersion {
        is_marker: bool,
        is_null: bool,
    },
}

impl Effect {
    /// The time in the trash that is reported for a file behind a delete marker.
    pub const KEPT_FOREVER: u64 = u64::MAX;
}

/// The attributes that a change can affect. The ctime of a new entry is also its time of creation,
/// and the new mtime and ctime of its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PosixAttrs {
    pub ctime: Timestamp,
    pub mtime: Timestamp,
    pub uid: Uid,
    pub gid: Gid,
    pub mode: u16,
    /// In bytes; 0 for a directory.
    pub size: u64,
    /// The default for a directory, and if the ETag is withheld.
    pub generation: Generation,
}

impl PosixAttrs {
    /// Returns those of an entry.
    pub fn new(attrs: &Attrs, size: u64, generation: Generation) -> PosixAttrs {
        PosixAttrs {
            ctime: attrs.ctime,
            mtime: attrs.mtime,
            uid: attrs.uid,
            gid: attrs.gid,
            mode: attrs.mode,
            size,
            generation,
        }
    }
}

impl LeaseOp {
    /// Returns the token of the lease that the caller holds after this output, if any.
    pub fn token(&self, output: &OpOutput) -> Option<LockToken> {
        let Effect::Leased { fence, target, .. } = output.effect else {
            return None;
        };
        let id = match self {
            LeaseOp::Acquire { id, .. } | LeaseOp::SetRange { id, .. } => *id,
            LeaseOp::Renew { token, .. } => token.id,
            LeaseOp::Release(_)
            | LeaseOp::Shrink { .. }
            | LeaseOp::ForceRelease { .. }
            | LeaseOp::Check(_) => return None,
        };
        Some(LockToken {
            path: self.path().clone(),
            target,
            id,
            fence,
        })
    }
}

/// A state of a shard. A record that the shard had then is now in that shard, or in one that was
/// split off it later, directly or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub shard: GroupId,
    pub revision: Revision,
}

/// Why an operation changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    pub reason: Reason,
    /// The reason concerns the target of a rename, not its source.
    pub at_target: bool,
}

impl Rejection {
    /// Returns the error to show for this rejection of `op`. `fallback` is the path for an
    /// operation that has none.
    pub fn to_error(self, op: &Op, fallback: Option<&DfsPath>) -> Error {
        let target = op.facts().target_path().filter(|_| self.at_target);
        let path = target.or(op.path()).or(fallback);
        path.map_or_else(|| self.reason.into(), |path| self.reason.at(path))
    }
}

impl From<Reason> for Rejection {
    fn from(reason: Reason) -> Rejection {
        Rejection {
            reason,
            at_target: false,
        }
    }
}

/// Returns whether an operation was rejected for this reason.
pub fn is_rejected(result: &OpResult, reason: Reason) -> bool {
    matches!(result, Err(rejection) if rejection.reason == reason)
}

/// Returns whether an operation is left for a later part of its request.
pub fn is_deferred(result: &OpResult) -> bool {
    is_rejected(result, Reason::Deferred)
}

/// Shows the deferred operations of a stored reply as redirected. To a client, both are operations
/// that are still to be sent.
pub fn redirect_deferred(results: &mut [OpResult]) {
    for result in results.iter_mut().filter(|result| is_deferred(result)) {
        *result = Err(Reason::WrongShard.into());
    }
}

/// Returns whether no operation of a request was executed because another shard owns one of its
/// paths.
pub fn was_redirected(results: &[OpResult]) -> bool {
    let is_redirect = |result| is_rejected(result, Reason::WrongShard);
    let was_skipped = |result| is_redirect(result) || is_rejected(result, Reason::NotExecuted);
    results.iter().any(is_redirect) && results.iter().all(was_skipped)
}
