//! Publishes this node's faults, asks other nodes for theirs, and decides whether this node is ready
//! for the clients of its gateways.

use crate::cluster::component::Cluster;
use crate::cluster::topology::tolerance::FIVE_VOTERS;
use crate::peers::unanswered::DOWN_AFTER;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, NodeId};
use dfs_proto::{Fault, FaultReport, call};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// Time that a node has to report its faults, including the time to connect to it. It needs no disk.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that it gives to the nodes that it pings meanwhile.
const PING_TIMEOUT: Duration = Duration::from_millis(500);

/// Another node's response to [`Cluster::ask_faults`].
pub(crate) struct PeerFaults {
    pub report: FaultReport,
    /// The pinged nodes that responded to it.
    pub reached: Vec<NodeId>,
}

/// Describes a fault of a node that the caller has named. Any user may see the text.
pub(crate) fn describe(fault: Fault) -> &'static str {
    match fault {
        Fault::LinkDown => "its link to another node is down",
        Fault::DiskFull => "its disk is full",
        Fault::ClockWrong => "its clock is wrong",
        Fault::Unreachable => "other nodes cannot reach it",
        Fault::DiskHung => "its disk does not respond",
    }
}

impl Cluster {
    /// Returns what this node has found out about itself and its links.
    pub(crate) fn faults(&self) -> FaultReport {
        self.faults.lock().clone()
    }

    /// Replaces this node's faults, and reports a change to the root leader at once.
    pub(crate) fn set_faults(&self, faults: Vec<Fault>, has_stalled_disk: bool) {
        let mut report = self.faults.lock();
        report.has_stalled_disk = has_stalled_disk;
        if report.faults != faults {
            report.faults = faults;
            self.replicas.mark_all_for_visit();
            self.local.heartbeat_now.notify_one();
        }
    }

    /// Checks that a load balancer should send requests to this node. A full disk is no obstacle,
    /// and neither is a link that leads to no leader.
    ///
    /// # Errors
    /// `unavailable`, with the cause.
    pub(crate) fn ensure_ready(&self) -> Result<()> {
        let not_ready = |why: &str| {
            let why = format!("node {} is not ready ({why})", self.local.id);
            Err(Error::unavailable(why).hint("use another node; `dfs status` has the details"))
        };
        let report = self.faults();
        for fault in [Fault::DiskHung, Fault::Unreachable, Fault::ClockWrong] {
            if report.has(fault) {
                return not_ready(describe(fault));
            }
        }
        let down = self.peers.down();
        let mut failed = down.clone();
        let now = self.env.clock.now();
        for (node, at) in self.hung_peers.lock().iter() {
            if now < *at + DOWN_AFTER {
                failed.insert(*node);
            }
        }
        for group in GroupId::BUILTIN {
            if let Some(lost) = self.lost_quorum(group, &failed) {
                return Err(Error::no_quorum(group, &lost.down));
            }
        }
        if down.is_empty() {
            return Ok(());
        }
        for group in self.located_groups() {
            // Any other shard counts only if other nodes can serve it.
            if let Some(node) = self.leader_of(group).filter(|node| down.contains(node))
                && (GroupId::BUILTIN.contains(&group) || report.cut_off.contains(&node))
            {
                return not_ready(&format!(
                    "it cannot reach node {node}, which leads group {group}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the most witnesses. With this node, they are five, or as many as a group has voters.
    pub(crate) fn witnesses_max(&self) -> usize {
        self.view().tolerance.voters().max(FIVE_VOTERS) - 1
    }

    /// Returns the nodes with which this one compares itself: the next members that are not down.
    pub(crate) fn witnesses(&self) -> Vec<NodeId> {
        let view = self.view();
        let down = self.peers.down();
        let mut nodes: Vec<NodeId> = view.members().map(|info| info.node).collect();
        nodes.retain(|node| *node != self.local.id && !down.contains(node));
        nodes.sort_by_key(|node| (*node < self.local.id, *node));
        nodes.truncate(self.witnesses_max());
        nodes
    }

    /// Asks nodes for their faults, and has each ping the nodes in `ping`. Leaves out those that do
    /// not respond.
    pub(crate) async fn ask_faults(
        &self,
        mut nodes: Vec<NodeId>,
        ping: &[NodeId],
    ) -> BTreeMap<NodeId, PeerFaults> {
        let down = self.peers.down();
        nodes.retain(|node| *node != self.local.id && !down.contains(node));
        let limit = self.peers.with_round_trips(REPORT_TIMEOUT);
        let ask = |node| async move {
            let request = call::Faults {
                ping: ping.to_vec(),
            };
            let response = timeout(limit, self.peers.call(node, request, REPORT_TIMEOUT)).await;
            let (report, reached) = response.ok()?.ok()?;
            Some((node, PeerFaults { report, reached }))
        };
        let responses = join_all(nodes.into_iter().map(ask)).await;
        responses.into_iter().flatten().collect()
    }

    /// Pings nodes for a peer that cannot reach them, and returns those that respond.
    pub(crate) async fn ping_for_peer(&self, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
        let view = self.view();
        let down = self.peers.down();
        nodes.retain(|node| view.node(*node).is_some() && !down.contains(node));
        let limit = self.peers.with_round_trips(PING_TIMEOUT);
        let ping = |node| async move {
            let responds = timeout(limit, self.ping(node)).await == Ok(true);
            responds.then_some(node)
        };
        let reached = join_all(nodes.into_iter().map(ping)).await;
        reached.into_iter().flatten().collect()
    }
}
