//! Decides whether a group has lost its quorum, from the nodes that do not respond to this one, so
//! that requests fail at once and with that reason.
//!
//! The decision only shortens a wait. Raft alone decides what is served, so a wrong one costs
//! availability, and the client checks it against the nodes that it names.

use crate::cluster::component::Cluster;
use crate::peers::unanswered::DOWN_AFTER;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, NodeId, ReplicaId};
use dfs_proto::LostQuorum;
use std::collections::BTreeSet;
use std::time::Duration;

/// Interval at which a request that waits for another node checks its group's quorum.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Cluster {
    /// Checks that a request which needs a majority of a group is worth trying.
    ///
    /// # Errors
    /// `Reason::NoQuorum` if this node has seen no such majority for [`DOWN_AFTER`].
    pub(crate) fn ensure_quorum(&self, group: GroupId) -> Result<()> {
        match self.lost_quorum(group, &self.peers.down()) {
            Some(lost) => Err(Error::no_quorum(group, &lost.down)),
            None => Ok(()),
        }
    }

    /// Runs a call to a group's leader for as long as the group may have a quorum.
    ///
    /// # Errors
    /// The call's; `Reason::NoQuorum`, with `may_have_happened` set if the call had started.
    pub(crate) async fn while_quorum<T>(
        &self,
        group: GroupId,
        call: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.ensure_quorum(group)?;
        let mut call = Box::pin(call);
        loop {
            match tokio::time::timeout(CHECK_INTERVAL, &mut call).await {
                Ok(result) => return result,
                Err(_) => self.ensure_quorum(group).map_err(Error::unknown_outcome)?,
            }
        }
    }

    /// Returns the state of a group's voters if they have no quorum without the nodes that are
    /// `down`.
    pub(crate) fn lost_quorum(
        &self,
        group: GroupId,
        down: &BTreeSet<NodeId>,
    ) -> Option<LostQuorum> {
        if down.is_empty() || group == GroupId::ROOT && self.since_root_contact() < DOWN_AFTER {
            return None;
        }
        let own = self.replicas.raft(group).map(|raft| raft.status());
        let location = self.location(group);
        let own = own.iter().map(|it| (&it.voters, &it.stable_voters));
        let reported = location.iter().map(|it| (&it.voters, &it.stable_voter_ids));
        // Either membership may be outdated, so both must lack a quorum.
        let known = own.chain(reported).filter(|(voters, _)| !voters.is_empty());
        let lost = known.map(|(voters, stable)| count_voters(voters, stable, down));
        let lost: Vec<LostQuorum> = lost.collect::<Option<_>>()?;
        let Some(mut lost) = lost.into_iter().next() else {
            let exists = location.is_some() || GroupId::BUILTIN.contains(&group);
            return exists.then(|| self.lost_with_all_replicas(down))?;
        };
        lost.survivors.sort_by_key(|node| *node != self.local.id);
        Some(lost)
    }

    /// For a group of which no node has reported a replica: if all nodes that respond have
    /// reported, its voters are among the others.
    fn lost_with_all_replicas(&self, down: &BTreeSet<NodeId>) -> Option<LostQuorum> {
        let view = self.view();
        let reports = self.reports.lock();
        let mut members = view.members().map(|info| info.node);
        let all_known = members.all(|node| down.contains(&node) || reports.has_reported(node));
        all_known.then(|| LostQuorum {
            down: down.iter().copied().collect(),
            survivors: Vec::new(),
        })
    }
}

/// Returns the state of the voters if they certainly have no quorum without the nodes that are
/// `down`. During a membership change, a voter that is not `stable` may be missing from either
/// set of voters, so it counts only if it is up.
pub(crate) fn count_voters(
    voters: &[(ReplicaId, NodeId)],
    stable: &[ReplicaId],
    down: &BTreeSet<NodeId>,
) -> Option<LostQuorum> {
    let mut lost = Vec::new();
    let mut survivors = Vec::new();
    for (replica, node) in voters {
        if !down.contains(node) {
            survivors.push(*node);
        } else if stable.contains(replica) {
            lost.push(*node);
        }
    }
    lost.sort_unstable();
    survivors.sort_unstable();
    (!lost.is_empty() && lost.len() >= survivors.len()).then_some(LostQuorum {
        down: lost,
        survivors,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the nodes whose bits are set.
    fn nodes(bits: u64) -> BTreeSet<NodeId> {
        let ids = (0..6).filter(|id| bits >> id & 1 == 1);
        ids.map(NodeId).collect()
    }

    #[test]
    fn a_quorum_is_never_reported_lost_while_both_sets_of_voters_have_a_majority() {
        let replica = |node: &NodeId| ReplicaId(node.0);
        for (old, new) in (1..64).flat_map(|old| (1..64).map(move |new| (old, new))) {
            let voters = nodes(old | new).into_iter();
            let voters: Vec<_> = voters.map(|node| (replica(&node), node)).collect();
            let stable: Vec<_> = nodes(old & new).iter().map(replica).collect();
            for down in 0..64 {
                let has_majority = |set: u64| 2 * (set & !down).count_ones() > set.count_ones();
                let has_quorum = has_majority(old) && has_majority(new);
                let lost = count_voters(&voters, &stable, &nodes(down));
                assert!(!has_quorum || lost.is_none(), "{old:b} {new:b} {down:b}");
                if old == new && !has_quorum {
                    let lost = lost.unwrap();
                    assert_eq!(lost.down, Vec::from_iter(nodes(old & down)));
                    assert_eq!(lost.survivors, Vec::from_iter(nodes(old & !down)));
                }
            }
        }
    }
}
