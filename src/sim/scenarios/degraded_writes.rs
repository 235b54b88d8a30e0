//! Scenarios in which erasure-coded chunks are written or copied while a node is dying, offline,
//! slow or full.

use crate::harness::cluster::SimCluster;
use crate::harness::config::SimConfig;
use crate::harness::host::CrashKind;
use crate::harness::network::{HostLink, LinkLimit};
use crate::scenarios::fixture::{form, noise, pass, read_file, run_client, write_file};
use crate::workload::cross_shard_rename::path;
use crate::workload::redundancies::create_dir;
use bytes::Bytes;
use dfs_client::{BatchContent, BatchOp, NoProgress, Overwrite, PutOptions, admin};
use dfs_core::error::Code;
use dfs_core::limits::FRAGMENT_BYTES_PREFERRED;
use dfs_core::types::ChunkHash;
use dfs_store::reserve::{LOW_SPACE_BYTES, SCARCE_SPACE_BYTES};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const FILE: &str = "/coded/file";

/// Returns a chunk that a code with `k` data fragments cuts evenly.
fn content(k: usize) -> Bytes {
    noise(k, k * FRAGMENT_BYTES_PREFERRED as usize)
}

fn cluster_with(nodes: usize, code: &'static str) -> SimCluster {
    let mut cluster = SimCluster::new(&SimConfig::lan(47, nodes));
    form(&mut cluster);
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        create_dir(&client, "/coded", code.parse().unwrap())
            .await
            .unwrap();
    });
    cluster
}

fn limit(cluster: &SimCluster, link: HostLink, bits_per_second: u32) {
    let limit = LinkLimit {
        bits_per_second,
        queue: SECOND / 10,
    };
    cluster.world.network.update_faults(|faults| {
        faults.mtu = Some(1_472);
        faults.limits.insert(link, limit);
    });
}

fn fill(cluster: &mut SimCluster, nodes: &[usize]) {
    for node in nodes {
        cluster
            .node(*node)
            .fill_up((LOW_SPACE_BYTES + SCARCE_SPACE_BYTES) / 2);
    }
    pass(cluster, 5 * SECOND);
}

/// Returns the number of fragment files on each node.
fn stored(cluster: &mut SimCluster, k: usize) -> Vec<usize> {
    let name = ChunkHash::of(&content(k)).to_string();
    let nodes = cluster.nodes_in_use().into_iter();
    let count = |node| {
        let files = cluster.node(node).disk.files().into_iter();
        files
            .filter(|(path, _)| path.to_string_lossy().contains(&name[2..]))
            .count()
    };
    nodes.map(count).collect()
}

/// Writes the file while `meanwhile` runs. Returns [`stored`] as of the acknowledgement.
fn write(
    cluster: &mut SimCluster,
    k: usize,
    meanwhile: impl FnOnce(&mut SimCluster),
) -> Vec<usize> {
    let is_done = Arc::new(AtomicBool::new(false));
    let flag = is_done.clone();
    cluster.start_client(0, 30 * SECOND, |connector| async move {
        write_file(&connector.connect().await, FILE, content(k)).await;
        flag.store(true, Ordering::Relaxed);
    });
    meanwhile(cluster);
    let has_ended = cluster.run_until(200 * SECOND, |_| is_done.load(Ordering::Relaxed));
    cluster.stop_client(0);
    assert_eq!(cluster.take_panics(), Vec::<String>::new());
    assert!(has_ended);
    let counts = stored(cluster, k);
    run_client(cluster, |connector| async move {
        let found = read_file(&connector.connect().await, FILE).await;
        assert!(found.unwrap() == content(k));
    });
    counts
}

/// One of the three victims is the encoder.
#[test]
fn a_write_stays_redundant_whichever_node_dies_midway() {
    for victim in 0..3 {
        let mut cluster = cluster_with(3, "2+1");
        limit(&cluster, HostLink::Up(3), 2_000_000);
        let counts = write(&mut cluster, 2, |cluster| {
            // The first fragment has arrived, but the chunk is not verified yet.
            pass(cluster, 3 * SECOND);
            assert_eq!(stored(cluster, 2), [0, 0, 0]);
            cluster.stop_node(victim, CrashKind::Killed, None);
        });
        let mut expected = [2, 2, 2];
        expected[victim] = 0;
        assert_eq!(counts, expected);
    }
}

/// Each fragment takes longer than any stall timeout. One that timed out would be handed off.
#[test]
fn owners_wait_for_their_fragments_and_trailers_behind_a_slow_client() {
    let mut cluster = cluster_with(4, "3+1");
    limit(&cluster, HostLink::Up(4), 110_000);
    assert_eq!(write(&mut cluster, 3, |_| {}), [1, 1, 1, 1]);
}

#[test]
fn a_slow_owner_is_not_waited_for() {
    let mut cluster = cluster_with(3, "2+1");
    cluster.node(2).set_sync_latency(60 * SECOND);
    assert_eq!(write(&mut cluster, 2, |_| {}), [2, 2, 0]);
}

#[test]
fn full_owners_are_replaced_until_too_few_nodes_have_space() {
    let mut cluster = cluster_with(3, "2+1");
    fill(&mut cluster, &[2]);
    assert_eq!(write(&mut cluster, 2, |_| {}), [2, 2, 0]);
    fill(&mut cluster, &[1]);
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        let to = path("/coded/other");
        let options = PutOptions::default();
        let put = client.files().put_bytes(content(3), &to, &options).await;
        assert_eq!(put.unwrap_err().code, Code::NoSpace);
    });
}

/// The first attempt leaves fewer than k fragments, from which nothing can be rebuilt.
#[test]
fn a_retry_succeeds_with_more_than_m_full_owners() {
    let mut cluster = cluster_with(4, "3+1");
    fill(&mut cluster, &[2, 3]);
    assert_eq!(write(&mut cluster, 3, |_| {}), [3, 3, 0, 0]);
}

#[test]
fn a_copy_rebuilds_nothing_while_an_owner_is_offline() {
    let mut cluster = cluster_with(3, "2+1");
    assert_eq!(write(&mut cluster, 2, |_| {}), [1, 1, 1]);
    cluster.stop_node(2, CrashKind::Killed, None);
    pass(&mut cluster, 90 * SECOND);
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        let options = PutOptions::default();
        client
            .files()
            .copy(&path(FILE), None, &path("/coded/copy"), &options)
            .await
            .unwrap();
    });
    assert_eq!(stored(&mut cluster, 2), [1, 1, 1]);
}

#[test]
fn embedded_files_of_a_batch_get_the_redundancy_of_their_own_shard() {
    run_client(&mut cluster_with(3, "2+1"), |connector| async move {
        let client = connector.connect().await;
        create_dir(&client, "/scratch", "1x".parse().unwrap())
            .await
            .unwrap();
        client
            .admin()
            .call(admin::SplitShard(path("/scratch")))
            .await
            .unwrap();
        let files = [("/scratch/a", "1x"), ("/coded/b", "2x"), ("/c", "3x")];
        let batch = files.map(|(to, _)| BatchOp::Put {
            to: path(to),
            content: BatchContent::Bytes(noise(0, 20_000)),
            mode: None,
            overwrite: Overwrite::IfAbsent,
        });
        let options = PutOptions::default();
        client
            .fs()
            .atomic_batch(&batch, &options, &NoProgress)
            .await
            .unwrap();
        for (file, expected) in files {
            let chunks = client
                .admin()
                .call(admin::LocateFragments(path(file)))
                .await;
            assert_eq!(
                chunks.unwrap()[0].redundancy.to_string(),
                expected,
                "{file}"
            );
        }
    });
}
