//! Work that the chunk paths leave for the backfill task: fragments to fetch before the next scan,
//! because a read or a scrub found corruption or another node sent a repair hint; hints to send;
//! and requests for a scan. `backoff` spaces out the attempts to repair a lost chunk.

pub(super) mod backoff;

use dfs_core::types::{FragmentId, NodeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// Capacity of the queue. Further fragments wait for the next scan.
pub(crate) const QUEUE_LEN_MAX: usize = 1_024;

/// Delay before acting on a repair hint, because hints arrive in bursts.
pub(crate) const HINT_DELAY: Duration = Duration::from_secs(1);

/// Most fragments that a repair hint lists.
pub(crate) const HINT_FRAGMENTS_MAX: usize = 256;

/// A node that is down and was unreachable is not tried again for this long. Chunks that only such
/// nodes may have must not delay the available ones. The backoff ends when the node is no longer
/// down.
const UNREACHABLE_BACKOFF: Duration = Duration::from_secs(30);

/// Fragments to repair before the next backfill scan.
#[derive(Default)]
pub(crate) struct RepairQueue {
    /// Fragments to fetch, with their due times.
    pending: Mutex<BTreeMap<FragmentId, Duration>>,
    scan_requested: AtomicBool,
    /// Repair hints to send, per node. With more than [`HINT_FRAGMENTS_MAX`], the node is asked
    /// to scan instead.
    pending_hints: Mutex<Hints>,
    /// Nodes that were unreachable for a fetch, and when.
    unreachable: Mutex<BTreeMap<NodeId, Duration>>,
    wake: Notify,
}

/// The fragments that each node is missing.
type Hints = BTreeMap<NodeId, BTreeSet<FragmentId>>;

impl RepairQueue {
    /// Queues a fragment. Returns false if the queue is full.
    pub fn add(&self, fragment: FragmentId, due: Duration) -> bool {
        let mut pending = self.pending.lock();
        let fits = pending.len() < QUEUE_LEN_MAX || pending.contains_key(&fragment);
        if fits {
            let at = pending.entry(fragment).or_insert(due);
            *at = due.min(*at);
        }
        fits
    }

    /// Queues repair hints for copies that were not written to, or not found on, the nodes where
    /// they belong.
    pub fn hint_missing(&self, copies: impl IntoIterator<Item = (NodeId, FragmentId)>) {
        let mut hints = self.pending_hints.lock();
        for (node, fragment) in copies {
            let missed = hints.entry(node).or_default();
            if missed.len() <= HINT_FRAGMENTS_MAX {
                missed.insert(fragment);
            }
        }
    }

    /// Puts a missing or corrupt local copy on the repair queue.
    pub fn enqueue(&self, fragment: FragmentId) {
        self.add(fragment, Duration::ZERO);
        self.wake.notify_one();
    }

    /// Handles a repair hint for chunks that belong here. The fetch is delayed, because the chunks
    /// may still be in flight.
    pub fn on_hint(&self, missing: Vec<FragmentId>, now: Duration) {
        for fragment in missing {
            if !self.add(fragment, now + HINT_DELAY) {
                // The queue is full. A scan will find them all.
                self.request_scan();
            }
        }
    }

    /// Records that a node was unreachable for a fetch.
    pub(super) fn mark_unreachable(&self, node: NodeId, now: Duration) {
        let mut unreachable = self.unreachable.lock();
        unreachable.retain(|_, at| now.saturating_sub(*at) < UNREACHABLE_BACKOFF);
        unreachable.insert(node, now);
    }

    /// Returns whether a node was recently unreachable for a fetch.
    pub(super) fn was_recently_unreachable(&self, node: NodeId, now: Duration) -> bool {
        let last = self.unreachable.lock().get(&node).copied();
        last.is_some_and(|at| now.saturating_sub(at) < UNREACHABLE_BACKOFF)
    }

    /// Returns the number of queued fragments.
    pub fn pending_count(&self) -> u64 {
        self.pending.lock().len() as u64
    }

    /// Requests a backfill scan soon.
    pub fn request_scan(&self) {
        self.scan_requested.store(true, Ordering::Relaxed);
        self.wake.notify_one();
    }

    /// Returns whether a scan was requested since the last call.
    pub fn take_scan_request(&self) -> bool {
        self.scan_requested.swap(false, Ordering::Relaxed)
    }

    /// Removes and returns the fragments that are due.
    pub fn take_due(&self, now: Duration) -> Vec<FragmentId> {
        take_due(&self.pending, now)
    }

    /// Removes and returns the repair hints that have not been sent.
    pub fn take_hints(&self) -> Hints {
        std::mem::take(&mut *self.pending_hints.lock())
    }

    /// Waits until a chunk needs repair at once or a scan is requested.
    pub fn wait_for_work(&self) -> Notified<'_> {
        self.wake.notified()
    }
}

/// Removes and returns the fragments whose time has come.
pub(crate) fn take_due(
    waiting: &Mutex<BTreeMap<FragmentId, Duration>>,
    now: Duration,
) -> Vec<FragmentId> {
    let mut waiting = waiting.lock();
    let due = waiting.extract_if(.., |_, at| *at <= now);
    due.map(|(fragment, _)| fragment).collect()
}
