//! Tests the placement of erasure-coded fragments: its format, its definition, balance and movement.

use crate::epoch::Epoch;
use crate::fragments::{Placement, fragment_position, nodes_of};
use crate::tests::properties::{members, small_ring};
use crate::tests::{chunk, equal, member, ring};
use crate::tokens::member_of;
use crate::topology::{HOSTS, RACKS, ZONES};
use crate::walk::Ring;
use dfs_core::codec::golden;
use dfs_core::types::{ChunkId, FragmentId, NodeId};
use proptest::prelude::*;

const CODES: [&str; 6] = ["2+1", "4+2", "6+3", "10+4", "14+2", "14+4"];
const SAMPLES: u64 = 2_000;

fn coded(number: u64, redundancy: &str) -> ChunkId {
    ChunkId {
        hash: chunk(number),
        redundancy: redundancy.parse().unwrap(),
    }
}

fn domain_of(ring: &Ring, level: usize, node: NodeId) -> u16 {
    ring.topology.domains[level][ring.nodes().binary_search(&node).unwrap()]
}

/// Places one fragment by brute force.
fn by_definition(
    ring: &Ring,
    placed: &Placement,
    fragment: FragmentId,
    down: &dyn Fn(NodeId) -> bool,
) -> Option<(NodeId, FragmentId)> {
    let from = fragment_position(fragment);
    let mut distances = vec![u64::MAX; ring.nodes().len()];
    for token in ring.tokens.iter() {
        let distance = &mut distances[usize::from(member_of(token))];
        *distance = token.wrapping_sub(from).min(*distance);
    }
    let used = nodes_of(placed);
    let load = |level, node| {
        let own = domain_of(ring, level, node);
        used.iter()
            .filter(|other| domain_of(ring, level, **other) == own)
            .count()
    };
    let nodes = ring.nodes().iter().copied().zip(distances);
    nodes
        .filter(|(node, _)| !used.contains(node) && !down(*node))
        .min_by_key(|(node, distance)| {
            (
                [ZONES, RACKS, HOSTS].map(|level| load(level, *node)),
                *distance,
            )
        })
        .map(|(node, _)| (node, fragment))
}

proptest! {
    #[test]
    fn placement_matches_the_definition_and_a_down_owner_moves_only_its_fragment(
        members in members(24),
        code in prop::sample::select(CODES.to_vec()),
        number in any::<u64>(),
        down in prop::collection::btree_set(1..=24u64, 0..8),
    ) {
        let ring = small_ring(&members);
        let chunk = coded(number, code);
        let mut owners = Placement::new();
        for fragment in chunk.fragments() {
            owners.extend(by_definition(&ring, &owners, fragment, &|_| false));
        }
        prop_assert_eq!(&ring.placement(chunk), &owners);
        prop_assert_eq!(owners.len(), chunk.redundancy.width().min(ring.nodes().len()));

        let is_down = |node: NodeId| down.contains(&node.0);
        let (moved, mut acting): (Placement, Placement) =
            owners.iter().copied().partition(|(node, _)| is_down(*node));
        for (_, fragment) in moved {
            acting.extend(by_definition(&ring, &acting, fragment, &is_down));
        }
        acting.sort_by_key(|(_, fragment)| fragment.index);
        prop_assert_eq!(ring.placement_without(chunk, &is_down), acting);
    }

    #[test]
    fn a_chunk_survives_exactly_the_predicted_failures(
        members in members(24),
        redundancy in prop::sample::select([&CODES[..], &["1x", "3x", "5x"]].concat()),
        number in any::<u64>(),
    ) {
        let ring = small_ring(&members);
        let chunk = coded(number, redundancy);
        let owners = nodes_of(&ring.placement(chunk));
        let needed = chunk.redundancy.needed();
        let level = [ZONES, RACKS].into_iter().find(|level| ring.topology.counts[*level] > 1);
        let mut loads = vec![0; members.len()];
        for node in &owners {
            loads[usize::from(domain_of(&ring, level.unwrap_or(HOSTS), *node))] += 1;
        }
        loads.sort_unstable();
        let mut domains = 0;
        while loads.pop().is_some() && loads.iter().sum::<usize>() >= needed {
            domains += 1;
        }
        let predicted = ring.failures_survived(chunk.redundancy);
        prop_assert_eq!(predicted.nodes, owners.len().saturating_sub(needed));
        prop_assert_eq!(predicted.domains, domains);
    }
}

#[test]
fn fragment_owners_match_golden_values() {
    let domains = [("a", "1"), ("a", "2"), ("b", "1"), ("", "9"), ("", "")];
    let members = (1..=17).map(|node| {
        let (zone, rack) = domains[node as usize % domains.len()];
        member(node, 10 * node as u32, zone, rack)
    });
    let ring = ring(members.collect());
    let owners =
        CODES.map(|code| [0, 1].map(|number| nodes_of(&ring.placement(coded(number, code)))));
    golden::value("ring-fragment-owners", &owners);
}

#[test]
fn the_first_spare_node_takes_over_when_the_owner_goes_offline() {
    let ring = ring(equal(9, 3));
    for chunk in (0..20).map(|number| coded(number, "4+2")) {
        let owners = ring.placement(chunk);
        for (owner, fragment) in &owners {
            let spares = ring.spare_nodes(&owners, *fragment, 4, &|_| false);
            assert_eq!(spares.len(), 3);
            assert!(owners.iter().all(|(node, _)| !spares.contains(node)));
            let acting = ring.placement_without(chunk, &|node| node == *owner);
            assert!(acting.contains(&(spares[0], *fragment)));
        }
    }
}

#[test]
fn fragments_follow_the_weights() {
    let members = (1..=40).map(|node| member(node, 100 + 100 * (node as u32 % 2), "", ""));
    let ring = ring(members.collect());
    let mut counts = [0.0; 2];
    for (node, _) in (0..SAMPLES).flat_map(|number| ring.placement(coded(number, "4+2"))) {
        counts[node.0 as usize % 2] += 1.0;
    }
    // A little under 2, because a node takes at most one fragment of a chunk.
    assert!((1.8..2.05).contains(&(counts[1] / counts[0])), "{counts:?}");
}

#[test]
fn a_join_moves_a_small_multiple_of_the_new_nodes_share() {
    for (nodes, zones, factor_max) in [(6, 0, 2.0), (20, 0, 1.3), (12, 3, 2.0)] {
        let epoch = Epoch::first(equal(nodes, zones)).unwrap();
        let before = Ring::build(&epoch).unwrap();
        let after = Ring::build(&epoch.next(equal(nodes + 1, zones)).unwrap()).unwrap();
        let mut moved = 0.0;
        let mut gained = 0.0;
        for chunk in (0..SAMPLES).map(|number| coded(number, "4+2")) {
            for (old, new) in before
                .placement(chunk)
                .into_iter()
                .zip(after.placement(chunk))
            {
                moved += f64::from(old != new);
                gained += f64::from(new.0 == NodeId(nodes + 1));
            }
        }
        assert!(
            moved < factor_max * gained,
            "{nodes} nodes: {moved} moved, {gained} gained"
        );
    }
}
