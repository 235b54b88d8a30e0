//! Tests of read barriers on followers.

use crate::tests::model::Cluster;
use crate::tests::quiesce::run_coalesced_heartbeats;
use dfs_core::error::{Code, Result};
use futures::future::join_all;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Returns a group of three with one write, its leader and a follower.
async fn group(seed: u64) -> (Cluster, u64, u64) {
    let cluster = Cluster::start(3, seed).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "first").await.unwrap();
    cluster.wait_converged(&[1, 2, 3], 1).await;
    (cluster, leader, leader % 3 + 1)
}

async fn read(cluster: &Cluster, id: u64, staleness_ms: u64) -> Result<usize> {
    let group = cluster.group(id);
    group.follower_read_barrier(ms(staleness_ms)).await?;
    Ok(cluster.commands(id).len())
}

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A busy leader reports its commit index only every 75 ms, and the reads must not wait for that.
#[tokio::test(start_paused = true)]
async fn every_replica_sees_each_acknowledged_write_without_delay() {
    let (cluster, leader, follower) = group(1).await;
    let started = Instant::now();
    for count in 2..=100 {
        cluster.propose(leader, "more").await.unwrap();
        assert_eq!(read(&cluster, follower, 0).await.unwrap(), count);
    }
    assert!(started.elapsed() < ms(2_500), "{:?}", started.elapsed());
    assert_eq!(read(&cluster, leader, 0).await.unwrap(), 100);
}

#[tokio::test(start_paused = true)]
async fn concurrent_readers_share_requests() {
    let (cluster, _, follower) = group(2).await;
    let before = cluster.network.calls.load(Relaxed);
    for result in join_all((0..500).map(|_| read(&cluster, follower, 0))).await {
        result.unwrap();
    }
    let calls = cluster.network.calls.load(Relaxed) - before;
    assert!(calls < 20, "{calls} messages");
}

#[tokio::test(start_paused = true)]
async fn reader_does_not_share_a_request_that_started_before_it() {
    let (cluster, leader, follower) = group(3).await;
    cluster.network.set_distance(follower, 100);
    sleep(ms(2_000)).await;
    let late = async {
        // By now the leader has responded to the first reader.
        sleep(ms(70)).await;
        cluster.propose(leader, "second").await.unwrap();
        read(&cluster, follower, 0).await
    };
    let (early, late) = tokio::join!(read(&cluster, follower, 0), late);
    early.unwrap();
    assert_eq!(late.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn follower_that_cannot_apply_declines() {
    let (cluster, leader, follower) = group(4).await;
    cluster.replicas[&follower].state.hold(true);
    cluster.propose(leader, "second").await.unwrap();
    for staleness_ms in [0, 60_000] {
        let declined = read(&cluster, follower, staleness_ms).await.unwrap_err();
        assert_eq!(declined.code, Code::Redirect, "{declined}");
    }
    cluster.replicas[&follower].state.hold(false);
    assert_eq!(read(&cluster, follower, 0).await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn isolated_follower_serves_bounded_reads_for_four_fifths_of_the_bound() {
    let (cluster, leader, follower) = group(5).await;
    // The response takes 200 ms, which count towards the age.
    cluster.network.set_distance(follower, 200);
    sleep(ms(2_000)).await;
    let requested = Instant::now();
    read(&cluster, follower, 10_000).await.unwrap();
    cluster.network.isolate(follower);
    cluster.propose(leader, "second").await.unwrap();
    read(&cluster, follower, 0).await.unwrap_err();
    sleep(ms(7_990) - requested.elapsed()).await;
    assert_eq!(read(&cluster, follower, 10_000).await.unwrap(), 1);
    sleep(ms(20)).await;
    let declined = read(&cluster, follower, 10_000).await.unwrap_err();
    assert_eq!(declined.code, Code::Redirect, "{declined}");
}

#[tokio::test(start_paused = true)]
async fn time_in_suspend_counts_towards_the_bound() {
    let (cluster, _, follower) = group(6).await;
    read(&cluster, follower, 10_000).await.unwrap();
    assert!(cluster.group(follower).is_fresh_within(ms(10_000)));
    cluster.clock.suspend(ms(9_000));
    assert!(!cluster.group(follower).is_fresh_within(ms(10_000)));
}

#[tokio::test(start_paused = true)]
async fn follower_of_a_quiesced_group_reads_without_an_election() {
    let (cluster, leader, follower) = group(7).await;
    let term = cluster.group(leader).status().term;
    for _ in 0..2 {
        run_coalesced_heartbeats(&cluster, ms(6_000), &[]).await;
        assert!(cluster.group(leader).quiesced_followers().is_some());
        let started = Instant::now();
        assert_eq!(read(&cluster, follower, 0).await.unwrap(), 1);
        assert!(started.elapsed() < ms(100), "{:?}", started.elapsed());
    }
    assert_eq!(cluster.group(follower).status().term, term);
}
