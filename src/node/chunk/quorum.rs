//! Pure: decides whether the nodes that store a chunk satisfy an ack level, and which node should
//! get a further copy if they do not. Writes and confirmations both use it.
//!
//! # Rules
//! 1. `--ack quorum` needs one copy more than the failures that the cluster tolerates, however many
//!    nodes respond. Copies on handoff nodes count.
//! 2. Two or more required copies span two domains of the widest level at which the ring has two.
//!    Since domains are nested, they then span two of each narrower level as well.
//! 3. One copy is on the acting set, where readers ask first.
//!
//! Rules 2 and 3 are waived if every node that could satisfy them is gone. Otherwise a cluster of
//! two zones would stop with the smaller one. A node that is merely full or slow is not gone.

use crate::cluster::topology::domains::Level;
use crate::cluster::view::ClusterState;
use dfs_core::limits::COPIES;
use dfs_core::types::{Ack, ChunkHash, NodeId};

/// Tells whether a node has been unresponsive for so long that nothing waits for it.
pub(super) type IsGone<'a> = &'a (dyn Fn(NodeId) -> bool + Sync);

/// What an ack level requires of one chunk.
pub(super) struct Quorum<'v> {
    view: &'v ClusterState,
    pub hash: ChunkHash,
    pub acting_set: Vec<NodeId>,
    /// The number of durable copies; at least 1.
    pub copies: usize,
    /// The level of which the copies must span two domains.
    level: Option<Level>,
}

impl<'v> Quorum<'v> {
    /// Computes the requirements. A node without contact to the root group cannot trust which nodes
    /// are offline, so `--ack all` then needs all copies.
    pub fn new(view: &'v ClusterState, hash: ChunkHash, ack: Ack, has_root_contact: bool) -> Self {
        let ring = view.rings.newest();
        let acting_set = view.acting_set(&hash);
        let wanted = match ack {
            Ack::One => 1,
            Ack::Quorum => view.tolerance.copies(),
            Ack::All if has_root_contact => view.tolerance.copies().max(acting_set.len()),
            Ack::All => COPIES,
        };
        let copies = wanted.min(ring.nodes().len()).max(1);
        // The first two owners are as far apart as any two nodes of the ring.
        let level = match ring.owners(&hash, copies.min(2))[..] {
            [first, second] => {
                let differs = |level: &Level| !view.domains.is_shared(*level, first, second);
                Level::ALL.into_iter().find(differs)
            }
            _ => None,
        };
        Quorum {
            view,
            hash,
            acting_set,
            copies,
            level,
        }
    }

    /// Returns the nodes outside the acting set that may take a copy. Readers know them.
    pub fn handoff_nodes(&self) -> Vec<NodeId> {
        self.view.handoff_nodes(&self.hash, &self.acting_set)
    }

    /// Returns whether copies on these distinct nodes satisfy all rules.
    pub fn is_met(&self, holders: &[NodeId]) -> bool {
        debug_assert!(
            (0..holders.len()).all(|at| !holders[..at].contains(&holders[at])),
            "system invariant 1: a copy counts twice in {holders:?}"
        );
        holders.len() >= self.copies && self.is_readable(holders) && self.is_spread(holders)
    }

    /// Like [`Self::is_met`], but waives the rules that only nodes that are gone could satisfy.
    pub fn is_met_without(&self, holders: &[NodeId], is_gone: IsGone<'_>) -> bool {
        if holders.len() < self.copies {
            return false;
        }
        self.is_met(holders) || {
            let mut nodes = self.acting_set.iter().copied().chain(self.handoff_nodes());
            nodes.all(|node| !self.improves(holders, node) || is_gone(node))
        }
    }

    /// Returns the candidate that should get the next copy: a node of the acting set, or else the
    /// first of those that share the fewest domains with the holders. `None` if no further copy is
    /// needed or none would help.
    pub fn next_target(&self, holders: &[NodeId], candidates: &[NodeId]) -> Option<NodeId> {
        let candidates = candidates.iter().copied();
        candidates
            .filter(|node| !holders.contains(node))
            .filter(|node| holders.len() < self.copies || self.improves(holders, *node))
            .min_by_key(|node| {
                let is_handoff = !self.acting_set.contains(node);
                (is_handoff, self.view.domains.overlap(*node, holders))
            })
    }

    /// Returns the holders, followed by the candidates that should get a copy.
    pub fn extended(&self, holders: &[NodeId], candidates: &[NodeId]) -> Vec<NodeId> {
        let mut nodes = holders.to_vec();
        while let Some(node) = self.next_target(&nodes, candidates) {
            nodes.push(node);
        }
        nodes
    }

    /// Describes why these copies are not enough, to follow "chunk HASH is".
    pub fn describe_shortfall(&self, holders: &[NodeId]) -> String {
        let count = holders.len();
        let needed = self.copies;
        match self.level {
            _ if count < needed => format!("durable on {count} of the {needed} required nodes"),
            Some(level) if !self.is_spread(holders) => format!("durable in only one {level}"),
            _ => "durable on none of its owners".into(),
        }
    }

    /// Returns whether a copy on this node would satisfy rule 2 or 3, which the holders do not.
    fn improves(&self, holders: &[NodeId], node: NodeId) -> bool {
        let with = [holders, &[node]].concat();
        self.is_readable(&with) && !self.is_readable(holders)
            || self.is_spread(&with) && !self.is_spread(holders)
    }

    fn is_readable(&self, holders: &[NodeId]) -> bool {
        holders.iter().any(|node| self.acting_set.contains(node))
    }

    fn is_spread(&self, holders: &[NodeId]) -> bool {
        self.level.is_none_or(|level| {
            let differs = |pair: &[NodeId]| !self.view.domains.is_shared(level, pair[0], pair[1]);
            holders.windows(2).any(differs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topology::domains::test_nodes;
    use crate::cluster::view::test_state;

    fn quorums(view: &ClusterState, ack: Ack) -> impl Iterator<Item = Quorum<'_>> {
        (0..40u8).map(move |salt| Quorum::new(view, ChunkHash::of(&[salt]), ack, true))
    }

    fn ids(nodes: &[u64]) -> Vec<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn five_nodes_need_three_copies_however_many_respond() {
        for offline in [&[][..], &[1], &[1, 2], &[1, 2, 3], &[1, 2, 3, 4]] {
            let view = test_state(test_nodes("- - - - -"), offline);
            for quorum in quorums(&view, Ack::Quorum).chain(quorums(&view, Ack::All)) {
                assert!(!quorum.is_met_without(&ids(&[4, 5]), &|_| true));
                assert!(quorum.is_met(&ids(&[3, 4, 5])));
            }
            assert!(quorums(&view, Ack::One).all(|quorum| quorum.copies == 1));
        }
    }

    #[test]
    fn smaller_clusters_need_two_copies_or_one() {
        for (layout, copies, all) in [("-", 1, 1), ("- -", 2, 2), ("- - - -", 2, 3)] {
            let view = test_state(test_nodes(layout), &[]);
            assert!(quorums(&view, Ack::Quorum).all(|quorum| quorum.copies == copies));
            assert!(quorums(&view, Ack::All).all(|quorum| quorum.copies == all));
        }
    }

    #[test]
    fn acknowledged_copies_span_two_zones_and_hosts() {
        for layout in ["a a a b b c c", "@1 @1 @1 @2 @2", "a@1 a@1 a@1 a@2 a@2"] {
            let view = test_state(test_nodes(layout), &[]);
            let together = ids(&[1, 2, 3]);
            let all = view.rings.newest().nodes();
            for quorum in quorums(&view, Ack::Quorum) {
                assert!(!quorum.is_met_without(&together, &|_| false), "{layout}");
                let extended = quorum.extended(&together, all);
                assert!(extended.len() == 4 && quorum.is_met(&extended), "{layout}");
                assert!(quorum.is_met_without(&together, &|node| node.0 > 3));
            }
        }
    }

    #[test]
    fn handoff_nodes_replace_any_two_owners() {
        for layout in ["- - - - -", "a a b b c", "a a a a b b b b c c c c"] {
            let view = test_state(test_nodes(layout), &[]);
            for quorum in quorums(&view, Ack::Quorum) {
                let handoff = quorum.handoff_nodes();
                for owner in &quorum.acting_set {
                    let targets = quorum.extended(&[*owner], &handoff);
                    assert!(targets.len() == 3 && quorum.is_met(&targets), "{layout}");
                }
            }
        }
    }

    #[test]
    fn handoff_copies_alone_suffice_only_if_the_acting_set_is_gone() {
        let view = test_state(test_nodes("- - - - - -"), &[]);
        for quorum in quorums(&view, Ack::Quorum) {
            let handoff = quorum.handoff_nodes();
            assert!(!quorum.is_met_without(&handoff, &|node| node != quorum.acting_set[0]));
            assert!(quorum.is_met_without(&handoff, &|_| true));
        }
    }
}
