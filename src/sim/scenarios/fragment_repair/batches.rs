//! Scenarios in which a node copies many packed chunks in batches, and something else fails meanwhile.

use crate::harness::cluster::SimCluster;
use crate::harness::config::SimConfig;
use crate::harness::host::CrashKind;
use crate::scenarios::fixture::{
    NODES, form, noise, read_file, run_client, until_green, write_file,
};
use dfs_client::admin;
use dfs_core::types::DfsPath;
use std::time::Duration;

const FILES: usize = 100;
/// Too long to be inline, and short enough for a pack.
const FILE_BYTES: usize = 2_500;
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
const TARGET: usize = 2;

/// Returns a cluster in which the target has missed all files, and has just begun to store them.
fn inside_a_batch(seed: u64) -> SimCluster {
    let mut cluster = SimCluster::new(&SimConfig::lan(seed, NODES));
    form(&mut cluster);
    cluster.stop_node(TARGET, CrashKind::Killed, None);
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        for file in 0..FILES {
            write_file(&client, &format!("/file{file}"), noise(file, FILE_BYTES)).await;
        }
    });
    cluster.start_node(TARGET);
    let disk = cluster.node(TARGET).disk.clone();
    let has_begun = |_: &SimCluster| {
        let mut files = disk.files().into_iter();
        files.any(|(path, len)| {
            path.extension().is_some_and(|it| it == "pack") && len > 2 * FILE_BYTES as u64
        })
    };
    assert!(cluster.run_until(REPAIR_TIMEOUT, has_begun), "no repair");
    cluster
}

/// Waits until the target has all chunks. Asserts meanwhile that no node reports a loss.
fn until_repaired(cluster: &mut SimCluster) {
    let target = cluster.id_of(TARGET).unwrap();
    run_client(cluster, |connector| async move {
        let client = connector.connect().await;
        loop {
            let nodes = client.admin().call(admin::Repair).await;
            let nodes = nodes.map(|it| it.responses).unwrap_or_default();
            assert!(nodes.iter().all(|it| it.lost == 0), "{nodes:?}");
            if let Some(info) = nodes.iter().find(|it| it.node == target)
                && (info.wanted, info.missing, info.missing_bytes) == (FILES as u64, 0, Some(0))
            {
                return assert_eq!(info.remaining_seconds(), None);
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    });
}

fn assert_intact(cluster: &mut SimCluster) {
    run_client(cluster, until_green);
    run_client(cluster, |connector| async move {
        let client = connector.connect().await;
        let report = client.admin().fsck(&DfsPath::root(), true).await.unwrap();
        assert_eq!(report.problems, Vec::<String>::new());
        for file in 0..FILES {
            let read = read_file(&client, &format!("/file{file}")).await.unwrap();
            assert!(read == noise(file, FILE_BYTES));
        }
    });
}

#[test]
fn a_power_cut_inside_a_batch_loses_nothing() {
    let mut cluster = inside_a_batch(61);
    cluster.stop_node(TARGET, CrashKind::PowerCut, None);
    cluster.start_node(TARGET);
    until_repaired(&mut cluster);
    assert_intact(&mut cluster);
}

#[test]
fn a_repair_continues_from_the_other_source_after_a_second_failure() {
    let mut cluster = inside_a_batch(62);
    cluster.stop_node(1, CrashKind::PowerCut, None);
    until_repaired(&mut cluster);
    cluster.start_node(1);
    assert_intact(&mut cluster);
}
