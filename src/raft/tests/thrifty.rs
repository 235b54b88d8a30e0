//! Tests of thrifty replication. A round trip takes 2 ms, and 3 ms to the slower follower.

use crate::tests::model::Cluster;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep};

struct Group {
    cluster: Cluster,
    leader: u64,
    faster: u64,
    slower: u64,
}

impl Group {
    async fn start(seed: u64) -> Group {
        let cluster = Cluster::start(3, seed).await;
        let leader = cluster.leader().await;
        let faster = leader % 3 + 1;
        let slower = faster % 3 + 1;
        cluster.replicas[&slower].log.set_sync_latency(ms(1));
        let group = Group {
            cluster,
            leader,
            faster,
            slower,
        };
        // After the first two, the group counts as busy.
        group.write(5).await;
        group
    }

    /// Commits entries one after the other, and returns the longest latency.
    async fn write(&self, entries: usize) -> Duration {
        let mut longest = Duration::ZERO;
        for _ in 0..entries {
            let started = Instant::now();
            self.cluster.propose(self.leader, "x").await.unwrap();
            longest = longest.max(started.elapsed());
        }
        longest
    }

    /// Returns how many entries the slower follower lacks.
    fn lag(&self) -> usize {
        let entries = |id| self.cluster.replicas[id].log.entries();
        entries(&self.leader) - entries(&self.slower)
    }
}

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[tokio::test(start_paused = true)]
async fn follower_outside_the_quorum_gets_batches_and_lags_little() {
    let group = Group::start(1).await;
    let before = group.cluster.network.calls.load(Relaxed);
    for _ in 0..300 {
        assert_eq!(group.write(1).await, ms(2));
        assert!(group.lag() <= 21, "{} entries", group.lag());
    }
    let calls = group.cluster.network.calls.load(Relaxed) - before;
    assert!(calls < 345, "{calls} messages");
}

#[tokio::test(start_paused = true)]
async fn pause_ends_in_an_idle_group() {
    for writes in 1..=10 {
        let group = Group::start(2).await;
        group.write(writes).await;
        sleep(ms(43)).await;
        assert_eq!(group.lag(), 0, "after {writes} writes");
    }
}

#[tokio::test(start_paused = true)]
async fn announced_commit_is_applied_by_a_quorum_at_once() {
    let group = Group::start(6).await;
    group.write(3).await;
    let committed = group.cluster.commands(group.leader).len();
    group.cluster.group(group.leader).announce_commit().await;
    sleep(ms(5)).await;
    assert_eq!(group.cluster.commands(group.faster).len(), committed);
    assert_eq!(group.lag(), 0);
}

#[tokio::test(start_paused = true)]
async fn paused_follower_replaces_a_failed_one() {
    for writes in 1..=10 {
        let group = Group::start(3).await;
        group.write(writes).await;
        group.cluster.network.isolate(group.faster);
        let first = group.write(1).await;
        assert!(first <= ms(9), "{first:?} after {writes} writes");
        assert_eq!(group.write(20).await, ms(3));
    }
}

#[tokio::test(start_paused = true)]
async fn read_on_a_paused_follower_does_not_wait_for_the_pause() {
    let group = Group::start(4).await;
    let read = async {
        for _ in 0..10 {
            sleep(ms(23)).await;
            let acknowledged = group.cluster.commands(group.leader).len();
            let started = Instant::now();
            let follower = group.cluster.group(group.slower);
            follower
                .follower_read_barrier(Duration::ZERO)
                .await
                .unwrap();
            assert!(group.cluster.commands(group.slower).len() >= acknowledged);
            assert!(started.elapsed() <= ms(6), "{:?}", started.elapsed());
        }
    };
    tokio::join!(group.write(200), read);
}

#[tokio::test(start_paused = true)]
async fn follower_that_is_catching_up_does_not_pause() {
    let group = Group::start(5).await;
    group.cluster.network.isolate(group.slower);
    // Only one of these fits in an append.
    let large = "x".repeat(600 << 10);
    for _ in 0..20 {
        group.cluster.propose(group.leader, &large).await.unwrap();
    }
    let received = || group.cluster.replicas[&group.slower].log.entries();
    let before = received();
    group.cluster.network.reconnect_all();
    while received() < before + 10 {
        group.write(1).await;
    }
    group.write(20).await;
    assert!(received() >= before + 20, "{}", received() - before);
}
