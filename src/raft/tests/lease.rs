//! Tests of lease reads, and of the cases in which a lease must not be used.

use crate::format::message::{Envelope, Request};
use crate::group::barrier::LEASE;
use crate::group::election_state::VOTE_HOLD;
use crate::storage::log::LogStore;
use crate::tests::model::{Cluster, GROUP, eventually};
use crate::types::{log_id, vote};
use dfs_core::codec;
use dfs_core::error::{Code, Result};
use dfs_core::types::ReplicaId;
use openraft::raft::VoteRequest;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Returns a group of three that has just committed a write, with its leader and the two followers.
async fn with_fresh_lease(seed: u64) -> (Cluster, u64, [u64; 2]) {
    let cluster = Cluster::start(3, seed).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "old").await.unwrap();
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    (cluster, leader, [others[0], others[1]])
}

async fn read(cluster: &Cluster, id: u64) -> Result<()> {
    cluster.group(id).read_barrier().await
}

#[tokio::test(start_paused = true)]
async fn leader_with_a_valid_lease_reads_without_messages() {
    let (cluster, leader, others) = with_fresh_lease(1).await;
    others
        .into_iter()
        .for_each(|id| cluster.network.isolate(id));
    let before = cluster.network.calls.load(Relaxed);
    for _ in 0..100 {
        read(&cluster, leader).await.unwrap();
    }
    assert_eq!(cluster.network.calls.load(Relaxed), before);
    sleep(LEASE).await;
    let rejected = read(&cluster, leader).await.unwrap_err();
    assert_eq!(rejected.code, Code::Unavailable, "{rejected}");
    assert!(rejected.message.contains("no quorum"), "{rejected}");
}

#[tokio::test(start_paused = true)]
async fn few_of_many_reads_need_a_quorum_round() {
    let (cluster, leader, _) = with_fresh_lease(2).await;
    let before = cluster.network.calls.load(Relaxed);
    let mut measured = 0;
    for _ in 0..1_000 {
        let started = Instant::now();
        read(&cluster, leader).await.unwrap();
        measured += u32::from(started.elapsed() > Duration::ZERO);
        sleep(Duration::from_millis(1)).await;
    }
    assert!(
        (10..=60).contains(&measured),
        "{measured} of 1,000 reads needed a quorum round"
    );
    let calls = cluster.network.calls.load(Relaxed) - before;
    assert!(calls < 200, "{calls} messages");
}

#[tokio::test(start_paused = true)]
async fn machine_suspend_invalidates_the_lease() {
    let (cluster, leader, others) = with_fresh_lease(3).await;
    cluster.clock.suspend(Duration::from_secs(5));
    let measured = Instant::now();
    read(&cluster, leader).await.unwrap();
    assert_ne!(
        measured.elapsed(),
        Duration::ZERO,
        "a quorum round was needed"
    );
    let measured = Instant::now();
    read(&cluster, leader).await.unwrap();
    assert_eq!(measured.elapsed(), Duration::ZERO, "once is enough");
    others
        .into_iter()
        .for_each(|id| cluster.network.isolate(id));
    cluster.clock.suspend(Duration::from_secs(5));
    let rejected = read(&cluster, leader).await.unwrap_err();
    assert_eq!(rejected.code, Code::Unavailable, "{rejected}");
}

/// A follower that acknowledged the leader and then restarted must not vote for a candidate, even
/// one with a complete log that has long been out of contact with the leader.
#[test]
fn restarted_follower_does_not_break_the_leaders_lease() {
    for seed in 1..=10 {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(restarted(seed));
    }
}

async fn restarted(seed: u64) {
    let (mut cluster, leader, [follower, candidate]) = with_fresh_lease(seed).await;
    cluster.network.isolate(candidate);
    sleep(Duration::from_millis(1_000 + seed * 7)).await;
    // Let the lease expire, so that the next read renews it.
    sleep(LEASE).await;
    read(&cluster, leader).await.unwrap();
    cluster.stop(follower).await;
    cluster.network.reconnect_all();
    cluster.network.isolate(leader);
    cluster.run(follower).await;
    // Force the election. The election timeout is much longer than the lease, so it would almost
    // always come too late.
    let candidacy = cluster.group(candidate).raft.trigger();
    candidacy.elect(false).await.unwrap();
    let led = |id: u64| cluster.group(id).is_leader();
    let mut written = false;
    for _ in 0..2_000 {
        if !written && let Some(new) = [follower, candidate].into_iter().find(|id| led(*id)) {
            written = cluster.propose(new, "new").await.is_ok();
        }
        if let Ok(Ok(())) = timeout(Duration::from_millis(1), read(&cluster, leader)).await {
            assert!(!written, "seed {seed}: stale read");
        }
        sleep(Duration::from_millis(1)).await;
    }
    assert!(written, "seed {seed}: no new leader");
}

#[tokio::test(start_paused = true)]
async fn leader_serves_no_stale_reads_during_a_leadership_transfer() {
    for seed in 1..=20 {
        let (cluster, leader, [target, _]) = with_fresh_lease(seed).await;
        let transfer = cluster.group(leader).transfer_leader(ReplicaId(target));
        transfer.await.unwrap();
        let mut written = false;
        for _ in 0..200 {
            if !written && cluster.group(target).is_leader() {
                written = cluster.propose(target, "new").await.is_ok();
            }
            if let Ok(Ok(())) = timeout(Duration::from_millis(1), read(&cluster, leader)).await {
                assert!(!written, "seed {seed}: stale read");
            }
            sleep(Duration::from_millis(1)).await;
        }
        eventually("the transfer target leads", || {
            cluster.group(target).is_leader()
        })
        .await;
    }
}

/// The request names the leader itself as the candidate, which no follower rejects merely because it
/// has a leader. So only the hold stands between it and a vote.
#[tokio::test(start_paused = true)]
async fn follower_at_any_distance_withholds_its_vote_while_a_lease_may_be_valid() {
    for round_trip_ms in [2, 200] {
        let (cluster, leader, [follower, other]) = with_fresh_lease(4).await;
        cluster.network.set_distance(follower, round_trip_ms);
        sleep(Duration::from_secs(1)).await;
        cluster.network.isolate(other);
        let group = cluster.group(follower);
        while group.since_leader_contact() > Duration::from_millis(1) {
            sleep(Duration::from_millis(1)).await;
        }
        cluster.network.isolate(leader);
        let term = group.term();
        let last = cluster.replicas[&leader].log.state(GROUP).last.map(log_id);
        let request = || {
            let request = VoteRequest::new(vote(term + 1, leader, false), last);
            let envelope = Envelope {
                group: GROUP,
                from: ReplicaId(leader),
                to: ReplicaId(follower),
                request: Request::Vote(request.into()),
                round_trip_ms: 0,
            };
            group.receive(codec::encode(&envelope).into())
        };
        sleep(LEASE).await;
        request().await.unwrap_err();
        assert_eq!(group.term(), term);
        sleep(VOTE_HOLD).await;
        request().await.unwrap();
        eventually("the vote is granted", || group.term() == term + 1).await;
    }
}
