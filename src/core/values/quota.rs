//! Pure: quotas, the usage that counts against them, and the rule by which they reject a change.

use crate::values::extensions::Extension;
use crate::values::ids::{Inode, Uid};
use serde::{Deserialize, Serialize};
use std::ops::{Add, AddAssign, Neg, Sub};

/// Unfinished uploads that count as no entries. So a file can be replaced when no entry is left, but
/// the rows of uploads are bounded.
const FREE_UPLOADS: i64 = 1_000;

/// Limits on everything below a directory, or on all that a user owns; `None`: unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    pub bytes: Option<u64>,
    pub entries: Option<u64>,
}

/// A field of a user's account, and of a directory in a response.
impl Extension for Quota {
    const TAG: u16 = 90;
}

impl Quota {
    /// Returns whether it has any limit.
    pub fn is_set(&self) -> bool {
        self.bytes.is_some() || self.entries.is_some()
    }

    /// Returns the limit above which `change` would raise a usage. A change that does not raise a
    /// figure is accepted, however far that is above its limit. The figures without uploads must fit too,
    /// because completing an upload does not raise the sum.
    pub fn excess(&self, holder: QuotaHolder, before: Usage, change: Usage) -> Option<QuotaExcess> {
        QuotaUnit::ALL.into_iter().find_map(|unit| {
            let limit = self.limit(unit)?;
            let exceeds =
                |before: Usage, after: Usage| after.of(unit) > before.of(unit).max(limit.into());
            let after = before + change;
            let is_exceeded =
                exceeds(before, after) || exceeds(before.committed(), after.committed());
            is_exceeded.then(|| QuotaExcess {
                holder,
                unit,
                limit,
                used: before.shown(unit),
                unlisted_bytes: saturated(before.version_bytes.wrapping_add(before.upload_bytes)),
            })
        })
    }

    /// Returns one of the two limits.
    pub fn limit(&self, unit: QuotaUnit) -> Option<u64> {
        match unit {
            QuotaUnit::Bytes => self.bytes,
            QuotaUnit::Entries => self.entries,
        }
    }
}

/// New limits. `None` leaves a limit as it is, and `Some(None)` removes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaChange {
    pub bytes: Option<Option<u64>>,
    pub entries: Option<Option<u64>>,
}

impl QuotaChange {
    /// Returns the change that results in exactly `quota`.
    pub fn to(quota: Quota) -> QuotaChange {
        QuotaChange {
            bytes: Some(quota.bytes),
            entries: Some(quota.entries),
        }
    }

    /// Returns the changed quota.
    pub fn apply(self, quota: Quota) -> Quota {
        Quota {
            bytes: self.bytes.unwrap_or(quota.bytes),
            entries: self.entries.unwrap_or(quota.entries),
        }
    }
}

/// What a limit counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaUnit {
    Bytes,
    Entries,
}

impl QuotaUnit {
    pub const ALL: [QuotaUnit; 2] = [QuotaUnit::Bytes, QuotaUnit::Entries];

    /// Returns the word for it in messages and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            QuotaUnit::Bytes => "bytes",
            QuotaUnit::Entries => "entries",
        }
    }
}

/// What counts against a quota, or a change of that. Arithmetic wraps, so that no figure from
/// another node can cause a panic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The current versions of regular files, plus `version_bytes` and `upload_bytes`. Three sparse
    /// files can exceed 64 bits.
    pub bytes: i128,
    /// Names of all kinds, also behind a delete marker, but no implicit directories.
    pub entries: i64,
    /// What the old versions in versioned trees do not share with their successors.
    pub version_bytes: i128,
    /// The content of unfinished uploads.
    pub upload_bytes: i128,
    /// The number of unfinished uploads.
    pub uploads: i64,
    /// The trash and the other old versions, when they were last measured. They reject no change.
    pub history_bytes: i128,
}

/// The bytes of a usage by kind, as users are shown them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UsageParts {
    pub current: u64,
    pub versions: u64,
    pub uploads: u64,
    /// It does not count against the limit.
    pub history: u64,
}

impl Usage {
    pub const ZERO: Usage = Usage {
        bytes: 0,
        entries: 0,
        version_bytes: 0,
        upload_bytes: 0,
        uploads: 0,
        history_bytes: 0,
    };

    /// Returns the usage of one entry with this many bytes.
    pub fn of_entry(bytes: u64) -> Usage {
        Usage {
            bytes: bytes.into(),
            entries: 1,
            ..Usage::ZERO
        }
    }

    /// Returns the usage of this many bytes in old versions.
    pub fn of_versions(bytes: i128) -> Usage {
        Usage {
            bytes,
            version_bytes: bytes,
            ..Usage::ZERO
        }
    }

    /// Returns the usage of this many bytes in uploads.
    pub fn of_staged(bytes: i128) -> Usage {
        Usage {
            bytes,
            upload_bytes: bytes,
            ..Usage::ZERO
        }
    }

    /// Returns whether a change raises any figure that a limit applies to.
    pub fn raises(self) -> bool {
        self.bytes > 0 || self.committed().bytes > 0 || self.entries > 0 || self.uploads > 0
    }

    /// Returns a figure as users are shown it: saturated.
    pub fn shown(self, unit: QuotaUnit) -> u64 {
        saturated(self.of(unit))
    }

    /// Returns the bytes by kind.
    pub fn parts(self) -> UsageParts {
        UsageParts {
            current: saturated(self.committed().bytes.wrapping_sub(self.version_bytes)),
            versions: saturated(self.version_bytes),
            uploads: saturated(self.upload_bytes),
            history: saturated(self.history_bytes),
        }
    }

    /// Returns the higher of each figure.
    pub fn at_least(self, other: Usage) -> Usage {
        self.zip(other, i128::max)
    }

    /// Returns the lower of each figure.
    pub fn at_most(self, other: Usage) -> Usage {
        self.zip(other, i128::min)
    }

    /// Returns the usage without unfinished uploads.
    pub fn committed(self) -> Usage {
        Usage {
            uploads: 0,
            ..self - Usage::of_staged(self.upload_bytes)
        }
    }

    fn of(self, unit: QuotaUnit) -> i128 {
        match unit {
            QuotaUnit::Bytes => self.bytes,
            QuotaUnit::Entries => {
                i128::from(self.entries) + i128::from(self.uploads.max(FREE_UPLOADS) - FREE_UPLOADS)
            }
        }
    }

    fn zip(self, other: Usage, with: impl Fn(i128, i128) -> i128) -> Usage {
        Usage {
            bytes: with(self.bytes, other.bytes),
            entries: with(self.entries.into(), other.entries.into()) as i64,
            version_bytes: with(self.version_bytes, other.version_bytes),
            upload_bytes: with(self.upload_bytes, other.upload_bytes),
            uploads: with(self.uploads.into(), other.uploads.into()) as i64,
            history_bytes: with(self.history_bytes, other.history_bytes),
        }
    }
}

fn saturated(figure: i128) -> u64 {
    u64::try_from(figure.max(0)).unwrap_or(u64::MAX)
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        self.zip(other, i128::wrapping_add)
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Usage) {
        *self = *self + other;
    }
}

impl Sub for Usage {
    type Output = Usage;

    fn sub(self, other: Usage) -> Usage {
        self.zip(other, i128::wrapping_sub)
    }
}

impl Neg for Usage {
    type Output = Usage;

    fn neg(self) -> Usage {
        Usage::ZERO - self
    }
}

/// Identifies a quota in all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuotaId {
    /// The inode that the directory's entry names. It does not change while a shard is below it.
    Dir(Inode),
    User(Uid),
}

/// Whose quota has rejected a change of some path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaHolder {
    /// The ancestor that consists of the first `depth` components.
    Dir {
        depth: u16,
    },
    User(Uid),
}

/// The limit that a change would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaExcess {
    pub holder: QuotaHolder,
    pub unit: QuotaUnit,
    pub limit: u64,
    /// The usage without the change.
    pub used: u64,
    /// The bytes of old versions and unfinished uploads in that usage.
    pub unlisted_bytes: u64,
}
