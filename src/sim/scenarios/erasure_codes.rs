//! Scenarios with erasure-coded files: nodes are lost at the moment of an acknowledgement, and a
//! node is drained from a cluster that is just wide enough.

use crate::harness::cluster::SimCluster;
use crate::harness::config::SimConfig;
use crate::harness::host::CrashKind;
use crate::scenarios::fixture::{form, noise, pass, read_file, run_client, write_file};
use crate::workload::cross_shard_rename::path;
use crate::workload::redundancies::create_dir;
use bytes::Bytes;
use dfs_client::{NoProgress, RewriteOptions, admin};
use dfs_core::limits::FRAGMENT_BYTES_PREFERRED;
use dfs_core::types::NodeId;
use std::time::Duration;

const DIR: &str = "/coded";
const FILE: &str = "/coded/file";
/// Far longer than an acknowledgement takes that does not wait for this disk.
const SLOW_SYNC: Duration = Duration::from_millis(300);
/// Time for two checks of the redundancies in use.
const TWO_CHECKS: Duration = Duration::from_secs(95);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

fn content() -> Bytes {
    noise(0, 2 * FRAGMENT_BYTES_PREFERRED as usize + 7)
}

fn cluster_with(nodes: usize, code: &'static str) -> SimCluster {
    let mut cluster = SimCluster::new(&SimConfig::lan(41, nodes));
    form(&mut cluster);
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        create_dir(&client, DIR, code.parse().unwrap())
            .await
            .unwrap();
    });
    cluster
}

fn write(cluster: &mut SimCluster) {
    run_client(cluster, |connector| async move {
        write_file(&connector.connect().await, FILE, content()).await;
    });
}

/// Cuts the power of all nodes, starts only the survivors, and reads the file.
fn read_from(cluster: &mut SimCluster, survivors: &[usize]) {
    for node in cluster.nodes_in_use() {
        cluster.stop_node(node, CrashKind::PowerCut, None);
    }
    for node in survivors {
        cluster.node(*node).restore_disk();
        cluster.start_node(*node);
    }
    run_client(cluster, |connector| async move {
        let found = read_file(&connector.connect().await, FILE).await;
        assert!(found.unwrap() == content());
    });
}

#[test]
fn two_of_five_nodes_can_be_lost_at_the_acknowledgement_of_fragments() {
    let mut cluster = cluster_with(5, "2+2");
    for node in [3, 4] {
        cluster.node(node).set_sync_latency(SLOW_SYNC);
    }
    write(&mut cluster);
    read_from(&mut cluster, &[2, 3, 4]);
}

#[test]
fn a_write_without_one_of_three_owners_survives_the_loss_of_another() {
    let mut cluster = cluster_with(3, "2+1");
    cluster.stop_node(2, CrashKind::Killed, None);
    write(&mut cluster);
    read_from(&mut cluster, &[1, 2]);
}

fn assert_drain_is_refused(cluster: &mut SimCluster, node: NodeId) {
    run_client(cluster, |connector| async move {
        let client = connector.connect().await;
        let error = client.admin().call(admin::Drain(node)).await.unwrap_err();
        assert!(error.message.contains("2+2 is in use"), "{error}");
    });
}

mod slow {
    use super::*;

    #[test]
    fn a_code_blocks_a_drain_until_no_policy_and_no_file_has_it() {
        let mut cluster = cluster_with(4, "2+2");
        let node = cluster.id_of(3).unwrap();
        pass(&mut cluster, TWO_CHECKS);
        assert_drain_is_refused(&mut cluster, node);

        write(&mut cluster);
        run_client(&mut cluster, |connector| async move {
            let client = connector.connect().await;
            create_dir(&client, DIR, "2+1".parse().unwrap())
                .await
                .unwrap();
        });
        pass(&mut cluster, TWO_CHECKS);
        assert_drain_is_refused(&mut cluster, node);

        run_client(&mut cluster, |connector| async move {
            let client = connector.connect().await;
            client
                .files()
                .apply_policy(&path(DIR), &RewriteOptions::default(), &NoProgress)
                .await
                .unwrap();
            client.admin().gc(true).await.unwrap();
        });
        pass(&mut cluster, TWO_CHECKS);
        run_client(&mut cluster, |connector| async move {
            let client = connector.connect().await;
            while client.admin().call(admin::Drain(node)).await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let force = false;
            while client
                .admin()
                .call(admin::Remove { node, force })
                .await
                .is_err()
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        read_from(&mut cluster, &[1, 2]);
    }
}
