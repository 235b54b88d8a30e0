//! Tests of where follower and bounded reads go.

use crate::client::Client;
use crate::testing::TestCluster;
use crate::tests::leaders::{mkdir, ms};
use crate::tests::path;
use dfs_core::types::{NodeId, ReadLevel};
use tokio::time::sleep;

const BOUNDED: ReadLevel = ReadLevel::Bounded(60_000);

/// Reads 40 times, and returns the nodes that served the reads.
async fn servers(cluster: &TestCluster, client: &Client, level: ReadLevel) -> Vec<u64> {
    cluster.counts();
    for _ in 0..40 {
        client.fs().stat(path("/d"), level).await.unwrap();
    }
    cluster.counts().reads.keys().map(|node| node.0).collect()
}

#[tokio::test(start_paused = true)]
async fn reads_go_to_the_followers_and_to_the_leader_only_if_none_serves() {
    let cluster = TestCluster::new(3);
    let client = cluster.client(None).await;
    let level = ReadLevel::Follower;
    assert_eq!(servers(&cluster, &client, level).await, [2, 3]);
    let bounded = servers(&cluster, &client, BOUNDED).await;
    assert!(bounded == [2] || bounded == [3], "{bounded:?}");
    assert_eq!(servers(&cluster, &client, ReadLevel::default()).await, [1]);

    cluster.state().without_replica.insert(NodeId(2));
    assert_eq!(servers(&cluster, &client, level).await, [3]);
    cluster.freeze(3);
    assert_eq!(servers(&cluster, &client, level).await, [1]);
    cluster.state().without_replica.clear();
    sleep(ms(5_000)).await;
    assert_eq!(servers(&cluster, &client, level).await, [2]);
}

#[tokio::test(start_paused = true)]
async fn far_follower_gets_no_reads() {
    let cluster = TestCluster::new(3);
    cluster.faults(|faults| faults.far_nodes = [(NodeId(2), ms(100))].into());
    let client = cluster.client(None).await;
    // The leader may serve a read rather than let it wait for the far node's connection.
    let servers = servers(&cluster, &client, ReadLevel::Follower).await;
    assert!(servers == [3] || servers == [1, 3], "{servers:?}");
}

#[tokio::test(start_paused = true)]
async fn bounded_reads_are_monotonic() {
    let cluster = TestCluster::new(3);
    let client = cluster.client(None).await;
    cluster.fall_behind(3);
    mkdir(&client, "/d/a").await.unwrap();
    cluster.state().without_replica.insert(NodeId(3));
    client.fs().stat(path("/d/a"), BOUNDED).await.unwrap();
    cluster.state().without_replica = [NodeId(2)].into();
    sleep(ms(5_000)).await;
    cluster.counts();
    client.fs().stat(path("/d/a"), BOUNDED).await.unwrap();
    let asked: Vec<_> = cluster.counts().reads.into_keys().collect();
    assert_eq!(asked, [NodeId(1), NodeId(3)]);
}
