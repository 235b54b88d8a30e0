//! Whether a replica is quiesced, and in which role. Shared by `RaftGroup` and its timer task;
//! `quiesce` describes the protocol.

use dfs_core::types::NodeId;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// How often a task that waits for a replica to wake checks whether the replica still exists.
const STOP_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The quiescence state of one replica.
#[derive(Default)]
pub(super) struct Quiescence {
    /// Quiescing is allowed, because the node sends coalesced heartbeats.
    pub(super) allowed: AtomicBool,
    /// Mirrors `state` for lock-free reads.
    quiesced: AtomicBool,
    pub(super) state: Mutex<State>,
    pub(super) woken: Notify,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Active,
    QuiescedLeader,
    QuiescedFollower {
        leader: NodeId,
        /// Monotonic time of the last coalesced heartbeat from the leader's node.
        last_heartbeat: Duration,
        /// The leader is presumed dead this long after that heartbeat.
        timeout: Duration,
        /// Heartbeats that the leader sent before it quiesced may arrive until this time.
        settled_at: Duration,
    },
}

impl Quiescence {
    pub(super) fn is_quiesced(&self) -> bool {
        self.quiesced.load(Ordering::SeqCst)
    }

    /// Enters a quiesced state.
    pub(super) fn enter(&self, state: State) {
        let mut current = self.state.lock();
        *current = state;
        self.quiesced.store(true, Ordering::SeqCst);
    }

    /// Becomes active, and returns the previous state.
    pub(super) fn leave(&self) -> State {
        let mut state = self.state.lock();
        self.quiesced.store(false, Ordering::SeqCst);
        std::mem::take(&mut *state)
    }

    /// Waits until the replica is active. May return early.
    pub(super) async fn wait_active(&self) {
        if self.is_quiesced() {
            let _ = tokio::time::timeout(STOP_POLL_INTERVAL, self.woken.notified()).await;
        }
    }
}
