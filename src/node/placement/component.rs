//! The `Placement` component and its settings.

use crate::cluster::component::Cluster;
use crate::local::Local;
use crate::replica::manager::Replicas;
use crate::status::component::Status;
use crate::storage::Storage;
use crate::txn::coordinator::Coordinator;
use dfs_core::config::cluster::Setting;
use dfs_core::types::{GroupId, NodeId, ReplicaId};
use dfs_env::Env;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Moves replicas, leaders and shard boundaries, and maintains the ring as root leader.
pub(crate) struct Placement {
    pub(super) env: Env,
    pub(super) local: Arc<Local>,
    pub(super) storage: Arc<Storage>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) coordinator: Arc<Coordinator>,
    pub(super) status: Arc<Status>,
    /// The node's own thresholds; see [`Placement::split_thresholds`].
    split_thresholds: SplitThresholds,
    /// Progress of the learners of groups led by this node: the log position, and when it last
    /// advanced.
    pub(super) learners: Mutex<BTreeMap<(GroupId, ReplicaId), (u64, Duration)>>,
    /// Nodes that could not take a replica of a group led by this node, and until when other nodes
    /// are preferred.
    pub(super) excluded_nodes: Mutex<BTreeMap<(GroupId, NodeId), Duration>>,
    /// Relocation requests for groups led by this node: the target nodes, and when the request was
    /// last repeated.
    pub(super) relocations: Mutex<BTreeMap<GroupId, (BTreeSet<NodeId>, Duration)>>,
}

impl Placement {
    pub(crate) fn new(
        local: Arc<Local>,
        storage: Arc<Storage>,
        replicas: Arc<Replicas>,
        cluster: Arc<Cluster>,
        coordinator: Arc<Coordinator>,
        status: Arc<Status>,
        split_thresholds: SplitThresholds,
    ) -> Arc<Placement> {
        Arc::new(Placement {
            env: local.env.clone(),
            local,
            storage,
            replicas,
            cluster,
            coordinator,
            status,
            split_thresholds,
            learners: Mutex::default(),
            excluded_nodes: Mutex::default(),
            relocations: Mutex::default(),
        })
    }

    /// Returns the thresholds for automatically splitting the shards that this node leads.
    pub(super) fn split_thresholds(&self) -> SplitThresholds {
        let view = self.cluster.view();
        let own = self.split_thresholds;
        let set = |setting| view.settings.get(setting);
        SplitThresholds {
            entries: set(Setting::SplitEntries).unwrap_or(own.entries),
            rate: set(Setting::SplitRate).unwrap_or(own.rate),
            merge_entries: set(Setting::MergeEntries).unwrap_or(own.merge_entries),
            ..own
        }
    }
}

/// Thresholds for automatic splits and merges. An `entries` or `rate` of 0 disables that kind of
/// split.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SplitThresholds {
    /// The shortest time between two splits of a shard by size.
    pub pause: Duration,
    pub entries: u64,
    /// Operations per second.
    pub rate: u64,
    /// An idle shard with at most this many entries is merged into its parent; 0 disables merges.
    pub merge_entries: u64,
    /// How long a shard must be idle before it is merged.
    pub merge_after: Duration,
}
