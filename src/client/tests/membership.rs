//! Tests of a client that stays connected while nodes join and leave.

use crate::client::Client;
use crate::testing::{CHUNK, TestCluster};
use crate::tests::{bytes, path, put};
use crate::{Object, PutOptions};
use dfs_core::types::{NodeId, ReadLevel};
use dfs_proto::NodeAddress;
use futures::TryStreamExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const SIZE: u64 = 20 * CHUNK;

async fn put_and_open(client: &Client, seed: u64) -> (Object, Vec<u8>) {
    let data = bytes(SIZE, seed);
    let at = format!("/d/{seed}");
    put(client, &data, &at, &PutOptions::default())
        .await
        .unwrap();
    let opened = client
        .objects()
        .open(path(&at), None, ReadLevel::Linearizable);
    (opened.await.unwrap(), data)
}

async fn assert_readable((object, data): (Object, Vec<u8>)) {
    let parts: Vec<_> = object.read(0..SIZE).unwrap().try_collect().await.unwrap();
    assert!(parts.concat() == data);
}

fn known_nodes(client: &Client) -> Vec<u64> {
    let state = client.rpc.pool().state.lock();
    state.peers.others(NodeId(0)).map(|node| node.0).collect()
}

#[tokio::test(start_paused = true)]
async fn a_client_of_one_node_writes_and_reads_right_after_others_have_joined() {
    let cluster = TestCluster::one().with_uploads();
    // They give up before their first poll for the nodes.
    let connect = || cluster.client_with_timeout(Duration::from_secs(1), &[1], None);
    let writer = connect().await;
    let opened = put_and_open(&connect().await, 1).await;
    cluster.grow_to(7);
    assert_readable(opened).await;
    assert_readable(put_and_open(&writer, 2).await).await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_and_its_next_run_survive_the_replacement_of_all_nodes() {
    let state_dir = tempfile::tempdir().unwrap();
    let cluster = TestCluster::new(3).with_uploads();
    let connect = || cluster.client(Some(state_dir.path().into()));
    let client = connect().await;
    let opened = put_and_open(&client, 1).await;
    // More nodes leave than a client dials in one search.
    for old in 1..=20 {
        cluster.grow_to(old + 3);
        cluster.elect(Some(old + 3));
        cluster.remove(old);
        sleep(Duration::from_secs(20)).await;
    }
    assert_eq!(known_nodes(&client), [21, 22, 23]);
    assert_readable(put_and_open(&connect().await, 2).await).await;
    assert_readable(opened).await;
    assert_readable(put_and_open(&client, 3).await).await;
}

#[tokio::test(start_paused = true)]
async fn an_outdated_list_of_members_drops_no_newer_node() {
    let client = TestCluster::new(6).client(None).await;
    let learn = |ids: &[u64]| {
        let members = Vec::from_iter(ids.iter().map(|id| NodeAddress {
            node: NodeId(*id),
            address: String::new(),
        }));
        let peers = &mut client.rpc.pool().state.lock().peers;
        peers.drop_removed(members[0].node, &members);
    };
    learn(&[6]);
    learn(&[6, 1, 3]);
    assert_eq!(known_nodes(&client), [1, 3, 4, 5, 6]);
}

#[tokio::test(start_paused = true)]
async fn the_polls_do_not_keep_a_dropped_client_connected() {
    let client = TestCluster::one().client(None).await;
    let pool = Arc::downgrade(client.rpc.pool());
    sleep(Duration::from_secs(62)).await;
    drop(client);
    assert!(pool.upgrade().is_none());
}
