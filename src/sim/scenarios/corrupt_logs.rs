//! Scenarios in which logs are corrupted while all nodes are down: different entries on each node,
//! the tail of one log, or the same entry everywhere. No data may be lost, and a repairable replica
//! must not be replaced.

use crate::harness::cluster::SimCluster;
use crate::harness::host::CrashKind;
use crate::scenarios::fixture::{
    FILES, NEVER, NODES, ReplicasByNode, START_TIMEOUT, all_open, killed_cluster, put,
    read_and_check, replicas, run_client, start, text,
};
use std::path::PathBuf;
use std::time::Duration;
/// A repair needs all nodes to start, and then an election.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the segment file and offset of a file's content in a node's log.
fn find_in_log(cluster: &mut SimCluster, node: usize, file: usize) -> (PathBuf, u64) {
    let disk = &cluster.node(node).disk;
    for (path, _) in disk.files() {
        if path.extension().is_none_or(|extension| extension != "wal") {
            continue;
        }
        let bytes = disk.contents(&path).unwrap();
        let text = text(file);
        let mut windows = bytes.windows(text.len());
        if let Some(at) = windows.position(|window| window == text.as_bytes()) {
            return (path, at as u64);
        }
    }
    panic!("file {file} is not in the log of node {node}");
}

fn corrupt_entry(cluster: &mut SimCluster, node: usize, file: usize) {
    let (path, at) = find_in_log(cluster, node, file);
    assert!(cluster.node(node).disk.flip_bit(&path, at, 3));
}

/// Asserts that all replicas reopen with their old ids and all data, also after another restart
/// that has nothing to repair.
fn assert_repaired(mut cluster: SimCluster, before: &ReplicasByNode) {
    start(&mut cluster);
    let open = cluster.run_until(REPAIR_TIMEOUT, all_open);
    let closed: Vec<_> = (0..NODES).map(|node| cluster.replicas(node)).collect();
    assert!(
        open,
        "{closed:?}, failed starts: {:?}",
        cluster.take_start_failures()
    );
    assert_eq!(replicas(&cluster), *before, "no replica was replaced");
    run_client(&mut cluster, |connector| {
        read_and_check(connector, 0..FILES)
    });
    run_client(&mut cluster, |connector| put(connector, FILES..FILES + 2));
    (0..NODES).for_each(|node| cluster.stop_node(node, CrashKind::PowerCut, None));
    // Every quorum of two nodes must have all data.
    for down in 0..NODES {
        let up: Vec<usize> = (0..NODES).filter(|node| *node != down).collect();
        up.iter().for_each(|node| cluster.start_node(*node));
        let serve = |cluster: &SimCluster| up.iter().all(|node| cluster.is_serving(*node));
        assert!(
            cluster.run_until(START_TIMEOUT, serve),
            "without node {down}"
        );
        run_client(&mut cluster, |connector| {
            read_and_check(connector, 0..FILES + 2)
        });
        up.iter()
            .for_each(|node| cluster.stop_node(*node, CrashKind::PowerCut, None));
    }
    let failures = cluster.take_start_failures();
    assert!(failures.is_empty(), "{failures:?}");
}

#[test]
fn different_corrupt_entries_on_each_node_are_repaired_from_peers() {
    for seed in 0..3 {
        let (mut cluster, before) = killed_cluster(seed, NEVER);
        for node in 0..NODES {
            // Two consecutive entries and a separate one.
            for file in [3 * node, 3 * node + 1, 9 + node] {
                corrupt_entry(&mut cluster, node, file);
            }
        }
        assert_repaired(cluster, &before);
    }
}

#[test]
fn a_torn_tail_is_repaired_while_other_logs_are_corrupt() {
    for (seed, file) in [(3, 11), (4, 4)] {
        let (mut cluster, before) = killed_cluster(seed, NEVER);
        let (path, at) = find_in_log(&mut cluster, 1, file);
        assert!(cluster.node(1).disk.truncate(&path, at));
        corrupt_entry(&mut cluster, 0, 2);
        corrupt_entry(&mut cluster, 2, 3);
        assert_repaired(cluster, &before);
    }
}

#[test]
fn an_entry_corrupt_on_all_nodes_is_purged_if_it_was_flushed() {
    let (mut cluster, before) = killed_cluster(5, Duration::from_millis(100));
    (0..NODES).for_each(|node| corrupt_entry(&mut cluster, node, 5));
    assert_repaired(cluster, &before);
}

/// The group must not guess: without that entry its state would differ from what it acknowledged.
#[test]
fn an_entry_lost_on_all_nodes_keeps_the_group_closed() {
    let (mut cluster, _) = killed_cluster(6, NEVER);
    (0..NODES).for_each(|node| corrupt_entry(&mut cluster, node, 5));
    start(&mut cluster);
    let open = cluster.run_until(REPAIR_TIMEOUT * 3, |cluster| {
        (0..NODES).any(|node| {
            let replicas = cluster.replicas(node);
            replicas.is_some_and(|(running, _)| running.len() == 2)
        })
    });
    assert!(!open, "a group opened without an acknowledged entry");
    for node in 0..NODES {
        let (running, closed) = cluster.replicas(node).expect("the root group is intact");
        assert_eq!(running.len(), 1, "the root group");
        assert!(
            closed[0].contains("no other node has supplied them"),
            "{closed:?}"
        );
    }
    assert_eq!(cluster.take_panics(), Vec::<String>::new());
    let failures = cluster.take_start_failures();
    assert!(failures.is_empty(), "{failures:?}");
}
