//! Pure: the inputs of an impact calculation: the state of the cluster, and a change of its nodes.

use crate::cluster::root_leader::LastHeartbeat;
use crate::cluster::view::{ClusterState, ring_epoch};
use crate::placement::decommission::no_node;
use dfs_core::error::{Error, Result};
use dfs_core::types::{NodeId, Redundancy, ReplicaId};
use dfs_proto::{
    GroupLocation, NodeChange, NodeFacts, NodeHeartbeat, NodeInfo, NodeSelection, NodeState, Reach,
    ReplicaReport,
};
use dfs_ring::Ring;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The state of the cluster.
pub(super) struct Survey {
    pub view: Arc<ClusterState>,
    /// From the root leader, and older than `live`.
    pub locations: Vec<GroupLocation>,
    /// The root leader's last heartbeats, also of nodes that are down.
    pub heard: Vec<LastHeartbeat>,
    /// The state of each node that has just responded.
    pub live: BTreeMap<NodeId, NodeHeartbeat>,
    /// What nodes have just measured of their disks and links. A node without an entry is assumed to
    /// have no such fault.
    pub facts: BTreeMap<NodeId, NodeFacts>,
    pub offline_after: Duration,
}

impl Survey {
    /// Returns the newest ring epoch.
    pub fn newest_epoch(&self) -> Result<dfs_ring::Epoch> {
        let newest = self.view.cluster.epochs.last().map(ring_epoch);
        newest.ok_or_else(|| Error::unavailable("this node does not know the ring yet"))
    }

    /// Returns the ring of the nodes that are not offline, which gives the acting sets of replicas.
    pub fn acting_ring(&self) -> Result<Ring> {
        let mut epoch = self.newest_epoch()?;
        epoch
            .members
            .retain(|member| !member.is_occupied() || !self.view.is_down(member.node));
        Ring::build(&epoch)
    }

    /// Returns the newest heartbeat of a node, however old.
    pub fn last_known(&self, node: NodeId) -> Option<&NodeHeartbeat> {
        let heard = || self.heard.iter().find(|(from, ..)| *from == node);
        (self.live.get(&node)).or_else(|| heard().map(|(_, _, heartbeat)| heartbeat))
    }

    /// Returns the redundancies of the chunks that are stored, or may be written next.
    pub fn redundancies(&self) -> Vec<Redundancy> {
        self.view.redundancies_at_risk(self.live.values())
    }

    /// Returns whether a node has failed to write and sync a file in its data directory.
    pub fn cannot_sync(&self, node: NodeId) -> bool {
        let data = (self.facts.get(&node)).and_then(|it| it.machine.directories.first());
        data.is_some_and(|(_, facts)| !facts.as_ref().is_ok_and(|it| it.sync_us.is_ok()))
    }

    /// Returns whether one of two nodes has failed to connect to the other.
    pub fn are_cut_off(&self, one: NodeId, other: NodeId) -> bool {
        [(one, other), (other, one)].iter().any(|(from, to)| {
            let mut links = self.facts.get(from).into_iter().flat_map(|it| &it.links);
            links.any(|(node, reach)| node == to && !matches!(reach, Reach::Connected { .. }))
        })
    }

    /// Returns the state of a group's replica, if it is running.
    pub fn running(
        &self,
        location: &GroupLocation,
        (replica, node): (ReplicaId, NodeId),
    ) -> Option<&ReplicaReport> {
        let heartbeat = self.live.get(&node)?;
        let is_it = |it: &&ReplicaReport| it.group == location.group && it.replica == replica;
        let report = heartbeat.replicas.iter().find(is_it)?;
        let NodeHeartbeat {
            awaiting_repair, ..
        } = heartbeat;
        let is_closed = awaiting_repair.contains(&location.group);
        (!report.broken && !is_closed && !location.broken.contains(&replica)).then_some(report)
    }

    /// Returns the nodes with a running voter that [is behind](is_behind).
    pub fn nodes_behind(&self) -> Vec<NodeId> {
        let mut behind = BTreeSet::new();
        for location in &self.locations {
            for voter in &location.voters {
                let report = self.running(location, *voter);
                if report.is_some_and(|report| is_behind(report, location)) {
                    behind.insert(voter.1);
                }
            }
        }
        behind.into_iter().collect()
    }
}

/// Returns whether a replica lacks what its leader had applied before the survey started.
pub(super) fn is_behind(report: &ReplicaReport, location: &GroupLocation) -> bool {
    report.applied < location.applied || report.term < location.term
}

/// A change of the nodes.
pub(super) struct TopologyChange {
    /// The nodes that change, sorted.
    pub nodes: Vec<NodeId>,
    /// Those that are unavailable at once.
    pub absent: Vec<NodeId>,
    /// Those whose replicas and leaders move away.
    pub leaving: Vec<NodeId>,
    /// The records of all nodes afterwards.
    pub records: Vec<NodeInfo>,
    /// The ring gets a new epoch, instead of only skipping the absent nodes.
    pub opens_epoch: bool,
}

impl TopologyChange {
    /// Applies a request to the nodes of a view.
    ///
    /// # Errors
    /// `not_found` if it names a node that is not in the cluster, or none at all.
    pub fn new(view: &ClusterState, request: &NodeChange) -> Result<TopologyChange> {
        let nodes = match request {
            NodeChange::Stop(selection) => select(view, selection)?,
            NodeChange::Drain(node)
            | NodeChange::Remove(node)
            | NodeChange::Weight { node, .. } => vec![*node],
        };
        for node in &nodes {
            let info = view.node(*node);
            info.filter(|info| info.state != NodeState::Removed)
                .ok_or_else(|| no_node(*node))?;
        }
        let mut records = view.cluster.nodes.clone();
        for info in records.iter_mut().filter(|it| nodes.contains(&it.node)) {
            match request {
                NodeChange::Stop(_) => {}
                NodeChange::Drain(_) => info.state = NodeState::Draining,
                NodeChange::Remove(_) => info.state = NodeState::Removed,
                NodeChange::Weight { weight, .. } => info.weight = *weight,
            }
        }
        let nodes_if = |holds: bool| if holds { nodes.clone() } else { Vec::new() };
        let is_stop = matches!(request, NodeChange::Stop(_));
        Ok(TopologyChange {
            absent: nodes_if(is_stop || matches!(request, NodeChange::Remove(_))),
            leaving: nodes_if(!matches!(request, NodeChange::Weight { .. })),
            records,
            opens_epoch: !is_stop,
            nodes,
        })
    }
}

fn select(view: &ClusterState, selection: &NodeSelection) -> Result<Vec<NodeId>> {
    let NodeSelection { nodes, zone, rack } = selection;
    let mut nodes: BTreeSet<NodeId> = nodes.iter().copied().collect();
    if zone.is_some() || rack.is_some() {
        let is_inside = |info: &&NodeInfo| {
            zone.as_ref().is_none_or(|zone| *zone == info.zone)
                && rack.as_ref().is_none_or(|rack| *rack == info.rack)
        };
        let inside: Vec<&NodeInfo> = view.members().filter(is_inside).collect();
        if inside.is_empty() {
            let zone = zone.iter().map(|zone| format!("zone `{zone}`"));
            let place = zone.chain(rack.iter().map(|rack| format!("rack `{rack}`")));
            let why = format!("no node is in {}", Vec::from_iter(place).join(" and "));
            return Err(Error::not_found(why).hint("`dfs node ls` shows the zones and racks"));
        }
        nodes.extend(inside.iter().map(|info| info.node));
    }
    if nodes.is_empty() {
        Err(Error::usage("no node was named").hint("name a node, a zone or a rack"))
    } else {
        Ok(nodes.into_iter().collect())
    }
}
