//! Limits how many log entries of a shard are in flight. Called by the proposer.
//!
//! An entry has a fixed cost of about several requests. A shard that is the only busy one pipelines
//! several entries: one is synced while the next is batched. If many shards of a node are busy,
//! each has one entry in flight, and the requests that arrive meanwhile share the next.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;

/// The in-flight entries of one shard, and those of the node for each of its Raft threads. More would
/// only make the entries smaller.
const PIPELINE_DEPTH: usize = 3;

/// The in-flight entries of all shards that this node leads.
#[derive(Clone)]
pub struct NodeInFlight {
    entries: Arc<AtomicUsize>,
    /// A shard may add to its in-flight entries only while `entries` is below this.
    entries_max: usize,
}

impl NodeInFlight {
    pub fn new(raft_threads: usize) -> NodeInFlight {
        NodeInFlight {
            entries: Arc::default(),
            entries_max: PIPELINE_DEPTH * raft_threads,
        }
    }
}

/// The in-flight entries of one shard.
pub struct InFlight {
    all: NodeInFlight,
    own: AtomicUsize,
    completed: Notify,
}

impl InFlight {
    pub fn new(all: NodeInFlight) -> Arc<InFlight> {
        Arc::new(InFlight {
            all,
            own: AtomicUsize::new(0),
            completed: Notify::new(),
        })
    }

    /// Waits until another entry may be proposed. Only one task may call this: waiters are not
    /// served in order.
    pub async fn acquire(self: &Arc<InFlight>) -> InFlightPermit {
        // A shard with nothing in flight never waits, because other shards may be stalled without a
        // majority. Otherwise it checks again whenever one of its own entries completes.
        while self.is_full() {
            self.completed.notified().await;
        }
        self.own.fetch_add(1, Ordering::AcqRel);
        self.all.entries.fetch_add(1, Ordering::AcqRel);
        InFlightPermit(self.clone())
    }

    fn is_full(&self) -> bool {
        let own = self.own.load(Ordering::Acquire);
        let is_node_busy = self.all.entries.load(Ordering::Acquire) >= self.all.entries_max;
        own >= PIPELINE_DEPTH || (own > 0 && is_node_busy)
    }
}

/// Counts one entry as in flight until dropped.
pub struct InFlightPermit(Arc<InFlight>);

impl InFlightPermit {
    /// Returns true if the node has other entries in flight.
    pub fn has_others_in_flight(&self) -> bool {
        self.0.all.entries.load(Ordering::Acquire) > 1
    }
}

impl Drop for InFlightPermit {
    fn drop(&mut self) {
        self.0.all.entries.fetch_sub(1, Ordering::AcqRel);
        self.0.own.fetch_sub(1, Ordering::AcqRel);
        // If no task is waiting, the notification is stored for the next waiter.
        self.0.completed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn a_busy_node_allows_each_shard_one_entry_in_flight() {
        let all = NodeInFlight::new(1);
        let [one, other] = [InFlight::new(all.clone()), InFlight::new(all.clone())];
        let mut permits = Vec::new();
        for before in 0..PIPELINE_DEPTH {
            let entry = one
                .acquire()
                .now_or_never()
                .expect("no other shard is busy");
            assert_eq!(entry.has_others_in_flight(), before > 0);
            permits.push(entry);
        }
        assert!(one.acquire().now_or_never().is_none());

        let first = other.acquire().now_or_never();
        let first = first.expect("a shard's first entry never waits");
        assert!(other.acquire().now_or_never().is_none());
        permits.truncate(1);
        let second = other.acquire().now_or_never();
        assert!(second.is_some(), "the node is below the limit again");
        drop((first, second));

        permits.clear();
        assert_eq!(all.entries.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn more_raft_threads_let_more_shards_pipeline_but_none_deeper() {
        let all = NodeInFlight::new(2);
        let mut permits = Vec::new();
        for expected in [PIPELINE_DEPTH, PIPELINE_DEPTH, 1] {
            let shard = InFlight::new(all.clone());
            let before = permits.len();
            while let Some(permit) = shard.acquire().now_or_never() {
                permits.push(permit);
            }
            assert_eq!(permits.len() - before, expected);
        }
    }
}
