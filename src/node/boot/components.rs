//! Connects the components of a node to each other.

use crate::auth::component::Auth;
use crate::boot::config::NodeConfig;
use crate::chunk::component::Chunks;
use crate::cluster::component::Cluster;
use crate::local::Local;
use crate::meta::component::Meta;
use crate::node::Node;
use crate::placement::component::Placement;
use crate::recovery::component::Recovery;
use crate::repair::component::Repair;
use crate::replica::manager::Replicas;
use crate::status::component::Status;
use crate::storage::Storage;
use crate::txn::coordinator::Coordinator;
use std::sync::Arc;

impl Node {
    /// Builds the remaining components on top of those that are already running.
    pub(super) fn new(
        local: Arc<Local>,
        storage: Arc<Storage>,
        replicas: Arc<Replicas>,
        cluster: Arc<Cluster>,
        config: NodeConfig,
    ) -> Node {
        let env = local.env.clone();
        let chunks = Chunks::new(local.clone(), storage.clone(), cluster.clone());
        let auth = Auth::new(
            local.clone(),
            replicas.clone(),
            cluster.clone(),
            config.identity,
        );
        let coordinator = Coordinator::new(
            env.clone(),
            replicas.clone(),
            cluster.clone(),
            chunks.clone(),
            config.limits,
        );
        let repair = Repair::new(
            local.clone(),
            storage.clone(),
            replicas.clone(),
            cluster.clone(),
            chunks.clone(),
        );
        let status = Status::new(
            local.clone(),
            storage.clone(),
            replicas.clone(),
            cluster.clone(),
            chunks.clone(),
            auth.clone(),
            coordinator.clone(),
            repair.clone(),
        );
        let placement = Placement::new(
            local.clone(),
            storage.clone(),
            replicas.clone(),
            cluster.clone(),
            coordinator.clone(),
            status.clone(),
            config.split_thresholds,
        );
        let meta = Meta::new(
            env.clone(),
            replicas.clone(),
            cluster.clone(),
            chunks.clone(),
            coordinator.clone(),
            config.buckets,
        );
        let recovery = Recovery::new(
            local.clone(),
            storage.clone(),
            replicas.clone(),
            cluster.clone(),
            coordinator.clone(),
        );
        Node {
            env,
            local,
            storage,
            replicas,
            cluster,
            chunks,
            auth,
            coordinator,
            repair,
            status,
            placement,
            meta,
            recovery,
        }
    }
}
