//! Tests of who verifies a chunk: the client always, and a node only after a mismatch.

use crate::GetOptions;
use crate::client::Client;
use crate::testing::{CHUNK, TestCluster};
use crate::tests::{bytes, cat, get, put};
use dfs_core::types::ChunkHash;

async fn cluster_with(data: &[u8]) -> (TestCluster, Client) {
    let cluster = TestCluster::new(3).with_uploads();
    let client = cluster.client(None).await;
    let options = crate::PutOptions::default();
    put(&client, data, "/d/f", &options).await.unwrap();
    (cluster, client)
}

#[tokio::test(start_paused = true)]
async fn nodes_do_not_verify_intact_chunks() {
    let data = bytes(8 * CHUNK, 1);
    let (cluster, client) = cluster_with(&data).await;
    assert!(cat(&client, "/d/f", &GetOptions::default()).await.unwrap() == data);
    assert_eq!(cluster.counts().verified_gets, 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_sent_a_corrupt_chunk_verifies_it() {
    let data = bytes(20 * CHUNK, 1);
    let (cluster, client) = cluster_with(&data).await;
    for node in [1, 2] {
        let hashes = data.chunks(CHUNK as usize).map(ChunkHash::of);
        cluster.state().node(node).corrupt.extend(hashes);
    }
    let assert_detected = || {
        let corrupt = cluster.counts().corrupt_gets;
        assert!(!corrupt.is_empty());
        assert!(corrupt.values().all(|was_verified| *was_verified));
    };
    assert!(cat(&client, "/d/f", &GetOptions::default()).await.unwrap() == data);
    assert_detected();
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("f");
    get(&client, "/d/f", &out).await.unwrap();
    assert!(std::fs::read(&out).unwrap() == data);
    assert_detected();
}
