//! Startup with a log that is corrupt at its tail or in the middle.

use crate::tests::support::script_client::{Client, send};
use crate::tests::support::tree_dump::TreeDump;
use crate::tests::{DIR, Stores, TestProcess, options, run};
use dfs_core::error::{Code, Error};
use dfs_core::types::{GroupId, Precondition};
use dfs_env::sim::{self, SimDisk};
use dfs_proto::Op;
use dfs_shard::testing::put;
use dfs_store::wal::Wal;
use std::path::{Path, PathBuf};
use std::time::Duration;

fn file(at: &str, text: &str) -> Vec<Op> {
    vec![put(at, text, Precondition::Absent)]
}

pub(super) fn has(process: &TestProcess, at: &str) -> bool {
    TreeDump::of(&process.shard().machine.view().unwrap())
        .entries
        .contains_key(at)
}

/// Returns the disk of a node that acknowledged `/kept`, went idle, acknowledged `/last`,
/// optionally flushed, and was killed immediately.
pub(super) fn killed_after_a_put(seed: u64, flush: bool) -> (SimDisk, Client) {
    run(async {
        let disk = SimDisk::new(seed);
        let process = TestProcess::start(&disk).await.unwrap();
        let mut client = Client::default();
        let request = client.request(0, &file("/kept", "needle needle needle"));
        send(&process, &request).await.unwrap().remove(0).unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let request = client.request(0, &file("/last", "last last last"));
        send(&process, &request).await.unwrap().remove(0).unwrap();
        if flush {
            process
                .node
                .storage
                .meta_store()
                .flush(&process.node.env, process.node.storage.wal())
                .await
                .unwrap();
        }
        process.stop();
        (disk.kill(), client)
    })
}

fn segments(disk: &SimDisk) -> Vec<PathBuf> {
    let files = disk.files().into_iter().map(|(path, _)| path);
    files
        .filter(|path| path.extension().is_some_and(|e| e == "wal"))
        .collect()
}

/// Flips one bit of `text` in the log, and returns its file and offset.
pub(super) fn corrupt_log(disk: &SimDisk, text: &str) -> (PathBuf, u64) {
    for path in segments(disk).into_iter().rev() {
        let bytes = disk.contents(&path).unwrap();
        let found = bytes
            .windows(text.len())
            .position(|part| part == text.as_bytes());
        if let Some(at) = found {
            assert!(disk.flip_bit(&path, at as u64, 2));
            return (path, at as u64);
        }
    }
    panic!("`{text}` is not in the log");
}

async fn startup_error(disk: &SimDisk, accept: bool) -> Error {
    match Stores::open_with(disk, accept).await {
        Ok(_) => panic!("the start should fail"),
        Err(error) => error,
    }
}

#[test]
fn a_corrupt_last_batch_blocks_startup_until_the_loss_is_accepted() {
    let (disk, mut client) = killed_after_a_put(1, false);
    corrupt_log(&disk, "last last last");
    run(async {
        for _ in 0..3 {
            let error = startup_error(&disk, false).await;
            assert_eq!(error.code, Code::Corrupt, "{error}");
            assert!(
                error
                    .message
                    .contains("the last batch of the log is corrupt"),
                "{error}"
            );
            assert!(error.message.contains("acknowledged changes"), "{error}");
            assert!(error.hint.unwrap().contains("--accept-lost-tail"));
        }
        let process = TestProcess::from_stores(Stores::open_with(&disk, true).await.unwrap())
            .await
            .unwrap();
        assert!(has(&process, "/kept") && !has(&process, "/last"));
        let again = client.request(0, &file("/last", "once more"));
        send(&process, &again).await.unwrap().remove(0).unwrap();
        process.assert_no_failures();
        process.stop();
    });
    // Accepting the loss once clears the torn tail.
    run(async {
        let process = TestProcess::start(&disk.kill()).await.unwrap();
        assert!(has(&process, "/kept") && has(&process, "/last"));
        process.assert_no_failures();
        process.stop();
    });
}

#[test]
fn flushed_state_survives_the_loss_of_the_log_tail() {
    let (disk, mut client) = killed_after_a_put(2, true);
    corrupt_log(&disk, "last last last");
    run(async {
        assert_eq!(startup_error(&disk, false).await.code, Code::Corrupt);
        let process = TestProcess::from_stores(Stores::open_with(&disk, true).await.unwrap())
            .await
            .unwrap();
        assert!(has(&process, "/kept") && has(&process, "/last"));
        let request = client.request(0, &file("/more", "more"));
        send(&process, &request).await.unwrap().remove(0).unwrap();
        process.assert_no_failures();
        process.stop();
    });
    run(async {
        let process = TestProcess::start(&disk.crash()).await.unwrap();
        assert!(has(&process, "/kept") && has(&process, "/last") && has(&process, "/more"));
        process.assert_no_failures();
        process.stop();
    });
}

#[test]
fn a_corrupt_entry_fails_startup_and_reports_its_offset() {
    let (disk, _) = killed_after_a_put(3, false);
    let (path, at) = corrupt_log(&disk, "needle needle needle");
    run(async {
        let error = startup_error(&disk, false).await;
        assert_eq!(error.code, Code::Corrupt, "{error}");
        assert_eq!(error.path, Some(path.display().to_string()), "{error}");
        let place = error
            .message
            .split("byte ")
            .nth(1)
            .unwrap_or_else(|| panic!("{error}"));
        let digits: String = place.chars().take_while(char::is_ascii_digit).collect();
        let offset: u64 = digits.parse().unwrap();
        assert!(
            offset < at && at - offset < 1_000,
            "{error}: corrupted at {at}"
        );
        assert!(error.hint.unwrap().contains("dfs recover"));
    });
}

/// The entry's changes were flushed and synced, so it is no longer needed.
#[test]
fn a_corrupt_entry_that_is_already_flushed_is_purged() {
    let (disk, mut client) = killed_after_a_put(4, true);
    corrupt_log(&disk, "needle needle needle");
    run(async {
        let process = TestProcess::start(&disk).await.unwrap();
        assert_eq!(process.node.storage.wal().corrupt_entries(), []);
        assert!(has(&process, "/kept") && has(&process, "/last"));
        let request = client.request(0, &file("/more", "more"));
        send(&process, &request).await.unwrap().remove(0).unwrap();
        process.assert_no_failures();
        process.stop();
    });
    run(async {
        let process = TestProcess::start(&disk.crash()).await.unwrap();
        assert!(has(&process, "/kept") && has(&process, "/last") && has(&process, "/more"));
        process.assert_no_failures();
        process.stop();
    });
}

/// The power is cut during a log write. None of it was acknowledged, so the node starts.
#[test]
fn an_interrupted_write_does_not_block_startup() {
    let mut torn = 0;
    for seed in 0..30 {
        let disk = run(async {
            let disk = SimDisk::new(seed);
            let process = TestProcess::start(&disk).await.unwrap();
            let mut client = Client::default();
            let request = client.request(0, &file("/kept", "kept"));
            send(&process, &request).await.unwrap().remove(0).unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
            disk.crash_at(disk.mutations() + 1);
            let text: String = std::iter::repeat_n('x', 3_900).collect();
            let request = client.request(0, &file("/cut", &text));
            process
                .while_alive(send(&process, &request))
                .await
                .unwrap_err();
            process.stop();
            disk.crash()
        });
        let twin = disk.if_crashed(0);
        run(async {
            let (env, handles) = sim::env_on(1, twin);
            let options = options(&Default::default(), &handles, false);
            let wal = Wal::open_with(env, &Path::new(DIR).join("log"), options.wal)
                .await
                .unwrap();
            torn += u64::from(wal.state(GroupId::FIRST).torn_tail.is_some());
            handles.spawn.stop();
        });
        run(async {
            let process = TestProcess::start(&disk).await.unwrap();
            assert!(has(&process, "/kept"));
            process.assert_no_failures();
            process.stop();
        });
    }
    assert!(torn > 3, "{torn} torn tails");
}
