//! Tests of membership changes, with paused time.

use crate::tests::model::{Cluster, eventually, node};
use dfs_core::error::Code;
use dfs_core::types::ReplicaId;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const LONG: Duration = Duration::from_secs(10);

fn ids(ids: &[u64]) -> BTreeSet<ReplicaId> {
    ids.iter().map(|id| ReplicaId(*id)).collect()
}

/// Writes sequentially to the current leader until `done` is set. Returns the acknowledged writes.
async fn write_until(cluster: &Cluster, done: &AtomicBool) -> Vec<String> {
    let mut acknowledged = Vec::new();
    let mut number = 0;
    while !done.load(Relaxed) {
        let running = |id: &&u64| {
            cluster.replicas[id]
                .group
                .as_ref()
                .is_some_and(|g| g.is_leader())
        };
        let Some(leader) = cluster.replicas.keys().find(running).copied() else {
            sleep(Duration::from_millis(5)).await;
            continue;
        };
        // A single replica acknowledges in zero simulated time, so let the clock advance.
        sleep(Duration::from_millis(1)).await;
        let text = format!("write {number}");
        number += 1;
        if cluster.propose(leader, &text).await.is_ok() {
            acknowledged.push(text);
        }
    }
    acknowledged
}

#[tokio::test(start_paused = true)]
async fn group_grows_from_one_to_five_and_shrinks_to_three_under_writes() {
    let mut cluster = Cluster::start(1, 201).await;
    cluster.leader().await;
    for id in 2..=5 {
        cluster.add_empty(id).await;
    }
    let done = AtomicBool::new(false);
    let change = async {
        cluster.add_learner_and_catch_up(2).await;
        cluster.add_learner_and_catch_up(3).await;
        cluster.change_voters(&[1, 2, 3]).await;
        cluster.add_learner_and_catch_up(4).await;
        cluster.add_learner_and_catch_up(5).await;
        cluster.change_voters(&[1, 2, 3, 4, 5]).await;
        let longest = (1..=5).map(|id| cluster.commands(id).len()).max();
        eventually("all five replicas catch up", || {
            (1..=5).all(|id| Some(cluster.commands(id).len()) >= longest)
        })
        .await;
        cluster.change_voters(&[3, 4, 5]).await;
        sleep(Duration::from_secs(2)).await;
        done.store(true, Relaxed);
    };
    let (acknowledged, ()) = tokio::join!(write_until(&cluster, &done), change);
    assert!(acknowledged.len() > 200, "{}", acknowledged.len());
    cluster.wait_converged(&[3, 4, 5], acknowledged.len()).await;
    let commands = cluster.commands(4);
    for text in &acknowledged {
        let times = commands.iter().filter(|c| *c == text.as_bytes()).count();
        assert_eq!(times, 1, "{text}");
    }
    let members = cluster.group(4).members();
    let voters: Vec<ReplicaId> = members.voters.iter().map(|(id, _)| *id).collect();
    assert_eq!(voters, [3, 4, 5].map(ReplicaId));
    assert!(!members.joint && members.learners.is_empty());
    assert!(members.at.index.0 > 1);
    assert!([3, 4, 5].contains(&cluster.leader().await));
}

#[tokio::test(start_paused = true)]
async fn leader_that_removes_itself_transfers_leadership() {
    let cluster = Cluster::start(3, 202).await;
    let first = cluster.leader().await;
    cluster.propose(first, "a").await.unwrap();
    let rest: Vec<u64> = (1..=3).filter(|id| *id != first).collect();
    let group = cluster.group(first);
    group.change_voters(&ids(&rest)).await.unwrap();
    let removed = Instant::now();
    eventually("another leads", || {
        rest.iter().any(|id| cluster.group(*id).is_leader()) && !group.is_leader()
    })
    .await;
    assert!(
        removed.elapsed() < Duration::from_secs(1),
        "{:?}",
        removed.elapsed()
    );
    let next = *rest
        .iter()
        .find(|id| cluster.group(**id).is_leader())
        .unwrap();
    let term = cluster.group(next).status().term;
    cluster.propose(next, "b").await.unwrap();
    // The removed replica does not disrupt the group.
    sleep(LONG).await;
    assert_eq!(cluster.group(next).status().term, term);
    assert!(cluster.group(next).is_leader());
    assert_eq!(
        group
            .propose("c".into())
            .await
            .map(|_| ())
            .unwrap_err()
            .code,
        Code::Redirect
    );
}

#[tokio::test(start_paused = true)]
async fn lost_replica_is_replaced_under_a_new_id_and_does_not_disrupt() {
    let mut cluster = Cluster::start(3, 203).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "a").await.unwrap();
    let lost = if leader == 3 { 2 } else { 3 };
    cluster.wait_converged(&[1, 2, 3], 1).await;
    cluster.network.isolate(lost);
    cluster.add_empty(4).await;
    cluster.add_learner_and_catch_up(4).await;
    let kept = 6 - lost - leader;
    cluster.change_voters(&[leader, kept, 4]).await;
    cluster.propose(leader, "b").await.unwrap();
    let term = cluster.group(leader).status().term;
    // The lost replica reconnects without a leader and without knowing that it was removed.
    sleep(LONG).await;
    cluster.network.reconnect_all();
    sleep(LONG).await;
    assert_eq!(cluster.group(leader).status().term, term);
    assert!(cluster.group(leader).is_leader());
    assert_eq!(
        cluster.group(lost).status().term,
        term,
        "it never started an election"
    );
    assert_eq!(cluster.commands(lost), ["a"]);
    cluster.propose(leader, "c").await.unwrap();
    cluster.wait_converged(&[leader, kept, 4], 3).await;
    // It cannot disrupt a later election either.
    cluster.stop(leader).await;
    let next = cluster.leader().await;
    assert!([kept, 4].contains(&next));
    cluster.propose(next, "d").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn partitioned_replica_rejoins_without_raising_the_term() {
    let cluster = Cluster::start(3, 204).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "a").await.unwrap();
    let term = cluster.group(leader).status().term;
    let away = if leader == 3 { 2 } else { 3 };
    cluster.network.isolate(away);
    sleep(LONG).await;
    cluster.propose(leader, "b").await.unwrap();
    cluster.network.reconnect_all();
    cluster.wait_converged(&[1, 2, 3], 2).await;
    sleep(LONG).await;
    for id in 1..=3 {
        assert_eq!(cluster.group(id).status().term, term);
        assert_eq!(cluster.group(id).status().leader, Some(ReplicaId(leader)));
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_membership_changes_return_the_right_error_codes() {
    let mut cluster = Cluster::start(3, 205).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "a").await.unwrap();
    let group = cluster.group(leader).clone();
    let follower = if leader == 3 { 2 } else { 3 };
    let code = |result: dfs_core::error::Result<()>| result.unwrap_err().code;

    assert_eq!(code(group.change_voters(&ids(&[])).await), Code::Usage);
    assert_eq!(
        code(group.change_voters(&ids(&[1, 2, 9])).await),
        Code::NotFound
    );
    assert_eq!(
        code(group.remove_learner(ReplicaId(1)).await),
        Code::Conflict
    );
    assert_eq!(
        code(group.remove_learner(ReplicaId(9)).await),
        Code::NotFound
    );
    assert_eq!(
        code(group.add_learner(ReplicaId(1), node(7)).await),
        Code::Conflict
    );
    group.add_learner(ReplicaId(1), node(1)).await.unwrap();
    group.change_voters(&ids(&[1, 2, 3])).await.unwrap();

    eventually("it knows its leader", || {
        cluster.group(follower).status().leader.is_some()
    })
    .await;
    let other = cluster.group(follower);
    assert_eq!(
        code(other.add_learner(ReplicaId(4), node(4)).await),
        Code::Redirect
    );
    assert_eq!(
        code(other.change_voters(&ids(&[1, 2])).await),
        Code::Redirect
    );
    assert_eq!(other.progress(), None);

    // A learner that is not running never catches up.
    group.add_learner(ReplicaId(4), node(4)).await.unwrap();
    assert_eq!(
        code(group.change_voters(&ids(&[1, 2, 4])).await),
        Code::Conflict
    );
    assert_eq!(group.progress().unwrap().get(&ReplicaId(4)), None);
    cluster.add_empty(4).await;
    cluster.add_learner_and_catch_up(4).await;
    assert!(group.progress().unwrap().contains_key(&ReplicaId(4)));
    assert_eq!(group.status().learners, [(ReplicaId(4), node(4))]);

    // Only one change may run at a time.
    (1..=4)
        .filter(|id| *id != leader)
        .for_each(|id| cluster.network.isolate(id));
    let one = ids(&[1, 2, 3, 4]);
    let two = ids(&[1, 2, 3]);
    let (slow, rejected) = tokio::join!(group.change_voters(&one), async {
        sleep(Duration::from_millis(50)).await;
        let rejected = group.change_voters(&two).await;
        cluster.network.reconnect_all();
        rejected
    });
    assert_eq!(rejected.unwrap_err().code, Code::Busy);
    slow.unwrap();
    assert_eq!(group.members().voters.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn voters_cannot_change_while_they_are_pinned() {
    let mut cluster = Cluster::start(3, 210).await;
    cluster.add_empty(4).await;
    cluster.add_learner_and_catch_up(4).await;
    let group = cluster.group(cluster.leader().await).clone();
    let old = [1, 2, 3].map(node);
    let next = ids(&[1, 2, 3, 4]);
    let kept = group.pin_voters(&old).unwrap();
    drop(group.pin_voters(&old).unwrap());
    let rejected = group.change_voters(&next).await.unwrap_err();
    assert_eq!(rejected.code, Code::Busy);
    assert_eq!(group.members().voters.len(), 3);
    drop(kept);
    group.change_voters(&next).await.unwrap();
    let rejected = group.pin_voters(&old).unwrap_err();
    assert_eq!(rejected.code, Code::Busy, "the voters have changed");
}

#[tokio::test(start_paused = true)]
async fn next_leader_finishes_an_interrupted_membership_change() {
    let mut cluster = Cluster::start(3, 206).await;
    let leader = cluster.leader().await;
    cluster.add_empty(4).await;
    cluster.add_learner_and_catch_up(4).await;
    let group = cluster.group(leader).clone();
    let goal: Vec<u64> = (1..=4).filter(|id| *id != leader).collect();
    let change = ids(&goal);
    let started = tokio::time::timeout(Duration::from_millis(3), group.change_voters(&change));
    assert!(started.await.is_err(), "it takes two entries");
    eventually("the others enter joint consensus", || {
        goal.iter().all(|id| cluster.group(*id).members().joint)
    })
    .await;
    drop(group);
    cluster.stop(leader).await;
    cluster.leader().await;
    cluster.change_voters(&goal).await;
    let members = cluster.group(goal[0]).members();
    assert_eq!(members.voters.len(), 3);
    let next = cluster.leader().await;
    cluster.propose(next, "a").await.unwrap();
    cluster.wait_converged(&goal, 1).await;
}

#[tokio::test(start_paused = true)]
async fn leader_steps_down_to_the_most_up_to_date_voter() {
    let cluster = Cluster::start(3, 207).await;
    let leader = cluster.leader().await;
    let lagging = if leader == 3 { 2 } else { 3 };
    cluster.network.isolate(lagging);
    cluster.propose(leader, "a").await.unwrap();
    let target = 6 - leader - lagging;
    let started_at = Instant::now();
    cluster.group(leader).step_down(LONG).await.unwrap();
    assert!(
        started_at.elapsed() < Duration::from_millis(200),
        "{:?}",
        started_at.elapsed()
    );
    cluster.group(target).wait_leader(LONG).await.unwrap();
    cluster.network.reconnect_all();
    // On a follower this does nothing.
    cluster.group(lagging).step_down(LONG).await.unwrap();

    // Leadership goes only to an eligible voter, and stays if there is none.
    for target in [leader, lagging] {
        let leads = cluster.leader().await;
        let to = |replica: ReplicaId| replica.0 == target;
        let group = cluster.group(leads);
        let no_target = group.step_down_to(|_| false, LONG).await.unwrap_err();
        assert_eq!(no_target.code, Code::Unavailable);
        assert!(group.is_leader());
        group.step_down_to(to, LONG).await.unwrap();
        cluster.group(target).wait_leader(LONG).await.unwrap();
    }

    let alone = Cluster::start(1, 208).await;
    alone.leader().await;
    let no_target = alone.group(1).step_down(LONG).await.unwrap_err();
    assert_eq!(no_target.code, Code::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn heartbeats_may_be_batched_but_read_index_rounds_may_not() {
    let cluster = Cluster::start(3, 209).await;
    let leader = cluster.leader().await;
    cluster.propose(leader, "a").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let count = || {
        let board = &cluster.network;
        (board.calls.load(Relaxed), board.heartbeats.load(Relaxed))
    };
    let before = count();
    sleep(Duration::from_secs(3)).await;
    let idle = count();
    // One heartbeat to each of two followers every 150 ms.
    assert!(
        (36..=42).contains(&(idle.1 - before.1)),
        "{before:?} {idle:?}"
    );
    assert_eq!(
        idle.0 - before.0,
        idle.1 - before.1,
        "nothing but heartbeats"
    );
    for at in 0..15 {
        cluster.propose(leader, &format!("b{at}")).await.unwrap();
        sleep(Duration::from_millis(200)).await;
    }
    let used = count().1 - idle.1;
    assert!(used > 60, "every 75 ms while the group is active: {used}");
    for _ in 0..50 {
        sleep(Duration::from_millis(13)).await;
        let before = count();
        // A suspend invalidates the lease.
        cluster.clock.suspend(Duration::from_secs(1));
        let read_started = Instant::now();
        cluster.group(leader).read_barrier().await.unwrap();
        let after = count();
        assert!(read_started.elapsed() < Duration::from_millis(10));
        assert!(after.0 - before.0 >= 2);
        assert_eq!(after.1, before.1, "heartbeats for a read are not delayed");
    }
}

/// The only reachable follower confirms the leader before that has synced its own first entry.
#[tokio::test(start_paused = true)]
async fn new_leader_accepts_a_membership_change_before_its_first_entry_is_committed() {
    let mut cluster = Cluster::start(3, 231).await;
    let first = cluster.leader().await;
    cluster.propose(first, "a").await.unwrap();
    cluster.wait_converged(&[1, 2, 3], 1).await;
    cluster.add_empty(4).await;
    let next = first % 3 + 1;
    cluster.network.isolate(next % 3 + 1);
    let sync = Duration::from_millis(40);
    cluster.replicas[&next].log.set_sync_latency(sync);
    let transfer = cluster.group(first).transfer_leader(ReplicaId(next));
    transfer.await.unwrap();
    let group = cluster.group(next);
    group.wait_leader(LONG).await.unwrap();
    let status = group.status();
    assert!(status.applied < status.last, "{status:?}");
    group.add_learner(ReplicaId(4), node(4)).await.unwrap();
}
