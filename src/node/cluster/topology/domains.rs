//! Pure: the failure domains of the cluster's nodes: zones, racks and hosts. Used to place voters
//! and handoff copies by the same rules by which the ring places chunks.
//!
//! Nodes that advertise the same IP address or host name are on one host. Nodes on a loopback
//! address are not: such a cluster is on one machine by design, and is meant to behave like a real
//! one.

use dfs_core::types::NodeId;
use dfs_proto::{NodeInfo, RingMember};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

/// A kind of failure domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Zone,
    Rack,
    Host,
}

impl Level {
    /// All levels, widest first.
    pub const ALL: [Level; 3] = [Level::Zone, Level::Rack, Level::Host];
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Level::Zone => "zone",
            Level::Rack => "rack",
            Level::Host => "host",
        })
    }
}

/// The zone, rack and host of each node. An unnamed zone or rack is the next smaller domain. A
/// removed or unknown node shares no domain with any other.
#[derive(Clone, Debug, Default)]
pub struct Domains(BTreeMap<NodeId, [usize; 3]>);

impl Domains {
    /// Returns the domains of these nodes.
    pub fn of(nodes: &[NodeInfo]) -> Domains {
        let nodes = nodes.iter().filter(|info| info.state.is_in_cluster());
        let members: Vec<dfs_ring::Member> = ring_members(nodes).iter().map(member).collect();
        let ids = members.iter().map(|member| member.node);
        Domains(ids.zip(dfs_ring::number_domains(members.iter())).collect())
    }

    /// Returns, for each level from the widest, how many of `others` share the node's domain. The
    /// node for which this is least spreads a set of nodes best.
    pub fn overlap(&self, node: NodeId, others: &[NodeId]) -> [usize; 3] {
        let mut counts = [0; 3];
        let Some(own) = self.0.get(&node) else {
            return counts;
        };
        for theirs in others.iter().filter_map(|other| self.0.get(other)) {
            for (at, count) in counts.iter_mut().enumerate() {
                *count += usize::from(own[at] == theirs[at]);
            }
        }
        counts
    }

    /// Returns whether two nodes are in one domain of a level.
    pub fn is_shared(&self, level: Level, one: NodeId, other: NodeId) -> bool {
        self.overlap(one, &[other])[level as usize] > 0
    }

    /// Returns the number of a node's domain at a level; `None` for an unknown node.
    pub fn number(&self, level: Level, node: NodeId) -> Option<usize> {
        self.0.get(&node).map(|own| own[level as usize])
    }

    /// Groups nodes by their domain at a level. Omits unknown nodes.
    pub fn partition(&self, level: Level, nodes: &[NodeId]) -> Vec<Vec<NodeId>> {
        let mut groups: BTreeMap<usize, Vec<NodeId>> = BTreeMap::new();
        for node in nodes {
            if let Some(own) = self.0.get(node) {
                groups.entry(own[level as usize]).or_default().push(*node);
            }
        }
        groups.into_values().collect()
    }
}

/// Returns the host of a HOST:PORT address in a canonical form, or `None` if it is empty or a
/// loopback address. Names are not resolved, because all nodes must get the same result.
pub fn host_of(address: &str) -> Option<String> {
    let (host, _port) = address.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
    match host.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) => (!ip.is_loopback()).then(|| ip.to_string()),
        Err(_) => (host != "localhost").then_some(host),
    }
}

/// Describes nodes, given in the order of their ids, as ring members in places of their own. A host is
/// identified by its first node, so that a change of address alone does not change the ring.
pub fn ring_members<'a>(nodes: impl Iterator<Item = &'a NodeInfo>) -> Vec<RingMember> {
    let mut first_on: BTreeMap<String, NodeId> = BTreeMap::new();
    let describe = |info: &NodeInfo| RingMember {
        node: info.node,
        weight: info.weight,
        zone: info.zone.clone(),
        rack: info.rack.clone(),
        host: match host_of(&info.address) {
            Some(host) => *first_on.entry(host).or_insert(info.node),
            None => info.node,
        },
        place: info.node,
        vacated: None,
        lender: None,
    };
    nodes.map(describe).collect()
}

/// Converts a ring member to the type from which a ring is built.
pub fn member(member: &RingMember) -> dfs_ring::Member {
    dfs_ring::Member {
        node: member.node,
        weight: member.weight,
        zone: member.zone.clone(),
        rack: member.rack.clone(),
        host: member.host,
        place: member.place,
        vacated: member.vacated,
        lender: member.lender,
    }
}

/// The inverse of [`member`].
pub fn stored_member(member: dfs_ring::Member) -> RingMember {
    RingMember {
        node: member.node,
        weight: member.weight,
        zone: member.zone,
        rack: member.rack,
        host: member.host,
        place: member.place,
        vacated: member.vacated,
        lender: member.lender,
    }
}

/// Describes nodes with ids from 1 for a test. Each word is `ZONE`, `ZONE@HOST` or `@HOST`, where
/// HOST is a number, or `-` for a node with neither. A node without a host has one of its own.
#[cfg(test)]
pub(crate) fn test_nodes(layout: &str) -> Vec<NodeInfo> {
    let node = |(word, id): (&str, u64)| {
        let (zone, address) = match word.split_once('@') {
            Some((zone, host)) => (zone, format!("10.0.1.{host}:{id}")),
            None => (word.trim_matches('-'), format!("10.0.0.{id}:7440")),
        };
        NodeInfo {
            node: NodeId(id),
            address,
            zone: zone.into(),
            rack: String::new(),
            incarnation: Default::default(),
            version: String::new(),
            weight: 1,
            state: dfs_proto::NodeState::Member,
            extensions: Default::default(),
        }
    };
    layout.split(' ').zip(1..).map(node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_a_host_unless_it_is_loopback() {
        for (address, host) in [
            ("10.0.0.1:7440", "10.0.0.1"),
            ("[::ffff:10.0.0.1]:1", "10.0.0.1"),
            ("[FD00:0::1]:1", "fd00::1"),
            ("Node1.example:1", "node1.example"),
        ] {
            assert_eq!(host_of(address).as_deref(), Some(host));
        }
        for address in ["", "127.0.0.1:1", "127.9.8.7:1", "[::1]:1", "localhost:1"] {
            assert_eq!(host_of(address), None, "{address}");
        }
    }

    #[test]
    fn a_host_replaces_an_unnamed_zone_and_rack() {
        let domains = Domains::of(&test_nodes("@1 @1 @2 a@3 a@3 a@4"));
        let overlap = |one, other| domains.overlap(NodeId(one), &[NodeId(other)]);
        assert_eq!(overlap(1, 2), [1, 1, 1]);
        assert_eq!(overlap(1, 3), [0, 0, 0]);
        assert_eq!(overlap(4, 5), [1, 1, 1]);
        assert_eq!(overlap(4, 6), [1, 0, 0]);
    }
}
