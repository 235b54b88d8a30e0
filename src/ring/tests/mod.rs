//! Placement tests: format, properties and balance.

mod balance;
mod format;
mod fragments;
mod measure;
mod open;
mod properties;
mod succession;

use crate::epoch::{Epoch, Member};
use crate::walk::Ring;
use dfs_core::types::{ChunkHash, NodeId};

/// Creates a member. An empty zone or rack means unnamed.
fn member(node: u64, weight: u32, zone: &str, rack: &str) -> Member {
    Member {
        zone: zone.into(),
        rack: rack.into(),
        ..Member::new(NodeId(node), weight)
    }
}

/// Returns `nodes` members of equal weight with ids from 1, spread over `zones` zones (unnamed if
/// 0).
fn equal(nodes: u64, zones: u64) -> Vec<Member> {
    let zone = |node: u64| match zones {
        0 => String::new(),
        zones => format!("zone-{}", node % zones),
    };
    (1..=nodes)
        .map(|node| member(node, 100, &zone(node), ""))
        .collect()
}

fn ring(members: Vec<Member>) -> Ring {
    Ring::build(&Epoch::first(members).unwrap()).unwrap()
}

/// Returns a distinct chunk hash for each number.
fn chunk(number: u64) -> ChunkHash {
    ChunkHash::of(&number.to_le_bytes())
}
