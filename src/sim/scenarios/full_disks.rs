//! Scenario in which files are written while most of a chunk's acting set is full. Handoff nodes
//! take the copies, and backfill moves them to their owners once there is space.

use crate::harness::cluster::SimCluster;
use crate::harness::config::{CHUNK_BYTES, SimConfig};
use crate::harness::connector::Connector;
use crate::scenarios::fixture::{NEVER, run_client};
use bytes::Bytes;
use dfs_client::{GetOptions, NoProgress, PutOptions, admin};
use dfs_core::limits::EMBEDDED_BYTES_MAX;
use dfs_core::types::{Ack, DfsPath};
use dfs_store::reserve::{LOW_SPACE_BYTES, SCARCE_SPACE_BYTES};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const NODES: usize = 5;
/// The full nodes. Three in ten chunks have both in their acting set.
const FULL: Range<usize> = 3..5;
const FILES: usize = 12;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// A full node rescans once a minute.
const BACKFILL_TIMEOUT: Duration = Duration::from_secs(200);

fn path(file: usize) -> DfsPath {
    DfsPath::parse(&format!("/file{file}")).unwrap()
}

/// Returns a file's content. The small files are embedded, so the shard's leader stores them. For
/// the others the client sends each chunk to its acting set.
fn content(file: usize) -> Bytes {
    let len = match file % 4 {
        0 | 1 => CHUNK_BYTES,
        _ => EMBEDDED_BYTES_MAX,
    };
    let mut out = vec![0; len as usize + 500];
    blake3::Hasher::new()
        .update(&file.to_le_bytes())
        .finalize_xof()
        .fill(&mut out);
    out.into()
}

async fn wait_for_full_ring(connector: Connector) {
    let client = connector.connect().await;
    loop {
        if let Ok(ring) = client.admin().call(admin::Ring).await
            && ring.shares.len() == NODES
        {
            return;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn put_all(connector: Connector) {
    let client = connector.connect().await;
    let mut single_copies = 0;
    for file in 0..FILES {
        let ack = match file % 2 {
            0 => Ack::Quorum,
            _ => Ack::All,
        };
        let options = PutOptions {
            ack,
            ..PutOptions::default()
        };
        let path = path(file);
        let put = client.files().put_bytes(content(file), &path, &options);
        put.await.unwrap();
        let located = client.admin().call(admin::LocateFragments(path)).await;
        let Ok(chunks) = located else {
            panic!("cannot locate file {file}");
        };
        single_copies += chunks.iter().filter(|one| one.present().len() == 1).count();
    }
    assert!(
        single_copies > 0,
        "no chunk has two full nodes in its acting set"
    );
}

async fn read_all(connector: Connector) {
    let client = connector.connect().await;
    for file in 0..FILES {
        let path = path(file);
        let mut bytes = Vec::new();
        let options = GetOptions::default();
        let reading = client.files().cat(&path, &mut bytes, &options, &NoProgress);
        reading.await.unwrap();
        assert!(bytes == content(file), "file {file}");
    }
}

/// Returns a cluster in which these nodes have no space for chunks.
fn with_full(nodes: Range<usize>) -> SimCluster {
    let mut cluster = SimCluster::new(&SimConfig::lan(12, NODES));
    (0..NODES).for_each(|node| cluster.start_node(node));
    let serve = |cluster: &SimCluster| (0..NODES).all(|node| cluster.is_serving(node));
    assert!(cluster.run_until(START_TIMEOUT, serve), "the start");
    run_client(&mut cluster, wait_for_full_ring);
    for node in nodes {
        let left = (LOW_SPACE_BYTES + SCARCE_SPACE_BYTES) / 2;
        cluster.node(node).fill_up(left);
    }
    // Wait until the nodes notice and transfer leadership away.
    let seen = cluster.world.now() + Duration::from_secs(5);
    cluster.run_until(NEVER, |cluster| cluster.world.now() >= seen);
    cluster
}

/// A commit that names stored chunks needs as many copies of them as an upload does.
#[test]
fn a_chunk_with_too_few_copies_is_not_acknowledged_by_reference() {
    run_client(&mut with_full(2..5), |connector| async move {
        let client = connector.connect().await;
        let from = path(0);
        let to = path(1);
        let [one, quorum] = [Ack::One, Ack::Quorum].map(|ack| PutOptions {
            ack,
            ..PutOptions::default()
        });
        client
            .files()
            .put_bytes(content(0), &from, &one)
            .await
            .unwrap();
        client
            .files()
            .copy(&from, None, &to, &quorum)
            .await
            .unwrap_err();
        client.files().copy(&from, None, &to, &one).await.unwrap();
    });
}

#[test]
fn handoff_copies_satisfy_writes_while_owners_are_full() {
    let mut cluster = with_full(FULL);
    run_client(&mut cluster, put_all);
    run_client(&mut cluster, read_all);

    FULL.for_each(|node| cluster.node(node).restore_disk());
    let complete = Arc::new(Mutex::new(false));
    let complete_flag = complete.clone();
    cluster.start_client(0, BACKFILL_TIMEOUT, |connector| async move {
        let client = connector.connect().await;
        loop {
            let report = client.admin().fsck(&DfsPath::root(), true).await;
            let status = client.admin().status().await;
            *complete_flag.lock() = report.is_ok_and(|report| report.problems.is_empty())
                && status.is_ok_and(|it| it.ring.under_replicated + it.ring.misplaced == 0);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    let moved = cluster.run_until(BACKFILL_TIMEOUT, |_| *complete.lock());
    assert!(moved, "copies are missing although there is space");
    assert_eq!(cluster.take_panics(), Vec::<String>::new());
}
