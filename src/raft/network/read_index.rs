//! Tells the heartbeat clients of a leader about its ReadIndex rounds. Set by the read barrier.
//!
//! openraft uses ordinary heartbeats for a round, and has one in flight to each follower. So the
//! transport must not delay them during a round, and one that was sent before the round would hold it
//! up for as much as a round trip. Giving up on a heartbeat is safe: it counts as lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// Time for openraft to queue the round's heartbeat. A client that became free earlier would send a
/// periodic one that is still queued, and the round would wait for that.
const ROUND_START_TIME: Duration = Duration::from_millis(1);

/// Whether readers are waiting for a ReadIndex round.
#[derive(Clone, Default)]
pub(crate) struct ReadIndexPending(Arc<Shared>);

#[derive(Default)]
struct Shared {
    is_pending: AtomicBool,
    interrupt: Notify,
}

impl ReadIndexPending {
    pub(crate) fn get(&self) -> bool {
        self.0.is_pending.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, is_pending: bool) {
        self.0.is_pending.store(is_pending, Ordering::Relaxed);
    }

    /// Makes the clients stop waiting for the heartbeats that are in flight now.
    pub(crate) fn interrupt_heartbeats(&self) {
        self.0.interrupt.notify_waiters();
    }

    /// Resolves just after the next [`interrupt_heartbeats`](Self::interrupt_heartbeats).
    pub(super) async fn interrupted(&self) {
        self.0.interrupt.notified().await;
        tokio::time::sleep(ROUND_START_TIME).await;
    }
}
