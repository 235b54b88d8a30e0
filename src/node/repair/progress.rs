//! The counters of the backfill task.

use dfs_core::types::{Epoch, FragmentId, FragmentLayout, NodeId};
use dfs_proto::RepairInfo;
use parking_lot::{Mutex, MutexGuard};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Backfill progress of this node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    pub wanted: u64,
    /// Updated live while a scan fetches chunks; otherwise the result of the last scan.
    pub missing: u64,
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
        }
        changed
    }
}

/// The node's backfill progress, shared between the backfill task and status reports.
#[derive(Default)]
pub(super) struct BackfillProgress {
    progress: Mutex<Progress>,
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
    pub fn record_fetch(&self, fragment: FragmentId, chunk_len: u32) {
        let len =
            FragmentLayout::new(fragment.chunk.redundancy, chunk_len).fragment_len(fragment.index);
        let mut progress = self.progress.lock();
        progress.copied += 1;
        progress.copied_bytes += u64::from(len);
    }

    /// Marks the start of a scan. A topology change invalidates the earlier counts.
    pub fn start_scan(&self, topology_changed: bool) {
        let mut progress = self.progress.lock();
        progress.running = true;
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
    pub fn record_scan_fetch(&self, fragment: FragmentId, chunk_len: u32, was_misplaced: bool) {
        self.record_fetch(fragment, chunk_len);
        let mut progress = self.progress.lock();
        if was_misplaced {
            progress.misplaced = progress.misplaced.saturating_sub(1);
        } else {
            progress.missing = progress.missing.saturating_sub(1);
        }
    }

    /// Counts a missing fragment that has become a misplaced one.
    pub fn record_handoff(&self) {
        let mut progress = self.progress.lock();
        progress.missing = progress.missing.saturating_sub(1);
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
        }
    }
}
