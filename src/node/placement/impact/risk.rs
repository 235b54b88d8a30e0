//! Pure: what is at risk while some nodes are absent, in addition to those that are down already.
//!
//! # Rules
//! There is no reason against their absence only if all of these are certain:
//! 1. Every group has a leader, and keeps a majority of voters that run, are up to date, can write
//!    to their disks, and reach one of them.
//! 2. Every chunk of every redundancy in use stays readable. A write is acknowledged before all
//!    owners have their part, and the others may not know that they lack it. So only the failures
//!    that an acknowledgement covers count. A sample of chunks never decides that they are safe.
//! 3. Every remaining owner has counted its copies under the present ring, and lacks none that
//!    another node could provide. A misplaced copy may be on any stopped node, in any domain.
//! 4. Enough nodes take new chunks, in two failure domains if the ring has two.

use crate::cluster::liveness::{group_name, is_full, rejects_chunks};
use crate::cluster::topology::domains::Level;
use crate::cluster::topology::exposure::{
    Exposure, acknowledged_tolerance, chunks_with, widest_level,
};
use crate::cluster::view::locations::all_locations_known;
use crate::placement::impact::survey::{Survey, is_behind};
use dfs_core::types::{NodeId, Redundancy, ReplicaId};
use dfs_proto::{GroupLocation, NodeHeartbeat, Risk, StoredChunks};
use dfs_ring::Ring;
use std::collections::BTreeSet;
use std::time::Duration;

/// Reasons of one kind that are spelled out; the rest are counted.
const LISTED_MAX: usize = 5;

/// Assesses the cluster without the nodes `absent`. `ring` gives the present acting sets.
pub(super) fn assess(survey: &Survey, ring: &Ring, absent: &[NodeId]) -> Risk {
    let mut risk = Risk::default();
    let spare = [
        assess_groups(survey, absent, &mut risk),
        assess_chunks(survey, ring, absent, &mut risk),
        assess_writes(survey, absent, &mut risk),
    ];
    let spare = spare.into_iter().min().unwrap_or(0);
    risk.failures_tolerated = u32::try_from(spare).unwrap_or(u32::MAX);
    if !risk.reasons.is_empty() {
        let members = survey.view.members().map(|info| info.node);
        let down = members.filter(|node| !survey.live.contains_key(node));
        let down = down.filter(|node| !absent.contains(node));
        let down = down.map(|node| format!("node {node} is down already"));
        risk.reasons = [abridged(down.collect(), "nodes"), risk.reasons].concat();
    }
    risk
}

/// Applies rule 1. Returns how many more voters every group can lose.
fn assess_groups(survey: &Survey, absent: &[NodeId], risk: &mut Risk) -> usize {
    let mut spare = usize::MAX;
    let mut reasons = Vec::new();
    for location in &survey.locations {
        let name = group_name(location.group, &location.prefix);
        let mut working = Vec::new();
        let mut faults = String::new();
        for voter in location.voters.iter().filter(|it| !absent.contains(&it.1)) {
            match voter_fault(survey, location, *voter) {
                None => working.push(voter.1),
                Some(fault) => faults += &format!("; its voter on node {} {fault}", voter.1),
            }
        }
        let connected = most_connected(survey, &working);
        if connected < working.len() {
            faults += "; the others cannot reach each other (see `dfs doctor`)";
        }
        let working = connected;
        let voters = location.voters.len();
        let needed = location.voters.len() / 2 + 1;
        spare = spare.min(usize::saturating_sub(working, needed));
        let mut running = location
            .voters
            .iter()
            .filter_map(|it| survey.running(location, *it));
        if voters > 0 && working < needed {
            risk.groups_without_quorum.push(location.group);
            reasons.push(format!(
                "{name} would have {working} of {voters} voters, and needs {needed}{faults}"
            ));
        } else if !running.any(|report| report.is_leader) {
            spare = 0;
            reasons.push(format!("{name} has no leader now"));
        }
    }
    if reasons.is_empty() && !all_locations_known(survey.locations.iter()) {
        spare = 0;
        reasons.push("the root leader has not heard from all groups yet".into());
    }
    risk.reasons.extend(abridged(reasons, "groups"));
    spare
}

/// Returns the most of these voters that one of them, as their leader, would reach.
fn most_connected(survey: &Survey, voters: &[NodeId]) -> usize {
    let reached_by = |leader: &NodeId| {
        let reached = voters
            .iter()
            .filter(|it| !survey.are_cut_off(*leader, **it));
        reached.count()
    };
    voters.iter().map(reached_by).max().unwrap_or(0)
}

/// Says why a voter does not count towards a quorum, if it does not.
fn voter_fault(
    survey: &Survey,
    location: &GroupLocation,
    voter: (ReplicaId, NodeId),
) -> Option<&'static str> {
    let Some(heartbeat) = survey.live.get(&voter.1) else {
        return Some("is down");
    };
    match survey.running(location, voter) {
        None => Some("is not running"),
        Some(report) if is_behind(report, location) => Some("is catching up"),
        Some(_) if is_full(heartbeat) => Some("has no disk space"),
        Some(_) if survey.cannot_sync(voter.1) => Some("cannot sync its disk"),
        Some(_) if !location.stable_voter_ids.contains(&voter.0) => Some("is being changed"),
        Some(_) => None,
    }
}

/// The owners that chunks cannot rely on.
struct UnreliableOwners {
    /// Nodes of the acting sets that are absent or do not respond.
    stopped: BTreeSet<NodeId>,
    /// Running nodes that may lack something that belongs on them.
    incomplete: BTreeSet<NodeId>,
    /// Other running nodes, some of whose copies are on handoff nodes.
    handing_off: BTreeSet<NodeId>,
}

/// The risk to the chunks of one redundancy.
struct ChunkRisk {
    exposure: Exposure,
    /// How many more owners every chunk can lose.
    spare: usize,
    reasons: Vec<String>,
}

/// Applies rules 2 and 3. Returns how many more owners every chunk can lose.
fn assess_chunks(survey: &Survey, ring: &Ring, absent: &[NodeId], risk: &mut Risk) -> usize {
    let offline_for = offline_for(survey);
    let mut owners = UnreliableOwners {
        stopped: BTreeSet::new(),
        incomplete: BTreeSet::new(),
        handing_off: BTreeSet::new(),
    };
    let mut node_reasons = Vec::new();
    for node in ring.nodes() {
        let Some(heartbeat) = survey.live.get(node).filter(|_| !absent.contains(node)) else {
            owners.stopped.insert(*node);
            continue;
        };
        if let Some(fault) = copies_fault(survey, heartbeat, offline_for) {
            owners.incomplete.insert(*node);
            node_reasons.push(format!("node {node} {fault}"));
        } else if has_misplaced_chunks(heartbeat) {
            owners.handing_off.insert(*node);
        }
    }
    let mut reasons = Vec::new();
    if survey.live.values().any(has_unavailable_chunks) {
        let reason =
            "some chunks are only on nodes that are offline; they are lost unless those return";
        reasons.push(reason.to_owned());
    }
    let mut total = Exposure::default();
    let mut spare = usize::MAX;
    for (redundancy, share) in redundancy_shares(survey) {
        let chunks = if redundancy.is_erasure_coded() {
            assess_code(survey, ring, redundancy, &owners)
        } else {
            assess_replicas(survey, ring, redundancy, &owners)
        };
        total.unreadable += share * chunks.exposure.unreadable;
        total.at_minimum += share * chunks.exposure.at_minimum;
        spare = spare.min(chunks.spare);
        reasons.extend(chunks.reasons);
    }
    risk.no_copy_ppm = millionths(total.unreadable);
    risk.one_copy_ppm = millionths(total.at_minimum);
    // Nodes that store no chunks change nothing about them.
    if absent.iter().any(|node| stores_chunks(survey, *node)) {
        risk.reasons.extend(reasons);
        risk.reasons.extend(abridged(node_reasons, "nodes"));
    }
    spare
}

/// Returns each redundancy in use with its share of all chunks; equal shares if there are no chunks.
fn redundancy_shares(survey: &Survey) -> Vec<(Redundancy, f64)> {
    let mut stored = StoredChunks::default();
    for heartbeat in survey
        .view
        .members()
        .filter_map(|it| survey.last_known(it.node))
    {
        stored.merge(&heartbeat.stored_chunks);
    }
    let chunks = |it: &Redundancy| stored.get(*it).fragments as f64 / it.width() as f64;
    let in_use = survey.redundancies();
    let total: f64 = in_use.iter().map(chunks).sum();
    let share = |it: &Redundancy| {
        if total > 0.0 {
            chunks(it) / total
        } else {
            1.0 / in_use.len() as f64
        }
    };
    in_use.iter().map(|it| (*it, share(it))).collect()
}

/// Applies rule 2 to a replica count, exactly, for every range of the ring.
fn assess_replicas(
    survey: &Survey,
    ring: &Ring,
    redundancy: Redundancy,
    unreliable: &UnreliableOwners,
) -> ChunkRisk {
    let copies = redundancy.width();
    let acknowledged = nodes_needed(survey, redundancy);
    let mut exposure = Exposure::default();
    let mut is_uncertain = false;
    let mut may_be_misplaced = false;
    let mut fewest = copies;
    ring.for_each_range(copies, |share, owners| {
        let left = owners
            .iter()
            .filter(|node| !unreliable.stopped.contains(*node));
        let complete = left
            .clone()
            .filter(|node| !unreliable.incomplete.contains(*node));
        let left = left.count();
        let of_new_chunks = acknowledged.saturating_sub(owners.len() - left);
        let other_stopped = unreliable.stopped.len() - (owners.len() - left);
        let handing_off = owners
            .iter()
            .filter(|node| unreliable.handing_off.contains(*node));
        let misplaced = handing_off.count().min(other_stopped);
        may_be_misplaced |= share > 0.0 && left > 0 && left == misplaced;
        fewest = fewest.min(of_new_chunks).min(complete.count() - misplaced);
        exposure.add(redundancy, share, left);
        is_uncertain |= share > 0.0 && left > 0 && of_new_chunks == 0;
    });
    let chunks = chunks_with(redundancy);
    let mut reasons = Vec::new();
    if exposure.unreadable > 0.0 {
        reasons.push(format!(
            "some {chunks} would have no copy on a running node"
        ));
    }
    if is_uncertain {
        reasons.push(format!(
            "recently written {chunks} may have no copy on a running node, because a write is \
             acknowledged at {acknowledged} of {copies} copies"
        ));
    }
    if may_be_misplaced {
        reasons.push(format!(
            "misplaced {chunks} may have no copy on a running node"
        ));
    }
    ChunkRisk {
        exposure,
        spare: fewest.saturating_sub(1),
        reasons,
    }
}

/// Applies rule 2 to an erasure code. Fragments are placed independently, so some chunk is assumed to
/// have one on every stopped node, unless those are all in one failure domain.
fn assess_code(
    survey: &Survey,
    ring: &Ring,
    redundancy: Redundancy,
    unreliable: &UnreliableOwners,
) -> ChunkRisk {
    let view = &survey.view;
    let stopped = &unreliable.stopped;
    let exposure = Exposure::sample(ring, redundancy, &|chunk| {
        let acting_set = view.acting_set(chunk).into_iter();
        acting_set
            .filter(|(node, _)| !stopped.contains(node))
            .count()
    });
    let needed = redundancy.needed();
    let left = redundancy
        .width()
        .min(ring.nodes().len())
        .saturating_sub(stopped.len());
    let acknowledged = acknowledged_tolerance(view.tolerance, redundancy);
    let chunks = chunks_with(redundancy);
    let shortfall = format!("fewer than {needed} fragments on running nodes");
    let reason = if exposure.unreadable > 0.0 {
        Some(format!("some {chunks} would have {shortfall}"))
    } else if is_survived_domain(survey, redundancy, stopped) {
        None
    } else if left < needed {
        Some(format!("some {chunks} may have {shortfall}"))
    } else if stopped.len() > acknowledged {
        Some(format!(
            "recently written {chunks} may have {shortfall}, because a write is acknowledged once \
             it survives the loss of {acknowledged} of its nodes"
        ))
    } else {
        None
    };
    let spare = left.saturating_sub(unreliable.incomplete.len() + needed);
    ChunkRisk {
        exposure,
        spare: spare.min(acknowledged.saturating_sub(stopped.len())),
        reasons: Vec::from_iter(reason),
    }
}

/// Returns whether the stopped and the offline nodes are all in one domain, and the owners of every
/// chunk survive the loss of a domain. Acknowledged writes then survive it too.
fn is_survived_domain(survey: &Survey, redundancy: Redundancy, stopped: &BTreeSet<NodeId>) -> bool {
    let view = &survey.view;
    let ring = view.rings.newest();
    let mut unavailable = ring.nodes().to_vec();
    unavailable.retain(|node| stopped.contains(node) || view.is_down(*node));
    ring.failures_survived(redundancy).domains > 0
        && !survey.live.values().any(has_misplaced_chunks)
        && widest_level(&view.domains, ring.nodes()).is_some_and(|level| {
            // A removed node is in no domain.
            view.domains.partition(level, &unavailable).first() == Some(&unavailable)
        })
}

/// Returns whether a node owns chunks, or still has some that it has owned.
fn stores_chunks(survey: &Survey, node: NodeId) -> bool {
    let mut rings = survey.view.rings.iter();
    rings.any(|ring| ring.nodes().contains(&node))
        || survey.last_known(node).is_some_and(|it| it.chunks > 0)
}

fn has_misplaced_chunks(heartbeat: &NodeHeartbeat) -> bool {
    heartbeat.repair.as_ref().is_some_and(|it| it.misplaced > 0)
}

fn has_unavailable_chunks(heartbeat: &NodeHeartbeat) -> bool {
    heartbeat.unavailable_chunks > 0
}

/// Says why a node may lack copies that belong on it, if it may.
fn copies_fault(
    survey: &Survey,
    heartbeat: &NodeHeartbeat,
    offline_for: Duration,
) -> Option<String> {
    const UNCOUNTED: &str = "has not finished counting its chunk copies";
    let Some(repair) = &heartbeat.repair else {
        return Some(UNCOUNTED.into());
    };
    let is_moving = survey.view.rings.iter().count() > 1;
    // A count says nothing about the copies of a node that went offline after it started.
    let is_recent = |ago: u64| Duration::from_millis(ago) <= offline_for;
    match repair.missing.saturating_sub(repair.lost) {
        0 if !repair.counted_ms_ago.is_some_and(is_recent) => Some(UNCOUNTED.into()),
        0 if is_moving && heartbeat.clean_epoch < survey.view.newest_epoch() => {
            Some("is still fetching the chunks that move to it".into())
        }
        0 => None,
        missing => Some(format!("still lacks {missing} of its chunk copies")),
    }
}

/// Returns the time since a node last went offline.
fn offline_for(survey: &Survey) -> Duration {
    let heard = survey.heard.iter();
    let offline = heard.filter(|(node, ..)| survey.view.offline.contains(node));
    let ages = offline.map(|(_, age, _)| Duration::from_millis(*age));
    (ages.min()).map_or(Duration::MAX, |age| {
        age.saturating_sub(survey.offline_after)
    })
}

/// Applies rule 4. Returns how many more of the nodes that take chunks can fail.
fn assess_writes(survey: &Survey, absent: &[NodeId], risk: &mut Risk) -> usize {
    let view = &survey.view;
    let all = view.rings.newest().nodes();
    let takes_chunks = |node: &NodeId| {
        let heartbeat = survey.live.get(node);
        !absent.contains(node) && heartbeat.is_some_and(|it| !rejects_chunks(it))
    };
    let writable: Vec<NodeId> = all.iter().copied().filter(takes_chunks).collect();
    let left = writable.len();
    let in_use = view.redundancies().into_iter();
    let needed = in_use.map(|it| nodes_needed(survey, it)).max().unwrap_or(1);
    let placed: Vec<NodeId> = all
        .iter()
        .copied()
        .filter(|it| !view.is_down(*it))
        .collect();
    let spans = |level: Level, nodes: &[NodeId]| view.domains.partition(level, nodes).len() > 1;
    let level = widest_level(&view.domains, &placed);
    if left < needed {
        risk.reasons.push(format!(
            "writes would fail: {left} of the nodes could store new chunks, and a write needs \
             {needed}"
        ));
    } else if let Some(level) = level.filter(|level| needed > 1 && !spans(*level, &writable)) {
        risk.reasons.push(format!(
            "writes would stall at first: they need two {level}s, and only one would be left"
        ));
    }
    left.saturating_sub(needed)
}

/// Returns the nodes that a write needs. For replicas, these are the copies that acknowledge it.
fn nodes_needed(survey: &Survey, redundancy: Redundancy) -> usize {
    let view = &survey.view;
    let nodes = view.rings.newest().nodes().len();
    (acknowledged_tolerance(view.tolerance, redundancy) + 1)
        .min(nodes)
        .max(1)
}

/// Converts a share, so that only nothing becomes 0.
fn millionths(share: f64) -> u32 {
    ((share * 1e6).ceil() as u32).min(1_000_000)
}

fn abridged(mut reasons: Vec<String>, of: &str) -> Vec<String> {
    if reasons.len() > LISTED_MAX + 1 {
        let more = reasons.split_off(LISTED_MAX).len();
        reasons.push(format!("likewise for {more} more {of}"));
    }
    reasons
}
