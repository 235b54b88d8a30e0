//! Pure: decides which failed nodes are left out of the next ring epoch.
//!
//! **Eviction never shrinks the ring below the width of a listed redundancy.** That would move
//! fragments between the remaining nodes and restore nothing, because no node could own the last one.
//! For the same reason, a node that is removed from such a ring leaves a vacancy.

use crate::cluster::topology::domains::ring_members;
use dfs_core::limits::COPIES;
use dfs_proto::{NodeInfo, NodeState, RedundanciesInUse, RingMember};

/// A member with a weight that is online or already in the ring.
pub(super) struct RingCandidate<'a> {
    pub info: &'a NodeInfo,
    pub is_in_ring: bool,
    /// It has been unresponsive for long enough to be evicted.
    pub is_silent: bool,
    /// False if all its chunk disks have failed. It cannot restore its copies, so others must.
    pub has_disk: bool,
}

/// Returns the members of the next epoch. Keeps failed nodes as far as needed for `width` members.
pub(super) fn members_after_eviction(
    candidates: Vec<RingCandidate<'_>>,
    width: usize,
) -> Vec<RingMember> {
    let healthy = candidates
        .iter()
        .filter(|one| !one.is_silent && one.has_disk);
    let others_suffice = healthy.count() >= COPIES;
    let (mut kept, failed): (Vec<_>, Vec<_>) = candidates
        .into_iter()
        .partition(|one| !one.is_silent && (one.has_disk || !others_suffice));
    let lacking = width.saturating_sub(kept.len());
    kept.extend(
        failed
            .into_iter()
            .filter(|one| one.is_in_ring)
            .take(lacking),
    );
    kept.sort_by_key(|one| one.info.node);
    ring_members(kept.into_iter().map(|one| one.info))
}

/// Returns the members of the last epoch that may be open. It is reserved for removing nodes, or a
/// node that dies meanwhile would block all epochs forever. Nodes join in it only if a removal would
/// otherwise leave fewer than `width`.
pub(super) fn members_of_last_epoch(
    current: &[RingMember],
    wanted: Vec<RingMember>,
    width: usize,
) -> Vec<RingMember> {
    let stays = |member: &&RingMember| wanted.iter().any(|one| one.node == member.node);
    let remaining: Vec<RingMember> = current.iter().filter(stays).cloned().collect();
    let owners = current.iter().filter(|member| member.weight > 0).count();
    if remaining.len() < width.min(owners) {
        wanted
    } else {
        remaining
    }
}

/// Keeps removed members of the `current` epoch with weight 0, while the ring is too small for an
/// erasure code. They own nothing, but the other nodes keep the indexes of their fragments.
pub(super) fn add_vacancies(
    wanted: &mut Vec<RingMember>,
    current: &[RingMember],
    nodes: &[NodeInfo],
    in_use: &RedundanciesInUse,
) {
    let codes = in_use.listed.iter().filter(|one| one.is_erasure_coded());
    if codes.map(|code| code.width()).max().unwrap_or(0) <= wanted.len() {
        return;
    }
    for member in current {
        let is_removed =
            |info: &NodeInfo| info.node == member.node && info.state == NodeState::Removed;
        if nodes.iter().any(is_removed) {
            wanted.push(RingMember {
                weight: 0,
                ..member.clone()
            });
        }
    }
    wanted.sort_by_key(|member| member.node);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topology::domains::test_nodes;
    use crate::cluster::view::epochs::build_ring;
    use dfs_core::types::{ChunkHash, ChunkId, Epoch, Redundancy};
    use dfs_proto::RingEpoch;

    fn ids(members: Vec<RingMember>) -> Vec<u64> {
        members.iter().map(|member| member.node.0).collect()
    }

    #[test]
    fn a_removal_below_the_width_of_a_code_moves_no_fragment() {
        let redundancy = Redundancy { data: 4, parity: 2 };
        let mut in_use = RedundanciesInUse::default();
        in_use.insert(redundancy);
        let mut nodes = test_nodes("a a b b c c a");
        let before = ring_members(nodes[..6].iter());
        nodes[0].state = NodeState::Removed;
        let next = |current: &[RingMember], end: usize| {
            let mut wanted = ring_members(nodes[1..end].iter());
            add_vacancies(&mut wanted, current, &nodes, &in_use);
            wanted
        };
        let after = next(&before, 6);
        assert_eq!(next(&after, 6), after, "no further epoch opens");
        assert_eq!(ids(next(&after, 7)), [2, 3, 4, 5, 6, 7]);

        let [before, after] = [before, after].map(|members| {
            let epoch = RingEpoch {
                epoch: Epoch(1),
                base: 1,
                members,
                extensions: Default::default(),
            };
            build_ring(&epoch, &nodes).unwrap()
        });
        assert_eq!(after.nodes().len(), 5);
        for salt in 0..50 {
            let hash = ChunkHash::of(&[salt]);
            let chunk = ChunkId { hash, redundancy };
            let mut expected = before.placement(chunk);
            expected.retain(|(node, _)| node.0 != 1);
            assert_eq!(after.placement(chunk), expected);
        }
    }

    #[test]
    fn eviction_stops_at_the_widest_redundancy() {
        let nodes = test_nodes("- - - - - - -");
        let next = |width| {
            let candidates = nodes.iter().map(|info| RingCandidate {
                info,
                is_in_ring: true,
                is_silent: info.node.0 == 2,
                has_disk: info.node.0 != 4,
            });
            ids(members_after_eviction(candidates.collect(), width))
        };
        assert_eq!(next(0), [1, 3, 5, 6, 7]);
        assert_eq!(next(6), [1, 2, 3, 5, 6, 7]);
        assert_eq!(next(9), [1, 2, 3, 4, 5, 6, 7]);
    }

    #[test]
    fn the_last_epoch_admits_only_a_needed_replacement() {
        let all = ring_members(test_nodes("- - - -").iter());
        let next = |wanted: &[RingMember], width| {
            ids(members_of_last_epoch(&all[..3], wanted.to_vec(), width))
        };
        assert_eq!(next(&all, 4), [1, 2, 3]);
        assert_eq!(next(&all[1..], 0), [2, 3]);
        assert_eq!(next(&all[1..], 3), [2, 3, 4]);
    }
}
