//! Tests of handles that behave like open files of a POSIX file system, several to a file.

use super::{CHUNK, block_on, cluster_with, options, stored, write_to};
use crate::api::options::OpIds;
use crate::client::Client;
use crate::handle::file::FileHandle;
use crate::handle::rebase::{Follow, Refreshed};
use crate::tests::{bytes, path, put};
use crate::upload::options::{Overwrite, PutOptions};
use dfs_core::error::{Error, Reason};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{FileInfo, Precondition, ReadLevel, Replacement, Timestamp};
use dfs_proto::{AttrChanges, EntryInfo, Removal};
use proptest::prelude::*;
use std::time::Duration;

const IDS: &OpIds = &OpIds::Automatic;

async fn open(client: &Client) -> FileHandle {
    client
        .files()
        .open(path("/d/f"), &options(true))
        .await
        .unwrap()
}

async fn stat(client: &Client, at: &str) -> FileInfo {
    match client.fs().stat(path(at), ReadLevel::Linearizable).await {
        Ok(EntryInfo::File(file)) => file,
        other => panic!("{other:?}"),
    }
}

async fn versions(client: &Client, at: &str) -> Vec<u64> {
    let versions = client
        .fs()
        .versions(path(at), ReadLevel::Linearizable)
        .await;
    versions
        .unwrap()
        .iter()
        .map(|file| file.version.0)
        .collect()
}

async fn overwrite(client: &Client, data: &[u8]) {
    let options = PutOptions {
        overwrite: Overwrite::Current,
        ..PutOptions::default()
    };
    put(client, data, "/d/f", &options).await.unwrap();
}

async fn follow(
    client: &Client,
    file: &mut FileHandle,
    to: FileHandle,
) -> Result<Refreshed, Error> {
    let reopen = async { Ok(open(client).await) };
    file.follow(to, Follow::SameGeneration, reopen).await
}

fn is_conflict(error: &Error) -> bool {
    matches!(error.reason, Some(Reason::VersionMismatch { .. }))
}

#[derive(Clone, Debug)]
enum Step {
    /// Writes the start of the writer's stripe with this number.
    Write {
        stripe: u64,
        len: u64,
    },
    Append(u64),
    Refresh,
    Commit,
}

/// Two writers have alternating stripes of this length, so they share groups but no bytes.
const STRIPE: u64 = 20_000;
const STRIPES: u64 = 8;

fn steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
    let step = prop_oneof![
        3 => (0..STRIPES, 1..=STRIPE).prop_map(|(stripe, len)| Step::Write { stripe, len }),
        2 => prop_oneof![1..300u64, 1..2 * CHUNK].prop_map(Step::Append),
        1 => Just(Step::Refresh),
        3 => Just(Step::Commit),
    ];
    prop::collection::vec((0..2usize, step), 1..16)
}

async fn run_two_writers(steps: Vec<(usize, Step)>) {
    let noise = bytes(3 * CHUNK, 1);
    let mut model = noise[..(2 * STRIPES * STRIPE) as usize].to_vec();
    let (_cluster, client) = cluster_with(&model).await;
    let mut files = [open(&client).await, open(&client).await];
    // The uncommitted writes of each; an append has no offset.
    let mut pending: [Vec<(Option<u64>, &[u8])>; 2] = Default::default();
    let steps = steps
        .into_iter()
        .chain([(0, Step::Commit), (1, Step::Commit)]);
    for (number, (writer, step)) in steps.enumerate() {
        let file = &mut files[writer];
        let pending = &mut pending[writer];
        let data = |len: u64| &noise[1 + 7 * number..][..len as usize];
        let with_pending = |model: &[u8]| {
            let mut model = model.to_vec();
            for (offset, data) in pending.iter() {
                let offset = offset.unwrap_or(model.len() as u64);
                write_to(&mut model, offset, data);
            }
            model
        };
        match step {
            Step::Write { stripe, len } => {
                let offset = (2 * stripe + writer as u64) * STRIPE;
                file.write_at(offset, data(len)).await.unwrap();
                pending.push((Some(offset), data(len)));
            }
            Step::Append(len) => {
                file.append(data(len)).await.unwrap();
                pending.push((None, data(len)));
            }
            Step::Refresh => {
                let refreshed = file.refresh(Follow::SameGeneration).await.unwrap();
                assert_ne!(refreshed, Refreshed::Kept);
                assert!(file.read_at(0, usize::MAX).await.unwrap() == with_pending(&model));
            }
            Step::Commit if pending.is_empty() => {}
            Step::Commit => {
                file.commit().await.unwrap();
                model = with_pending(&model);
                pending.clear();
                assert!(stored(&client, "/d/f").await == model);
                assert!(file.read_at(0, usize::MAX).await.unwrap() == model);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn disjoint_writers_and_appenders_all_keep_their_bytes(steps in steps()) {
        block_on(run_two_writers(steps));
    }
}

#[tokio::test(start_paused = true)]
async fn writers_of_the_same_byte_conflict() {
    // Within the content, and beyond its end.
    for offset in [GROUP_BYTES, 2 * CHUNK] {
        let (_cluster, client) = cluster_with(&vec![1; CHUNK as usize]).await;
        let mut winner = open(&client).await;
        let mut loser = open(&client).await;
        winner.write_at(offset, b"abc").await.unwrap();
        loser.write_at(offset + 2, b"xyz").await.unwrap();
        winner.commit().await.unwrap();
        assert!(is_conflict(&loser.commit().await.unwrap_err()));
        assert_eq!(
            &stored(&client, "/d/f").await[offset as usize..][..3],
            b"abc"
        );
        assert_eq!(loser.read_at(offset + 2, 3).await.unwrap(), "xyz");
    }
}

#[tokio::test(start_paused = true)]
async fn writers_of_equal_bytes_do_not_conflict() {
    let data = bytes(2 * CHUNK, 1);
    for (replaces, saved) in [
        (false, data.len()),
        (false, 7),
        (true, data.len()),
        (true, 7),
    ] {
        let (_cluster, client) = cluster_with(b"old").await;
        let files = [open(&client).await, open(&client).await];
        for (mut file, len) in files.into_iter().zip([saved, data.len()]) {
            if replaces {
                file.replace().await.unwrap();
            }
            file.write_at(0, &data[..len]).await.unwrap();
            file.commit().await.unwrap();
        }
        assert!(stored(&client, "/d/f").await == data);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_survives_a_truncation_elsewhere_only_if_it_covers_the_file() {
    for (written, expected) in [("equal", "equal"), ("eq", "")] {
        let (_cluster, client) = cluster_with(b"equal").await;
        let mut other = open(&client).await;
        let mut file = open(&client).await;
        file.write_at(0, written.as_bytes()).await.unwrap();
        other.replace().await.unwrap();
        other.commit().await.unwrap();
        assert_eq!(file.commit().await.is_ok(), written == expected);
        assert_eq!(stored(&client, "/d/f").await, expected.as_bytes());
    }
}

#[tokio::test(start_paused = true)]
async fn a_mapped_page_changes_only_the_bytes_that_differ() {
    for moves_first in [false, true] {
        let (_cluster, client) = cluster_with(b"....").await;
        let mut other = open(&client).await;
        let mut file = open(&client).await;
        file.allow_mappings();
        other.write_at(1, b"x").await.unwrap();
        other.commit().await.unwrap();
        if moves_first {
            file.refresh(Follow::SameGeneration).await.unwrap();
        }
        for (page, expected) in [(b"a.a.", b"axa."), (b"..ab", b".xab")] {
            file.write_pages(0, page).await.unwrap();
            file.commit().await.unwrap();
            assert_eq!(stored(&client, "/d/f").await, expected);
        }
        file.note_fresh_pages(0..4);
        file.write_pages(0, b"..ab").await.unwrap();
        file.commit().await.unwrap();
        assert_eq!(stored(&client, "/d/f").await, b"..ab");
        other.write_pages(0, b".x.y").await.unwrap();
        assert!(is_conflict(&other.commit().await.unwrap_err()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_truncating_writer_is_never_rebased() {
    let (_cluster, client) = cluster_with(b"abcdef").await;
    let mut winner = open(&client).await;
    let mut loser = open(&client).await;
    winner.append(b"g").await.unwrap();
    winner.commit().await.unwrap();
    loser.truncate(3).await.unwrap();
    assert!(is_conflict(&loser.commit().await.unwrap_err()));
    assert_eq!(stored(&client, "/d/f").await, b"abcdefg");
}

#[tokio::test(start_paused = true)]
async fn generations_are_never_mixed() {
    let (_cluster, client) = cluster_with(b"abc").await;
    let mut reader = open(&client).await;
    let mut writer = open(&client).await;
    writer.write_at(0, b"A").await.unwrap();
    overwrite(&client, b"axyz").await;
    assert!(is_conflict(&writer.commit().await.unwrap_err()));
    for (follow, refreshed, content) in [
        (Follow::SameGeneration, Refreshed::Kept, "abc"),
        (Follow::AnyGeneration, Refreshed::Moved, "axyz"),
    ] {
        assert_eq!(reader.refresh(follow).await.unwrap(), refreshed);
        assert_eq!(reader.read_at(0, 9).await.unwrap(), content);
    }
}

#[tokio::test(start_paused = true)]
async fn a_handle_does_not_go_back_to_a_version_before_its_commit() {
    let (_cluster, client) = cluster_with(b"a").await;
    let mut file = open(&client).await;
    let earlier = open(&client).await;
    file.append(b"b").await.unwrap();
    file.commit().await.unwrap();
    let refreshed = follow(&client, &mut file, earlier).await;
    assert_eq!((refreshed.unwrap(), file.size()), (Refreshed::Unchanged, 2));
}

#[tokio::test(start_paused = true)]
async fn an_append_whose_reply_is_lost_lands_once() {
    for outage in [Duration::ZERO, Duration::from_secs(3_600)] {
        let (cluster, client) = cluster_with(b"a").await;
        let mut file = open(&client).await;
        file.append(b"b").await.unwrap();
        cluster.faults(|faults| faults.lost_replies = u32::MAX);
        assert!(file.commit().await.unwrap_err().may_have_happened);
        tokio::time::sleep(outage).await;
        cluster.faults(|faults| faults.lost_replies = 0);
        match file.commit().await {
            Ok(_) => assert!(outage.is_zero()),
            // The request was given up, so the handle cannot tell whose version that is.
            Err(error) => assert!(!outage.is_zero() && is_conflict(&error), "{error}"),
        }
        assert_eq!(stored(&client, "/d/f").await, b"ab");
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_goes_on_when_its_future_is_dropped() {
    let (cluster, client) = cluster_with(b"a").await;
    let mut file = open(&client).await;
    cluster.set_latency(Duration::from_millis(100));
    file.append(b"b").await.unwrap();
    let given_up = tokio::time::timeout(Duration::from_millis(50), file.commit());
    assert!(given_up.await.is_err());
    file.append(b"c").await.unwrap();
    file.commit().await.unwrap();
    assert_eq!(stored(&client, "/d/f").await, b"abc");
}

#[tokio::test(start_paused = true)]
async fn a_new_file_costs_two_changes_and_its_attributes_are_exact() {
    let (cluster, client) = cluster_with(b"").await;
    let mut file = client.files().create(path("/d/new"), &options(true));
    file.set_attrs(AttrChanges::mode(0o444));
    file.commit().await.unwrap();
    file.write_at(0, b"text").await.unwrap();
    file.set_attrs(AttrChanges {
        mtime: Timestamp::new(7, 8),
        ..AttrChanges::default()
    });
    file.commit().await.unwrap();
    assert_eq!(file.read_at(0, 9).await.unwrap(), "text");
    let counts = cluster.counts();
    assert_eq!((counts.requests, counts.calls.get("Resolve")), (2, None));

    let own = file.info().unwrap();
    let real = stat(&client, "/d/new").await;
    assert_eq!((own.etag(), own.size), (real.etag(), 4));
    let times = |file: &FileInfo| (file.attrs.created, file.attrs.ctime, file.attrs.mtime);
    assert_eq!(
        (times(own), own.generation()),
        (times(&real), real.generation())
    );
    assert_eq!((own.attrs.mode, real.attrs.mtime.seconds()), (0o444, 7));
    assert!(real.hash().is_some());
    assert_eq!(versions(&client, "/d/new").await, [2]);
}

#[tokio::test(start_paused = true)]
async fn commits_discard_only_the_handle_s_own_versions() {
    let (_cluster, client) = cluster_with(b"a").await;
    for _ in 0..2 {
        let mut file = open(&client).await;
        for _ in 0..3 {
            file.append(b"b").await.unwrap();
            file.commit().await.unwrap();
        }
    }
    assert_eq!(versions(&client, "/d/f").await, [7, 4, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_log_does_not_get_an_extent_for_each_append() {
    let mut model = bytes(CHUNK, 1);
    let (_cluster, client) = cluster_with(&model).await;
    let mut files = [open(&client).await, open(&client).await];
    for number in 0..130 {
        let file = &mut files[number % 2];
        let record = [number as u8; 200];
        file.append(&record).await.unwrap();
        file.commit().await.unwrap();
        model.extend(record);
    }
    let chunks = stat(&client, "/d/f").await.chunks();
    assert!(chunks < 10, "{chunks}");
    assert!(stored(&client, "/d/f").await == model);
}

#[tokio::test(start_paused = true)]
async fn a_commit_never_goes_to_a_file_that_has_taken_the_name() {
    let (_cluster, client) = cluster_with(b"a").await;
    let mut file = open(&client).await;
    file.append(b"b").await.unwrap();
    let moved = client
        .fs()
        .rename(path("/d/f"), path("/d/g"), Replacement::Never, IDS);
    moved.await.unwrap();
    overwrite(&client, b"other").await;
    assert!(file.commit().await.unwrap_err().is(Reason::StalePath));
    file.set_path(path("/d/g").clone());
    file.commit().await.unwrap();
    assert_eq!(stored(&client, "/d/g").await, b"ab");
    assert_eq!(stored(&client, "/d/f").await, b"other");
}

#[tokio::test(start_paused = true)]
async fn a_file_stays_usable_after_it_is_removed_with_its_directory() {
    let (_cluster, client) = cluster_with(b"").await;
    let mut model = bytes(CHUNK, 1);
    let dir = path("/d/tmp");
    let at = "/d/tmp/f";
    client.fs().mkdir(dir, 0o755, false, IDS).await.unwrap();
    put(&client, &model, at, &PutOptions::default())
        .await
        .unwrap();
    let mut file = client
        .files()
        .open_known(path(at), stat(&client, at).await, &options(true));
    let more = bytes(3 * CHUNK, 2);
    file.append(&more).await.unwrap();
    file.pin().await.unwrap();
    let removed = client
        .fs()
        .remove(dir, Removal::Tree, Precondition::Any, IDS);
    removed.await.unwrap();
    file.append(&more).await.unwrap();
    model.extend(more.repeat(2));
    assert!(file.read_at(0, usize::MAX).await.unwrap() == model);
}

#[tokio::test(start_paused = true)]
async fn concurrent_commits_and_stats_share_requests() {
    let (cluster, client) = cluster_with(b"").await;
    let client = &client;
    let options = &options(true);
    let create = |number: u64| async move {
        let own = path(&format!("/d/{number}"));
        let dir = path("/d");
        let etag = client.files().create(own, options).commit().await.unwrap();
        let found = client.rpc.stat_shared(vec![dir.clone(), own.clone()]).await;
        assert_eq!(found.unwrap()[1].as_ref().unwrap().id(), etag.id);
    };
    futures::future::join_all((0..20).map(create)).await;
    let counts = cluster.counts();
    assert!(counts.requests <= 2 && counts.calls["StatMany"] <= 2);
}

/// Returns two handles of an edit that was then deleted, so that its predecessor is current again.
async fn open_deleted_edit(client: &Client) -> [FileHandle; 2] {
    let mut file = open(client).await;
    file.write_at(0, b"bad").await.unwrap();
    let edit = Some(file.commit().await.unwrap());
    let files = [file, open(client).await];
    let deleted = client
        .objects()
        .delete(path("/d"), path("/d/f"), Precondition::Any, edit);
    assert_eq!(deleted.await.unwrap().map(|it| it.etag), edit);
    files
}

#[tokio::test(start_paused = true)]
async fn a_handle_leaves_a_deleted_version_and_a_late_reply_does_not_bring_it_back() {
    let (_cluster, client) = cluster_with(b"old").await;
    let [mut file, late] = open_deleted_edit(&client).await;
    for offered in [open(&client).await, late] {
        follow(&client, &mut file, offered).await.unwrap();
        assert_eq!(file.read_at(0, 9).await.unwrap(), "old");
    }
}

#[tokio::test(start_paused = true)]
async fn an_appender_notices_that_its_base_was_deleted() {
    let (_cluster, client) = cluster_with(b"old").await;
    let [mut file, _] = open_deleted_edit(&client).await;
    file.append(b"er").await.unwrap();
    file.commit().await.unwrap();
    assert_eq!(file.read_at(0, 9).await.unwrap(), "older");
}

#[tokio::test(start_paused = true)]
async fn the_short_commits_of_a_slow_writer_are_joined_for_the_erasure_code() {
    const APPEND: u64 = 100 << 10;
    let (cluster, client) = cluster_with(b"").await;
    cluster.state().shard.user.user.admin = true;
    let policy = dfs_core::types::Policy {
        redundancy: "4+2".parse().ok(),
        ..Default::default()
    };
    let fs = client.fs();
    fs.set_policy(path("/d"), policy, false, IDS).await.unwrap();
    let mut file = open(&client).await;
    for number in 0..3 {
        let data = bytes(APPEND, 1);
        file.write_at(number * APPEND, &data).await.unwrap();
        file.commit().await.unwrap();
    }
    let files = client.files();
    let version = files.open_version(path("/d/f"), None, ReadLevel::Linearizable);
    let version = version.await.unwrap();
    assert_eq!(version.file.size, 3 * APPEND);
    let first = version.extent_at(0).await.unwrap().stored();
    assert_eq!(
        first.chunk().map(|it| it.chunk.redundancy),
        policy.redundancy
    );
}
