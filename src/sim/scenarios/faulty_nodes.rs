//! Scenarios in which a node runs but does not fully work. Each checks who leads, who is ready, what
//! the status names, and that all of it ends with the fault. Host 0 is node 1, and leads at first.

use crate::harness::cluster::SimCluster;
use crate::harness::config::{CHUNK_DIRS, DIR, SimConfig};
use crate::harness::host::CrashKind;
use crate::scenarios::fixture::{
    NODES, form, noise, pass, read_file, run_client, until_green, write_file,
};
use dfs_client::{PutOptions, admin};
use dfs_core::types::{Ack, DfsPath, GroupId, NodeId};
use dfs_proto::{CheckRole, HealthCheck};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The longest that a fault of one node may delay a put and a get, in simulated time.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Enough for a fault of the network to be named, and for a node to become offline.
const NAMED_WITHIN: Duration = Duration::from_secs(20);
const TRANSFER_BACK: admin::TransferShard = admin::TransferShard {
    shard: GroupId::FIRST,
    to: NodeId(1),
};

fn formed(config: &SimConfig) -> SimCluster {
    let mut cluster = SimCluster::new(config);
    form(&mut cluster);
    assert_eq!(leaders(&cluster), [NodeId(1)].into());
    cluster
}

fn leaders(cluster: &SimCluster) -> BTreeSet<NodeId> {
    let replicas = cluster.replica_statuses().into_iter();
    replicas
        .filter(|it| it.is_leader)
        .map(|it| it.node)
        .collect()
}

fn unready(cluster: &SimCluster) -> Vec<String> {
    let nodes = cluster.nodes_in_use().into_iter();
    nodes
        .filter_map(|node| cluster.why_not_ready(node))
        .collect()
}

/// Puts files of several chunks, and gets each and an earlier one. Only one may be delayed.
fn assert_serves(cluster: &mut SimCluster, files: Range<usize>) {
    run_client(cluster, |connector| async move {
        let client = connector.connect().await;
        let mut times = Vec::new();
        for file in files {
            let began = Instant::now();
            write_file(&client, &format!("/{file}"), noise(file, 20_000)).await;
            for file in [file, file / 2] {
                let read = read_file(&client, &format!("/{file}")).await;
                assert!(read.unwrap() == noise(file, 20_000));
            }
            times.push(began.elapsed());
        }
        let delayed = times.iter().filter(|took| **took > PAUSE_MAX / 6);
        assert!(delayed.sum::<Duration>() < PAUSE_MAX, "{times:?}");
    });
}

/// Asserts that the status has one check besides its consequences.
fn assert_named(cluster: &mut SimCluster, code: &str, message: &str) {
    let seen = Arc::new(Mutex::new(Vec::<HealthCheck>::new()));
    let checks = seen.clone();
    run_client(cluster, |connector| async move {
        let status = connector.connect().await.admin().status().await.unwrap();
        if status.checks.iter().any(|check| check.code == "link_down") {
            assert_eq!(status.failures_tolerated, 0);
        }
        let shown = status
            .roles()
            .filter(|(role, _)| *role != CheckRole::Consequence);
        checks.lock().extend(shown.map(|(_, check)| check.clone()));
    });
    let seen = seen.lock();
    let [check] = &seen[..] else {
        panic!("{seen:?}")
    };
    assert!(
        check.code == code && check.message.contains(message),
        "{check:?}"
    );
    assert!(!check.hint.contains("remove"), "{check:?}");
}

/// Asserts that node 1 leads nothing, is not ready, and is not made a leader on request.
fn assert_avoided(cluster: &mut SimCluster, why: &'static str) {
    assert_eq!(unready(cluster), [format!("node 1 is not ready ({why})")]);
    run_client(cluster, |connector| async move {
        let client = connector.connect().await;
        let error = client.admin().call(TRANSFER_BACK).await.unwrap_err();
        assert!(error.message.contains(why), "{error}");
    });
    assert!(!leaders(cluster).contains(&NodeId(1)));
}

fn assert_recovers(cluster: &mut SimCluster) {
    run_client(cluster, until_green);
    assert!(cluster.run_until(PAUSE_MAX, |cluster| unready(cluster).is_empty()));
    run_client(cluster, |connector| async move {
        let client = connector.connect().await;
        client.admin().call(TRANSFER_BACK).await.unwrap();
    });
    pass(cluster, PAUSE_MAX);
    assert!(cluster.is_leader(0));
}

/// Drops the datagrams from the first to the second host of these pairs, and no others.
fn block(cluster: &SimCluster, links: &[(usize, usize)]) {
    let network = &cluster.world.network;
    network.update_faults(|faults| faults.blocked_links = links.iter().copied().collect());
}

#[test]
fn a_leader_whose_disk_hangs_is_avoided_and_named() {
    for nodes in [NODES, 5] {
        let mut cluster = formed(&SimConfig::lan(1, nodes));
        assert_serves(&mut cluster, 0..4);
        cluster.node(0).disk.hang(DIR);
        assert_serves(&mut cluster, 4..10);
        for wait in [PAUSE_MAX, NAMED_WITHIN / 2] {
            pass(&mut cluster, wait);
            assert_named(&mut cluster, "disk_hung", "node 1: the disk of /node does");
            assert_avoided(&mut cluster, "its disk does not respond");
        }
        assert_serves(&mut cluster, 10..12);
        cluster.node(0).restore_disk();
        assert_recovers(&mut cluster);
    }
}

#[test]
fn a_node_whose_disk_hangs_counts_for_no_quorum_until_it_responds() {
    let mut cluster = formed(&SimConfig::lan(9, NODES));
    cluster.node(0).disk.hang(DIR);
    assert_serves(&mut cluster, 0..1);
    pass(&mut cluster, PAUSE_MAX);
    cluster.stop_node(2, CrashKind::Killed, None);
    pass(&mut cluster, NAMED_WITHIN / 2);
    let why = cluster.why_not_ready(1).unwrap();
    assert!(why.contains("no quorum"), "{why}");
    run_client(&mut cluster, |connector| async move {
        let status = connector.connect().await.admin().status().await.unwrap();
        for code in ["disk_hung", "node_down", "no_quorum"] {
            assert!(status.checks.iter().any(|it| it.code == code), "{status:?}");
        }
    });
    cluster.node(0).restore_disk();
    assert!(cluster.run_until(NAMED_WITHIN, |cluster| unready(cluster).len() == 1));
    run_client(&mut cluster, |connector| async move {
        write_file(&connector.connect().await, "/after", noise(1, 20_000)).await;
    });
}

#[test]
fn a_hung_chunk_disk_is_avoided_and_its_node_keeps_leading() {
    let mut cluster = formed(&SimConfig {
        has_chunk_disks: true,
        ..SimConfig::lan(2, NODES)
    });
    assert_serves(&mut cluster, 0..8);
    cluster.node(0).disk.hang(CHUNK_DIRS[0]);
    assert_serves(&mut cluster, 8..20);
    pass(&mut cluster, PAUSE_MAX);
    assert_named(&mut cluster, "disk_hung", CHUNK_DIRS[0]);
    assert!(cluster.is_leader(0) && unready(&cluster).is_empty());
    cluster.node(0).restore_disk();
    assert_recovers(&mut cluster);
}

#[test]
fn a_short_stall_fails_no_put_even_if_that_needs_all_copies() {
    let mut cluster = formed(&SimConfig::lan(7, NODES));
    for node in 0..NODES {
        let disk = cluster.node(node).disk.clone();
        run_client(&mut cluster, |connector| async move {
            let client = &connector.connect().await;
            let put = |len| async move {
                let path = DfsPath::parse(&format!("/{node}-{len}")).unwrap();
                let options = PutOptions {
                    ack: Ack::All,
                    ..PutOptions::default()
                };
                client
                    .files()
                    .put_bytes(noise(node + len, len), &path, &options)
                    .await
                    .unwrap();
            };
            let stall = async {
                disk.hang(DIR);
                tokio::time::sleep(Duration::from_millis(2_500)).await;
                disk.clear_faults();
            };
            futures::join!(stall, put(100), put(3_000), put(20_000));
        });
    }
    assert_recovers(&mut cluster);
}

#[test]
fn disks_that_are_all_slow_are_no_fault() {
    let mut cluster = formed(&SimConfig::lan(3, NODES));
    for node in 0..NODES {
        cluster
            .node(node)
            .set_sync_latency(Duration::from_millis(2_500));
    }
    cluster.start_client(0, 3 * NAMED_WITHIN, |connector| async move {
        let client = connector.connect().await;
        for file in 0..100 {
            write_file(&client, &format!("/{file}"), noise(file, 100)).await;
        }
    });
    let has_changed = |cluster: &SimCluster| !unready(cluster).is_empty() || !cluster.is_leader(0);
    assert!(
        !cluster.run_until(NAMED_WITHIN, has_changed),
        "{:?}",
        unready(&cluster)
    );
    assert_eq!(cluster.take_panics(), Vec::<String>::new());
}

#[test]
fn a_root_leader_whose_clock_is_wrong_is_avoided_and_named() {
    let mut cluster = formed(&SimConfig::lan(8, NODES));
    pass(&mut cluster, PAUSE_MAX);
    cluster.node(0).set_wall_skew(400 * 86_400_000);
    assert_serves(&mut cluster, 0..4);
    pass(&mut cluster, PAUSE_MAX);
    assert_named(&mut cluster, "clock_wrong", "node 1: its clock is ");
    assert_avoided(&mut cluster, "its clock is wrong");
    cluster.node(0).set_wall_skew(0);
    assert_recovers(&mut cluster);
}

#[test]
fn a_link_that_is_down_is_named_and_the_third_node_leads() {
    for (links, third) in [(&[(0, 2)][..], 1), (&[(1, 2), (2, 1)], 0)] {
        let mut cluster = formed(&SimConfig::lan(4, NODES));
        block(&cluster, links);
        assert_serves(&mut cluster, 0..2);
        pass(&mut cluster, NAMED_WITHIN);
        let mut ends = [links[0].0, links[0].1].map(|host| cluster.id_of(host).unwrap());
        ends.sort_unstable();
        let named = format!("nodes {} and {} are running", ends[0], ends[1]);
        assert_named(&mut cluster, "link_down", &named);
        assert_eq!(leaders(&cluster), [cluster.id_of(third).unwrap()].into());
        assert_eq!(unready(&cluster), Vec::<String>::new());
        block(&cluster, &[]);
        assert_recovers(&mut cluster);
    }
}

#[test]
fn a_node_that_stays_cut_off_from_a_leader_is_not_ready() {
    let mut cluster = formed(&SimConfig::lan(5, NODES));
    // The only node that reaches both others cannot take the shard.
    cluster.node(1).fill_up(500 << 20);
    block(&cluster, &[(0, 2), (2, 0)]);
    pass(&mut cluster, NAMED_WITHIN);
    let why = cluster.why_not_ready(2).unwrap();
    assert!(
        why.contains("cannot reach node 1, which leads group 1"),
        "{why}"
    );
    assert_eq!(unready(&cluster).len(), 1);
}

#[test]
fn a_deaf_node_is_named_and_is_not_ready() {
    let mut cluster = formed(&SimConfig::lan(6, NODES));
    block(&cluster, &[(1, 0), (2, 0), (NODES, 0)]);
    pass(&mut cluster, NAMED_WITHIN);
    assert_named(
        &mut cluster,
        "node_unreachable",
        "node 1 is running and sends, but receives nothing",
    );
    assert_eq!(unready(&cluster), [cluster.why_not_ready(0).unwrap()]);
    assert_serves(&mut cluster, 0..1);
    block(&cluster, &[]);
    assert_recovers(&mut cluster);
}
