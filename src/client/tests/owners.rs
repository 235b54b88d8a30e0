//! Tests against an in-memory cluster whose chunk owners crash, fill up or have corrupt copies.

use crate::testing::{CHUNK, TestCluster};
use crate::tests::{bytes, cat, get, path, put};
use crate::transfer::progress::NoProgress;
use crate::{GetOptions, OpIds, Overwrite, PutOptions};
use dfs_core::error::Code;
use dfs_core::types::{Ack, ChunkHash, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn hashes(data: &[u8]) -> Vec<ChunkHash> {
    data.chunks(CHUNK as usize).map(ChunkHash::of).collect()
}

#[tokio::test(start_paused = true)]
async fn put_skips_an_unresponsive_first_owner() {
    for size in [CHUNK, 20 * CHUNK] {
        let cluster = TestCluster::new(4).with_uploads();
        let client = cluster.client(None).await;
        // Choose data whose first owner is not the leader, and freeze that owner.
        let data = (0..).map(|seed| bytes(size, seed)).find(|data| {
            let owners = cluster.owners(&hashes(data)[0]);
            owners[0] != 1
        });
        let data = data.unwrap();
        let dead = cluster.owners(&hashes(&data)[0])[0];
        cluster.freeze(dead);
        let started = Instant::now();
        put(&client, &data, "/d/f", &PutOptions::default())
            .await
            .unwrap();
        assert!(started.elapsed() < ms(4_000), "{:?}", started.elapsed());
        let stored = cat(&client, "/d/f", &GetOptions::default()).await.unwrap();
        assert!(stored == data);
    }
}

#[tokio::test(start_paused = true)]
async fn put_fails_over_from_a_connected_owner_that_freezes() {
    let cluster = TestCluster::new(4).with_uploads();
    let client = cluster.client(None).await;
    let warm = bytes(40 * CHUNK, 1);
    put(&client, &warm, "/d/warm", &PutOptions::default())
        .await
        .unwrap();
    // Its connections stay open and still accept bytes.
    cluster.freeze(3);
    let data = bytes(40 * CHUNK, 2);
    let started = Instant::now();
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    assert!(started.elapsed() < ms(4_000), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn put_skips_full_owners_and_fails_if_all_are_full() {
    let cluster = TestCluster::new(4).with_uploads();
    let client = cluster.client(None).await;
    let data = bytes(20 * CHUNK, 1);
    for node in 1..=2 {
        cluster.state().node(node).full = true;
    }
    let options = PutOptions::default();
    put(&client, &data, "/d/f", &options).await.unwrap();
    for node in 1..=4 {
        cluster.state().node(node).full = true;
    }
    let started = Instant::now();
    let other = bytes(20 * CHUNK, 2);
    let error = put(&client, &other, "/d/g", &options).await.unwrap_err();
    assert_eq!(error.code, Code::NoSpace);
    assert!(started.elapsed() < ms(1_000), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn resending_the_same_bytes_does_not_count_as_progress() {
    let cluster = TestCluster::new(3).with_uploads();
    let client = cluster.client(None).await;
    cluster.faults(|faults| faults.chunk_streams_stall = true);
    let started = Instant::now();
    let data = bytes(3 * CHUNK, 1);
    let error = put(&client, &data, "/d/f", &PutOptions::default()).await;
    assert_eq!(error.unwrap_err().code, Code::Unavailable);
    // Two rounds over three owners, one timeout per owner; only the first round makes progress.
    assert!(started.elapsed() < ms(70_000), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn put_waits_for_busy_nodes_beyond_the_timeout_but_not_forever() {
    for nodes in [1, 3] {
        let cluster = TestCluster::new(nodes).with_uploads();
        let client = cluster.client(None).await;
        let options = PutOptions::default();
        cluster.faults(|faults| faults.chunks_busy = 600);
        let started = Instant::now();
        let data = bytes(3 * CHUNK, 1);
        put(&client, &data, "/d/f", &options).await.unwrap();
        assert!(started.elapsed() > ms(20_000), "{:?}", started.elapsed());
        cluster.faults(|faults| faults.chunks_busy = u32::MAX);
        let started = Instant::now();
        let data = bytes(3 * CHUNK, 2);
        let error = put(&client, &data, "/d/g", &options).await.unwrap_err();
        assert_eq!(error.code, Code::Unavailable);
        assert!(started.elapsed() < ms(700_000), "{:?}", started.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn get_waits_for_busy_nodes_beyond_the_timeout_but_not_forever() {
    for nodes in [1, 3] {
        let cluster = TestCluster::new(nodes).with_uploads();
        let client = cluster.client(None).await;
        let data = bytes(3 * CHUNK, 1);
        put(&client, &data, "/d/f", &PutOptions::default())
            .await
            .unwrap();
        let options = GetOptions::default();
        cluster.faults(|faults| faults.chunks_busy = 600);
        let started = Instant::now();
        assert!(cat(&client, "/d/f", &options).await.unwrap() == data);
        assert!(started.elapsed() > ms(20_000), "{:?}", started.elapsed());
        cluster.faults(|faults| faults.chunks_busy = u32::MAX);
        let started = Instant::now();
        let error = cat(&client, "/d/f", &options).await.unwrap_err();
        assert_eq!(error.code, Code::Unavailable);
        assert!(started.elapsed() < ms(700_000), "{:?}", started.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn busy_owner_does_not_trigger_piecewise_reads() {
    let cluster = TestCluster::with_chunk_bytes(1, 2 << 20).with_uploads();
    let client = cluster.client(None).await;
    let data = bytes(2 << 20, 1);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    cluster.faults(|faults| faults.chunks_busy = 5);
    cluster.counts();
    assert!(cat(&client, "/d/f", &GetOptions::default()).await.unwrap() == data);
    assert_eq!(cluster.counts().chunks_got, 1);
}

#[tokio::test(start_paused = true)]
async fn only_small_file_puts_wait_for_busy_nodes_beyond_the_timeout() {
    let cluster = TestCluster::one().with_uploads();
    let client = cluster.client(None).await;
    cluster.faults(|faults| faults.busy_before_read = 100);
    let started = Instant::now();
    put(&client, b"x", "/d/f", &PutOptions::default())
        .await
        .unwrap();
    assert!(started.elapsed() > ms(20_000), "{:?}", started.elapsed());
    cluster.faults(|faults| faults.busy_before_read = u32::MAX);
    let started = Instant::now();
    let made = client
        .fs()
        .mkdir(path("/d/a"), 0o755, false, &OpIds::Automatic);
    assert_eq!(made.await.unwrap_err().code, Code::Unavailable);
    assert!(started.elapsed() < ms(11_000), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn get_continues_while_owners_die_one_by_one() {
    let cluster = TestCluster::new(5).with_uploads();
    let client = cluster.client(None).await;
    let data = bytes(200 * CHUNK, 1);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    cluster.faults(|faults| {
        faults.gets_until_death = BTreeMap::from([(NodeId(2), 3), (NodeId(4), 12)]);
    });
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("f");
    let started = Instant::now();
    get(&client, "/d/f", &out).await.unwrap();
    assert!(std::fs::read(&out).unwrap() == data);
    assert!(started.elapsed() < ms(10_000), "{:?}", started.elapsed());
    let started = Instant::now();
    assert!(cat(&client, "/d/f", &GetOptions::default()).await.unwrap() == data);
    assert!(started.elapsed() < ms(10_000), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn get_succeeds_if_each_chunk_has_one_intact_copy() {
    let cluster = TestCluster::new(5).with_uploads();
    let client = cluster.client(None).await;
    let data = bytes(60 * CHUNK, 1);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    // Each chunk has one intact copy; the others are known to be corrupt, missing, or silently
    // wrong.
    for (index, hash) in hashes(&data).into_iter().enumerate() {
        let owners = cluster.owners(&hash);
        let mut state = cluster.state();
        let first = owners[index % 3];
        let second = owners[(index + 1) % 3];
        state.node(first).corrupt.insert(hash);
        state.node(second).chunks.remove(&hash);
        if index % 7 == 0 {
            let wrong = vec![7; CHUNK as usize].into();
            state.node(second).chunks.insert(hash, wrong);
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("f");
    get(&client, "/d/f", &out).await.unwrap();
    assert!(std::fs::read(&out).unwrap() == data);
    assert!(cat(&client, "/d/f", &GetOptions::default()).await.unwrap() == data);
}

#[tokio::test(start_paused = true)]
async fn chunk_corrupt_or_missing_on_all_nodes_is_reported_as_corrupt() {
    let cluster = TestCluster::new(4).with_uploads();
    let client = cluster.client(None).await;
    let data = bytes(3 * CHUNK, 1);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    let hash = hashes(&data)[1];
    for node in 1..=4 {
        cluster.state().node(node).corrupt.insert(hash);
    }
    let started = Instant::now();
    let error = cat(&client, "/d/f", &GetOptions::default()).await;
    assert_eq!(error.unwrap_err().code, Code::Corrupt);
    for node in 1..=4 {
        cluster.state().node(node).corrupt.clear();
        cluster.state().node(node).chunks.remove(&hash);
    }
    cluster.counts();
    let error = cat(&client, "/d/f", &GetOptions::default()).await;
    assert_eq!(error.unwrap_err().code, Code::Corrupt);
    assert_eq!(
        cluster.counts().calls["ReadCandidates"],
        1,
        "the owners are refreshed once"
    );
    assert!(started.elapsed() < ms(2_000), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn chunk_is_not_lost_while_a_dead_owner_may_have_it() {
    let cluster = TestCluster::new(4).with_uploads();
    let client = cluster.client(None).await;
    let data = bytes(2 * CHUNK, 1);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    let hash = hashes(&data)[0];
    let owners = cluster.owners(&hash);
    let survivor = *owners.iter().find(|node| **node != 1).unwrap();
    for node in (1..=4).filter(|node| *node != survivor) {
        cluster.state().node(node).chunks.remove(&hash);
    }
    cluster.freeze(survivor);
    let error = cat(&client, "/d/f", &GetOptions::default()).await;
    assert_eq!(error.unwrap_err().code, Code::Unavailable, "not lost");
    let wake = async {
        tokio::time::sleep(ms(3_000)).await;
        cluster.resume(survivor);
    };
    let options = GetOptions::default();
    let (stored, ()) = tokio::join!(cat(&client, "/d/f", &options), wake);
    assert!(stored.unwrap() == data);
}

#[tokio::test(start_paused = true)]
async fn reads_avoid_a_far_node_even_if_the_client_starts_there() {
    let cluster = TestCluster::new(3).with_uploads();
    let data = bytes(20 * CHUNK, 1);
    let writer = cluster.client(None).await;
    put(&writer, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    cluster.faults(|faults| faults.far_nodes = BTreeMap::from([(NodeId(3), ms(200))]));
    for start in [1, 3] {
        let client = cluster.client_at(&[start], None).await;
        cluster.counts();
        assert!(cat(&client, "/d/f", &GetOptions::default()).await.unwrap() == data);
        assert_eq!(cluster.counts().gets.get(&NodeId(3)), None);
    }
    let client = cluster.client_at(&[3], None).await;
    let started = Instant::now();
    let stale = dfs_core::types::ReadLevel::Stale;
    client.fs().stat(path("/d/f"), stale).await.unwrap();
    assert!(started.elapsed() < ms(100), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn unresponsive_sole_owner_is_retried() {
    let cluster = TestCluster::one().with_uploads();
    let client = cluster.client(None).await;
    let data = bytes(2 * CHUNK, 1);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    cluster.faults(|faults| faults.chunk_streams_stall = true);
    let recover = async {
        tokio::time::sleep(ms(5_000)).await;
        cluster.faults(|faults| faults.chunk_streams_stall = false);
    };
    let options = GetOptions::default();
    let (stored, ()) = tokio::join!(cat(&client, "/d/f", &options), recover);
    assert!(stored.unwrap() == data);
}

#[tokio::test(start_paused = true)]
async fn moved_chunks_are_found_at_their_new_owners() {
    let cluster = TestCluster::new(7).with_uploads();
    let client = cluster.client(None).await;
    let data = bytes(10 * CHUNK, 1);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    cluster.faults(|faults| faults.stale_owners = true);
    assert!(cat(&client, "/d/f", &GetOptions::default()).await.unwrap() == data);
}

#[tokio::test(start_paused = true)]
async fn chunk_is_found_on_a_handoff_node() {
    let cluster = TestCluster::new(4).with_uploads();
    let client = cluster.client(None).await;
    let data = bytes(3 * CHUNK, 1);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    for hash in hashes(&data) {
        let owners = cluster.owners(&hash);
        let other = (1..=4).find(|node| !owners.contains(node)).unwrap();
        let mut state = cluster.state();
        let mut chunk = None;
        for owner in owners {
            chunk = chunk.or(state.node(owner).chunks.remove(&hash));
        }
        state.node(other).chunks.insert(hash, chunk.unwrap());
    }
    assert!(cat(&client, "/d/f", &GetOptions::default()).await.unwrap() == data);
}

#[tokio::test(start_paused = true)]
async fn reads_of_a_file_are_spread_over_its_owners() {
    let cluster = TestCluster::new(3).with_uploads();
    let client = cluster.client(None).await;
    let data = bytes(300 * CHUNK, 1);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    cluster.counts();
    assert!(cat(&client, "/d/f", &GetOptions::default()).await.unwrap() == data);
    let gets = cluster.counts().gets;
    assert_eq!(gets.values().sum::<u32>(), 300);
    assert!(gets.values().all(|count| *count > 50), "{gets:?}");
}

#[tokio::test(start_paused = true)]
async fn ack_level_is_sent_with_chunks_and_commit() {
    for ack in [Ack::One, Ack::Quorum, Ack::All] {
        let cluster = TestCluster::new(3).with_uploads();
        let client = cluster.client(None).await;
        let with = |overwrite| PutOptions {
            ack,
            overwrite,
            ..PutOptions::default()
        };
        // Two chunks are written or confirmed, staged and committed.
        let assert_acks_after_reservation = || {
            let acks = cluster.counts().acks.split_off(1);
            assert!(
                acks.len() >= 3 && acks.iter().all(|one| *one == ack),
                "{acks:?}"
            );
        };
        let data = bytes(2 * CHUNK, 1);
        let first = with(Overwrite::IfAbsent);
        put(&client, &data, "/d/f", &first).await.unwrap();
        assert_acks_after_reservation();
        let again = with(Overwrite::Current);
        put(&client, &data, "/d/f", &again).await.unwrap();
        assert_acks_after_reservation();
        put(&client, &bytes(CHUNK, 1), "/d/g", &first)
            .await
            .unwrap();
        assert_eq!(
            cluster.counts().acks,
            [ack],
            "an embedded file is one request"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn owner_lookups_are_batched_or_skipped() {
    let cluster = TestCluster::new(3).with_uploads();
    let client = cluster.client(None).await;
    let options = PutOptions::default();
    // Open connections to all nodes.
    put(&client, &bytes(50 * CHUNK, 1), "/d/warm", &options)
        .await
        .unwrap();
    cluster.counts();
    let started = Instant::now();
    put(&client, &bytes(CHUNK, 2), "/d/small", &options)
        .await
        .unwrap();
    // One request: a millisecond each way.
    assert_eq!(started.elapsed(), ms(2));
    assert!(!cluster.counts().calls.contains_key("Owners"));
    let started = Instant::now();
    put(&client, &bytes(2 * CHUNK, 4), "/d/two", &options)
        .await
        .unwrap();
    // Four round trips: reserve, owner lookup, chunks, commit.
    assert_eq!(started.elapsed(), ms(8));
    put(&client, &bytes(640 * CHUNK, 3), "/d/large", &options)
        .await
        .unwrap();
    let asked = cluster.counts().calls["Owners"];
    assert!(asked < 40, "{asked} times for 640 chunks");

    let alone = TestCluster::one().with_uploads();
    let client = alone.client(None).await;
    put(&client, &bytes(9 * CHUNK, 2), "/d/f", &options)
        .await
        .unwrap();
    assert!(!alone.counts().calls.contains_key("Owners"));
}

#[tokio::test(start_paused = true)]
async fn connections_stay_bounded_in_a_large_cluster() {
    let cluster = TestCluster::new(150).with_uploads();
    let client = cluster.client(None).await;
    let data = bytes(600 * CHUNK, 1);
    let options = PutOptions {
        window_bytes: 16 * CHUNK,
        ..PutOptions::default()
    };
    put(&client, &data, "/d/f", &options).await.unwrap();
    assert!(cluster.counts().dials.len() > 64);
    let open = client.rpc.pool().open_connections();
    assert!(open <= 64, "{open} connections");
    let dir = tempfile::tempdir().unwrap();
    let options = GetOptions {
        window_bytes: 16 * CHUNK,
        ..GetOptions::default()
    };
    let out = dir.path().join("f");
    let got = client
        .files()
        .get_file(path("/d/f"), &out, &options, &NoProgress);
    got.await.unwrap();
    assert!(std::fs::read(&out).unwrap() == data);
    let open = client.rpc.pool().open_connections();
    assert!(open <= 64, "{open} connections");
}
