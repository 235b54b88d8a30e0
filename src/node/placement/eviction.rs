//! Pure: decides which failed nodes are left out of the next ring epoch.
//!
//! **Eviction never shrinks the ring below the width of a listed redundancy.** That would restore
//! nothing, because no node could own the last fragment.

use dfs_core::limits::COPIES;
use dfs_core::types::NodeId;
use std::collections::BTreeSet;

/// A member with a weight that is online or already in the ring.
pub(super) struct RingCandidate {
    pub node: NodeId,
    pub is_in_ring: bool,
    /// It has been unresponsive for long enough to be evicted.
    pub is_silent: bool,
    /// False if all its chunk disks have failed. It cannot restore its copies, so others must.
    pub has_disk: bool,
}

/// Returns the nodes of the next epoch. Keeps failed nodes as far as needed for `width` nodes.
pub(super) fn nodes_after_eviction(
    candidates: Vec<RingCandidate>,
    width: usize,
) -> BTreeSet<NodeId> {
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
    kept.into_iter().map(|one| one.node).collect()
}

/// Returns the nodes of the last epoch that may be open. It is reserved for removing nodes, or a
/// node that dies meanwhile would block all epochs forever. Nodes join in it only if a removal would
/// otherwise leave fewer than `width`.
pub(super) fn nodes_of_last_epoch(
    current: &BTreeSet<NodeId>,
    wanted: BTreeSet<NodeId>,
    width: usize,
) -> BTreeSet<NodeId> {
    let remaining = current & &wanted;
    if remaining.len() < width.min(current.len()) {
        wanted
    } else {
        remaining
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(nodes: BTreeSet<NodeId>) -> Vec<u64> {
        nodes.iter().map(|node| node.0).collect()
    }

    #[test]
    fn eviction_stops_at_the_widest_redundancy() {
        let next = |width| {
            let candidates = (1..=7).map(|node| RingCandidate {
                node: NodeId(node),
                is_in_ring: true,
                is_silent: node == 2,
                has_disk: node != 4,
            });
            ids(nodes_after_eviction(candidates.collect(), width))
        };
        assert_eq!(next(0), [1, 3, 5, 6, 7]);
        assert_eq!(next(6), [1, 2, 3, 5, 6, 7]);
        assert_eq!(next(9), [1, 2, 3, 4, 5, 6, 7]);
    }

    #[test]
    fn the_last_epoch_admits_only_a_needed_replacement() {
        let current = (1..=3).map(NodeId).collect();
        let next = |first: u64, width| {
            let wanted = (first..=4).map(NodeId).collect();
            ids(nodes_of_last_epoch(&current, wanted, width))
        };
        assert_eq!(next(1, 4), [1, 2, 3]);
        assert_eq!(next(2, 0), [2, 3]);
        assert_eq!(next(2, 3), [2, 3, 4]);
    }
}
