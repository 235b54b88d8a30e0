//! The configuration from which a node is assembled.

use crate::auth::identity::Identity;
use crate::local::{Description, Local, OnExit};
use crate::placement::component::SplitThresholds;
use crate::work_limits::WorkLimits;
use dfs_core::types::{ClusterId, DfsPath, NodeId};
use dfs_env::Env;
use dfs_proto::NodeAddress;
use dfs_raft::GroupOptions;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The identity and configuration of a node.
pub(crate) struct NodeConfig {
    pub id: NodeId,
    pub cluster: ClusterId,
    /// The advertised HOST:PORT.
    pub address: String,
    /// The address comes from a route, not from the settings.
    pub detects_address: bool,
    pub description: Description,
    pub zone: String,
    pub rack: String,
    pub weight: u32,
    pub max_failures: u32,
    pub data: PathBuf,
    pub identity: Identity,
    /// Peer addresses for a node that has no cluster view yet.
    pub nodes: Vec<NodeAddress>,
    /// Peer addresses configured by the operator; may be empty.
    pub join_addresses: Vec<String>,
    /// A node that is unresponsive for this long is considered offline.
    pub offline_after: Duration,
    /// Whether local leaders serve reads under a lease. Overrides the value in `raft`.
    pub lease_reads: bool,
    pub limits: WorkLimits,
    /// The limits of the Raft replicas. Operators cannot change them.
    pub raft: GroupOptions,
    /// Thresholds for automatically splitting the shards that this node leads.
    pub split_thresholds: SplitThresholds,
    /// The directory whose subdirectories are the buckets.
    pub buckets: DfsPath,
    /// Called when the node must stop.
    pub on_exit: OnExit,
}

impl NodeConfig {
    /// Returns the part that the components share.
    pub fn local(&self, env: &Env) -> Local {
        Local {
            env: env.clone(),
            id: self.id,
            cluster: self.cluster,
            address: self.address.clone(),
            detects_address: self.detects_address,
            description: self.description.clone(),
            zone: self.zone.clone(),
            rack: self.rack.clone(),
            weight: self.weight,
            max_failures: self.max_failures,
            data: self.data.clone(),
            on_exit: self.on_exit.clone(),
            heartbeat_now: Arc::default(),
        }
    }

    /// Returns the options with which local replicas start.
    pub fn group_options(&self) -> GroupOptions {
        GroupOptions {
            lease_reads: self.lease_reads,
            ..self.raft
        }
    }
}
