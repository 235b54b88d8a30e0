//! Runs the balancing planner on modelled shards, to measure how long new nodes take to get their
//! share.

use crate::cluster::{ScaleOptions, members};
use dfs_core::codec;
use dfs_core::types::{GroupId, LogIndex, NodeId, ReplicaId};
use dfs_env::Clock;
use dfs_json::admin::Figure;
use dfs_node::placement::balance_plan::{BalancePlanner, Move, MoveConstraints, MoveKind};
use dfs_node::{Domains, Tolerance};
use dfs_proto::{GroupLocation, Incarnation, NodeInfo, NodeState};
use seahash::hash;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

/// Limit on the number of balancing rounds.
const ROUNDS_MAX: usize = 5_000;
/// Estimate of what a shard takes in the maps of a node's location cache and prefix table, whose
/// B-trees are half full.
const INDEX_BYTES: usize = 240;

/// Passes the figures of the balancer to `done`. `shards` holds the entry count of each shard.
pub(crate) fn run(
    options: &ScaleOptions,
    shards: &[u64],
    clock: &dyn Clock,
    done: &mut dyn FnMut(Figure),
) {
    let all = options.nodes + options.joining;
    let nodes: Vec<NodeInfo> = members(all, options.zones)
        .into_iter()
        .map(|member| NodeInfo {
            node: member.node,
            address: format!("node-{}:7440", member.node),
            zone: member.zone,
            rack: member.rack,
            incarnation: Incarnation::default(),
            version: String::new(),
            weight: member.weight,
            state: NodeState::Member,
            extensions: Default::default(),
        })
        .collect();
    let original = &nodes[..options.nodes as usize];
    let domains = Domains::of(original);
    let voters = Tolerance::of(original, &domains).voters();
    let locations = (2..).zip(shards).map(|(group, entries)| {
        let spread = initial_nodes(group, voters, options);
        group_location(GroupId(group), *entries, &spread)
    });
    let mut groups: Vec<GroupLocation> = locations.collect();
    let mib = f64::from(1 << 20);
    let memory: usize = groups.iter().map(memory_bytes).sum();
    done(Figure::new(
        "map of all shards: memory on each node",
        memory as f64 / mib,
        "MiB",
    ));
    let wire = codec::encode(&groups).len();
    done(Figure::new(
        "map of all shards: encoded size",
        wire as f64 / mib,
        "MiB",
    ));

    let index_of: HashMap<GroupId, usize> = groups
        .iter()
        .map(|location| location.group)
        .zip(0..)
        .collect();
    let online = nodes.iter().map(|info| info.node).collect();
    let mut rounds = 0;
    let mut replicas = 0;
    let mut planning_time = Duration::ZERO;
    while rounds < ROUNDS_MAX {
        let planner = BalancePlanner {
            nodes: &nodes,
            online: &online,
            groups: &groups,
            constraints: &MoveConstraints::default(),
        };
        let started = clock.now();
        let moves = planner.plan();
        planning_time += clock.now() - started;
        if moves.is_empty() {
            break;
        }
        rounds += 1;
        replicas += moves
            .iter()
            .filter(|one| one.kind == MoveKind::Replica)
            .count();
        for step in moves {
            apply_move(&mut groups[index_of[&step.group]], step);
        }
    }
    let joining = format!(
        "balancer: rounds until {} new nodes have their share",
        options.joining
    );
    done(Figure::new(joining, rounds as f64, ""));
    done(Figure::new("balancer: replicas moved", replicas as f64, ""));
    let each = planning_time.as_secs_f64() * 1e3 / (rounds + 1) as f64;
    done(Figure::new("balancer: mean time of one round", each, "ms"));
    let mean = (groups.len() * voters) as f64 / all as f64;
    let mut replicas_on: HashMap<NodeId, u64> = HashMap::new();
    for (_, node) in groups.iter().flat_map(|location| &location.voters) {
        *replicas_on.entry(*node).or_default() += 1;
    }
    let most = replicas_on.values().copied().max().unwrap_or(0) as f64;
    done(Figure::new(
        "balancer: replicas of the fullest node, relative to the mean",
        100.0 * most / mean,
        "%",
    ));
}

/// Picks the nodes of a group from the original nodes, spread evenly over the zones.
fn initial_nodes(group: u64, voters: usize, options: &ScaleOptions) -> Vec<NodeId> {
    let zones = options.zones.clamp(1, options.nodes.max(1));
    let mut nodes = BTreeSet::new();
    for draw in 0u64.. {
        if nodes.len() == voters {
            break;
        }
        // Node n, counted from 0, is in zone n % zones.
        let zone = (hash(&group.to_le_bytes()) % zones + draw) % zones;
        let size = (options.nodes - zone).div_ceil(zones);
        let first = hash(&[group.to_le_bytes(), draw.to_le_bytes()].concat()) % size;
        let mut in_zone = (0..size).map(|step| NodeId((first + step) % size * zones + zone + 1));
        if let Some(node) = in_zone.find(|node| !nodes.contains(node)) {
            nodes.insert(node);
        }
    }
    nodes.into_iter().collect()
}

fn group_location(group: GroupId, entries: u64, nodes: &[NodeId]) -> GroupLocation {
    let voters: Vec<_> = (1..).map(ReplicaId).zip(nodes.iter().copied()).collect();
    GroupLocation {
        group,
        prefix: format!("/projects/some-project/data/{}", group.0),
        leader: nodes.get(group.0 as usize % nodes.len()).copied(),
        term: 1,
        stable_voter_ids: voters.iter().map(|(replica, _)| *replica).collect(),
        voters,
        learners: Vec::new(),
        broken: Vec::new(),
        applied: LogIndex(entries),
        entries,
        bytes: 0,
        deletions: 0,
        rate: 0,
    }
}

fn memory_bytes(location: &GroupLocation) -> usize {
    size_of::<GroupLocation>()
        + INDEX_BYTES
        // The prefix table has a copy.
        + 2 * location.prefix.len()
        + location.voters.capacity() * size_of::<(ReplicaId, NodeId)>()
        + location.stable_voter_ids.capacity() * size_of::<ReplicaId>()
}

fn apply_move(location: &mut GroupLocation, step: Move) {
    match step.kind {
        MoveKind::Leader => location.leader = Some(step.to),
        MoveKind::Replica => {
            let mut voters = location.voters.iter_mut();
            if let Some(voter) = voters.find(|(_, node)| *node == step.from) {
                voter.1 = step.to;
            }
        }
    }
}
