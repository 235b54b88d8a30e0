//! Pure: how much content fits on the disks of the ring's nodes, with the replicas or fragments of
//! each chunk in different failure domains as far as there are enough of them.

use crate::cluster::root_leader::LastHeartbeat;
use crate::cluster::view::{ClusterState, ring_epoch};
use dfs_core::limits::FAILURES_MAX;
use dfs_core::types::Redundancy;
use dfs_proto::space::Size;
use dfs_proto::{NodeHeartbeat, UsableSpace};
use dfs_ring::number_domains;
use dfs_store::chunks::reserved_bytes;
use dfs_store::reserve::{LOW_SPACE_BYTES, RESERVE_BYTES};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The numbers of a node's zone, rack and host, and of the node itself.
type Domains = [usize; 4];

/// Returns the nodes that store chunks in the newest epoch.
fn ring_members(view: &ClusterState) -> Vec<dfs_ring::Member> {
    let newest = view.cluster.epochs.last();
    let mut members = newest.map_or_else(Vec::new, |epoch| ring_epoch(epoch).members);
    members.retain(dfs_ring::Member::is_occupied);
    members
}

/// Returns the redundancy of new content without a policy of its own.
pub(crate) fn default_redundancy(view: &ClusterState) -> Redundancy {
    let default = Redundancy::default_for(view.tolerance.failures());
    if view.redundancies().contains(&default) {
        default
    } else {
        Redundancy::DEFAULT
    }
}

/// Returns the copies that are stored of a chunk with that redundancy.
pub(crate) fn copies(view: &ClusterState) -> u32 {
    let width = default_redundancy(view).width();
    ring_members(view).len().clamp(1, width) as u32
}

/// Returns the usable space of each redundancy in use and the raw space, or else why they are unknown.
pub(crate) fn measure(
    view: &ClusterState,
    heartbeats: &[LastHeartbeat],
) -> Result<(UsableSpace, Size), String> {
    let known = heartbeats.iter().filter(|(.., it)| it.disk_total > 0);
    let known: BTreeMap<_, _> = known.map(|(node, _, it)| (*node, it)).collect();
    let members = ring_members(view);
    let mut totals = Vec::new();
    let mut available = Vec::new();
    let mut raw = Size::default();
    for (index, [zone, rack, host]) in number_domains(members.iter()).into_iter().enumerate() {
        let node = members[index].node;
        let silent = || format!("node {node} has not reported the size of its disks");
        let heartbeat = known.get(&node).ok_or_else(silent)?;
        let domains = [zone, rack, host, index];
        let usable = without_reserve(heartbeat);
        totals.push((domains, usable.total));
        available.push((domains, usable.available.min(usable.total)));
    }
    for heartbeat in view.members().filter_map(|info| known.get(&info.node)) {
        let (total, available) = heartbeat.space_for_chunks();
        raw.total = raw.total.saturating_add(total);
        raw.available = raw.available.saturating_add(available);
    }
    let mut usable = UsableSpace::default();
    for redundancy in view.redundancies() {
        let size = Size {
            total: content_that_fits(&totals, redundancy),
            available: content_that_fits(&available, redundancy),
        };
        usable.0.insert(redundancy, size);
    }
    Ok((usable, raw))
}

/// Returns the part of a node's disks that chunks may use.
fn without_reserve(node: &NodeHeartbeat) -> Size {
    let Some(disks) = node.chunk_space else {
        // The reserve file is allocated, so it is not in the free space.
        return Size {
            total: (node.disk_total).saturating_sub(LOW_SPACE_BYTES + RESERVE_BYTES),
            available: node.disk_available.saturating_sub(LOW_SPACE_BYTES),
        };
    };
    let reserved = reserved_bytes(disks.total);
    let is_full = disks.is_full || node.disk_available < LOW_SPACE_BYTES;
    Size {
        total: disks.total - reserved,
        available: if is_full {
            0
        } else {
            disks.available.saturating_sub(reserved)
        },
    }
}

/// Returns the most content whose replicas or fragments fit in the space of these nodes.
fn content_that_fits(nodes: &[(Domains, u64)], redundancy: Redundancy) -> u64 {
    let copies = redundancy.width().min(nodes.len());
    if copies < redundancy.needed() {
        return 0;
    }
    // Every other domain of a level takes a copy before one takes a second.
    let copies_max: [usize; 4] = std::array::from_fn(|level| {
        let domains = BTreeSet::from_iter(nodes.iter().map(|(domains, _)| domains[level]));
        copies.saturating_sub(domains.len()) + 1
    });
    let mut nodes = nodes.to_vec();
    nodes.sort_unstable();
    let mut low = 0;
    let mut high = nodes.iter().map(|it| it.1).fold(0, u64::saturating_add);
    while low < high {
        let content = low + (high - low).div_ceil(2);
        let times = |copies: usize| u128::from(content) * copies as u128;
        let fits = if redundancy.is_erasure_coded() {
            let unit = content.div_ceil(redundancy.needed() as u64);
            fragments_taken_by(&nodes, 0, copies..=copies, unit.into()).is_some()
        } else {
            taken_by(&nodes, 0, &copies_max.map(times)) >= times(copies)
        };
        if fits {
            low = content;
        } else {
            high = content - 1;
        }
    }
    if !redundancy.is_erasure_coded() {
        return low;
    }
    // A write stores each fragment that has no owner on one node more than the failures tolerated.
    let failures = redundancy.tolerance().min(FAILURES_MAX as usize);
    let stored = copies + (redundancy.width() - copies) * (failures + 1);
    (u128::from(low) * copies as u128 / stored as u128) as u64
}

/// Returns the bytes that the sorted nodes of one domain can take, if they get `load` fragments of
/// each chunk and one fragment of every chunk adds up to `unit` bytes. `None`: this domain or one
/// inside it has no space for its lowest load.
fn fragments_taken_by(
    nodes: &[(Domains, u64)],
    level: usize,
    load: RangeInclusive<usize>,
    unit: u128,
) -> Option<u128> {
    let (least, most) = load.into_inner();
    let mut taken = 0;
    if let [(_, space)] = nodes {
        taken = u128::from(*space);
    } else {
        // The ring spreads fragments as evenly as the domains' numbers of nodes permit.
        let domains = || nodes.chunk_by(|one, next| one.0[level] == next.0[level]);
        let placed = |each: usize| domains().map(|it| it.len().min(each)).sum::<usize>();
        let low = (0..=least).rfind(|each| placed(*each) <= least)?;
        let high = (0..=most).find(|each| placed(*each) >= most)?;
        for domain in domains() {
            let load = low.min(domain.len())..=high.min(domain.len());
            taken += fragments_taken_by(domain, level + 1, load, unit)?;
        }
    }
    (taken >= unit * least as u128).then_some(taken.min(unit * most as u128))
}

/// Returns the bytes that sorted nodes can take, if no domain from `level` down takes more than the
/// limit of its level.
fn taken_by(nodes: &[(Domains, u64)], level: usize, limits: &[u128; 4]) -> u128 {
    let Some(limit) = limits.get(level) else {
        return nodes.iter().map(|it| u128::from(it.1)).sum();
    };
    let domains = nodes.chunk_by(|one, next| one.0[level] == next.0[level]);
    let taken = domains.map(|domain| taken_by(domain, level + 1, limits).min(*limit));
    taken.sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::limits::GIB;
    use dfs_proto::ChunkSpace;

    fn fits(zones: &[&[u64]]) -> u64 {
        fits_with("3x", zones)
    }

    fn fits_with(redundancy: &str, zones: &[&[u64]]) -> u64 {
        let mut nodes = Vec::new();
        for (zone, sizes) in zones.iter().enumerate() {
            for size in *sizes {
                let node = nodes.len();
                nodes.push(([zone, node, node, node], *size));
            }
        }
        content_that_fits(&nodes, redundancy.parse().unwrap())
    }

    #[test]
    fn a_large_node_adds_no_more_than_one_copy() {
        assert_eq!(fits(&[]), 0);
        assert_eq!(fits(&[&[90]]), 90);
        assert_eq!(fits(&[&[90, 30]]), 30);
        assert_eq!(fits(&[&[90, 30, 60]]), 30);
        assert_eq!(fits(&[&[30, 30, 30, 30]]), 40);
        assert_eq!(fits(&[&[30, 900, 30, 30]]), 45);
    }

    #[test]
    fn a_zone_that_needs_a_copy_of_every_chunk_limits_the_cluster() {
        assert_eq!(fits(&[&[90, 90], &[90, 90], &[30]]), 30);
        assert_eq!(fits(&[&[90, 90, 90], &[20, 20]]), 40);
        assert_eq!(fits(&[&[60, 60], &[90]]), 60);
        assert_eq!(fits(&[&[90, 90], &[90, 90], &[30], &[30]]), 60);
    }

    #[test]
    fn each_redundancy_has_its_own_capacity() {
        assert_eq!(fits_with("1x", &[&[90, 30, 60]]), 180);
        assert_eq!(fits_with("2x", &[&[90, 30, 60]]), 90);
        assert_eq!(fits_with("2+1", &[&[90, 30, 60]]), 60);
        assert_eq!(fits_with("4+2", &[&[60; 7]]), 280);
        assert_eq!(fits_with("4+2", &[&[60; 5]]), 150);
        assert_eq!(fits_with("4+2", &[&[60; 3]]), 0);
        // Each zone takes two fragments, unless it has only one node.
        assert_eq!(fits_with("4+2", &[&[60; 4], &[60; 4], &[20; 3]]), 120);
        assert_eq!(fits_with("4+2", &[&[50; 4], &[50; 4], &[900]]), 320);
        // Each of four zones takes at least one.
        assert_eq!(
            fits_with("4+2", &[&[90; 2], &[90; 2], &[90; 2], &[5; 2]]),
            40
        );
    }

    #[test]
    fn the_reserve_and_a_full_node_offer_no_space() {
        let mut node = NodeHeartbeat {
            disk_total: 10 * GIB,
            disk_available: LOW_SPACE_BYTES + 5,
            ..NodeHeartbeat::default()
        };
        let usable = without_reserve(&node);
        assert_eq!((usable.total, usable.available), (9 * GIB, 5));
        node.chunk_space = Some(ChunkSpace {
            total: 2_000,
            available: 500,
            is_full: false,
        });
        assert_eq!(without_reserve(&node).available, 400);
        node.disk_available = 5;
        assert_eq!(without_reserve(&node).available, 0);
    }
}
