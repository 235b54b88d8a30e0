//! Tells how far the drain of a node is, and what keeps it from finishing. Polled by `dfs node drain
//! --wait`.

use crate::cluster::liveness::{group_name, is_full, rejects_chunks};
use crate::cluster::root_leader::LastHeartbeat;
use crate::cluster::view::ClusterState;
use crate::placement::component::Placement;
use crate::placement::decommission::no_node;
use dfs_core::error::Result;
use dfs_core::types::NodeId;
use dfs_proto::{DrainProgress, GroupLocation, NodeState};

/// Obstacles that are reported at once. The next ones follow when these are gone.
const OBSTACLES_MAX: usize = 5;

impl Placement {
    /// Returns the progress of a node's drain, which need not have started.
    pub(crate) async fn drain_progress(&self, node: NodeId) -> Result<DrainProgress> {
        self.cluster.catch_up_with_root().await?;
        let members = self.status.member_infos().await?;
        let found = members.into_iter().find(|member| member.node == node);
        let member = found.filter(|member| member.state != "removed");
        let member = member.ok_or_else(|| no_node(node))?;
        let heartbeats = self.status.last_heartbeats().await?;
        let view = self.cluster.view();
        let others = heartbeats.iter().filter(|(from, ..)| *from != node);
        let copied =
            others.filter_map(|(from, _, it)| Some((*from, it.repair.as_ref()?.copied_bytes)));
        let is_drained = member.state == "drained";
        Ok(DrainProgress {
            is_draining: is_drained || member.state == "draining",
            is_drained,
            replicas: groups_on(&view, node).count() as u64,
            stored_bytes: member.chunk_bytes,
            copied_bytes: copied.collect(),
            obstacles: obstacles(&view, &heartbeats, node),
        })
    }
}

fn groups_on(view: &ClusterState, node: NodeId) -> impl Iterator<Item = &GroupLocation> {
    view.groups.iter().filter(move |location| {
        let mut all = location.voters.iter().chain(&location.learners);
        all.any(|(_, on)| *on == node)
    })
}

/// Describes what a drain waits for that does not resolve by itself soon.
fn obstacles(view: &ClusterState, heartbeats: &[LastHeartbeat], draining: NodeId) -> Vec<String> {
    let has_replicas = groups_on(view, draining).next().is_some();
    let has_chunks = view.rings.iter().any(|it| it.nodes().contains(&draining))
        || view.may_lack_fragments(heartbeats);
    let mut found = Vec::new();
    if let Some(widest) = view.widest_redundancy()
        && view.rings.newest().nodes().len() < widest.width()
    {
        let width = widest.width();
        found.push(format!("{widest} needs {width} other nodes; add a node"));
    }
    for info in view.members().filter(|it| it.state == NodeState::Member) {
        let node = info.node;
        let last = heartbeats.iter().find(|(from, ..)| *from == node);
        let last = last.map(|(_, _, heartbeat)| heartbeat);
        let is_owed = has_chunks
            && view.rings.newest().nodes().contains(&node)
            && last.is_none_or(|it| it.clean_epoch < view.newest_epoch());
        let Some(heartbeat) = last.filter(|_| view.online.contains(&node)) else {
            if is_owed || has_replicas {
                found.push(format!(
                    "node {node} is down and cannot take over; start it, or remove it with `dfs \
                     node rm --force {node}`"
                ));
            }
            continue;
        };
        let repair = heartbeat.repair.as_ref().filter(|_| is_owed);
        let missing = repair.map_or(0, |it| it.missing.saturating_sub(it.lost));
        if (is_owed && rejects_chunks(heartbeat)) || (has_replicas && is_full(heartbeat)) {
            found.push(format!(
                "node {node} has no free space; free some, lower its weight, or add a node"
            ));
        } else if missing > 0 {
            found.push(format!(
                "node {node} cannot fetch {missing} of its chunk copies; start the nodes that are \
                 down, and see `dfs status`"
            ));
        }
    }
    for location in view.groups.iter().filter(|it| it.leader.is_none()) {
        let name = group_name(location.group, &location.prefix);
        found.push(format!("{name} has no leader; see `dfs status`"));
    }
    found.truncate(OBSTACLES_MAX);
    found
}
