//! Tests of the list of open epochs and the order in which readers try nodes.

use crate::epoch::Epoch;
use crate::open::OpenEpochs;
use crate::tests::{chunk, equal};
use crate::walk::Ring;
use dfs_core::limits::RING_EPOCHS_OPEN_MAX;
use dfs_core::types::{self, NodeId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns the rings of a first epoch and `epochs` further ones, each of which adds a node.
fn grown(nodes: u64, epochs: u64) -> Vec<Arc<Ring>> {
    let mut epoch = Epoch::first(equal(nodes, 0)).unwrap();
    let mut rings = vec![Arc::new(Ring::build(&epoch).unwrap())];
    for more in 1..=epochs {
        epoch = epoch.next(equal(nodes + more, 0)).unwrap();
        rings.push(Arc::new(Ring::build(&epoch).unwrap()));
    }
    rings
}

#[test]
fn epochs_are_sorted_newest_first_and_limited_to_eight() {
    let rings = grown(2, RING_EPOCHS_OPEN_MAX as u64);
    assert!(OpenEpochs::new(rings.clone()).is_err());
    let open = OpenEpochs::new(rings[1..].to_vec()).unwrap();
    let numbers: Vec<u64> = open.iter().map(|ring| ring.epoch().0).collect();
    assert_eq!(numbers, [9, 8, 7, 6, 5, 4, 3, 2]);
    assert_eq!(open.newest().epoch(), types::Epoch(9));
}

#[test]
fn an_epoch_is_open_if_it_is_in_the_list() {
    let mut rings = grown(2, 2);
    rings.remove(1);
    let open = OpenEpochs::new(rings).unwrap();
    let is_open = [1, 2, 3, 4].map(|epoch| open.is_open(types::Epoch(epoch)));
    assert_eq!(is_open, [true, false, true, false]);
}

#[test]
fn empty_list_and_duplicate_epochs_are_rejected() {
    let rings = grown(2, 0);
    assert!(OpenEpochs::new(vec![]).is_err());
    assert!(OpenEpochs::new(vec![rings[0].clone(), rings[0].clone()]).is_err());
}

#[test]
fn readers_try_live_owners_then_handoff_nodes_then_down_owners() {
    let rings = grown(6, 3);
    let open = OpenEpochs::new(rings.clone()).unwrap();
    let mut some_moved = false;
    for number in 0..100 {
        let hash = chunk(number);
        let newest = open.newest().owners(&hash, 3);
        let all: Vec<NodeId> = crate::nodes_of(&open.read_candidates(hash.into(), &|_| false));
        let distinct: BTreeSet<_> = all.iter().collect();
        assert_eq!(distinct.len(), all.len());
        assert_eq!(all[..3], newest[..]);
        some_moved |= all.len() > 3;
        for ring in &rings {
            assert!(ring.owners(&hash, 3).iter().all(|node| all.contains(node)));
        }

        let down = newest[0];
        let readers: Vec<NodeId> =
            crate::nodes_of(&open.read_candidates(hash.into(), &|node| node == down));
        assert_eq!(readers.last(), Some(&down));
        assert_eq!(readers[..2], newest[1..]);
        let with_handoff = rings[3].owners_without(&hash, 3, &|node| node == down);
        assert!(with_handoff.iter().all(|node| readers.contains(node)));
        let distinct: BTreeSet<_> = readers.iter().collect();
        assert_eq!(distinct.len(), readers.len());
    }
    assert!(some_moved);
}
