//! Scenarios in which wall clocks jump. Every node must check certificates by the majority's time.

use crate::harness::cluster::SimCluster;
use crate::harness::config::SimConfig;
use crate::harness::host::CrashKind;
use crate::scenarios::fixture::{
    NODES, START_TIMEOUT, all_open, form, pass, put, read, run_client, until_green,
};
use crate::workload::recorder::Recorder;
use crate::workload::versions::Versions;
use dfs_core::error::Code;
use std::time::Duration;

const YEAR_MS: i64 = 365 * 24 * 3_600_000;
/// A few heartbeats.
const SPREAD_WITHIN: Duration = Duration::from_secs(4);

/// Asserts how these nodes respond to the client's certificate, which lasts a year.
fn assert_admission(cluster: &mut SimCluster, nodes: &'static [usize], expected: Result<(), Code>) {
    run_client(cluster, |connector| async move {
        let endpoint = connector.endpoint().unwrap();
        for node in nodes {
            let connected = connector.connection(&endpoint, *node).await;
            let result = connected.map(|connection| connection.close());
            assert_eq!(result.map_err(|error| error.code), expected, "node {node}");
        }
    });
}

fn restart(cluster: &mut SimCluster, node: usize) {
    cluster.stop_node(node, CrashKind::Killed, None);
    cluster.start_node(node);
    assert!(cluster.run_until(START_TIMEOUT, all_open), "node {node}");
}

#[test]
fn one_wrong_clock_locks_no_one_out() {
    let mut cluster = SimCluster::new(&SimConfig::lan(1, NODES));
    form(&mut cluster);
    for (node, years) in [(0, 30), (1, -30), (2, 2)] {
        cluster.node(node).set_wall_skew(years * YEAR_MS);
        for wait in [Duration::ZERO, SPREAD_WITHIN] {
            pass(&mut cluster, wait);
            assert_admission(&mut cluster, &[0, 1, 2], Ok(()));
        }
        restart(&mut cluster, node);
        assert_admission(&mut cluster, &[0, 1, 2], Ok(()));
        run_client(&mut cluster, |connector| put(connector, node..node + 1));
        cluster.node(node).set_wall_skew(0);
        run_client(&mut cluster, until_green);
    }
    // One right clock against one wrong clock.
    cluster.stop_node(2, CrashKind::Killed, None);
    cluster.node(0).set_wall_skew(30 * YEAR_MS);
    pass(&mut cluster, 2 * SPREAD_WITHIN);
    assert_admission(&mut cluster, &[0, 1], Ok(()));
    run_client(&mut cluster, |connector| read(connector, 0..NODES));
}

#[test]
fn a_certificate_is_expired_exactly_while_the_majority_says_so() {
    let mut cluster = SimCluster::new(&SimConfig::lan(2, NODES));
    form(&mut cluster);
    run_client(&mut cluster, |connector| put(connector, 0..1));
    for node in [1, 2] {
        cluster.node(node).set_wall_skew(2 * YEAR_MS);
    }
    pass(&mut cluster, SPREAD_WITHIN);
    assert_admission(&mut cluster, &[0, 1, 2], Err(Code::Denied));
    restart(&mut cluster, 0);
    assert_admission(&mut cluster, &[0], Err(Code::Denied));
    for node in [1, 2] {
        cluster.node(node).set_wall_skew(0);
    }
    pass(&mut cluster, SPREAD_WITHIN);
    assert_admission(&mut cluster, &[0, 1, 2], Ok(()));
    run_client(&mut cluster, |connector| read(connector, 0..1));
    run_client(&mut cluster, until_green);
}

#[test]
fn the_saved_time_breaks_a_tie_after_a_restart_of_all_nodes() {
    for wrong in [0, 1] {
        let mut cluster = SimCluster::new(&SimConfig::lan(3, NODES));
        form(&mut cluster);
        (0..NODES).for_each(|node| cluster.stop_node(node, CrashKind::Killed, None));
        cluster.node(wrong).set_wall_skew(2 * YEAR_MS);
        (0..2).for_each(|node| cluster.start_node(node));
        assert!(cluster.run_until(START_TIMEOUT, |it| it.is_serving(0) && it.is_serving(1)));
        pass(&mut cluster, SPREAD_WITHIN);
        assert_admission(&mut cluster, &[0, 1], Ok(()));
        run_client(&mut cluster, |connector| async move {
            let status = connector.connect().await.admin().status().await.unwrap();
            let check = status.checks.iter().find(|it| it.code == "clock_wrong");
            assert!(check.unwrap().message.contains("either may be wrong"));
        });
    }
}

#[test]
fn no_retention_ends_early_while_all_clocks_are_a_day_ahead() {
    let mut cluster = SimCluster::new(&SimConfig::lan(4, NODES));
    form(&mut cluster);
    let recorder = Recorder::new(cluster.world.network.clone(), cluster.trace.clone());
    let versions = Versions::new(recorder.clone());
    (0..NODES).for_each(|node| cluster.node(node).set_wall_skew(YEAR_MS / 365));
    pass(&mut cluster, SPREAD_WITHIN);
    let progress = recorder.clone();
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        versions.prepare(&client).await.unwrap();
        let collect = async {
            let wanted = [
                "attacks on locks",
                "retained versions",
                "erased versions",
                "expiries",
                "outdated expiries",
                "merges of versions",
            ];
            while progress.violations().is_empty()
                && wanted.iter().any(|it| progress.checks().get(it) < Some(&2))
            {
                tokio::time::sleep(SPREAD_WITHIN).await;
                versions.check_all(&client).await.unwrap();
            }
            progress.stop();
        };
        let work = |seed| versions.clone().work(client.clone(), true, seed);
        tokio::join!(work(1), work(2), collect);
    });
    assert_eq!(recorder.violations(), [""; 0]);
}
