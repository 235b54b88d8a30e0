//! Tests against an in-memory cluster: resent requests, files that change concurrently, and long
//! uploads.

use crate::Input;
use crate::client::Client;
use crate::state::opid::OpId;
use crate::testing::{CHUNK, INLINE, SECOND, SecondShard, TestCluster};
use crate::tests::{bytes, cat, get, path, put};
use crate::transfer::progress::{NoProgress, Progress};
use crate::{GetOptions, OpIds, OpState, Overwrite, PutOptions, PutReport};
use dfs_core::error::{Code, Error, Reason};
use dfs_core::types::{ChunkHash, FileVersion, GroupId, Precondition, Replacement};
use dfs_proto::Removal;
use dfs_shard::schema::command::MaintenanceTask;
use dfs_shard::testing;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};

fn with_op_id(id: &str) -> PutOptions {
    PutOptions {
        op: OpIds::Given(id.into()),
        ..PutOptions::default()
    }
}

/// Extracts the operation id from the hint of an unknown-outcome error.
fn op_id_in_hint(error: &Error) -> String {
    let hint = error.hint.clone().unwrap();
    let mut words = hint.split(['`', ' ']);
    words.rfind(|word| word.contains('-')).unwrap().to_owned()
}

/// A reader that replaces the target file before it yields its bytes.
struct ReplacingReader<'a> {
    node: &'a TestCluster,
    data: &'a [u8],
    done: bool,
}

impl AsyncRead for ReplacingReader<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        if !self.done {
            self.done = true;
            let mut state = self.node.state();
            state.shard.op(testing::remove("/d/f", Removal::File));
            state.shard.put("/d/f", "theirs", Precondition::Absent);
        }
        let len = self.data.len().min(to.remaining());
        let (now, later) = self.data.split_at(len);
        to.put_slice(now);
        self.data = later;
        Poll::Ready(Ok(()))
    }
}

#[tokio::test(start_paused = true)]
async fn overwrite_fails_if_the_file_was_recreated_meanwhile() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    for size in [INLINE, 3 * CHUNK] {
        let first = put(&client, b"mine", "/d/f", &PutOptions::default()).await;
        assert_eq!(first.unwrap().etag.version, FileVersion(1));
        let data = bytes(size, 1);
        let mut reader = ReplacingReader {
            node: &node,
            data: &data,
            done: false,
        };
        let options = PutOptions {
            overwrite: Overwrite::Current,
            ..PutOptions::default()
        };
        let error = client.files().put(
            Input::Reader(&mut reader),
            path("/d/f"),
            &options,
            &NoProgress,
        );
        let error = error.await.unwrap_err();
        assert_eq!(
            (error.code, error.current_etag().map(|etag| etag.version.0)),
            (Code::Conflict, Some(1))
        );
        let kept = cat(&client, "/d/f", &GetOptions::default()).await.unwrap();
        assert_eq!(kept, b"theirs");
        let ids = OpIds::Automatic;
        let removed = client
            .fs()
            .remove(path("/d/f"), Removal::File, Precondition::Any, &ids);
        removed.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn resumed_put_does_not_reuse_pages_of_different_content() {
    let node = TestCluster::one().with_uploads();
    let dir = tempfile::tempdir().unwrap();
    let local = dir.path().join("local");
    let old = bytes(300 * CHUNK, 1);
    std::fs::write(&local, &old).unwrap();
    let modified = std::fs::metadata(&local).unwrap().modified().unwrap();
    node.faults(|faults| faults.chunks_until_down = Some(298));
    let client = node.client(None).await;
    let options = PutOptions {
        window_bytes: CHUNK,
        ..PutOptions::default()
    };
    let to = path("/d/f");
    let cut = client
        .files()
        .put(Input::File(&local), to, &options, &NoProgress)
        .await;
    assert_eq!(cut.unwrap_err().code, Code::Unavailable);

    // Change the content but keep size, inode and modification time.
    node.faults(|faults| faults.chunks_until_down = None);
    let new = bytes(300 * CHUNK, 2);
    let file = std::fs::OpenOptions::new()
        .write(true)
        .open(&local)
        .unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &new, 0).unwrap();
    file.set_modified(modified).unwrap();
    drop(file);
    let client = node.client(None).await;
    let report = client
        .files()
        .put(Input::File(&local), to, &options, &NoProgress)
        .await;
    assert_eq!(report.unwrap().hash, Some(ChunkHash::of(&new)));
    let stored = cat(&client, "/d/f", &GetOptions::default()).await.unwrap();
    assert!(stored == new);
}

#[tokio::test(start_paused = true)]
async fn intact_chunks_in_the_wrong_order_are_corrupt() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let data = bytes(5 * CHUNK + 3, 5);
    let options = PutOptions::default();
    put(&client, &data, "/d/f", &options).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("f");
    node.faults(|faults| faults.swapped = true);
    let error = get(&client, "/d/f", &out).await.unwrap_err();
    assert_eq!(error.code, Code::Corrupt);
    assert_eq!(error.path.as_deref(), Some("/d/f"));
    let left: Vec<_> = std::fs::read_dir(dir.path()).unwrap().collect();
    assert!(left.is_empty(), "{left:?}");
    let error = cat(&client, "/d/f", &GetOptions::default()).await;
    assert_eq!(error.unwrap_err().code, Code::Corrupt);
    node.faults(|faults| faults.swapped = false);
    get(&client, "/d/f", &out).await.unwrap();
    assert!(std::fs::read(&out).unwrap() == data);
}

async fn mkdir(
    client: &Client,
    at: &str,
    ids: &OpIds,
) -> Result<crate::api::report::ChangeReport, Error> {
    client.fs().mkdir(path(at), 0o755, false, ids).await
}

/// Returns a second shard rooted at `/d/a`.
fn second() -> SecondShard {
    SecondShard {
        root: Some(path("/d/a").clone()),
        ..SecondShard::default()
    }
}

#[tokio::test(start_paused = true)]
async fn multi_shard_change_is_applied_once_across_a_merge() {
    // Merge before the client learns of it, and while the client waits for one of the shards.
    for is_merged in [true, false] {
        let node = TestCluster::one();
        for dir in ["/d/x", "/d/a", "/d/a/y"] {
            node.state().shard.mkdir(dir);
        }
        node.state().second = Some(second());
        let client = node.client(None).await;
        node.state().second = Some(if is_merged {
            SecondShard::default()
        } else {
            SecondShard {
                merging: true,
                ..second()
            }
        });
        let ops = ["/d/x", "/d/a/y"].map(|at| testing::remove(at, Removal::Tree));
        let removed = client
            .fs()
            .change_many(ops.to_vec(), &OpIds::Automatic)
            .await;
        // A second execution would find nothing to remove.
        let removed = removed.unwrap();
        assert!(removed.iter().all(Result::is_ok), "{removed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn child_shard_entries_are_removed_before_their_junction() {
    let node = TestCluster::one();
    for dir in ["/d/x", "/d/a", "/d/a/y"] {
        node.state().shard.mkdir(dir);
    }
    node.state().second = Some(second());
    let client = node.client(None).await;
    let ops = ["/d/x", "/d/a/y", "/d/a"].map(|at| testing::remove(at, Removal::EmptyDir));
    let removed = client
        .fs()
        .change_many(ops.to_vec(), &OpIds::Automatic)
        .await;
    let removed = removed.unwrap();
    assert!(removed.iter().all(Result::is_ok), "{removed:?}");
}

#[tokio::test(start_paused = true)]
async fn results_of_one_shard_are_reported_if_another_fails() {
    let node = TestCluster::one();
    node.state().shard.mkdir("/d/a");
    node.state().second = Some(SecondShard {
        no_quorum: true,
        ..second()
    });
    let client = node.client(None).await;
    let ops = ["/d/a/x", "/d/y", "/d/a/z"].map(testing::mkdir);
    let made = client
        .fs()
        .change_many(ops.to_vec(), &OpIds::Automatic)
        .await;
    let made = made.unwrap().into_iter();
    let failed = made.map(|made| made.err().map(|error| (error.code, error.path)));
    let lost = |at: &str| Some((Code::Unavailable, Some(at.to_owned())));
    let expected = [lost("/d/a/x"), None, lost("/d/a/z")];
    assert_eq!(failed.collect::<Vec<_>>(), expected);
}

#[tokio::test(start_paused = true)]
async fn change_rejected_until_the_deadline_has_a_known_outcome() {
    let node = TestCluster::one();
    node.state().shard.mkdir("/d/a");
    node.state().second = Some(SecondShard {
        no_quorum: true,
        ..second()
    });
    let client = node.client(None).await;
    for work_ms in [50, 400, 1_300, 3_000] {
        node.set_processing_time(Duration::from_millis(work_ms));
        let made = client
            .fs()
            .change(testing::mkdir("/d/a/x"), &OpIds::Automatic);
        let error = made.await.unwrap_err();
        assert_eq!(error.code, Code::Unavailable);
        assert!(!error.may_have_happened, "{work_ms} ms: {error}");
        assert!(error.message.contains("no quorum"), "{error}");
        assert!(node.counts().requests >= 2, "the request was retried");
    }
}

#[tokio::test(start_paused = true)]
async fn put_that_fails_before_its_commit_has_a_known_outcome() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    node.faults(|faults| faults.lost_replies = u32::MAX);
    let data = vec![7; 3 * CHUNK as usize];
    let to = path("/d/f");
    let put = client
        .files()
        .put_bytes(data.into(), to, &PutOptions::default())
        .await;
    let error = put.unwrap_err();
    assert_eq!(error.code, Code::Unavailable);
    assert!(!error.may_have_happened, "{error}");
}

/// Advances shard time by two idle hours, so that the shard expires all session slots.
fn expire_sessions(cluster: &TestCluster) {
    let mut state = cluster.state();
    state.shard.time += 2 * dfs_core::limits::SESSION_HORIZON_MS;
    let tick = state.shard.proposal(Vec::new(), Vec::new());
    state.shard.command(&tick);
    state
        .shard
        .run_task(MaintenanceTask::ExpireSessionSlots { slots: 1_000 });
}

#[tokio::test(start_paused = true)]
async fn remainder_of_a_request_is_executed_under_its_id_after_a_merge() {
    let node = TestCluster::one();
    for dir in ["/d/x", "/d/a", "/d/a/y"] {
        node.state().shard.mkdir(dir);
    }
    node.state().second = Some(SecondShard {
        no_quorum: true,
        ..second()
    });
    let client = node.client(None).await;
    let ops = ["/d/x", "/d/a/y"].map(|at| testing::remove(at, Removal::Tree));
    let given = |id: &str| OpIds::Given(id.to_owned());
    for is_merged in [false, true] {
        if is_merged {
            let mut state = node.state();
            let second = state.second.as_mut().unwrap();
            second.no_quorum = false;
            second.root = None;
        }
        let removed = client.fs().change_many(ops.to_vec(), &given("job")).await;
        let removed = removed.unwrap();
        // A second execution would find nothing to remove.
        assert!(removed[0].is_ok(), "{removed:?}");
        assert_eq!(removed[1].is_ok(), is_merged, "{removed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_change_reports_the_id_known_to_its_shard_after_a_split() {
    let node = TestCluster::one();
    let client = node.client(None).await;
    node.state().shard.mkdir("/d/a");
    node.state().second = Some(second());
    let ops = vec![testing::mkdir("/d/x"), testing::mkdir("/d/a/y")];
    let made = client
        .fs()
        .change_many(ops, &OpIds::Automatic)
        .await
        .unwrap();
    let state = node.state();
    let replies = &state.second.as_ref().unwrap().replies;
    for (made, shard) in made.into_iter().zip([GroupId::FIRST, SECOND]) {
        let id = OpId::parse(&made.unwrap().op_id).unwrap();
        assert!(replies.contains_key(&(shard, id)), "{shard}: {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn resending_with_an_automatic_id_returns_the_stored_reply() {
    let node = TestCluster::one();
    let client = node.client(None).await;
    node.faults(|faults| faults.lost_replies = u32::MAX);
    let pending = mkdir(&client, "/d/a", &OpIds::Automatic).await.unwrap_err();
    let id = op_id_in_hint(&pending);
    node.faults(|faults| faults.lost_replies = 0);
    let again = node.client(None).await;
    // A second execution would be rejected, because the directory exists.
    let ids = OpIds::Given(id.clone());
    let done = mkdir(&again, "/d/a", &ids).await.unwrap();
    assert_eq!(done.op_id, id);
    let other = mkdir(&again, "/d/b", &ids).await.unwrap_err();
    assert_eq!(other.code, Code::Usage);

    // A request whose session may have expired is not executed.
    expire_sessions(&node);
    let again = node.client(None).await;
    let ids = OpIds::Given(id.replace("-1", "-2"));
    let error = mkdir(&again, "/d/c", &ids).await.unwrap_err();
    assert_eq!(
        (error.code, error.may_have_happened),
        (Code::Unavailable, true)
    );
    let gone = again
        .fs()
        .stat(path("/d/c"), dfs_core::types::ReadLevel::Linearizable);
    assert!(gone.await.is_err());
}

#[tokio::test(start_paused = true)]
async fn supplied_id_works_if_a_node_reports_a_stale_shard_time() {
    let cluster = TestCluster::new(3);
    cluster.fall_behind(3);
    let client = cluster.client(None).await;
    mkdir(&client, "/d/a", &OpIds::Automatic).await.unwrap();
    expire_sessions(&cluster);
    let client = cluster.client_at(&[3], None).await;
    let ids = OpIds::Given("job".into());
    let made = mkdir(&client, "/d/b", &ids).await.unwrap();
    assert_eq!(mkdir(&client, "/d/b", &ids).await.unwrap(), made);
}

#[tokio::test(start_paused = true)]
async fn cancelled_change_stays_in_flight_under_its_id() {
    let node = TestCluster::one();
    let client = node.client(None).await;
    let in_flight = client.rpc.in_flight().clone();
    mkdir(&client, "/d/a", &OpIds::Automatic).await.unwrap();
    assert_eq!(
        in_flight.newest(),
        None,
        "a completed change is not in flight"
    );

    node.set_processing_time(Duration::from_secs(2));
    let soon = Duration::from_secs(1);
    let ids = OpIds::Automatic;
    let dropped = tokio::time::timeout(soon, mkdir(&client, "/d/b", &ids));
    assert!(dropped.await.is_err());
    let pending = in_flight.newest().unwrap();
    assert_eq!(pending.path.as_ref(), Some(path("/d/b")));
    tokio::time::sleep(Duration::from_secs(5)).await;
    let state = client.ops().status(&pending.op_id.unwrap()).await.unwrap();
    assert!(matches!(state, OpState::Applied(_)), "{state:?}");
}

#[tokio::test(start_paused = true)]
async fn upload_cancelled_before_its_commit_leaves_nothing_in_flight() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    node.set_processing_time(Duration::from_secs(2));
    let data = bytes(3 * CHUNK, 1);
    let options = PutOptions::default();
    let mut pipe = &data[..];
    let put = client.files().put(
        Input::Reader(&mut pipe),
        path("/d/f"),
        &options,
        &NoProgress,
    );
    let dropped = tokio::time::timeout(Duration::from_secs(1), put).await;
    assert!(dropped.is_err(), "its reservation takes longer");
    assert_eq!(client.rpc.in_flight().newest(), None);
}

#[tokio::test(start_paused = true)]
async fn partly_failed_put_completes_under_the_same_id() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let data = bytes(5 * CHUNK, 1);
    node.faults(|faults| faults.full = true);
    let failed = put(&client, &data, "/d/f", &with_op_id("job")).await;
    assert_eq!(failed.unwrap_err().code, Code::NoSpace);
    node.faults(|faults| faults.full = false);
    let done = put(&client, &data, "/d/f", &with_op_id("job"))
        .await
        .unwrap();
    let again = put(&client, &data, "/d/f", &with_op_id("job"))
        .await
        .unwrap();
    assert_eq!(
        (done.etag.version, again.etag.version),
        (FileVersion(1), FileVersion(1))
    );
}

#[tokio::test(start_paused = true)]
async fn upload_continues_after_its_ticket_is_rejected() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let data = bytes(20 * CHUNK, 1);
    node.faults(|faults| faults.chunks_until_new_key = Some(7));
    put(&client, &data, "/d/f", &PutOptions::default())
        .await
        .unwrap();
    let stored = cat(&client, "/d/f", &GetOptions::default()).await.unwrap();
    assert!(stored == data);
}

#[tokio::test(start_paused = true)]
async fn read_continues_after_its_ticket_is_rejected() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let data = bytes(20 * CHUNK, 1);
    let options = PutOptions::default();
    put(&client, &data, "/d/f", &options).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("f");
    for is_local in [false, true] {
        node.faults(|faults| faults.chunks_until_new_key = Some(7));
        node.counts();
        let read = if is_local {
            get(&client, "/d/f", &out).await.unwrap();
            std::fs::read(&out).unwrap()
        } else {
            cat(&client, "/d/f", &GetOptions::default()).await.unwrap()
        };
        assert!(read == data);
        assert_eq!(node.counts().calls["RenewTicket"], 1, "once for all chunks");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_upload_keeps_its_reservation() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let data = bytes(6 * CHUNK, 1);
    let (mut writer, mut reader) = tokio::io::duplex(data.len());
    let write = async {
        let (first, rest) = data.split_at(2 * CHUNK as usize);
        writer.write_all(first).await.unwrap();
        tokio::time::sleep(Duration::from_secs(10 * 3_600 + 60)).await;
        // The initial reservation and an extension every five minutes.
        assert!((121..125).contains(&node.counts().requests));
        writer.write_all(rest).await.unwrap();
        drop(writer);
    };
    let options = PutOptions::default();
    let to = path("/d/f");
    let (stored, ()) = tokio::join!(
        client
            .files()
            .put(Input::Reader(&mut reader), to, &options, &NoProgress),
        write
    );
    assert_eq!(stored.unwrap().hash, Some(ChunkHash::of(&data)));
    assert!(
        node.state()
            .shard
            .keys(dfs_shard::schema::keys::UPLOADS)
            .is_empty()
    );
}

/// A caller that repeats a put cannot know whether the earlier run is still in flight. Whenever
/// that run is executed, both must report the same version.
#[tokio::test(start_paused = true)]
async fn overlapping_puts_with_one_id_create_one_version() {
    // Cover both embedded and chunked content.
    for (size, overwrite) in [
        (3 * CHUNK, Overwrite::IfAbsent),
        (3 * CHUNK, Overwrite::Current),
        (INLINE, Overwrite::Current),
    ] {
        put_twice(&bytes(size, 1), overwrite).await;
    }
}

async fn put_twice(data: &[u8], overwrite: Overwrite) {
    for delay in (0..60).map(|step| Duration::from_micros(step * 500)) {
        let cluster = TestCluster::new(3).with_uploads();
        let one = cluster.client(None).await;
        let two = cluster.client(None).await;
        let options = PutOptions {
            overwrite,
            ..with_op_id("again")
        };
        let later = async {
            tokio::time::sleep(delay).await;
            put(&two, data, "/d/f", &options).await
        };
        let (first, second) = tokio::join!(put(&one, data, "/d/f", &options), later);
        for done in [first, second] {
            let done = done.unwrap_or_else(|e| panic!("{delay:?} later: {e}"));
            assert_eq!(done.etag.version, FileVersion(1), "{delay:?} later");
        }
    }
}

/// Records the operation ids of the uploaded files.
#[derive(Default)]
struct Ids(parking_lot::Mutex<Vec<String>>);

impl Progress for Ids {
    fn put(&self, report: &PutReport) {
        self.0.lock().push(report.op_id.clone());
    }
}

#[tokio::test(start_paused = true)]
async fn each_file_of_a_tree_can_be_looked_up_by_its_id() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let dir = tempfile::tempdir().unwrap();
    for (name, size) in [("inline", INLINE), ("large", 5 * CHUNK)] {
        std::fs::write(dir.path().join(name), bytes(size, 1)).unwrap();
    }
    let first = Ids::default();
    let again = Ids::default();
    for ids in [&first, &again] {
        let put = client
            .files()
            .put_tree(dir.path(), path("/d/t"), &with_op_id("job"), ids)
            .await;
        assert_eq!(put.unwrap().files, 2);
        let recorded = ids.0.lock().clone();
        for id in recorded {
            let state = client.ops().status(&id).await.unwrap();
            assert!(matches!(state, OpState::Applied(_)), "{id}");
        }
    }
    let sorted = |ids: Ids| std::collections::BTreeSet::from_iter(ids.0.into_inner());
    let first = sorted(first);
    let again = sorted(again);
    assert_eq!((first.len(), &first), (2, &again));
}

/// Creates a tree with 20 small files and one file of `chunks` chunks.
fn tree(dir: &std::path::Path, chunks: u64) -> std::path::PathBuf {
    let tree = dir.join("tree");
    std::fs::create_dir_all(tree.join("sub")).unwrap();
    for small in 0..20 {
        let name = ["", "sub"][small % 2];
        let name = tree.join(name).join(format!("f{small}"));
        std::fs::write(name, bytes(INLINE, small as u64)).unwrap();
    }
    std::fs::write(tree.join("large"), bytes(chunks * CHUNK, 99)).unwrap();
    tree
}

#[tokio::test(start_paused = true)]
async fn tree_put_resumes_under_the_id_of_its_root_directory() {
    let node = TestCluster::one().with_uploads();
    let dir = tempfile::tempdir().unwrap();
    let client = node.client(None).await;
    let local = tree(dir.path(), 40);
    let to = path("/d/t");
    let first = PutOptions {
        root_op: OpIds::Given("job".into()),
        ..PutOptions::default()
    };
    node.faults(|faults| faults.chunks_until_down = Some(20));
    let put = client
        .files()
        .put_tree(&local, to, &first, &NoProgress)
        .await;
    assert_eq!(put.unwrap_err().code, Code::Unavailable);
    node.faults(|faults| faults.chunks_until_down = None);
    let sent = node.counts().chunks_put;

    let put = client
        .files()
        .put_tree(&local, to, &with_op_id("job"), &NoProgress)
        .await;
    let report = put.unwrap();
    assert_eq!((report.files, report.failures()), (21, 0));
    // The first run stored all small files, in one request.
    let small = 20 * INLINE;
    assert_eq!(report.reused_bytes, small + u64::from(sent) * CHUNK);
    assert_eq!(sent + node.counts().chunks_put, 40);
    // A put with another id does not adopt the existing files.
    let other = with_op_id("other");
    let put = client
        .files()
        .put_tree(&local, to, &other, &NoProgress)
        .await;
    assert_eq!(put.unwrap().failures(), 21);
    // A file with different content is a conflict.
    std::fs::write(local.join("f0"), "changed").unwrap();
    let put = client
        .files()
        .put_tree(&local, to, &with_op_id("job"), &NoProgress)
        .await;
    assert_eq!(put.unwrap().failures(), 1);
}

#[tokio::test(start_paused = true)]
async fn tree_get_resumes_in_the_directory_that_it_created() {
    let node = TestCluster::one().with_uploads();
    let dir = tempfile::tempdir().unwrap();
    let client = node.client(None).await;
    let local = tree(dir.path(), 5);
    let from = path("/d/t");
    let options = PutOptions::default();
    let put = client
        .files()
        .put_tree(&local, from, &options, &NoProgress)
        .await;
    put.unwrap();
    let out = dir.path().join("out");
    let lost = ChunkHash::of(&bytes(5 * CHUNK, 99)[..CHUNK as usize]);
    let kept = node.state().chunks().remove(&lost).unwrap();
    let options = GetOptions::default();
    let got = client
        .files()
        .get_tree(from, &out, &options, &NoProgress)
        .await;
    assert_eq!(got.unwrap().failures(), 1);
    // A local file that was modified meanwhile is not replaced.
    std::fs::write(out.join("f0"), "changed").unwrap();
    node.state().chunks().insert(lost, kept);
    let got = client
        .files()
        .get_tree(from, &out, &options, &NoProgress)
        .await;
    let report = got.unwrap();
    assert_eq!((report.files, report.failures()), (20, 1));
    assert!(report.reused_bytes >= 19 * INLINE, "{report:?}");
    assert_eq!(std::fs::read(out.join("f0")).unwrap(), b"changed");
    std::fs::remove_file(out.join("f0")).unwrap();
    let got = client
        .files()
        .get_tree(from, &out, &options, &NoProgress)
        .await;
    assert_eq!(got.unwrap().transferred_bytes, INLINE);
    let got = client
        .files()
        .get_tree(from, &out, &options, &NoProgress)
        .await;
    let report = got.unwrap();
    assert_eq!((report.failures(), report.transferred_bytes), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn different_content_under_a_used_id_is_rejected() {
    let node = TestCluster::one().with_uploads();
    let client = node.client(None).await;
    let dir = tempfile::tempdir().unwrap();
    let local = dir.path().join("local");
    for size in [INLINE, 5 * CHUNK] {
        let to = path(&format!("/d/{size}"));
        let options = with_op_id(&format!("put-{size}"));
        let mut longer = bytes(size, 1);
        longer.push(0);
        for (data, same) in [
            (bytes(size, 1), true),
            (bytes(size, 2), false),
            (longer, false),
        ] {
            std::fs::write(&local, &data).unwrap();
            let mut pipe = &data[..];
            let ways = [
                put(&client, &data, to.as_str(), &options).await,
                client
                    .files()
                    .put(Input::File(&local), to, &options, &NoProgress)
                    .await,
                client
                    .files()
                    .put(Input::Reader(&mut pipe), to, &options, &NoProgress)
                    .await,
            ];
            for done in ways {
                match done {
                    Ok(done) => assert!(same && done.etag.version == FileVersion(1)),
                    Err(error) => assert!(!same && error.is(Reason::OpIdReused), "{error}"),
                }
            }
        }
        let stored = cat(&client, to.as_str(), &GetOptions::default()).await;
        assert_eq!(stored.unwrap(), bytes(size, 1));
    }
}

/// The first put is stored, and the other is rejected.
#[tokio::test(start_paused = true)]
async fn concurrent_puts_of_different_content_with_one_id_store_one() {
    for size in [INLINE, 3 * CHUNK] {
        for delay in (0..60).map(|step| Duration::from_micros(step * 500)) {
            let cluster = TestCluster::new(3).with_uploads();
            let one = cluster.client(None).await;
            let two = cluster.client(None).await;
            let first = bytes(size, 1);
            let second = bytes(size, 2);
            let options = with_op_id("both");
            let to = path("/d/f");
            let mut pipe = &second[..];
            let later = async {
                tokio::time::sleep(delay).await;
                two.files()
                    .put(Input::Reader(&mut pipe), to, &options, &NoProgress)
                    .await
            };
            let now = put(&one, &first, "/d/f", &options);
            let (now, later) = tokio::join!(now, later);
            let stored = cat(&one, "/d/f", &GetOptions::default()).await.unwrap();
            for (done, data) in [(now, first), (later, second)] {
                match done {
                    Ok(_) => assert!(data == stored, "{delay:?} later"),
                    Err(error) => assert!(error.is(Reason::OpIdReused), "{delay:?}: {error}"),
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn chunks_lost_before_the_commit_are_resent() {
    let node = TestCluster::one().with_uploads();
    let dir = tempfile::tempdir().unwrap();
    let client = node.client(None).await;
    let data = bytes(5 * CHUNK, 2);
    let local = dir.path().join("local");
    std::fs::write(&local, &data).unwrap();
    node.faults(|faults| faults.chunks_lost = 3);
    let options = PutOptions::default();
    let put = client
        .files()
        .put(Input::File(&local), path("/d/f"), &options, &NoProgress);
    let report = put.await.unwrap();
    assert_eq!(report.etag.version, FileVersion(1));
    assert_eq!((report.sent_bytes, report.reused_bytes), (8 * CHUNK, 0));
    let options = GetOptions::default();
    assert_eq!(cat(&client, "/d/f", &options).await.unwrap(), data);

    // Even from a pipe, because a chunk stays in memory until the shard refers to it.
    node.faults(|faults| faults.chunks_lost = 1);
    let data = bytes(5 * CHUNK, 3);
    let options = PutOptions::default();
    let mut pipe = &data[..];
    let put = client.files().put(
        Input::Reader(&mut pipe),
        path("/d/g"),
        &options,
        &NoProgress,
    );
    put.await.unwrap();
    assert_eq!(
        cat(&client, "/d/g", &GetOptions::default()).await.unwrap(),
        data
    );
}

#[tokio::test(start_paused = true)]
async fn resumed_put_resends_chunks_lost_meanwhile() {
    let node = TestCluster::one().with_uploads();
    let dir = tempfile::tempdir().unwrap();
    let client = node.client(None).await;
    let data = bytes(20 * CHUNK, 3);
    let local = dir.path().join("local");
    std::fs::write(&local, &data).unwrap();
    node.faults(|faults| faults.chunks_until_down = Some(10));
    let options = PutOptions::default();
    let put = client
        .files()
        .put(Input::File(&local), path("/d/f"), &options, &NoProgress);
    assert_eq!(put.await.unwrap_err().code, Code::Unavailable);
    node.faults(|faults| faults.chunks_until_down = None);
    node.state().chunks().clear();
    let put = client
        .files()
        .put(Input::File(&local), path("/d/f"), &options, &NoProgress);
    assert_eq!(put.await.unwrap().sent_bytes, 20 * CHUNK);
    let options = GetOptions::default();
    assert_eq!(cat(&client, "/d/f", &options).await.unwrap(), data);
}

#[tokio::test(start_paused = true)]
async fn resumed_put_does_not_follow_a_renamed_directory() {
    let node = TestCluster::one().with_uploads();
    let dir = tempfile::tempdir().unwrap();
    let client = node.client(None).await;
    let data = bytes(20 * CHUNK, 3);
    let local = dir.path().join("local");
    std::fs::write(&local, &data).unwrap();
    let ids = OpIds::Automatic;
    let options = PutOptions::default();
    mkdir(&client, "/d/a", &ids).await.unwrap();
    node.faults(|faults| faults.chunks_until_down = Some(10));
    let put = client
        .files()
        .put(Input::File(&local), path("/d/a/f"), &options, &NoProgress);
    assert_eq!(put.await.unwrap_err().code, Code::Unavailable);
    node.faults(|faults| faults.chunks_until_down = None);

    let moved = client
        .fs()
        .rename(path("/d/a"), path("/d/old"), Replacement::Never, &ids);
    moved.await.unwrap();
    mkdir(&client, "/d/a", &ids).await.unwrap();
    let put = client
        .files()
        .put(Input::File(&local), path("/d/a/f"), &options, &NoProgress);
    put.await.unwrap();
    let get_options = GetOptions::default();
    assert!(cat(&client, "/d/a/f", &get_options).await.unwrap() == data);
    let there = cat(&client, "/d/old/f", &get_options).await;
    assert_eq!(there.unwrap_err().code, Code::NotFound);
}
