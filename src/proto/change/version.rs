//! The changes of single versions, and their locks. Shards store them in their logs: append variants,
//! never reorder. `docs/design/metadata/versioning.md` has the rules.

use bytes::Bytes;
use dfs_access::{CannedAcl, Superseded, User};
use dfs_core::types::{
    DfsPath, ETag, FileId, FileVersion, Precondition, RetentionMode, Timestamp, Uid,
};
use serde::{Deserialize, Serialize};

/// What [`ObjectStep::Version`](crate::ObjectStep::Version) does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionStep {
    /// Erases a version or a delete marker. If it is the latest, its predecessor takes its place.
    /// The effect is `Unchanged` if there is no such version.
    Erase {
        /// Checked against that version.
        precondition: Precondition,
        bypass_governance: bool,
    },
    /// Applies a lifecycle rule. The effect is `Unchanged` unless the version is still in the state
    /// that the rule has matched.
    Expire {
        state: ExpiryState,
        /// Its `FileInfo::attr_changes`, which a change of its tags raises.
        attr_changes: u64,
    },
    /// Sets, extends or, with `None`, removes the retention. Shortening an active one, or changing
    /// its mode, needs the bypass.
    SetRetention {
        retention: Option<NewRetention>,
        bypass_governance: bool,
    },
    SetLegalHold(bool),
    /// Sets or, with `None`, removes one extended attribute, such as that of an object's tags.
    SetXattr {
        name: String,
        value: Option<Bytes>,
    },
    /// Publishes the version or, with `None`, makes it private.
    SetAcl(Option<NewPublicAcl>),
    /// Publishes a copy with the rights of the user who has published its source. Only for administrators.
    CopyAcl(NewPublicAcl, User),
}

/// A version or delete marker of a backup. Only administrators restore one, and only in a versioned tree.
///
/// The precondition of its write is about the latest version of the name, even if that is a marker:
/// `Absent` or `Matches`. The version inherits no attribute, and gets no default retention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredVersion {
    /// Its [`RestoredId`](dfs_core::types::RestoredId). It gets the number in that.
    pub id: ETag,
    /// It has the id `null` too.
    pub is_null: bool,
    /// It is a delete marker, and the body is a list of no edits.
    pub is_marker: bool,
    pub place: VersionPlace,
    /// The file of the version before or after it, if it is of the same one. `None`: it gets a new id.
    pub file: Option<FileId>,
    pub author: Uid,
    /// See [`ChargedTo`](dfs_core::types::ChargedTo).
    pub charged_to: Option<Uid>,
    /// A time in the future counts as the present.
    pub committed: Timestamp,
    /// Its retention may have ended.
    pub lock: NewLock,
    /// Only an administrator may release its legal hold.
    pub is_held_by_admin: bool,
}

/// Where a [`RestoredVersion`] goes among the versions of its name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionPlace {
    /// It becomes the latest. The name must not have used its number, or a higher one.
    Latest,
    /// It becomes the latest, and the only other version is erased.
    Replacement,
    /// It becomes an old version with this record, and is never current meanwhile.
    Old(Superseded),
}

/// A public ACL that a client requests for an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPublicAcl {
    pub acl: CannedAcl,
    /// The number of components of the object's path that name the bucket.
    pub bucket_depth: u16,
}

impl NewPublicAcl {
    /// Returns the ACL for an object of this bucket.
    pub fn new(acl: CannedAcl, bucket: &DfsPath) -> NewPublicAcl {
        // A path has at most `DEPTH_MAX` components.
        let bucket_depth = bucket.depth() as u16;
        NewPublicAcl { acl, bucket_depth }
    }
}

/// The place among the versions of its name in which a lifecycle rule has found a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpiryState {
    /// It is the current version, and is removed as by `ObjectStep::Delete`.
    Current,
    /// It is an old version or marker, and is erased.
    Noncurrent {
        /// A newer version that must still be kept. It proves that this one was not current since.
        newer: FileVersion,
        /// The number of newer noncurrent versions that must exist.
        newer_noncurrent_min: u32,
    },
    /// It is a delete marker without other versions, and is erased.
    LoneMarker,
}

/// A retention that a client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRetention {
    pub mode: RetentionMode,
    pub until: Timestamp,
    /// The time until that date by the client's clock, so that the leader's clock cannot shorten it.
    /// At most `RETENTION_MS_MAX`.
    pub duration_ms: u64,
}

impl NewRetention {
    /// Returns a retention from `now` until a date. A date in the past gives the duration 0.
    pub fn new(mode: RetentionMode, until: Timestamp, now: Timestamp) -> NewRetention {
        let duration_ms = until.wall_time().0.saturating_sub(now.wall_time().0);
        NewRetention {
            mode,
            until,
            duration_ms: duration_ms.max(0).unsigned_abs(),
        }
    }
}

/// The lock with which a version is written. The default asks for nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewLock {
    /// `None`: the tree's default retention.
    pub retention: Option<NewRetention>,
    pub legal_hold: bool,
}
