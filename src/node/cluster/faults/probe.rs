//! Asks the other nodes directly for what the root leader would tell this one: which of them
//! respond, where the groups are, and whether there is a newer cluster view. A healthy cluster sends
//! no probes.

use crate::cluster::component::{Cluster, HEARTBEAT_TIMEOUT};
use crate::cluster::faults::quorum::count_voters;
use crate::cluster::liveness::{REMOVED_PREFIX, has_hung_disk, unknown_location};
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, LogIndex, NodeId};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::{GroupLocation, NodeReport, call};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Probes start after this long without a response from the root leader: two heartbeats.
const PROBE_AFTER: Duration = Duration::from_secs(2);
/// Pause between two rounds of probes.
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// Time that a node has to respond, including the time to connect to it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Nodes that one round probes in rotation, and that it probes again because they did not respond.
/// Bounded, because all nodes of a large cluster may be probing.
const ROUND_NODES_MAX: usize = 32;
/// Records of registered shards in one report: about 10,000. Their replicas report the others.
const REGISTERED_BYTES_MAX: usize = 512 << 10;

/// Probes all nodes while the root group is unreachable, and otherwise the missing voters of groups
/// that seem to have no quorum.
#[derive(Default)]
pub(crate) struct ProbeWorker {
    /// Where the rotation continues.
    next: usize,
    /// The nodes that did not respond in the last round.
    failed: BTreeSet<NodeId>,
}

impl ProbeWorker {
    /// Chooses the nodes of one round.
    fn select(&mut self, all: &[NodeId]) -> BTreeSet<NodeId> {
        let again = all.iter().filter(|node| self.failed.contains(node));
        let first = self.next % all.len().max(1);
        self.next = first + ROUND_NODES_MAX;
        let rotated = all[first..].iter().chain(&all[..first]);
        let nodes = again.take(ROUND_NODES_MAX);
        let nodes = nodes.chain(rotated.take(ROUND_NODES_MAX));
        nodes.copied().collect()
    }
}

impl Worker for ProbeWorker {
    type Component = Cluster;
    const NAME: &'static str = "probe";

    async fn wait(&mut self, _: &Arc<Cluster>) {
        tokio::time::sleep(ROUND_PAUSE).await;
    }

    async fn work(&mut self, cluster: &Arc<Cluster>, errors: &Errors) {
        cluster.save_view_if_due();
        let is_cut_off = cluster.is_cut_off();
        let all = if is_cut_off {
            Vec::from_iter(cluster.peers.addresses().into_iter().map(|it| it.node))
        } else {
            let dropped = std::mem::take(&mut *cluster.reports.lock());
            cluster.update_prefixes(dropped.groups());
            cluster.missing_voters()
        };
        let reports = cluster.probe(self.select(&all)).await;
        let failed = reports.iter().filter(|(_, report)| report.is_err());
        self.failed = failed.map(|(node, _)| *node).collect();
        if let Err(error) = cluster.fetch_newest_view(&reports).await {
            tracing::debug!(%error, "cannot fetch a newer cluster view from a peer");
            errors.record(&error);
        }
        cluster.has_probed.fetch_or(is_cut_off, Ordering::Relaxed);
    }
}

impl Cluster {
    /// Asks these nodes for their state now, concurrently. An error means that the node did not
    /// respond within `PROBE_TIMEOUT`. This node is skipped. Needs no quorum.
    pub(crate) async fn probe(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> BTreeMap<NodeId, Result<NodeReport>> {
        if self.is_cut_off() {
            let own = self.local_locations();
            self.reports.lock().record(self.local.id, &own);
            self.update_prefixes(own.iter().map(|it| it.group));
        }
        let others: Vec<NodeId> = nodes.into_iter().collect();
        let others = others.into_iter().filter(|node| *node != self.local.id);
        let probes: Vec<_> = others.map(|node| self.probe_one(node)).collect();
        join_all(probes).await.into_iter().collect()
    }

    async fn probe_one(&self, node: NodeId) -> (NodeId, Result<NodeReport>) {
        let sent = self.peers.call(node, call::Probe, PROBE_TIMEOUT);
        let report = tokio::time::timeout(PROBE_TIMEOUT, sent).await;
        let late = |_| Err(Error::unavailable(format!("node {node} did not respond")));
        let report = report.unwrap_or_else(late);
        if let Ok(report) = &report
            && self.is_cut_off()
        {
            self.reports.lock().record(node, &report.groups);
            self.update_prefixes(report.groups.iter().map(|it| it.group));
        }
        if report.as_ref().is_ok_and(|it| has_hung_disk(&it.heartbeat)) {
            self.hung_peers.lock().insert(node, self.env.clock.now());
        }
        (node, report)
    }

    /// Returns whether the root leader has not responded for a while, so that this node probes.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.since_root_contact() >= PROBE_AFTER
    }

    /// Installs the newest view that a probed node has. It may have revocations, or the address of
    /// a root leader that joined during a partition.
    async fn fetch_newest_view(
        &self,
        reports: &BTreeMap<NodeId, Result<NodeReport>>,
    ) -> Result<()> {
        let known = self.view().cluster.version;
        let versions = reports.iter();
        let versions = versions.filter_map(|(node, it)| Some((it.as_ref().ok()?.view, *node)));
        let Some((_, node)) = versions.max().filter(|(version, _)| *version > known) else {
            return Ok(());
        };
        let request = call::View { known };
        match self.peers.call(node, request, HEARTBEAT_TIMEOUT).await? {
            Some(view) => self.install_view(*view).await,
            None => Ok(()),
        }
    }

    /// Returns the voters that groups lack for a quorum, according to the root leader.
    fn missing_voters(&self) -> Vec<NodeId> {
        let view = self.view();
        let members = view.members().map(|info| info.node);
        let absent: BTreeSet<NodeId> = members.filter(|it| !view.online.contains(it)).collect();
        if absent.is_empty() {
            return Vec::new();
        }
        let groups = view.groups.iter();
        let lost = groups.filter_map(|it| count_voters(&it.voters, &it.stable_voter_ids, &absent));
        Vec::from_iter(lost.flat_map(|lost| lost.down).collect::<BTreeSet<_>>())
    }

    /// Returns [`NodeReport::groups`] for this node. The statistics are the root leader's last.
    pub(crate) fn local_locations(&self) -> Vec<GroupLocation> {
        let view = self.view();
        let mut locations = BTreeMap::new();
        // An unreadable root replica is reported and repaired elsewhere.
        let root = self.replicas.initialized_root();
        let registered = root.and_then(|root| {
            root.read(|it| dfs_root::oldest_shards(it, REGISTERED_BYTES_MAX))
                .ok()
        });
        for shard in registered.unwrap_or_default() {
            let location = GroupLocation {
                prefix: shard.prefix.to_string(),
                ..unknown_location(shard.group)
            };
            locations.insert(shard.group, location);
        }
        for (group, running) in self.replicas.all() {
            if !running.machine().has_state() {
                continue;
            }
            let status = running.raft().status();
            let last = view.location(group);
            let last = last.cloned().unwrap_or_else(|| unknown_location(group));
            let prefix = match running.machine().route_prefix() {
                _ if GroupId::BUILTIN.contains(&group) => last.prefix.clone(),
                Some(prefix) => prefix.to_string(),
                None => REMOVED_PREFIX.into(),
            };
            let location = GroupLocation {
                prefix,
                leader: self.leader_of(group),
                term: status.term,
                voters: status.voters,
                stable_voter_ids: status.stable_voters,
                learners: status.learners,
                applied: LogIndex(status.applied),
                ..last
            };
            locations.insert(group, location);
        }
        locations.into_values().collect()
    }
}
