//! The `Coordinator` component, and the registry of the transactions that it is coordinating.

use crate::chunk::component::Chunks;
use crate::cluster::component::Cluster;
use crate::replica::group::Group;
use crate::replica::manager::Replicas;
use crate::txn::barrier_table::BarrierTable;
use crate::txn::drain::Drains;
use crate::work_limits::WorkLimits;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, TxnId};
use dfs_env::Env;
use dfs_shard::schema::steps::TxnStep;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Completed transactions are forgotten in the background at this interval, so that many share one
/// log entry. It is shorter than the delay after which recovery would resend their decisions.
pub(super) const FORGET_INTERVAL: Duration = Duration::from_millis(100);

/// Coordinates and takes part in operations that span shards, for the shards that this node leads.
pub(crate) struct Coordinator {
    pub(super) env: Env,
    pub(super) replicas: Arc<Replicas>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) chunks: Arc<Chunks>,
    pub(crate) limits: WorkLimits,
    /// Cross-shard transactions that this node is coordinating.
    pub(super) coordinating: ActiveTxns,
    /// Transactions of shards led by this node that are in doubt, waiting for another shard.
    pub(super) in_doubt: InDoubtCounts,
    /// Notified when a shard is split off one that this node leads: other operations wait until the
    /// split is reconciled.
    pub(super) split_notify: Notify,
    /// The paths at which this node delays writes, as a leader.
    pub(super) barrier_table: Mutex<BarrierTable>,
    /// Where this node rejects new transactions, as a leader.
    pub(super) drains: Drains,
    /// Purged shards that stay for snapshots, each with the time of the next attempt to destroy it.
    pub(super) kept_shards: Mutex<BTreeMap<GroupId, Duration>>,
}

impl Coordinator {
    pub(crate) fn new(
        env: Env,
        replicas: Arc<Replicas>,
        cluster: Arc<Cluster>,
        chunks: Arc<Chunks>,
        limits: WorkLimits,
    ) -> Arc<Coordinator> {
        Arc::new(Coordinator {
            env,
            replicas,
            cluster,
            chunks,
            limits,
            coordinating: ActiveTxns::default(),
            in_doubt: Mutex::default(),
            split_notify: Notify::new(),
            barrier_table: Mutex::default(),
            drains: Drains::default(),
            kept_shards: Mutex::default(),
        })
    }

    /// Returns whether a shard that this node leads has waited for another one for seconds.
    pub(super) fn has_stalled_txn(&self, shard: GroupId) -> bool {
        self.in_doubt
            .lock()
            .get(&shard)
            .is_some_and(|waits| !waits.is_empty())
    }
}

/// Transactions that this node is coordinating right now. Recovery must not abort them.
#[derive(Clone, Default)]
pub struct ActiveTxns(Arc<Mutex<BTreeSet<TxnId>>>);

/// Keeps a transaction registered as active until it is dropped.
pub(crate) struct ActiveTxnGuard(ActiveTxns, TxnId);

impl ActiveTxns {
    pub(crate) fn register(&self, txn: TxnId) -> ActiveTxnGuard {
        self.0.lock().insert(txn);
        ActiveTxnGuard(self.clone(), txn)
    }

    pub(crate) fn contains(&self, txn: TxnId) -> bool {
        self.0.lock().contains(&txn)
    }
}

impl Drop for ActiveTxnGuard {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

/// Counts of in-doubt transactions, by the locally led shard that waits and then by the shard that
/// it waits for.
pub type InDoubtCounts = Mutex<BTreeMap<GroupId, BTreeMap<GroupId, usize>>>;

/// Deletes a transaction's record once the other shard knows the decision.
pub(super) async fn forget_txn(shard: &Group, txn: TxnId) -> Result<()> {
    let forgotten = shard.proposer.propose_step(None, TxnStep::Forget(txn), 0);
    Ok(forgotten.await?.map(drop).map_err(|why| why.reason)?)
}
