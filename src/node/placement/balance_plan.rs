//! Pure: plans replica moves and leader transfers that balance the nodes. Called by the balancer on
//! the root group's leader. Each group's membership planner carries out the replica moves.
//!
//! # Rules
//! 1. Only stable groups move: they have a leader and no learners, and all voters are online.
//!    Repair takes priority. The root group never moves, because its voters must be able to decrypt
//!    the CA's key.
//! 2. A group takes part in one move at a time, and a node in one move of each kind. Neither kind
//!    waits for the other: under a changing load leader transfers may never stop, and a replica
//!    move may take an hour. A leader transfer may take idle groups along.
//! 3. Every move reduces the sum of the squared loads, so no sequence of moves forms a cycle.
//! 4. Small imbalances are tolerated, because they cost less than a move.
//! 5. A move never spreads a group less evenly over zones, racks and hosts.
//! 6. A faulty node receives nothing; it would transfer leadership away again at once. A node that
//!    failed to take a replica is excluded for a while, because each attempt may cost a Raft
//!    snapshot.

use crate::cluster::topology::domains::Domains;
use dfs_core::types::{GroupId, NodeId};
use dfs_proto::{GroupLocation, NodeInfo, NodeState};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::time::Duration;

/// Tolerated difference in replica count between two nodes. The tolerance is the mean divided by
/// `REPLICA_TOLERANCE_DIVISOR`, if that is larger.
const REPLICA_TOLERANCE_MIN: u64 = 2;
const REPLICA_TOLERANCE_DIVISOR: u64 = 20;
/// Tolerated difference in leader load, in operations per second, with its own divisor.
const LEADER_TOLERANCE_MIN: u64 = 500;
const LEADER_TOLERANCE_DIVISOR: u64 = 5;
/// Load attributed to leading an idle group. It exceeds the real cost, so that one node failure
/// does not remove many leaders.
const IDLE_LEADER_LOAD: u64 = 100;
/// A leader transfer takes along one idle group for each this many by which its two nodes differ, up
/// to a limit.
const IDLE_TRANSFER_DIVISOR: u64 = 16;
const IDLE_TRANSFERS_MAX: u64 = 64;

/// A replica move or a leader transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// What moves.
    pub kind: MoveKind,
    /// The group whose replica or leadership moves.
    pub group: GroupId,
    /// The node that gives it up.
    pub from: NodeId,
    /// The node that receives it.
    pub to: NodeId,
}

impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Move {
            group, from, to, ..
        } = self;
        let what = match self.kind {
            MoveKind::Replica => "replica",
            MoveKind::Leader => "leader",
        };
        write!(f, "{what} of group {group} from node {from} to node {to}")
    }
}

/// What a [`Move`] moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveKind {
    /// Moves a replica. The membership planner removes the one on the group's most loaded node.
    Replica,
    /// Transfers leadership to another voter.
    Leader,
}

/// The cluster as the root group's leader sees it.
pub struct BalancePlanner<'a> {
    /// All nodes of the cluster.
    pub nodes: &'a [NodeInfo],
    /// The nodes with a recent heartbeat.
    pub online: &'a BTreeSet<NodeId>,
    /// The locations of all groups.
    pub groups: &'a [GroupLocation],
    /// What the plan must leave alone.
    pub constraints: &'a MoveConstraints,
}

/// Nodes and groups that are part of a move in flight, or cannot take part in one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveConstraints {
    nodes: BTreeSet<(MoveKind, NodeId)>,
    groups: BTreeSet<GroupId>,
    /// Nodes with a full disk or another fault.
    faulty: BTreeSet<NodeId>,
    /// Nodes that failed to take a replica, each with the end of its exclusion.
    excluded: BTreeMap<NodeId, Duration>,
}

impl MoveConstraints {
    /// Blocks the group and the nodes of a move that is starting.
    pub fn begin(&mut self, step: &Move) {
        self.nodes
            .extend([(step.kind, step.from), (step.kind, step.to)]);
        self.groups.insert(step.group);
    }

    /// Replaces the set of faulty nodes and drops exclusions that have expired at `now` (monotonic
    /// time).
    pub fn set_faulty(&mut self, nodes: BTreeSet<NodeId>, now: Duration) {
        self.faulty = nodes;
        self.excluded.retain(|_, until| *until > now);
    }

    /// Excludes a node from receiving replicas until the given time.
    pub fn exclude(&mut self, node: NodeId, until: Duration) {
        self.excluded.insert(node, until);
    }

    fn can_be_source(&self, kind: MoveKind, node: NodeId) -> bool {
        !self.nodes.contains(&(kind, node))
    }

    fn can_be_target(&self, kind: MoveKind, node: NodeId) -> bool {
        let is_excluded = kind == MoveKind::Replica && self.excluded.contains_key(&node);
        self.can_be_source(kind, node) && !self.faulty.contains(&node) && !is_excluded
    }

    /// Releases the nodes of a finished move. Its group stays blocked until the cooldown ends.
    pub fn release_nodes(&mut self, step: &Move) {
        self.nodes.remove(&(step.kind, step.from));
        self.nodes.remove(&(step.kind, step.to));
    }

    /// Releases the group of a move whose cooldown has ended.
    pub fn release_group(&mut self, step: &Move) {
        self.groups.remove(&step.group);
    }
}

/// Load of each node that can receive moves.
type Loads = HashMap<NodeId, u64>;

impl BalancePlanner<'_> {
    /// Returns moves that can run concurrently; none if the nodes are balanced.
    pub fn plan(&self) -> Vec<Move> {
        let mut constraints = self.constraints.clone();
        let stable = self.stable_groups();
        let mut moves = self.plan_leader_transfers(&stable, &mut constraints);
        let leaders_moving = !moves.is_empty();
        moves.extend(self.plan_replica_moves(&stable, leaders_moving, &mut constraints));
        for step in &moves {
            debug_assert!(
                step.group != GroupId::ROOT,
                "rule 1: the root group moves: {step}"
            );
            debug_assert!(
                !self.constraints.groups.contains(&step.group),
                "rule 2: the group moves twice: {step}"
            );
            debug_assert!(
                self.constraints.can_be_target(step.kind, step.to),
                "rules 2 and 6: the target is unavailable: {step}"
            );
        }
        moves
    }

    /// Returns further transfers of idle groups between the nodes of the planned leader transfers.
    /// One at a time, a thousand leaders would need more than an hour.
    pub fn plan_idle_transfers(&self, planned: &[Move]) -> Vec<Move> {
        let loads = self.loads(|it| Vec::from_iter(it.leader.map(|node| (node, leader_load(it)))));
        let counts = self.loads(|it| Vec::from_iter(it.leader.map(|node| (node, 1))));
        let mut open = HashMap::new();
        for step in planned.iter().filter(|it| it.kind == MoveKind::Leader) {
            let gap = |of: &Loads| of[&step.from].saturating_sub(of[&step.to]);
            let count = gap(&counts).min(gap(&loads) / IDLE_LEADER_LOAD) / IDLE_TRANSFER_DIVISOR;
            open.insert(Some(step.from), (*step, count.min(IDLE_TRANSFERS_MAX)));
        }
        let mut moving = self.constraints.groups.clone();
        moving.extend(planned.iter().map(|step| step.group));
        let mut moves = Vec::new();
        for location in self.stable_groups() {
            let group = location.group;
            if let Some((step, left @ 1..)) = open.get_mut(&location.leader)
                && location.rate == 0
                && !moving.contains(&group)
                && voters(location).any(|node| node == step.to)
            {
                *left -= 1;
                moves.push(Move { group, ..*step });
            }
        }
        moves
    }

    fn plan_leader_transfers(
        &self,
        stable: &[&GroupLocation],
        constraints: &mut MoveConstraints,
    ) -> Vec<Move> {
        let loads = self.loads(|location| {
            let leader = location.leader.into_iter();
            leader.map(|node| (node, leader_load(location))).collect()
        });
        let tolerance = load_tolerance(&loads, LEADER_TOLERANCE_MIN, LEADER_TOLERANCE_DIVISOR);
        let mut led: HashMap<NodeId, Vec<&GroupLocation>> = HashMap::new();
        for location in stable {
            led.entry(location.leader.expect("a stable group has a leader"))
                .or_default()
                .push(location);
        }
        let mut moves = Vec::new();
        let by_load = most_loaded_first(&loads);
        let least = by_load.last().map_or(0, |(_, least)| *least);
        for (from, load) in by_load {
            if load <= least + IDLE_LEADER_LOAD + tolerance
                || !constraints.can_be_source(MoveKind::Leader, from)
            {
                continue;
            }
            let mut groups = led.remove(&from).unwrap_or_default();
            groups.sort_by_key(|location| Reverse(leader_load(location)));
            let free =
                |node: &NodeId| *node != from && constraints.can_be_target(MoveKind::Leader, *node);
            let idle = |location: &&GroupLocation| !constraints.groups.contains(&location.group);
            let found = groups.into_iter().filter(idle).find_map(|location| {
                let targets = voters(location).filter_map(|node| Some((*loads.get(&node)?, node)));
                let fits =
                    |target_load: u64| target_load + leader_load(location) + tolerance < load;
                let targets =
                    targets.filter(|(target_load, node)| fits(*target_load) && free(node));
                targets.min().map(|(_, to)| (location.group, to))
            });
            if let Some((group, to)) = found {
                let kind = MoveKind::Leader;
                let step = Move {
                    kind,
                    group,
                    from,
                    to,
                };
                constraints.begin(&step);
                moves.push(step);
            }
        }
        moves
    }

    /// Plans replica moves. A leader's replica cannot move, so while leaders are being transferred
    /// the planner could pick the wrong replicas. It then makes only moves that are needed in any
    /// case: from a node above the mean to a node below it.
    fn plan_replica_moves(
        &self,
        stable: &[&GroupLocation],
        leaders_moving: bool,
        constraints: &mut MoveConstraints,
    ) -> Vec<Move> {
        let domains = Domains::of(self.nodes);
        let loads = self.loads(|location| voters(location).map(|node| (node, 1)).collect());
        let tolerance = load_tolerance(&loads, REPLICA_TOLERANCE_MIN, REPLICA_TOLERANCE_DIVISOR);
        let mut groups_by_node: HashMap<NodeId, Vec<&GroupLocation>> = HashMap::new();
        for location in stable {
            for node in voters(location).filter(|node| location.leader != Some(*node)) {
                groups_by_node.entry(node).or_default().push(location);
            }
        }
        let by_load = most_loaded_first(&loads);
        // Compare without dividing, because the mean may be less than one.
        let all = loads.values().sum::<u64>();
        let nodes = loads.len() as u64;
        let free = by_load.iter().filter(|(node, load)| {
            constraints.can_be_target(MoveKind::Replica, *node)
                && (!leaders_moving || load * nodes < all)
        });
        let mut free: Vec<_> = free.collect();
        let mut moves = Vec::new();
        for (from, load) in &by_load {
            let emptier = free.iter().rev();
            let mut emptier =
                emptier.take_while(|(_, target_load)| target_load + tolerance < *load);
            let is_source = constraints.can_be_source(MoveKind::Replica, *from)
                && (!leaders_moving || load * nodes > all);
            if !is_source || emptier.clone().next().is_none() {
                continue;
            }
            let mut groups = groups_by_node.remove(from).unwrap_or_default();
            groups.retain(|location| !constraints.groups.contains(&location.group));
            // Prefer the smallest group, which is the cheapest to move.
            groups.sort_by_key(|location| (location.entries, location.group));
            let found = emptier.find_map(|(to, _)| {
                let fits = |location: &&&GroupLocation| may_replace(&domains, location, *from, *to);
                groups
                    .iter()
                    .find(fits)
                    .map(|location| (location.group, *to))
            });
            if let Some((group, to)) = found {
                let step = Move {
                    kind: MoveKind::Replica,
                    group,
                    from: *from,
                    to,
                };
                constraints.begin(&step);
                free.retain(|(node, _)| ![*from, to].contains(node));
                moves.push(step);
            }
        }
        moves
    }

    /// Returns the groups that may move (rule 1).
    fn stable_groups(&self) -> Vec<&GroupLocation> {
        let online: HashSet<NodeId> = self.online.iter().copied().collect();
        let stable = self.groups.iter().filter(|location| {
            location.group != GroupId::ROOT
                && location.leader.is_some()
                && location.learners.is_empty()
                && location.broken.is_empty()
                && location.stable_voter_ids.len() == location.voters.len()
                && voters(location).all(|node| online.contains(&node))
        });
        stable.collect()
    }

    /// Returns the load of each online member node.
    fn loads(&self, each: impl Fn(&GroupLocation) -> Vec<(NodeId, u64)>) -> Loads {
        let is_eligible =
            |info: &&NodeInfo| info.state == NodeState::Member && self.online.contains(&info.node);
        let nodes = self.nodes.iter().filter(is_eligible);
        let mut loads: Loads = nodes.map(|info| (info.node, 0)).collect();
        for (node, load) in self.groups.iter().flat_map(each) {
            if let Some(sum) = loads.get_mut(&node) {
                *sum += load;
            }
        }
        loads
    }
}

/// Returns whether the replica on `from` may move to `to` (rule 5).
fn may_replace(domains: &Domains, location: &GroupLocation, from: NodeId, to: NodeId) -> bool {
    if voters(location).any(|node| node == to) {
        return false;
    }
    let stay: Vec<NodeId> = voters(location).filter(|node| *node != from).collect();
    domains.overlap(to, &stay) <= domains.overlap(from, &stay)
}

fn voters(location: &GroupLocation) -> impl Iterator<Item = NodeId> {
    location.voters.iter().map(|(_, node)| *node)
}

fn leader_load(location: &GroupLocation) -> u64 {
    location.rate + IDLE_LEADER_LOAD
}

/// Returns the tolerated difference in load between two nodes (rule 4).
fn load_tolerance(loads: &Loads, least: u64, divisor: u64) -> u64 {
    let fair = loads.values().sum::<u64>() / loads.len().max(1) as u64;
    least.max(fair / divisor)
}

fn most_loaded_first(loads: &Loads) -> Vec<(NodeId, u64)> {
    let mut all: Vec<_> = loads.iter().map(|(node, load)| (*node, *load)).collect();
    all.sort_by_key(|(node, load)| (Reverse(*load), *node));
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::{LogIndex, ReplicaId};
    use dfs_proto::Incarnation;
    use proptest::prelude::*;
    use proptest::test_runner::FileFailurePersistence::WithSource;

    struct TestCluster {
        nodes: Vec<NodeInfo>,
        groups: Vec<GroupLocation>,
    }

    impl TestCluster {
        fn new(zones: &[&str]) -> TestCluster {
            let node = |(zone, id): (&&str, u64)| NodeInfo {
                node: NodeId(id),
                address: String::new(),
                zone: zone.to_string(),
                rack: String::new(),
                incarnation: Incarnation::default(),
                version: String::new(),
                weight: 1,
                state: NodeState::Member,
                extensions: Default::default(),
            };
            TestCluster {
                nodes: zones.iter().zip(1..).map(node).collect(),
                groups: Vec::new(),
            }
        }

        /// Adds a group that is led by its first node.
        fn add_group(&mut self, nodes: [u64; 3], rate: u64) {
            let id = self.groups.len() as u64 + 1;
            let voters = nodes.map(|node| (ReplicaId(id * 10 + node), NodeId(node)));
            self.groups.push(GroupLocation {
                group: GroupId(id),
                prefix: String::new(),
                leader: Some(NodeId(nodes[0])),
                term: 1,
                stable_voter_ids: voters.iter().map(|(replica, _)| *replica).collect(),
                voters: voters.to_vec(),
                learners: Vec::new(),
                broken: Vec::new(),
                applied: LogIndex(0),
                entries: id,
                bytes: 0,
                deletions: 0,
                rate,
            });
        }

        fn moves(&self) -> Vec<Move> {
            self.moves_with(&MoveConstraints::default())
        }

        fn moves_with(&self, constraints: &MoveConstraints) -> Vec<Move> {
            BalancePlanner {
                nodes: &self.nodes,
                online: &self.nodes.iter().map(|info| info.node).collect(),
                groups: &self.groups,
                constraints,
            }
            .plan()
        }

        fn apply(&mut self, step: Move) {
            let location = self
                .groups
                .iter_mut()
                .find(|location| location.group == step.group);
            let location = location.expect("the group exists");
            match step.kind {
                MoveKind::Leader => {
                    assert!(voters(location).any(|node| node == step.to));
                    location.leader = Some(step.to);
                }
                MoveKind::Replica => {
                    assert!(voters(location).all(|node| node != step.to));
                    let leaves = location
                        .voters
                        .iter_mut()
                        .find(|(_, node)| *node == step.from);
                    leaves.expect("the source node has a voter").1 = step.to;
                }
            }
        }

        /// Applies moves until none are planned. Returns the number of replicas moved.
        fn converge(&mut self) -> usize {
            let mut made = 0;
            for _ in 0..10_000 {
                let moves = self.moves();
                if moves.is_empty() {
                    return made;
                }
                let ends = |one: &Move| [(one.kind, one.from), (one.kind, one.to)];
                let nodes: Vec<_> = moves.iter().flat_map(ends).collect();
                let groups: BTreeSet<_> = moves.iter().map(|one| one.group).collect();
                assert_eq!(
                    groups.len(),
                    moves.len(),
                    "rule 2: the group moves twice: {moves:?}"
                );
                let distinct: BTreeSet<_> = nodes.iter().collect();
                assert_eq!(
                    nodes.len(),
                    distinct.len(),
                    "rule 2: the group moves twice: {moves:?}"
                );
                let replicas = moves.iter().filter(|one| one.kind == MoveKind::Replica);
                made += replicas.count();
                moves.into_iter().for_each(|one| self.apply(one));
            }
            panic!("the plan does not converge");
        }

        fn replicas(&self) -> Vec<usize> {
            let on = |id: NodeId| {
                let locations = self.groups.iter();
                locations
                    .filter(|location| voters(location).any(|node| node == id))
                    .count()
            };
            self.nodes.iter().map(|info| on(info.node)).collect()
        }
    }

    #[test]
    fn thousands_of_idle_leaders_spread_in_few_rounds() {
        let mut cluster = TestCluster::new(&["", "", ""]);
        (0..2_000).for_each(|_| cluster.add_group([1, 2, 3], 0));
        for _ in 0..50 {
            let planner = BalancePlanner {
                nodes: &cluster.nodes,
                online: &[1, 2, 3].map(NodeId).into(),
                groups: &cluster.groups,
                constraints: &MoveConstraints::default(),
            };
            let mut moves = planner.plan();
            moves.extend(planner.plan_idle_transfers(&moves));
            moves.into_iter().for_each(|step| cluster.apply(step));
        }
        assert_eq!(cluster.moves(), []);
    }

    #[test]
    fn a_nearly_balanced_small_cluster_is_left_alone() {
        let mut world = TestCluster::new(&[""; 4]);
        world.add_group([1, 2, 3], 9_000);
        assert_eq!(world.moves(), []);
        // The idle group may get another leader, but no replica moves.
        world.add_group([1, 2, 3], 0);
        assert_eq!(world.converge(), 0);
        assert_eq!(world.groups[0].leader, Some(NodeId(1)));
    }

    #[test]
    fn a_new_node_gets_its_share() {
        let mut world = TestCluster::new(&[""; 4]);
        (0..40).for_each(|_| world.add_group([1, 2, 3], 0));
        let moved = world.converge();
        assert!(moved <= 33, "{moved} replicas moved, expected about 30");
        let replicas = world.replicas();
        assert!(
            replicas.iter().all(|count| (28..=32).contains(count)),
            "{replicas:?}"
        );
    }

    #[test]
    fn replicas_move_while_leader_transfers_never_finish() {
        let mut world = TestCluster::new(&[""; 4]);
        (0..40).for_each(|_| world.add_group([1, 2, 3], 0));
        for _ in 0..40 {
            let (leads, replicas): (Vec<Move>, Vec<Move>) =
                (world.moves().into_iter()).partition(|step| step.kind == MoveKind::Leader);
            assert!(!leads.is_empty());
            replicas.into_iter().for_each(|step| world.apply(step));
        }
        // Node 1 leads every group and keeps its replicas. The other nodes made only the moves that
        // were needed in any case.
        assert_eq!(world.replicas(), [40, 30, 30, 20]);

        let mut world = TestCluster::new(&[""; 13]);
        (0..4).for_each(|_| world.add_group([1, 2, 3], 5_000));
        let moves = world.moves();
        let has = |kind| moves.iter().any(|step| step.kind == kind);
        assert!(has(MoveKind::Leader) && has(MoveKind::Replica), "{moves:?}");
    }

    #[test]
    fn leaders_are_transferred_during_a_replica_move() {
        let mut world = TestCluster::new(&[""; 4]);
        (0..8).for_each(|_| world.add_group([1, 2, 3], 5_000));
        let mut constraints = MoveConstraints::default();
        let step = Move {
            kind: MoveKind::Replica,
            group: GroupId(1),
            from: NodeId(1),
            to: NodeId(4),
        };
        constraints.begin(&step);
        let moves = world.moves_with(&constraints);
        let kinds: Vec<MoveKind> = moves.iter().map(|step| step.kind).collect();
        assert_eq!(kinds, [MoveKind::Leader]);
        // Finishing a leader transfer releases the nodes for leader transfers only.
        constraints.begin(&moves[0]);
        constraints.release_nodes(&moves[0]);
        assert!(!constraints.can_be_source(MoveKind::Replica, NodeId(1)));
    }

    #[test]
    fn leaders_of_busy_shards_spread() {
        let mut world = TestCluster::new(&[""; 3]);
        (0..6).for_each(|_| world.add_group([1, 2, 3], 1_000));
        world.converge();
        for node in 1..=3 {
            let led = world
                .groups
                .iter()
                .filter(|location| location.leader == Some(NodeId(node)));
            assert_eq!(led.count(), 2, "node {node}");
        }
        // A single busy shard is equally busy on any node.
        let mut world = TestCluster::new(&[""; 3]);
        world.add_group([1, 2, 3], 50_000);
        assert_eq!(world.moves(), []);
    }

    #[test]
    fn groups_under_repair_are_not_moved() {
        let mut world = TestCluster::new(&[""; 4]);
        (0..8).for_each(|_| world.add_group([1, 2, 3], 5_000));
        assert!(!world.moves().is_empty());
        for location in &mut world.groups {
            location.learners = vec![(ReplicaId(99), NodeId(4))];
        }
        assert_eq!(world.moves(), []);
    }

    #[test]
    fn a_faulty_node_gets_nothing() {
        let mut world = TestCluster::new(&[""; 4]);
        (0..8).for_each(|_| world.add_group([1, 2, 3], 5_000));
        let given = |faulty: &[u64]| -> Vec<(MoveKind, u64)> {
            let mut constraints = MoveConstraints::default();
            let faulty = faulty.iter().map(|id| NodeId(*id)).collect();
            constraints.set_faulty(faulty, Duration::ZERO);
            let moves = world.moves_with(&constraints).into_iter();
            moves.map(|step| (step.kind, step.to.0)).collect()
        };
        assert_eq!(given(&[]), [(MoveKind::Leader, 2), (MoveKind::Replica, 4)]);
        assert_eq!(given(&[2, 4]), [(MoveKind::Leader, 3)]);
        assert_eq!(given(&[2, 3]), [(MoveKind::Replica, 4)]);
        assert!(given(&[2, 3, 4]).is_empty());
    }

    #[test]
    fn an_excluded_node_gets_no_replica_until_the_exclusion_expires() {
        let mut world = TestCluster::new(&[""; 4]);
        for nodes in [[1, 2, 3], [2, 3, 1], [3, 1, 2]] {
            world.add_group(nodes, 0);
        }
        let moves = world.moves();
        assert_eq!(moves.len(), 1);
        assert_eq!((moves[0].kind, moves[0].to), (MoveKind::Replica, NodeId(4)));
        let mut constraints = MoveConstraints::default();
        let until = Duration::from_secs(60);
        constraints.exclude(NodeId(4), until);
        assert_eq!(world.moves_with(&constraints), []);
        constraints.set_faulty(BTreeSet::new(), until);
        assert_eq!(world.moves_with(&constraints), moves);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64,
            ..ProptestConfig::with_failure_persistence(WithSource("regressions"))
        })]
        /// Any cluster converges, and no group ends up in fewer zones.
        #[test]
        fn always_converges(
            zones in prop::collection::vec(0u8..3, 4..12),
            groups in prop::collection::vec((any::<[u8; 3]>(), 0u64..20_000), 1..60),
        ) {
            let names: Vec<String> = zones.iter().map(|zone| format!("z{zone}")).collect();
            let mut world = TestCluster::new(&names.iter().map(String::as_str).collect::<Vec<_>>());
            let count = world.nodes.len() as u64;
            for (draw, rate) in groups {
                let mut left: Vec<u64> = (1..=count).collect();
                let nodes = draw.map(|at| left.remove(usize::from(at) % left.len()));
                world.add_group(nodes, rate);
            }
            let zones_of = |world: &TestCluster| -> Vec<usize> {
                let zone = |node: NodeId| &world.nodes[node.0 as usize - 1].zone;
                let locations = world.groups.iter();
                locations.map(|location| voters(location).map(zone).collect::<BTreeSet<_>>().len()).collect()
            };
            let before = zones_of(&world);
            world.converge();
            let after = zones_of(&world);
            prop_assert!(before.iter().zip(&after).all(|(before, after)| after >= before));
        }
    }
}
