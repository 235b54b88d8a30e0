//! The set of components that make up a node. Only `boot` and `rpc` use it; every other module
//! receives just the components that it needs.

use crate::auth::component::Auth;
use crate::chunk::component::Chunks;
use crate::cluster::component::Cluster;
use crate::local::Local;
use crate::meta::component::Meta;
use crate::placement::component::Placement;
use crate::recovery::component::Recovery;
use crate::repair::component::Repair;
use crate::replica::manager::Replicas;
use crate::status::component::Status;
use crate::storage::Storage;
use crate::txn::coordinator::Coordinator;
use dfs_env::Env;
use std::sync::Arc;

/// The components of one node, lowest first.
pub(crate) struct Node {
    pub env: Env,
    pub local: Arc<Local>,
    pub storage: Arc<Storage>,
    pub replicas: Arc<Replicas>,
    pub cluster: Arc<Cluster>,
    pub chunks: Arc<Chunks>,
    pub auth: Arc<Auth>,
    pub coordinator: Arc<Coordinator>,
    pub repair: Arc<Repair>,
    pub status: Arc<Status>,
    pub placement: Arc<Placement>,
    pub meta: Arc<Meta>,
    pub recovery: Arc<Recovery>,
}
