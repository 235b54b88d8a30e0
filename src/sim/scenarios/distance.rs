//! Scenarios with long round trips and slow links, under which a cluster must keep working.

use crate::harness::cluster::SimCluster;
use crate::harness::config::SimConfig;
use crate::harness::host::CrashKind;
use crate::harness::network::{HostLink, LinkLimit};
use crate::scenarios::fixture::{
    NODES, form, leader, noise, pass, read_file, run_client, write_file,
};
use dfs_client::OpIds;
use dfs_core::types::{DfsPath, Policy};
use std::time::Duration;

/// Half of the longest round trip that is supported.
const FAR: Duration = Duration::from_millis(100);
/// Long enough for all leases to run out and for the shard to quiesce.
const PAUSE: Duration = Duration::from_secs(5);

/// Writes and reads an inline file and one of several chunks.
fn write_and_read(cluster: &mut SimCluster, round: usize) {
    run_client(cluster, |connector| async move {
        let client = connector.connect().await;
        for len in [100, 10_000] {
            let path = format!("/{round}-{len}");
            let content = noise(round, len);
            write_file(&client, &path, content.clone()).await;
            assert_eq!(read_file(&client, &path).await.unwrap(), content);
        }
    });
}

#[test]
fn a_far_and_lossy_cluster_forms_serves_and_fails_over() {
    let mut cluster = SimCluster::new(&SimConfig {
        latency: FAR,
        ..SimConfig::lan(21, NODES)
    });
    cluster.world.network.update_faults(|faults| {
        faults.loss = 20;
        faults.mtu = Some(1_280);
        faults.jitter = Duration::from_millis(20);
    });
    form(&mut cluster);
    pass(&mut cluster, PAUSE);
    write_and_read(&mut cluster, 0);
    pass(&mut cluster, PAUSE);
    let old = leader(&cluster).expect("the shard has a leader");
    cluster.stop_node(old, CrashKind::Killed, None);
    write_and_read(&mut cluster, 1);
}

#[test]
fn a_far_node_completes_the_quorum_after_a_near_one_has_failed() {
    let mut cluster = SimCluster::new(&SimConfig::lan(22, NODES));
    form(&mut cluster);
    let old = leader(&cluster).expect("the shard has a leader");
    let far = cluster.host_of((old + 1) % NODES);
    cluster.world.network.update_faults(|faults| {
        faults.distances.insert(far, FAR);
    });
    pass(&mut cluster, PAUSE);
    write_and_read(&mut cluster, 0);
    assert_eq!(
        leader(&cluster),
        Some(old),
        "the far node has caused an election"
    );
    cluster.stop_node(old, CrashKind::Killed, None);
    write_and_read(&mut cluster, 1);
}

/// The link needs longer for the file than the client's timeout.
#[test]
fn a_put_over_one_megabit_sends_its_payload_once() {
    const LEN: usize = 2 << 20;
    let mut cluster = SimCluster::new(&SimConfig::lan(23, NODES));
    form(&mut cluster);
    let host = cluster.client(0).id;
    let network = cluster.world.network.clone();
    network.update_faults(|faults| {
        faults
            .limits
            .insert(HostLink::Up(host), LinkLimit::router(1_000_000));
    });
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        let policy = Policy {
            chunk_bytes: Some(64 << 10),
            ..Policy::default()
        };
        let root = DfsPath::root();
        let set = client
            .fs()
            .set_policy(&root, policy, false, &OpIds::Automatic);
        set.await.unwrap();
        write_file(&client, "/file", noise(0, LEN)).await;
    });
    let carried = network.carried_bytes(host) as f64 / LEN as f64;
    assert!(
        (1.0..=1.15).contains(&carried),
        "{carried} times the payload"
    );
}
