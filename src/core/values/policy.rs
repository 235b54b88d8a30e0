//! The settings that a directory passes down to everything below it. Each field comes from the
//! nearest ancestor that sets it. The policy of `/` holds the cluster's defaults.

use crate::limits;
use crate::values::redundancy::Redundancy;
use crate::values::versioning::{DefaultRetention, Versioning};
use serde::{Deserialize, Serialize};

/// The fields that one directory sets; `None` inherits. See [`Settings`] for their meanings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub keep_versions: Option<u32>,
    pub keep_for_ms: Option<u64>,
    pub versions_max: Option<u32>,
    pub trash_ms: Option<u64>,
    pub chunk_bytes: Option<u64>,
    pub inline_bytes: Option<u64>,
    pub upload_ttl_ms: Option<u64>,
    pub overwrite: Option<OverwriteRule>,
    /// Only an administrator may change it.
    pub redundancy: Option<Redundancy>,
    /// It belongs to `redundancy`, and is set, inherited and removed with it.
    pub coding: Coding,
    pub compression: Option<Compression>,
    /// It is never unset, and is inherited by [its own rule](Versioning::inherited).
    pub versioning: Option<Versioning>,
    /// Those of all ancestors apply too. They have their own operation; setting a policy keeps them.
    pub ceilings: Ceilings,
}

impl Policy {
    /// Returns this policy with each unset field taken from `parent`.
    pub fn or(self, parent: &Policy) -> Policy {
        Policy {
            keep_versions: self.keep_versions.or(parent.keep_versions),
            keep_for_ms: self.keep_for_ms.or(parent.keep_for_ms),
            versions_max: self.versions_max.or(parent.versions_max),
            trash_ms: self.trash_ms.or(parent.trash_ms),
            chunk_bytes: self.chunk_bytes.or(parent.chunk_bytes),
            inline_bytes: self.inline_bytes.or(parent.inline_bytes),
            upload_ttl_ms: self.upload_ttl_ms.or(parent.upload_ttl_ms),
            overwrite: self.overwrite.or(parent.overwrite),
            redundancy: self.redundancy.or(parent.redundancy),
            coding: self.redundancy.map_or(parent.coding, |_| self.coding),
            compression: self.compression.or(parent.compression),
            versioning: Versioning::inherited(self.versioning, parent.versioning),
            ceilings: self.ceilings.and(parent.ceilings),
        }
    }

    /// Returns whether every field that is set is in range.
    pub fn is_valid(&self) -> bool {
        let settings = self.settings();
        settings.keep_versions.max(settings.versions_max) <= limits::VERSIONS_MAX
            && (limits::CHUNK_BYTES_MIN..=limits::CHUNK_BYTES_MAX).contains(&settings.chunk_bytes)
            && settings.inline_bytes <= limits::INLINE_BYTES_MAX
            && settings.upload_ttl_ms > 0
            && self.redundancy.is_none_or(Redundancy::is_valid)
            && self.coding.is_valid_for(self.redundancy)
            && settings
                .default_retention()
                .is_none_or(DefaultRetention::is_valid)
    }

    /// Returns the storage policy: all fields but the versioning and the ceilings.
    pub fn storage_policy(self) -> Policy {
        Policy {
            versioning: None,
            ceilings: Ceilings::NONE,
            ..self
        }
    }

    /// Returns whether it sets the redundancy or the compression.
    pub fn sets_storage(&self) -> bool {
        self.redundancy.is_some() || self.compression.is_some()
    }

    /// Returns what it demands for cold files, if that differs from new ones.
    pub fn cold(&self) -> Option<ColdPolicy> {
        let code = self.redundancy?;
        Some(ColdPolicy {
            code,
            coded_bytes_min: self.coding.bytes_min.unwrap_or(code.coded_bytes_min()),
            after_ms: self.coding.after_ms?,
        })
    }

    /// Returns the policy in effect below directories with these policies, which start at `/`.
    pub fn inherited(policies: impl IntoIterator<Item = Policy>) -> Policy {
        let inherit = |above: Policy, own: Policy| own.or(&above);
        policies.into_iter().fold(Policy::default(), inherit)
    }

    /// Returns the settings that result if no ancestor sets the remaining fields.
    pub fn settings(&self) -> Settings {
        let trash_ms = self.trash_ms.unwrap_or(limits::GRACE_MS_DEFAULT);
        let cold = self.cold();
        let redundancy = match cold {
            Some(cold) => cold.code.replicated(),
            None => self.redundancy.unwrap_or_default(),
        };
        Settings {
            keep_versions: self.keep_versions.unwrap_or(limits::KEEP_VERSIONS_DEFAULT),
            keep_for_ms: self.keep_for_ms.unwrap_or(limits::KEEP_FOR_MS_DEFAULT),
            versions_max: self.versions_max.unwrap_or(limits::VERSIONS_MAX),
            trash_ms: trash_ms.min(self.ceilings.trash_ms_max.unwrap_or(u64::MAX)),
            chunk_bytes: self.chunk_bytes.unwrap_or(limits::CHUNK_BYTES_DEFAULT),
            inline_bytes: self.inline_bytes.unwrap_or(limits::INLINE_BYTES_DEFAULT),
            upload_ttl_ms: self.upload_ttl_ms.unwrap_or(limits::UPLOAD_TTL_MS_DEFAULT),
            overwrite: self.overwrite.unwrap_or_default(),
            redundancy,
            coded_bytes_min: self.coding.bytes_min.unwrap_or(0),
            cold,
            compression: self.compression.unwrap_or_default(),
            versioning: self.versioning,
        }
    }
}

/// Which content gets the erasure code of a policy. The default is all that can have it, at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coding {
    /// Shorter chunks are replicated. `None`: [`Redundancy::coded_bytes_min`].
    pub bytes_min: Option<u32>,
    /// New content is replicated, and the cluster converts a file that was not modified for this long.
    pub after_ms: Option<u64>,
}

impl Coding {
    /// The default.
    pub const AT_ONCE: Coding = Coding {
        bytes_min: None,
        after_ms: None,
    };

    /// Returns whether a policy that sets this redundancy may have it.
    pub fn is_valid_for(self, redundancy: Option<Redundancy>) -> bool {
        let Some(code) = redundancy.filter(|it| it.is_erasure_coded()) else {
            return self == Coding::AT_ONCE;
        };
        let sizes = code.coded_bytes_min()..=limits::CODED_BYTES_MIN_MAX as u32;
        self.bytes_min.is_none_or(|bytes| sizes.contains(&bytes)) && self.after_ms != Some(0)
    }
}

/// How files are stored once they are *cold*: not modified for `after_ms` milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdPolicy {
    pub code: Redundancy,
    /// Shorter chunks stay replicated.
    pub coded_bytes_min: u32,
    pub after_ms: u64,
}

/// An administrator's limits on what users may choose below a directory. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ceilings {
    /// The longest trash time.
    pub trash_ms_max: Option<u64>,
    /// The longest retention, counted from the request that sets or extends it.
    pub retention_ms_max: Option<u64>,
    pub forbids_compliance: bool,
    pub forbids_public_access: bool,
    /// Administrators still create snapshots, which backups need.
    pub forbids_snapshots: bool,
}

impl Ceilings {
    /// Limits nothing.
    pub const NONE: Ceilings = Ceilings {
        trash_ms_max: None,
        retention_ms_max: None,
        forbids_compliance: false,
        forbids_public_access: false,
        forbids_snapshots: false,
    };

    /// Returns the stricter of each pair of limits.
    pub fn and(self, other: Ceilings) -> Ceilings {
        let min = |a: Option<u64>, b| a.into_iter().chain(b).min();
        Ceilings {
            trash_ms_max: min(self.trash_ms_max, other.trash_ms_max),
            retention_ms_max: min(self.retention_ms_max, other.retention_ms_max),
            ..self.or(other)
        }
    }

    /// Returns these ceilings, with each one that is not set taken from `other`.
    pub fn or(self, other: Ceilings) -> Ceilings {
        Ceilings {
            trash_ms_max: self.trash_ms_max.or(other.trash_ms_max),
            retention_ms_max: self.retention_ms_max.or(other.retention_ms_max),
            forbids_compliance: self.forbids_compliance || other.forbids_compliance,
            forbids_public_access: self.forbids_public_access || other.forbids_public_access,
            forbids_snapshots: self.forbids_snapshots || other.forbids_snapshots,
        }
    }
}

/// The settings in effect in a directory. Times are milliseconds of shard time.
///
/// A superseded version is kept while it is among the newest `keep_versions` or younger than
/// `keep_for_ms`, but only while it is among the newest `versions_max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub keep_versions: u32,
    /// Counted from when the version was superseded.
    pub keep_for_ms: u64,
    pub versions_max: u32,
    /// How long a removed entry can be undeleted. 0: it is purged at once.
    pub trash_ms: u64,
    /// The size in which clients cut new content.
    pub chunk_bytes: u64,
    /// The largest file that is stored in the metadata. 0: none.
    pub inline_bytes: u64,
    /// How long an idle upload keeps its reservation.
    pub upload_ttl_ms: u64,
    pub overwrite: OverwriteRule,
    /// The redundancy of new content. See [`Settings::redundancy_of`] for small chunks.
    pub redundancy: Redundancy,
    /// Shorter chunks are replicated. 0: only those that are too short for the code.
    pub coded_bytes_min: u32,
    /// `None`: files keep the redundancy of new content.
    pub cold: Option<ColdPolicy>,
    pub compression: Compression,
    /// `None`: the tree is not versioned. Nodes do not exchange this field.
    #[serde(skip)]
    pub versioning: Option<Versioning>,
}

impl Settings {
    /// Returns the redundancy of a new chunk of `len` bytes.
    pub fn redundancy_of(&self, len: u32) -> Redundancy {
        self.redundancy.for_chunk_from(self.coded_bytes_min, len)
    }

    /// Returns these settings with the redundancy of cold files.
    pub fn for_cold_files(self) -> Settings {
        Settings {
            redundancy: self.cold.map_or(self.redundancy, |cold| cold.code),
            ..self
        }
    }

    /// Returns whether these settings drop trash or old versions that `other` keeps.
    pub fn keeps_less_than(&self, other: &Settings) -> bool {
        let has_fewer_versions = self.keep_versions < other.keep_versions
            || self.keep_for_ms < other.keep_for_ms
            || self.versions_max < other.versions_max;
        self.trash_ms < other.trash_ms || has_fewer_versions && self.versioning.is_none()
    }

    /// Returns the retention that each new version gets.
    pub fn default_retention(&self) -> Option<DefaultRetention> {
        self.versioning?.default_retention()
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Policy::default().settings()
    }
}

/// Whether a write may replace a version without naming it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OverwriteRule {
    /// [`Precondition::Supersede`](crate::types::Precondition::Supersede) is accepted.
    #[default]
    Supersede,
    /// It is rejected.
    Conditional,
}

/// How nodes compress new chunks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Compression {
    #[default]
    Off,
    Zstd,
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODE: Redundancy = Redundancy { data: 6, parity: 3 };

    fn coded(bytes_min: Option<u32>, after_ms: Option<u64>) -> Policy {
        Policy {
            redundancy: Some(CODE),
            coding: Coding {
                bytes_min,
                after_ms,
            },
            ..Policy::default()
        }
    }

    #[test]
    fn new_files_under_a_cold_policy_are_replicated_with_the_tolerance_of_its_code() {
        let settings = coded(Some(1 << 20), Some(5)).settings();
        let replicas = Redundancy { data: 1, parity: 3 };
        assert_eq!(settings.redundancy_of(16 << 20), replicas);
        let cold = settings.for_cold_files();
        assert_eq!(cold.redundancy_of(1 << 20), CODE);
        assert_eq!(cold.redundancy_of((1 << 20) - 1), replicas);
    }

    #[test]
    fn the_coding_is_inherited_only_with_its_redundancy() {
        let above = coded(Some(1 << 20), Some(5));
        assert_eq!(Policy::default().or(&above), above);
        assert_eq!(coded(None, None).or(&above), coded(None, None));
    }

    #[test]
    fn a_coding_needs_a_code_that_it_fits() {
        assert!(coded(Some(384 << 10), Some(1)).is_valid());
        assert!(!coded(Some((384 << 10) - 1), None).is_valid());
        assert!(!coded(Some((16 << 20) + 1), None).is_valid());
        assert!(!coded(None, Some(0)).is_valid());
        let too_wide = Redundancy {
            data: 15,
            parity: 2,
        };
        for redundancy in [None, Some(Redundancy::DEFAULT), Some(too_wide)] {
            let policy = Policy {
                redundancy,
                ..coded(None, Some(1))
            };
            assert!(!policy.is_valid(), "{redundancy:?}");
        }
    }
}
