//! The `Repair` component, and the state of its garbage collection.

use crate::chunk::component::Chunks;
use crate::cluster::component::Cluster;
use crate::local::Local;
use crate::repair::consistency_state::ConsistencyState;
use crate::repair::progress::BackfillProgress;
use crate::repair::reference_filter::ReferenceFilter;
use crate::repair::scrub_jobs::Scrub;
use crate::repair::shared_pages::SharedPages;
use crate::repair::stall::GcFailures;
use crate::replica::manager::Replicas;
use crate::storage::Storage;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ChunkHash, Epoch, FragmentId};
use dfs_env::worker::{Progress, RunRequests};
use dfs_env::{Env, ScanThrottle};
use dfs_proto::RepairInfo;
use dfs_proto::space::SpaceCount;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The first chunks that a backfill scan has found to be unreadable.
#[derive(Default)]
pub(crate) struct UnreadableChunks {
    /// All nodes have responded, and too few have them.
    pub lost: BTreeSet<FragmentId>,
    /// Offline nodes may have them.
    pub unavailable: BTreeSet<FragmentId>,
}

impl UnreadableChunks {
    /// Returns the chunks whose files are reported: the lost ones, or else the unavailable ones.
    pub(crate) fn reported(&self) -> &BTreeSet<FragmentId> {
        if self.lost.is_empty() {
            &self.unavailable
        } else {
            &self.lost
        }
    }
}

/// Restores missing and corrupt data on this node, and deletes what it no longer needs.
pub(crate) struct Repair {
    pub(super) env: Env,
    pub(super) local: Arc<Local>,
    pub(super) storage: Arc<Storage>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) chunks: Arc<Chunks>,
    pub(super) throttle: ScanThrottle,
    /// Progress of the backfill task.
    pub(super) backfill: BackfillProgress,
    pub(super) shared_pages: SharedPages,
    /// Corrupt copies that no other node could replace, with the time of their next check.
    pub(super) suspect_chunks: Mutex<BTreeMap<FragmentId, Duration>>,
    /// Those of the last complete backfill scan.
    pub(super) unreadable_chunks: Mutex<Arc<UnreadableChunks>>,
    pub(super) scrub: Scrub,
    pub(super) consistency: ConsistencyState,
    /// State of chunk garbage collection.
    pub(super) gc: GcState,
    pub(super) space: SpaceCounts,
    totals: RepairTotals,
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
            throttle: cluster.scan_throttle(),
            local,
            storage,
            replicas,
            cluster,
            chunks,
            backfill: BackfillProgress::default(),
            shared_pages: SharedPages::default(),
            suspect_chunks: Mutex::default(),
            unreadable_chunks: Mutex::default(),
            scrub: Scrub::default(),
            consistency: ConsistencyState::default(),
            gc: GcState::new(),
            space: SpaceCounts::default(),
            totals: RepairTotals::default(),
        })
    }

    /// Returns the counters of scrub and garbage collection.
    pub(crate) fn totals(&self) -> &RepairTotals {
        &self.totals
    }

    /// Returns why garbage collection is stalled, if it is.
    pub(crate) fn gc_stall(&self) -> Option<Error> {
        self.gc.failures.lock().stall.clone()
    }

    /// Returns a number that grows whenever a disk that may hold this node's fragments fails or is
    /// replaced, here or on a handoff node.
    pub(super) fn disk_changes(&self) -> u64 {
        self.storage.chunk_store().changes() + self.backfill.handoff_losses()
    }

    /// Handles another node's report that it has lost a disk.
    pub(crate) fn on_remote_disk_loss(&self) {
        self.backfill.record_remote_disk_loss();
    }

    /// Returns the backfill progress, for display to operators.
    pub(crate) fn backfill_info(&self) -> RepairInfo {
        let now = self.env.clock.now();
        let disks = self.disk_changes();
        self.backfill.info(self.local.id, now, disks)
    }

    /// Returns the first unreadable chunks that the last complete backfill scan has found.
    pub(crate) fn unreadable_chunks(&self) -> Arc<UnreadableChunks> {
        self.unreadable_chunks.lock().clone()
    }

    /// Returns the number of chunks that, by that scan, only offline nodes may have.
    pub(crate) fn unavailable_chunks(&self) -> u64 {
        self.backfill.lock().unavailable
    }

    /// Returns the newest epoch under which this node had all its chunks, except lost and
    /// misplaced ones.
    pub(crate) fn clean_epoch(&self) -> Epoch {
        let disks = self.disk_changes();
        self.backfill.current(disks).clean_epoch
    }
}

/// The chunks that scrub and garbage collection have handled since the node started.
#[derive(Default)]
pub(crate) struct RepairTotals {
    pub scrubbed: Counter,
    pub corrupt: Counter,
    pub collected: Counter,
    pub collected_bytes: Counter,
}

/// The node's garbage collection state.
pub(super) struct GcState {
    /// The hash at which the next cycle starts, so that an interrupted cycle resumes. Locked for
    /// the duration of a cycle.
    pub cursor: tokio::sync::Mutex<ChunkHash>,
    /// Due times, in order, of the cycles that follow `dfs gc --now`.
    pub follow_ups: Mutex<Vec<Duration>>,
    /// Its runs are the cycles that `dfs gc --now` starts at once.
    pub requests: RunRequests,
    /// The bytes that the latest of those has freed; `None`: there was none.
    pub freed_bytes: Mutex<Option<Result<u64>>>,
    /// The chunks that the running cycle has scanned.
    pub progress: Mutex<Option<Progress>>,
    pub failures: Mutex<GcFailures>,
    /// What the latest backfill scan has found referenced so far; `None`: none has started.
    pub referenced: Mutex<Option<Arc<ReferenceFilter>>>,
}

impl GcState {
    fn new() -> GcState {
        GcState {
            cursor: tokio::sync::Mutex::new(ChunkHash([0; 32])),
            follow_ups: Mutex::default(),
            requests: RunRequests::default(),
            freed_bytes: Mutex::default(),
            progress: Mutex::default(),
            failures: Mutex::default(),
            referenced: Mutex::default(),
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

/// The counts of space that this node has run as the root leader.
#[derive(Default)]
pub(super) struct SpaceCounts {
    pub state: Mutex<CountState>,
    /// Notified when a count ends.
    pub ended: Notify,
}

#[derive(Default)]
pub(super) struct CountState {
    pub latest: Option<FinishedCount>,
    pub is_counting: bool,
}

/// A count, with its start on the monotonic clock and its duration.
pub(super) struct FinishedCount {
    pub count: SpaceCount,
    pub started: Duration,
    pub took: Duration,
}
