//! What a mount needs to ask besides the ordinary reads: where an entry has gone, and how much the
//! cluster holds.

use crate::client::Fs;
use crate::rpc::call::Destination;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, FileId, Policy, ReadLevel, Redundancy};
use dfs_proto::call::client as call;
use dfs_proto::space::Detail;
use dfs_proto::{Located, UsableSpace};

/// The space of a cluster in bytes of file content, before compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// What its disks would hold if they were empty.
    pub total_bytes: u64,
    /// What they can still take.
    pub available_bytes: u64,
}

impl Fs<'_> {
    /// Finds a file or directory that had the path `last_known`. Follows its renames and those of
    /// its ancestors, also across shards, for as long as the changelog has them.
    ///
    /// # Errors
    /// `unavailable` if a shard on the way does not respond.
    pub async fn locate(self, id: FileId, last_known: &DfsPath) -> Result<Located> {
        let path = last_known.clone();
        let located = self
            .rpc
            .call(Destination::Any, call::Locate { id, path })
            .await;
        located.map_err(|error| error.at(last_known))
    }

    /// Returns the usable space with the redundancy that new files in `dir` get, as `dfs df` shows it.
    /// Any user may ask.
    ///
    /// # Errors
    /// As [`Admin::status`](crate::Admin::status) and [`Fs::policies`].
    pub async fn capacity(self, dir: &DfsPath) -> Result<Capacity> {
        let report = self.client.admin().space(Detail::Capacity).await?;
        let UsableSpace(in_use) = report.usable_by_redundancy;
        let mut redundancy = Redundancy::DEFAULT;
        // The default is always in use, so a single entry needs no lookup.
        if in_use.len() != 1 {
            let policies = self.policies(dir, ReadLevel::Stale).await?;
            let policy = Policy::inherited(policies.into_iter().map(|(_, own)| own));
            redundancy = policy.settings().redundancy;
        }
        if let Some(usable) = in_use.get(&redundancy).copied().or(report.usable) {
            return Ok(Capacity {
                total_bytes: usable.total,
                available_bytes: usable.available,
            });
        }
        // A mount cannot report an unknown size, so estimate it from the nodes that have reported.
        let status = self.client.admin().status().await?;
        let mut nodes: Vec<_> = status.nodes.iter().filter_map(|node| node.usage).collect();
        nodes.retain(|node| node.disk_total > 0);
        Ok(Capacity {
            total_bytes: usable_bytes(
                nodes.iter().map(|node| node.disk_total).collect(),
                redundancy,
            ),
            available_bytes: usable_bytes(
                nodes.iter().map(|node| node.disk_available).collect(),
                redundancy,
            ),
        })
    }
}

/// Returns how much content fits in the space of these nodes. No node holds two replicas or
/// fragments of a chunk, so those that the largest nodes do not take must fit in the others.
fn usable_bytes(mut nodes: Vec<u64>, redundancy: Redundancy) -> u64 {
    nodes.sort_unstable_by(|one, other| other.cmp(one));
    let copies = redundancy.width().min(nodes.len());
    let without_largest = |count: usize| {
        let others = nodes[count..].iter().copied().fold(0, u64::saturating_add);
        others / (copies - count) as u64
    };
    let per_fragment = (0..copies).map(without_largest).min().unwrap_or(0);
    per_fragment.saturating_mul(redundancy.needed() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_node_adds_no_more_than_one_copy() {
        for (nodes, usable) in [
            (&[][..], 0),
            (&[90], 90),
            (&[90, 30], 30),
            (&[90, 30, 60], 30),
            (&[30, 30, 30, 30], 40),
            (&[30, 900, 30, 30], 45),
        ] {
            assert_eq!(
                usable_bytes(nodes.to_vec(), Redundancy::DEFAULT),
                usable,
                "{nodes:?}"
            );
        }
        assert_eq!(usable_bytes(vec![90, 30, 60], "2+1".parse().unwrap()), 60);
    }
}
