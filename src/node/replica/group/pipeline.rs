//! Limits how many log entries of a shard are in flight. Called by the proposer.
//!
//! An entry has a fixed cost of about several requests. A shard that is the only busy one pipelines
//! several entries: one is synced while the next is batched. If many shards of a node are busy,
//! each has one entry in flight, and the requests that arrive meanwhile share the next. That entry also
//! lingers for the clients of the previous one, which would otherwise always miss it. PostgreSQL's
//! `commit_delay` and `commit_siblings` do the same.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The in-flight entries of one shard, and those of the node for each of its Raft threads. More would
/// only make the entries smaller.
const PIPELINE_DEPTH: usize = 3;
/// An entry lingers for as long as the previous one took, within these bounds. Timers are no finer
/// than the lower one.
const LINGER_MIN: Duration = Duration::from_millis(1);
const LINGER_MAX: Duration = Duration::from_millis(6);

/// The in-flight entries of all shards that this node leads.
#[derive(Clone)]
pub struct NodeInFlight {
    entries: Arc<AtomicUsize>,
    /// A shard may add to its in-flight entries only while `entries` is below this.
    entries_max: usize,
    /// An entry lingers only while other shards have this many in flight.
    siblings_min: usize,
}

impl NodeInFlight {
    pub fn new(raft_threads: usize) -> NodeInFlight {
        NodeInFlight {
            entries: Arc::default(),
            entries_max: PIPELINE_DEPTH * raft_threads,
            siblings_min: raft_threads,
        }
    }
}

/// The in-flight entries of one shard.
pub struct InFlight {
    all: NodeInFlight,
    own: AtomicUsize,
    completed: Notify,
    /// When the latest entry completed, and how long it took; `None` if it had only one caller.
    latest: Mutex<Option<(Instant, Duration)>>,
}

impl InFlight {
    pub fn new(all: NodeInFlight) -> Arc<InFlight> {
        Arc::new(InFlight {
            all,
            own: AtomicUsize::new(0),
            completed: Notify::new(),
            latest: Mutex::default(),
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
        let permit = InFlightPermit {
            shard: self.clone(),
            shared_since: None,
        };
        if let Some(until) = self.lingers_until() {
            tokio::time::sleep_until(until).await;
        }
        permit
    }

    /// Returns until when the entry that was just admitted waits for more requests.
    fn lingers_until(&self) -> Option<Instant> {
        let (completed_at, took) = (*self.latest.lock())?;
        let linger = took.min(LINGER_MAX);
        let until = completed_at + linger;
        (self.has_siblings() && linger >= LINGER_MIN && until > Instant::now()).then_some(until)
    }

    fn has_siblings(&self) -> bool {
        let all = self.all.entries.load(Ordering::Acquire);
        all >= self.own.load(Ordering::Acquire) + self.all.siblings_min
    }

    fn is_full(&self) -> bool {
        let own = self.own.load(Ordering::Acquire);
        let is_node_busy = self.all.entries.load(Ordering::Acquire) >= self.all.entries_max;
        own >= PIPELINE_DEPTH || (own > 0 && is_node_busy)
    }
}

/// Counts one entry as in flight until dropped.
pub struct InFlightPermit {
    shard: Arc<InFlight>,
    /// When it was proposed, if it has several callers.
    shared_since: Option<Instant>,
}

impl InFlightPermit {
    /// Notes that the entry is proposed now. A lone caller gains nothing from lingering.
    pub fn set_callers(&mut self, callers: usize) {
        self.shared_since = (callers > 1).then(Instant::now);
    }

    /// Returns true if the node has other entries in flight.
    pub fn has_others_in_flight(&self) -> bool {
        self.shard.all.entries.load(Ordering::Acquire) > 1
    }
}

impl Drop for InFlightPermit {
    fn drop(&mut self) {
        let now = Instant::now();
        *self.shard.latest.lock() = self.shared_since.map(|since| (now, now - since));
        self.shard.all.entries.fetch_sub(1, Ordering::AcqRel);
        self.shard.own.fetch_sub(1, Ordering::AcqRel);
        // If no task is waiting, the notification is stored for the next waiter.
        self.shard.completed.notify_one();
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

    #[tokio::test(start_paused = true)]
    async fn an_entry_lingers_only_after_a_slow_shared_one_and_beside_other_busy_shards() {
        let ms = Duration::from_millis;
        let cases = [
            (0, 2, 4, 0),
            (1, 1, 4, 0),
            (1, 2, 0, 0),
            (1, 2, 4, 4),
            (1, 2, 900, 6),
        ];
        for (siblings, callers, took, lingers) in cases {
            let all = NodeInFlight::new(1);
            let mut others = Vec::new();
            for _ in 0..siblings {
                others.push(InFlight::new(all.clone()).acquire().await);
            }
            let shard = InFlight::new(all);
            let mut previous = shard.acquire().await;
            previous.set_callers(callers);
            tokio::time::sleep(ms(took)).await;
            drop(previous);
            let began = Instant::now();
            let _next = shard.acquire().await;
            assert_eq!(began.elapsed(), ms(lingers), "{siblings}, {took} ms");
        }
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
