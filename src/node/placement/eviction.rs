//! Pure: decides which failed nodes are left out of the next ring epoch.
//!
//! **Eviction never shrinks the ring below the width of a listed redundancy.** That would move
//! fragments between the remaining nodes and restore nothing, because no node could own the last one.

use crate::cluster::topology::domains::ring_members;
use dfs_core::limits::COPIES;
use dfs_proto::{NodeInfo, RingMember};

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
    if remaining.len() < width.min(current.len()) {
        wanted
    } else {
        remaining
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topology::domains::test_nodes;

    fn ids(members: Vec<RingMember>) -> Vec<u64> {
        members.iter().map(|member| member.node.0).collect()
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
