//! Versioning and Object Lock: the setting of a directory, and the fields of a file version.
//! `docs/design/metadata/versioning.md` has the rules.

use crate::limits::RETENTION_MS_MAX;
use crate::values::etag::ETag;
use crate::values::extensions::Extension;
use crate::values::ids::{FileVersion, ShardTime};
use crate::values::time::Timestamp;
use serde::{Deserialize, Serialize};

/// The state of a versioned tree. In each, old versions do not expire, and a removal adds a delete
/// marker. A tree never becomes unversioned again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Versioning {
    /// A write replaces the version that has the id `null`.
    Suspended,
    /// A write erases no version.
    Enabled,
    /// Permanently enabled, with Object Lock and the retention that each new version gets.
    Locked(Option<DefaultRetention>),
}

impl Versioning {
    /// Returns the state in a directory, from its own setting and the state in its parent. The
    /// stricter one applies, and the directory's own if neither is.
    pub fn inherited(own: Option<Versioning>, parent: Option<Versioning>) -> Option<Versioning> {
        use Versioning::{Enabled, Locked, Suspended};
        let keeps_own = match (own, parent) {
            (_, None) | (Some(_), Some(Suspended)) => true,
            (Some(Locked(_)), Some(Enabled | Locked(None))) => true,
            (Some(Locked(Some(own))), Some(Locked(Some(parent)))) => {
                own.covers(parent) || !parent.covers(own)
            }
            _ => false,
        };
        if keeps_own { own } else { parent }
    }

    /// Returns whether versions can have retentions and legal holds.
    pub fn has_object_lock(self) -> bool {
        matches!(self, Versioning::Locked(_))
    }

    /// Returns the retention that each new version gets.
    pub fn default_retention(self) -> Option<DefaultRetention> {
        match self {
            Versioning::Locked(default) => default,
            Versioning::Suspended | Versioning::Enabled => None,
        }
    }
}

/// The retention of the versions that are written without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultRetention {
    pub mode: RetentionMode,
    /// Counted from the write; 1 to `RETENTION_MS_MAX`.
    pub duration_ms: u64,
    /// S3 shows the duration in years instead of days, because it was set so.
    pub in_years: bool,
}

impl DefaultRetention {
    /// Returns whether neither of two defaults is at least as strict in both mode and duration.
    pub fn conflicts_with(self, other: DefaultRetention) -> bool {
        !self.covers(other) && !other.covers(self)
    }

    fn covers(self, other: DefaultRetention) -> bool {
        self.mode >= other.mode && self.duration_ms >= other.duration_ms
    }

    /// Returns whether the duration is in range.
    pub fn is_valid(self) -> bool {
        (1..=RETENTION_MS_MAX).contains(&self.duration_ms)
    }
}

/// Who can end a retention early. The stricter mode is the greater one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RetentionMode {
    /// The owner of the tree and administrators, with an explicit bypass.
    Governance,
    /// No user, not even an administrator.
    Compliance,
}

impl RetentionMode {
    /// Returns the name of the mode in lower case.
    pub fn name(self) -> &'static str {
        match self {
            RetentionMode::Governance => "governance",
            RetentionMode::Compliance => "compliance",
        }
    }
}

/// The period in which a version cannot be erased. The version keeps this field afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub mode: RetentionMode,
    /// The date that users see.
    pub until: Timestamp,
    /// The shard time at which its duration has elapsed.
    pub elapses: ShardTime,
}

impl Extension for Retention {
    const TAG: u16 = 8;
}

impl Retention {
    /// Returns whether it still protects its version. It must have ended by both clocks, so a wall
    /// clock that jumps ahead cannot shorten it.
    pub fn is_active(self, wall: Timestamp, time: ShardTime) -> bool {
        wall < self.until || time < self.elapses
    }
}

/// Marks a version that cannot be erased until the mark is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LegalHold;

impl Extension for LegalHold {
    const TAG: u16 = 9;
}

/// Describes all versions of a name that was changed in a versioned tree. It is stored in the latest
/// version. A response also adds it to the older ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionHistory {
    /// The version with the id `null`; `None`: there is none.
    pub null: Option<FileVersion>,
    /// False only if no version has an active retention or a legal hold.
    pub may_be_locked: bool,
}

impl Extension for VersionHistory {
    const TAG: u16 = 7;
}

/// The id that a version had in the cluster from whose backup it was restored. S3 shows it instead of
/// the version's ETag. It has the number with which the version was restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredId(pub ETag);

impl Extension for RestoredId {
    const TAG: u16 = 16;
}

/// Selects one version or delete marker of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum VersionId {
    /// The last one that was written while versioning was not enabled.
    Null,
    /// The one that [has this id](crate::types::FileInfo::has_id), even if it is `Null` too.
    ETag(ETag),
    /// The one with this number.
    Number(FileVersion),
}
