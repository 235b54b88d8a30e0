//! The root leader's side of node heartbeats: records them, and responds with the changes of
//! the nodes' liveness and of the group locations.

use crate::cluster::component::Cluster;
use crate::cluster::liveness::{Liveness, REMOVED_PREFIX, unknown_location};
use crate::cluster::view::locations::LocationLog;
use crate::replica::group::RootGroup;
use crate::storage::GroupView;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{Extensions, GroupId, NodeId};
use dfs_proto::{
    GroupLocation, HeartbeatResponse, LocationCursor, LocationDelta, NodeHeartbeat, NodeState,
};
use parking_lot::{MappedMutexGuard, MutexGuard};
use std::time::Duration;

/// A page of heartbeats ends once it has this size, which is about half a frame.
const HEARTBEAT_PAGE_BYTES: usize = 4 << 20;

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
        let mut destroyed = Vec::new();
        for group in &heartbeat.awaiting_repair {
            if root.read(|view| dfs_root::is_destroyed(view, *group))? {
                destroyed.push(*group);
            }
        }
        self.peers
            .clock()
            .advance_to(heartbeat.time.max(root.time()));
        let wall_clock = &self.peers.wall_clock;
        wall_clock.record(from, heartbeat.clock);
        // An update sorts the clocks of all nodes, so it does not run for every heartbeat.
        if from == self.local.id || !wall_clock.read().is_agreed {
            wall_clock.update();
        }
        let now = self.env.clock.now();
        let reported = heartbeat.location_cursor;
        let known_liveness = heartbeat.liveness_digest;
        let mut liveness = self.liveness(root);
        // A heartbeat starts to age only after the round trips that the next one may need.
        let is_recorded = liveness.record(from, heartbeat, self.peers.with_round_trips(now));
        let known = self.view();
        let members = known.members().map(|node| node.node);
        let published = liveness.published(members, now, self.offline_after());
        let delta = published.since(known_liveness);
        let is_online = published.is_online(from);
        drop(liveness);
        if from != self.local.id && !known.online.contains(&from) && is_online {
            // The leader too learns who is online from the response to its own heartbeat.
            self.local.heartbeat_now.notify_one();
        }
        let mut groups = LocationDelta::default();
        // Otherwise the node ignores the response, and sends its complete list.
        if is_recorded {
            groups = self.location_delta(root, term, reported)?;
            destroyed.extend(self.liveness(root).replicas.destroyed_on(from));
        }
        Ok(HeartbeatResponse {
            view: version,
            liveness: delta,
            groups,
            destroyed,
            time: self.peers.clock().now(),
            clock: wall_clock.read(),
            has_all_replicas: is_recorded,
            load: None,
            extensions: Extensions::default(),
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
        Ok(self.updated_locations(root, term)?.since(reported))
    }

    /// Brings the published locations up to date. Only a new round reads all shards.
    fn updated_locations(
        &self,
        root: &RootGroup,
        term: u64,
    ) -> Result<MutexGuard<'_, LocationLog>> {
        let mut log = self.location_log.lock();
        let mut liveness = self.liveness(root);
        if root.raft.term() != term {
            return Err(Error::new(
                Code::Redirect,
                "another node leads the root group",
            ));
        }
        let now = self.env.clock.now();
        let mut changed = liveness.take_changed(now);
        changed.extend(self.replicas.take_changed_shards());
        let updated = root.read(|view| {
            if log.needs_new_round(term) {
                changed.extend(liveness.replicas.groups());
                changed.extend(dfs_root::shards(view)?.iter().map(|shard| shard.group));
                changed.extend(dfs_root::removed_shards(view)?);
                let all = changed
                    .iter()
                    .map(|group| locate(view, &mut liveness, *group, now));
                log.update(
                    term,
                    all.filter_map(Result::transpose).collect::<Result<_>>()?,
                );
                return Ok(());
            }
            for group in &changed {
                log.set(*group, locate(view, &mut liveness, *group, now)?);
            }
            Ok(())
        });
        updated.inspect_err(|_| liveness.replicas.put_back(changed))?;
        Ok(log)
    }

    /// Returns the locations of all groups, as known to the root leader.
    pub(crate) fn all_group_locations(&self, root: &RootGroup) -> Result<Vec<GroupLocation>> {
        Ok(self.updated_locations(root, root.raft.term())?.all())
    }

    /// Returns a value that changes with the locations that this node publishes as root leader.
    pub(crate) fn published_locations(&self) -> LocationCursor {
        self.location_log.lock().end()
    }

    /// Like [`Self::last_heartbeats_as_leader`], with the replicas.
    pub(crate) fn complete_heartbeats(&self, root: &RootGroup) -> Vec<LastHeartbeat> {
        let mut heartbeats = self.last_heartbeats_as_leader(root);
        for (node, _, heartbeat) in &mut heartbeats {
            heartbeat.replicas = self.liveness(root).replicas.of_node(*node);
        }
        heartbeats
    }

    /// Returns a page of [`Self::complete_heartbeats`], and the first node of the next one.
    pub(crate) fn heartbeat_page(
        &self,
        root: &RootGroup,
        first: NodeId,
    ) -> (Vec<LastHeartbeat>, Option<NodeId>) {
        let mut page = Vec::new();
        let mut bytes = 0;
        let all = self.last_heartbeats_as_leader(root).into_iter();
        for (node, age, mut heartbeat) in all.filter(|(node, ..)| *node >= first) {
            if bytes >= HEARTBEAT_PAGE_BYTES {
                return (page, Some(node));
            }
            heartbeat.replicas = self.liveness(root).replicas.of_node(node);
            bytes += codec::encoded_len(&heartbeat);
            page.push((node, age, heartbeat));
        }
        (page, None)
    }

    /// Returns the last heartbeat of every node, without its replicas. Called on the root leader.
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

/// Returns the location of a group. A registered or removed shard has one even if no leader reports
/// it, and a destroyed one has none.
fn locate(
    view: &GroupView,
    liveness: &mut Liveness,
    group: GroupId,
    now: Duration,
) -> Result<Option<GroupLocation>> {
    let reported = liveness.location(group, now);
    let prefix = if let Some(shard) = dfs_root::shard(view, group)? {
        shard.prefix.to_string()
    } else if dfs_root::is_removed(view, group)? {
        REMOVED_PREFIX.into()
    } else if dfs_root::is_destroyed(view, group)? {
        liveness.replicas.mark_destroyed(group);
        return Ok(None);
    } else {
        return Ok(reported);
    };
    let location = reported.unwrap_or_else(|| unknown_location(group));
    Ok(Some(GroupLocation { prefix, ..location }))
}

/// A node's last heartbeat: the node, the heartbeat's age in milliseconds, and its content.
pub(crate) type LastHeartbeat = (NodeId, u64, NodeHeartbeat);
