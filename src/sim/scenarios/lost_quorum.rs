//! Scenario in which two of three nodes are lost, and the operator recovers the cluster from the
//! third, which lags behind and loses power during the recovery.

use crate::harness::cluster::SimCluster;
use crate::harness::config::SimConfig;
use crate::harness::connector::Connector;
use crate::harness::host::CrashKind;
use crate::scenarios::fixture::{
    NODES, form, noise, pass, read_file, run_client, until_green, write_file,
};
use dfs_client::{OpIds, admin};
use dfs_core::error::Code;
use dfs_core::types::{DfsPath, ETag, NodeId};
use dfs_proto::RecoveryRequest;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

const LOST: [usize; 2] = [0, 1];
const SURVIVOR: usize = 2;
/// Files in two shards, inline and of several chunks.
const FILES: [(&str, usize); 3] = [("/small", 100), ("/large", 10_000), ("/shard/large", 9_000)];
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

async fn write_files(connector: Connector) {
    let client = connector.connect().await;
    let shard = DfsPath::parse("/shard").unwrap();
    let made = client.fs().mkdir(&shard, 0o755, false, &OpIds::Automatic);
    made.await.unwrap();
    client.admin().call(admin::SplitShard(shard)).await.unwrap();
    for (path, len) in FILES {
        write_file(&client, path, noise(len, len)).await;
    }
}

async fn read_files(connector: Connector) {
    let client = connector.connect().await;
    for (path, len) in FILES {
        assert!(
            read_file(&client, path).await.unwrap() == noise(len, len),
            "{path}"
        );
    }
}

/// Creates `/new`, which must not exist, and returns its ETag.
fn create_new(cluster: &mut SimCluster) -> ETag {
    let etag = Arc::new(Mutex::new(ETag::default()));
    let result = etag.clone();
    run_client(cluster, |connector| async move {
        let written = write_file(&connector.connect().await, "/new", noise(0, 10)).await;
        *result.lock() = written.etag;
    });
    *etag.lock()
}

/// Repeats a request until it succeeds, as the operator is told to.
async fn recover(connector: Connector, request: RecoveryRequest) {
    let client = connector.connect().await;
    while let Err(error) = client.admin().call(admin::Recover(request.clone())).await {
        assert_ne!(error.code, Code::Conflict, "{error}");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns a cluster of which only the survivor is left, the ids of the lost nodes, and the ETag of
/// a file that only they knew.
fn without_quorum(seed: u64) -> (SimCluster, Vec<NodeId>, ETag) {
    let mut cluster = SimCluster::new(&SimConfig::lan(seed, NODES));
    form(&mut cluster);
    run_client(&mut cluster, write_files);
    pass(&mut cluster, Duration::from_secs(2));
    cluster.stop_node(SURVIVOR, CrashKind::PowerCut, None);
    let forgotten = create_new(&mut cluster);
    let ids = LOST
        .iter()
        .filter_map(|node| cluster.id_of(*node))
        .collect();
    for node in LOST {
        cluster.set_in_use(node, false);
    }
    cluster.start_node(SURVIVOR);
    pass(&mut cluster, Duration::from_secs(10));
    (cluster, ids, forgotten)
}

/// Recovers the cluster. The survivor loses power after this many disk writes.
fn recovered(writes: u64) -> SimCluster {
    let (mut cluster, lost, forgotten) = without_quorum(40 + writes);
    let starts = cluster.node(SURVIVOR).incarnations;
    cluster.node(SURVIVOR).cut_power_after(writes);
    let dry_run = false;
    run_client(&mut cluster, |connector| {
        recover(connector, RecoveryRequest::Start { lost, dry_run })
    });
    let was_interrupted = cluster.node(SURVIVOR).incarnations > starts;
    assert!(
        was_interrupted,
        "the recovery took fewer than {writes} writes"
    );
    run_client(&mut cluster, read_files);
    let etag = create_new(&mut cluster);
    assert_ne!(etag.id, forgotten.id, "a file id was issued twice");
    assert!(etag.incarnation > forgotten.incarnation, "{etag}");
    cluster
}

#[test]
fn a_recovery_continues_after_a_power_cut() {
    for writes in [1, 3, 6, 10, 15, 22] {
        recovered(writes);
    }
}

#[test]
fn lost_nodes_that_return_together_stop_and_can_join_as_new_ones() {
    let mut cluster = recovered(2);
    for node in LOST {
        cluster.set_in_use(node, true);
        cluster.start_node(node);
    }
    let has_led = |cluster: &SimCluster| {
        (LOST.iter()).any(|node| cluster.is_leader(*node) || cluster.is_serving(*node))
    };
    assert!(
        !cluster.run_until(Duration::from_secs(15), has_led),
        "a lost node serves"
    );
    for node in LOST {
        cluster.wipe(node, Duration::from_millis(1));
    }
    let have_joined =
        |cluster: &SimCluster| (0..NODES).all(|node| cluster.is_fully_replicated(node));
    assert!(
        cluster.run_until(Duration::from_secs(60), have_joined),
        "the joins"
    );
    run_client(&mut cluster, |connector| {
        recover(connector, RecoveryRequest::Finish)
    });
    run_client(&mut cluster, until_green);
    run_client(&mut cluster, read_files);
}
