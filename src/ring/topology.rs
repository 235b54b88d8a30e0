//! Pure: the topology of an epoch: its members with nonzero weight, by index, and their failure
//! domains. Used by the ring and the planner.
//!
//! An unnamed domain defaults to the next smaller one: a node without a rack uses its host as its
//! rack, and a node without a zone uses its rack as its zone. Therefore:
//! - with no names, every host is its own zone and copies go to distinct hosts;
//! - with only racks named, racks act as zones;
//! - with only zones named, hosts act as racks.
//!
//! A node's domains depend only on its own names, so naming one node's zone moves no data between
//! other nodes. The drawback of partial naming is that nodes without a zone are assumed to fail
//! independently. With three copies, a single such node next to two zones gets a copy of every
//! chunk, as a third zone would. Name all zones or none.

use crate::epoch::{Epoch, Member};
use dfs_core::types::{self, NodeId};
use std::collections::HashMap;

/// The failure domain levels, widest first. Each domain lies within one domain of the previous
/// level: a node on one host, a host in one rack, a rack in one zone.
pub(crate) const LEVELS: [usize; 4] = [ZONES, RACKS, HOSTS, NODES];
pub(crate) const ZONES: usize = 0;
pub(crate) const RACKS: usize = 1;
pub(crate) const HOSTS: usize = 2;
pub(crate) const NODES: usize = 3;

/// The members with nonzero weight, sorted by node id. A member index is a position in this order.
pub(crate) struct Topology {
    pub(crate) nodes: Vec<NodeId>,
    /// [`Member::place`] of each member.
    pub(crate) places: Vec<NodeId>,
    /// [`Member::vacated`] of each member.
    pub(crate) vacated: Vec<Option<types::Epoch>>,
    /// Weight of each member, in units of capacity.
    pub(crate) weights: Vec<u32>,
    /// Token count of each member.
    pub(crate) tokens: Vec<u32>,
    /// For each level, the domain of each member.
    pub(crate) domains: [Vec<u16>; 4],
    /// For each level, the number of domains.
    pub(crate) counts: [usize; 4],
    /// The number of racks in each zone, of hosts in each rack, and of nodes on each host.
    pub(crate) children: [Vec<u16>; 3],
}

/// A failure domain, identified by its name.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Domain<'a> {
    Zone(&'a str),
    Rack(&'a str, &'a str),
    /// Names take precedence: nodes of one host that claim different racks count as two hosts.
    Host(&'a str, &'a str, NodeId),
}

/// Returns the zone, rack and host of each member as numbers. Each level is numbered from 0, in the
/// order of first appearance.
pub fn number_domains<'a>(members: impl Iterator<Item = &'a Member>) -> Vec<[usize; 3]> {
    let mut known = [HashMap::new(), HashMap::new(), HashMap::new()];
    let number = |member: &'a Member| {
        let host = Domain::Host(&member.zone, &member.rack, member.host);
        let rack = match member.rack.as_str() {
            "" => host.clone(),
            rack => Domain::Rack(&member.zone, rack),
        };
        let zone = match member.zone.as_str() {
            "" => rack.clone(),
            zone => Domain::Zone(zone),
        };
        [(ZONES, zone), (RACKS, rack), (HOSTS, host)].map(|(level, domain)| {
            let new = known[level].len();
            *known[level].entry(domain).or_insert(new)
        })
    };
    members.map(number).collect()
}

impl Topology {
    /// Builds the topology of a valid epoch, with its vacancies.
    pub(crate) fn of(epoch: &Epoch) -> Topology {
        Topology::of_members(epoch, |member| member.weight > 0)
    }

    /// Builds the topology of the nodes that store chunks in a valid epoch.
    pub(crate) fn without_vacancies(epoch: &Epoch) -> Topology {
        Topology::of_members(epoch, Member::is_occupied)
    }

    fn of_members(epoch: &Epoch, is_included: fn(&Member) -> bool) -> Topology {
        let members = epoch.members.iter().filter(|member| is_included(member));
        let mut topology = Topology {
            nodes: Vec::new(),
            places: Vec::new(),
            vacated: Vec::new(),
            weights: Vec::new(),
            tokens: Vec::new(),
            domains: Default::default(),
            counts: [0; 4],
            children: Default::default(),
        };
        for (member, [zone, rack, host]) in members.clone().zip(number_domains(members)) {
            let node = topology.len();
            topology.nodes.push(member.node);
            topology.places.push(member.place);
            topology.vacated.push(member.vacated);
            topology.weights.push(member.weight);
            topology.tokens.push(epoch.tokens(member.weight));
            let path = [zone, rack, host, node];
            for (level, index) in LEVELS.into_iter().zip(path) {
                if level != ZONES && index == topology.counts[level] {
                    let children = &mut topology.children[level - 1];
                    children.resize(topology.counts[level - 1], 0);
                    children[path[level - 1]] += 1;
                }
                topology.counts[level] = topology.counts[level].max(index + 1);
                let index = u16::try_from(index).expect("an epoch has at most 20,000 members");
                topology.domains[level].push(index);
            }
        }
        topology
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns a member's domain at a level.
    pub(crate) fn domain(&self, level: usize, member: u16) -> u16 {
        self.domains[level][usize::from(member)]
    }

    pub(crate) fn node(&self, member: u16) -> NodeId {
        self.nodes[usize::from(member)]
    }

    pub(crate) fn place(&self, member: u16) -> NodeId {
        self.places[usize::from(member)]
    }

    pub(crate) fn is_vacant(&self, member: u16) -> bool {
        self.vacated[usize::from(member)].is_some()
    }

    /// Returns the epoch in which a node's place became a vacancy, if it is one.
    pub(crate) fn vacated_in(&self, node: NodeId) -> Option<types::Epoch> {
        self.vacated[self.nodes.binary_search(&node).ok()?]
    }
}
