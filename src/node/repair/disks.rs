//! The background tasks of a node with chunk disks. The backfill task restores what a failed disk
//! held.

use crate::repair::component::Repair;
use dfs_core::types::{DiskState, NodeId};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::call;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the disks, the same as between node heartbeats.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between attempts to move chunks. Each attempt that has work reads all indexes.
const DRAIN_INTERVAL: Duration = Duration::from_secs(30);
/// The same while a drain waits only for writes that began before it.
const FINISHING_INTERVAL: Duration = Duration::from_secs(2);
/// Nodes that are told of a lost disk after one check, and the time for each to respond.
const NOTIFIED_NODES_MAX: usize = 256;
const NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

/// Measures the disks, and notices those that have failed.
#[derive(Default)]
pub(crate) struct DiskCheckWorker {
    /// `ChunkDisks::changes` at the last check. The first check counts as a change, because a disk may
    /// have gone while the node was stopped.
    changes: Option<u64>,
    /// The nodes that have yet to learn of the last change.
    unnotified: Vec<NodeId>,
}

impl DiskCheckWorker {
    /// Tells the other nodes of a lost disk, which may have held copies in their place. A node that
    /// is down scans when it returns.
    async fn notify_others(&mut self, repair: &Repair) {
        let view = repair.cluster.view();
        let changes = repair.storage.chunk_store().changes();
        if self.changes.replace(changes) != Some(changes) {
            self.unnotified = view.rings.newest().nodes().to_vec();
        }
        self.unnotified
            .retain(|node| *node != repair.local.id && !view.is_down(*node));
        let count = self.unnotified.len().min(NOTIFIED_NODES_MAX);
        let peers = repair.cluster.peers();
        let mut notices = Vec::new();
        for node in self.unnotified.drain(..count) {
            notices.push(async move {
                let sent = peers.call(node, call::DiskLost, NOTICE_TIMEOUT).await;
                sent.is_err().then_some(node)
            });
        }
        let failed = join_all(notices).await;
        self.unnotified.extend(failed.into_iter().flatten());
    }
}

impl Worker for DiskCheckWorker {
    type Component = Repair;
    const NAME: &'static str = "disk check";

    async fn wait(&mut self, repair: &Arc<Repair>) {
        repair.env.wait_for_tick(CHECK_INTERVAL).await;
    }

    async fn work(&mut self, repair: &Arc<Repair>, _: &Errors) {
        repair.storage.chunk_store().check().await;
        self.notify_others(repair).await;
    }
}

/// Moves chunks off draining disks, removes second copies within the node, and balances its disks.
#[derive(Default)]
pub(crate) struct DiskDrainWorker;

impl Worker for DiskDrainWorker {
    type Component = Repair;
    const NAME: &'static str = "disk drain";
    const WORKS_FIRST: bool = true;

    async fn wait(&mut self, repair: &Arc<Repair>) {
        let disks = repair.storage.chunk_store();
        let mut reports = disks.reports().into_iter();
        let interval = if reports.any(|it| it.state == DiskState::Draining && it.reason.is_none()) {
            FINISHING_INTERVAL
        } else {
            DRAIN_INTERVAL
        };
        let _ = tokio::time::timeout(interval, disks.wait_for_change()).await;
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

/// Verifies the chunks of the disks that this node has adopted from its predecessor. Such a disk may
/// also be added later, if it was missing at the start.
#[derive(Default)]
pub(crate) struct AdoptionWorker;

impl Worker for AdoptionWorker {
    type Component = Repair;
    const NAME: &'static str = "disk adoption";
    const WORKS_FIRST: bool = true;

    async fn wait(&mut self, _: &Arc<Repair>) {
        tokio::time::sleep(DRAIN_INTERVAL).await;
    }

    async fn work(&mut self, repair: &Arc<Repair>, errors: &Errors) {
        let disks = repair.storage.chunk_store();
        if disks.unverified_disks().is_empty() {
            return;
        }
        match disks.verify_adopted(&repair.throttle).await {
            Ok(()) => tracing::info!("verified the adopted chunk disks"),
            Err(error) => {
                tracing::warn!(%error, "cannot verify the adopted chunk disks; retrying soon");
                errors.record(&error);
            }
        }
        repair.chunks.repair_queue().request_scan();
    }
}
