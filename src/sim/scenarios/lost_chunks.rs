//! Scenarios in which a chunk is lost on all nodes. The status must name its file. If the cluster
//! grows, the remaining chunks must still be rebalanced, and excess replicas deleted.

use crate::harness::cluster::SimCluster;
use crate::harness::config::{DIR, SimConfig};
use crate::harness::connector::Connector;
use crate::harness::host::CrashKind;
use crate::scenarios::fixture::{NODES, all_open, noise, run_client, start, write_file};
use bytes::Bytes;
use dfs_client::{Client, PutOptions, admin};
use dfs_core::types::{ChunkHash, DfsPath};
use dfs_env::Disk;
use dfs_proto::{Health, RepairInfo};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const FILES: usize = 8;
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// Allows for the minute that a copy is kept after its last use, even if it is an excess replica.
const BACKFILL_TIMEOUT: Duration = Duration::from_secs(200);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns content too large for a record or a pack, so that it is one chunk in its own file.
fn content(file: usize) -> Bytes {
    noise(file, 3_500)
}

async fn put_all(connector: Connector) {
    let client = connector.connect().await;
    for file in 0..FILES {
        let path = DfsPath::parse(&format!("/file{file}")).unwrap();
        let options = PutOptions::default();
        let put = client.files().put_bytes(content(file), &path, &options);
        put.await.unwrap();
    }
}

/// Returns a cluster whose nodes have all lost the chunk of the first file.
fn with_a_lost_chunk() -> SimCluster {
    let mut cluster = SimCluster::new(&SimConfig {
        extra_hosts: 1,
        ..SimConfig::lan(3, NODES)
    });
    start(&mut cluster);
    assert!(
        cluster.run_until(START_TIMEOUT, all_open),
        "the first start"
    );
    run_client(&mut cluster, put_all);
    (0..NODES).for_each(|node| cluster.stop_node(node, CrashKind::Killed, None));
    let name = ChunkHash::of(&content(0)).to_string();
    let file = Path::new(DIR)
        .join("chunks")
        .join(&name[..2])
        .join(&name[2..]);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    for node in 0..NODES {
        let disk = cluster.node(node).disk.clone();
        runtime.block_on(disk.remove(&file)).unwrap();
    }
    start(&mut cluster);
    assert!(
        cluster.run_until(START_TIMEOUT, all_open),
        "the second start"
    );
    cluster
}

/// Returns the repair status of all nodes and the open epochs.
async fn repair_status(connector: &Connector) -> Option<(Vec<RepairInfo>, Vec<u64>)> {
    let client = connector.connect().await;
    let infos = client.admin().call(admin::Repair).await.ok()?;
    let ring = client.admin().call(admin::Ring).await.ok()?;
    Some((infos.responses, ring.epochs))
}

/// Polls the status until it has this health and names just these files.
async fn until_lost(client: &Client, health: Health, files: &[&str]) {
    loop {
        if let Ok(status) = client.admin().status().await {
            let lost: Vec<String> = status.lost_files.iter().map(|it| it.to_string()).collect();
            if status.health() == health && lost == files {
                return;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn until_no_damage(client: &Client) {
    while client.fs().has_known_damage().await != Ok(false) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[test]
fn a_lost_chunk_is_red_under_the_name_of_its_file_until_it_is_put_again() {
    let mut cluster = with_a_lost_chunk();
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        until_lost(&client, Health::Red, &["/file0 (version 1)"]).await;
        assert!(client.fs().has_known_damage().await.unwrap());
        write_file(&client, "/again", content(0)).await;
        until_lost(&client, Health::Green, &[]).await;
        until_no_damage(&client).await;
    });
    cluster.stop_node(0, CrashKind::Killed, None);
    run_client(&mut cluster, |connector| async move {
        until_no_damage(&connector.connect().await).await;
    });
}

#[test]
fn a_lost_chunk_blocks_neither_epoch_closing_nor_excess_deletion() {
    let mut cluster = with_a_lost_chunk();
    cluster.set_in_use(NODES, true);
    cluster.start_node(NODES);
    let newest = Arc::new(Mutex::new(None));
    let latest = newest.clone();
    cluster.start_client(0, BACKFILL_TIMEOUT, |connector| async move {
        loop {
            let now = repair_status(&connector).await;
            *latest.lock() = now;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
    let moved = cluster.run_until(BACKFILL_TIMEOUT, |_| {
        newest.lock().as_ref().is_some_and(|(infos, epochs)| {
            let sum = |of: fn(&RepairInfo) -> u64| infos.iter().map(of).sum::<u64>();
            // Three copies of each file but the first.
            let copied = sum(|info| info.copied);
            let complete = sum(|info| info.wanted - info.missing) == 3 * (FILES as u64 - 1);
            let lost = sum(|info| info.lost);
            let excess = sum(|info| info.excess);
            let all = infos.len() == NODES + 1 && copied > 0 && complete;
            all && lost == 3 && excess == 0 && epochs.len() == 1
        })
    });
    assert!(moved, "{:?}", newest.lock());
    assert_eq!(cluster.take_panics(), Vec::<String>::new());
}
