//! The `Meta` component.

use crate::chunk::component::Chunks;
use crate::cluster::component::Cluster;
use crate::meta::lock_waiters::LockWaiters;
use crate::meta::turns::Turns;
use crate::replica::manager::Replicas;
use crate::txn::coordinator::Coordinator;
use dfs_core::types::{DfsPath, GroupId, SnapshotId};
use dfs_env::Env;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Watch requests of all ordinary users on this node: four times what one may have. Administrators
/// have as many for themselves. The memory budget for requests does not cover them.
const WATCHES_MAX: usize = 40_000;

/// Serves the namespace requests of clients.
pub(crate) struct Meta {
    pub(super) env: Env,
    pub(super) replicas: Arc<Replicas>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) chunks: Arc<Chunks>,
    pub(super) coordinator: Arc<Coordinator>,
    /// The directory whose subdirectories are the buckets.
    pub(super) buckets: DfsPath,
    pub(super) lock_waiters: LockWaiters,
    pub(super) turns: Turns,
    /// The shards in which searches have found records of snapshots, by their ids. Only hints.
    pub(super) snapshot_records: Mutex<BTreeMap<(SnapshotId, u64), GroupId>>,
    /// Those of the shards that this node leads, as `BucketWorker` has last found them.
    pub(crate) cold_dirs: Mutex<Vec<dfs_proto::ColdDir>>,
    pub(super) user_watches: Semaphore,
    pub(super) admin_watches: Semaphore,
}

impl Meta {
    pub(crate) fn new(
        env: Env,
        replicas: Arc<Replicas>,
        cluster: Arc<Cluster>,
        chunks: Arc<Chunks>,
        coordinator: Arc<Coordinator>,
        buckets: DfsPath,
    ) -> Arc<Meta> {
        Arc::new(Meta {
            env,
            replicas,
            cluster,
            chunks,
            coordinator,
            buckets,
            lock_waiters: LockWaiters::default(),
            turns: Turns::default(),
            snapshot_records: Mutex::default(),
            cold_dirs: Mutex::default(),
            user_watches: Semaphore::new(WATCHES_MAX),
            admin_watches: Semaphore::new(WATCHES_MAX),
        })
    }
}
