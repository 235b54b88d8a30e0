//! What operators see of one chunk disk.

use crate::chunks::disks::disk::ChunkDisk;
use crate::chunks::disks::stall::DiskMonitor;
use dfs_core::types::{DiskState, NodeId, WallTime};
use dfs_env::Space;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

/// The state of one directory that holds chunks, or should. Counts start when the disk is opened.
#[derive(Clone, Debug)]
pub struct DiskReport {
    pub dir: PathBuf,
    pub state: DiskState,
    /// Why it has failed, or why the last attempt to drain it has.
    pub reason: Option<String>,
    /// While rebalancing fills the disk: the bytes that it lacks of its share. Otherwise 0.
    pub incoming_bytes: u64,
    /// Of its file system; `None` if it is not measured, has failed or is drained.
    pub space: Option<Space>,
    /// Its fragments, and their bytes on disk; `None` if it has failed or is being closed.
    pub stored: Option<(u64, u64)>,
    pub io_errors: u64,
    /// Fragments that were found corrupt, including those that are repaired by now.
    pub corrupt_chunks: u64,
    /// When its last complete scrub ended; `None`: never.
    pub scrubbed: Option<WallTime>,
    /// It is in use, and some of its chunks have not been verified in time.
    pub is_scrub_overdue: bool,
}

impl DiskReport {
    /// Describes a disk. `drain_error` is why the node's last pass has not moved all chunks.
    pub(super) fn of(disk: &ChunkDisk, monitor: &DiskMonitor, drain_error: Option<&str>) -> Self {
        let failure = disk.health.failure();
        let incoming_bytes = disk.incoming_bytes.load(Ordering::Relaxed);
        let state = if failure.is_some() && disk.is_missing.load(Ordering::Relaxed) {
            DiskState::Missing
        } else if failure.is_some() {
            DiskState::Failed
        } else if monitor.is_hung() {
            DiskState::Hung
        } else if disk.is_draining() {
            DiskState::Draining
        } else if disk.space().is_some() && disk.free_bytes() == 0 {
            DiskState::Full
        } else if incoming_bytes > 0 {
            DiskState::Rebalancing
        } else {
            DiskState::Healthy
        };
        let obstacle = drain_error.filter(|_| disk.is_draining());
        DiskReport {
            dir: disk.dir.clone(),
            state,
            reason: failure.or(obstacle.map(str::to_owned)),
            incoming_bytes,
            space: disk.measured_space(),
            stored: disk.store().map(|store| store.totals()),
            io_errors: monitor.io_errors(),
            corrupt_chunks: disk.corrupt_chunks(),
            scrubbed: *disk.scrubbed.lock(),
            is_scrub_overdue: !state.has_failed() && disk.is_scrub_overdue.load(Ordering::Relaxed),
        }
    }

    /// Says what has happened to a failed or draining disk of this node, and what to do.
    pub fn warning(&self, node: NodeId) -> Option<String> {
        let dir = self.dir.display();
        let reason = self.reason.as_deref();
        if self.state.has_failed() {
            let why = reason.unwrap_or_default();
            return Some(format!(
                "disk {dir} has failed ({why}); mount a new disk there and run `dfs disk add {node} \
                 {dir}`, or do without it with `dfs disk drain {node} {dir}`, or mount or repair it \
                 and restart the node"
            ));
        }
        let (left, _) = self.stored.filter(|_| self.state == DiskState::Draining)?;
        let obstacle = reason.map(|why| format!(" (stuck: {why})"));
        let obstacle = obstacle.unwrap_or_default();
        Some(format!(
            "{left} chunks are moving from {dir} to its other disks{obstacle}; keep it mounted"
        ))
    }
}
