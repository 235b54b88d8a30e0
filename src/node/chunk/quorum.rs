//! Pure: decides whether the stored fragments of a chunk satisfy an ack level, and which node should
//! store which fragment if they do not. Writes and confirmations both use it. Replicas are the case
//! k = 1, in which all nodes store fragment 0.
//!
//! # Rules
//! 1. k distinct fragments survive the loss of any t nodes. For `--ack quorum`, t is the smaller of
//!    the chunk's tolerance and the cluster's, however many nodes respond. `--ack one` lowers t only
//!    for replicas. Fragments on handoff nodes count.
//! 2. Unless t is 0, k fragments survive the loss of any failure domain, at the widest level at
//!    which those of the owners would. Since domains are nested, that covers the narrower levels.
//! 3. One fragment is on the acting set, where readers ask first.
//!
//! Rules 2 and 3 are waived if only nodes that are gone could satisfy them. Otherwise a cluster of
//! two zones would stop with the smaller one. A node that is merely full or slow is not gone.

#[cfg(test)]
mod tests;

use crate::cluster::topology::domains::Level;
use crate::cluster::view::ClusterState;
use dfs_core::types::{Ack, ChunkId, FragmentId, NodeId};
use dfs_ring::{Placement, nodes_of};

/// A node with one fragment that it stores or should store.
pub(super) type Holder = (NodeId, FragmentId);

/// Tells whether a node has been unresponsive for so long that nothing waits for it.
pub(super) type IsGone<'a> = &'a (dyn Fn(NodeId) -> bool + Sync);

/// What an ack level requires of one chunk.
pub(super) struct Quorum<'v> {
    view: &'v ClusterState,
    pub chunk: ChunkId,
    pub acting_set: Placement,
    /// The number of nodes whose loss the chunk must survive: t in rule 1.
    losses: usize,
    /// The level of rule 2.
    level: Option<Level>,
}

impl<'v> Quorum<'v> {
    /// Computes the requirements. A node without contact to the root group cannot trust which nodes
    /// are offline, so `--ack all` then needs the chunk's full tolerance.
    pub fn new(view: &'v ClusterState, chunk: ChunkId, ack: Ack, has_root_contact: bool) -> Self {
        let ring = view.rings.newest();
        let redundancy = chunk.redundancy;
        let acting_set = view.acting_set(chunk);
        let acting_tolerance = acting_set.len().saturating_sub(redundancy.needed());
        let failures = redundancy.tolerance().min(view.tolerance.copies() - 1);
        let wanted = match ack {
            Ack::One if !redundancy.is_erasure_coded() => 0,
            Ack::One | Ack::Quorum => failures,
            Ack::All if has_root_contact => failures.max(acting_tolerance),
            Ack::All => redundancy.tolerance(),
        };
        let mut quorum = Quorum {
            view,
            chunk,
            acting_set,
            losses: wanted.min(ring.nodes().len().saturating_sub(1)),
            level: None,
        };
        if quorum.losses > 0 {
            let owners = view.owners(chunk);
            let is_survived = |level: &Level| quorum.domain_deficit(*level, &owners) == 0;
            quorum.level = Level::ALL.into_iter().find(is_survived);
        }
        quorum
    }

    /// Returns the other places for the fragments that are not on the acting set, given these
    /// holders. These are spare nodes, and for an erasure code also the rest of the acting set.
    pub fn handoff_nodes(&self, holders: &[Holder]) -> Placement {
        let acting_nodes = nodes_of(&self.acting_set);
        if !self.chunk.redundancy.is_erasure_coded() {
            return self.view.handoff_nodes(self.chunk, &acting_nodes);
        }
        let acting_set = self.acting_set.iter().copied();
        let (placed, missing): (Placement, Placement) =
            acting_set.partition(|holder| holders.contains(holder));
        let mut handoff = self.view.handoff_nodes(self.chunk, &nodes_of(&missing));
        for fragment in self.chunk.fragments() {
            if !placed.is_empty() && copies_of(fragment, &placed) == 0 {
                let others = acting_nodes.iter().map(|node| (*node, fragment));
                handoff.extend(others.filter(|holder| !missing.contains(holder)));
            }
        }
        handoff
    }

    /// Returns whether these distinct holders satisfy all rules.
    pub fn is_met(&self, holders: &[Holder]) -> bool {
        debug_assert!(
            (0..holders.len()).all(|at| !holders[..at].contains(&holders[at])),
            "system invariant 1: a copy counts twice in {holders:?}"
        );
        self.survives_node_losses(holders) && self.is_findable(holders) && self.is_spread(holders)
    }

    /// Like [`Self::is_met`], but waives the rules that only nodes that are gone could satisfy.
    pub fn is_met_without(&self, holders: &[Holder], is_gone: IsGone<'_>) -> bool {
        if self.is_met(holders) {
            return true;
        }
        if !self.survives_node_losses(holders) {
            return false;
        }
        let mut candidates = self.handoff_nodes(holders);
        candidates.extend(&self.acting_set);
        candidates.retain(|(node, _)| !is_gone(*node));
        self.next_target(holders, &candidates).is_none()
    }

    /// Returns whether an erasure-coded chunk is readable, and lacks only the fragments of owners
    /// that are offline or gone. That is enough for a new reference. Otherwise a clone would rebuild
    /// all its data while one node is down.
    pub fn is_on_online_owners(&self, holders: &[Holder], is_gone: IsGone<'_>) -> bool {
        let is_excused = |node| self.view.is_down(node) || is_gone(node);
        let is_in_order = |owner: &Holder| holders.contains(owner) || is_excused(owner.0);
        self.chunk.redundancy.is_erasure_coded()
            && self.is_recoverable(holders)
            && self.view.owners(self.chunk).iter().all(is_in_order)
    }

    /// Returns whether these holders have k distinct fragments.
    pub fn is_recoverable(&self, holders: &[Holder]) -> bool {
        distinct_fragments(holders.iter()) >= self.chunk.redundancy.needed()
    }

    /// Returns whether a replicated chunk needs its entire acting set, and no node could replace one.
    pub fn needs_every_node(&self) -> bool {
        self.acting_set.len() <= self.losses + 1 && self.handoff_nodes(&[]).is_empty()
    }

    /// Returns whether these distinct holders satisfy rule 1.
    pub fn survives_node_losses(&self, holders: &[Holder]) -> bool {
        survives(self.chunk, holders, self.losses)
    }

    /// Returns the candidate that should be stored next, or `None` if none is needed or would help.
    /// Prefers the acting set, then a fragment that has no node to itself, then the node with the
    /// fewest fragments, and then the one that shares the fewest domains with the holders.
    pub fn next_target(&self, holders: &[Holder], candidates: &[Holder]) -> Option<Holder> {
        let lacks_copies = !self.survives_node_losses(holders);
        let is_findable = self.is_findable(holders);
        let deficit = self.spread_deficit(holders);
        let can_spread = deficit > 0 && self.is_spread(&[holders, candidates].concat());
        let helps = |candidate: &Holder| {
            if lacks_copies {
                // A fragment on t + 1 nodes survives in any case.
                return copies_of(candidate.1, holders) <= self.losses;
            }
            (!is_findable && self.acting_set.contains(candidate))
                || (can_spread && self.spread_deficit(&[holders, &[*candidate]].concat()) < deficit)
        };
        let nodes: Vec<NodeId> = holders.iter().map(|(node, _)| *node).collect();
        let load = |node: NodeId| nodes.iter().filter(|other| **other == node).count();
        let candidates = candidates.iter().copied();
        candidates
            .filter(|candidate| !holders.contains(candidate) && helps(candidate))
            .min_by_key(|&(node, fragment)| {
                let is_handoff = !self.acting_set.contains(&(node, fragment));
                let has_own_node = holders.iter().any(|it| it.1 == fragment && load(it.0) == 1);
                let copies = copies_of(fragment, holders);
                let overlap = self.view.domains.overlap(node, &nodes);
                (is_handoff, has_own_node, load(node), copies, overlap)
            })
    }

    /// Returns the holders, followed by the candidates that should be stored.
    pub fn extended(&self, holders: &[Holder], candidates: &[Holder]) -> Placement {
        let mut all = holders.to_vec();
        while let Some(holder) = self.next_target(&all, candidates) {
            all.push(holder);
        }
        all
    }

    /// Describes why these holders are not enough, to follow "chunk HASH is".
    pub fn describe_shortfall(&self, holders: &[Holder]) -> String {
        let is_coded = self.chunk.redundancy.is_erasure_coded();
        if !self.survives_node_losses(holders) {
            let count = nodes_of(holders).len();
            let losses = self.losses;
            return if is_coded {
                format!("durable on {count} of its nodes, too few to survive the loss of {losses}")
            } else {
                format!("durable on {count} of the {} required nodes", losses + 1)
            };
        }
        match self.level.filter(|_| !self.is_spread(holders)) {
            Some(level) if is_coded => {
                format!("not spread enough to survive the loss of a {level}")
            }
            Some(level) => format!("durable in only one {level}"),
            None => "durable on none of its owners".into(),
        }
    }

    fn is_findable(&self, holders: &[Holder]) -> bool {
        holders
            .iter()
            .any(|holder| self.acting_set.contains(holder))
    }

    fn is_spread(&self, holders: &[Holder]) -> bool {
        self.spread_deficit(holders) == 0
    }

    /// Returns how far these holders are from satisfying rule 2.
    fn spread_deficit(&self, holders: &[Holder]) -> usize {
        self.level
            .map_or(0, |level| self.domain_deficit(level, holders))
    }

    /// Returns the number of fragments that would be lacking after the loss of one domain, summed
    /// over the holders' domains.
    fn domain_deficit(&self, level: Level, holders: &[Holder]) -> usize {
        let domain = |holder: &Holder| self.view.domains.number(level, holder.0).ok_or(holder.0);
        let domains: Vec<_> = holders.iter().map(domain).collect();
        let mut deficit = 0;
        for (at, lost) in domains.iter().enumerate() {
            if !domains[..at].contains(lost) {
                let rest = holders.iter().zip(&domains).filter(|(_, own)| *own != lost);
                let left = distinct_fragments(rest.map(|(holder, _)| holder));
                deficit += self.chunk.redundancy.needed().saturating_sub(left);
            }
        }
        deficit
    }
}

/// Returns whether a chunk stays readable, whichever `losses` nodes of these distinct holders fail.
pub(crate) fn survives(chunk: ChunkId, holders: &[Holder], losses: usize) -> bool {
    let needed = chunk.redundancy.needed();
    if needed == 1 {
        return holders.len() > losses;
    }
    let on_node = |node| fragment_bits(holders.iter().filter(|holder| holder.0 == node));
    let nodes: Vec<u32> = nodes_of(holders).into_iter().map(on_node).collect();
    always_remain(needed, 0, &nodes, losses)
}

/// Returns whether `needed` fragments remain, whichever `losses` of these nodes fail. Each node is
/// a set of fragments, and `kept` are those on nodes that do not fail.
fn always_remain(needed: usize, kept: u32, nodes: &[u32], losses: usize) -> bool {
    if kept.count_ones() as usize >= needed {
        return true;
    }
    let Some((first, rest)) = nodes.split_first() else {
        return false;
    };
    (losses == 0 || always_remain(needed, kept, rest, losses - 1))
        && always_remain(needed, kept | first, rest, losses)
}

/// Returns the set of the holders' fragments, with one bit for each index.
fn fragment_bits<'a>(holders: impl Iterator<Item = &'a Holder>) -> u32 {
    holders.fold(0, |bits, (_, fragment)| bits | (1 << fragment.index))
}

fn distinct_fragments<'a>(holders: impl Iterator<Item = &'a Holder>) -> usize {
    fragment_bits(holders).count_ones() as usize
}

fn copies_of(fragment: FragmentId, holders: &[Holder]) -> usize {
    holders.iter().filter(|holder| holder.1 == fragment).count()
}
