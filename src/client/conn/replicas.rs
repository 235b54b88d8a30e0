//! Pure: the client's cache of the replicas to which it sends follower and bounded reads.

use dfs_core::types::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a list is used, and so for how long at most a replica that failed a read is left out.
const LIST_TTL: Duration = Duration::from_secs(5);

/// The nodes with a replica, for each shard that was read recently.
#[derive(Debug, Default)]
pub(crate) struct ReplicaLists {
    /// Each list with the time at which it expires.
    shards: BTreeMap<GroupId, (Vec<NodeId>, Duration)>,
}

impl ReplicaLists {
    /// Returns true if the caller should fetch a shard's list. Other callers use the old one
    /// meanwhile.
    pub(crate) fn begin_refresh(&mut self, shard: GroupId, now: Duration) -> bool {
        if (self.shards.get(&shard)).is_some_and(|(_, expires)| now < *expires) {
            return false;
        }
        (self.shards).retain(|other, (_, expires)| *other == shard || now < *expires + LIST_TTL);
        self.shards.entry(shard).or_default().1 = now + LIST_TTL;
        true
    }

    pub(crate) fn set(&mut self, shard: GroupId, nodes: Vec<NodeId>) {
        self.shards.entry(shard).or_default().0 = nodes;
    }

    pub(crate) fn get(&self, shard: GroupId) -> &[NodeId] {
        self.shards.get(&shard).map_or(&[], |(nodes, _)| nodes)
    }

    /// Leaves a node out until the next refresh.
    pub(crate) fn remove(&mut self, shard: GroupId, node: NodeId) {
        if let Some((nodes, _)) = self.shards.get_mut(&shard) {
            nodes.retain(|other| *other != node);
        }
    }
}
