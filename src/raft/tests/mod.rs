//! Tests of complete groups in one process. Time is paused, so many simulated seconds take
//! milliseconds.

pub(crate) mod chaos;
pub(crate) mod distance;
pub(crate) mod failover;
mod follower_read;
pub(crate) mod lease;
pub(crate) mod members;
pub(crate) mod model;
pub(crate) mod quiesce;
pub(crate) mod snapshot;
mod thrifty;

use crate::group::barrier;
use crate::group::replica::RaftGroup;
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::types::{LogIndex, ReplicaId};
use futures::future::join_all;
use model::{Cluster, GROUP, eventually, node};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const LONG: Duration = Duration::from_secs(10);

#[tokio::test(start_paused = true)]
async fn one_replica_elects_itself_and_applies() {
    let cluster = Cluster::start(1, 1).await;
    let group = cluster.group(1);
    group.wait_leader(LONG).await.unwrap();
    assert_eq!(cluster.propose(1, "a").await.unwrap(), 1);
    assert_eq!(cluster.propose(1, "b").await.unwrap(), 2);
    group.read_barrier().await.unwrap();
    let status = group.status();
    assert_eq!(status.leader, Some(ReplicaId(1)));
    assert_eq!(status.voters, [(ReplicaId(1), node(1))]);
    // The bootstrap state, the leader's no-op entry and two commands.
    assert_eq!(
        (status.applied, status.last, group.log_entries()),
        (4, 4, 3)
    );
}

#[tokio::test(start_paused = true)]
async fn three_replicas_elect_a_leader_and_hold_the_same_state() {
    let cluster = Cluster::start(3, 2).await;
    let leader = cluster.leader().await;
    let texts: Vec<String> = (0..200).map(|n| format!("command {n:03}")).collect();
    let proposals = texts.iter().map(|text| cluster.propose(leader, text));
    let mut replies: Vec<usize> = join_all(proposals)
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    replies.sort_unstable();
    assert_eq!(replies, (1..=200).collect::<Vec<_>>());
    let expected = cluster.commands(leader);
    let mut sorted = expected.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, texts, "each once, in some order");
    eventually("equal states", || {
        (1..=3).all(|id| cluster.commands(id) == expected)
    })
    .await;
    assert!(
        cluster.replicas[&leader]
            .state
            .batch_max
            .load(Ordering::Relaxed)
            > 10
    );
}

#[tokio::test(start_paused = true)]
async fn stopped_leader_is_replaced_and_catches_up_after_a_restart() {
    let mut cluster = Cluster::start(3, 3).await;
    let first = cluster.leader().await;
    cluster.propose(first, "before").await.unwrap();
    cluster.stop(first).await;
    let stopped = Instant::now();
    let second = cluster.leader().await;
    assert!(
        stopped.elapsed() < Duration::from_secs(3),
        "{:?}",
        stopped.elapsed()
    );
    cluster.propose(second, "after").await.unwrap();
    cluster.run(first).await;
    eventually("the stopped one catches up", || {
        cluster.commands(first) == ["before", "after"]
    })
    .await;
}

/// The third replica is partitioned, so nothing commits without the blocked one.
#[tokio::test(start_paused = true)]
async fn replica_blocked_by_corruption_keeps_accepting_entries() {
    let cluster = Cluster::start(3, 7).await;
    let leader = cluster.leader().await;
    let (held, away) = match leader {
        1 => (2, 3),
        2 => (1, 3),
        _ => (1, 2),
    };
    cluster.replicas[&held].state.hold(true);
    let corrupt = &cluster.replicas[&held].state.corrupt;
    corrupt.store(true, Ordering::Relaxed);
    cluster.network.isolate(away);
    // Commit, one by one, more entries than openraft's default state machine queue holds.
    for _ in 0..1_500 {
        cluster.propose(leader, "x").await.unwrap();
    }
    cluster.replicas[&held].state.hold(false);
    cluster.wait_converged(&[leader, held], 1_500).await;
}

/// Without backpressure its log would keep growing, and it would be far behind if elected.
#[tokio::test(start_paused = true)]
async fn slow_replica_rejects_entries_but_still_receives_heartbeats() {
    let cluster = Cluster::start(3, 12).await;
    let leader = cluster.leader().await;
    let slow = leader % 3 + 1;
    let term = cluster.group(leader).term();
    cluster.replicas[&slow].state.hold(true);
    for _ in 0..1_500 {
        cluster.propose(leader, "x").await.unwrap();
    }
    sleep(LONG).await;
    let status = cluster.group(slow).status();
    assert!((1_000..1_200).contains(&status.last), "{status:?}");
    assert!(cluster.group(slow).since_leader_contact() < Duration::from_secs(1));
    assert_eq!(cluster.group(leader).term(), term, "no election took place");
    cluster.replicas[&slow].state.hold(false);
    cluster.wait_converged(&[1, 2, 3], 1_500).await;
}

#[tokio::test(start_paused = true)]
async fn log_is_purged_even_if_registering_each_flush_times_out() {
    let cluster = Cluster::start(1, 13).await;
    let group = cluster.group(1);
    let state = &cluster.replicas[&1].state;
    group.wait_leader(LONG).await.unwrap();
    cluster.propose(1, "a").await.unwrap();
    // The log has the leader's no-op entry and these three commands.
    for (text, left) in [("b", 3), ("c", 2)] {
        state.hold(true);
        let applied = timeout(Duration::from_millis(50), cluster.propose(1, text)).await;
        assert!(applied.is_err());
        state.flush();
        let late = group.compact(LogIndex(u64::MAX)).await.unwrap_err();
        assert_eq!(late.code, Code::Unavailable, "{late}");
        eventually("the log is purged up to the registered flush", || {
            group.log_entries() == left
        })
        .await;
        state.hold(false);
        // Let openraft register the flush.
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn restart_applies_committed_entries_before_it_returns() {
    let mut cluster = Cluster::start(3, 4).await;
    let leader = cluster.leader().await;
    let texts: Vec<String> = (0..150).map(|n| n.to_string()).collect();
    let written = join_all(texts.iter().map(|text| cluster.propose(leader, text))).await;
    assert!(written.iter().all(Result::is_ok));
    let before = cluster.commands(leader);
    let term = cluster.group(leader).status().term;
    (1..=3).for_each(|id| cluster.network.isolate(id));
    cluster.stop(leader).await;
    assert!(
        cluster.commands(leader).is_empty(),
        "only the bootstrap state was flushed"
    );
    cluster.run(leader).await;
    // All peers are unreachable, so this state comes from the log and its commit position, which is
    // saved before an entry is acknowledged.
    assert_eq!(cluster.commands(leader), before);
    assert!(
        !cluster.group(leader).is_leader(),
        "no leadership without an election"
    );
    cluster.network.reconnect_all();
    let next = cluster.leader().await;
    assert!(cluster.group(next).status().term > term);
    cluster.group(next).read_barrier().await.unwrap();
    assert_eq!(cluster.commands(next), before);
}

#[tokio::test(start_paused = true)]
async fn restart_without_a_commit_position_applies_after_the_election() {
    let mut cluster = Cluster::start(1, 5).await;
    cluster.group(1).wait_leader(LONG).await.unwrap();
    cluster.propose(1, "a").await.unwrap();
    cluster.stop(1).await;
    cluster.replicas[&1].log.reset_committed();
    cluster.run(1).await;
    assert!(cluster.commands(1).is_empty());
    let rejected = cluster.group(1).read_barrier().await.unwrap_err();
    assert_eq!(
        rejected.code,
        Code::Redirect,
        "a stale state is never read: {rejected}"
    );
    cluster.group(1).wait_leader(LONG).await.unwrap();
    cluster.group(1).read_barrier().await.unwrap();
    assert_eq!(cluster.commands(1), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn follower_recovers_an_entry_that_it_applied_but_did_not_sync() {
    let mut cluster = Cluster::start(3, 6).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "synced").await.unwrap();
    let follower = if leader == 1 { 2 } else { 1 };
    eventually("the follower has it", || {
        cluster.commands(follower) == ["synced"]
    })
    .await;
    cluster.replicas[&follower].log.hold_syncs(true);
    cluster.propose(leader, "unsynced").await.unwrap();
    eventually("applied unsynced", || cluster.commands(follower).len() == 2).await;
    cluster.stop(follower).await;
    cluster.run(follower).await;
    eventually("sent again", || {
        cluster.commands(follower) == ["synced", "unsynced"]
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_redirects_and_names_the_leader() {
    let cluster = Cluster::start(3, 7).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "known to all").await.unwrap();
    let follower = if leader == 1 { 2 } else { 1 };
    eventually("it knows its leader", || {
        cluster.group(follower).status().leader.is_some()
    })
    .await;
    let rejected = cluster.propose(follower, "b").await.unwrap_err();
    assert_eq!(
        (rejected.code, rejected.may_have_happened),
        (Code::Redirect, false)
    );
    assert!(
        rejected
            .message
            .contains(&format!("replica {leader} on node {}", node(leader)))
    );
    let rejected = cluster.group(follower).read_barrier().await.unwrap_err();
    assert_eq!(rejected.code, Code::Redirect);
}

#[tokio::test(start_paused = true)]
async fn reads_and_writes_fail_fast_without_a_quorum() {
    let cluster = Cluster::start(3, 8).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "a").await.unwrap();
    (1..=3)
        .filter(|id| *id != leader)
        .for_each(|id| cluster.network.isolate(id));
    sleep(barrier::LEASE).await;
    let started = Instant::now();
    let rejected = cluster.group(leader).read_barrier().await.unwrap_err();
    assert_eq!(rejected.code, Code::Unavailable, "{rejected}");
    assert!(
        started.elapsed() < Duration::from_secs(1),
        "{:?}",
        started.elapsed()
    );
    let rejected = cluster.propose(leader, "b").await.unwrap_err();
    assert_eq!(
        (rejected.code, rejected.may_have_happened),
        (Code::Unavailable, false),
        "{rejected}"
    );
}

#[tokio::test(start_paused = true)]
async fn proposal_on_a_partitioned_leader_fails_within_two_seconds() {
    let cluster = Cluster::start(3, 10).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "a").await.unwrap();
    cluster.network.isolate(leader);
    let started = Instant::now();
    let rejected = cluster.propose(leader, "b").await.unwrap_err();
    assert_eq!(
        (rejected.code, rejected.may_have_happened),
        (Code::Unavailable, true),
        "{rejected}"
    );
    assert!(
        started.elapsed() < Duration::from_secs(2),
        "{:?}",
        started.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn a_proposal_that_lost_its_leader_may_have_happened() {
    let cluster = Cluster::start(3, 9).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "a").await.unwrap();
    // The leader accepts the proposal, because it does not know yet that it lost its quorum.
    cluster.network.isolate(leader);
    let group = cluster.group(leader).clone();
    let lost = timeout(LONG * 10, group.propose(Bytes::from_static(b"lost")));
    let recover = async {
        let next = cluster.leader().await;
        cluster.propose(next, "instead").await.unwrap();
        cluster.network.reconnect_all();
    };
    let (rejected, ()) = tokio::join!(lost, recover);
    let rejected = rejected.unwrap().map(|_| ()).unwrap_err();
    assert_eq!(
        (rejected.code, rejected.may_have_happened),
        (Code::Unavailable, true),
        "{rejected}"
    );
}

#[tokio::test(start_paused = true)]
async fn log_is_purged_up_to_the_flush_and_a_restart_resumes_there() {
    let mut cluster = Cluster::start(1, 10).await;
    cluster.group(1).wait_leader(LONG).await.unwrap();
    for n in 0..20 {
        cluster.propose(1, &format!("{n}")).await.unwrap();
    }
    let group = cluster.group(1).clone();
    group.compact(LogIndex(u64::MAX)).await.unwrap();
    assert_eq!(group.log_entries(), 21, "nothing is flushed yet");
    cluster.replicas[&1].state.flush();
    cluster.propose(1, "after the flush").await.unwrap();
    group.compact(LogIndex(u64::MAX)).await.unwrap();
    eventually("the log is purged", || group.log_entries() == 1).await;
    group.compact(LogIndex(u64::MAX)).await.unwrap();
    cluster.stop(1).await;
    cluster.run(1).await;
    assert_eq!(
        cluster.commands(1).len(),
        21,
        "the commit position was saved"
    );
    cluster.group(1).wait_leader(LONG).await.unwrap();
    assert_eq!(cluster.propose(1, "on it goes").await.unwrap(), 22);
}

#[tokio::test(start_paused = true)]
async fn each_replica_of_three_compacts_and_restarts() {
    let mut cluster = Cluster::start(3, 11).await;
    let leader = cluster.leader().await;
    for n in 0..50 {
        cluster.propose(leader, &format!("{n}")).await.unwrap();
    }
    eventually("equal states", || {
        (1..=3).all(|id| cluster.commands(id).len() == 50)
    })
    .await;
    for id in 1..=3 {
        cluster.replicas[&id].state.flush();
        cluster.group(id).compact(LogIndex(u64::MAX)).await.unwrap();
        eventually("the log is purged", || cluster.group(id).log_entries() == 0).await;
    }
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    for id in 1..=3 {
        cluster.run(id).await;
    }
    let leader = cluster.leader().await;
    assert_eq!(cluster.propose(leader, "next").await.unwrap(), 51);
    eventually("equal states", || {
        (1..=3).all(|id| cluster.commands(id).len() == 51)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred_to_the_chosen_voter() {
    let cluster = Cluster::start(3, 12).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "a").await.unwrap();
    let target = if leader == 1 { 2 } else { 1 };
    let transfer_started = Instant::now();
    cluster
        .group(leader)
        .transfer_leader(ReplicaId(target))
        .await
        .unwrap();
    cluster.group(target).wait_leader(LONG).await.unwrap();
    assert!(
        transfer_started.elapsed() < Duration::from_millis(100),
        "{:?}",
        transfer_started.elapsed()
    );
    assert_eq!(cluster.propose(target, "b").await.unwrap(), 2);
    let unknown = cluster
        .group(target)
        .transfer_leader(ReplicaId(9))
        .await
        .unwrap_err();
    assert_eq!(unknown.code, Code::NotFound);
}

#[tokio::test(start_paused = true)]
async fn a_failed_sync_stops_the_replica() {
    let cluster = Cluster::start(1, 13).await;
    cluster.group(1).wait_leader(LONG).await.unwrap();
    cluster.replicas[&1].log.fail_syncs();
    let rejected = cluster.propose(1, "a").await.unwrap_err();
    assert_eq!(
        (rejected.code, rejected.may_have_happened),
        (Code::Unavailable, true),
        "{rejected}"
    );
    let rejected = cluster.group(1).read_barrier().await.unwrap_err();
    assert!(rejected.message.contains("the disk is gone"), "{rejected}");
    assert!(cluster.commands(1).is_empty());
}

#[tokio::test(start_paused = true)]
async fn concurrent_readers_share_a_read_index_round() {
    let cluster = Cluster::start(3, 14).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "a").await.unwrap();
    let before = cluster.network.calls.load(Ordering::Relaxed);
    let group = cluster.group(leader);
    let passed = join_all((0..1_000).map(|_| group.read_barrier())).await;
    assert!(passed.iter().all(Result::is_ok));
    let calls = cluster.network.calls.load(Ordering::Relaxed) - before;
    assert!(calls < 20, "{calls} messages for 1000 readers");
}

#[tokio::test(start_paused = true)]
async fn misaddressed_and_malformed_messages_are_rejected() {
    let cluster = Cluster::start(1, 15).await;
    let other = crate::format::message::Envelope {
        group: GROUP,
        from: ReplicaId(2),
        to: ReplicaId(7),
        request: crate::format::message::Request::Vote(
            openraft::raft::VoteRequest::new(crate::types::vote(9, 2, false), None).into(),
        ),
        round_trip_ms: 0,
    };
    let rejected = cluster
        .group(1)
        .receive(dfs_core::codec::encode(&other).into())
        .await;
    assert_eq!(rejected.unwrap_err().code, Code::NotFound);
    let rejected = cluster
        .group(1)
        .receive(Bytes::from_static(b"\x01nonsense"))
        .await;
    assert_eq!(rejected.unwrap_err().code, Code::Corrupt);
}

/// Returns the leader, term and elapsed time of each round of a run.
async fn trace(seed: u64) -> Vec<(u64, u64, Duration)> {
    let run_started = Instant::now();
    let mut cluster = Cluster::start(3, seed).await;
    let mut seen = Vec::new();
    for round in 0..4 {
        let leader = cluster.leader().await;
        let term = cluster.group(leader).status().term;
        seen.push((leader, term, run_started.elapsed()));
        cluster.propose(leader, &format!("{round}")).await.unwrap();
        cluster.stop(leader).await;
        let next = cluster.leader().await;
        cluster.propose(next, "x").await.unwrap();
        cluster.run(leader).await;
    }
    seen
}

#[test]
fn same_seed_reproduces_the_run() {
    let run = |seed| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(trace(seed))
    };
    let runs: Vec<_> = (0..3).map(run).collect();
    for (seed, first) in (0..3).zip(&runs) {
        assert_eq!(&run(seed), first, "seed {seed}");
    }
    assert!(
        runs[0] != runs[1] || runs[1] != runs[2],
        "seeds make a difference"
    );
}

/// Stopping a replica also stops its tasks.
#[tokio::test(start_paused = true)]
async fn stopped_replica_returns_unavailable() {
    let mut cluster = Cluster::start(1, 17).await;
    let group: Arc<RaftGroup> = cluster.group(1).clone();
    group.wait_leader(LONG).await.unwrap();
    cluster.stop(1).await;
    assert_eq!(
        group.read_barrier().await.unwrap_err().code,
        Code::Unavailable
    );
    let rejected = group.propose(Bytes::from_static(b"a")).await.map(|_| ());
    assert_eq!(rejected.unwrap_err().code, Code::Unavailable);
}
