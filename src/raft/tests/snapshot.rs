//! Tests of snapshot transfer, with paused time.

use crate::format::message::{Envelope, Request, Response, SnapshotHeader};
use crate::format::stored::StoredVote;
use crate::group::compaction::CATCH_UP_TIME;
use crate::storage::state_machine::SnapshotHandle;
use crate::tests::model::{Cluster, GROUP, Journal, node};
use crate::traits::{ReceivedRaftSnapshot, StateMachine};
use crate::types::{self, Vote};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::Code;
use dfs_core::types::{LogIndex, ReplicaId};
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::sleep;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Sends concurrent writes to the current leader. Returns how many were acknowledged.
async fn write(cluster: &Cluster, count: usize) -> usize {
    let mut written = 0;
    let mut number = 0;
    while written < count {
        let leader = cluster.leader().await;
        let texts: Vec<String> = (0..100).map(|n| format!("{number}.{n}")).collect();
        number += 1;
        let done = join_all(texts.iter().map(|text| cluster.propose(leader, text))).await;
        written += done.iter().filter(|outcome| outcome.is_ok()).count();
    }
    written
}

/// Flushes and compacts every replica in a loop.
async fn compact_all(cluster: &Cluster, ids: &[u64]) {
    loop {
        for id in ids {
            cluster.compact(*id).await;
        }
        sleep(ms(20)).await;
    }
}

/// Returns three replicas whose logs are purged far past the bootstrap position.
async fn compacted(seed: u64) -> Cluster {
    let cluster = Cluster::start(3, seed).await;
    write(&cluster, 200).await;
    cluster.wait_converged(&[1, 2, 3], 200).await;
    for id in 1..=3 {
        cluster.compact_fully(id).await;
    }
    cluster
}

#[tokio::test(start_paused = true)]
async fn an_empty_replica_waits_and_never_campaigns() {
    let mut cluster = Cluster::start(1, 101).await;
    cluster.add_empty(2).await;
    cluster.leader().await;
    sleep(Duration::from_secs(20)).await;
    let status = cluster.group(2).status();
    assert_eq!((status.term, status.leader, status.last), (0, None, 0));
    assert!(status.voters.is_empty() && status.learners.is_empty());
    assert_eq!(cluster.network.calls.load(Relaxed), 0);
    assert_eq!(cluster.group(2).members().at.index, LogIndex(0));
}

#[tokio::test(start_paused = true)]
async fn empty_replica_gets_a_snapshot_even_if_the_log_is_complete() {
    let mut cluster = Cluster::start(1, 102).await;
    cluster.leader().await;
    cluster.propose(1, "a").await.unwrap();
    cluster.add_empty(2).await;
    cluster.add_learner_and_catch_up(2).await;
    cluster.wait_converged(&[1, 2], 1).await;
    assert_eq!(cluster.network.snapshots.load(Relaxed), 1);
    let status = cluster.group(1).status();
    assert_eq!(status.learners, [(ReplicaId(2), node(2))]);
}

#[tokio::test(start_paused = true)]
async fn new_replica_gets_no_large_entries_before_or_after_a_snapshot_that_has_them() {
    let mut cluster = Cluster::start(1, 104).await;
    cluster.leader().await;
    let large = "a".repeat(100_000);
    for _ in 0..40 {
        cluster.propose(1, &large).await.unwrap();
    }
    cluster.add_empty(2).await;
    cluster.add_learner_and_catch_up(2).await;
    cluster.wait_converged(&[1, 2], 40).await;
    let sent = cluster.network.bytes.load(Relaxed);
    assert!(sent < large.len() as u64, "{sent} bytes");
}

#[tokio::test(start_paused = true)]
async fn learner_catches_up_with_one_snapshot_during_ten_thousand_writes() {
    let mut cluster = compacted(103).await;
    cluster.add_empty(4).await;
    cluster.network.snapshot_ms.store(200, Relaxed);
    let term = cluster.group(1).status().term;
    let work = async { tokio::join!(write(&cluster, 10_000), cluster.add_learner_and_catch_up(4)) };
    tokio::select! {
        _ = work => {}
        () = compact_all(&cluster, &[1, 2, 3]) => unreachable!(),
    }
    cluster.wait_converged(&[1, 2, 3, 4], 10_200).await;
    assert_eq!(
        cluster.network.snapshots.load(Relaxed),
        1,
        "only one snapshot is sent"
    );
    assert_eq!(cluster.replicas[&4].state.installed.load(Relaxed), 1);
    assert_eq!(cluster.group(1).status().term, term);
    // The learner's log starts after the snapshot and continues from there.
    cluster.compact(4).await;
    let log = cluster.replicas[&4].log.entries();
    assert!(log < 10_000, "{log}");
    assert!(cluster.group(4).status().last > 10_200);
}

#[tokio::test(start_paused = true)]
async fn learner_catches_up_despite_a_leader_change_during_the_snapshot() {
    for seed in 0..10 {
        let mut cluster = compacted(110 + seed).await;
        cluster.add_empty(4).await;
        cluster.network.snapshot_ms.store(400, Relaxed);
        let first = cluster.leader().await;
        let group = cluster.group(first).clone();
        group.add_learner(ReplicaId(4), node(4)).await.unwrap();
        let writes = write(&cluster, 300);
        let change = async {
            sleep(ms(100 + 35 * seed)).await;
            group.step_down(Duration::from_secs(5)).await.unwrap();
        };
        tokio::join!(writes, change);
        cluster.add_learner_and_catch_up(4).await;
        cluster.wait_converged(&[1, 2, 3, 4], 500).await;
        let snapshots = cluster.network.snapshots.load(Relaxed);
        assert!((1..=3).contains(&snapshots), "{snapshots} snapshots");
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_not_resent_after_a_lost_response() {
    let mut cluster = compacted(120).await;
    cluster.add_empty(4).await;
    cluster.network.drop_snapshot_responses.store(1, Relaxed);
    cluster.add_learner_and_catch_up(4).await;
    cluster.wait_converged(&[1, 2, 3, 4], 200).await;
    assert_eq!(cluster.network.snapshots.load(Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn no_snapshot_is_built_for_an_unresponsive_replica() {
    let cluster = compacted(121).await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    group.add_learner(ReplicaId(4), node(4)).await.unwrap();
    sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.replicas[&leader].state.built.load(Relaxed), 0);
    group.remove_learner(ReplicaId(4)).await.unwrap();
    let unknown = group.remove_learner(ReplicaId(4)).await.unwrap_err();
    assert_eq!(unknown.code, Code::NotFound);
}

#[tokio::test(start_paused = true)]
async fn replica_restarts_from_its_installed_snapshot() {
    let mut cluster = compacted(122).await;
    cluster.add_empty(4).await;
    cluster.add_learner_and_catch_up(4).await;
    cluster.wait_converged(&[1, 2, 3, 4], 200).await;
    cluster.stop(4).await;
    write(&cluster, 100).await;
    cluster.run(4).await;
    cluster.wait_converged(&[1, 2, 3, 4], 300).await;
    assert_eq!(
        cluster.network.snapshots.load(Relaxed),
        1,
        "it catches up from the log"
    );
}

#[tokio::test(start_paused = true)]
async fn power_loss_between_snapshot_install_and_log_purge_is_recovered() {
    let mut cluster = compacted(123).await;
    // Partition a follower that has its own entries until it needs a snapshot.
    let leader = cluster.leader().await;
    let late = if leader == 3 { 2 } else { 3 };
    cluster.network.isolate(late);
    let old = cluster.replicas[&late].log.after_power_cut();
    write(&cluster, 100).await;
    cluster.compact(leader).await;
    cluster.clock.advance(CATCH_UP_TIME + ms(1));
    cluster.compact_fully(leader).await;
    cluster.network.reconnect_all();
    cluster.wait_converged(&[1, 2, 3], 300).await;
    assert_eq!(cluster.replicas[&late].state.installed.load(Relaxed), 1);
    cluster.stop(late).await;
    let replica = cluster.replicas.get_mut(&late).unwrap();
    assert_eq!(old.entries(), 0);
    replica.log = old;
    cluster.run(late).await;
    write(&cluster, 10).await;
    cluster.wait_converged(&[1, 2, 3], 310).await;
}

#[tokio::test(start_paused = true)]
async fn log_is_retained_for_a_lagging_member_for_ten_minutes() {
    let cluster = compacted(124).await;
    let leader = cluster.leader().await;
    let late = if leader == 3 { 2 } else { 3 };
    cluster.network.isolate(late);
    write(&cluster, 100).await;
    cluster.compact(leader).await;
    sleep(ms(500)).await;
    assert!(cluster.group(leader).log_entries() >= 100, "kept");
    cluster.clock.advance(CATCH_UP_TIME / 2);
    cluster.compact(leader).await;
    cluster.network.reconnect_all();
    cluster.wait_converged(&[1, 2, 3], 300).await;
    assert_eq!(
        cluster.network.snapshots.load(Relaxed),
        0,
        "the log was retained"
    );
    cluster.compact_fully(leader).await;
    cluster.network.isolate(late);
    write(&cluster, 100).await;
    cluster.compact(leader).await;
    cluster.clock.advance(CATCH_UP_TIME + ms(1));
    cluster.compact_fully(leader).await;
    cluster.network.reconnect_all();
    cluster.wait_converged(&[1, 2, 3], 400).await;
    assert_eq!(cluster.network.snapshots.load(Relaxed), 1);
}

fn snapshot_header(cluster: &Cluster, to: u64, from: u64, vote: &Vote) -> Bytes {
    let mark = cluster.replicas[&from].state.applied();
    let header = SnapshotHeader {
        vote: vote.into(),
        position: mark.position,
        members: mark.members,
    };
    let envelope = Envelope {
        group: GROUP,
        from: ReplicaId(from),
        to: ReplicaId(to),
        request: Request::Snapshot(header),
        round_trip_ms: 0,
    };
    codec::encode(&envelope).into()
}

async fn file(journal: &Arc<Journal>) -> ReceivedRaftSnapshot {
    let built = journal.build_raft_snapshot().await.unwrap();
    ReceivedRaftSnapshot {
        file: built.file,
        guard: built.guard,
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_accepted_only_from_a_leader_with_a_matching_header() {
    let mut cluster = compacted(125).await;
    cluster.add_empty(4).await;
    let source = cluster.replicas[&1].state.clone();
    let term = cluster.group(1).status().term;
    let group = cluster.group(4).clone();
    let leads = cluster.leader().await;
    let leader = types::vote(term, leads, true);
    let give = async |header: Bytes| {
        group
            .receive_raft_snapshot(header, file(&source).await)
            .await
    };

    let other = give(snapshot_header(&cluster, 5, 1, &leader))
        .await
        .unwrap_err();
    assert_eq!(other.code, Code::NotFound);
    let older = types::vote(term - 1, 9, true);
    let newer = give(snapshot_header(&cluster, 4, 1, &older))
        .await
        .unwrap_err();
    assert_eq!(newer.code, Code::Corrupt, "{newer}");
    // The header does not match the snapshot.
    let stale_header = snapshot_header(&cluster, 4, 1, &leader);
    cluster.propose(leads, "more").await.unwrap();
    cluster.wait_converged(&[1, 2, 3], 201).await;
    let mismatch = give(stale_header).await.unwrap_err();
    assert_eq!(mismatch.code, Code::Corrupt, "{mismatch}");
    assert_eq!(cluster.replicas[&4].state.discarded.load(Relaxed), 1);
    assert!(cluster.commands(4).is_empty());

    let (first, second) = tokio::join!(
        give(snapshot_header(&cluster, 4, 1, &leader)),
        give(snapshot_header(&cluster, 4, 1, &leader))
    );
    let (taken, rejected) = if first.is_ok() {
        (first, second)
    } else {
        (second, first)
    };
    assert_eq!(rejected.unwrap_err().code, Code::Busy);
    let response: Response = codec::decode(&taken.unwrap()).unwrap();
    assert_eq!(response, Response::Snapshot(StoredVote::from(&leader)));
    assert_eq!(cluster.commands(4).len(), 201);
    // Sending it again installs nothing.
    give(snapshot_header(&cluster, 4, 1, &leader))
        .await
        .unwrap();
    assert_eq!(cluster.replicas[&4].state.installed.load(Relaxed), 1);

    // A replica that knows a newer leader responds with that vote.
    let deposed = types::vote(term, 0, true);
    let pending = cluster.group(2).receive_raft_snapshot(
        snapshot_header(&cluster, 2, 1, &deposed),
        file(&source).await,
    );
    let Response::Snapshot(vote) = codec::decode(&pending.await.unwrap()).unwrap() else {
        panic!("unexpected response");
    };
    assert!(Vote::from(vote) > deposed);
}

#[tokio::test(start_paused = true)]
async fn header_without_file_and_file_without_header_are_rejected() {
    let mut cluster = Cluster::start(1, 126).await;
    cluster.add_empty(2).await;
    let header = snapshot_header(&cluster, 2, 1, &types::vote(1, 1, true));
    let rejected = cluster.group(2).receive(header).await.unwrap_err();
    assert_eq!(rejected.code, Code::Corrupt);
    let offer = Envelope {
        group: GROUP,
        from: ReplicaId(1),
        to: ReplicaId(2),
        request: Request::SnapshotOffer((&types::vote(1, 1, true)).into()),
        round_trip_ms: 0,
    };
    let snapshot = file(&cluster.replicas[&1].state).await;
    let offer = codec::encode(&offer).into();
    let rejected = cluster
        .group(2)
        .receive_raft_snapshot(offer, snapshot)
        .await;
    assert_eq!(rejected.unwrap_err().code, Code::Corrupt);
    assert!(SnapshotHandle::default().take().is_none());
}
