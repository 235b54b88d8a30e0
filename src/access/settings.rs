//! Pure: the one record of everything that is set on a directory for the tree below it.

use crate::bucket::cached_documents;
use crate::documents::Documents;
use dfs_core::types::{Policy, Quota, Uid};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The settings that one directory has itself. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirSettings {
    /// The storage policy, with versioning and the default retention.
    pub policy: Policy,
    /// The user who may erase all history below this `policy.versioning`; `None`: the directory's owner.
    pub custodian: Option<Uid>,
    pub quota: Quota,
    pub ceilings: Ceilings,
    /// `None`: it is no bucket, or has no documents.
    pub documents: Option<Arc<Documents>>,
}

/// An administrator's limits on what users may choose below a directory. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ceilings {
    /// The longest trash time.
    pub trash_ms_max: Option<u64>,
    /// The longest retention.
    pub retention_ms_max: Option<u64>,
    pub forbids_compliance: bool,
    pub forbids_public_access: bool,
    pub forbids_snapshots: bool,
}

impl Ceilings {
    /// Returns the stricter of each pair of limits.
    pub fn and(self, other: Ceilings) -> Ceilings {
        let min = |a: Option<u64>, b| a.into_iter().chain(b).min();
        Ceilings {
            trash_ms_max: min(self.trash_ms_max, other.trash_ms_max),
            retention_ms_max: min(self.retention_ms_max, other.retention_ms_max),
            forbids_compliance: self.forbids_compliance || other.forbids_compliance,
            forbids_public_access: self.forbids_public_access || other.forbids_public_access,
            forbids_snapshots: self.forbids_snapshots || other.forbids_snapshots,
        }
    }
}

/// The start of encoded [`DirSettings`], up to the digest of the documents. Every read decodes this for
/// each directory on its path, and so does not copy the documents.
#[derive(Deserialize)]
pub struct SettingsStart {
    policy: Policy,
    custodian: Option<Uid>,
    quota: Quota,
    ceilings: Ceilings,
    digest: Option<[u8; 32]>,
}

impl SettingsStart {
    /// Returns what a decision needs of the settings; `None`: the documents are not cached.
    pub fn complete(self) -> Option<DirSettings> {
        let documents = match &self.digest {
            Some(digest) => Some(cached_documents(digest)?),
            None => None,
        };
        Some(DirSettings {
            policy: self.policy,
            custodian: self.custodian,
            quota: self.quota,
            ceilings: self.ceilings,
            documents,
        })
    }
}
