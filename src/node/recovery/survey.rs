//! Pure: the reports of all survivors, and what follows from them about each group.

use crate::cluster::liveness::{REMOVED_PREFIX, prefix_of};
use crate::recovery::messages::{Contents, NodeSurvey, ReplicaState, ReplicaSurvey, RootSurvey};
use dfs_core::types::{GroupId, LogIndex, NodeId, ReplicaId};
use dfs_proto::RecoveredGroup;
use dfs_shard::txn::survey::{JunctionSurvey, MoveId, ShardSurvey};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// One report of each survivor. They are not of the same instant.
#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    pub nodes: BTreeMap<NodeId, NodeSurvey>,
}

impl Survey {
    /// Returns the surviving replicas of a group.
    pub fn replicas(&self, group: GroupId) -> impl Iterator<Item = (NodeId, &ReplicaSurvey)> {
        let nodes = self.nodes.iter();
        nodes.filter_map(move |(node, report)| Some((*node, report.replicas.get(&group)?)))
    }

    /// Returns the node that leads a group.
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        let best = self.best(group);
        best.and_then(|(node, it)| (it.state == ReplicaState::Leader).then_some(node))
    }

    /// Returns the leader of a group, or else the replica to continue from: that with the newest
    /// log, as in an election. A replica that has lost records comes last.
    pub fn best(&self, group: GroupId) -> Option<(NodeId, &ReplicaSurvey)> {
        let initialized = (self.replicas(group)).filter(|(_, it)| it.last.index > LogIndex(0));
        initialized.max_by_key(|(node, it)| {
            let is_intact = !it.is_broken && it.contents.is_some();
            let leads = it.state == ReplicaState::Leader;
            (leads, is_intact, it.last, Reverse(*node))
        })
    }

    /// Returns whether a surviving replica can win an election.
    pub fn has_quorum(&self, group: GroupId) -> bool {
        let is_open =
            |it: &ReplicaSurvey| matches!(it.state, ReplicaState::Leader | ReplicaState::Open);
        let grants = |candidate: &ReplicaSurvey, (id, node): &(ReplicaId, NodeId)| {
            let Some(report) = self.nodes.get(node) else {
                return false;
            };
            match report.replicas.get(&group) {
                Some(it) => it.replica == *id && is_open(it) && it.last <= candidate.last,
                // A split will create the replica, or the first vote request.
                None => report.tombstones.get(&group) < Some(id),
            }
        };
        let can_win = |candidate: &ReplicaSurvey| {
            let sets = &candidate.voter_sets;
            let is_voter = sets.iter().flatten().any(|it| it.0 == candidate.replica);
            let has_majority = |set: &Vec<(ReplicaId, NodeId)>| {
                2 * set.iter().filter(|it| grants(candidate, it)).count() > set.len()
            };
            is_open(candidate) && is_voter && sets.iter().all(has_majority)
        };
        self.leader(group).is_some() || self.replicas(group).any(|(_, it)| can_win(it))
    }

    /// Returns the state of the root group on its best replica.
    pub fn root(&self) -> Option<&RootSurvey> {
        match self.best(GroupId::ROOT)?.1.contents.as_ref()? {
            Contents::Root(root) => Some(root),
            Contents::Shard(_) => None,
        }
    }

    /// Returns the shards of which a replica with records has survived, unless they are destroyed.
    pub fn surviving_shards(&self) -> BTreeSet<GroupId> {
        let all = self.nodes.values().flat_map(|report| &report.replicas);
        let initialized = all.filter(|(_, it)| it.last.index > LogIndex(0));
        let mut groups: BTreeSet<GroupId> = initialized.map(|(group, _)| *group).collect();
        groups.retain(|group| *group != GroupId::ROOT && !self.is_destroyed(*group));
        groups
    }

    /// Returns the state of each surviving shard on its best replica, if that is readable.
    pub fn shards(&self) -> BTreeMap<GroupId, &ShardSurvey> {
        let contents = |group| match self.best(group)?.1.contents.as_ref()? {
            Contents::Shard(shard) => Some((group, shard)),
            Contents::Root(_) => None,
        };
        let groups = self.surviving_shards().into_iter();
        groups.filter_map(contents).collect()
    }

    fn is_destroyed(&self, group: GroupId) -> bool {
        (self.root()).is_some_and(|root| root.destroyed.contains(&group))
    }

    /// Returns the shards that must exist but have no surviving replica, each with a parent and the
    /// junction there, if there is one.
    pub fn missing_shards(&self) -> BTreeMap<GroupId, Option<(GroupId, &JunctionSurvey)>> {
        let mut named = BTreeMap::from([(GroupId::FIRST, None)]);
        let registered = self.root().into_iter().flat_map(|root| root.shards.keys());
        named.extend(registered.map(|group| (*group, None)));
        for (parent, shard) in self.shards() {
            for other in shard.in_doubt.values() {
                named.entry(*other).or_default();
            }
            for junction in &shard.junctions {
                let known = named.entry(junction.shard).or_default();
                if junction.id.is_some() {
                    known.get_or_insert((parent, junction));
                }
            }
        }
        let surviving = self.surviving_shards();
        named.retain(|group, _| !surviving.contains(group) && !self.is_destroyed(*group));
        named
    }

    /// Describes the groups that have no quorum.
    pub fn without_quorum(&self) -> Vec<RecoveredGroup> {
        let shards = self.shards();
        let missing = self.missing_shards();
        let mut groups = self.surviving_shards();
        groups.insert(GroupId::ROOT);
        groups.retain(|group| !self.has_quorum(*group));
        groups.extend(missing.keys());
        let prefix = |group: GroupId| {
            if GroupId::BUILTIN.contains(&group) {
                return prefix_of(group);
            }
            let own = shards.get(&group).and_then(|shard| shard.link.as_ref());
            let junction = missing.get(&group).copied().flatten();
            let link = own.or(junction.and_then(|(_, junction)| junction.link.as_ref()));
            let registered = || self.root()?.shards.get(&group).cloned();
            let known = link.map(|link| link.prefix()).or_else(registered);
            known.unwrap_or_else(|| REMOVED_PREFIX.to_owned())
        };
        let describe = |group| RecoveredGroup {
            group,
            prefix: prefix(group),
            survivor: self.best(group).map(|(node, it)| (node, it.last.index)),
        };
        groups.into_iter().map(describe).collect()
    }

    /// Returns the recent moves out of any shard.
    pub fn exported(&self) -> BTreeSet<MoveId> {
        let exports = self.shards().into_values().flat_map(|it| &it.exports);
        exports.map(|(id, _)| *id).collect()
    }

    /// Returns the highest replica id and the highest group id that any survivor knows of.
    pub fn highest_ids(&self) -> (ReplicaId, GroupId) {
        let mut replica = ReplicaId(0);
        let mut group = GroupId::FIRST;
        for report in self.nodes.values() {
            let present = report.replicas.iter().flat_map(|(group, it)| {
                let voters = it.voter_sets.iter().flatten().map(|voter| voter.0);
                voters.chain([it.replica]).map(move |id| (*group, id))
            });
            let removed = report.tombstones.iter().map(|(group, id)| (*group, *id));
            for (of, id) in present.chain(removed) {
                replica = replica.max(id);
                group = group.max(of);
            }
        }
        let missing = self.missing_shards().into_keys();
        (replica, missing.fold(group, GroupId::max))
    }
}
