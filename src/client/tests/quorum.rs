//! Tests against an in-memory cluster in which nodes report that they have no quorum.

use crate::api::options::OpIds;
use crate::testing::TestCluster;
use crate::tests::path;
use dfs_core::error::Error;
use dfs_core::types::{GroupId, NodeId, ReadLevel};
use dfs_proto::LostQuorum;
use std::time::Duration;
use tokio::time::Instant;

/// Makes node 3 report that it has not heard from nodes 1 and 2.
fn cut_off_node_3(cluster: &TestCluster) {
    let lost = LostQuorum {
        down: vec![NodeId(1), NodeId(2)],
        survivors: vec![NodeId(3)],
    };
    cluster.faults(|faults| drop(faults.lost_quorums.insert(NodeId(3), lost)));
    cluster.state().node(3).leader_hint = None;
}

pub(super) fn lose_majority(cluster: &TestCluster) {
    cluster.freeze(1);
    cluster.freeze(2);
    cluster.elect(None);
    cut_off_node_3(cluster);
}

fn assert_no_quorum(error: &Error, started: Instant) {
    assert_eq!(
        error.group_without_quorum(),
        Some(GroupId::FIRST),
        "{error}"
    );
    let expected = "no quorum: nodes 1 and 2 are down";
    assert!(error.message.contains(expected), "{error}");
    let took = started.elapsed();
    assert!(took < Duration::from_secs(2), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_new_client_fails_within_two_seconds_and_reads_stale_without_waiting() {
    let cluster = TestCluster::new(3);
    lose_majority(&cluster);
    let started = Instant::now();
    let client = cluster.client_at(&[3], None).await;
    client
        .fs()
        .stat(path("/d"), ReadLevel::Stale)
        .await
        .unwrap();
    assert!(started.elapsed() < Duration::from_millis(100));
    let made = client
        .fs()
        .mkdir(path("/d/a"), 0o755, false, &OpIds::Automatic);
    let error = made.await.unwrap_err();
    assert!(!error.may_have_happened);
    assert_no_quorum(&error, started);
    let read = client.fs().stat(path("/d"), ReadLevel::Linearizable).await;
    assert_no_quorum(&read.unwrap_err(), started);
}

#[tokio::test(start_paused = true)]
async fn a_change_that_was_sent_to_a_lost_leader_has_an_unknown_outcome() {
    let cluster = TestCluster::new(3);
    let client = cluster.client(None).await;
    lose_majority(&cluster);
    let started = Instant::now();
    let made = client
        .fs()
        .mkdir(path("/d/a"), 0o755, false, &OpIds::Automatic);
    let error = made.await.unwrap_err();
    assert!(error.may_have_happened);
    assert_no_quorum(&error, started);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reaches_the_majority_waits_for_its_election() {
    let cluster = TestCluster::new(3);
    cluster.elect(None);
    cut_off_node_3(&cluster);
    let client = cluster.client_at(&[3], None).await;
    let election = async {
        tokio::time::sleep(Duration::from_secs(8)).await;
        cluster.elect(Some(2));
        cut_off_node_3(&cluster);
    };
    let made = client
        .fs()
        .mkdir(path("/d/a"), 0o755, false, &OpIds::Automatic);
    tokio::join!(made, election).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_may_wait_for_a_quorum_until_its_timeout() {
    let cluster = TestCluster::new(3);
    cluster.state().waits_for_quorum = true;
    lose_majority(&cluster);
    let client = cluster.client_at(&[3], None).await;
    let started = Instant::now();
    let read = client.fs().stat(path("/d"), ReadLevel::Linearizable).await;
    assert!(read.is_err() && started.elapsed() > Duration::from_secs(8));
    let recovery = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        cluster.faults(|faults| faults.lost_quorums.clear());
        cluster.resume(2);
        cluster.elect(Some(2));
    };
    let made = client
        .fs()
        .mkdir(path("/d/a"), 0o755, false, &OpIds::Automatic);
    tokio::join!(made, recovery).0.unwrap();
}
