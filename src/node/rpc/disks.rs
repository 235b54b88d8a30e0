//! Handles `dfs disk add` and `dfs disk drain`. Any node passes the request on to the one with the disk.

use crate::node::Node;
use crate::placement::decommission::no_node;
use crate::storage::disk_status;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DiskState, NodeId};
use dfs_proto::{DiskAction, DiskRequest, DiskResponse, call};
use dfs_ring::weight_of;
use dfs_root::RootCommand;
use dfs_store::chunks::{DiskChange, DiskReport};
use std::path::Path;
use std::time::Duration;

/// Time for a node to open a disk. If that takes longer it goes on, and a retry gets the result.
const RELAY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for the root group to change a weight. The disks of a node can change without a quorum.
const WEIGHT_TIMEOUT: Duration = Duration::from_secs(5);

impl Node {
    /// Has a node, which may be this one, execute a request.
    pub(super) async fn relay_disk_request(
        &self,
        node: NodeId,
        request: DiskRequest,
    ) -> Result<DiskResponse> {
        if node == self.local.id {
            return self.handle_disk_request(request).await;
        }
        let is_member = || self.cluster.view().members().any(|it| it.node == node);
        if !is_member() {
            self.cluster.catch_up_with_root().await?;
        }
        if !is_member() {
            return Err(no_node(node));
        }
        if self.cluster.view().offline.contains(&node) {
            let error = Error::unavailable(format!("node {node} is offline"));
            return Err(error.hint("start it; only a running node changes its disks"));
        }
        let peers = self.cluster.peers();
        peers
            .call(node, call::Disk { request }, RELAY_TIMEOUT)
            .await
    }

    /// Executes a request about one of this node's disks.
    pub(super) async fn handle_disk_request(&self, request: DiskRequest) -> Result<DiskResponse> {
        let disks = self.storage.chunk_store();
        let dir = Path::new(&request.path);
        let before = disks.capacity().await;
        let change = match request.action {
            DiskAction::Show => DiskChange::Unchanged,
            DiskAction::Add { .. } => disks.add(dir).await?,
            DiskAction::Drain { .. } => disks.drain(dir, false).await?,
            DiskAction::CheckDrain => disks.drain(dir, true).await?,
        };
        let report = disks.report_of(dir).await?;
        let mut message = if request.action == DiskAction::CheckDrain {
            self.describe_drain(&request.path, change)
        } else {
            self.describe_disk(&request.path, change, report.as_ref())
        };
        if let DiskAction::Add { keeps_weight } | DiskAction::Drain { keeps_weight } =
            request.action
            && change != DiskChange::Unchanged
        {
            self.local.heartbeat_now.notify_one();
            let [before, after] = [before, disks.capacity().await].map(weight_of);
            if !keeps_weight && (before != after || change == DiskChange::Forgotten) {
                message += &self.adjust_weight(before, after).await;
            }
        }
        let disk = report.map(disk_status);
        Ok(DiskResponse { message, disk })
    }

    /// Completes "would".
    fn describe_drain(&self, path: &str, change: DiskChange) -> String {
        let node = self.local.id;
        if change == DiskChange::Forgotten {
            format!("forget the failed disk {path} of node {node}")
        } else {
            format!("move the chunks in {path} to the other disks of node {node}")
        }
    }

    fn describe_disk(&self, path: &str, change: DiskChange, report: Option<&DiskReport>) -> String {
        let node = self.local.id;
        let Some(report) = report else {
            return format!("node {node} no longer stores chunks in {path}");
        };
        let in_use = format!("node {node} stores chunks in {path}");
        match (change, report.state) {
            (
                DiskChange::Added {
                    shares_data_disk: true,
                },
                _,
            ) => format!(
                "{in_use}, which is on the file system of its data directory; if it is meant to be a \
                 disk of its own, drain it and mount that disk"
            ),
            (DiskChange::DrainCancelled, _) => format!("{in_use} again; the drain is cancelled"),
            (_, DiskState::Drained) if report.dir == self.local.data => {
                format!("node {node} no longer stores chunks in its data directory")
            }
            (_, DiskState::Drained) => {
                format!("{path} of node {node} is drained, and can be unmounted")
            }
            (_, DiskState::Draining) => format!(
                "node {node} is draining {path}; keep it mounted until `dfs disk ls` shows it as \
                 drained"
            ),
            (_, DiskState::Healthy | DiskState::Rebalancing) => in_use,
            (_, state) => format!("{path} of node {node} is {}", state.as_str()),
        }
    }

    /// Gives this node the weight of its new capacity if it had that of the old one. Any other weight
    /// is the operator's choice, or includes a failed disk. Returns the end of a message.
    async fn adjust_weight(&self, before: u32, after: u32) -> String {
        let node = self.local.id;
        let adjusting = async {
            self.cluster.catch_up_with_root().await?;
            let view = self.cluster.view();
            let weight = view.node(node).ok_or_else(|| no_node(node))?.weight;
            if weight != before || weight == after || after == 0 {
                return Ok(weight);
            }
            let command = RootCommand::SetWeight {
                node,
                weight: after,
                view_version: None,
            };
            self.cluster.root_command(command).await.map(|_| after)
        };
        let advice = format!("`dfs node weight {node} {after}` gives it the share of its disks");
        let adjusted: Result<Result<u32>, _> =
            tokio::time::timeout(WEIGHT_TIMEOUT, adjusting).await;
        match adjusted {
            Ok(Ok(weight)) if weight == after => format!("; its weight is {after}"),
            Ok(Ok(weight)) if weight == 0 || after == 0 => String::new(),
            Ok(Ok(weight)) => format!("; its weight stays {weight}, and {advice}"),
            _ => format!("; its weight may not have changed, and {advice}"),
        }
    }
}
