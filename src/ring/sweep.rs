//! Pure: iterates over all ranges of the ring with their owners. Used by the planner, for which one
//! walk per range would be too slow.
//!
//! The sweep runs opposite to the walk. For each level it keeps the domains, each with its first
//! node, in the order in which a walk from the current position would meet them. Passing a token
//! moves its domains to the front. The owners are then the first domains of each level not yet
//! picked, so a step costs time proportional to the number of copies, for any weights. The sweep
//! shares only the tokens with the walk, and tests compare the two.

use crate::owners::{Owners, Picks};
use crate::tokens::{MEMBER_BITS, member_of};
use crate::topology::{LEVELS, Topology};
use crate::walk::Ring;
use dfs_core::limits::COPIES_MAX;
use std::cmp::min;

/// Number of positions on the ring: a position has 48 bits.
pub(crate) const RING_SIZE: u64 = 1 << (u64::BITS - MEMBER_BITS);

/// A range of the ring whose chunks all have the same owners.
pub(crate) struct TokenRange<'a> {
    /// First position of the range.
    pub(crate) from: u64,
    topology: &'a Topology,
    picks: Picks,
}

impl TokenRange<'_> {
    /// Returns the member indices of the owners.
    pub(crate) fn members(&self) -> &[u16] {
        &self.picks
    }

    pub(crate) fn owners(&self) -> Owners {
        Owners::of(self.picks.iter().map(|member| self.topology.node(*member)))
    }
}

/// Yields the ranges from the end of the ring to its start, without gaps.
pub(crate) struct Sweep<'a> {
    ring: &'a Ring,
    wanted: usize,
    /// One order for each level that matters for this number of copies.
    orders: Vec<DomainOrder>,
    /// Number of tokens still to pass; `None` when finished. The range after the last token comes
    /// first.
    left: Option<usize>,
}

impl<'a> Sweep<'a> {
    pub(crate) fn new(ring: &'a Ring, copies: usize) -> Sweep<'a> {
        let topology = &ring.topology;
        let wanted = min(copies, COPIES_MAX).min(ring.occupied.len());
        let mut orders: Vec<DomainOrder> = Vec::new();
        for level in LEVELS {
            let enough = orders
                .last()
                .is_some_and(|order| ring.occupied.counts[order.level] >= wanted);
            if !enough {
                orders.push(DomainOrder::new(level, topology.counts[level]));
            }
        }
        for order in &mut orders {
            order.init_from_start(ring);
        }
        Sweep {
            ring,
            wanted,
            orders,
            left: Some(ring.tokens.len()),
        }
    }

    fn picks(&self) -> Picks {
        let mut picks = Picks::default();
        for order in &self.orders {
            let mut domain = order.head;
            while domain != NONE && picks.len() < self.wanted {
                let member = order.first_node[usize::from(domain)];
                if !picks.contains(&member) {
                    picks.push(member);
                }
                domain = order.next[usize::from(domain)];
            }
        }
        picks
    }
}

impl<'a> Iterator for Sweep<'a> {
    type Item = TokenRange<'a>;

    fn next(&mut self) -> Option<TokenRange<'a>> {
        let left = self.left?;
        let passed = (left < self.ring.tokens.len()).then(|| self.ring.tokens.member(left));
        if let Some(member) = passed.filter(|member| !self.ring.topology.is_vacant(*member)) {
            for order in &mut self.orders {
                order.move_to_front(self.ring.topology.domain(order.level, member), member);
            }
        }
        self.left = left.checked_sub(1);
        let from = match self.left {
            // The range starts after the previous token, which owns its own position.
            Some(before) => (self.ring.tokens.get(before) >> MEMBER_BITS) + 1,
            None => 0,
        };
        Some(TokenRange {
            from,
            topology: &self.ring.topology,
            picks: self.picks(),
        })
    }
}

/// Sentinel for no domain. Real domain indices are smaller.
const NONE: u16 = u16::MAX;

/// The domains of one level as a linked list, in the order in which a walk meets them.
struct DomainOrder {
    level: usize,
    head: u16,
    next: Vec<u16>,
    prev: Vec<u16>,
    /// The first node of each domain.
    first_node: Vec<u16>,
}

impl DomainOrder {
    fn new(level: usize, count: usize) -> DomainOrder {
        DomainOrder {
            level,
            head: NONE,
            next: vec![NONE; count],
            prev: vec![NONE; count],
            first_node: vec![NONE; count],
        }
    }

    /// Orders all domains as a walk from the start of the ring meets them.
    fn init_from_start(&mut self, ring: &Ring) {
        let mut met: Vec<(u16, u16)> = Vec::with_capacity(self.first_node.len());
        for token in ring.tokens.iter() {
            if met.len() == ring.occupied.counts[self.level] {
                break;
            }
            let member = member_of(token);
            let domain = ring.topology.domain(self.level, member);
            if self.first_node[usize::from(domain)] == NONE && !ring.topology.is_vacant(member) {
                self.first_node[usize::from(domain)] = member;
                met.push((domain, member));
            }
        }
        for (domain, member) in met.into_iter().rev() {
            self.move_to_front(domain, member);
        }
    }

    /// Moves a domain to the head of the list, with `member` as its first node.
    fn move_to_front(&mut self, domain: u16, member: u16) {
        let at = usize::from(domain);
        self.first_node[at] = member;
        if self.head == domain {
            return;
        }
        let before = self.prev[at];
        let next = self.next[at];
        if before != NONE {
            self.next[usize::from(before)] = next;
        }
        if next != NONE {
            self.prev[usize::from(next)] = before;
        }
        if self.head != NONE {
            self.prev[usize::from(self.head)] = domain;
        }
        self.next[at] = self.head;
        self.prev[at] = NONE;
        self.head = domain;
    }
}
