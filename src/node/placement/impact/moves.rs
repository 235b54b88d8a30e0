//! Pure: estimates what the cluster copies after a change of its nodes, and where to. It uses the
//! ring and the membership planner that would do the work. Chunks are assumed to be spread evenly
//! over the ring.

use crate::cluster::topology::domains::{member, ring_members};
use crate::cluster::topology::tolerance::Tolerance;
use crate::placement::impact::survey::{Survey, TopologyChange};
use crate::placement::member_plan::{MemberPlanner, MemberState, tie_breaker};
use dfs_core::error::Result;
use dfs_core::limits::COPIES;
use dfs_core::types::{NodeId, ReplicaId};
use dfs_proto::{GroupLocation, Moves, NodeInfo, NodeState, Receiver};
use dfs_ring::{Ring, compute_movement};
use dfs_store::reserve::LOW_SPACE_BYTES;
use std::collections::{BTreeMap, BTreeSet};

/// Chunks fit if they leave this part of the disks free, below which a node is critical, and
/// also the space below which it takes no more.
const FREE_PART_MIN: u64 = 20;

/// Estimates the moves. `ring` gives the present acting sets.
pub(super) fn estimate(survey: &Survey, ring: &Ring, change: &TopologyChange) -> Result<Moves> {
    let after = ring_after(survey, change)?;
    let tolerance = survey.view.tolerance_with(&change.records);
    let (replicas, spare_voters) = replica_moves(survey, change, tolerance);
    let (chunks, bytes) = distinct_chunks(survey, ring);
    let copies = COPIES.min(after.nodes().len()) as f64;
    let gains = compute_movement(ring, &after, COPIES).nodes.into_iter();
    let gains: BTreeMap<NodeId, f64> = gains.map(|it| (it.node, it.gained * copies)).collect();
    let nodes: BTreeSet<NodeId> = gains.keys().chain(replicas.keys()).copied().collect();
    let receiver = |node: NodeId| {
        let share = gains.get(&node).copied().unwrap_or(0.0);
        let bytes = (bytes * share).round() as u64;
        let space = survey.last_known(node).map(|it| it.space_for_chunks());
        let space = space.filter(|(total, _)| *total > 0);
        Receiver {
            node,
            chunks: (chunks * share).round() as u64,
            bytes,
            replicas: replicas.get(&node).copied().unwrap_or(0),
            available: space.map(|(_, available)| available),
            fits: space.map(|(total, available)| {
                let free_min = (total / FREE_PART_MIN).max(LOW_SPACE_BYTES);
                bytes == 0 || available.saturating_sub(bytes) >= free_min
            }),
        }
    };
    let receivers = nodes.into_iter().map(receiver);
    let receivers: Vec<Receiver> = receivers.filter(|it| it.bytes + it.replicas > 0).collect();
    let leaders = survey.locations.iter().filter_map(|it| it.leader);
    let acknowledged = tolerance.copies();
    let spare_nodes = after.nodes().len().saturating_sub(acknowledged);
    let tolerated = spare_voters.min(spare_nodes).min(acknowledged - 1);
    Ok(Moves {
        chunks: receivers.iter().map(|it| it.chunks).sum(),
        bytes: receivers.iter().map(|it| it.bytes).sum(),
        replicas: replicas.values().sum(),
        leaders: leaders.filter(|node| change.leaving.contains(node)).count() as u64,
        receivers,
        failures_tolerated: u32::try_from(tolerated).unwrap_or(u32::MAX),
    })
}

/// Returns the ring of the acting sets after the change.
fn ring_after(survey: &Survey, change: &TopologyChange) -> Result<Ring> {
    if !change.opens_epoch {
        return survey.ring_without(&change.absent);
    }
    let stores = |info: &&NodeInfo| info.state == NodeState::Member && info.weight > 0;
    let members = ring_members(change.records.iter().filter(stores));
    let members = members.iter().map(member).collect();
    let mut epoch = survey.newest_epoch()?.next(members)?;
    epoch.members.retain(|it| !survey.view.is_down(it.node));
    Ring::build(&epoch)
}

/// Returns the number and the bytes of the cluster's chunks, each counted once.
fn distinct_chunks(survey: &Survey, ring: &Ring) -> (f64, f64) {
    let copies = COPIES.min(ring.nodes().len()) as f64;
    let mut chunks = 0.0;
    let mut bytes = 0.0;
    let mut covered = 0.0;
    for share in ring.shares(COPIES) {
        if let Some(heartbeat) = survey.last_known(share.node) {
            chunks += heartbeat.chunks as f64;
            bytes += heartbeat.chunk_bytes as f64;
            covered += share.share * copies;
        }
    }
    if covered > 0.0 {
        (chunks / covered, bytes / covered)
    } else {
        (0.0, 0.0)
    }
}

/// Returns the new replicas of each node, and how many voters every group can then lose.
fn replica_moves(
    survey: &Survey,
    change: &TopologyChange,
    tolerance: Tolerance,
) -> (BTreeMap<NodeId, u64>, usize) {
    let online = survey.live.keys().copied();
    let online: BTreeSet<NodeId> = online.filter(|it| !change.absent.contains(it)).collect();
    let mut offline = survey.view.offline.clone();
    offline.extend(&change.absent);
    let mut loads: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (_, node) in survey.locations.iter().flat_map(|it| &it.voters) {
        *loads.entry(*node).or_default() += 1;
    }
    let mut gained = BTreeMap::new();
    let mut spare = usize::MAX;
    let none = BTreeSet::new();
    for location in &survey.locations {
        let had: BTreeSet<NodeId> = location.voters.iter().map(|(_, node)| *node).collect();
        let has_quorum = had.intersection(&online).count() * 2 > had.len();
        let mut voters = had.clone();
        if has_quorum && change.leaving.iter().any(|node| had.contains(node)) {
            let leader = location
                .voters
                .iter()
                .find(|it| Some(it.1) == location.leader);
            let planner = MemberPlanner {
                replicas: &member_states(location, &online),
                leader: leader.map_or(ReplicaId(0), |(replica, _)| *replica),
                nodes: &change.records,
                domains: &survey.view.domains,
                tolerance,
                online: &online,
                offline: &offline,
                loads: &loads,
                tie_breaker: &|node| tie_breaker(location.group, node),
                excluded: &none,
                requested: &none,
            };
            voters = planner.wanted_nodes();
        }
        for node in voters.difference(&had) {
            *gained.entry(*node).or_default() += 1;
            *loads.entry(*node).or_default() += 1;
        }
        let working = voters.intersection(&online).count();
        spare = spare.min(working.saturating_sub(voters.len() / 2 + 1));
    }
    (gained, spare)
}

fn member_states(location: &GroupLocation, online: &BTreeSet<NodeId>) -> Vec<MemberState> {
    let state = |&(id, node): &(ReplicaId, NodeId)| MemberState {
        id,
        node,
        is_voter: true,
        can_vote: online.contains(&node),
        broken: false,
        responsive: online.contains(&node),
    };
    location.voters.iter().map(state).collect()
}
