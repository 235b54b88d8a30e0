//! A replica that cannot apply an entry because of a corrupt record: waits for the repair, and gives up
//! its leadership meanwhile.

use crate::replica::state_machine::GroupStateMachine;
use dfs_core::error::Error;
use dfs_raft::RaftGroup;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::timeout;

/// How long an apply waits for corrupt records to be repaired.
const REPAIR_WAIT: Duration = Duration::from_secs(30);
/// Interval at which a replica that cannot apply entries asks for repair or tries to transfer its
/// leadership, and the timeout of that transfer.
const STUCK_RETRY_INTERVAL: Duration = Duration::from_millis(200);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

impl GroupStateMachine {
    /// Returns true if applying has stopped because of on-disk corruption, which a restart would
    /// hit again.
    pub fn is_corrupt(&self) -> bool {
        self.corrupt.load(Ordering::Relaxed)
    }

    /// Returns true while the next entry cannot be applied because it needs a corrupt record.
    pub fn is_stuck(&self) -> bool {
        self.stuck.load(Ordering::Relaxed)
    }

    /// Records that the corruption has been repaired.
    pub fn mark_repaired(&self) {
        self.repaired.store(true, Ordering::Relaxed);
    }

    /// Waits until a replica that stopped on corruption may accept entries again: until the disk
    /// has space or the corruption is repaired. Also returns if the replica has been removed.
    pub async fn wait_for_space_or_repair(&self, still_exists: impl Fn() -> bool) {
        let suspects = &self.context.suspects;
        let waits = || suspects.is_disk_full() && !self.repaired.load(Ordering::Relaxed);
        if waits() {
            tracing::warn!(
                group = %self.group,
                "a replica that cannot apply entries is waiting for disk space"
            );
        }
        while waits() && still_exists() {
            // Report again: nothing else hits the corruption meanwhile, and a peer that could not
            // help before may be available now.
            let reason = "the replica cannot apply committed entries".to_owned();
            suspects.suspect(self.group, reason, self.now());
            tokio::time::sleep(STUCK_RETRY_INTERVAL).await;
        }
    }

    /// Waits until the replica is stuck, then transfers leadership away if it is the leader,
    /// because a stuck leader serves no requests. Call it in a loop.
    pub async fn step_down_when_stuck(&self, raft: &RaftGroup) {
        while !self.is_stuck() {
            self.got_stuck.notified().await;
        }
        // Boxed: almost no replica ever needs the memory for this future.
        if let Err(error) = Box::pin(raft.step_down(TRANSFER_TIMEOUT)).await {
            tracing::debug!(
                group = %self.group, %error,
                "cannot transfer leadership away from a stuck replica"
            );
        }
        tokio::time::sleep(STUCK_RETRY_INTERVAL).await;
    }

    /// Marks the replica as stuck and waits a bounded time for the records to be repaired or the
    /// replica to be replaced; it keeps voting meanwhile. Returns true if the apply should be
    /// retried. Gives up if the disk is full, because the log would keep growing, and during
    /// startup, where the caller handles the corruption.
    pub(super) async fn wait_for_repair(&self, error: &Error) -> bool {
        self.repaired.store(false, Ordering::Relaxed);
        self.stuck.store(true, Ordering::Relaxed);
        self.got_stuck.notify_one();
        let reason = error.to_string();
        let suspects = &self.context.suspects;
        let repair_pending = suspects.suspect(self.group, reason, self.now());
        if !self.started.load(Ordering::Relaxed) {
            return false;
        }
        let has_ended = || repair_pending && !suspects.is_repair_pending(self.group);
        let waited = timeout(REPAIR_WAIT, suspects.wait_unless_disk_full(has_ended));
        waited.await.is_ok() && has_ended()
    }
}
