//! Tests against a single in-memory node: exactly-once changes, resume, windows and preconditions.

pub(crate) mod exactly_once;
mod first_requests;
pub(crate) mod leaders;
mod levels;
mod locks;
mod membership;
pub(crate) mod owners;
mod partial_routes;
mod quorum;
mod streams;
mod verification;
mod writes;

use crate::Input;
use crate::client::Client;
use crate::testing::{CHUNK, INLINE, TestCluster};
use crate::transfer::progress::{NoProgress, Progress};
use crate::{GetOptions, GetReport, ListOptions, OpIds, OpState, Overwrite, PutOptions, PutReport};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkHash, DfsPath, FileVersion, Gid, Name, Precondition, ReadLevel, Uid};
use dfs_proto::{EntryInfo, Removal};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

/// Parses and leaks a path, so that a request in flight can borrow it.
pub(crate) fn path(text: &str) -> &'static DfsPath {
    Box::leak(Box::new(DfsPath::parse(text).unwrap()))
}

pub(crate) fn bytes(len: u64, seed: u64) -> Vec<u8> {
    let mix = |i: u64| (i ^ seed).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56;
    (0..len).map(|i| mix(i) as u8).collect()
}

/// Records the progress callbacks.
#[derive(Default)]
struct RecordedProgress {
    sums: Mutex<(u64, u64, u64)>,
    failed: Mutex<Vec<Error>>,
    notes: Mutex<Vec<String>>,
}

/// Calls a function just before the entry with this relative path is changed.
pub(crate) struct Before<'a>(pub(crate) &'a str, pub(crate) &'a (dyn Fn() + Sync));

impl Progress for Before<'_> {
    fn planned(&self, _: crate::TreeChange, path: &str) {
        if path == self.0 {
            self.1();
        }
    }
}

impl Progress for RecordedProgress {
    fn shows_total(&self) -> bool {
        true
    }
    fn expect(&self, files: u64, bytes: u64) {
        let mut sums = self.sums.lock();
        sums.0 += files;
        sums.1 += bytes;
    }
    fn advance(&self, bytes: u64) {
        self.sums.lock().2 += bytes;
    }
    fn failed(&self, error: &Error) {
        self.failed.lock().push(error.clone());
    }
    fn note(&self, text: &str) {
        self.notes.lock().push(text.to_owned());
    }
}

pub(crate) async fn put(
    client: &Client,
    data: &[u8],
    to: &str,
    options: &PutOptions,
) -> Result<PutReport> {
    let data = Bytes::copy_from_slice(data);
    client.files().put_bytes(data, path(to), options).await
}

pub(crate) async fn cat(client: &Client, from: &str, options: &GetOptions) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    client
        .files()
        .cat(path(from), &mut out, options, &NoProgress)
        .await?;
    Ok(out)
}

pub(crate) async fn get(client: &Client, from: &str, to: &Path) -> Result<GetReport> {
    let options = GetOptions {
        window_bytes: 4 * CHUNK,
        ..GetOptions::default()
    };
    client
        .files()
        .get_file(path(from), to, &options, &NoProgress)
        .await
}

#[tokio::test(start_paused = true)]
async fn lost_reply_is_retried_and_the_change_is_applied_once() {
    let node = TestCluster::one();
    let client = node.client(None).await;
    node.faults(|faults| {
        faults.lost_replies = 2;
        faults.busy = 1;
    });
    // A second execution would be rejected with `exists`.
    let made = client
        .fs()
        .mkdir(path("/d/a"), 0o755, false, &OpIds::Automatic);
    let made = made.await.unwrap();
    assert_eq!(node.counts().requests, 4);
    let state = client.ops().status(&made.op_id).await.unwrap();
    assert_eq!(state, OpState::Applied(vec![Ok(made.done)]));
}

#[tokio::test(start_paused = true)]
async fn unknown_outcome_is_reported_and_can_be_looked_up() {
    let node = TestCluster::one();
    let client = node.client(None).await;
    node.faults(|faults| faults.lost_replies = u32::MAX);
    let error = client
        .fs()
        .mkdir(path("/d/a"), 0o755, false, &OpIds::Automatic);
    let error = error.await.unwrap_err();
    assert_eq!(
        (error.code, error.may_have_happened),
        (Code::Unavailable, true)
    );
    assert_eq!(error.path.as_deref(), Some("/d/a"));
    node.faults(|faults| faults.lost_replies = 0);
    let hint = error.hint.unwrap();
    let id = hint.split(['`', ' ']).rev().find(|word| word.contains('-'));
    match client.ops().status(id.unwrap()).await.unwrap() {
        OpState::Applied(results) => assert!(results[0].is_ok()),
        other => panic!("expected an applied request: {other:?}"),
    }
    // The session slot is not reused, and the client keeps working.
    let next = client
        .fs()
        .mkdir(path("/d/b"), 0o755, false, &OpIds::Automatic);
    next.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn multi_request_command_is_found_by_its_id() {
    let node = TestCluster::one();
    let client = node.client(None).await;
    let ids = |id: &str| OpIds::Given(id.into());
    assert_eq!(client.ops().status("job").await.unwrap(), OpState::Unknown);
    client.ops().begin(&ids("job")).await.unwrap();
    assert_eq!(client.ops().status("job").await.unwrap(), OpState::Started);
    let first = ids("job.0");
    let made = client.fs().mkdir(path("/d/a"), 0o755, false, &first);
    let made = OpState::Applied(vec![Ok(made.await.unwrap().done)]);
    assert_eq!(client.ops().status("job.0").await.unwrap(), made);
    assert_eq!(client.ops().status("job").await.unwrap(), OpState::Started);
    client.ops().end(&ids("job")).await.unwrap();
    let all = OpState::Applied(Vec::new());
    assert_eq!(client.ops().status("job").await.unwrap(), all);
    // Neither a repeated start marker nor that of another command changes the state.
    client.ops().begin(&ids("job")).await.unwrap();
    client.ops().begin(&ids("other")).await.unwrap();
    client.ops().begin(&OpIds::Automatic).await.unwrap();
    assert_eq!(client.ops().status("job").await.unwrap(), all);
}

#[tokio::test(start_paused = true)]
async fn supplied_id_is_applied_once_across_clients() {
    let node = TestCluster::one().with_uploads();
    let one = node.client(None).await;
    let two = node.client(None).await;
    let ids = OpIds::Given("backup-7".into());
    let first = one
        .fs()
        .mkdir(path("/d/a"), 0o755, false, &ids)
        .await
        .unwrap();
    let again = two
        .fs()
        .mkdir(path("/d/a"), 0o755, false, &ids)
        .await
        .unwrap();
    assert_eq!(first, again);
    assert_eq!(first.op_id, "backup-7");
    let other = two.fs().mkdir(path("/d/b"), 0o755, false, &ids).await;
    assert_eq!(other.unwrap_err().code, Code::Usage);

    // The same holds for small and large puts, although `Current` would now see a newer version.
    for (name, size) in [("small", INLINE), ("large", 5 * CHUNK)] {
        let options = PutOptions {
            op: OpIds::Given(format!("put-{name}")),
            overwrite: Overwrite::Current,
            ..PutOptions::default()
        };
        let to = format!("/d/{name}");
        let first = put(&one, &bytes(size, 1), &to, &options).await.unwrap();
        let again = put(&two, &bytes(size, 1), &to, &options).await.unwrap();
        assert_eq!(
            (first.etag.version, again.etag.version),
            (FileVersion(1), FileVersion(1))
        );
        assert_eq!(first.hash, again.hash);
    }
}

#[tokio::test(start_paused = true)]
async fn expired_session_is_replaced() {
    let node = TestCluster::one();
    let client = node.client(None).await;
    client
        .fs()
        .mkdir(path("/d/a"), 0o755, false, &OpIds::Automatic)
        .await
        .unwrap();
    // Advance the shard's time by two hours, but not the client's clock.
    {
        let mut state = node.state();
        state.shard.time += 2 * dfs_core::limits::SESSION_HORIZON_MS;
        let tick = state.shard.proposal(Vec::new(), Vec::new());
        state.shard.command(&tick);
        let expire =
            dfs_shard::schema::command::MaintenanceTask::ExpireSessionSlots { slots: 1_000 };
        state.shard.run_task(expire);
    }
    // A busy node has not processed the request, so it still counts as sent once.
    node.faults(|faults| faults.busy = 2);
    client
        .fs()
        .mkdir(path("/d/b"), 0o755, false, &OpIds::Automatic)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn content_of_every_size_round_trips() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let dir = tempfile::tempdir().unwrap();
    let sizes = [
        0,
        1,
        INLINE,
        INLINE + 1,
        CHUNK - 1,
        CHUNK,
        CHUNK + 1,
        20 * CHUNK + 7,
    ];
    for (index, size) in sizes.into_iter().enumerate() {
        let data = bytes(size, index as u64);
        let local = dir.path().join(format!("in-{index}"));
        std::fs::write(&local, &data).unwrap();
        let paths = [
            format!("/d/m{index}"),
            format!("/d/f{index}"),
            format!("/d/p{index}"),
        ];
        let options = PutOptions::default();
        let progress = RecordedProgress::default();
        put(&client, &data, &paths[0], &options).await.unwrap();
        let report = client
            .files()
            .put(Input::File(&local), path(&paths[1]), &options, &progress)
            .await
            .unwrap();
        let mut pipe = &data[..];
        client
            .files()
            .put(
                Input::Reader(&mut pipe),
                path(&paths[2]),
                &options,
                &NoProgress,
            )
            .await
            .unwrap();
        assert_eq!(
            (report.size, report.hash),
            (size, Some(ChunkHash::of(&data))),
            "{size}"
        );
        assert_eq!(report.sent_bytes + report.reused_bytes, size);
        assert_eq!(*progress.sums.lock(), (1, size, size));
        for remote in paths {
            assert_eq!(
                cat(&client, &remote, &GetOptions::default()).await.unwrap(),
                data
            );
        }
        let out = dir.path().join(format!("out-{index}"));
        get(&client, &format!("/d/f{index}"), &out).await.unwrap();
        assert_eq!(std::fs::read(&out).unwrap(), data);
        let again = get(&client, &format!("/d/f{index}"), &out).await;
        assert_eq!(again.unwrap_err().code, Code::Exists);
    }
}

#[tokio::test(start_paused = true)]
async fn files_with_an_unknown_size_are_stored_completely() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let local = Path::new("/proc/version");
    let options = PutOptions::default();
    let content = std::fs::read(local).unwrap();
    let put = client
        .files()
        .put(Input::File(local), path("/d/f"), &options, &NoProgress);
    assert_eq!(put.await.unwrap().size, content.len() as u64);
    let get_options = GetOptions::default();
    assert_eq!(cat(&client, "/d/f", &get_options).await.unwrap(), content);

    let local = Path::new("/proc/sys/kernel/random");
    let content = std::fs::read(local.join("boot_id")).unwrap();
    let paths = [
        ("/d/a", OpIds::Automatic),
        ("/d/b", OpIds::Given("job".into())),
    ];
    for (to, op) in paths {
        let progress = RecordedProgress::default();
        let options = PutOptions {
            op,
            ..PutOptions::default()
        };
        let put = client
            .files()
            .put_tree(local, path(to), &options, &progress);
        assert_eq!(put.await.unwrap().files, progress.sums.lock().0);
        assert!(
            progress.failed.lock().is_empty(),
            "{:?}",
            progress.failed.lock()
        );
        let stored = cat(&client, &format!("{to}/boot_id"), &get_options).await;
        assert_eq!(stored.unwrap(), content);
    }
}

#[tokio::test(start_paused = true)]
async fn file_with_several_pages_round_trips() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let data = bytes(1_030 * CHUNK + 5, 3);
    let report = put(&client, &data, "/d/big", &PutOptions::default())
        .await
        .unwrap();
    assert_eq!(
        (report.chunks, report.hash),
        (1_031, Some(ChunkHash::of(&data)))
    );
    assert_eq!(
        cat(&client, "/d/big", &GetOptions::default())
            .await
            .unwrap(),
        data
    );
    let start = 1_023 * CHUNK + 9;
    let end = 1_025 * CHUNK + 1;
    let options = GetOptions {
        range: Some((start, Some(end))),
        ..GetOptions::default()
    };
    let part = cat(&client, "/d/big", &options).await.unwrap();
    assert_eq!(part, data[start as usize..end as usize]);
}

#[tokio::test(start_paused = true)]
async fn requested_chunks_are_received_while_the_reader_pauses() {
    let chunk = 16 * CHUNK;
    let node = TestCluster::with_chunk_bytes(1, chunk).with_uploads();
    let client = node.client(None).await;
    let data = bytes(5 * chunk, 5);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    // The short range of the first chunk arrives long before the others and does not fit in the
    // pipe.
    let start = chunk - 10;
    let options = GetOptions {
        range: Some((start, None)),
        window_bytes: 3 * chunk,
        ..GetOptions::default()
    };
    let (mut to, mut reader) = tokio::io::duplex(9);
    let progress = RecordedProgress::default();
    let reading = client
        .files()
        .cat(path("/d/f"), &mut to, &options, &progress);
    tokio::pin!(reading);
    let paused = tokio::time::timeout(Duration::from_secs(60), &mut reading).await;
    assert!(paused.is_err());
    let received = progress.sums.lock().2;
    assert_eq!(received, 10 + 2 * chunk, "exactly one window was fetched");
    let mut read = vec![0; data.len() - start as usize];
    let (done, taken) = tokio::join!(reading, reader.read_exact(&mut read));
    done.unwrap();
    taken.unwrap();
    assert!(read == data[start as usize..]);
}

/// Yields the bytes of successive writers, with an end of file after each.
struct Fifo(VecDeque<Bytes>);

impl AsyncRead for Fifo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        if let Some(writer) = self.0.front_mut() {
            let len = writer.len().min(to.remaining());
            to.put_slice(&writer.split_to(len));
            if len == 0 {
                self.0.pop_front();
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[tokio::test(start_paused = true)]
async fn a_fifo_ends_with_its_first_writer() {
    let node = TestCluster::with_chunk_bytes(1, 4 * CHUNK).with_uploads();
    let client = node.client(None).await;
    // Less than a chunk, and some chunks and a rest.
    for len in [CHUNK + 1, 9 * CHUNK + 1] {
        let data = bytes(len, 1);
        let next = bytes(len, 2);
        let mut fifo = Fifo([data.clone(), next].map(Bytes::from).into());
        let to = format!("/d/{len}");
        let options = PutOptions::default();
        let put = client
            .files()
            .put(Input::Reader(&mut fifo), path(&to), &options, &NoProgress);
        assert_eq!(put.await.unwrap().size, len);
        let stored = cat(&client, &to, &GetOptions::default()).await;
        assert!(stored.unwrap() == data);
    }
}

#[tokio::test(start_paused = true)]
async fn ranges_beyond_the_end_name_the_size() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    put(&client, &bytes(50, 1), "/d/f", &PutOptions::default())
        .await
        .unwrap();
    let options = GetOptions {
        range: Some((10, Some(51))),
        ..GetOptions::default()
    };
    let error = cat(&client, "/d/f", &options).await.unwrap_err();
    assert_eq!(error.code, Code::Usage);
    assert!(error.message.contains("50 bytes"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn broken_streams_are_retried() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let data = bytes(10 * CHUNK, 5);
    node.faults(|faults| faults.reset_streams = 4);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    node.faults(|faults| {
        faults.reset_streams = 4;
        faults.flipped = 2;
    });
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("f");
    get(&client, "/d/f", &out).await.unwrap();
    assert_eq!(std::fs::read(&out).unwrap(), data);
}

#[tokio::test(start_paused = true)]
async fn bytes_that_fail_verification_are_never_returned() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    put(
        &client,
        &bytes(2 * CHUNK, 5),
        "/d/f",
        &PutOptions::default(),
    )
    .await
    .unwrap();
    node.faults(|faults| faults.flipped = u32::MAX);
    let dir = tempfile::tempdir().unwrap();
    let error = get(&client, "/d/f", &dir.path().join("f"))
        .await
        .unwrap_err();
    assert_eq!(error.code, Code::Corrupt);
    assert_eq!(error.path.as_deref(), Some("/d/f"));
    assert!(!dir.path().join("f").exists());
    assert!(cat(&client, "/d/f", &GetOptions::default()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn corruption_in_the_middle_of_a_chunk_is_reported_as_corrupt() {
    let node = TestCluster::with_chunk_bytes(1, 2 << 20).with_uploads();
    let client = node.client(None).await;
    let data = bytes(3 << 20, 5);
    let options = PutOptions::default();
    put(&client, &data, "/d/f", &options).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("f");
    node.faults(|faults| faults.corrupt_at = Some(1_500_000));
    let error = get(&client, "/d/f", &out).await.unwrap_err();
    assert_eq!(error.code, Code::Corrupt);
    node.faults(|faults| faults.corrupt_at = None);
    get(&client, "/d/f", &out).await.unwrap();
    assert_eq!(std::fs::read(&out).unwrap(), data);
}

#[tokio::test(start_paused = true)]
async fn unchanged_chunks_are_not_sent_again() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let mut data = bytes(100 * CHUNK, 5);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    node.counts();
    data[(37 * CHUNK) as usize] ^= 1;
    let options = PutOptions {
        overwrite: Overwrite::Current,
        ..PutOptions::default()
    };
    let report = put(&client, &data, "/d/f", &options).await.unwrap();
    assert_eq!(
        (report.sent_bytes, report.reused_bytes),
        (CHUNK, 99 * CHUNK)
    );
    assert_eq!(node.counts().chunks_put, 1);
    assert_eq!(report.etag.version, FileVersion(2));
    let old = GetOptions {
        version: Some(FileVersion(1)),
        ..GetOptions::default()
    };
    assert_eq!(
        cat(&client, "/d/f", &old).await.unwrap(),
        bytes(100 * CHUNK, 5)
    );
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_put_sends_only_what_is_missing() {
    let node = TestCluster::one().with_uploads();
    let dir = tempfile::tempdir().unwrap();
    let local = dir.path().join("local");
    let data = bytes(40 * CHUNK, 9);
    std::fs::write(&local, &data).unwrap();
    let options = PutOptions {
        window_bytes: 4 * CHUNK,
        ..PutOptions::default()
    };
    node.faults(|faults| faults.chunks_until_down = Some(20));
    let client = node.client(None).await;
    let error = client
        .files()
        .put(Input::File(&local), path("/d/f"), &options, &NoProgress)
        .await;
    let error = error.unwrap_err();
    assert_eq!(error.code, Code::Unavailable);
    assert!(error.hint.unwrap().contains("same command again"));
    assert!(
        client
            .fs()
            .stat(path("/d/f"), ReadLevel::Linearizable)
            .await
            .is_err()
    );
    let first = node.counts().chunks_put;

    node.faults(|faults| faults.chunks_until_down = None);
    let client = node.client(None).await;
    let report = client
        .files()
        .put(Input::File(&local), path("/d/f"), &options, &NoProgress)
        .await
        .unwrap();
    assert_eq!(first + node.counts().chunks_put, 40);
    assert_eq!(report.reused_bytes, u64::from(first) * CHUNK);
    assert_eq!(
        cat(&client, "/d/f", &GetOptions::default()).await.unwrap(),
        data
    );
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_get_fetches_only_what_is_missing() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let data = bytes(20 * CHUNK, 4);
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("f");
    // One chunk is temporarily missing on the node.
    let lost = ChunkHash::of(&data[(19 * CHUNK) as usize..]);
    let kept = node.state().chunks().remove(&lost).unwrap();
    assert!(get(&client, "/d/f", &out).await.is_err());
    assert!(!out.exists());
    node.state().chunks().insert(lost, kept);
    node.counts();
    let report = get(&client, "/d/f", &out).await.unwrap();
    assert!(report.kept_bytes > 0, "{report:?}");
    assert_eq!(
        u64::from(node.counts().chunks_got) * CHUNK,
        report.fetched_bytes
    );
    assert_eq!(std::fs::read(&out).unwrap(), data);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

/// Interrupts a get of `/d/f`, whose content is `data`, which leaves a part file and its state in
/// `dir`.
async fn interrupt_get(node: &TestCluster, client: &Client, data: &[u8], dir: &Path) {
    let lost = ChunkHash::of(&data[data.len() - CHUNK as usize..]);
    let kept = node.state().chunks().remove(&lost).unwrap();
    assert!(get(client, "/d/f", &dir.join("f")).await.is_err());
    node.state().chunks().insert(lost, kept);
    assert_eq!(std::fs::read_dir(dir).unwrap().count(), 2);
}

#[tokio::test(start_paused = true)]
async fn tree_put_skips_the_part_file_of_an_interrupted_get() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let data = bytes(20 * CHUNK, 4);
    let options = PutOptions::default();
    let progress = RecordedProgress::default();
    put(&client, &data, "/d/f", &options).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    interrupt_get(&node, &client, &data, dir.path()).await;
    std::fs::write(dir.path().join(".mine.dfs-part"), "my own").unwrap();
    let report = client
        .files()
        .put_tree(dir.path(), path("/d/t"), &options, &progress);
    assert_eq!(report.await.unwrap().files, 1);
    assert_eq!(progress.notes.lock().len(), 2);
    let mine = cat(&client, "/d/t/.mine.dfs-part", &GetOptions::default()).await;
    assert_eq!(mine.unwrap(), b"my own");
    get(&client, "/d/f", &dir.path().join("f")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn outdated_part_file_is_replaced_and_a_non_resumable_one_removed() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let data = bytes(20 * CHUNK, 4);
    let options = PutOptions::default();
    put(&client, &data, "/d/f", &options).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    interrupt_get(&node, &client, &data, dir.path()).await;
    let newer = bytes(20 * CHUNK, 5);
    let overwrite = PutOptions {
        overwrite: Overwrite::Current,
        ..PutOptions::default()
    };
    put(&client, &newer, "/d/f", &overwrite).await.unwrap();
    let out = dir.path().join("f");
    let report = get(&client, "/d/f", &out).await.unwrap();
    assert_eq!(report.kept_bytes, 0);
    assert_eq!(std::fs::read(&out).unwrap(), newer);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);

    // The download of a range is not resumable.
    node.state().chunks().clear();
    let part = GetOptions {
        range: Some((1, None)),
        ..GetOptions::default()
    };
    let other = dir.path().join("g");
    let failed = client
        .files()
        .get_file(path("/d/f"), &other, &part, &NoProgress);
    assert_eq!(failed.await.unwrap_err().code, Code::Corrupt);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[tokio::test(start_paused = true)]
async fn tree_with_names_like_part_files_round_trips() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let options = PutOptions::default();
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("source");
    let back = dir.path().join("back");
    std::fs::create_dir(&source).unwrap();
    // The other files finish while the large one is still in flight.
    let names = [
        ("big", 200),
        (".big.dfs-part", 2),
        (".big.dfs-part.state", 3),
    ];
    for (name, chunks) in names {
        std::fs::write(source.join(name), bytes(chunks * CHUNK, chunks)).unwrap();
    }
    let put = client
        .files()
        .put_tree(&source, path("/d/t"), &options, &NoProgress);
    put.await.unwrap();
    let options = GetOptions {
        force: true,
        ..GetOptions::default()
    };
    for _ in 0..2 {
        let got = client
            .files()
            .get_tree(path("/d/t"), &back, &options, &NoProgress);
        assert_eq!(got.await.unwrap().failed, 0);
        let same = std::process::Command::new("diff")
            .arg("-r")
            .args([&source, &back])
            .status();
        assert!(same.unwrap().success());
    }
}

#[tokio::test(start_paused = true)]
async fn preconditions_prevent_overwriting_unseen_versions() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let with = |overwrite| PutOptions {
        overwrite,
        ..PutOptions::default()
    };
    for (to, size) in [("/d/small", 10), ("/d/large", 3 * CHUNK)] {
        let data = bytes(size, 1);
        let first = put(&client, &data, to, &with(Overwrite::IfAbsent))
            .await
            .unwrap();
        let error = put(&client, &data, to, &with(Overwrite::IfAbsent))
            .await
            .unwrap_err();
        assert_eq!(error.code, Code::Exists);
        assert_eq!(error.path.as_deref(), Some(to));
        let second = put(&client, &bytes(size, 2), to, &with(Overwrite::Current))
            .await
            .unwrap();
        assert_eq!(second.etag.version, FileVersion(2));
        let stale = with(Overwrite::IfMatch(first.etag));
        let error = put(&client, &data, to, &stale).await.unwrap_err();
        assert_eq!(
            (error.code, error.current_etag().map(|etag| etag.version.0)),
            (Code::Conflict, Some(2))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_changes_while_it_is_put_is_not_stored() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let dir = tempfile::tempdir().unwrap();
    let local = dir.path().join("local");
    std::fs::write(&local, bytes(30 * CHUNK, 9)).unwrap();
    struct Touch(std::path::PathBuf);
    impl Progress for Touch {
        fn advance(&self, _: u64) {
            std::fs::write(&self.0, bytes(30 * CHUNK + 1, 8)).unwrap();
        }
    }
    let options = PutOptions::default();
    let touch = Touch(local.clone());
    let error = client
        .files()
        .put(Input::File(&local), path("/d/f"), &options, &touch)
        .await;
    let error = error.unwrap_err();
    assert_eq!(error.code, Code::Conflict);
    assert_eq!(error.path, Some(local.display().to_string()));
    assert!(
        client
            .fs()
            .stat(path("/d/f"), ReadLevel::Linearizable)
            .await
            .is_err()
    );
    // The reservation was aborted, so nothing is left to expire.
    assert!(
        node.state()
            .shard
            .keys(dfs_shard::schema::keys::UPLOADS)
            .is_empty()
    );
}

#[tokio::test(start_paused = true)]
async fn a_junction_does_not_get_the_attributes_of_what_has_replaced_it() {
    let node = TestCluster::one();
    let client = node.client(None).await;
    let level = ReadLevel::Linearizable;
    let present = client.fs().stat(path("/d"), level).await.unwrap();
    let name = path("/d").name().unwrap();
    let kind = present.kind();
    let former = dfs_core::types::FileId(present.id().0 + 1);
    let bare = |id| EntryInfo::Bare { id, kind };
    let mut entries = [(name.clone(), bare(present.id())), (name, bare(former))];
    let filled = client
        .fs()
        .fill_child_shard_attrs(path("/"), &mut entries, level);
    filled.await.unwrap();
    assert_eq!(entries.map(|(_, info)| info), [present, bare(former)]);
}

#[tokio::test(start_paused = true)]
async fn listings_are_paged_and_limited() {
    let node = TestCluster::one();
    let client = node.client(None).await;
    let ops = (0..30).map(|i| dfs_shard::testing::mkdir(&format!("/d/n{i:02}")));
    let made = client
        .fs()
        .change_many(ops.collect(), &OpIds::Automatic)
        .await;
    assert!(made.unwrap().iter().all(Result::is_ok));
    let all = client
        .fs()
        .list(path("/d"), ListOptions::default())
        .all()
        .await
        .unwrap();
    assert_eq!((all.entries.len(), all.next), (30, None));
    let options = ListOptions {
        limit: Some(10),
        after: Some(Name::parse("n04").unwrap()),
        ..ListOptions::default()
    };
    let some = client.fs().list(path("/d"), options).all().await.unwrap();
    assert_eq!(some.entries[0].0.as_str(), "n05");
    assert_eq!(some.next.unwrap().as_str(), "n14");
    let plain = ListOptions::default();
    let known = client
        .fs()
        .list_page(path("/d"), None, 0, Some(all.dir), &plain);
    assert_eq!(known.await.unwrap(), None);
    let removed = client.fs().remove(
        path("/d/n03"),
        Removal::Tree,
        Precondition::Any,
        &OpIds::Automatic,
    );
    removed.await.unwrap();
    let missing = client
        .fs()
        .list(path("/d/n03"), ListOptions::default())
        .all()
        .await;
    assert_eq!(missing.unwrap_err().code, Code::NotFound);
}

#[tokio::test(start_paused = true)]
async fn tree_round_trips_and_single_failures_do_not_stop_it() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("source");
    std::fs::create_dir_all(source.join("a/b/empty")).unwrap();
    for i in 0..700 {
        let at = ["", "a", "a/b"][i % 3];
        std::fs::write(
            source.join(at).join(format!("f{i}")),
            bytes(i as u64 % 90, 1),
        )
        .unwrap();
    }
    std::fs::write(source.join("a/large"), bytes(9 * CHUNK + 1, 2)).unwrap();
    // Too long once its bytes are escaped.
    let bad_name = source.join(OsStr::from_bytes(&[0xff; 86]));
    std::fs::write(&bad_name, "").unwrap();

    let progress = RecordedProgress::default();
    let options = PutOptions::default();
    let put = client
        .files()
        .put_tree(&source, path("/d/t"), &options, &progress)
        .await
        .unwrap();
    assert_eq!((put.dirs, put.files, put.failed), (4, 701, 1));
    assert_eq!(
        progress.failed.lock()[0].path,
        Some(bad_name.display().to_string())
    );
    let sums = *progress.sums.lock();
    assert_eq!(
        (sums.0, sums.1),
        (701, sums.2),
        "all announced bytes were transferred"
    );

    let back = dir.path().join("back");
    let progress = RecordedProgress::default();
    let options = GetOptions::default();
    let got = client
        .files()
        .get_tree(path("/d/t"), &back, &options, &progress)
        .await
        .unwrap();
    assert_eq!((got.dirs, got.files, got.failed), (4, 701, 0));
    assert_eq!(got.bytes, put.bytes);
    std::fs::remove_file(bad_name).unwrap();
    let same = std::process::Command::new("diff")
        .arg("-r")
        .args([&source, &back])
        .status();
    assert!(same.unwrap().success());

    // A second put overwrites nothing and reports each file as existing.
    let progress = RecordedProgress::default();
    let options = PutOptions::default();
    let again = client
        .files()
        .put_tree(&source, path("/d/t"), &options, &progress)
        .await
        .unwrap();
    assert_eq!((again.files, again.failures()), (0, 701));
    assert!(
        progress
            .failed
            .lock()
            .iter()
            .all(|error| error.code == Code::Exists)
    );
}

#[tokio::test(start_paused = true)]
async fn names_of_other_users_cost_one_request_and_the_callers_none() {
    let node = TestCluster::one();
    let client = node.client(None).await;
    let mut names = client.fs().account_names();
    for (id, requests) in [(1_000, None), (0, Some(1)), (77, None)] {
        names.learn(&client, Uid(id), Gid(id)).await.unwrap();
        assert_eq!(node.counts().calls.get("Accounts").copied(), requests);
    }
    let users = [1_000, 0, 77].map(|id| names.user(Uid(id)));
    assert_eq!(users, ["ann", "root", "77"]);
}
