//! Pure: places the replicas or fragments of a chunk, and computes the failures that they survive.
//! The crate documentation defines the rules, which are part of the format.

use crate::epoch::Epoch;
use crate::tokens::MEMBER_MASK;
use crate::topology::{HOSTS, LEVELS, NODES, RACKS, Topology, ZONES};
use crate::walk::{MISSES_MAX, Ring};
use dfs_core::limits::COPIES_MAX;
use dfs_core::types::{ChunkId, FragmentId, NodeId, Redundancy};

/// Nodes, each with a fragment of one chunk. Every replica is fragment 0.
pub type Placement = Vec<(NodeId, FragmentId)>;

/// Returns the distinct nodes of a placement, in its order.
pub fn nodes_of(placement: &[(NodeId, FragmentId)]) -> Vec<NodeId> {
    let mut nodes = Vec::with_capacity(placement.len());
    for (node, _) in placement {
        if !nodes.contains(node) {
            nodes.push(*node);
        }
    }
    nodes
}

/// The simultaneous failures that every chunk survives once all its owners store it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailuresSurvived {
    pub nodes: usize,
    /// Zones. In a ring with one zone these are racks, and in one with one rack, hosts.
    pub domains: usize,
}

impl Ring {
    /// Returns a chunk's owners, which are distinct: for replicas in order of preference, and for an
    /// erasure code in the order of the fragments. In a small ring some fragments have none. Spare
    /// nodes own the fragments of vacancies.
    pub fn placement(&self, chunk: ChunkId) -> Placement {
        self.placement_without(chunk, &|_| false)
    }

    /// Like [`Ring::placement`], with a spare node in place of each owner that is `down`. If no node
    /// is spare, that fragment is omitted. All other owners keep their fragments.
    pub fn placement_without(&self, chunk: ChunkId, down: &dyn Fn(NodeId) -> bool) -> Placement {
        if !chunk.redundancy.is_erasure_coded() {
            let owners = self.owners_without(&chunk.hash, chunk.redundancy.width(), down);
            return owners.iter().map(|node| (*node, chunk.into())).collect();
        }
        let topology = &self.topology;
        let mut walk = FragmentWalk::new(self, std::iter::empty());
        let fragments = chunk.fragments().take(COPIES_MAX.min(topology.len()));
        let mut placement: Placement = fragments
            .filter_map(|fragment| Some((walk.place(fragment, &|_| false)?, fragment)))
            .collect();
        // The oldest vacancies come first, so that a later one takes no spare node from them.
        let vacated = |(node, _): &(NodeId, FragmentId)| topology.vacated_in(*node);
        while let Some(epoch) = placement.iter().filter_map(vacated).min() {
            let has_left = |node| topology.vacated_in(node).is_some_and(|it| it <= epoch);
            self.replace_owners(&mut placement, &has_left);
        }
        if placement.iter().any(|(node, _)| down(*node)) {
            let is_absent = |node| down(node) || topology.vacated_in(node).is_some();
            self.replace_owners(&mut placement, &is_absent);
        }
        placement
    }

    /// Gives the fragments of absent owners to spare nodes, and drops those for which there is none.
    fn replace_owners(&self, placement: &mut Placement, is_absent: &dyn Fn(NodeId) -> bool) {
        let owners = placement.iter().map(|(node, _)| *node);
        let mut walk = FragmentWalk::new(self, owners.filter(|node| !is_absent(*node)));
        placement.retain_mut(|(node, fragment)| {
            if is_absent(*node) {
                let Some(spare) = walk.place(*fragment, is_absent) else {
                    return false;
                };
                *node = spare;
            }
            true
        });
    }

    /// Returns up to `count` nodes outside `placement` that could take one of its erasure-coded
    /// fragments, best first. Nodes that are `down` are skipped.
    pub fn spare_nodes(
        &self,
        placement: &[(NodeId, FragmentId)],
        fragment: FragmentId,
        count: usize,
        down: &dyn Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        let others = placement.iter().filter(|(_, other)| *other != fragment);
        let mut walk = FragmentWalk::new(self, others.map(|(node, _)| *node));
        let is_excluded = |node| {
            down(node)
                || self.topology.vacated_in(node).is_some()
                || placement.contains(&(node, fragment))
        };
        let spare = self.nodes().len().saturating_sub(placement.len());
        std::iter::from_fn(|| walk.place(fragment, &is_excluded))
            .take(count.min(spare))
            .collect()
    }

    /// Returns how many failures a redundancy survives on this ring, whichever nodes they hit.
    pub fn failures_survived(&self, redundancy: Redundancy) -> FailuresSurvived {
        failures_survived(&self.occupied, redundancy)
    }
}

impl Epoch {
    /// Like [`Ring::failures_survived`], without building the ring.
    pub fn failures_survived(&self, redundancy: Redundancy) -> FailuresSurvived {
        failures_survived(&Topology::without_vacancies(self), redundancy)
    }
}

fn failures_survived(topology: &Topology, redundancy: Redundancy) -> FailuresSurvived {
    let placed = redundancy.width().min(topology.len());
    let nodes = placed.saturating_sub(redundancy.needed());
    let has_several = |level: &usize| topology.counts[*level] > 1;
    let Some(level) = [ZONES, RACKS, HOSTS].into_iter().find(has_several) else {
        return FailuresSurvived { nodes, domains: 0 };
    };
    let mut sizes = vec![0usize; topology.counts[level]];
    for domain in &topology.domains[level] {
        sizes[usize::from(*domain)] += 1;
    }
    sizes.sort_unstable();
    // Fragments are spread as evenly as the sizes permit, so every chunk has these loads, in
    // ascending order. Replicas may be less even, but they use as many domains and need one.
    let mut loads = Vec::with_capacity(sizes.len());
    let mut unplaced = placed;
    for (at, size) in sizes.iter().enumerate() {
        let load = (unplaced / (sizes.len() - at)).min(*size);
        unplaced -= load;
        loads.push(load);
    }
    let mut lost = 0;
    let survived = loads.into_iter().rev().take_while(|load| {
        lost += load;
        lost <= nodes
    });
    let domains = survived.count();
    FailuresSurvived { nodes, domains }
}

/// Returns the position at which the walk for an erasure-coded fragment starts.
pub(crate) fn fragment_position(fragment: FragmentId) -> u64 {
    let ChunkId { hash, redundancy } = fragment.chunk;
    let mut bytes = [0; 35];
    bytes[..32].copy_from_slice(&hash.0);
    bytes[32..].copy_from_slice(&[redundancy.data, redundancy.parity, fragment.index]);
    seahash::hash(&bytes) & !MEMBER_MASK
}

/// The number of placed fragments in a member's zone, rack and host, and on the member itself.
type DomainLoad = [u8; 4];

/// A member that has a fragment.
struct UsedMember {
    member: u16,
    load: DomainLoad,
    /// How many racks of its zone, hosts of its rack and nodes of its host have a fragment.
    used_children: [u16; 3],
}

/// Places the fragments of one chunk one after the other.
struct FragmentWalk<'a> {
    ring: &'a Ring,
    used: Vec<UsedMember>,
    used_zones: usize,
}

impl<'a> FragmentWalk<'a> {
    /// Starts with a fragment on each of these nodes.
    fn new(ring: &'a Ring, nodes: impl Iterator<Item = NodeId>) -> Self {
        let mut walk = FragmentWalk {
            ring,
            used: Vec::with_capacity(COPIES_MAX),
            used_zones: 0,
        };
        for member in nodes.filter_map(|node| ring.topology.nodes.binary_search(&node).ok()) {
            walk.add(member as u16);
        }
        walk
    }

    /// Gives a fragment to the first of the unused nodes with the lowest load that are not `down`.
    fn place(&mut self, fragment: FragmentId, down: &dyn Fn(NodeId) -> bool) -> Option<NodeId> {
        let ring = self.ring;
        let is_up = |member: &u16| !down(ring.topology.node(*member));
        let start = ring.tokens.at_or_after(fragment_position(fragment));
        let lowest = self.lowest_load()?;
        let tokens = (start..ring.tokens.len()).chain(0..start);
        let mut nearby = tokens.take(MISSES_MAX).map(|at| ring.tokens.member(at));
        let member = match nearby.find(|member| self.load(*member) == lowest && is_up(member)) {
            Some(member) => member,
            // The members with that load are down or have few tokens.
            None => {
                let mut eligible: Vec<u16> = (0..ring.topology.len() as u16).collect();
                eligible.retain(|member| self.load(*member)[NODES] == 0 && is_up(member));
                let lowest = eligible.iter().map(|member| self.load(*member)).min()?;
                eligible.retain(|member| self.load(*member) == lowest);
                ring.tokens.member(ring.next_token_of(&eligible, start)?)
            }
        };
        self.add(member);
        Some(ring.topology.node(member))
    }

    fn load(&self, member: u16) -> DomainLoad {
        let mut load = DomainLoad::default();
        for used in &self.used {
            for count in &mut load[..shared_levels(self.ring, member, used.member)] {
                *count += 1;
            }
        }
        load
    }

    /// Returns the lowest load of any unused member, without visiting all members: such a member is
    /// in an unused zone, or in an unused part of a used member's domain.
    fn lowest_load(&self) -> Option<DomainLoad> {
        let topology = &self.ring.topology;
        if self.used_zones < topology.counts[ZONES] {
            return Some(DomainLoad::default());
        }
        let loads = self.used.iter().filter_map(|used| {
            let level = [ZONES, RACKS, HOSTS].into_iter().find(|level| {
                let domain = usize::from(topology.domain(*level, used.member));
                used.used_children[*level] < topology.children[*level][domain]
            })?;
            let mut load = used.load;
            load[level + 1..].fill(0);
            Some(load)
        });
        loads.min()
    }

    fn add(&mut self, member: u16) {
        let before = self.load(member);
        let mut used_children = [1; 3];
        for used in &mut self.used {
            let shared = shared_levels(self.ring, member, used.member);
            for (level, children) in used_children.iter_mut().enumerate().take(shared) {
                used.load[level] += 1;
                used.used_children[level] += u16::from(before[level + 1] == 0);
                *children = used.used_children[level];
            }
        }
        self.used_zones += usize::from(before[ZONES] == 0);
        self.used.push(UsedMember {
            member,
            load: before.map(|count| count + 1),
            used_children,
        });
    }
}

/// Returns at how many levels, from the widest, two members are in the same domain.
fn shared_levels(ring: &Ring, one: u16, other: u16) -> usize {
    let topology = &ring.topology;
    let is_shared = |level: &usize| topology.domain(*level, one) == topology.domain(*level, other);
    LEVELS.into_iter().take_while(is_shared).count()
}
