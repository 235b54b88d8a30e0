//! The `Status` component.

use crate::auth::component::Auth;
use crate::chunk::component::Chunks;
use crate::cluster::component::Cluster;
use crate::cluster::reported::SentReplicas;
use crate::local::Local;
use crate::repair::component::{Repair, UnreadableChunks};
use crate::replica::activity::Visits;
use crate::replica::manager::Replicas;
use crate::status::metrics::Metrics;
use crate::status::top::samplers::Samplers;
use crate::status::vitals::Vitals;
use crate::status::vitals::snapshots::SnapshotVitals;
use crate::storage::Storage;
use crate::txn::coordinator::Coordinator;
use dfs_core::types::{GroupId, LogIndex, ReplicaId};
use dfs_env::Env;
use dfs_env::worker::Runner;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Reports this node's state to the root leader, and the cluster's state to operators.
pub(crate) struct Status {
    pub(super) env: Env,
    pub(super) local: Arc<Local>,
    pub(super) storage: Arc<Storage>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) chunks: Arc<Chunks>,
    pub(super) auth: Arc<Auth>,
    pub(super) coordinator: Arc<Coordinator>,
    pub(super) repair: Arc<Repair>,
    /// Start time, on the monotonic clock.
    pub(super) started: Duration,
    /// Cached statistics of the shards that this node leads.
    pub(super) shard_stats: Mutex<BTreeMap<GroupId, CachedShardStats>>,
    /// Uninitialized replicas: assigned to this node but never created here, and since when.
    pub(super) uninitialized: Mutex<BTreeMap<GroupId, BTreeMap<ReplicaId, Duration>>>,
    /// Locked while a heartbeat is in flight.
    pub(super) heartbeats: tokio::sync::Mutex<HeartbeatState>,
    pub(super) vitals: Mutex<Vitals>,
    /// The shards that this node leads and that are too large, but cannot be split.
    pub(super) unsplittable: Mutex<Vec<dfs_proto::HealthCheck>>,
    /// The problems of the buckets in the shards that this node leads.
    pub(super) bucket_checks: Mutex<Vec<dfs_proto::HealthCheck>>,
    pub(super) weak_policies: Mutex<Option<dfs_proto::WeakPolicies>>,
    /// For each shard that this node leads and that has snapshots, schedules or recorded copies.
    pub(super) snapshots: Mutex<BTreeMap<GroupId, SnapshotVitals>>,
    /// The chunks whose files were looked up last, and those files.
    pub(super) lost_files: Mutex<(Arc<UnreadableChunks>, dfs_proto::LostFiles)>,
    pub(super) metrics: Metrics,
    pub(super) samplers: Samplers,
    pub(super) runner: Runner,
    /// The monitor's latest evaluation, and the monotonic time at which it expires.
    pub(super) latest_health: Mutex<Option<(Duration, Arc<dfs_proto::ClusterStatus>)>>,
    /// The events that the monitor has logged but could not store yet.
    pub(super) pending_events: Mutex<Vec<dfs_proto::ClusterEvent>>,
}

impl Status {
    #[expect(clippy::too_many_arguments, reason = "it reports on all of them")]
    pub(crate) fn new(
        local: Arc<Local>,
        storage: Arc<Storage>,
        replicas: Arc<Replicas>,
        cluster: Arc<Cluster>,
        chunks: Arc<Chunks>,
        auth: Arc<Auth>,
        coordinator: Arc<Coordinator>,
        repair: Arc<Repair>,
    ) -> Arc<Status> {
        Arc::new(Status {
            env: local.env.clone(),
            started: local.env.clock.now(),
            local,
            storage,
            replicas,
            cluster,
            chunks,
            auth,
            coordinator,
            repair,
            shard_stats: Mutex::default(),
            uninitialized: Mutex::default(),
            heartbeats: tokio::sync::Mutex::default(),
            vitals: Mutex::default(),
            unsplittable: Mutex::default(),
            bucket_checks: Mutex::default(),
            weak_policies: Mutex::default(),
            snapshots: Mutex::default(),
            lost_files: Mutex::default(),
            metrics: Metrics::default(),
            samplers: Samplers::default(),
            runner: Runner::default(),
            latest_health: Mutex::default(),
            pending_events: Mutex::default(),
        })
    }

    /// Returns the counters of client requests.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Returns the running samples of `dfs top`.
    pub(crate) fn samplers(&self) -> &Samplers {
        &self.samplers
    }

    /// Returns the runner whose workers appear in the metrics.
    pub(crate) fn runner(&self) -> &Runner {
        &self.runner
    }

    /// Returns the entry count that this node last reported for a shard.
    pub(crate) fn reported_entry_count(&self, shard: GroupId) -> Option<u64> {
        self.shard_stats.lock().get(&shard).map(|one| one.entries)
    }
}

/// What the next heartbeat continues from.
#[derive(Default)]
pub(super) struct HeartbeatState {
    pub visits: Visits,
    pub sent: SentReplicas,
    /// The root leader has confirmed that it has the list in `sent`.
    pub is_recorded: bool,
}

/// Statistics of a shard at an applied index, cached so that an unchanged shard is not read again.
#[derive(Clone, Copy, Debug)]
pub(super) struct CachedShardStats {
    pub at: LogIndex,
    pub deletions: u64,
    pub entries: u64,
    pub bytes: u64,
}
