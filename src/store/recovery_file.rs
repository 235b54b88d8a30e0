//! What a node has promised in recoveries from a lost quorum. `node` reads it before any replica
//! starts, and writes it before it acts on it.
//!
//! `DIR/recovery` is a state file whose body is an encoded [`RecoveryRecord`]. It exists only on
//! nodes that have survived a recovery, or have had a replica that differed from the others.

use crate::state_file::{BodyBytes, Contents, StateFile};
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ClusterIncarnation, GroupId, NodeId, ReplicaId};
use dfs_env::Disk;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const FILE: StateFile<RecoveryRecord> = StateFile {
    name: "recovery",
    description: "the recovery file",
    magic: b"dfs-rcvr",
    // Far more than all nodes and groups take.
    body_bytes: BodyBytes::AtMost(16 << 20),
    encode: |record| codec::encode(record),
    decode: |body| codec::decode(body).ok(),
};

/// The nodes that recoveries have excluded for good.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ban {
    /// The cluster's incarnation after the latest of those recoveries.
    pub incarnation: ClusterIncarnation,
    pub lost: BTreeSet<NodeId>,
}

impl Ban {
    /// Extends this ban by another one.
    pub fn merge(&mut self, other: &Ban) {
        self.incarnation = self.incarnation.max(other.incarnation);
        self.lost.extend(&other.lost);
    }
}

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRecord {
    pub ban: Ban,
    /// The replicas that must never run again under these ids.
    pub set_aside: BTreeMap<GroupId, ReplicaId>,
    /// The latest replica of each group that differed from a majority. It never runs again either.
    pub diverged: BTreeMap<GroupId, ReplicaId>,
}

/// Saves the record. Durable on return.
///
/// # Errors
/// Any I/O error.
pub async fn save(disk: &dyn Disk, dir: &Path, record: &RecoveryRecord) -> Result<()> {
    FILE.write(disk, dir, record).await
}

/// Loads the record; the default if there is no file.
///
/// # Errors
/// `corrupt` or an I/O error: without the record, the node might form a quorum with lost nodes.
pub async fn load(disk: &dyn Disk, dir: &Path) -> Result<RecoveryRecord> {
    match FILE.read(disk, dir).await? {
        Contents::Intact(record) => Ok(record),
        Contents::Missing => Ok(RecoveryRecord::default()),
        Contents::Unreadable(error) => Err(error),
        Contents::Corrupt => Err(Error::corrupt("the recovery file is corrupt")
            .at(FILE.path(dir).display())
            .hint("make sure that the lost nodes are off, then delete the file")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_corruption_of_the_file_is_detected() {
        FILE.assert_detects_corruption(RecoveryRecord {
            ban: Ban {
                incarnation: ClusterIncarnation(1),
                lost: [NodeId(2), NodeId(3)].into(),
            },
            set_aside: [(GroupId::FIRST, ReplicaId(4))].into(),
            diverged: [(GroupId::ROOT, ReplicaId(5))].into(),
        });
    }
}
