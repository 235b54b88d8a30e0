//! Scenarios in which metadata records are corrupted or lost, on one node or differently on each.
//! Clients must get correct results throughout, and all replicas must end up intact.

use crate::harness::cluster::SimCluster;
use crate::harness::config::DIR;
use crate::scenarios::fixture::{
    FILES, NEVER, NODES, ReplicasByNode, all_open, killed_cluster, put, read, read_and_check,
    replicas, run_client, start, text,
};
use bytes::Bytes;
use dfs_client::{PutOptions, admin};
use dfs_core::types::DfsPath;
use dfs_env::kv::{KvEngine, KvOp, ModelEngine};
use dfs_store::reserve::SCARCE_SPACE_BYTES;
use std::path::Path;
use std::time::Duration;

/// Time for a replica to repair corruption that a read found, or to be replaced by a Raft snapshot.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
const FLUSH_AFTER: Duration = Duration::from_millis(100);

fn open_engine(cluster: &mut SimCluster, node: usize) -> ModelEngine {
    ModelEngine::open(&cluster.node(node).disk, &Path::new(DIR).join("meta"))
}

/// Returns the keys whose values contain a file's content, each with the offset in the value.
fn find_records(engine: &ModelEngine, file: usize) -> Vec<(Vec<u8>, usize)> {
    let text = text(file);
    let mut found = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        let mut windows = value.windows(text.len());
        let at = windows.position(|window| window == text.as_bytes());
        found.extend(at.map(|at| (key.to_vec(), at)));
        true
    };
    let view = engine.begin_read().unwrap();
    view.scan(&[], None, &mut visit).unwrap();
    assert!(!found.is_empty(), "file {file} is not in the KV engine");
    found
}

fn corrupt_record(cluster: &mut SimCluster, node: usize, file: usize) {
    let engine = open_engine(cluster, node);
    for (key, at) in find_records(&engine, file) {
        assert!(engine.flip_bit(&key, at, 3));
    }
}

/// Returns a running cluster that has flushed all files to the KV engine of every node.
fn flushed_cluster(seed: u64) -> SimCluster {
    let (mut cluster, _) = killed_cluster(seed, FLUSH_AFTER);
    start(&mut cluster);
    assert!(
        cluster.run_until(REPAIR_TIMEOUT, all_open),
        "the second start"
    );
    cluster
}

/// Returns whether the KV engine of every node has the file's content intact.
fn is_intact(cluster: &mut SimCluster, file: usize) -> bool {
    (0..NODES).all(|node| {
        let engine = open_engine(cluster, node);
        let view = engine.begin_read().unwrap();
        let text = text(file);
        let mut found = false;
        let mut visit = |_: &[u8], value: &[u8]| {
            found = value.windows(text.len()).any(|at| at == text.as_bytes());
            !found
        };
        view.scan(&[], None, &mut visit).unwrap();
        found
    })
}

fn run_for(cluster: &mut SimCluster, time: Duration) {
    let end = cluster.world.now() + time;
    cluster.run_until(NEVER, |cluster| cluster.world.now() >= end);
}

/// Starts all nodes, and asserts that the lost replicas in `before` are replaced and every file is
/// readable.
fn start_and_assert_replaced(mut cluster: SimCluster, before: &ReplicasByNode) {
    start(&mut cluster);
    let replaced = |cluster: &SimCluster| all_open(cluster) && replicas(cluster) != *before;
    let is_replaced = cluster.run_until(REPAIR_TIMEOUT, replaced);
    let closed: Vec<_> = (0..NODES).map(|node| cluster.replicas(node)).collect();
    assert!(
        is_replaced,
        "{closed:?}, failed starts: {:?}",
        cluster.take_start_failures()
    );
    // Wait until all nodes know the new replicas.
    run_for(&mut cluster, Duration::from_secs(5));
    run_client(&mut cluster, |connector| {
        read_and_check(connector, 0..FILES)
    });
}

#[test]
fn corrupt_records_on_every_node_are_repaired_from_peers() {
    for seed in 0..2 {
        let mut cluster = flushed_cluster(seed);
        let before = replicas(&cluster);
        for node in 0..NODES {
            for file in [3 * node, 3 * node + 1] {
                corrupt_record(&mut cluster, node, file);
            }
        }
        // Each leader in turn finds its own corruption and transfers leadership.
        for _ in 0..NODES {
            run_client(&mut cluster, |connector| read(connector, 0..FILES));
        }
        assert_eq!(replicas(&cluster), before, "no replica was replaced");
        run_client(&mut cluster, |connector| async move {
            let client = connector.connect().await;
            let request = admin::Scrub { now: true };
            client.admin().call(request).await.unwrap();
        });
        run_for(&mut cluster, Duration::from_secs(5));
        let intact = (0..FILES).all(|file| is_intact(&mut cluster, file));
        assert!(intact, "all records are intact again");
        run_client(&mut cluster, |connector| {
            read_and_check(connector, 0..FILES)
        });
        assert_eq!(replicas(&cluster), before, "no replica was replaced");
    }
}

/// Corrupts every record of every group on a stopped node.
fn corrupt_all_records(cluster: &mut SimCluster, node: usize) {
    let engine = open_engine(cluster, node);
    let mut keys = Vec::new();
    let view = engine.begin_read().unwrap();
    let mut visit = |key: &[u8], value: &[u8]| {
        // Skip the node's own records, which list its replicas, and the empty rows of the block lists.
        keys.extend((key[..4] != [0; 4] && !value.is_empty()).then(|| key.to_vec()));
        true
    };
    view.scan(&[], None, &mut visit).unwrap();
    drop(view);
    assert!(keys.len() > 2, "the bootstrap records of two groups");
    assert!(keys.iter().all(|key| engine.flip_bit(key, 0, 1)));
}

/// Log replay hits the corruption before any repair task is running.
#[test]
fn a_node_starts_with_corrupt_records_and_its_replicas_are_replaced() {
    let (mut cluster, before) = killed_cluster(8, NEVER);
    corrupt_all_records(&mut cluster, 1);
    start_and_assert_replaced(cluster, &before);
}

/// Its log and votes are intact and the third node is down, so the quorum depends on it.
#[test]
fn a_node_with_corrupt_records_still_votes_when_needed_for_quorum() {
    let (mut cluster, before) = killed_cluster(10, NEVER);
    corrupt_all_records(&mut cluster, 1);
    (0..2).for_each(|node| cluster.start_node(node));
    let leads = cluster.run_until(REPAIR_TIMEOUT, |cluster| cluster.is_leader(0));
    assert!(leads, "failed starts: {:?}", cluster.take_start_failures());
    // Run for longer than the corrupt replica waits for a repair.
    for _ in 0..2 {
        run_client(&mut cluster, |connector| read(connector, 0..FILES));
        run_for(&mut cluster, Duration::from_secs(40));
    }
    start_and_assert_replaced(cluster, &before);
}

/// The third node is down, so the replica cannot be replaced, and it cannot purge its log.
#[test]
fn a_corrupt_replica_accepts_no_entries_on_a_full_disk() {
    let (mut cluster, before) = killed_cluster(11, NEVER);
    corrupt_all_records(&mut cluster, 1);
    (0..2).for_each(|node| cluster.start_node(node));
    let leads = cluster.run_until(REPAIR_TIMEOUT, |cluster| cluster.is_leader(0));
    assert!(leads, "failed starts: {:?}", cluster.take_start_failures());
    run_client(&mut cluster, |connector| put(connector, FILES..FILES + 1));
    cluster.node(1).fill_up(SCARCE_SPACE_BYTES / 2);
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        let options = PutOptions::default();
        let mut written = 0;
        // Write until the node notices that it is full. The group then has no quorum.
        loop {
            let path = DfsPath::parse(&format!("/late{written}")).unwrap();
            let late = client
                .files()
                .put_bytes(Bytes::from_static(b"late"), &path, &options);
            if late.await.is_err() {
                return;
            }
            written += 1;
        }
    });
    cluster.node(1).restore_disk();
    run_client(&mut cluster, |connector| {
        put(connector, FILES + 1..FILES + 2)
    });
    start_and_assert_replaced(cluster, &before);
}

#[test]
fn a_replica_that_lost_a_block_is_replaced() {
    lose_rows_and_scrub(|block| vec![block]);
}

/// Only the subtree checksums reveal this.
#[test]
fn a_replica_that_lost_a_block_with_its_row_in_the_block_list_is_replaced() {
    lose_rows_and_scrub(|block| vec![[&[block[0] | 0x80], &block[1..]].concat(), block]);
}

/// `rows` returns the keys to delete for the key of a block.
fn lose_rows_and_scrub(rows: fn(Vec<u8>) -> Vec<Vec<u8>>) {
    let mut cluster = flushed_cluster(7);
    let before = replicas(&cluster);
    let lossy = open_engine(&mut cluster, 1);
    let blocks = find_records(&lossy, 4).into_iter();
    let lost = blocks.flat_map(|(key, _)| rows(key));
    let deletions = lost.map(|key| KvOp::Delete(key.into()));
    lossy.commit(deletions.collect()).unwrap();
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        let request = admin::Scrub { now: true };
        client.admin().call(request).await.unwrap();
    });
    let replaced = |cluster: &SimCluster| all_open(cluster) && replicas(cluster) != before;
    assert!(
        cluster.run_until(REPAIR_TIMEOUT, replaced),
        "the replica was replaced"
    );
    run_for(&mut cluster, Duration::from_secs(5));
    assert!(
        is_intact(&mut cluster, 4),
        "the new replica has all records"
    );
    run_client(&mut cluster, |connector| {
        read_and_check(connector, 0..FILES)
    });
}

/// The database is empty, but the chunks, log and identity remain.
#[test]
fn a_node_that_lost_its_database_gets_its_replicas_again() {
    let (mut cluster, before) = killed_cluster(9, FLUSH_AFTER);
    cluster.node(1).lose_metadata(Path::new(DIR)).unwrap();
    start_and_assert_replaced(cluster, &before);
}
