//! The counters of the backfill task.

use crate::chunk::fetch::fragment_len;
use dfs_core::types::{Epoch, FragmentId, NodeId};
use dfs_proto::RepairInfo;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The rate is that of this recent time. It is sampled at most once in the interval, and is known
/// after one.
const RATE_WINDOW: Duration = Duration::from_secs(30);
const RATE_INTERVAL: Duration = Duration::from_secs(1);

/// Backfill progress of this node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    pub wanted: u64,
    /// Updated live while a scan fetches chunks; otherwise the result of the last scan.
    pub missing: u64,
    /// The bytes that are still to be copied; `None` until a scan has counted or estimated them.
    pub missing_bytes: Option<u64>,
    pub misplaced: u64,
    pub lost: u64,
    pub unavailable: u64,
    pub excess: u64,
    pub copied: u64,
    pub copied_bytes: u64,
    /// Start time of the last complete scan under the current topology. Its counts are no older
    /// than that.
    pub last_scan_started: Option<Duration>,
    pub running: bool,
    pub clean_epoch: Epoch,
    /// Epoch of the last scan that found everything. A slow scan may miss a file that moved from a
    /// shard queried late to one queried early; the next scan finds it.
    pub last_complete_epoch: Epoch,
    /// `Repair::disk_changes` at the start of the latest scan.
    pub disk_changes: u64,
}

impl Progress {
    /// Discards what scans have established if a disk has failed or was replaced since the latest
    /// one started. Returns whether it did.
    pub fn reset_if_disks_changed(&mut self, disk_changes: u64) -> bool {
        let changed = std::mem::replace(&mut self.disk_changes, disk_changes) != disk_changes;
        if changed {
            (self.clean_epoch, self.last_complete_epoch) = Default::default();
            self.last_scan_started = None;
            self.missing_bytes = None;
        }
        changed
    }

    fn subtract_missing(&mut self, (fragment, chunk_len): (FragmentId, u32)) {
        let len = fragment_len(fragment, chunk_len).into();
        self.missing = self.missing.saturating_sub(1);
        self.missing_bytes = self.missing_bytes.map(|bytes| bytes.saturating_sub(len));
    }
}

/// Recent values of the counter of copied bytes, with their times, the oldest first.
#[derive(Default)]
struct RateSamples(VecDeque<(Duration, u64)>);

impl RateSamples {
    fn record(&mut self, now: Duration, total: u64) {
        if self
            .0
            .back()
            .is_none_or(|(at, _)| now >= *at + RATE_INTERVAL)
        {
            self.0.retain(|(at, _)| now <= *at + RATE_WINDOW);
            self.0.push_back((now, total));
        }
    }

    /// Returns bytes a second; `None` if copying has only just begun, or has stalled.
    fn rate(&self, now: Duration, total: u64) -> Option<u64> {
        let (since, before) = self.0.iter().find(|(at, _)| now <= *at + RATE_WINDOW)?;
        let elapsed = now.checked_sub(*since).filter(|it| *it >= RATE_INTERVAL)?;
        let rate = u128::from(total.saturating_sub(*before)) * 1_000 / elapsed.as_millis();
        u64::try_from(rate).ok().filter(|rate| *rate > 0)
    }
}

/// The node's backfill progress, shared between the backfill task and status reports.
#[derive(Default)]
pub(super) struct BackfillProgress {
    progress: Mutex<Progress>,
    samples: Mutex<RateSamples>,
    /// The running or the last scan counts on copies that handoff nodes have.
    relies_on_handoffs: AtomicBool,
    /// How often another node has reported the loss of a disk meanwhile.
    handoff_losses: AtomicU64,
}

impl BackfillProgress {
    /// Locks the progress, to update several fields together.
    pub fn lock(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    /// Counts a fragment that was copied or rebuilt.
    pub fn record_fetch(&self, (fragment, chunk_len): (FragmentId, u32), now: Duration) {
        let mut progress = self.progress.lock();
        progress.copied += 1;
        progress.copied_bytes += u64::from(fragment_len(fragment, chunk_len));
        self.samples.lock().record(now, progress.copied_bytes);
    }

    /// Marks the start of a scan. A topology change invalidates the earlier counts.
    pub fn start_scan(&self, topology_changed: bool) {
        let mut progress = self.progress.lock();
        progress.running = true;
        progress.missing_bytes = None;
        if topology_changed {
            progress.last_scan_started = None;
        }
    }

    /// Raises the missing count to this lower bound during a scan.
    pub fn record_missing(&self, chunks: u64) {
        let mut progress = self.progress.lock();
        progress.missing = progress.missing.max(chunks);
    }

    /// Counts a missing or misplaced fragment that a scan has fetched.
    pub fn record_scan_fetch(
        &self,
        fetched: (FragmentId, u32),
        was_misplaced: bool,
        now: Duration,
    ) {
        self.record_fetch(fetched, now);
        let mut progress = self.progress.lock();
        if was_misplaced {
            progress.misplaced = progress.misplaced.saturating_sub(1);
        } else {
            progress.subtract_missing(fetched);
        }
    }

    /// Counts a missing fragment that has become a misplaced one.
    pub fn record_handoff(&self, missing: (FragmentId, u32)) {
        let mut progress = self.progress.lock();
        progress.subtract_missing(missing);
        progress.misplaced += 1;
    }

    pub fn relies_on_handoffs(&self) -> bool {
        self.relies_on_handoffs.load(Ordering::SeqCst)
    }

    pub fn set_relies_on_handoffs(&self, relies: bool) {
        self.relies_on_handoffs.store(relies, Ordering::SeqCst);
    }

    /// Records that another node has lost a disk, if that may have held a copy for this node.
    pub fn record_remote_disk_loss(&self) {
        if self.relies_on_handoffs() {
            self.handoff_losses.fetch_add(1, Ordering::SeqCst);
        }
    }

    pub fn handoff_losses(&self) -> u64 {
        self.handoff_losses.load(Ordering::SeqCst)
    }

    /// Sets the number of remaining excess replicas.
    pub fn set_excess(&self, copies: u64) {
        self.progress.lock().excess = copies;
    }

    /// Returns the progress as far as it still holds for the present disks.
    pub fn current(&self, disk_changes: u64) -> Progress {
        let mut progress = *self.progress.lock();
        progress.reset_if_disks_changed(disk_changes);
        progress
    }

    /// Returns the progress for display to operators.
    pub fn info(&self, node: NodeId, now: Duration, disk_changes: u64) -> RepairInfo {
        let progress = self.current(disk_changes);
        let ago = |at| u64::try_from(now.saturating_sub(at).as_millis()).unwrap_or(u64::MAX);
        let rate = self.samples.lock().rate(now, progress.copied_bytes);
        RepairInfo {
            node,
            // A running scan may have found more missing chunks than the last one has counted.
            wanted: progress.wanted.max(progress.missing),
            missing: progress.missing,
            misplaced: progress.misplaced,
            lost: progress.lost,
            excess: progress.excess,
            copied: progress.copied,
            copied_bytes: progress.copied_bytes,
            counted_ms_ago: progress.last_scan_started.map(ago),
            running: progress.running,
            missing_bytes: progress.missing_bytes,
            bytes_per_second: rate.filter(|_| progress.running || progress.missing > 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_recent_and_unknown_at_the_start_and_after_a_stall() {
        let at = Duration::from_secs;
        let mut samples = RateSamples::default();
        samples.record(at(0), 0);
        assert_eq!(samples.rate(Duration::from_millis(10), 500), None);
        let mut total = 0;
        for second in 1..=100 {
            total += if second <= 50 { 1_000 } else { 10 };
            samples.record(at(second), total);
            assert!(samples.0.len() <= 31);
        }
        assert_eq!(samples.rate(at(100), total), Some(10));
        assert_eq!(samples.rate(at(115), total), Some(5));
        assert_eq!(samples.rate(at(131), total), None);
    }
}
