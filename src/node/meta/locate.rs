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
                let nodes = addresses_of(&self.cluster.view(), leader);
                (route, nodes)
            }
        };
        ClientResponse::Hello(self.cluster.hello(caller, routes, nodes))
    }

    /// Returns the current acting set of each chunk.
    pub(crate) fn locate_chunks_for_write(&self, hashes: &[ChunkHash]) -> ClientResponse {
        let view = self.cluster.view();
        let owners: Vec<Vec<NodeId>> = hashes.iter().map(|hash| view.acting_set(hash)).collect();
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
