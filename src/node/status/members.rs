//! Lists the nodes of the cluster with their state, for operators and for decommissioning.

use crate::cluster::liveness::rejects_chunks;
use crate::cluster::view::locations::all_locations_known;
use crate::status::component::Status;
use dfs_core::error::Result;
use dfs_core::types::NodeId;
use dfs_proto::{GroupLocation, MemberInfo, NodeState};
use std::collections::BTreeSet;

impl Status {
    /// Returns the nodes whose chunks may rightly be on handoff nodes.
    pub(super) async fn nodes_without_space(&self) -> BTreeSet<NodeId> {
        let mut heartbeats = self.last_heartbeats().await.unwrap_or_default();
        heartbeats.retain(|(.., heartbeat)| {
            let repair = heartbeat.repair.as_ref();
            rejects_chunks(heartbeat) || repair.is_some_and(|it| it.misplaced > 0)
        });
        heartbeats.into_iter().map(|(node, ..)| node).collect()
    }

    /// Returns all nodes that ever joined, including removed ones, with the data of their latest
    /// heartbeats.
    pub(crate) async fn member_infos(&self) -> Result<Vec<MemberInfo>> {
        let view = self.cluster.view();
        let (heartbeats, down) = self.verify_heartbeats(self.last_heartbeats().await?).await;
        let drained = |id: NodeId| {
            let locations = &view.groups;
            let has_replica = locations.iter().any(|location| {
                let mut all = location.voters.iter().chain(&location.learners);
                all.any(|(_, node)| *node == id)
            });
            // An uncommitted membership change may be rolled back, which would make a former member
            // a member again.
            let is_stable = |location: &GroupLocation| {
                location.stable_voters().count() == location.voters.len()
            };
            let known = all_locations_known(locations.iter()) && locations.iter().all(is_stable);
            let in_ring = view.rings.iter().any(|ring| ring.nodes().contains(&id));
            known && !has_replica && !in_ring && !view.may_lack_fragments(&heartbeats)
        };
        let members = view.cluster.nodes.iter().map(|info| {
            let latest = heartbeats.iter().find(|(node, ..)| *node == info.node);
            let heartbeat = latest.map(|(_, _, heartbeat)| heartbeat);
            let state = match info.state {
                NodeState::Removed => "removed",
                NodeState::Joining => "joining",
                NodeState::Draining if drained(info.node) => "drained",
                NodeState::Draining => "draining",
                NodeState::Member if heartbeat.is_some_and(|it| it.is_unreachable) => "unreachable",
                NodeState::Member if view.offline.contains(&info.node) => "offline",
                NodeState::Member if down.contains(&info.node) => "silent",
                NodeState::Member => "online",
            };
            MemberInfo {
                node: info.node,
                address: info.address.clone(),
                zone: info.zone.clone(),
                rack: info.rack.clone(),
                version: info.version.clone(),
                state: state.into(),
                weight: info.weight,
                silent_ms: latest.map(|(_, unresponsive, _)| *unresponsive),
                groups: heartbeat
                    .map(|heartbeat| {
                        heartbeat
                            .replicas
                            .iter()
                            .map(|replica| replica.group)
                            .collect()
                    })
                    .unwrap_or_default(),
                disk_total: heartbeat.map_or(0, |heartbeat| heartbeat.space_for_chunks().0),
                disk_available: heartbeat.map_or(0, |heartbeat| heartbeat.space_for_chunks().1),
                chunks: heartbeat.map_or(0, |heartbeat| heartbeat.chunks),
                chunk_bytes: heartbeat.map_or(0, |heartbeat| heartbeat.chunk_bytes),
            }
        });
        Ok(members.collect())
    }
}
