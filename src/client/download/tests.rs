//! Tests of downloads against the in-memory cluster: ranges, long reads and directories.

use crate::api::options::OpIds;
use crate::client::Client;
use crate::download::options::GetOptions;
use crate::download::read_ahead::ReadAhead;
use crate::download::reader::Reader;
use crate::handle::HandleOptions;
use crate::testing::{CHUNK, TestCluster};
use crate::tests::{bytes, cat, path, put};
use crate::transfer::progress::NoProgress;
use crate::transfer::report::TreeReport;
use crate::upload::options::{Overwrite, PutOptions};
use dfs_core::error::{Code, Reason};
use dfs_core::limits::{
    CHUNK_BYTES_MAX, GROUP_BYTES, PAGE_EXTENTS_MAX, PIN_TTL_MS, RELEASE_DELAY_MS,
    UNPINNED_READ_BYTES_MAX,
};
use dfs_core::types::{ChunkHash, ChunkRange, Extent, Precondition, ReadLevel};
use dfs_proto::{Body, Data};
use dfs_shard::schema::command::MaintenanceTask;
use dfs_shard::schema::keys;
use futures::StreamExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout};

async fn cluster_with(chunk_bytes: u64, data: &[u8]) -> (TestCluster, Client) {
    let cluster = TestCluster::with_chunk_bytes(1, chunk_bytes);
    let client = cluster.client(None).await;
    let options = PutOptions::default();
    put(&client, data, "/d/f", &options).await.unwrap();
    cluster.counts();
    (cluster, client)
}

fn calls(cluster: &TestCluster, name: &str) -> u32 {
    let calls = &cluster.state().counts.calls;
    calls.get(name).copied().unwrap_or(0)
}

#[tokio::test(start_paused = true)]
async fn part_of_a_chunk_is_verified() {
    let data = bytes(16 * GROUP_BYTES, 1);
    let (cluster, client) = cluster_with(8 * GROUP_BYTES, &data).await;
    let start = 5 * GROUP_BYTES + 1;
    let end = 10 * GROUP_BYTES + 2;
    let options = GetOptions {
        range: Some((start, Some(end))),
        force: true,
        ..GetOptions::default()
    };
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("f");
    let get = || {
        client
            .files()
            .get_file(path("/d/f"), &out, &options, &NoProgress)
    };
    let expected = &data[start as usize..end as usize];
    cluster.faults(|faults| faults.flipped = 2);
    assert!(cat(&client, "/d/f", &options).await.unwrap() == expected);
    cluster.faults(|faults| faults.flipped = 2);
    get().await.unwrap();
    assert!(std::fs::read(&out).unwrap() == expected);
    cluster.faults(|faults| faults.flipped = u32::MAX);
    assert_eq!(get().await.unwrap_err().code, Code::Corrupt);
    let read = cat(&client, "/d/f", &options).await;
    assert_eq!(read.unwrap_err().code, Code::Corrupt);
}

#[tokio::test(start_paused = true)]
async fn each_request_says_what_its_stream_wants_of_the_chunk() {
    let data = bytes(4 << 20, 1);
    let (cluster, client) = cluster_with(2 << 20, &data).await;
    let options = GetOptions::default();
    let version = client.fs().open_source(path("/d/f"), &options).await;
    let reader = Arc::new(Reader::open(Arc::new(version.unwrap())).unwrap());
    let pieces = reader.stream(100..3 << 20, ReadAhead::fixed(1 << 20));
    assert!(pieces.all(|piece| async move { piece.is_ok() }).await);
    let mut spans = cluster.counts().spans;
    assert!(spans.len() > 2, "{spans:?}");
    spans.sort_by_key(|span| span.end);
    spans.dedup();
    assert_eq!(spans, [0..1 << 20, 100..2 << 20]);
}

#[tokio::test(start_paused = true)]
async fn every_read_of_an_entire_file_detects_chunks_in_the_wrong_order() {
    let content = bytes(2 * CHUNK, 1);
    let (cluster, client) = cluster_with(CHUNK, &content).await;
    let mut extents = Vec::new();
    for (index, chunk) in content.chunks(CHUNK as usize).enumerate().rev() {
        let name = format!("/d/{index}");
        put(&client, chunk, &name, &PutOptions::default())
            .await
            .unwrap();
        extents.push(Extent::Chunk(ChunkRange::entire(
            ChunkHash::of(chunk),
            CHUNK as u32,
        )));
    }
    let body = Body::Replace {
        data: Data {
            staged: None,
            extents,
        },
        hash: Some(ChunkHash::of(&content)),
        checksum: None,
    };
    let write = dfs_shard::testing::write("/d/g", body, Precondition::Absent);
    cluster.state().shard.op(write);

    let file = path("/d/g");
    let options = GetOptions::default();
    let dir = tempfile::tempdir().unwrap();
    let local = dir.path().join("g");
    let handle = client
        .files()
        .open(file, &HandleOptions::default())
        .await
        .unwrap();
    let object = client
        .objects()
        .open(file, None, ReadLevel::Linearizable)
        .await
        .unwrap();
    let mut stream = object.read(0..2 * CHUNK).unwrap();
    stream.next().await.unwrap().unwrap();
    for error in [
        // The error replaces the last piece, so that an HTTP client sees a short body.
        stream.next().await.unwrap().unwrap_err(),
        cat(&client, "/d/g", &options).await.unwrap_err(),
        client
            .files()
            .get_file(file, &local, &options, &NoProgress)
            .await
            .unwrap_err(),
        handle.read_at(0, usize::MAX).await.unwrap_err(),
    ] {
        assert!(error.message.contains("file hash mismatch"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_read_renews_its_pin_and_proofs() {
    let data = bytes(40 * CHUNK, 1);
    let (cluster, client) = cluster_with(CHUNK, &data).await;
    let options = GetOptions {
        window_bytes: 2 * CHUNK,
        ..GetOptions::default()
    };
    assert!(cat(&client, "/d/f", &options).await.unwrap() == data);
    assert_eq!(calls(&cluster, "Pin"), 0, "a short read needs no pin");

    let (mut to, mut from) = tokio::io::duplex(10);
    let mut reading = client
        .files()
        .cat(path("/d/f"), &mut to, &options, &NoProgress);
    let _ = timeout(Duration::from_secs(1), &mut reading).await;
    // The read is not even polled.
    tokio::time::sleep(Duration::from_millis(2 * PIN_TTL_MS)).await;
    assert_eq!(calls(&cluster, "Pin"), 6);
    let mut read = vec![0; data.len()];
    let (done, _) = tokio::join!(reading, from.read_exact(&mut read));
    done.unwrap();
    assert!(read == data);
    assert_eq!(calls(&cluster, "Pin"), 7, "it is released");
}

#[tokio::test(start_paused = true)]
async fn a_read_of_many_bytes_or_pages_pins_at_once() {
    let large = ChunkRange::entire(ChunkHash([1; 32]), CHUNK_BYTES_MAX as u32);
    let small = ChunkRange::entire(ChunkHash([2; 32]), 1);
    for (range, count, wanted, pins) in [
        (large, PAGE_EXTENTS_MAX, UNPINNED_READ_BYTES_MAX, 0),
        (large, PAGE_EXTENTS_MAX, UNPINNED_READ_BYTES_MAX + 1, 1),
        (small, PAGE_EXTENTS_MAX + 1, 1, 1),
    ] {
        let (cluster, client) = cluster_with(CHUNK, b"").await;
        let data = Data {
            staged: None,
            extents: vec![Extent::Chunk(range); count],
        };
        let body = Body::Replace {
            data,
            hash: None,
            checksum: None,
        };
        let write = dfs_shard::testing::write("/d/g", body, Precondition::Absent);
        cluster.state().shard.op(write);
        let version = client
            .files()
            .open_version(path("/d/g"), None, ReadLevel::Linearizable);
        let version = version.await.unwrap();
        version.expect_to_read(wanted);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(calls(&cluster, "Pin"), pins, "{wanted} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_version_that_is_dropped_without_a_pin_has_expired_and_is_not_corrupt() {
    let (cluster, client) = cluster_with(CHUNK, &bytes(40 * CHUNK, 1)).await;
    let options = GetOptions {
        window_bytes: 2 * CHUNK,
        ..GetOptions::default()
    };
    let (mut to, mut from) = tokio::io::duplex(10);
    let mut reading = client
        .files()
        .cat(path("/d/f"), &mut to, &options, &NoProgress);
    let _ = timeout(Duration::from_secs(1), &mut reading).await;
    {
        let mut state = cluster.state();
        let remove = dfs_shard::testing::remove("/d/f", dfs_proto::Removal::File);
        state.shard.op(remove);
        state.shard.purge_all();
        state.shard.time += 2 * RELEASE_DELAY_MS;
        let rows = state.shard.keys(keys::RELEASED);
        let records = 100;
        let drop_released = MaintenanceTask::DropReleased { rows, records };
        state.shard.run_task(drop_released);
        state.chunks().clear();
    }
    let mut sink = tokio::io::sink();
    let error = tokio::select! {
        done = reading => done.unwrap_err(),
        _ = tokio::io::copy(&mut from, &mut sink) => unreachable!(),
    };
    assert!(error.is(Reason::VersionExpired), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_bandwidth_limit_spaces_out_requests_even_beyond_the_life_of_a_proof() {
    let data = bytes(32 * GROUP_BYTES, 1);
    let (cluster, client) = cluster_with(32 * GROUP_BYTES, &data).await;
    let options = GetOptions {
        bytes_per_second: Some(1_024),
        ..GetOptions::default()
    };
    let started = Instant::now();
    assert!(cat(&client, "/d/f", &options).await.unwrap() == data);
    assert!((1_980..2_100).contains(&started.elapsed().as_secs()));
    assert!((32..36).contains(&cluster.counts().chunks_got));
}

/// The directories of the test tree. Each contains a distinct file of two chunks.
const STORED: [(&str, u16); 4] = [
    ("", 0o700),
    ("shared", 0o777),
    ("closed", 0o550),
    ("closed/below", 0o500),
];

/// A cluster with the test tree, and a local directory for it.
struct Tree {
    cluster: TestCluster,
    client: Client,
    local: tempfile::TempDir,
}

impl Tree {
    async fn new() -> Tree {
        let (cluster, client) = cluster_with(CHUNK, b"").await;
        let options = PutOptions::default();
        for (at, mode) in STORED {
            let at = format!("/d/t/{at}");
            let made = client
                .fs()
                .mkdir(path(&at), 0o700, false, &OpIds::Automatic);
            made.await.unwrap();
            let file = format!("{at}/f");
            let data = bytes(2 * CHUNK, u64::from(mode));
            put(&client, &data, &file, &options).await.unwrap();
        }
        for (at, mode) in STORED {
            let at = format!("/d/t/{at}");
            let attrs = dfs_proto::AttrChanges::mode(mode);
            let changed = client.fs().set_attrs(path(&at), attrs, &OpIds::Automatic);
            changed.await.unwrap();
        }
        let local = tempfile::tempdir().unwrap();
        Tree {
            cluster,
            client,
            local,
        }
    }

    fn local(&self, below: &str) -> std::path::PathBuf {
        self.local.path().join("out").join(below)
    }

    async fn get(&self, force: bool) -> dfs_core::error::Result<TreeReport> {
        let options = GetOptions {
            force,
            ..GetOptions::default()
        };
        let from = path("/d/t");
        let to = self.local("");
        self.client
            .files()
            .get_tree(from, &to, &options, &NoProgress)
            .await
    }

    fn modes(&self) -> [u32; 4] {
        STORED.map(|(at, _)| self.local(at).metadata().unwrap().mode() & 0o777)
    }
}

impl Drop for Tree {
    /// Makes the directories writable; otherwise only root could remove them.
    fn drop(&mut self) {
        for (at, _) in STORED {
            set_mode(&self.local(at), 0o700);
        }
    }
}

fn set_mode(path: &Path, mode: u32) {
    let _ = std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode));
}

#[tokio::test(start_paused = true)]
async fn a_second_run_finishes_the_tree_and_keeps_what_is_there() {
    let tree = Tree::new().await;
    let lost = ChunkHash::of(&bytes(CHUNK, 0o500));
    let kept = tree.cluster.state().chunks().remove(&lost).unwrap();
    assert_eq!(tree.get(false).await.unwrap().failures(), 1);
    tree.cluster.state().chunks().insert(lost, kept);
    // The same size and time do not make a file a copy.
    let edited = std::fs::File::options().write(true).open(tree.local("f"));
    let edited = edited.unwrap();
    let mtime = tree.local("f").metadata().unwrap().modified();
    std::os::unix::fs::FileExt::write_all_at(&edited, b"mine", 0).unwrap();
    edited.set_modified(mtime.unwrap()).unwrap();

    let second = tree.get(false).await.unwrap();
    assert_eq!((second.files, second.failures()), (3, 1));
    assert!(second.reused_bytes >= 4 * CHUNK, "{second:?}");
    assert!(std::fs::read(tree.local("f")).unwrap().starts_with(b"mine"));
    assert_eq!(tree.get(true).await.unwrap().transferred_bytes, 2 * CHUNK);
    assert_eq!(tree.modes(), [0o700, 0o777, 0o550, 0o500]);
}

#[tokio::test(start_paused = true)]
async fn read_only_directories_are_restored_after_an_unfinished_get() {
    let tree = Tree::new().await;
    tree.get(false).await.unwrap();
    let options = PutOptions {
        overwrite: Overwrite::Current,
        ..PutOptions::default()
    };
    let changed = bytes(2 * CHUNK, 1);
    let replace = put(&tree.client, &changed, "/d/t/closed/f", &options);
    replace.await.unwrap();
    tree.cluster.state().faults.chunk_streams_stall = true;
    for is_dropped in [true, false] {
        let mut got = Box::pin(tree.get(true));
        assert!(timeout(Duration::from_millis(500), &mut got).await.is_err());
        // Check the mode, because root could write to the directory anyway.
        assert_eq!(tree.modes(), [0o700, 0o777, 0o750, 0o500]);
        if is_dropped {
            drop(got)
        } else {
            assert_eq!(got.await.unwrap_err().code, Code::Unavailable)
        }
        // Let the tasks on the blocking pool finish first.
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(tree.modes(), [0o700, 0o777, 0o550, 0o500]);
    }
    tree.cluster.state().faults.chunk_streams_stall = false;
    assert_eq!(tree.get(true).await.unwrap().failures(), 0);
    assert!(std::fs::read(tree.local("closed/f")).unwrap() == changed);
}

#[tokio::test(start_paused = true)]
async fn a_directory_with_another_mode_keeps_it_and_is_counted() {
    let tree = Tree::new().await;
    std::fs::create_dir_all(tree.local("closed")).unwrap();
    set_mode(&tree.local(""), 0o755);
    // As a get leaves it when it is killed.
    set_mode(&tree.local("closed"), 0o750);
    assert_eq!(tree.get(false).await.unwrap().not_kept.dir_attrs, 1);
    assert_eq!(tree.modes(), [0o755, 0o777, 0o550, 0o500]);
}

#[tokio::test(start_paused = true)]
async fn small_files_are_opened_in_batches() {
    let tree = Tree::new().await;
    for number in 0..200 {
        let at = format!("/d/t/shared/{number}");
        let options = PutOptions::default();
        put(&tree.client, b"x", &at, &options).await.unwrap();
    }
    tree.cluster.counts();
    assert_eq!(tree.get(false).await.unwrap().files, 204);
    assert!(calls(&tree.cluster, "Resolve") <= 8);
}
