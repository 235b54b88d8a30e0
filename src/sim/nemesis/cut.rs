//! Pure: the ways in which a running node can lose part of its network.

use crate::harness::network::HostId;

/// A one-way or partial cut around one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// The node sends, but receives nothing.
    Deaf,
    /// The node receives, but nothing that it sends arrives.
    Mute,
    /// The node receives nothing from the next node.
    OneWay,
    /// The node and the next node cannot reach each other.
    OneLink,
    /// The node reaches only the next node and the clients.
    AllButOneLink,
}

impl Cut {
    pub const ALL: [Cut; 5] = [
        Cut::Deaf,
        Cut::Mute,
        Cut::OneWay,
        Cut::OneLink,
        Cut::AllButOneLink,
    ];

    /// Returns the blocked pairs (from, to). The first `nodes` of the `hosts` are nodes.
    pub fn links(self, node: HostId, nodes: usize, hosts: usize) -> Vec<(HostId, HostId)> {
        let next = (node + 1) % nodes;
        let others = (0..hosts).filter(|host| *host != node);
        match self {
            Cut::Deaf => others.map(|host| (host, node)).collect(),
            Cut::Mute => others.map(|host| (node, host)).collect(),
            Cut::OneWay => vec![(next, node)],
            Cut::OneLink => vec![(next, node), (node, next)],
            Cut::AllButOneLink => others
                .filter(|host| *host < nodes && *host != next)
                .flat_map(|host| [(host, node), (node, host)])
                .collect(),
        }
    }
}
