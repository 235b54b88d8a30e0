//! Tells clients where to send their requests: the routes to shards and the owners of chunks.

use crate::caller::Caller;
use crate::cluster::view::ClusterState;
use crate::meta::component::Meta;
use dfs_core::types::{ChunkHash, GroupId, NodeId};
use dfs_proto::{ClientResponse, NodeAddress};

impl Meta {
    /// Returns this node's identity and the routes to all shards, or to one shard only. The short
    /// form matters after a node failure, when very many clients look for one leader among very
    /// many shards.
    pub(crate) fn hello_response(&self, caller: &Caller, about: Option<GroupId>) -> ClientResponse {
        let (routes, nodes) = match about {
            None => (self.cluster.routes(), self.cluster.advertised_nodes()),
            Some(shard) => {
                let route: Vec<_> = self.cluster.route_to(shard).into_iter().collect();
                let leader = route.iter().flat_map(|route| &route.leader);
                let lost = route.iter().flat_map(|route| &route.no_quorum);
                let voters = lost.flat_map(|lost| lost.down.iter().chain(&lost.survivors));
                let nodes = addresses_of(&self.cluster.view(), leader.chain(voters));
                (route, nodes)
            }
        };
        ClientResponse::Hello(self.cluster.hello(caller, routes, nodes))
    }

    /// Returns the nodes with a voter of a shard, except those that are down; none if the shard is
    /// unknown.
    pub(crate) fn locate_replicas(&self, shard: GroupId) -> ClientResponse {
        let local = self.replicas.raft(shard).map(|raft| raft.members().voters);
        let located = || Some(self.cluster.location(shard)?.voters.clone());
        let voters = local.filter(|voters| !voters.is_empty()).or_else(located);
        let down = self.cluster.peers().down();
        let nodes = voters.iter().flatten().map(|(_, node)| node);
        let nodes = nodes.filter(|node| !down.contains(node));
        ClientResponse::Replicas(addresses_of(&self.cluster.view(), nodes))
    }

    /// Returns the current acting set of each chunk, followed by its handoff nodes if all of it is
    /// down. Without the root group, no node is declared offline and replaced in the acting set.
    pub(crate) fn locate_chunks_for_write(&self, hashes: &[ChunkHash]) -> ClientResponse {
        let view = self.cluster.view();
        let down = self.cluster.peers().down();
        let writers = hashes.iter().map(|hash| {
            let mut writers = view.acting_set(hash);
            if writers.iter().all(|node| down.contains(node)) {
                writers.extend(view.handoff_nodes(hash, &writers));
            }
            writers
        });
        let owners: Vec<Vec<NodeId>> = writers.collect();
        let nodes = addresses_of(&view, owners.iter().flatten());
        ClientResponse::Owners { owners, nodes }
    }

    /// Returns the nodes that may have each chunk, including handoff nodes.
    pub(crate) fn locate_chunks_for_read(&self, hashes: &[ChunkHash]) -> ClientResponse {
        let view = self.cluster.view();
        let readers = hashes.iter().map(|hash| {
            let mut readers = view.read_candidates(hash);
            readers.extend(view.handoff_nodes(hash, &readers));
            readers
        });
        let owners: Vec<Vec<NodeId>> = readers.collect();
        let nodes = addresses_of(&view, owners.iter().flatten());
        ClientResponse::Owners { owners, nodes }
    }
}

/// Returns the addresses of these nodes, without duplicates.
pub(super) fn addresses_of<'a>(
    view: &ClusterState,
    nodes: impl Iterator<Item = &'a NodeId>,
) -> Vec<NodeAddress> {
    let distinct: std::collections::BTreeSet<NodeId> = nodes.copied().collect();
    let addresses = distinct.into_iter().filter_map(|node| view.address(node));
    addresses.collect()
}
