//! The `Recovery` component.

use crate::cluster::component::Cluster;
use crate::local::Local;
use crate::replica::manager::Replicas;
use crate::storage::Storage;
use crate::txn::coordinator::Coordinator;
use dfs_core::types::{GroupId, ReplicaId};
use dfs_env::Env;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Drives recoveries from a lost quorum, and takes part in those that other nodes drive.
pub(crate) struct Recovery {
    pub(super) env: Env,
    pub(super) local: Arc<Local>,
    pub(super) storage: Arc<Storage>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) coordinator: Arc<Coordinator>,
    /// Held while this node serves a request of the operator.
    pub(super) driving: tokio::sync::Mutex<()>,
    /// The replicas whose corruption a survey has logged. Surveys repeat ten times a second.
    pub(super) logged_corrupt: Mutex<BTreeSet<(GroupId, ReplicaId)>>,
}

impl Recovery {
    pub(crate) fn new(
        local: Arc<Local>,
        storage: Arc<Storage>,
        replicas: Arc<Replicas>,
        cluster: Arc<Cluster>,
        coordinator: Arc<Coordinator>,
    ) -> Arc<Recovery> {
        Arc::new(Recovery {
            env: local.env.clone(),
            local,
            storage,
            replicas,
            cluster,
            coordinator,
            driving: tokio::sync::Mutex::default(),
            logged_corrupt: Mutex::default(),
        })
    }
}
