//! Pure: plans which nodes should have a replica of a group, and the next membership change towards
//! that. Called by the membership task on the group's leader, which executes one step at a time.
//!
//! # Rules
//! 1. A group has as many voters as the cluster's [`Tolerance`] says. It grows to five or seven
//!    in one change, and only once that many nodes can take a voter.
//! 2. Voters are spread evenly over zones, then racks, then hosts. No change makes the group depend
//!    on one domain where the cluster has three, not even to replace an offline voter: entries
//!    could then be committed within that domain, and be lost with it.
//! 3. A replica moves only for a reason: its node is draining, removed or offline, or has no space
//!    for the Raft snapshot that it needs; the replica is broken; the move spreads the voters; or
//!    a relocation request names the target.
//! 4. A voter is removed only in the same change that promotes its caught-up successor. An offline
//!    node keeps its vote until there is a successor. A voter is removed without a successor only
//!    if the cluster calls for fewer voters.
//! 5. A node that is not online gets no new replica.
//! 6. A new replica replaces a broken one on the same node, and the node then forgets the old
//!    replica and its vote. So broken replicas are replaced one at a time, and a vote that the
//!    quorum depends on is removed by a membership change first. A broken replica may still run and
//!    cast useful votes. What counts here is which replicas respond to the leader, because a node
//!    can be online while its replica is not running.
//! 7. A majority of the new voters must be online. Otherwise the group could neither finish the
//!    change nor do anything else.
//! 8. An unwanted learner stays while a wanted node is not online. It may be that node's successor,
//!    and a new root group leader may not have declared any node offline yet.

use crate::cluster::topology::domains::Domains;
use crate::cluster::topology::tolerance::{THREE_VOTERS, Tolerance};
use dfs_core::types::{GroupId, NodeId, ReplicaId};
use dfs_proto::{NodeInfo, NodeState};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// One replica of the group, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberState {
    pub id: ReplicaId,
    pub node: NodeId,
    pub is_voter: bool,
    /// The replica has nearly caught up and meets the group's other conditions for voters.
    pub can_vote: bool,
    /// Its node reports it as unusable, or it has made no progress for too long.
    pub broken: bool,
    /// The replica is the leader, or has recently responded to the leader.
    pub responsive: bool,
}

/// The inputs of the planner: what the group's leader knows.
pub struct MemberPlanner<'a> {
    pub replicas: &'a [MemberState],
    pub leader: ReplicaId,
    /// All nodes of the cluster.
    pub nodes: &'a [NodeInfo],
    pub domains: &'a Domains,
    pub tolerance: Tolerance,
    pub online: &'a BTreeSet<NodeId>,
    /// Nodes that have been unresponsive for too long. A node may be neither online nor offline.
    pub offline: &'a BTreeSet<NodeId>,
    /// Number of replicas of all groups on each node.
    pub loads: &'a BTreeMap<NodeId, usize>,
    /// Breaks ties between otherwise equal nodes; the lowest value wins. It is a hash of group and
    /// node.
    pub tie_breaker: &'a dyn Fn(NodeId) -> u64,
    /// Nodes that recently failed to take a replica of the group. A learner or a lagging voter on
    /// such a node is replaced. The caller omits the node of a voter whose lag may be temporary.
    pub excluded: &'a BTreeSet<NodeId>,
    /// Nodes that a relocation request from an operator or the balancer wants a voter on. Rules 1,
    /// 2 and 5 take priority.
    pub requested: &'a BTreeSet<NodeId>,
}

/// Hashes a group and a node, so that each of several equal nodes is preferred by some groups.
pub fn tie_breaker(group: GroupId, node: NodeId) -> u64 {
    let both = [group.0.to_le_bytes(), node.0.to_le_bytes()];
    xxhash_rust::xxh3::xxh3_64(both.as_flattened())
}

/// Returns whether a majority of the voters responds without the replica `lost`.
pub fn has_quorum_without(lost: ReplicaId, replicas: &[MemberState]) -> bool {
    let voters = replicas.iter().filter(|member| member.is_voter);
    let others = voters
        .clone()
        .filter(|member| member.id != lost && member.responsive);
    others.count() * 2 > voters.count()
}

/// One membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Create a replica on this node and add it as a learner.
    AddLearner(NodeId),
    RemoveLearner(ReplicaId),
    /// Make exactly these replicas the voters, and remove all others.
    ChangeVoters(BTreeSet<ReplicaId>),
}

impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemberChange::AddLearner(node) => write!(f, "add a learner on node {node}"),
            MemberChange::RemoveLearner(replica) => write!(f, "remove learner {replica}"),
            MemberChange::ChangeVoters(voters) => {
                let ids: Vec<String> = voters.iter().map(ToString::to_string).collect();
                write!(f, "make replicas {} the voters", ids.join(", "))
            }
        }
    }
}

impl MemberPlanner<'_> {
    /// Returns the next change, or `None` if there is nothing to do or the group must wait.
    pub fn next_change(&self) -> Option<MemberChange> {
        let change = self.plan_change()?;
        match &change {
            MemberChange::AddLearner(node) => {
                debug_assert!(self.online.contains(node), "rule 5: the node is not online")
            }
            MemberChange::RemoveLearner(id) => {
                let is_learner = |it: &MemberState| it.id == *id && !it.is_voter;
                debug_assert!(
                    self.replicas.iter().any(is_learner),
                    "rule 4: a voter is dropped"
                );
            }
            MemberChange::ChangeVoters(voters) => {
                for id in voters {
                    let is_ready = |it: &MemberState| it.id == *id && (it.is_voter || it.can_vote);
                    debug_assert!(
                        self.replicas.iter().any(is_ready),
                        "rule 4: the successor lags"
                    );
                }
            }
        }
        Some(change)
    }

    fn plan_change(&self) -> Option<MemberChange> {
        let wanted = self.wanted_nodes();
        if wanted.is_empty() {
            return None;
        }
        let usable = |replica: &&MemberState| !replica.broken;
        let on = |node: NodeId| {
            let mut all = self.replicas.iter().filter(usable);
            all.find(|replica| replica.node == node)
        };
        // Remove useless learners first, so that their nodes can get a new replica. An unwanted
        // learner stays while a wanted voter lags, because that voter may have no space for its
        // Raft snapshot.
        let is_healthy =
            |node: NodeId| on(node).is_none_or(|member| !member.is_voter || member.can_vote);
        let mut all_wanted = wanted.iter();
        let all_healthy = all_wanted.all(|node| self.online.contains(node) && is_healthy(*node));
        let stays = |node: NodeId| wanted.contains(&node) || !all_healthy && self.is_member(node);
        let mut learners = self.replicas.iter().filter(|replica| !replica.is_voter);
        if let Some(useless) = learners.find(|member| member.broken || !stays(member.node)) {
            return Some(MemberChange::RemoveLearner(useless.id));
        }
        let voters: BTreeSet<ReplicaId> = self
            .replicas
            .iter()
            .filter(|replica| replica.is_voter)
            .map(|replica| replica.id)
            .collect();
        let has_learner = self.replicas.iter().any(|replica| !replica.is_voter);
        for node in &wanted {
            if on(*node).is_some() || !self.online.contains(node) {
                continue;
            }
            match self.broken_voter_on(*node) {
                None => return Some(MemberChange::AddLearner(*node)),
                Some(_) if has_learner => {}
                Some(lost) if voters.len() == 2 => {
                    let others = voters.into_iter().filter(|voter| *voter != lost);
                    return Some(MemberChange::ChangeVoters(others.collect()));
                }
                // Creating the successor erases this voter. The others must form a quorum alone
                // until the successor votes.
                Some(lost) if !has_quorum_without(lost, self.replicas) => {}
                Some(_) => return Some(MemberChange::AddLearner(*node)),
            }
        }
        let mut next = BTreeSet::new();
        for node in &wanted {
            let Some(replica) = on(*node) else {
                // This broken voter is replaced once the current learner is promoted.
                next.insert(self.broken_voter_on(*node)?);
                continue;
            };
            if !replica.is_voter && !replica.can_vote {
                return None;
            }
            next.insert(replica.id);
        }
        let fewer = next.len() < voters.len() && next.len() < self.tolerance.voters();
        let concentrates = voters.len() >= THREE_VOTERS
            && self.depends_on_one_domain(&next)
            && !self.depends_on_one_domain(&voters);
        let should_change =
            next != voters && !fewer && !concentrates && self.is_majority_online(&next);
        should_change.then_some(MemberChange::ChangeVoters(next))
    }

    /// Returns the requested nodes that will not get a voter because other nodes rank higher.
    pub fn unsatisfiable_requests(&self) -> Vec<NodeId> {
        let wanted = self.wanted_nodes();
        let requested = self.requested.iter().copied();
        requested.filter(|node| !wanted.contains(node)).collect()
    }

    /// Returns whether replicas may stay on a node.
    fn is_member(&self, node: NodeId) -> bool {
        let mut nodes = self.nodes.iter();
        nodes.any(|info| info.node == node && info.state == NodeState::Member)
    }

    fn depends_on_one_domain(&self, voters: &BTreeSet<ReplicaId>) -> bool {
        let members = self.replicas.iter();
        let members = members.filter(|member| voters.contains(&member.id));
        let nodes: Vec<NodeId> = members.map(|member| member.node).collect();
        self.tolerance.depends_on_one_domain(self.domains, &nodes)
    }

    fn is_majority_online(&self, voters: &BTreeSet<ReplicaId>) -> bool {
        let votes = self
            .replicas
            .iter()
            .filter(|member| voters.contains(&member.id));
        let is_online =
            |member: &&MemberState| member.id == self.leader || self.online.contains(&member.node);
        votes.filter(is_online).count() * 2 > voters.len()
    }

    fn broken_voter_on(&self, node: NodeId) -> Option<ReplicaId> {
        let mut all = self.replicas.iter();
        let found = all.find(|member| member.node == node && member.is_voter && member.broken);
        found.map(|replica| replica.id)
    }

    /// Returns the nodes that should have a voter.
    pub fn wanted_nodes(&self) -> BTreeSet<NodeId> {
        let mut count = self.tolerance.voters();
        let mut chosen = self.choose(count);
        let voters = self.replicas.iter().filter(|member| member.is_voter);
        let voters = voters.count().max(THREE_VOTERS);
        // A group that cannot grow to the full size yet aims at the next smaller one.
        while count >= voters + 2
            && (chosen.len() < count || self.tolerance.depends_on_one_domain(self.domains, &chosen))
        {
            count -= 2;
            chosen = self.choose(count);
        }
        chosen.into_iter().collect()
    }

    /// Returns the best nodes for `count` voters, or fewer if too few are online or have a voter.
    fn choose(&self, count: usize) -> Vec<NodeId> {
        let has_vote = |node| {
            let mut replicas = self.replicas.iter();
            replicas.any(|member| member.node == node && member.is_voter)
        };
        let members = self.nodes.iter();
        let candidates: Vec<NodeId> = members
            .filter(|info| info.state == NodeState::Member)
            .map(|info| info.node)
            .filter(|node| self.online.contains(node) || has_vote(*node))
            .collect();
        let mut chosen = Vec::with_capacity(count);
        while chosen.len() < count {
            let left = candidates.iter().filter(|node| !chosen.contains(*node));
            let Some(best) = left.max_by_key(|node| self.rank(**node, &chosen, count)) else {
                break;
            };
            chosen.push(*best);
        }
        chosen
    }

    /// Ranks a node as the next of `count` voters by rules 2, 3 and 4, most important criterion
    /// first.
    fn rank(&self, node: NodeId, chosen: &[NodeId], count: usize) -> impl Ord + use<> {
        let overlap = self.domains.overlap(node, chosen);
        let level = self.tolerance.level();
        let is_minority = level.is_none_or(|level| overlap[level as usize] < count / 2);
        let is_online = self.online.contains(&node);
        let alive = !self.offline.contains(&node) && (is_online || self.has_voter_on(node));
        let leads = self
            .replicas
            .iter()
            .any(|replica| replica.id == self.leader && replica.node == node);
        let on_node = |member: &&MemberState| member.node == node && !member.broken;
        let here = self.replicas.iter().find(on_node);
        let is_caught_up = here.is_some_and(|member| member.can_vote);
        (
            is_minority,
            alive,
            is_caught_up || !self.excluded.contains(&node),
            std::cmp::Reverse(overlap),
            self.requested.contains(&node),
            leads,
            self.has_voter_on(node),
            here.is_some(),
            is_online,
            std::cmp::Reverse(self.load_bucket(node)),
            std::cmp::Reverse((self.tie_breaker)(node)),
        )
    }

    /// Returns a node's load above the minimum, in steps of a sixteenth of the maximum. The steps
    /// are coarse because loads are slightly stale: when a node fails, its many groups must not all
    /// choose the least loaded node.
    fn load_bucket(&self, node: NodeId) -> usize {
        let load = |node| self.loads.get(&node).copied().unwrap_or(0);
        let least = self.online.iter().map(|node| load(*node)).min();
        let step = self.loads.values().max().map_or(1, |most| most / 16 + 1);
        load(node).saturating_sub(least.unwrap_or(0)) / step
    }

    fn has_voter_on(&self, node: NodeId) -> bool {
        self.replicas
            .iter()
            .any(|replica| replica.node == node && replica.is_voter && !replica.broken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topology::domains::test_nodes;
    use dfs_proto::Incarnation;
    use proptest::prelude::*;
    use proptest::test_runner::FileFailurePersistence::WithSource;

    fn node(id: u64, zone: &str) -> NodeInfo {
        NodeInfo {
            node: NodeId(id),
            address: String::new(),
            zone: zone.into(),
            rack: String::new(),
            incarnation: Incarnation::default(),
            version: String::new(),
            weight: 1,
            state: NodeState::Member,
            extensions: Default::default(),
        }
    }

    struct TestCluster {
        nodes: Vec<NodeInfo>,
        replicas: Vec<MemberState>,
        next: u64,
        online: BTreeSet<NodeId>,
        offline: BTreeSet<NodeId>,
        /// Voters whose node has replaced them with a new replica. They never respond again.
        forgotten: BTreeSet<ReplicaId>,
        requested: BTreeSet<NodeId>,
        excluded: BTreeSet<NodeId>,
        /// The cluster's value of `max_failures`.
        setting: Option<u64>,
    }

    impl TestCluster {
        fn new(zones: &[&str]) -> TestCluster {
            let nodes: Vec<_> = zones
                .iter()
                .zip(1..)
                .map(|(zone, id)| node(id, zone))
                .collect();
            TestCluster {
                online: nodes.iter().map(|node| node.node).collect(),
                nodes,
                replicas: vec![MemberState {
                    id: ReplicaId(1),
                    node: NodeId(1),
                    is_voter: true,
                    can_vote: true,
                    broken: false,
                    responsive: true,
                }],
                next: 2,
                offline: BTreeSet::new(),
                forgotten: BTreeSet::new(),
                requested: BTreeSet::new(),
                excluded: BTreeSet::new(),
                setting: None,
            }
        }

        /// Asserts that a majority of the voters responds.
        fn assert_majority(&self) {
            let voters = self.replicas.iter().filter(|r| r.is_voter);
            let mut all = 0;
            let mut live = 0;
            for voter in voters {
                all += 1;
                let responds = !self.forgotten.contains(&voter.id);
                live += usize::from(responds && !self.offline.contains(&voter.node));
            }
            assert!(live * 2 > all, "{live} of {all} voters respond");
        }

        fn with_planner<T>(&self, query: impl Fn(&MemberPlanner<'_>) -> T) -> T {
            let voter = self.replicas.iter().find(|replica| {
                replica.is_voter && !replica.broken && !self.offline.contains(&replica.node)
            });
            let mut replicas = self.replicas.clone();
            for one in &mut replicas {
                one.responsive =
                    self.online.contains(&one.node) && !self.forgotten.contains(&one.id);
            }
            let domains = Domains::of(&self.nodes);
            query(&MemberPlanner {
                domains: &domains,
                tolerance: Tolerance::with_setting(&self.nodes, &domains, self.setting),
                replicas: &replicas,
                leader: voter.expect("the group has a leader").id,
                nodes: &self.nodes,
                online: &self.online,
                offline: &self.offline,
                loads: &BTreeMap::new(),
                tie_breaker: &|node| node.0,
                excluded: &self.excluded,
                requested: &self.requested,
            })
        }

        fn next(&self) -> Option<MemberChange> {
            self.with_planner(|planner| planner.next_change())
        }

        /// Applies changes until none are planned. Learners catch up instantly.
        fn converge(&mut self) -> Vec<u64> {
            for _ in 0..50 {
                let Some(step) = self.next() else {
                    let mut on: Vec<u64> = self.replicas.iter().map(|r| r.node.0).collect();
                    on.sort_unstable();
                    return on;
                };
                match step {
                    MemberChange::AddLearner(node) => {
                        assert!(self.online.contains(&node));
                        let live = |r: &MemberState| r.node == node && !r.broken;
                        assert!(!self.replicas.iter().any(live));
                        let forgotten = self.replicas.iter().filter(|r| r.node == node);
                        self.forgotten.extend(forgotten.map(|r| r.id));
                        self.assert_majority();
                        self.replicas.push(MemberState {
                            id: ReplicaId(self.next),
                            node,
                            is_voter: false,
                            can_vote: true,
                            broken: false,
                            responsive: true,
                        });
                        self.next += 1;
                    }
                    MemberChange::RemoveLearner(id) => {
                        self.replicas.retain(|r| r.id != id);
                    }
                    MemberChange::ChangeVoters(voters) => {
                        assert!(!voters.is_empty());
                        self.assert_majority();
                        self.replicas.retain(|r| voters.contains(&r.id));
                        self.replicas.iter_mut().for_each(|r| r.is_voter = true);
                        self.assert_majority();
                    }
                }
            }
            panic!("the plan does not converge");
        }

        /// Creates a cluster with the nodes that [`test_nodes`] describes.
        fn with_layout(layout: &str) -> TestCluster {
            let nodes = test_nodes(layout);
            TestCluster {
                online: nodes.iter().map(|node| node.node).collect(),
                nodes,
                ..TestCluster::new(&[])
            }
        }

        fn take_offline(&mut self, id: u64) {
            self.online.remove(&NodeId(id));
            self.offline.insert(NodeId(id));
        }
    }

    #[test]
    fn groups_grow_with_the_cluster_up_to_five() {
        for (nodes, expected) in [(1, vec![1]), (2, vec![1, 2]), (3, vec![1, 2, 3])] {
            assert_eq!(TestCluster::new(&vec![""; nodes]).converge(), expected);
        }
        for (nodes, voters) in [(4, 3), (5, 5), (7, 5)] {
            assert_eq!(TestCluster::new(&vec![""; nodes]).converge().len(), voters);
        }
    }

    #[test]
    fn a_group_never_grows_to_four_voters() {
        let mut world = TestCluster::new(&[""; 5]);
        world.online.remove(&NodeId(5));
        assert_eq!(world.converge(), [1, 2, 3]);
        world.online.insert(NodeId(5));
        assert_eq!(world.converge(), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn a_group_grows_to_seven_voters_but_never_to_six() {
        let mut world = TestCluster::new(&[""; 7]);
        world.setting = Some(3);
        world.online.remove(&NodeId(7));
        assert_eq!(world.converge(), [1, 2, 3, 4, 5]);
        world.online.insert(NodeId(7));
        assert_eq!(world.converge(), [1, 2, 3, 4, 5, 6, 7]);
        (2..=4).for_each(|id| world.take_offline(id));
        assert_eq!(world.converge(), [1, 2, 3, 4, 5, 6, 7]);
        world.nodes[1].state = NodeState::Removed;
        let left = world.converge();
        assert_eq!(left.len(), 5);
        assert!([1, 5, 6, 7].iter().all(|id| left.contains(id)), "{left:?}");
    }

    #[test]
    fn only_the_removal_of_a_node_shrinks_a_group() {
        let mut world = TestCluster::new(&[""; 5]);
        world.converge();
        world.take_offline(2);
        world.online.remove(&NodeId(3));
        assert_eq!(world.converge(), [1, 2, 3, 4, 5]);
        world.nodes[1].state = NodeState::Removed;
        assert_eq!(world.converge(), [1, 4, 5]);
    }

    #[test]
    fn no_zone_gets_a_majority_of_the_voters() {
        let mut world = TestCluster::with_layout("a a a a b b c");
        assert_eq!(world.converge(), [1, 2, 5, 6, 7]);
        world.take_offline(5);
        assert_eq!(world.converge(), [1, 2, 5, 6, 7]);

        // The only successor outside zone a is not online.
        let mut world = TestCluster::with_layout("a a a b b c c");
        assert_eq!(world.converge(), [1, 2, 4, 5, 6]);
        world.online.remove(&NodeId(7));
        world.nodes[5].state = NodeState::Draining;
        world.converge();
        let voters = world.replicas.iter().filter(|r| r.is_voter);
        let mut voters: Vec<u64> = voters.map(|r| r.node.0).collect();
        voters.sort_unstable();
        assert_eq!(voters, [1, 2, 4, 5, 6]);
        world.online.insert(NodeId(7));
        assert_eq!(world.converge(), [1, 2, 4, 5, 7]);
    }

    #[test]
    fn voters_are_spread_over_hosts() {
        assert_eq!(
            TestCluster::with_layout("@1 @1 @1 @2 @3").converge(),
            [1, 4, 5]
        );
        let mut world = TestCluster::with_layout("@1 @1 @1 @2 @2 @3");
        assert_eq!(world.converge(), [1, 2, 4, 5, 6]);
    }

    #[test]
    fn a_broken_voter_of_five_is_replaced_while_another_broken_one_is_down() {
        let mut world = TestCluster::new(&[""; 5]);
        world.converge();
        for replica in world.replicas.iter_mut().filter(|r| r.node.0 > 3) {
            replica.broken = true;
        }
        world.take_offline(5);
        assert_eq!(world.converge(), [1, 2, 3, 4, 5]);
        let is_intact = |r: &&MemberState| r.is_voter && !r.broken;
        assert_eq!(world.replicas.iter().filter(is_intact).count(), 4);
    }

    #[test]
    fn voters_are_spread_over_zones() {
        let mut world = TestCluster::new(&["a", "a", "a", "b", "c"]);
        assert_eq!(world.converge(), [1, 4, 5]);
        // A new zone takes a voter from a zone that has two.
        let mut world = TestCluster::new(&["a", "a", "b"]);
        assert_eq!(world.converge(), [1, 2, 3]);
        world.nodes.push(node(4, "c"));
        world.online.insert(NodeId(4));
        assert_eq!(world.converge(), [1, 3, 4]);
    }

    #[test]
    fn an_offline_voter_stays_until_there_is_a_successor() {
        let mut world = TestCluster::new(&[""; 3]);
        world.converge();
        world.take_offline(2);
        assert_eq!(world.next(), None);
        world.nodes.push(node(4, ""));
        world.online.insert(NodeId(4));
        assert_eq!(world.converge(), [1, 3, 4]);
    }

    #[test]
    fn no_voter_is_removed_while_others_may_be_down() {
        let mut world = TestCluster::new(&[""; 3]);
        world.converge();
        // One node is offline while another drains. The two remaining voters would have no quorum.
        world.take_offline(3);
        world.nodes[1].state = NodeState::Draining;
        assert_eq!(world.next(), None);
        // The node that has just joined is not online yet.
        world.nodes.push(node(4, ""));
        assert_eq!(world.next(), None);
        world.online.insert(NodeId(4));
        assert_eq!(world.converge(), [1, 3, 4]);
        world.online.insert(NodeId(3));
        world.offline.clear();
        world.nodes[3].state = NodeState::Removed;
        assert_eq!(world.converge(), [1, 3], "the cluster has no more nodes");
    }

    #[test]
    fn replicas_leave_a_draining_node_and_broken_ones_are_replaced_in_place() {
        let mut world = TestCluster::new(&[""; 4]);
        assert_eq!(world.converge(), [1, 2, 3]);
        world.nodes[0].state = NodeState::Draining;
        assert_eq!(world.converge(), [2, 3, 4]);
        world.replicas[1].broken = true;
        let lost = world.replicas[1];
        world.converge();
        assert_eq!(world.replicas.len(), 3);
        assert!(world.replicas.iter().all(|r| r.id != lost.id && !r.broken));
    }

    #[test]
    fn broken_replicas_are_replaced_without_losing_the_quorum() {
        for nodes in 2..7 {
            for corrupt in 1..nodes.min(THREE_VOTERS) {
                let mut world = TestCluster::new(&vec![""; nodes]);
                let before = world.converge();
                for replica in world.replicas.iter_mut().skip(1).take(corrupt) {
                    replica.broken = true;
                }
                assert_eq!(world.converge().len(), before.len());
                assert!(world.replicas.iter().all(|r| r.is_voter && !r.broken));
            }
        }
    }

    #[test]
    fn a_broken_voter_stays_while_another_is_offline() {
        let mut world = TestCluster::new(&["", "", ""]);
        assert_eq!(world.converge(), [1, 2, 3]);
        world.take_offline(3);
        let corrupt = world.replicas.iter_mut().find(|r| r.node == NodeId(2));
        corrupt.unwrap().broken = true;
        world.converge();
        world.assert_majority();
    }

    #[test]
    fn a_broken_voter_stays_while_another_is_not_running() {
        let mut world = TestCluster::new(&[""; 3]);
        assert_eq!(world.converge(), [1, 2, 3]);
        let on = |world: &TestCluster, id| world.replicas.iter().position(|r| r.node == NodeId(id));
        let corrupt = on(&world, 2).unwrap();
        let gone = on(&world, 3).unwrap();
        world.replicas[corrupt].broken = true;
        // The replica is not running, but its node is online.
        world.forgotten.insert(world.replicas[gone].id);
        assert_eq!(world.next(), None, "it may be repaired and start");
        world.replicas[gone].broken = true;
        assert_eq!(world.next(), Some(MemberChange::AddLearner(NodeId(3))));
        assert_eq!(world.converge(), [1, 2, 3]);
        assert!(world.replicas.iter().all(|r| r.is_voter && !r.broken));
    }

    #[test]
    fn a_learner_stays_while_no_node_is_known_to_be_offline() {
        let mut world = TestCluster::new(&[""; 4]);
        assert_eq!(world.converge(), [1, 2, 3]);
        world.take_offline(3);
        assert_eq!(world.next(), Some(MemberChange::AddLearner(NodeId(4))));
        let learner = MemberState {
            id: ReplicaId(9),
            node: NodeId(4),
            is_voter: false,
            can_vote: false,
            broken: false,
            responsive: true,
        };
        world.replicas.push(learner);
        assert_eq!(world.next(), None, "the learner is catching up");
        // The root group has a new leader, which has declared no node offline yet.
        world.offline.clear();
        assert_eq!(world.next(), None);
        world.nodes[3].state = NodeState::Draining;
        assert_eq!(world.next(), Some(MemberChange::RemoveLearner(learner.id)));
        world.nodes[3].state = NodeState::Member;
        world.online.insert(NodeId(3));
        assert_eq!(world.next(), Some(MemberChange::RemoveLearner(learner.id)));
    }

    #[test]
    fn a_replica_moves_to_the_requested_node_and_stays() {
        let mut world = TestCluster::new(&["a", "a", "b", "a", "b"]);
        for info in &mut world.nodes {
            info.extensions.set(&dfs_proto::MaxFailures(1));
        }
        assert_eq!(world.converge(), [1, 2, 3]);
        world.requested = [NodeId(4)].into();
        assert_eq!(
            world.with_planner(|planner| planner.unsatisfiable_requests()),
            []
        );
        assert_eq!(world.converge(), [1, 3, 4]);
        world.requested.clear();
        assert_eq!(world.converge(), [1, 3, 4]);
        // All three are in one zone, so the request would leave the other zone empty.
        world.requested = [NodeId(2), NodeId(4), NodeId(1)].into();
        assert_eq!(
            world.with_planner(|planner| planner.unsatisfiable_requests()),
            [NodeId(2)]
        );
        world.requested = [NodeId(5)].into();
        assert_eq!(world.converge(), [1, 3, 5]);
        world.requested = [NodeId(9)].into();
        assert_eq!(
            world.with_planner(|planner| planner.unsatisfiable_requests()),
            [NodeId(9)]
        );
        assert_eq!(world.next(), None);
    }

    #[test]
    fn an_excluded_node_is_chosen_last() {
        let mut world = TestCluster::new(&["a", "b", "c", "c"]);
        world.excluded = [NodeId(3)].into();
        assert_eq!(world.converge(), [1, 2, 4]);
        let mut world = TestCluster::new(&["a", "b", "c"]);
        world.excluded = [NodeId(3)].into();
        assert_eq!(world.converge(), [1, 2, 3], "there is no other node");
    }

    #[test]
    fn a_learner_on_an_excluded_node_is_replaced() {
        let mut world = TestCluster::new(&[""; 3]);
        assert_eq!(world.converge(), [1, 2, 3]);
        let learner = world.replicas.iter_mut().find(|one| one.node == NodeId(3));
        let learner = learner.unwrap();
        learner.is_voter = false;
        learner.can_vote = false;
        let learner = learner.id;
        world.excluded = [NodeId(3)].into();
        assert_eq!(world.next(), None, "there is no other node");
        world.nodes.push(node(4, ""));
        world.online.insert(NodeId(4));
        assert_eq!(world.next(), Some(MemberChange::RemoveLearner(learner)));
        assert_eq!(world.converge(), [1, 2, 4]);
    }

    #[test]
    fn a_voter_without_space_for_its_raft_snapshot_stays_until_replaced() {
        let mut world = TestCluster::new(&[""; 3]);
        assert_eq!(world.converge(), [1, 2, 3]);
        let voter = world.replicas.iter_mut().find(|one| one.node == NodeId(3));
        voter.unwrap().can_vote = false;
        world.nodes.push(node(4, ""));
        world.online.insert(NodeId(4));
        assert_eq!(world.next(), None, "the voter only lags");
        world.excluded = [NodeId(3)].into();
        assert_eq!(world.next(), Some(MemberChange::AddLearner(NodeId(4))));
        let learner = MemberState {
            id: ReplicaId(9),
            node: NodeId(4),
            is_voter: false,
            can_vote: false,
            broken: false,
            responsive: true,
        };
        world.replicas.push(learner);
        assert_eq!(world.next(), None, "the learner is catching up");
        world.replicas.last_mut().unwrap().can_vote = true;
        assert_eq!(world.converge(), [1, 2, 4]);
    }

    #[test]
    fn groups_that_lose_the_same_node_choose_different_successors() {
        let nodes: Vec<NodeInfo> = (1..=12).map(|id| node(id, "")).collect();
        let online: BTreeSet<NodeId> = nodes.iter().map(|node| node.node).collect();
        let loads = online.iter().map(|node| (*node, 160 + node.0 as usize));
        let loads: BTreeMap<NodeId, usize> = loads.collect();
        let replica = |id, votes| MemberState {
            id: ReplicaId(id),
            node: NodeId(id),
            is_voter: votes,
            can_vote: true,
            broken: false,
            responsive: true,
        };
        let replicas = [replica(1, true), replica(2, true)];
        let mut chosen: BTreeMap<NodeId, usize> = BTreeMap::new();
        let domains = Domains::of(&nodes);
        for group in 0..120 {
            let planner = MemberPlanner {
                domains: &domains,
                tolerance: Tolerance::of(&nodes[..3], &domains),
                replicas: &replicas,
                leader: ReplicaId(1),
                nodes: &nodes,
                online: &online,
                offline: &BTreeSet::new(),
                loads: &loads,
                tie_breaker: &|node| tie_breaker(GroupId(group), node),
                excluded: &BTreeSet::new(),
                requested: &BTreeSet::new(),
            };
            let Some(MemberChange::AddLearner(node)) = planner.next_change() else {
                panic!("group {group} needs a third replica");
            };
            *chosen.entry(node).or_default() += 1;
        }
        assert!(chosen.len() > 5, "{chosen:?}");
        assert!(chosen.values().all(|groups| *groups <= 30), "{chosen:?}");
    }

    #[test]
    fn nothing_moves_while_a_node_is_only_briefly_unresponsive() {
        let mut world = TestCluster::new(&[""; 4]);
        world.converge();
        world.online.remove(&NodeId(2));
        assert_eq!(world.next(), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_failure_persistence(WithSource("regressions")))]

        /// Any cluster converges to a placement that follows the rules.
        #[test]
        fn always_converges(
            zones in prop::collection::vec((0u8..4, 0u8..3), 1..9),
            unresponsive in prop::collection::btree_set(2u64..9, 0..3),
        ) {
            let names = zones.iter().map(|(zone, host)| format!("z{zone}@{zone}{host}"));
            let mut world = TestCluster::with_layout(&names.collect::<Vec<_>>().join(" "));
            world.converge();
            for id in unresponsive.iter().filter(|id| **id as usize <= zones.len()) {
                let quorum = world.replicas.iter().filter(|r| r.node.0 != *id && world.online.contains(&r.node)).count();
                if quorum * 2 > world.replicas.len() {
                    world.take_offline(*id);
                    world.converge();
                }
            }
            let on = world.converge();
            let domains = Domains::of(&world.nodes);
            let tolerance = Tolerance::of(&world.nodes, &domains);
            prop_assert_eq!(on.len(), tolerance.voters());
            let voters: Vec<NodeId> = on.iter().copied().map(NodeId).collect();
            prop_assert!(!tolerance.depends_on_one_domain(&domains, &voters), "{on:?}");
            let distinct: BTreeSet<_> = on.iter().collect();
            prop_assert_eq!(distinct.len(), on.len());
        }

        /// No step loses the majority, whichever settings follow each other while nodes fail.
        #[test]
        fn follows_the_setting_up_and_down(
            zones in prop::collection::vec(0u8..5, 7..12),
            steps in prop::collection::vec((1u64..=3, prop::option::of(2u64..8)), 1..6),
        ) {
            let names = Vec::from_iter(zones.iter().map(|zone| format!("z{zone}")));
            let mut world = TestCluster::with_layout(&names.join(" "));
            let domains = Domains::of(&world.nodes);
            for (setting, victim) in steps {
                world.setting = Some(setting);
                world.converge();
                let voters = Vec::from_iter(world.replicas.iter().filter(|it| it.is_voter));
                prop_assert!(voters.len() % 2 == 1, "{voters:?}");
                let up = voters.iter().filter(|it| world.online.contains(&it.node));
                let can_lose_one = (up.count() - 1) * 2 > voters.len();
                if let Some(id) = victim.filter(|_| can_lose_one) {
                    world.take_offline(id);
                    world.converge();
                }
            }
            world.online.append(&mut world.offline);
            let voters = Vec::from_iter(world.converge().into_iter().map(NodeId));
            let tolerance = Tolerance::with_setting(&world.nodes, &domains, world.setting);
            prop_assert_eq!(voters.len(), tolerance.voters());
            prop_assert!(!tolerance.depends_on_one_domain(&domains, &voters), "{voters:?}");
        }
    }
}
