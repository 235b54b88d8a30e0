//! Background task that monitors the free disk space and passes it on to the replicas, and the
//! check that a leader makes before it accepts new data.

use crate::replica::manager::Replicas;
use dfs_core::error::{Code, Error, Result};
use dfs_env::worker::{Errors, Worker};
use dfs_raft::RaftGroup;
use dfs_store::reserve::{LOW_SPACE_BYTES, SCARCE_SPACE_BYTES};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Interval between free space checks. A fast disk can fill `LOW_SPACE_BYTES` in this time, so with
/// more free space the interval is stretched, up to `SPACE_POLL_FACTOR_MAX` times.
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(200);

const SPACE_POLL_FACTOR_MAX: u64 = 5;

/// Below this much free space, from the next flush on, no extra log is retained for replicas that
/// are receiving a Raft snapshot. This happens before the node is full and transfers its leadership
/// away.
const LOG_SPACE_BYTES: u64 = 4 * LOW_SPACE_BYTES;

/// Measures the free disk space, and releases or refills the reserved space.
#[derive(Default)]
pub(crate) struct FreeSpaceWorker {
    /// Multiplies the poll interval.
    factor: u32,
}

impl Worker for FreeSpaceWorker {
    type Component = Replicas;
    const NAME: &'static str = "free space";

    async fn wait(&mut self, replicas: &Arc<Replicas>) {
        replicas
            .env
            .wait_for_tick(SPACE_POLL_INTERVAL * self.factor.max(1))
            .await;
    }

    async fn work(&mut self, replicas: &Arc<Replicas>, errors: &Errors) {
        let times_low = replicas.check_free_space().await / LOW_SPACE_BYTES;
        let allowed = times_low.saturating_sub(1).clamp(1, SPACE_POLL_FACTOR_MAX);
        self.factor = u32::try_from(allowed).unwrap_or(1);
        if replicas.storage.wal().is_full()
            && let Err(error) = replicas.storage.reserve().release().await
        {
            tracing::error!(%error, "cannot release the reserved space");
            errors.record(&error);
        }
        if !replicas.storage.is_low_on_space()
            && let Err(error) = replicas.storage.reserve().fill().await
        {
            tracing::warn!(%error, "cannot refill the reserved space");
            errors.record(&error);
        }
    }
}

impl Replicas {
    /// Updates the low-space state from the disk. Returns the available bytes, or 0 if they are
    /// unknown.
    pub(crate) async fn check_free_space(&self) -> u64 {
        let is_low = self.flush_out_of_space.load(Ordering::Relaxed);
        let Some(space) = self.storage.measure_space(is_low).await else {
            return 0;
        };
        let mut is_low = self.has_low_log_space.lock();
        if *is_low != (space.available < LOG_SPACE_BYTES) {
            *is_low = !*is_low;
            for (_, running) in self.all() {
                running.raft().set_low_space(*is_low);
            }
        }
        self.suspects()
            .set_disk_full(space.available < SCARCE_SPACE_BYTES);
        space.available
    }

    /// Checks that this node has the space to accept new data for a group that it leads.
    ///
    /// # Errors
    /// `no_space` if no other node can take over; `busy` while leadership is about to be
    /// transferred.
    pub(crate) fn ensure_leader_has_space(&self, raft: &RaftGroup) -> Result<()> {
        let full = match self.storage.ensure_free_space() {
            Err(full) => full,
            Ok(()) => return Ok(()),
        };
        if raft.status().voters.len() < 2 || self.no_transfer_target.load(Ordering::Relaxed) {
            return Err(full);
        }
        let why = format!("{}; leadership is moving to another node", full.message);
        Err(Error::new(Code::Busy, why).hint("try again"))
    }

    /// Records whether this node is full and no other node can take over its leaderships.
    pub(crate) fn set_no_transfer_target(&self, no_target: bool) {
        self.no_transfer_target.store(no_target, Ordering::Relaxed);
    }
}
