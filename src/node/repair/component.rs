//! The `Repair` component, and the state of its scrub and garbage collection tasks.

use crate::chunk::component::Chunks;
use crate::cluster::component::Cluster;
use crate::local::Local;
use crate::repair::progress::BackfillProgress;
use crate::replica::manager::Replicas;
use crate::storage::Storage;
use dfs_core::types::{ChunkHash, Epoch};
use dfs_env::Env;
use dfs_proto::RepairInfo;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Restores missing and corrupt data on this node, and deletes what it no longer needs.
pub(crate) struct Repair {
    pub(super) env: Env,
    pub(super) local: Arc<Local>,
    pub(super) storage: Arc<Storage>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) chunks: Arc<Chunks>,
    /// Progress of the backfill task.
    pub(super) backfill: BackfillProgress,
    /// Corrupt copies that no other node could replace, with the time of their next check.
    pub(super) suspect_chunks: Mutex<BTreeMap<ChunkHash, Duration>>,
    pub(super) scrub: Scrub,
    /// State of chunk garbage collection.
    pub(super) gc: GcState,
}

impl Repair {
    pub(crate) fn new(
        local: Arc<Local>,
        storage: Arc<Storage>,
        replicas: Arc<Replicas>,
        cluster: Arc<Cluster>,
        chunks: Arc<Chunks>,
    ) -> Arc<Repair> {
        Arc::new(Repair {
            env: local.env.clone(),
            local,
            storage,
            replicas,
            cluster,
            chunks,
            backfill: BackfillProgress::default(),
            suspect_chunks: Mutex::default(),
            scrub: Scrub::default(),
            gc: GcState::new(),
        })
    }

    /// Returns the backfill progress, for display to operators.
    pub(crate) fn backfill_info(&self) -> RepairInfo {
        let (now, disks) = (self.env.clock.now(), self.storage.chunk_store().changes());
        self.backfill.info(self.local.id, now, disks)
    }

    /// Returns the newest epoch under which this node had all its chunks, except lost ones.
    pub(crate) fn clean_epoch(&self) -> Epoch {
        let disks = self.storage.chunk_store().changes();
        self.backfill.current(disks).clean_epoch
    }
}

/// The node's garbage collection state.
pub(super) struct GcState {
    /// The hash at which the next cycle starts, so that an interrupted cycle resumes. Locked for
    /// the duration of a cycle.
    pub cursor: tokio::sync::Mutex<ChunkHash>,
    /// Due times, in order, of the cycles that follow `dfs gc --now`.
    pub follow_ups: Mutex<Vec<Duration>>,
}

impl GcState {
    fn new() -> GcState {
        GcState {
            cursor: tokio::sync::Mutex::new(ChunkHash([0; 32])),
            follow_ups: Mutex::default(),
        }
    }

    /// Returns whether a follow-up cycle is due, and removes it from the schedule.
    pub fn take_due(&self, now: Duration) -> bool {
        let mut follow_ups = self.follow_ups.lock();
        let before = follow_ups.len();
        follow_ups.retain(|due| *due > now);
        follow_ups.len() < before
    }
}

/// Progress of the current or last scrub.
#[derive(Clone, Copy, Default)]
pub(super) struct ScrubProgress {
    pub verified: u64,
    pub corrupt: u64,
    pub running: bool,
    pub requested: bool,
}

/// The scrubber's state on one node.
#[derive(Default)]
pub(super) struct Scrub {
    pub progress: Mutex<ScrubProgress>,
    pub wake: Notify,
}
