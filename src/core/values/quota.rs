//! Pure: quotas, the usage that counts against them, and the rule by which they reject a change.

use crate::values::extensions::Extension;
use crate::values::ids::{Inode, Uid};
use serde::{Deserialize, Serialize};
use std::ops::{Add, AddAssign, Neg, Sub};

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
    /// figure is accepted, however far that is above its limit.
    pub fn excess(&self, holder: QuotaHolder, before: Usage, change: Usage) -> Option<QuotaExcess> {
        QuotaUnit::ALL.into_iter().find_map(|unit| {
            let limit = self.limit(unit)?;
            let is_exceeded = change.of(unit) > 0 && (before + change).of(unit) > limit.into();
            is_exceeded.then(|| QuotaExcess {
                holder,
                unit,
                limit,
                used: before.shown(unit),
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
    /// Sizes of the current versions of regular files. Three sparse files can exceed 64 bits.
    pub bytes: i128,
    /// Entries of all kinds.
    pub entries: i64,
}

impl Usage {
    pub const ZERO: Usage = Usage {
        bytes: 0,
        entries: 0,
    };

    /// Returns the usage of one entry with this many bytes.
    pub fn of_entry(bytes: u64) -> Usage {
        Usage {
            bytes: bytes.into(),
            entries: 1,
        }
    }

    /// Returns whether a change raises either figure.
    pub fn raises(self) -> bool {
        self.bytes > 0 || self.entries > 0
    }

    /// Returns a figure as users are shown it: saturated.
    pub fn shown(self, unit: QuotaUnit) -> u64 {
        u64::try_from(self.of(unit).max(0)).unwrap_or(u64::MAX)
    }

    /// Returns the higher of each figure.
    pub fn at_least(self, other: Usage) -> Usage {
        Usage {
            bytes: self.bytes.max(other.bytes),
            entries: self.entries.max(other.entries),
        }
    }

    /// Returns the lower of each figure.
    pub fn at_most(self, other: Usage) -> Usage {
        Usage {
            bytes: self.bytes.min(other.bytes),
            entries: self.entries.min(other.entries),
        }
    }

    fn of(self, unit: QuotaUnit) -> i128 {
        match unit {
            QuotaUnit::Bytes => self.bytes,
            QuotaUnit::Entries => self.entries.into(),
        }
    }
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        Usage {
            bytes: self.bytes.wrapping_add(other.bytes),
            entries: self.entries.wrapping_add(other.entries),
        }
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
        Usage {
            bytes: self.bytes.wrapping_sub(other.bytes),
            entries: self.entries.wrapping_sub(other.entries),
        }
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
}
