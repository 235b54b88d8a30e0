//! Finds out why a node does not respond to this one. As in SWIM, each node pings one other node a
//! second, and has witnesses ping those that are down. If most witnesses reach such a node, the link
//! is down. If they do not, but the node keeps dialling, it is deaf: it sends and does not receive.

use crate::cluster::component::Cluster;
use dfs_core::types::NodeId;
use dfs_env::worker::{Errors, Worker};
use dfs_proto::PINGED_NODES_MAX;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval between two rounds of pings.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// A finding starts or ends once this many more rounds have spoken for that than against it. A node
/// that has just come back responds to some nodes a moment earlier than to others.
const ROUNDS_TO_CHANGE: u32 = 3;

/// Checks this node's links, and publishes the findings in its fault report.
#[derive(Default)]
pub(crate) struct LinkWorker {
    /// The node that the rotation pinged last.
    last: NodeId,
    /// The nodes that have not responded since they were pinged.
    pending: Arc<Mutex<BTreeSet<NodeId>>>,
    /// The findings about the nodes that are down.
    suspects: BTreeMap<NodeId, Suspect>,
}

#[derive(Default)]
struct Suspect {
    reached_by_others: Finding,
    dials: Finding,
}

/// An observation with hysteresis.
#[derive(Default)]
struct Finding {
    holds: bool,
    /// Rounds that have contradicted `holds`, less those that have confirmed it since.
    against: u32,
}

impl Finding {
    fn observe(&mut self, holds: bool) {
        if holds == self.holds {
            self.against = self.against.saturating_sub(1);
        } else if self.against + 1 < ROUNDS_TO_CHANGE {
            self.against += 1;
        } else {
            *self = Finding { holds, against: 0 };
        }
    }
}

impl LinkWorker {
    /// Pings the next node, and those that owe a response. `Peers::down` shows the results.
    fn start_pings(&mut self, cluster: &Arc<Cluster>, members: &BTreeSet<NodeId>, down: &[NodeId]) {
        let next = members.iter().find(|node| **node > self.last);
        let Some(next) = next.or(members.first()).copied() else {
            return;
        };
        self.last = next;
        let mut pending = self.pending.lock();
        pending.retain(|node| members.contains(node));
        for node in down.iter().copied().chain([next]) {
            if pending.len() < PINGED_NODES_MAX {
                pending.insert(node);
            }
        }
        for node in pending.iter().copied() {
            let pinger = cluster.clone();
            let pending = self.pending.clone();
            let ping = async move {
                if pinger.ping(node).await {
                    pending.lock().remove(&node);
                }
            };
            cluster.env.spawn.spawn("ping", Box::pin(ping));
        }
    }

    async fn examine(&mut self, cluster: &Arc<Cluster>, down: &[NodeId]) {
        let witnesses = cluster.ask_faults(cluster.witnesses(), down).await;
        let witnesses = Vec::from_iter(witnesses.into_values().map(|it| it.reached));
        let dialling = join_all(down.iter().map(|node| cluster.is_dialled_by(*node))).await;
        for (node, dials) in down.iter().zip(dialling) {
            let reached = witnesses.iter().filter(|reached| reached.contains(node));
            let suspect = self.suspects.entry(*node).or_default();
            suspect
                .reached_by_others
                .observe(2 * reached.count() > witnesses.len());
            suspect.dials.observe(dials);
        }
    }

    fn publish(&self, cluster: &Arc<Cluster>) {
        let mut report = cluster.faults.lock();
        report.cut_off.clear();
        report.deaf.clear();
        for (node, suspect) in &self.suspects {
            if suspect.reached_by_others.holds {
                report.cut_off.push(*node);
            } else if suspect.dials.holds {
                report.deaf.push(*node);
            }
        }
    }
}

impl Worker for LinkWorker {
    type Component = Cluster;
    const NAME: &'static str = "links";

    async fn start(&mut self, cluster: &Arc<Cluster>) {
        self.last = cluster.local.id;
    }

    async fn wait(&mut self, cluster: &Arc<Cluster>) {
        cluster.env.wait_for_tick(ROUND_INTERVAL).await;
    }

    async fn work(&mut self, cluster: &Arc<Cluster>, _: &Errors) {
        let view = cluster.view();
        let mut members: BTreeSet<NodeId> = view.members().map(|info| info.node).collect();
        members.remove(&cluster.local.id);
        let mut down = Vec::from_iter(&cluster.peers.down() & &members);
        down.truncate(PINGED_NODES_MAX);
        self.start_pings(cluster, &members, &down);
        self.suspects.retain(|node, _| down.contains(node));
        if !down.is_empty() {
            self.examine(cluster, &down).await;
        }
        self.publish(cluster);
    }
}

impl Cluster {
    /// Returns whether a handshake from a node's address is in progress.
    async fn is_dialled_by(&self, node: NodeId) -> bool {
        let Some((endpoint, known)) = self.endpoint().zip(self.view().address(node)) else {
            return false;
        };
        let resolved = tokio::time::timeout(ROUND_INTERVAL, endpoint.resolve(&known.address)).await;
        matches!(resolved, Ok(Ok(address)) if endpoint.has_unfinished_handshake(address))
    }
}
