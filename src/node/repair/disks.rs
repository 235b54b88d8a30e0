//! The background tasks of a node with chunk disks. The backfill task restores what a failed disk
//! held.

use crate::repair::component::Repair;
use crate::worker::{Errors, Worker};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the disks, the same as between node heartbeats.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between attempts to move chunks. Each attempt that has work reads all indexes.
const DRAIN_INTERVAL: Duration = Duration::from_secs(30);

/// Measures the disks, notices those that have failed, and opens their replacements.
pub(crate) struct DiskCheckWorker {
    repair: Arc<Repair>,
}

impl DiskCheckWorker {
    pub(crate) fn new(repair: Arc<Repair>) -> Self {
        Self { repair }
    }
}

impl Worker for DiskCheckWorker {
    const NAME: &'static str = "disk check";

    async fn wait(&mut self) {
        self.repair.env.wait_for_tick(CHECK_INTERVAL).await;
    }

    async fn work(&mut self, _: &Errors) {
        self.repair.storage.chunk_store().check().await;
    }
}

/// Moves chunks off draining disks, and removes second copies within the node.
pub(crate) struct DiskDrainWorker {
    repair: Arc<Repair>,
}

impl DiskDrainWorker {
    pub(crate) fn new(repair: Arc<Repair>) -> Self {
        Self { repair }
    }
}

impl Worker for DiskDrainWorker {
    const NAME: &'static str = "disk drain";
    const WORKS_FIRST: bool = true;

    async fn wait(&mut self) {
        tokio::time::sleep(DRAIN_INTERVAL).await;
    }

    async fn work(&mut self, errors: &Errors) {
        if let Err(error) = self.repair.storage.chunk_store().consolidate().await {
            tracing::warn!(%error, "cannot move all chunks between the disks; retrying soon");
            errors.record(&error);
        }
    }
}
