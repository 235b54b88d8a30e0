//! Scenario in which two of five nodes are lost for good at the moment of an acknowledgement.

use crate::harness::cluster::SimCluster;
use crate::harness::config::SimConfig;
use crate::harness::host::CrashKind;
use crate::scenarios::fixture::{form, noise, read_file, run_client, write_file};
use std::time::Duration;

const NODES: usize = 5;
/// An inline file, an embedded one, and one with chunks on every set of three owners.
const LENGTHS: [usize; 3] = [100, 3_000, 300_000];
/// Far longer than an acknowledgement takes that waits for the other nodes only.
const SLOW_SYNC: Duration = Duration::from_millis(100);

/// The survivors have slow disks and lose power, so they keep only what the client has waited for.
fn survives_the_loss_of(pair: [usize; 2]) {
    let mut cluster = SimCluster::new(&SimConfig::lan(31, NODES));
    form(&mut cluster);
    let survivors = || (0..NODES).filter(|node| !pair.contains(node));
    for node in survivors() {
        cluster.node(node).set_sync_latency(SLOW_SYNC);
    }
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        for len in LENGTHS.into_iter().rev() {
            write_file(&client, &format!("/{len}"), noise(0, len)).await;
        }
    });
    (0..NODES).for_each(|node| cluster.stop_node(node, CrashKind::PowerCut, None));
    for node in survivors() {
        cluster.node(node).restore_disk();
        cluster.start_node(node);
    }
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        for len in LENGTHS {
            let found = read_file(&client, &format!("/{len}")).await;
            assert!(found.unwrap() == noise(0, len), "without {pair:?}");
            write_file(&client, &format!("/new{len}"), noise(1, len)).await;
        }
    });
}

/// The first node leads both groups at first, so the pairs are with and without the leader.
#[test]
fn two_of_five_nodes_can_be_lost_at_an_acknowledgement() {
    for pair in [[0, 1], [2, 4]] {
        survives_the_loss_of(pair);
    }
}
