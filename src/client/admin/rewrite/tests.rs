//! Tests copies and rewrites between redundancies against the in-memory cluster.

use crate::admin::rewrite::run::RewriteOptions;
use crate::api::options::OpIds;
use crate::client::Client;
use crate::download::GetOptions;
use crate::testing::TestCluster;
use crate::tests::{bytes, cat, path, put};
use crate::transfer::progress::NoProgress;
use crate::upload::options::{Overwrite, PutOptions};
use dfs_core::error::Code;
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{Policy, Redundancy};
use std::time::Duration;

const SIZE: u64 = 8 * GROUP_BYTES;

/// Returns a cluster in which `/d/f` has eight chunks with three replicas.
async fn cluster_with_file() -> (TestCluster, Client) {
    let cluster = TestCluster::with_chunk_bytes(1, GROUP_BYTES);
    cluster.state().shard.user.user.admin = true;
    let client = cluster.client(None).await;
    put(&client, &bytes(SIZE, 1), "/d/f", &PutOptions::default())
        .await
        .unwrap();
    cluster.counts();
    (cluster, client)
}

async fn set_replicas(client: &Client, count: u8) {
    let policy = Policy {
        redundancy: Redundancy::replicas(count).ok(),
        ..Policy::default()
    };
    client
        .fs()
        .set_policy(path("/d"), policy, false, &OpIds::Automatic)
        .await
        .unwrap();
}

async fn content(client: &Client, at: &str) -> Vec<u8> {
    cat(client, at, &GetOptions::default()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_copy_transfers_only_chunks_that_are_too_weak() {
    let (_cluster, client) = cluster_with_file().await;
    let options = PutOptions::default();
    for (to, replicas, sent_bytes) in [("/d/two", 2, 0), ("/d/four", 4, SIZE), ("/d/again", 4, 0)] {
        set_replicas(&client, replicas).await;
        let copied = client
            .files()
            .copy(path("/d/f"), None, path(to), &options)
            .await
            .unwrap();
        assert_eq!(copied.sent_bytes, sent_bytes, "{to}");
        assert!(content(&client, to).await == bytes(SIZE, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_rewrite_sends_no_chunk_twice() {
    let (cluster, client) = cluster_with_file().await;
    set_replicas(&client, 2).await;
    let options = RewriteOptions::default();
    let apply = || {
        client
            .files()
            .apply_policy(path("/d"), &options, &NoProgress)
    };
    cluster.state().faults.chunks_until_down = Some(3);
    assert_eq!(apply().await.unwrap_err().code, Code::Unavailable);
    cluster.state().faults.chunks_until_down = None;
    assert_eq!(apply().await.unwrap().rewritten, 1);
    assert_eq!(apply().await.unwrap().unchanged, 1);
    assert_eq!(cluster.counts().chunks_put, 8);
    assert!(content(&client, "/d/f").await == bytes(SIZE, 1));
}

#[tokio::test(start_paused = true)]
async fn a_write_during_a_rewrite_wins() {
    let (cluster, client) = cluster_with_file().await;
    set_replicas(&client, 2).await;
    let mut slow = RewriteOptions::default();
    slow.apply.bytes_per_second = Some(GROUP_BYTES);
    let write = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let options = PutOptions {
            overwrite: Overwrite::Current,
            ..PutOptions::default()
        };
        put(&client, &bytes(SIZE, 2), "/d/f", &options)
            .await
            .unwrap();
    };
    let (report, ()) = tokio::join!(
        client.files().apply_policy(path("/d"), &slow, &NoProgress),
        write
    );
    assert_eq!(report.unwrap().conflicts, 1);
    assert!(content(&client, "/d/f").await == bytes(SIZE, 2));
    assert_eq!(cluster.state().shard.dir("/d").stats.uploads, 0);
}
