//! Collects the state of all nodes and groups for `dfs status`: from the root leader or, while that
//! is unreachable, from the nodes themselves.

use crate::cluster::quorum::count_voters;
use crate::cluster::root_leader::LastHeartbeat;
use crate::status::component::Status;
use dfs_core::error::{Error, Result};
use dfs_core::types::NodeId;
use dfs_proto::GroupLocation;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the root leader gets to respond, enough for an election. With the probes that follow,
/// this stays within one attempt of a client.
const ROOT_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The state of the cluster as this node can observe it.
pub(super) struct Observed {
    /// Why the root leader could not be asked.
    pub root_error: Option<Error>,
    pub heartbeats: Vec<LastHeartbeat>,
    pub locations: Vec<GroupLocation>,
    /// Nodes that the root leader has declared offline.
    pub offline: BTreeSet<NodeId>,
    /// Nodes that did not respond to this one, if the root leader could not be asked.
    pub unreachable: BTreeSet<NodeId>,
}

impl Status {
    pub(super) async fn observe(&self) -> Observed {
        match self.observe_through_root().await {
            Ok(observed) => observed,
            Err(error) => self.observe_directly(error).await,
        }
    }

    async fn observe_through_root(&self) -> Result<Observed> {
        let both = async {
            // In this order, so that the locations are no older than the heartbeats.
            let heartbeats = self.last_heartbeats().await?;
            Ok::<_, Error>((heartbeats, self.current_locations().await?))
        };
        let timeout = self.cluster.peers().with_round_trips(ROOT_TIMEOUT);
        let late = |_| Error::unavailable("no leader responds");
        let (heartbeats, locations) = tokio::time::timeout(timeout, both).await.map_err(late)??;
        Ok(Observed {
            root_error: None,
            heartbeats,
            locations,
            offline: self.cluster.view().offline.clone(),
            unreachable: BTreeSet::new(),
        })
    }

    /// Asks all nodes that are not known to be down.
    async fn observe_directly(&self, root_error: Error) -> Observed {
        let (view, mut unreachable) = (self.cluster.view(), self.cluster.peers().down());
        let members = view.members().map(|info| info.node);
        let asked: Vec<NodeId> = members.filter(|it| !unreachable.contains(it)).collect();
        let mut heartbeats = vec![(self.local.id, 0, self.build_heartbeat().await)];
        for (node, report) in self.cluster.probe(asked).await {
            match report {
                Ok(report) => heartbeats.push((node, 0, report.heartbeat)),
                Err(_) => drop(unreachable.insert(node)),
            }
        }
        let groups = self.cluster.located_groups().into_iter();
        let locations = groups.filter_map(|group| self.cluster.location(group));
        let locations = locations.map(|it| refresh((*it).clone(), &heartbeats, &unreachable));
        Observed {
            root_error: Some(root_error),
            locations: locations.collect(),
            offline: &view.offline & &unreachable,
            heartbeats,
            unreachable,
        }
    }
}

/// Takes a group's leader and statistics from the node that leads it now or, if there is none, the
/// statistics from its most advanced replica.
fn refresh(
    mut location: GroupLocation,
    heartbeats: &[LastHeartbeat],
    unreachable: &BTreeSet<NodeId>,
) -> GroupLocation {
    let lost = count_voters(&location.voters, &location.stable_voter_ids, unreachable);
    let group = location.group;
    let replicas = heartbeats.iter().filter_map(|(node, _, heartbeat)| {
        let mut replicas = heartbeat.replicas.iter();
        Some((*node, replicas.find(|it| it.group == group && !it.broken)?))
    });
    let best = replicas.max_by_key(|(_, it)| (it.is_leader.then_some(it.term), it.applied));
    let leader = best.filter(|(_, replica)| replica.is_leader && lost.is_none());
    location.leader = leader.map(|(node, _)| node);
    if let Some((_, replica)) = best {
        (location.entries, location.bytes) = (replica.entries, replica.bytes);
        (location.deletions, location.rate) = (replica.deletions, replica.rate);
    }
    location
}
