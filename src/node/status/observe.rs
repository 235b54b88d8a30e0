//! Collects the state of all nodes and groups for `dfs status`: from the root leader or, while that
//! is unreachable, from the nodes themselves.
//!
//! The root leader needs seconds to miss a node, and knows nothing just after its election. So this
//! node pings every node whose heartbeat is overdue, and asks those without one for their state.
//! That changes only what operators see: placement and repair follow the root leader alone.

use crate::cluster::faults::quorum::count_voters;
use crate::cluster::liveness::{ONLINE_WITHIN, unknown_location};
use crate::cluster::root_leader::LastHeartbeat;
use crate::status::component::Status;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, NodeId};
use dfs_proto::{GroupLocation, ReplicaReport, call};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long the root leader gets to respond, enough for an election. With the probes that follow,
/// this stays within one attempt of a client.
const ROOT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// When the attempts to ask it start. A leader that is up responds before the second.
const ROOT_ATTEMPTS_AFTER_MS: [u64; 5] = [0, 400, 800, 1_300, 1_900];
/// A node is pinged if its last heartbeat is older than this. Heartbeats come every second.
const OVERDUE_AFTER: Duration = Duration::from_millis(1_250);
/// A node that does not answer a ping within this time is silent. It answers even if its disks are
/// busy.
const PING_TIMEOUT: Duration = Duration::from_millis(700);
/// The wait for a ping has this many steps, so that a pause of this process uses up only one.
const PING_STEPS: u32 = 7;
/// Time that a node has to report its state, if the root leader does not know it.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the cluster as this node can observe it.
pub(super) struct Observed {
    /// Why the root leader could not be asked.
    pub root_error: Option<Error>,
    pub heartbeats: Vec<LastHeartbeat>,
    /// In order of group. No leader is on a node that is down.
    pub locations: Vec<GroupLocation>,
    /// Nodes that the root leader has declared offline.
    pub offline: BTreeSet<NodeId>,
    /// The members that do not respond. All others have a recent heartbeat.
    pub down: BTreeSet<NodeId>,
}

impl Status {
    pub(super) async fn observe(&self) -> Observed {
        match self.observe_through_root().await {
            Ok(observed) => observed,
            Err(error) => self.observe_directly(error).await,
        }
    }

    /// Returns the state of the nodes alone, if this node leads the root group and no heartbeat is
    /// overdue. Calls no other node.
    pub(super) fn observe_nodes(&self) -> Option<Observed> {
        let root = self.replicas.leading_root()?;
        let view = self.cluster.view();
        let heartbeats = self.cluster.last_heartbeats_as_leader(&root);
        let ages = ages_of(&heartbeats);
        let is_recent = |node| ages.get(&node).is_some_and(|age| *age <= OVERDUE_AFTER);
        let are_all_recent = view.members().all(|info| is_recent(info.node));
        are_all_recent.then(|| Observed {
            root_error: None,
            heartbeats,
            locations: Vec::new(),
            offline: view.offline.clone(),
            down: BTreeSet::new(),
        })
    }

    async fn observe_through_root(&self) -> Result<Observed> {
        let reported = self.ask_root(|| self.last_heartbeats()).await?;
        let (heartbeats, down) = self.verify_heartbeats(reported).await;
        // Fetched last, so that the locations are no older than the heartbeats.
        let locations = self.ask_root(|| self.current_locations()).await?;
        Ok(Observed {
            root_error: None,
            locations: self.complete_locations(locations, &heartbeats, &down, false),
            offline: self.cluster.view().offline.clone(),
            heartbeats,
            down,
        })
    }

    /// Returns the first response to a query of the root leader. Further attempts start while the
    /// earlier ones wait, because those may wait for a leader that has died.
    async fn ask_root<T, F>(&self, query: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let peers = self.cluster.peers();
        let mut attempts = FuturesUnordered::new();
        for delay in ROOT_ATTEMPTS_AFTER_MS.map(Duration::from_millis) {
            let attempt = query();
            attempts.push(async move {
                if !delay.is_zero() {
                    tokio::time::sleep(peers.with_round_trips(delay)).await;
                }
                attempt.await
            });
        }
        let deadline = Instant::now() + peers.with_round_trips(ROOT_TIMEOUT);
        while let Ok(Some(result)) = timeout_at(deadline, attempts.next()).await {
            match result {
                Err(error) if error.group_without_quorum().is_none() => {}
                result => return result,
            }
        }
        Err(Error::unavailable("no leader responds"))
    }

    /// Asks all nodes that are not known to be down.
    async fn observe_directly(&self, root_error: Error) -> Observed {
        let view = self.cluster.view();
        let mut down = self.cluster.peers().down();
        let members = view.members().map(|info| info.node);
        let asked: Vec<NodeId> = members.filter(|it| !down.contains(it)).collect();
        let mut heartbeats = vec![(self.local.id, 0, self.build_heartbeat().await)];
        for (node, report) in self.cluster.probe(asked).await {
            match report {
                Ok(report) => heartbeats.push((node, 0, report.heartbeat)),
                Err(_) => drop(down.insert(node)),
            }
        }
        let groups = self.cluster.located_groups().into_iter();
        let locations = groups.filter_map(|group| self.cluster.location(group));
        let locations = locations.map(|it| (*it).clone()).collect();
        Observed {
            root_error: Some(root_error),
            locations: self.complete_locations(locations, &heartbeats, &down, true),
            offline: &view.offline & &down,
            heartbeats,
            down,
        }
    }

    /// Checks the nodes whose heartbeats are overdue or absent. Returns the heartbeats, with those
    /// that the root leader lacks, and the members that are down.
    pub(super) async fn verify_heartbeats(
        &self,
        mut heartbeats: Vec<LastHeartbeat>,
    ) -> (Vec<LastHeartbeat>, BTreeSet<NodeId>) {
        let view = self.cluster.view();
        let known_down = self.cluster.peers().down();
        let members: Vec<NodeId> = view.members().map(|info| info.node).collect();
        let ages = ages_of(&heartbeats);
        let is_overdue = |node: &NodeId| match ages.get(node) {
            Some(age) => *age > OVERDUE_AFTER && *age <= ONLINE_WITHIN,
            None => !view.offline.contains(node) && !known_down.contains(node),
        };
        let overdue: Vec<NodeId> = members.iter().copied().filter(is_overdue).collect();
        let pings: Vec<_> = overdue.iter().map(|node| self.responds(*node)).collect();
        let mut silent = BTreeSet::new();
        let mut unknown = Vec::new();
        for (node, responds) in overdue.into_iter().zip(join_all(pings).await) {
            if !responds {
                silent.insert(node);
            } else if !ages.contains_key(&node) {
                unknown.push(self.report_of(node));
            }
        }
        heartbeats.extend(join_all(unknown).await.into_iter().flatten());
        let ages = ages_of(&heartbeats);
        let is_down = |node: &NodeId| {
            let is_recent = ages.get(node).is_some_and(|age| *age <= ONLINE_WITHIN);
            !is_recent || silent.contains(node)
        };
        let down = members.into_iter().filter(is_down).collect();
        (heartbeats, down)
    }

    async fn responds(&self, node: NodeId) -> bool {
        if node == self.local.id {
            return true;
        }
        let peers = self.cluster.peers();
        let step = peers.with_round_trips(PING_TIMEOUT) / PING_STEPS;
        let wait = async {
            for _ in 0..PING_STEPS {
                tokio::time::sleep(step).await;
            }
        };
        let messages = Vec::new();
        tokio::select! {
            biased;
            response = peers.call(node, call::Raft { messages }, ONLINE_WITHIN) => response.is_ok(),
            () = wait => false,
        }
    }

    /// Asks a node for the heartbeat that it would send now.
    async fn report_of(&self, node: NodeId) -> Option<LastHeartbeat> {
        if node == self.local.id {
            return Some((node, 0, self.build_heartbeat().await));
        }
        let probe = self.cluster.peers().call(node, call::Probe, REPORT_TIMEOUT);
        Some((node, 0, probe.await.ok()?.heartbeat))
    }

    /// Adds the groups that every cluster has, and corrects the locations from the heartbeats of
    /// the nodes that are up. `is_direct` says that the locations come from this node's cache.
    fn complete_locations(
        &self,
        mut locations: Vec<GroupLocation>,
        heartbeats: &[LastHeartbeat],
        down: &BTreeSet<NodeId>,
        is_direct: bool,
    ) -> Vec<GroupLocation> {
        for group in GroupId::BUILTIN {
            if locations.iter().all(|location| location.group != group) {
                locations.push(unknown_location(group));
            }
        }
        locations.sort_by_key(|location| location.group);
        let best = best_replicas(heartbeats, down);
        for location in &mut locations {
            if is_direct || location.leader.is_none_or(|node| down.contains(&node)) {
                let best = best.get(&location.group).copied();
                let best = best.filter(|(_, replica)| is_direct || replica.is_leader);
                if location.voters.is_empty()
                    && let Some(cached) = self.cluster.location(location.group)
                {
                    location.voters.clone_from(&cached.voters);
                    (location.stable_voter_ids).clone_from(&cached.stable_voter_ids);
                }
                refresh(location, best, down);
            }
        }
        locations
    }
}

fn ages_of(heartbeats: &[LastHeartbeat]) -> BTreeMap<NodeId, Duration> {
    let age = |(node, age, _): &LastHeartbeat| (*node, Duration::from_millis(*age));
    heartbeats.iter().map(age).collect()
}

/// Returns for each group the replica that leads it or, if there is none, the most advanced one.
fn best_replicas<'a>(
    heartbeats: &'a [LastHeartbeat],
    down: &BTreeSet<NodeId>,
) -> BTreeMap<GroupId, (NodeId, &'a ReplicaReport)> {
    let rank = |it: &ReplicaReport| (it.is_leader.then_some(it.term), it.applied);
    let mut best = BTreeMap::new();
    for (node, _, heartbeat) in heartbeats.iter().filter(|(it, ..)| !down.contains(it)) {
        for replica in heartbeat.replicas.iter().filter(|it| !it.broken) {
            let known = best.entry(replica.group).or_insert((*node, replica));
            if rank(replica) > rank(known.1) {
                *known = (*node, replica);
            }
        }
    }
    best
}

/// Takes a group's leader and statistics from its best replica on the nodes that are up.
fn refresh(
    location: &mut GroupLocation,
    best: Option<(NodeId, &ReplicaReport)>,
    down: &BTreeSet<NodeId>,
) {
    location.leader = None;
    let Some((node, replica)) = best else {
        return;
    };
    if replica.is_leader && replica.term >= location.term {
        location.voters.clone_from(&replica.voters);
        (location.stable_voter_ids).clone_from(&replica.stable_voter_ids);
        let lost = count_voters(&replica.voters, &replica.stable_voter_ids, down);
        location.leader = lost.is_none().then_some(node);
    }
    location.term = location.term.max(replica.term);
    location.applied = location.applied.max(replica.applied);
    location.entries = replica.entries;
    location.bytes = replica.bytes;
    location.deletions = replica.deletions;
    location.rate = replica.rate;
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::{LogIndex, ReplicaId};
    use dfs_proto::NodeHeartbeat;

    /// The heartbeat of a node that claims to lead a group of nodes 1 to 3 in this term.
    fn leading(node: u64, term: u64) -> LastHeartbeat {
        let replica = ReplicaReport {
            group: GroupId::FIRST,
            replica: ReplicaId(node),
            term,
            applied: LogIndex(9),
            is_leader: true,
            voters: (1..=3).map(|id| (ReplicaId(id), NodeId(id))).collect(),
            stable_voter_ids: (1..=3).map(ReplicaId).collect(),
            learners: Vec::new(),
            broken: false,
            entries: 40,
            bytes: 0,
            deletions: 0,
            rate: 0,
        };
        let heartbeat = NodeHeartbeat {
            replicas: vec![replica],
            ..NodeHeartbeat::default()
        };
        (NodeId(node), 0, heartbeat)
    }

    /// Returns the leader of a group that node 1 was last known to lead in term 2.
    fn leader(heartbeats: &[LastHeartbeat], down: &[u64]) -> Option<u64> {
        let down = down.iter().copied().map(NodeId).collect();
        let mut location = GroupLocation {
            leader: Some(NodeId(1)),
            term: 2,
            ..unknown_location(GroupId::FIRST)
        };
        let best = best_replicas(heartbeats, &down);
        refresh(&mut location, best.get(&GroupId::FIRST).copied(), &down);
        location.leader.map(|node| node.0)
    }

    #[test]
    fn a_node_that_is_down_leads_nothing() {
        assert_eq!(leader(&[leading(1, 2)], &[]), Some(1));
        assert_eq!(leader(&[leading(1, 2)], &[1]), None);
        assert_eq!(leader(&[leading(1, 2), leading(2, 3)], &[1]), Some(2));
    }

    #[test]
    fn a_deposed_leader_or_one_without_a_majority_leads_nothing() {
        assert_eq!(leader(&[leading(1, 2), leading(2, 1)], &[1]), None);
        assert_eq!(leader(&[leading(1, 2)], &[2, 3]), None);
    }
}
