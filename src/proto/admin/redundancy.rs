//! The figures that `dfs status`, `dfs df` and `dfs ring locate` report for each redundancy.

use dfs_core::types::{ChunkHash, DfsPath, Extension, NodeId, Redundancy};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The disk space that replicas or fragments use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedundancyUsage {
    /// Number of replicas or fragments.
    pub fragments: u64,
    /// Their size after compression.
    pub disk_bytes: u64,
    /// What they would use in addition without compression.
    pub saved_bytes: u64,
}

/// In a heartbeat: what the node stores. In a `SpaceCount`: the sum over all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredChunks(pub BTreeMap<Redundancy, RedundancyUsage>);

impl StoredChunks {
    /// Describes a store that has only uncompressed replicas of the default redundancy.
    pub fn only_default(fragments: u64, disk_bytes: u64) -> StoredChunks {
        let usage = RedundancyUsage {
            fragments,
            disk_bytes,
            saved_bytes: 0,
        };
        StoredChunks([(Redundancy::DEFAULT, usage)].into())
    }

    /// Returns the usage of one redundancy.
    pub fn get(&self, redundancy: Redundancy) -> RedundancyUsage {
        self.0.get(&redundancy).copied().unwrap_or_default()
    }

    /// Adds the figures of another node.
    pub fn merge(&mut self, other: &StoredChunks) {
        for (redundancy, usage) in &other.0 {
            let sum = self.0.entry(*redundancy).or_default();
            sum.fragments = sum.fragments.saturating_add(usage.fragments);
            sum.disk_bytes = sum.disk_bytes.saturating_add(usage.disk_bytes);
            sum.saved_bytes = sum.saved_bytes.saturating_add(usage.saved_bytes);
        }
    }

    /// Returns the bytes that compression saves in all redundancies.
    pub fn saved_bytes(&self) -> u64 {
        let saved = self.0.values().map(|usage| usage.saved_bytes);
        saved.fold(0, u64::saturating_add)
    }
}

/// In a `ClusterStatus` or a `SpaceReport`: for each redundancy in use, a lower bound of the further
/// node failures that its completely written chunks survive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToleratedFailures(pub BTreeMap<Redundancy, u32>);

/// In a heartbeat: some directories, in the shards that the node leads, whose redundancy survives
/// fewer failures than the cluster. Absent unless the node acknowledges chunks for more than the
/// default number of failures, and has searched those shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WeakPolicies(pub Vec<(DfsPath, Redundancy)>);

impl Extension for WeakPolicies {
    const TAG: u16 = 164;
}

/// In an administrator's `ClusterStatus`: how far the cluster is from the tolerance that it is set to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToleranceStatus {
    /// The node failures that metadata and new content survive now, unless a policy is weaker.
    pub of_new_content: u32,
    /// The policies and the stored chunks that survive fewer than the cluster is set to, each with
    /// its remedy. These are among the status's notes.
    pub weaker: Vec<String>,
}

impl Extension for ToleranceStatus {
    const TAG: u16 = 165;
}

/// One chunk of a file, and where its replicas or fragments are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkLocation {
    pub hash: ChunkHash,
    pub len: u32,
    pub redundancy: Redundancy,
    /// One entry for each fragment of an erasure code, or for each owner of a replica.
    pub fragments: Vec<FragmentLocation>,
}

/// Where one fragment belongs, and where it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FragmentLocation {
    /// Data fragments come before parity. Every replica is fragment 0.
    pub index: u8,
    /// Its node in the acting set; `None`: no node is spare for it.
    pub owner: Option<NodeId>,
    /// The nodes that have the fragment and have responded.
    pub holders: Vec<NodeId>,
}

impl ChunkLocation {
    /// Returns the acting set.
    pub fn owners(&self) -> Vec<NodeId> {
        self.fragments.iter().filter_map(|it| it.owner).collect()
    }

    /// Returns the owners that have their replica or fragment.
    pub fn present(&self) -> Vec<NodeId> {
        let present = |it: &FragmentLocation| it.owner.filter(|node| it.holders.contains(node));
        self.fragments.iter().filter_map(present).collect()
    }

    /// Returns whether the holders have enough distinct fragments to read the chunk.
    pub fn is_readable(&self) -> bool {
        let held = self.fragments.iter().filter(|it| !it.holders.is_empty());
        BTreeSet::from_iter(held.map(|it| it.index)).len() >= self.redundancy.needed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::codec;

    const CODE: Redundancy = Redundancy { data: 4, parity: 2 };

    #[test]
    fn golden_bytes_of_a_usage_and_a_location() {
        let stored = StoredChunks::only_default(5, 6);
        assert_eq!(codec::encode(&stored)[1..], [1, 0, 0, 5, 6, 0]);
        let location = ChunkLocation {
            hash: ChunkHash([0; 32]),
            len: 9,
            redundancy: CODE,
            fragments: vec![FragmentLocation {
                index: 3,
                owner: Some(NodeId(7)),
                holders: vec![NodeId(8)],
            }],
        };
        assert_eq!(codec::encode(&location)[33..], [9, 4, 2, 1, 3, 1, 7, 1, 8]);
    }
}
