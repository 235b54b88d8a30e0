//! Tests of the round trips with which a new client starts.

use crate::api::options::FirstRead;
use crate::client::Client;
use crate::testing::TestCluster;
use crate::tests::leaders::{mkdir, ms};
use crate::tests::path;
use crate::transfer::progress::NoProgress;
use crate::{GetOptions, ListOptions, PutOptions, WalkOptions};
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::limits::MIB;
use dfs_core::types::{Kind, NodeId, ReadLevel::Linearizable};
use std::time::Duration;
use tokio::time::Instant;

const ROUND_TRIP: Duration = ms(40);

fn far(cluster: TestCluster) -> TestCluster {
    cluster.set_latency(ROUND_TRIP / 2);
    cluster
}

async fn announcing(cluster: &TestCluster, node: u64, read: FirstRead) -> Client {
    cluster.state().first_reads = vec![read];
    cluster.client_at(&[node], None).await
}

async fn exists(client: &Client, at: &str) -> bool {
    let mut found = client
        .rpc
        .stat_many(std::slice::from_ref(path(at)), Linearizable)
        .await
        .unwrap();
    match found.remove(0) {
        Err(error) if error.code == Code::NotFound => false,
        found => found.is_ok(),
    }
}

#[tokio::test(start_paused = true)]
async fn an_announced_listing_takes_no_round_trip_of_its_own() {
    let cluster = far(TestCluster::new(3));
    let dir = path("/d");
    for is_tree in [false, true] {
        let path = dir.clone();
        let attrs = true;
        let client = announcing(
            &cluster,
            1,
            FirstRead::List {
                path,
                attrs,
                is_tree,
            },
        )
        .await;
        let connected = Instant::now();
        let options = ListOptions {
            attrs,
            ..ListOptions::default()
        };
        if is_tree {
            let options = WalkOptions {
                attrs,
                ..WalkOptions::default()
            };
            client.fs().walk(dir, options).try_next().await.unwrap();
        } else {
            client.fs().list(dir, options).all().await.unwrap();
        }
        assert_eq!(connected.elapsed(), Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn an_announced_read_takes_no_round_trip_of_its_own_and_is_used_once() {
    let cluster = far(TestCluster::new(3));
    let other = cluster.client(None).await;
    let client = announcing(&cluster, 1, FirstRead::Stat(path("/d/a").clone())).await;
    let connected = Instant::now();
    assert!(!exists(&client, "/d/a").await);
    assert_eq!(connected.elapsed(), Duration::ZERO);
    assert_eq!(cluster.counts().calls["StatMany"], 1);
    mkdir(&other, "/d/a").await.unwrap();
    assert!(exists(&client, "/d/a").await);
}

#[tokio::test(start_paused = true)]
async fn an_announced_read_does_not_hide_a_change_of_the_client() {
    let cluster = far(TestCluster::new(3));
    let client = announcing(&cluster, 1, FirstRead::Stat(path("/d/a").clone())).await;
    mkdir(&client, "/d/a").await.unwrap();
    assert!(exists(&client, "/d/a").await);
}

#[tokio::test(start_paused = true)]
async fn an_announced_read_that_went_to_a_follower_is_sent_to_the_leader() {
    let cluster = far(TestCluster::new(3));
    let client = announcing(&cluster, 2, FirstRead::Stat(path("/d").clone())).await;
    assert!(exists(&client, "/d").await);
    let counts = cluster.counts();
    assert_eq!((counts.calls["StatMany"], counts.reads[&NodeId(1)]), (2, 1));
    // The follower's redirect would have cost a lookup of the routes.
    assert_eq!(counts.calls["Hello"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_guess_and_a_small_get_take_no_round_trip_of_their_own() {
    let cluster = far(TestCluster::new(3));
    let client = announcing(&cluster, 1, FirstRead::Guess(path("/d").clone())).await;
    let connected = Instant::now();
    assert_eq!(client.fs().guess_kind(path("/d")).await, Ok(Kind::Dir));
    assert_eq!(connected.elapsed(), Duration::ZERO);

    let file = path("/d/f");
    let dir = tempfile::tempdir().unwrap();
    let options = PutOptions::default();
    let put = client.files().put_bytes(Bytes::from("x"), file, &options);
    put.await.unwrap();
    cluster.counts();
    let client = announcing(&cluster, 1, FirstRead::Open(file.clone(), None)).await;
    let local = dir.path().join("f");
    let options = GetOptions::default();
    let get = client.files().get_file(file, &local, &options, &NoProgress);
    get.await.unwrap();
    assert_eq!(cluster.counts().calls["Resolve"], 1);
}

#[tokio::test(start_paused = true)]
async fn the_next_client_dials_the_last_leader_first_unless_it_is_down() {
    let cluster = TestCluster::new(9);
    let state = tempfile::tempdir().unwrap();
    let connect = || cluster.client_at(&[3, 2], Some(state.path().into()));
    assert!(exists(&connect().await, "/d").await);
    cluster.counts();
    assert!(exists(&connect().await, "/d").await);
    assert_eq!(Vec::from_iter(cluster.counts().dials), [(NodeId(1), 1)]);
    cluster.freeze(1);
    assert_eq!(connect().await.who_am_i().node, NodeId(3));
}

#[tokio::test(start_paused = true)]
async fn a_put_of_one_chunk_waits_only_for_its_reservation_and_its_commit() {
    for first_byte in 0..4 {
        let cluster = far(TestCluster::with_chunk_bytes(3, MIB));
        let client = cluster.client(None).await;
        let mut data = vec![1; MIB as usize];
        data[0] = first_byte;
        let file = path("/d/f");
        let options = PutOptions::default();
        let started = Instant::now();
        let put = client.files().put_bytes(data.into(), file, &options);
        put.await.unwrap();
        // The chunk itself takes no time here.
        assert_eq!(started.elapsed(), ROUND_TRIP * 2);
        assert_eq!(cluster.counts().calls["Known"], 1);
    }
}
