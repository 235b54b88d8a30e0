//! The background tasks of a node with chunk disks. The backfill task restores what a failed disk
//! held.

use crate::repair::component::Repair;
use dfs_env::worker::{Errors, Worker};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the disks, the same as between node heartbeats.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between attempts to move chunks. Each attempt that has work reads all indexes.
const DRAIN_INTERVAL: Duration = Duration::from_secs(30);

/// Measures the disks, notices those that have failed, and opens their replacements.
#[derive(Default)]
pub(crate) struct DiskCheckWorker;

impl Worker for DiskCheckWorker {
    type Component = Repair;
    const NAME: &'static str = "disk check";

    async fn wait(&mut self, repair: &Arc<Repair>) {
        repair.env.wait_for_tick(CHECK_INTERVAL).await;
    }

    async fn work(&mut self, repair: &Arc<Repair>, _: &Errors) {
        repair.storage.chunk_store().check().await;
    }
}

/// Moves chunks off draining disks, removes second copies within the node, and balances its disks.
#[derive(Default)]
pub(crate) struct DiskDrainWorker;

impl Worker for DiskDrainWorker {
    type Component = Repair;
    const NAME: &'static str = "disk drain";
    const WORKS_FIRST: bool = true;

    async fn wait(&mut self, _: &Arc<Repair>) {
        tokio::time::sleep(DRAIN_INTERVAL).await;
    }

    async fn work(&mut self, repair: &Arc<Repair>, errors: &Errors) {
        let disks = repair.storage.chunk_store();
        let consolidated = disks.consolidate(&repair.throttle).await;
        let rebalanced = disks.rebalance(&repair.throttle).await;
        if let Ok(chunks @ 1..) = rebalanced {
            tracing::info!(chunks, "rebalanced the chunk disks");
        }
        if let Err(error) = consolidated.and(rebalanced) {
            tracing::warn!(%error, "cannot move all chunks between the disks; retrying soon");
            errors.record(&error);
        }
    }
}

/// Verifies the chunks of the disks that this node has adopted from its predecessor.
#[derive(Default)]
pub(crate) struct AdoptionWorker {
    is_done: bool,
}

impl Worker for AdoptionWorker {
    type Component = Repair;
    const NAME: &'static str = "disk adoption";
    const WORKS_FIRST: bool = true;

    async fn wait(&mut self, _: &Arc<Repair>) {
        tokio::time::sleep(DRAIN_INTERVAL).await;
    }

    async fn work(&mut self, repair: &Arc<Repair>, errors: &Errors) {
        let disks = repair.storage.chunk_store();
        match disks.verify_adopted(&repair.throttle).await {
            Ok(()) => {
                tracing::info!("verified the adopted chunk disks");
                self.is_done = true;
            }
            Err(error) => {
                tracing::warn!(%error, "cannot verify the adopted chunk disks; retrying soon");
                errors.record(&error);
            }
        }
        repair.chunks.repair_queue().request_scan();
    }

    fn is_done(&self) -> bool {
        self.is_done
    }
}
