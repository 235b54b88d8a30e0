//! Tests of what gateways use: bodies within the shared budget, streamed reads, copies, and shared
//! requests.

use crate::NoProgress;
use crate::client::Client;
use crate::testing::{CHUNK, INLINE, SecondShard, TestCluster};
use crate::tests::{bytes, path, put};
use crate::upload::pipeline::compose::PENDING_EXTENTS_MAX;
use crate::{Cancellation, HandleOptions, Input};
use crate::{GetOptions, MemoryPool, Object, ObjectAttrs, ObjectTarget, OpIds, PutOptions};
use bytes::Bytes;
use dfs_access::Facts;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::{EMBEDDED_BYTES_MAX, KIB, MIB, PIN_TTL_MS};
use dfs_core::types::{ChunkHash, ETag, Precondition, ReadLevel, S3Checksum, Xattrs};
use dfs_proto::RequestContext;
use futures::future::join_all;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

type Body = BoxStream<'static, Result<Bytes>>;

fn body(data: &[u8]) -> Body {
    let frames = data.chunks(50_000).map(Bytes::copy_from_slice);
    stream::iter(Vec::from_iter(frames)).map(Ok).boxed()
}

fn target(at: &str) -> ObjectTarget {
    ObjectTarget {
        bucket: path("/d").clone(),
        path: path(at).clone(),
        precondition: Precondition::Supersede,
    }
}

fn attrs(seed: u8) -> ObjectAttrs {
    let md5 = [seed; 16];
    let parts = 0;
    ObjectAttrs {
        xattrs: Xattrs([("user.seed".to_owned(), vec![seed].into())].into()),
        checksum: Some(S3Checksum { md5, parts }),
        ..ObjectAttrs::default()
    }
}

async fn put_body(client: &Client, at: &str, body: Body, size: Option<u64>) -> Result<ETag> {
    let target = target(at);
    let put = client.objects().put(&target, body, size, |_| Ok(attrs(1)));
    Ok(put.await?.etag)
}

async fn open(client: &Client, at: &str) -> Result<Object> {
    let opened = client
        .objects()
        .open(path(at), None, ReadLevel::Linearizable);
    opened.await
}

async fn read(object: &Object, range: Range<u64>) -> Result<Vec<u8>> {
    let pieces: Vec<Bytes> = object.read(range)?.try_collect().await?;
    Ok(pieces.concat())
}

/// Returns a client with these budgets, of a cluster with chunks of 4 MiB.
async fn with_budget(upload_bytes: u64, read_bytes: u64) -> (TestCluster, Client) {
    let cluster = TestCluster::with_chunk_bytes(1, 4 * MIB);
    let memory = MemoryPool::new(read_bytes, upload_bytes);
    let client = cluster.client(None).await.with_memory(memory);
    (cluster, client)
}

fn calls(cluster: &TestCluster, name: &str) -> u32 {
    let calls = &cluster.state().counts.calls;
    calls.get(name).copied().unwrap_or(0)
}

fn uploads(cluster: &TestCluster) -> u64 {
    cluster.state().shard.dir("/d").stats.uploads
}

#[tokio::test(start_paused = true)]
async fn an_object_of_any_size_is_stored_with_its_hash_and_attributes() {
    let (cluster, client) = with_budget(16 * MIB, 16 * MIB).await;
    let embedded = EMBEDDED_BYTES_MAX;
    for size in [0, INLINE, embedded, embedded + 1, 4 * MIB, 9 * MIB + 7] {
        for declared in [Some(size), None] {
            let data = bytes(size, size + u64::from(declared.is_some()));
            let etag = put_body(&client, "/d/a/b", body(&data), declared).await;
            let object = open(&client, "/d/a/b").await.unwrap();
            let file = object.file();
            assert_eq!(file.etag(), etag.unwrap());
            assert_eq!(file.hash(), Some(ChunkHash::of(&data)));
            assert_eq!(file.chunks() == 0, size <= INLINE);
            assert_eq!(file.attrs.extensions.get(), attrs(1).checksum);
            assert_eq!(*object.xattrs(), attrs(1).xattrs);
            for range in [0..size, size / 3..size - size / 5, size..size] {
                let expected = &data[range.start as usize..range.end as usize];
                assert!(read(&object, range).await.unwrap() == expected, "{size}");
            }
            let beyond = read(&object, 0..size + 1).await;
            assert_eq!(beyond.unwrap_err().code, Code::Usage);
        }
    }
    assert_eq!(uploads(&cluster), 0);
}

#[tokio::test(start_paused = true)]
async fn memory_a_pipe_and_a_body_give_the_same_chunks_and_hash() {
    // Chunks of this size end within the leaves of the file's hash tree.
    let cluster = TestCluster::with_chunk_bytes(1, 100_000);
    let client = cluster.client(None).await;
    let options = PutOptions::default();
    for size in [400_000, 450_001] {
        let data = bytes(size, size);
        let [first, second, third] = [1, 2, 3].map(|number| format!("/d/{size}-{number}"));
        let stored = put(&client, &data, &first, &options).await.unwrap();
        assert_eq!(stored.hash, Some(ChunkHash::of(&data)));
        let mut pipe = &data[..];
        let piped = client.files().put(
            Input::Reader(&mut pipe),
            path(&second),
            &options,
            &crate::NoProgress,
        );
        let streamed = client.files().put(
            Input::Body(Box::pin(body(&data)), None),
            path(&third),
            &options,
            &NoProgress,
        );
        for report in [piped.await.unwrap(), streamed.await.unwrap()] {
            assert_eq!(report.hash, stored.hash);
            assert_eq!((report.sent_bytes, report.reused_bytes), (0, size));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_is_verified_before_the_commit() {
    let (cluster, client) = with_budget(16 * MIB, 0).await;
    for size in [10, MIB, 4 * MIB, 5 * MIB] {
        let data = bytes(size, 1);
        for declared in [size - 1, size + 1] {
            let put = put_body(&client, "/d/f", body(&data), Some(declared)).await;
            assert_eq!(put.unwrap_err().code, Code::Usage, "{declared} for {size}");
        }
        // As a checksum in a trailer does, the error follows the last byte.
        let failing = body(&data).chain(stream::iter([Err(Error::unavailable("cut off"))]));
        let put = put_body(&client, "/d/f", failing.boxed(), Some(size)).await;
        assert_eq!(put.unwrap_err().message, "cut off");
        let to = target("/d/f");
        let reject = |_| Err(Error::usage("bad digest"));
        let put = client.objects().put(&to, body(&data), None, reject).await;
        assert_eq!(put.unwrap_err().message, "bad digest");
        let missing = open(&client, "/d/f").await.unwrap_err();
        assert_eq!((missing.code, uploads(&cluster)), (Code::NotFound, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn each_of_many_concurrent_bodies_gets_its_own_md5() {
    let (_cluster, client) = with_budget(16 * MIB, 0).await;
    let put = async |size: u64| {
        let data = bytes(size, size);
        let to = target(&format!("/d/{size}"));
        let mut found = None;
        let finish = |md5| {
            found = Some(md5);
            Ok(attrs(1))
        };
        let put = client.objects().put(&to, body(&data), None, finish);
        put.await.unwrap();
        assert_eq!(found, Some(md5_many::md5(&data)), "{size}");
    };
    let sizes = [
        0,
        1,
        EMBEDDED_BYTES_MAX + 1,
        MIB + 63,
        4 * MIB,
        4 * MIB + 1,
        9 * MIB,
    ];
    join_all(sizes.map(put)).await;
}

#[tokio::test(start_paused = true)]
async fn a_large_body_that_would_be_rejected_is_not_read() {
    let (_cluster, client) = with_budget(16 * MIB, 0).await;
    put_body(&client, "/d/f", body(b"x"), None).await.unwrap();
    let to = ObjectTarget {
        precondition: Precondition::Absent,
        ..target("/d/f")
    };
    let put = client
        .objects()
        .put(&to, stream::pending(), Some(MIB), |_| Ok(attrs(2)));
    let put = timeout(Duration::from_secs(60), put).await.unwrap();
    assert_eq!(put.unwrap_err().code, Code::Exists);
}

#[tokio::test(start_paused = true)]
async fn a_chunk_that_is_lost_before_the_commit_is_sent_again() {
    let (cluster, client) = with_budget(16 * MIB, 0).await;
    for size in [MIB, 9 * MIB] {
        let data = bytes(size, size);
        cluster.faults(|faults| (faults.chunks_lost, faults.lost_replies) = (2, 2));
        put_body(&client, "/d/f", body(&data), None).await.unwrap();
        let object = open(&client, "/d/f").await.unwrap();
        assert!(read(&object, 0..size).await.unwrap() == data);
    }
    let versions = cluster.state().shard.file("/d/f").version.0;
    assert_eq!(versions, 2);
}

#[tokio::test(start_paused = true)]
async fn uploads_read_no_more_than_the_budget_ahead_of_the_cluster() {
    let (cluster, client) = with_budget(4 * MIB, 0).await;
    cluster.faults(|faults| faults.chunk_streams_stall = true);
    let received = Arc::new(AtomicU64::new(0));
    let names = Vec::from_iter((0..16).map(|number| format!("/d/f{number}")));
    let puts = names.iter().map(|name| {
        let received = received.clone();
        let frame = Bytes::from(bytes(64 * KIB, 1));
        let endless = stream::repeat_with(move || {
            received.fetch_add(64 * KIB, Ordering::Relaxed);
            Ok(frame.clone())
        });
        put_body(&client, name, endless.boxed(), Some(1 << 30))
    });
    let stalled = timeout(Duration::from_secs(5), join_all(puts)).await;
    assert!(stalled.is_err());
    let received = received.load(Ordering::Relaxed);
    assert_eq!(received, 4 * MIB + 16 * EMBEDDED_BYTES_MAX);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_sender_does_not_starve_others() {
    // It stalls within a chunk, and between its last byte and its end.
    for sent in [300 * KIB, 4 * MIB] {
        let (_cluster, client) = with_budget(4 * MIB, 0).await;
        let data = bytes(4 * MIB, 1);
        let (first, rest) = data.split_at(sent as usize);
        let first = body(first);
        let rest = body(rest);
        let rest = stream::once(async move {
            sleep(Duration::from_secs(600)).await;
            rest
        });
        let slow = first.chain(rest.flatten()).boxed();
        let slow = put_body(&client, "/d/slow", slow, Some(4 * MIB));
        let fast = async {
            sleep(Duration::from_secs(10)).await;
            let put = put_body(&client, "/d/fast", body(&bytes(8 * MIB, 2)), None);
            timeout(Duration::from_secs(10), put).await
        };
        let (slow, fast) = tokio::join!(slow, fast);
        fast.expect("it got no memory").unwrap();
        slow.unwrap();
        let object = open(&client, "/d/slow").await.unwrap();
        assert_eq!(object.file().hash(), Some(ChunkHash::of(&data)));
        assert!(read(&object, 0..4 * MIB).await.unwrap() == data);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_under_a_repeated_id_is_written_once() {
    let (_cluster, client) = with_budget(16 * MIB, 0).await;
    for size in [10, 5 * MIB] {
        let options = PutOptions {
            op: OpIds::Given(format!("id-{size}")),
            ..PutOptions::default()
        };
        let to = path(&format!("/d/f{size}"));
        let put = |seed| {
            client.files().put(
                Input::Body(Box::pin(body(&bytes(size, seed))), None),
                to,
                &options,
                &NoProgress,
            )
        };
        let first = put(1).await.unwrap();
        assert_eq!(first.hash, Some(ChunkHash::of(&bytes(size, 1))));
        assert_eq!(put(1).await.unwrap().etag, first.etag);
        assert!(put(2).await.unwrap_err().is(Reason::OpIdReused));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_read_keeps_its_version_and_blocks_no_other() {
    let (cluster, client) = with_budget(16 * MIB, 2 * MIB).await;
    let data = bytes(12 * MIB, 1);
    put_body(&client, "/d/f", body(&data), None).await.unwrap();
    let object = open(&client, "/d/f").await.unwrap();
    let mut stalled = object.read(0..12 * MIB).unwrap();
    let first = stalled.try_next().await.unwrap().unwrap();
    put_body(&client, "/d/f", body(b"new"), None).await.unwrap();
    sleep(Duration::from_millis(2 * PIN_TTL_MS)).await;
    assert!(calls(&cluster, "Pin") > 1);
    assert_eq!(cluster.counts().chunks_got, 4, "2 MiB in pieces of 512 KiB");
    assert!(read(&object, 0..12 * MIB).await.unwrap() == data);
    let rest: Vec<Bytes> = stalled.try_collect().await.unwrap();
    assert!([first.to_vec(), rest.concat()].concat() == data);
    assert_eq!(client.memory().read.stats().used_bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_read_blocks_no_get() {
    let (_cluster, client) = with_budget(16 * MIB, 2 * MIB).await;
    let data = bytes(5 * MIB, 1);
    put_body(&client, "/d/f", body(&data), None).await.unwrap();
    let object = open(&client, "/d/f").await.unwrap();
    let mut stalled = object.read(0..5 * MIB).unwrap();
    stalled.try_next().await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("f");
    let options = GetOptions::default();
    let files = client.files();
    let get = files.get_file(path("/d/f"), &out, &options, &NoProgress);
    let got = timeout(Duration::from_secs(60), get).await;
    got.expect("the get is not blocked").unwrap();
    assert!(std::fs::read(&out).unwrap() == data);
}

#[tokio::test(start_paused = true)]
async fn an_idle_pipe_blocks_no_other_upload() {
    let (_cluster, client) = with_budget(4 * MIB, 0).await;
    let data = bytes(MIB, 1);
    let (writer, idle) = tokio::io::duplex(1);
    let mut pipe = tokio::io::AsyncReadExt::chain(&data[..], idle);
    let input = Input::Reader(&mut pipe);
    let options = PutOptions::default();
    let files = client.files();
    let piped = files.put(input, path("/d/piped"), &options, &NoProgress);
    let other = async {
        sleep(Duration::from_secs(1)).await;
        let upload = put_body(&client, "/d/f", body(&data), None);
        let done = timeout(Duration::from_secs(60), upload).await;
        drop(writer);
        done
    };
    let (piped, other) = tokio::join!(piped, other);
    other.expect("the upload is not blocked").unwrap();
    assert_eq!(piped.unwrap().size, MIB);
}

#[tokio::test(start_paused = true)]
async fn reads_that_feed_uploads_finish_within_small_shares() {
    let (cluster, client) = with_budget(2 * MIB, MIB).await;
    let data = bytes(3 * MIB, 1);
    put_body(&client, "/d/f", body(&data), None).await.unwrap();
    cluster.set_latency(Duration::from_millis(1));
    let object = open(&client, "/d/f").await.unwrap();
    let names = ["/d/a", "/d/b", "/d/c", "/d/e"];
    let copies = names.map(|to| put_body(&client, to, object.read(0..3 * MIB).unwrap(), None));
    let copied = timeout(Duration::from_secs(60), join_all(copies)).await;
    assert!(copied.unwrap().iter().all(Result::is_ok));
    for (share, stats) in client.memory().stats() {
        assert_eq!((stats.used_bytes, stats.waiting), (0, 0), "{share}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_returns_no_corrupt_bytes() {
    let (cluster, client) = with_budget(16 * MIB, 16 * MIB).await;
    let data = bytes(3 * MIB, 1);
    put_body(&client, "/d/f", body(&data), None).await.unwrap();
    let object = open(&client, "/d/f").await.unwrap();
    cluster.faults(|faults| faults.flipped = 2);
    assert!(read(&object, 0..3 * MIB).await.unwrap() == data);
    cluster.faults(|faults| faults.flipped = u32::MAX);
    let error = read(&object, 1..3 * MIB).await.unwrap_err();
    assert_eq!(error.code, Code::Corrupt);
    assert_eq!(error.path.as_deref(), Some("/d/f"));
}

#[tokio::test(start_paused = true)]
async fn a_copy_has_the_opened_version_and_moves_no_chunk() {
    let cluster = TestCluster::one();
    let client = cluster.client(None).await;
    // The last takes an upload.
    for size in [
        0,
        INLINE,
        3 * CHUNK,
        (PENDING_EXTENTS_MAX as u64 + 9) * CHUNK,
    ] {
        let from = format!("/d/from{size}");
        let data = vec![7; size as usize];
        let options = PutOptions::default();
        put(&client, &data, &from, &options).await.unwrap();
        let source = open(&client, &from).await.unwrap();
        put_body(&client, &from, body(b"new"), None).await.unwrap();
        cluster.counts();
        let name = format!("/d/{size}/to");
        let mut to = target(&name);
        let etag = client
            .objects()
            .copy(&source, &to, attrs(2))
            .await
            .unwrap()
            .etag;
        let counts = cluster.counts();
        assert_eq!((counts.chunks_put, counts.chunks_got), (0, 0));
        let copy = open(&client, &name).await.unwrap();
        assert_eq!((copy.file().etag(), copy.file().size), (etag, size));
        assert_eq!(copy.file().hash(), source.file().hash());
        assert_eq!(*copy.xattrs(), attrs(2).xattrs);
        let tail = size.saturating_sub(2 * CHUNK);
        assert!(read(&copy, tail..size).await.unwrap() == data[tail as usize..]);
        to.precondition = Precondition::Absent;
        let again = client.objects().copy(&source, &to, attrs(3)).await;
        assert_eq!(again.unwrap_err().code, Code::Exists);
    }
    assert_eq!(uploads(&cluster), 0);
}

#[tokio::test(start_paused = true)]
async fn concurrent_small_calls_share_requests_but_not_results() {
    let cluster = TestCluster::new(3);
    let client = cluster.client(None).await;
    put_body(&client, "/d/0", body(b"0"), None).await.unwrap();
    cluster.counts();
    // The first lies below a file.
    let names = (1..40).map(|number| format!("/d/{number}"));
    let names = Vec::from_iter(std::iter::once("/d/0/x".to_owned()).chain(names));
    let puts = (names.iter()).map(|name| put_body(&client, name, body(name.as_bytes()), None));
    let puts = join_all(puts).await;
    let opens = join_all(names.iter().map(|name| open(&client, name))).await;
    let requests = (calls(&cluster, "Mutate"), calls(&cluster, "Resolve"));
    assert!(matches!(requests, (1..=2, 1..=2)), "{requests:?}");
    for (index, (put, opened)) in puts.into_iter().zip(opens).enumerate() {
        let name = &names[index];
        if index == 0 {
            assert_eq!(put.unwrap_err().path.as_ref(), Some(name));
            assert_eq!(opened.unwrap_err().path.as_ref(), Some(name));
            continue;
        }
        let object = opened.unwrap();
        assert_eq!(object.file().etag(), put.unwrap());
        let content = read(&object, 0..object.file().size).await.unwrap();
        assert_eq!(content, name.as_bytes());
    }
}

#[tokio::test(start_paused = true)]
async fn only_calls_with_equal_contexts_share_a_request() {
    let cluster = TestCluster::one();
    let client = &cluster.client(None).await;
    put_body(client, "/d/f", body(b"0"), None).await.unwrap();
    cluster.counts();
    let opens = (0..40).map(|number| async move {
        let facts = Facts {
            address: Some([10, 0, 0, number % 4].into()),
            ..Facts::default()
        };
        let context = RequestContext {
            facts: Some(facts),
            ..RequestContext::default()
        };
        open(&client.with_context(context), "/d/f").await.unwrap();
    });
    join_all(opens).await;
    assert!((4..=8).contains(&calls(&cluster, "Resolve")));
}

#[tokio::test(start_paused = true)]
async fn a_put_that_was_applied_succeeds_although_another_of_its_request_cannot() {
    for no_quorum in [true, false] {
        let cluster = TestCluster::one();
        let client = cluster.client(None).await;
        put_body(&client, "/d/s/0", body(b"0"), None).await.unwrap();
        // The client does not know of this split.
        cluster.state().second = Some(SecondShard {
            root: Some(path("/d/s").clone()),
            no_quorum,
            ..SecondShard::default()
        });
        let puts = ["/d/a", "/d/s/b"].map(|name| put_body(&client, name, body(b"x"), None));
        let puts = join_all(puts).await;
        assert_eq!(puts[0], Ok(cluster.state().shard.etag("/d/a")));
        assert_eq!(puts[1].is_err(), no_quorum, "{puts:?}");
    }
}

fn interrupted() -> Error {
    Error::new(Code::Interrupted, "the caller has gone")
}

#[tokio::test(start_paused = true)]
async fn the_read_of_a_hole_lets_its_own_task_cancel_it() {
    let client = TestCluster::one().client(None).await;
    let size = 200 * MIB;
    let mut file = client
        .files()
        .create(path("/d/f"), &HandleOptions::default());
    file.truncate(size).await.unwrap();
    file.commit().await.unwrap();
    let cancellation = Cancellation::default();
    let object = open(&client.with_cancellation(&cancellation), "/d/f").await;
    let mut content = object.unwrap().read(0..size).unwrap();
    content.try_next().await.unwrap();
    let cancel = async { cancellation.cancel(interrupted()) };
    let (rest, ()) = futures::future::join(content.try_collect::<Vec<_>>(), cancel).await;
    assert_eq!(rest.err().map(|error| error.code), Some(Code::Interrupted));
}

#[tokio::test(start_paused = true)]
async fn a_cancellation_stops_a_copy_unless_its_commit_was_sent() {
    let cluster = TestCluster::one();
    let other = cluster.client(None).await;
    put_body(&other, "/d/f", body(b"text"), None).await.unwrap();
    let cancellation = Cancellation::default();
    let client = other.with_cancellation(&cancellation);
    let source = open(&client, "/d/f").await.unwrap();
    let copy = async |to| client.objects().copy(&source, &target(to), attrs(1)).await;

    // Only a retry after the cancellation learns the outcome.
    cluster.set_processing_time(Duration::from_millis(100));
    cluster.faults(|faults| faults.lost_replies = 1);
    let cancel = async {
        sleep(Duration::from_millis(50)).await;
        cancellation.cancel(interrupted());
    };
    let (sent, ()) = tokio::join!(copy("/d/sent"), cancel);
    let stored = open(&other, "/d/sent").await.unwrap();
    assert_eq!(sent.unwrap().etag, stored.file().etag());

    assert_eq!(copy("/d/late").await.unwrap_err().code, Code::Interrupted);
    assert_eq!(
        open(&other, "/d/late").await.unwrap_err().code,
        Code::NotFound
    );
}
