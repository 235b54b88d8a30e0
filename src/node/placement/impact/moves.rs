//! Pure: estimates what the cluster copies after a change of its nodes, and where to. It uses the
//! ring and the membership planner that would do the work. Chunks are assumed to be spread evenly
//! over the ring.

use crate::cluster::topology::exposure::{sample_chunks, write_tolerance};
use crate::cluster::topology::tolerance::Tolerance;
use crate::placement::impact::survey::{Survey, TopologyChange};
use crate::placement::member_plan::{MemberPlanner, MemberState, tie_breaker};
use dfs_core::error::Result;
use dfs_core::types::{NodeId, Redundancy, ReplicaId};
use dfs_proto::{GroupLocation, Moves, Receiver};
use dfs_ring::{Ring, compute_movement};
use dfs_store::reserve::LOW_SPACE_BYTES;
use std::collections::{BTreeMap, BTreeSet};

/// Chunks fit if they leave this part of the disks free, below which a node is critical, and
/// also the space below which it takes no more.
const FREE_PART_MIN: u64 = 20;

/// What a node receives.
#[derive(Clone, Copy, Default)]
struct Gain {
    fragments: f64,
    bytes: f64,
}

/// For each node, shares of the chunks of one redundancy.
#[derive(Default)]
struct NodeShares {
    /// The chunks of which it owns a replica or fragment now.
    owned: BTreeMap<NodeId, f64>,
    /// The chunks of which it receives one.
    gained: BTreeMap<NodeId, f64>,
}

/// Estimates the moves. `ring` gives the present acting sets.
pub(super) fn estimate(survey: &Survey, ring: &Ring, change: &TopologyChange) -> Result<Moves> {
    let is_down = |node: NodeId| survey.view.is_down(node) || change.absent.contains(&node);
    let epoch = epoch_after(survey, change)?;
    let mut running = epoch.clone();
    running
        .members
        .retain(|it| !it.is_occupied() || !is_down(it.node));
    let after = Ring::build(&running)?;
    let tolerance = survey.view.tolerance_with(&change.records);
    let (replicas, spare_voters) = replica_moves(survey, change, tolerance);
    let mut gains = BTreeMap::new();
    let mut tolerated = spare_voters;
    for redundancy in survey.redundancies() {
        let shares = if redundancy.is_erasure_coded() {
            fragment_shares(survey, &Ring::build(&epoch)?, redundancy, &is_down)
        } else {
            replica_shares(ring, &after, redundancy.width())
        };
        add_gains(survey, redundancy, &shares, &mut gains);
        tolerated = tolerated.min(after.failures_survived(redundancy).nodes);
        tolerated = tolerated.min(write_tolerance(tolerance, redundancy, after.nodes().len()));
    }
    let nodes: BTreeSet<NodeId> = gains.keys().chain(replicas.keys()).copied().collect();
    let receiver = |node: NodeId| {
        let gain = gains.get(&node).copied().unwrap_or_default();
        let bytes = gain.bytes.round() as u64;
        let space = survey.last_known(node).map(|it| it.space_for_chunks());
        let space = space.filter(|(total, _)| *total > 0);
        Receiver {
            node,
            chunks: gain.fragments.round() as u64,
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
    Ok(Moves {
        chunks: receivers.iter().map(|it| it.chunks).sum(),
        bytes: receivers.iter().map(|it| it.bytes).sum(),
        replicas: replicas.values().sum(),
        leaders: leaders.filter(|node| change.leaving.contains(node)).count() as u64,
        receivers,
        failures_tolerated: u32::try_from(tolerated).unwrap_or(u32::MAX),
    })
}

/// Returns the ring's epoch after the change, including the nodes that are down.
fn epoch_after(survey: &Survey, change: &TopologyChange) -> Result<dfs_ring::Epoch> {
    let newest = survey.newest_epoch()?;
    if !change.opens_epoch {
        return Ok(newest);
    }
    newest.next(newest.next_members(&survey.view.ring_candidates(&change.records)))
}

/// Computes the shares of a replica count from the rings of the running nodes.
fn replica_shares(before: &Ring, after: &Ring, copies: usize) -> NodeShares {
    let placed = |ring: &Ring| copies.min(ring.nodes().len()) as f64;
    let owned = before.shares(copies).into_iter();
    let gained = compute_movement(before, after, copies).nodes.into_iter();
    NodeShares {
        owned: owned
            .map(|it| (it.node, it.share * placed(before)))
            .collect(),
        gained: gained
            .map(|it| (it.node, it.gained * placed(after)))
            .collect(),
    }
}

/// Estimates the shares of an erasure code. An owner that gets another index receives a fragment too.
fn fragment_shares(
    survey: &Survey,
    after: &Ring,
    redundancy: Redundancy,
    is_down: &dyn Fn(NodeId) -> bool,
) -> NodeShares {
    let mut shares = NodeShares::default();
    for (share, chunk) in sample_chunks(after, redundancy) {
        let before = survey.view.acting_set(chunk);
        for (node, _) in &before {
            *shares.owned.entry(*node).or_default() += share;
        }
        for (node, fragment) in after.placement_without(chunk, is_down) {
            if !before.contains(&(node, fragment)) {
                *shares.gained.entry(node).or_default() += share;
            }
        }
    }
    shares
}

/// Converts the gained shares of one redundancy to fragments and bytes, by what the nodes store for
/// the shares that they own.
fn add_gains(
    survey: &Survey,
    redundancy: Redundancy,
    shares: &NodeShares,
    gains: &mut BTreeMap<NodeId, Gain>,
) {
    let mut fragments = 0.0;
    let mut bytes = 0.0;
    let mut covered = 0.0;
    for (node, share) in &shares.owned {
        if let Some(heartbeat) = survey.last_known(*node) {
            let usage = heartbeat.stored_chunks.get(redundancy);
            fragments += usage.fragments as f64;
            bytes += usage.disk_bytes as f64;
            covered += share;
        }
    }
    if covered > 0.0 {
        for (node, share) in &shares.gained {
            let gain = gains.entry(*node).or_default();
            gain.fragments += fragments * share / covered;
            gain.bytes += bytes * share / covered;
        }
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
