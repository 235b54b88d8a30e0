//! Pure: ring-wide statistics: each node's actual and fair share, and the data that a membership
//! change moves. The results are exact, computed over every range. Used by `dfs ring plan`,
//! rebalancing and tests.

use crate::sweep::{RING_SIZE, Sweep, TokenRange};
use crate::topology::{LEVELS, NODES, Topology};
use crate::walk::Ring;
use dfs_core::limits::COPIES_MAX;
use dfs_core::types::NodeId;
use std::cmp::{max, min};
use std::collections::BTreeMap;

/// One node's share of the data.
#[derive(Clone, Debug, PartialEq)]
pub struct Share {
    pub node: NodeId,
    /// The node's fraction of all copies. The shares of all nodes add up to 1.
    pub share: f64,
    /// The fraction that the node should have by weight, within the placement constraints: zones of
    /// unequal size cannot be filled by weight if each needs a copy. `share / fair` therefore
    /// measures random variation, and `fair` relative to the weight measures the effect of the
    /// constraints. With few, unequal zones, the walk gives light zones slightly more than this.
    pub fair: f64,
}

/// What one node gains and loses in an epoch change, as fractions of all copies.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeMovement {
    pub node: NodeId,
    pub gained: f64,
    pub lost: f64,
}

/// The data movement that an epoch change causes.
#[derive(Clone, Debug, PartialEq)]
pub struct Movement {
    /// Fraction of all chunks for which at least one owner changes.
    pub changed: f64,
    /// Fraction of all copies that must be created: the sum of all gains.
    pub copied: f64,
    /// The nodes that gain or lose data, sorted by id.
    pub nodes: Vec<NodeMovement>,
}

impl Ring {
    /// Returns each node's share of all copies, sorted by node id. Exact, and as slow as building
    /// the ring.
    pub fn shares(&self, copies: usize) -> Vec<Share> {
        let mut held = vec![0u64; self.topology.len()];
        let mut end = RING_SIZE;
        for part in Sweep::new(self, copies) {
            for member in part.members() {
                held[usize::from(*member)] += end - part.from;
            }
            end = part.from;
        }
        let copies = placeable_copies(self, copies) as f64;
        let fair = fair_copies(&self.occupied, copies);
        // Without copies all shares are 0.
        let copies = copies.max(1.0);
        let held = held.into_iter().zip(&self.topology.vacated);
        let held = held.filter_map(|(held, vacated)| vacated.is_none().then_some(held));
        let nodes = self.nodes().iter().zip(held).zip(fair);
        nodes
            .map(|((node, held), fair)| Share {
                node: *node,
                share: held as f64 / (RING_SIZE as f64 * copies),
                fair: fair / copies,
            })
            .collect()
    }

    /// Calls `each` for every range of the ring, with its fraction of all chunks and their owners.
    /// As slow as building the ring.
    pub fn for_each_range(&self, copies: usize, mut each: impl FnMut(f64, &[NodeId])) {
        let mut end = RING_SIZE;
        for part in Sweep::new(self, copies) {
            each((end - part.from) as f64 / RING_SIZE as f64, &part.owners());
            end = part.from;
        }
    }
}

/// Returns how many of `copies` the ring can place.
fn placeable_copies(ring: &Ring, copies: usize) -> usize {
    min(copies, COPIES_MAX).min(ring.nodes().len())
}

/// Computes the data movement from `old` to `new`. A change in the order of a chunk's owners moves
/// nothing. Fractions of all copies refer to the new epoch.
pub fn compute_movement(old: &Ring, new: &Ring, copies: usize) -> Movement {
    let mut changed = 0u64;
    let mut nodes: BTreeMap<NodeId, (u64, u64)> = BTreeMap::new();
    for_each_pair(old, new, copies, |length, before, after| {
        let before = before.owners();
        let after = after.owners();
        let gained = after.iter().filter(|node| !before.contains(node));
        let lost = before.iter().filter(|node| !after.contains(node));
        let mut differs = false;
        for node in gained {
            nodes.entry(*node).or_default().0 += length;
            differs = true;
        }
        for node in lost {
            nodes.entry(*node).or_default().1 += length;
            differs = true;
        }
        changed += if differs { length } else { 0 };
    });
    let all = RING_SIZE as f64 * placeable_copies(new, copies).max(1) as f64;
    let nodes: Vec<NodeMovement> = nodes
        .into_iter()
        .map(|(node, (gained, lost))| NodeMovement {
            node,
            gained: gained as f64 / all,
            lost: lost as f64 / all,
        })
        .collect();
    Movement {
        changed: changed as f64 / RING_SIZE as f64,
        copied: nodes.iter().map(|moved| moved.gained).sum(),
        nodes,
    }
}

/// Calls `each` for every range in which neither ring's owners change, with its length and the
/// enclosing ranges of the old and new rings.
fn for_each_pair(
    old: &Ring,
    new: &Ring,
    copies: usize,
    mut each: impl FnMut(u64, &TokenRange, &TokenRange),
) {
    let mut old_sweep = Sweep::new(old, copies);
    let mut new_sweep = Sweep::new(new, copies);
    let mut before = old_sweep.next();
    let mut after = new_sweep.next();
    let mut end = RING_SIZE;
    while let (Some(old), Some(new)) = (&before, &after) {
        let from = max(old.from, new.from);
        if from < end {
            each(end - from, old, new);
        }
        end = from;
        let old_done = old.from == from;
        let new_done = new.from == from;
        if old_done {
            before = old_sweep.next();
        }
        if new_done {
            after = new_sweep.next();
        }
    }
}

/// A failure domain with its total weight.
#[derive(Clone, Default)]
struct DomainTree {
    weight: f64,
    /// For each level, the number of domains that it overlaps.
    counts: [f64; LEVELS.len()],
    /// The domains of the next level that it contains.
    children: BTreeMap<u16, DomainTree>,
}

/// Returns the average number of copies per chunk that each member should have under the walk's
/// rules: one copy per zone by weight, then the remainder to racks, hosts and nodes, by weight.
fn fair_copies(topology: &Topology, copies: f64) -> Vec<f64> {
    let mut root = DomainTree::default();
    for member in 0..topology.len() {
        root.add(topology, member, 0);
    }
    let mut fair = vec![0.0; topology.len()];
    root.assign(copies, 0, &mut fair);
    fair
}

impl DomainTree {
    /// Adds a member to this domain, whose children are at `level`. Returns the widest level at
    /// which the member is the first of its domain.
    fn add(&mut self, topology: &Topology, member: usize, level: usize) -> usize {
        let is_new = self.weight == 0.0;
        self.weight += f64::from(topology.weights[member]);
        let mut first_at = level;
        if level <= NODES {
            let child = self.children.entry(topology.domains[level][member]);
            first_at = child.or_default().add(topology, member, level + 1);
        }
        let counted_from = if is_new { 0 } else { first_at };
        for count in &mut self.counts[counted_from..] {
            *count += 1.0;
        }
        if is_new {
            level.saturating_sub(1)
        } else {
            first_at
        }
    }

    /// Distributes copies among the children, which are at `level`: first one each, then one per
    /// additional domain of each narrower level. Records the result for each member in `fair`.
    fn assign(&self, copies: f64, level: usize, fair: &mut [f64]) {
        let children: Vec<&DomainTree> = self.children.values().collect();
        let mut assigned = vec![0.0; children.len()];
        let mut left = copies;
        for round in LEVELS {
            let additional = |child: &&DomainTree| {
                let before = round
                    .checked_sub(1)
                    .map_or(0.0, |wider| child.counts[wider]);
                child.counts[round] - before
            };
            let capacity: Vec<f64> = children.iter().map(additional).collect();
            let amount = left.min(capacity.iter().sum());
            fill(&children, &capacity, amount, &mut assigned);
            left -= amount;
        }
        for ((domain, child), copies) in self.children.iter().zip(assigned) {
            match level {
                // At the node level, the domain is the member index.
                NODES => fair[usize::from(*domain)] = copies,
                _ => child.assign(copies, level + 1, fair),
            }
        }
    }
}

/// Distributes an amount by weight. No child gets more than its capacity, and the excess goes to
/// the others.
fn fill(children: &[&DomainTree], capacity: &[f64], amount: f64, assigned: &mut [f64]) {
    let mut order: Vec<usize> = (0..children.len()).collect();
    let fullness = |at: &usize| capacity[*at] / children[*at].weight;
    order.sort_by(|a, b| fullness(a).total_cmp(&fullness(b)));
    let mut weight: f64 = children.iter().map(|child| child.weight).sum();
    let mut left = amount;
    for at in order {
        // Floating-point sums leave a remainder that is not exactly zero.
        let given =
            (left * children[at].weight / weight.max(children[at].weight)).min(capacity[at]);
        assigned[at] += given;
        left -= given;
        weight -= children[at].weight;
    }
}
