//! Whether a replica is quiesced, and in which role. Shared by `RaftGroup` and its timer task;
//! `quiesce` describes the protocol.

use crate::status::{QuiesceObserver, Quiesced};
use dfs_core::types::NodeId;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The quiescence state of one replica.
#[derive(Default)]
pub(super) struct Quiescence {
    /// Quiescing is allowed, because the node sends coalesced heartbeats.
    pub(super) allowed: AtomicBool,
    /// Mirrors `state` for lock-free reads.
    quiesced: AtomicBool,
    pub(super) state: Mutex<State>,
    pub(super) woken: Notify,
    /// Called under the lock of `state`, so that it sees the changes in order.
    pub(super) observer: Mutex<Option<QuiesceObserver>>,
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
    pub(super) fn enter(&self, state: State, role: Quiesced) {
        let mut current = self.state.lock();
        *current = state;
        self.quiesced.store(true, Ordering::SeqCst);
        self.report(Some(role));
    }

    /// Becomes active, and returns the previous state.
    pub(super) fn leave(&self) -> State {
        let mut state = self.state.lock();
        self.quiesced.store(false, Ordering::SeqCst);
        self.report(None);
        std::mem::take(&mut *state)
    }

    fn report(&self, role: Option<Quiesced>) {
        if let Some(observer) = &*self.observer.lock() {
            observer(role);
        }
    }

    /// Waits until the replica is active or dropped. May return early.
    pub(super) async fn wait_active(&self) {
        if self.is_quiesced() {
            self.woken.notified().await;
        }
    }
}
