//! Property tests that compare the walk with the sweep and with the definition, on random clusters
//! with named, unnamed and mixed zones and racks.

use crate::epoch::{Epoch, Member};
use crate::plan::{Share, compute_movement};
use crate::sweep::{RING_SIZE, Sweep};
use crate::tests::{chunk, member, ring};
use crate::topology::{HOSTS, LEVELS, NODES, RACKS, ZONES};
use crate::walk::Ring;
use dfs_core::types::{ChunkHash, NodeId};
use proptest::prelude::*;
use std::collections::BTreeSet;

/// Generates members with widely varying weights and a few zones and racks, some unnamed. Some
/// share a host.
pub(super) fn members(most: usize) -> impl Strategy<Value = Vec<Member>> {
    let weight = prop_oneof![Just(0u32), 1..4u32, 50..200u32, Just(100_000u32)];
    let name = prop_oneof![Just(""), Just("a"), Just("b"), Just("c")];
    let names = prop_oneof![
        (Just(""), Just("")),
        (Just(""), name.clone()),
        (name.clone(), Just("")),
        (name.clone(), name)
    ];
    let one = (weight, names, prop::option::of(100u64..103));
    prop::collection::vec(one, 1..=most).prop_map(|list| {
        let nodes = list.into_iter().zip(1..);
        nodes
            .map(|((weight, (zone, rack), host), node)| Member {
                host: NodeId(host.unwrap_or(node)),
                ..member(node, weight, zone, rack)
            })
            .collect()
    })
}

/// Builds a ring with few tokens by inflating the base, so that many cases run quickly.
pub(super) fn small_ring(members: &[Member]) -> Ring {
    with_few_tokens(Epoch::first(members.to_vec()).unwrap())
}

fn with_few_tokens(mut epoch: Epoch) -> Ring {
    epoch.base = epoch.base.saturating_mul(40);
    Ring::build(&epoch).unwrap()
}

/// Computes owners by brute force. Of the live nodes in walk order, it takes those that are first
/// in their zone, then those that are first in their rack or on their host, then the rest.
fn by_definition(
    ring: &Ring,
    hash: &ChunkHash,
    copies: usize,
    down: &BTreeSet<NodeId>,
) -> Vec<NodeId> {
    let from = crate::walk::position(hash);
    let start = ring.tokens.at_or_after(from);
    let mut met: Vec<u16> = Vec::new();
    for at in 0..ring.tokens.len() {
        let member = ring.tokens.member((start + at) % ring.tokens.len());
        if !met.contains(&member) && !down.contains(&ring.topology.node(member)) {
            met.push(member);
        }
    }
    let first_in = |level: usize, at: usize| {
        let domain = ring.topology.domain(level, met[at]);
        !met[..at]
            .iter()
            .any(|other| ring.topology.domain(level, *other) == domain)
    };
    let mut ranked: Vec<(usize, usize)> = (0..met.len())
        .map(|at| {
            let class = LEVELS.into_iter().find(|level| first_in(*level, at));
            (class.unwrap(), at)
        })
        .collect();
    ranked.sort_unstable();
    let nodes = ranked
        .into_iter()
        .map(|(_, at)| ring.topology.node(met[at]));
    nodes.take(copies).collect()
}

fn domains(ring: &Ring, level: usize, nodes: &[NodeId]) -> usize {
    let index_of = |node: &NodeId| ring.nodes().iter().position(|other| other == node).unwrap();
    let used: BTreeSet<u16> = nodes
        .iter()
        .map(|node| ring.topology.domains[level][index_of(node)])
        .collect();
    used.len()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn walk_matches_the_definition(
        members in members(12), copies in 0usize..8, number: u64, down in prop::collection::btree_set(1u64..13, 0..6),
    ) {
        let ring = small_ring(&members);
        let down: BTreeSet<NodeId> = down.into_iter().map(NodeId).collect();
        let hash = chunk(number);
        let owners = ring.owners_without(&hash, copies, &|node| down.contains(&node));
        prop_assert_eq!(&owners[..], &by_definition(&ring, &hash, copies, &down)[..]);
        prop_assert_eq!(
            &ring.owners(&hash, copies)[..],
            &by_definition(&ring, &hash, copies, &BTreeSet::new())[..]
        );
    }

    #[test]
    fn owners_are_distinct_and_span_the_most_zones_then_racks(
        members in members(30), copies in 0usize..8, number: u64,
    ) {
        let ring = small_ring(&members);
        let owners = ring.owners(&chunk(number), copies);
        let weighted = members.iter().filter(|member| member.weight > 0).count();
        prop_assert_eq!(owners.len(), copies.min(weighted));
        prop_assert_eq!(domains(&ring, NODES, &owners), owners.len());
        prop_assert_eq!(domains(&ring, HOSTS, &owners), copies.min(ring.topology.counts[HOSTS]));
        prop_assert_eq!(domains(&ring, RACKS, &owners), copies.min(ring.topology.counts[RACKS]));
        prop_assert_eq!(domains(&ring, ZONES, &owners), copies.min(ring.topology.counts[ZONES]));
    }

    #[test]
    fn owners_that_are_up_stay_owners(
        members in members(20), copies in 1usize..8, number: u64,
        down in prop::collection::btree_set(1u64..21, 0..20),
    ) {
        let ring = small_ring(&members);
        let down = |node: NodeId| down.contains(&node.0);
        let hash = chunk(number);
        let repair = ring.owners_without(&hash, copies, &down);
        prop_assert!(!repair.iter().any(|node| down(*node)));
        for owner in ring.owners(&hash, copies).iter().filter(|node| !down(**node)) {
            prop_assert!(repair.contains(owner), "{owner:?} of {repair:?}");
        }
        let up = ring.nodes().iter().filter(|node| !down(**node)).count();
        prop_assert_eq!(repair.len(), copies.min(up));
    }

    #[test]
    fn joining_node_only_gains_and_leaving_node_only_loses(
        members in members(15), copies in 1usize..6, leaves: prop::sample::Index,
    ) {
        let with = Epoch::first(members.clone()).unwrap();
        let mut without = with.clone();
        // Keep the base: changing it would move nearly everything.
        let gone = without.members.remove(leaves.index(members.len())).node;
        let with = with_few_tokens(with);
        let without = with_few_tokens(without);
        let joined = compute_movement(&without, &with, copies);
        for node in &joined.nodes {
            prop_assert!(node.node == gone || node.gained == 0.0, "{joined:?}");
            prop_assert!(node.node != gone || node.lost == 0.0, "{joined:?}");
        }
        let left = compute_movement(&with, &without, copies);
        for node in &left.nodes {
            prop_assert!(node.node == gone || node.lost == 0.0, "{left:?}");
            prop_assert!(node.node != gone || node.gained == 0.0, "{left:?}");
        }
    }

    #[test]
    fn the_order_of_members_does_not_matter(
        members in members(10), number: u64, turn in 0usize..10,
    ) {
        let mut turned = members.clone();
        turned.rotate_left(turn % members.len());
        turned.reverse();
        let one = small_ring(&members);
        let other = small_ring(&turned);
        prop_assert_eq!(&one.tokens, &other.tokens);
        prop_assert_eq!(one.owners(&chunk(number), 3), other.owners(&chunk(number), 3));
    }

    #[test]
    fn sweep_matches_the_walk(members in members(12), copies in 0usize..6) {
        let ring = small_ring(&members);
        let mut end = RING_SIZE;
        let mut parts = 0;
        for part in Sweep::new(&ring, copies) {
            if part.from < end {
                // Check both ends of the range.
                for at in [part.from, end - 1] {
                    prop_assert_eq!(part.owners(), ring.owners(&hash_at(at), copies));
                }
            }
            end = part.from;
            parts += 1;
        }
        prop_assert_eq!(end, 0);
        prop_assert_eq!(parts, ring.tokens() + 1);
    }

    #[test]
    fn shares_add_up(members in members(20), copies in 1usize..8) {
        let shares = small_ring(&members).shares(copies);
        let weighted = members.iter().filter(|member| member.weight > 0).count();
        prop_assert_eq!(shares.len(), weighted);
        let parts: [fn(&Share) -> f64; 2] = [|share| share.share, |share| share.fair];
        for of in parts {
            let sum: f64 = shares.iter().map(of).sum();
            prop_assert!(shares.is_empty() || (sum - 1.0).abs() < 1e-9, "{sum}");
            // No node stores a chunk twice.
            let most = 1.0 / copies.min(weighted).max(1) as f64;
            prop_assert!(shares.iter().map(of).all(|share| share < most + 1e-9));
        }
    }
}

/// Returns a hash at the given ring position.
fn hash_at(position: u64) -> ChunkHash {
    let mut hash = ChunkHash([7; 32]);
    hash.0[..8].copy_from_slice(&(position << 16).to_be_bytes());
    hash
}

#[test]
fn zones_come_before_racks_and_racks_before_nodes() {
    let members = vec![
        member(1, 100, "a", "1"),
        member(2, 100, "a", "1"),
        member(3, 100, "a", "2"),
        member(4, 1, "b", "1"),
    ];
    let ring = ring(members);
    for number in 0..200 {
        let owners = ring.owners(&chunk(number), 4);
        let position = |node| {
            owners
                .iter()
                .position(|owner| *owner == NodeId(node))
                .unwrap()
        };
        // The small node is alone in its zone, so it has a copy of everything. The last owner is
        // one of the two that share a rack.
        assert!(position(4) < 2);
        assert!(position(3) < 3);
    }
}

#[test]
fn without_zones_racks_and_unnamed_nodes_are_separate_domains() {
    let members = vec![
        member(1, 100, "", "1"),
        member(2, 100, "", "1"),
        member(3, 100, "", "2"),
        member(4, 100, "", ""),
        member(5, 100, "", ""),
    ];
    let ring = ring(members);
    assert_eq!(ring.topology.counts, [4, 4, 5, 5]);
    for number in 0..200 {
        let owners = ring.owners(&chunk(number), 4);
        assert!(!(owners.contains(&NodeId(1)) && owners.contains(&NodeId(2))));
    }
}

#[test]
fn the_nodes_of_one_host_are_one_domain_without_any_name() {
    let on_host = |(node, host): (u64, u64)| Member {
        host: NodeId(host),
        ..member(node, 100, "", "")
    };
    let ring = ring((1..).zip([1, 1, 1, 4, 5]).map(on_host).collect());
    for number in 0..200 {
        let owners = ring.owners(&chunk(number), 3);
        assert!(owners.contains(&NodeId(4)) && owners.contains(&NodeId(5)));
    }
    let fair = ring.shares(3).into_iter().map(|share| share.fair * 9.0);
    let ninths: Vec<f64> = fair.map(f64::round).collect();
    assert_eq!(ninths, [1.0, 1.0, 1.0, 3.0, 3.0]);
}

#[test]
fn copies_are_capped_at_the_maximum() {
    let ring = ring(crate::tests::equal(40, 0));
    let most = dfs_core::limits::COPIES_MAX;
    assert_eq!(ring.owners(&chunk(1), 100).len(), most);
    let sum: f64 = ring.shares(100).iter().map(|share| share.share).sum();
    assert!((sum - 1.0).abs() < 1e-9);
}

#[test]
fn shortcut_for_a_small_zone_matches_the_full_walk() {
    // Zone b has one token (the walk computes it) or a hundredth of all tokens (the walk
    // continues).
    for weight in [1, 100_000] {
        let big = (1..=10).map(|node| member(node, 1_000_000, "a", ""));
        let ring = ring(big.chain([member(11, weight, "b", "")]).collect());
        for number in 0..40 {
            let hash = chunk(number);
            for down in [BTreeSet::new(), BTreeSet::from([NodeId(11)])] {
                let owners = ring.owners_without(&hash, 3, &|node| down.contains(&node));
                assert_eq!(owners[..], by_definition(&ring, &hash, 3, &down));
                assert!(!down.is_empty() || owners[..2].contains(&NodeId(11)));
            }
        }
    }
}
