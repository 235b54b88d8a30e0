//! What the checks and scenarios read from the nodes that are serving.

use crate::harness::cluster::{NodeHost, ProcessState, SimCluster};
use dfs_core::error::Result;
use dfs_core::types::GroupId;
use dfs_node::testing::{ReplicaState, ReplicaSummary, StaleWriteResults};
use dfs_shard::schema::records::ParentLink;

impl SimCluster {
    /// Returns `SimNode::replicas` if the node is serving.
    pub fn replicas(&self, number: usize) -> Option<ReplicaSummary> {
        match &*self.nodes[number].state.lock() {
            ProcessState::Serving(node) => Some(node.replicas()),
            _ => None,
        }
    }

    /// Returns `SimNode::states` if the node is serving.
    pub fn states(&self, number: usize) -> Option<Result<Vec<(GroupId, u64, u64)>>> {
        match &*self.nodes[number].state.lock() {
            ProcessState::Serving(node) => Some(node.states()),
            _ => None,
        }
    }

    /// Returns `SimNode::diverged_groups` of all nodes that are serving.
    pub fn diverged_groups(&self) -> Vec<GroupId> {
        let of = |node: &NodeHost| match &*node.state.lock() {
            ProcessState::Serving(node) => node.diverged_groups(),
            _ => Vec::new(),
        };
        self.nodes.iter().flat_map(of).collect()
    }

    /// Returns `SimNode::parent_links` of all nodes that are serving.
    pub fn parent_links(&self) -> Result<Vec<(GroupId, ParentLink)>> {
        let mut links = Vec::new();
        for node in &self.nodes {
            if let ProcessState::Serving(node) = &*node.state.lock() {
                links.extend(node.parent_links()?);
            }
        }
        Ok(links)
    }

    /// Returns `SimNode::snapshot_records` of all nodes that are serving.
    pub fn snapshot_records(&self) -> Result<Vec<(GroupId, Vec<u8>)>> {
        let mut records = Vec::new();
        for node in &self.nodes {
            if let ProcessState::Serving(node) = &*node.state.lock() {
                records.extend(node.snapshot_records()?);
            }
        }
        Ok(records)
    }

    /// Returns `SimNode::replica_states` of all nodes that are in use and serving.
    pub fn replica_statuses(&self) -> Vec<ReplicaState> {
        let used = self.nodes.iter().filter(|node| node.in_use);
        let of = |node: &NodeHost| match &*node.state.lock() {
            ProcessState::Serving(node) => node.replica_states(),
            _ => Vec::new(),
        };
        used.flat_map(of).collect()
    }

    /// Calls `SimNode::send_stale_epoch_writes` if the node is serving.
    pub fn send_closed_epoch_chunks(&self, number: usize, results: &StaleWriteResults) {
        let node_host = &self.nodes[number];
        if let ProcessState::Serving(node) = &*node_host.state.lock() {
            let host = node_host.host.id;
            self.world
                .run_on_host(host, || node.send_stale_epoch_writes(results));
        }
    }

    /// Returns why a node is not ready; `None` if it is.
    pub fn why_not_ready(&self, number: usize) -> Option<String> {
        let ProcessState::Serving(node) = &*self.nodes[number].state.lock() else {
            return Some("it is not serving".into());
        };
        let mut why = None;
        self.world
            .run_on_host(self.host_of(number), || why = node.ensure_ready().err());
        why.map(|error| error.message)
    }

    /// Returns whether a node believes that it leads the shard of `/`.
    pub fn is_leader(&self, number: usize) -> bool {
        match &*self.nodes[number].state.lock() {
            ProcessState::Serving(node) => node.leads_first_shard(),
            _ => false,
        }
    }

    /// Returns whether all groups have their three or five voters, according to this node.
    pub fn is_fully_replicated(&self, number: usize) -> bool {
        match &*self.nodes[number].state.lock() {
            ProcessState::Serving(node) => {
                let wanted = if self.nodes_in_use().len() >= 5 { 5 } else { 3 };
                node.voters().iter().all(|voters| *voters == wanted)
            }
            _ => false,
        }
    }
}
