//! The root leader's side of node heartbeats: records them, and responds with the liveness of all
//! nodes and the changed group locations.

use crate::cluster::component::Cluster;
use crate::cluster::liveness::Liveness;
use crate::cluster::view::locations::fresh_until;
use crate::replica::group::RootGroup;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{GroupId, NodeId};
use dfs_proto::{
    GroupLocation, HeartbeatResponse, LocationCursor, LocationDelta, NodeHeartbeat, NodeState,
};
use parking_lot::{MappedMutexGuard, MutexGuard};

impl Cluster {
    /// Returns the heartbeats that this node has received in its current term as root leader.
    pub(crate) fn liveness(&self, root: &RootGroup) -> MappedMutexGuard<'_, Liveness> {
        let term = root.raft.status().term;
        let now = self.env.clock.now();
        MutexGuard::map(self.liveness.lock(), |liveness| liveness.in_term(term, now))
    }

    /// Handles a node heartbeat as root leader, after a majority has confirmed the leadership.
    pub(crate) async fn handle_node_heartbeat(
        &self,
        root: &RootGroup,
        from: NodeId,
        heartbeat: NodeHeartbeat,
    ) -> Result<HeartbeatResponse> {
        let term = root.raft.term();
        root.raft.background_read_barrier().await?;
        let (known, version) = root.read(|view| {
            let version = dfs_root::cluster(view)?.view;
            Ok((dfs_root::node(view, from)?, version))
        })?;
        let state = known.map(|node| node.state);
        if state == Some(NodeState::Joining) {
            let why = format!("node {from} has not registered its first start yet");
            return Err(Error::new(Code::Busy, why));
        }
        if state.is_none_or(|state| state == NodeState::Removed) {
            let error = Error::new(Code::Denied, format!("node {from} is not in the cluster"));
            let error = error.because(Reason::NodeRemoved);
            return Err(error.hint("the node was removed; join again with an empty directory"));
        }
        let groups = heartbeat.replicas.iter().map(|replica| replica.group);
        let groups = groups.chain(heartbeat.awaiting_repair.iter().copied());
        let destroyed = root.read(|view| {
            let is_destroyed =
                groups.map(|group| Ok((group, dfs_root::is_destroyed(view, group)?)));
            let all: Vec<(GroupId, bool)> = is_destroyed.collect::<Result<_>>()?;
            Ok(all.into_iter().filter(|(_, destroyed)| *destroyed))
        })?;
        let destroyed = destroyed.map(|(group, _)| group).collect();
        self.peers
            .clock()
            .advance_to(heartbeat.time.max(root.time()));
        let wall_clock = &self.peers.wall_clock;
        wall_clock.record(from, &heartbeat.extensions);
        // An update sorts the clocks of all nodes, so it does not run for every heartbeat.
        if from == self.local.id || !wall_clock.read().is_agreed {
            wall_clock.update();
        }
        let now = self.env.clock.now();
        let reported = heartbeat.location_cursor;
        let mut liveness = self.liveness(root);
        // A heartbeat starts to age only after the round trips that the next one may need.
        liveness.record(from, heartbeat, self.peers.with_round_trips(now));
        let known = self.view();
        let members = known.members().map(|node| node.node);
        let offline = liveness.offline(members, now, self.offline_after());
        let online: Vec<NodeId> = liveness.online(now).into_iter().collect();
        drop(liveness);
        if from != self.local.id && !known.online.contains(&from) && online.contains(&from) {
            // The leader too learns who is online from the response to its own heartbeat.
            self.local.heartbeat_now.notify_one();
        }
        Ok(HeartbeatResponse {
            view: version,
            online,
            offline: offline.into_iter().collect(),
            groups: self.location_delta(root, term, reported)?,
            destroyed,
            time: self.peers.clock().now(),
            extensions: wall_clock.report(),
        })
    }

    /// Returns the group location changes after a node's cursor. `term` is the term in which this
    /// node leads the root group.
    ///
    /// # Errors
    /// `redirect` if that term is over: its heartbeats have been discarded, and the next leader
    /// numbers its changes independently.
    pub(crate) fn location_delta(
        &self,
        root: &RootGroup,
        term: u64,
        reported: LocationCursor,
    ) -> Result<LocationDelta> {
        let mut log = self.location_log.lock();
        let (until, log) = &mut *log;
        let began = self.env.clock.now();
        let locations = match *until {
            Some((until, then)) if then == term && began < until => None,
            _ => Some(self.all_group_locations(root)?),
        };
        if root.raft.term() != term {
            return Err(Error::new(
                Code::Redirect,
                "another node leads the root group",
            ));
        }
        if let Some(locations) = locations {
            log.update(term, locations);
            *until = Some((fresh_until(began, self.env.clock.now()), term));
        }
        Ok(log.since(reported))
    }

    /// Returns the locations of all groups, as known to the root leader.
    pub(crate) fn all_group_locations(&self, root: &RootGroup) -> Result<Vec<GroupLocation>> {
        let shards =
            root.read(|view| Ok((dfs_root::shards(view)?, dfs_root::removed_shards(view)?)))?;
        let now = self.env.clock.now();
        let locations = self.liveness(root).locations(now, &shards.0, &shards.1);
        root.read(|view| {
            let mut left = Vec::with_capacity(locations.len());
            for location in locations {
                if !dfs_root::is_destroyed(view, location.group)? {
                    left.push(location);
                }
            }
            Ok(left)
        })
    }

    /// Returns the last heartbeat of every node. Called on the root group's leader.
    pub(crate) fn last_heartbeats_as_leader(&self, root: &RootGroup) -> Vec<LastHeartbeat> {
        let now = self.env.clock.now();
        let view = self.view();
        let liveness = self.liveness(root);
        let heartbeats = view.members().filter_map(|info| {
            let (age, heartbeat) = liveness.last(info.node, now)?;
            let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            let heartbeat = NodeHeartbeat {
                is_unreachable: liveness.is_unreachable(info.node, now),
                ..heartbeat.clone()
            };
            Some((info.node, age, heartbeat))
        });
        heartbeats.collect()
    }
}

/// A node's last heartbeat: the node, the heartbeat's age in milliseconds, and its content.
pub(crate) type LastHeartbeat = (NodeId, u64, NodeHeartbeat);
