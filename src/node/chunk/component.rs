//! The `Chunks` component, and the fence that separates the commits of two ring epochs.

use crate::chunk::pins::Pins;
use crate::chunk::repair_queue::RepairQueue;
use crate::chunk::repair_queue::backoff::AssemblyBackoff;
use crate::cluster::component::Cluster;
use crate::local::Local;
use crate::replica::group::Group;
use crate::storage::Storage;
use crate::user_limits::{PARITY_BYTES_MAX, WritePermits};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkId, Epoch, FragmentId, GroupId, NodeId};
use dfs_env::Env;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{RwLock, RwLockReadGuard, Semaphore};

/// Stripes that a node gathers at once. Each takes 1 to 4 MiB, depending on the code.
const STRIPES_MAX: usize = 32;
/// Memory for the stripes of rebuilds. They wait for turns of the disks, so reads do not share it.
const REBUILD_BYTES_MAX: usize = 128 << 20;
/// Batches of 8 MiB that a node reads or sends at once: enough to keep as many disks busy.
const SERVED_BATCHES_MAX: usize = 16;

/// Writes, reads and confirms chunks, on this node and on the others.
pub(crate) struct Chunks {
    pub(super) env: Env,
    pub(super) local: Arc<Local>,
    pub(super) storage: Arc<Storage>,
    pub(super) cluster: Arc<Cluster>,
    /// The local chunks that are in use, and when chunks last arrived.
    pub(super) pins: Arc<Pins>,
    /// The write permits that all administrators share.
    pub(super) admin_permits: WritePermits,
    /// Counts the bytes of parity that encoders may still hold.
    pub(super) parity_memory: Semaphore,
    /// Missing and corrupt copies that were noticed; `Repair` drains it.
    pub(super) repair_queue: RepairQueue,
    /// The chunks that could not be assembled from their corrupt copies.
    pub(super) assembly_backoff: Mutex<AssemblyBackoff>,
    /// Bridges the time until a scan reports a loss.
    pub(super) recent_loss: Mutex<Option<RecentLoss>>,
    /// The nodes that are being probed, each with the time since which it has not responded.
    pub(super) probed: Mutex<BTreeMap<NodeId, Option<Duration>>>,
    /// The nodes that erasure-coded writes do not rely on, each until some time.
    pub(super) failing_until: Mutex<BTreeMap<NodeId, Duration>>,
    /// The nodes that come last in a chain, each until some time.
    pub(super) slow_until: Mutex<BTreeMap<NodeId, Duration>>,
    /// Held by the one write that tries whether bypassing a late relay is faster.
    pub(super) bypass_trial: Semaphore,
    /// The fragments that are being fetched for a confirmation or a handoff.
    pub(super) copying: Mutex<BTreeSet<FragmentId>>,
    /// One permit for each stripe that is being gathered from other nodes.
    pub(super) stripe_permits: Semaphore,
    /// One permit for each byte of the stripes of rebuilds.
    pub(super) rebuild_memory: Semaphore,
    /// One permit for each batch that is served to another node.
    pub(super) batch_permits: Semaphore,
    /// Held while a parity fragment that was reported as wrong is rebuilt.
    pub(super) parity_repair_permit: Semaphore,
    /// Held shared by a request that references chunks, from checking their acting sets until it is
    /// applied. Taken exclusively after the ring has changed.
    pub(super) commit_lock: RwLock<()>,
    /// For each shard that this node has led: the epoch and term of the last fence.
    pub(super) fenced: Mutex<BTreeMap<GroupId, (Epoch, u64)>>,
}

/// The lost chunk that a node has seen last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RecentLoss {
    pub chunk: ChunkId,
    pub len: u32,
    /// Monotonic time at which it is forgotten, because its files may be gone.
    pub until: Duration,
}

impl Chunks {
    pub(crate) fn new(
        local: Arc<Local>,
        storage: Arc<Storage>,
        cluster: Arc<Cluster>,
    ) -> Arc<Chunks> {
        Arc::new(Chunks {
            env: local.env.clone(),
            pins: Pins::new(local.env.clock.clone()),
            local,
            storage,
            cluster,
            admin_permits: WritePermits::default(),
            parity_memory: Semaphore::new(PARITY_BYTES_MAX),
            repair_queue: RepairQueue::default(),
            assembly_backoff: Mutex::default(),
            recent_loss: Mutex::default(),
            probed: Mutex::default(),
            failing_until: Mutex::default(),
            slow_until: Mutex::default(),
            bypass_trial: Semaphore::new(1),
            copying: Mutex::default(),
            stripe_permits: Semaphore::new(STRIPES_MAX),
            rebuild_memory: Semaphore::new(REBUILD_BYTES_MAX),
            batch_permits: Semaphore::new(SERVED_BATCHES_MAX),
            parity_repair_permit: Semaphore::new(1),
            commit_lock: RwLock::default(),
            fenced: Mutex::default(),
        })
    }

    /// Returns the pins, which every deletion of a chunk must respect.
    pub(crate) fn pins(&self) -> &Arc<Pins> {
        &self.pins
    }

    /// Returns the queue of copies that need repair.
    pub(crate) fn repair_queue(&self) -> &RepairQueue {
        &self.repair_queue
    }

    /// Returns the guard that a request holds from checking the acting sets of its chunks until it
    /// is applied: see [`Self::fence_commits`].
    pub(crate) async fn commit_guard(&self) -> RwLockReadGuard<'_, ()> {
        self.commit_lock.read().await
    }

    /// Like [`Self::commit_guard`], but returns `None` instead of waiting for a fence.
    pub(crate) fn try_commit_guard(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.commit_lock.try_read().ok()
    }

    /// Waits until no in-flight commit was validated against the acting sets of an older epoch.
    /// Later commits have their chunks on this epoch's acting sets, and the caller's backfill scan
    /// sees the earlier ones. An older epoch can therefore be closed once all scans are complete,
    /// without leaving chunks where no reader looks.
    pub(crate) async fn fence_commits(&self, shard: &Group, epoch: Epoch) -> Result<()> {
        let term = shard.raft.status().term;
        if self.fenced.lock().get(&shard.id) == Some(&(epoch, term)) {
            return Ok(());
        }
        drop(self.commit_lock.write().await);
        // A commit whose client gave up may be in the log without having been applied.
        if !shard.proposer.is_idle() {
            shard.proposer.barrier().await?;
        }
        if self.cluster.view().newest_epoch() != epoch || shard.raft.status().term != term {
            return Err(Error::new(Code::Busy, "the ring or the leader has changed"));
        }
        self.fenced.lock().insert(shard.id, (epoch, term));
        Ok(())
    }
}
