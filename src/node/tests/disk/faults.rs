//! Disk errors and full disks.

use crate::boot::tasks;
use crate::tests::disk::crash::{Reference, SEED, assert_recovers, reference};
use crate::tests::support::script_client::{Client, put_chunk, send};
use crate::tests::support::tree_dump::{TreeDump, assert_all_readable};
use crate::tests::{DIR, TestProcess, run, sample};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkHash, Compression, GroupId, LogIndex, NodeId, Precondition, ReplicaId};
use dfs_env::Disk;
use dfs_env::kv::ModelEngine;
use dfs_env::sim::{Fault, FaultError, OpKind, SimDisk};
use dfs_proto::{ChunkCheck, Op, PeerRequest, PeerResponse, RaftMessage, Removal};
use dfs_shard::testing::{hard_link, mkdir, put, remove};
use dfs_store::reserve::LOW_SPACE_BYTES;
use dfs_store::wal::{LogEntry, LogPosition};
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// Runs the script until an operation fails, and asserts that nothing is acknowledged afterwards.
/// Then checks recovery with and without a power cut. Returns false if the script was unaffected.
fn run_with_fault(reference: &Reference, op: OpKind, path: &str, after: u64) -> bool {
    let what = format!("{op:?} of {path} fails after {after}");
    let (disk, client) = run(async {
        let disk = SimDisk::new(SEED);
        let process = TestProcess::start(&disk).await.unwrap();
        // Fail only once: later operations would succeed, and must not be relied on.
        disk.add_fault(Fault {
            after,
            ..Fault::once(op, path)
        });
        let mut client = Client::default();
        let played = client
            .play(&process, &reference.steps, reference.steps.len(), |_| {})
            .await;
        if played.is_ok() {
            process.assert_no_failures();
            process.stop();
            return (None, client);
        }
        assert!(!process.fatal.lock().is_empty(), "{what}: {played:?}");
        let mut late = client.clone();
        for slot in 10..14 {
            let request = late.request(slot, &[mkdir(&format!("/late{slot}"))]);
            let result = process.while_alive(send(&process, &request)).await;
            assert!(
                result.is_err(),
                "{what}: acknowledged afterwards: {result:?}"
            );
        }
        process.stop();
        disk.clear_faults();
        (Some(disk), client)
    });
    let Some(disk) = disk else { return false };
    assert_recovers(
        reference,
        disk.crash_variant(0),
        &client,
        false,
        &format!("{what}, power cut"),
    );
    assert_recovers(
        reference,
        disk.kill(),
        &client,
        false,
        &format!("{what}, restart"),
    );
    true
}

/// Fails each selected operation in turn. At least `at_least` of them must terminate the process;
/// the others preallocate the next log segment, which is then discarded.
fn each_failure(op: OpKind, path: &str, which: impl Iterator<Item = u64>, at_least: usize) {
    let reference = reference();
    let failed = which
        .filter(|after| run_with_fault(&reference, op, path, *after))
        .count();
    assert!(
        failed >= at_least,
        "{op:?} of {path} terminated {failed} processes"
    );
}

#[test]
fn nothing_is_acknowledged_after_a_sync_of_the_log_failed() {
    each_failure(OpKind::Sync, "/log/", (0..70).step_by(7), 7);
}

#[test]
fn nothing_is_acknowledged_after_a_sync_of_the_logs_directory_failed() {
    each_failure(OpKind::SyncDir, "/log", (0..6).step_by(2), 2);
}

#[test]
fn nothing_is_acknowledged_after_a_commit_of_the_metadata_failed() {
    each_failure(OpKind::EngineCommit, "/meta", 0..5, 5);
}

#[test]
fn nothing_is_acknowledged_after_a_sync_of_a_chunk_failed() {
    each_failure(OpKind::Sync, "/chunks/", 0..2, 2);
    each_failure(OpKind::Sync, "/packs/", (0..6).step_by(2), 2);
}

async fn submit(process: &TestProcess, client: &mut Client, op: Op) -> Result<()> {
    let request = client.request(0, &[op]);
    let result = send(process, &request).await?.remove(0);
    result.map(drop).map_err(|it| it.reason.into())
}

/// Limits the disk so that `free` bytes remain.
async fn set_free_space(disk: &SimDisk, free: u64) {
    disk.set_limit(None);
    let space = disk.space(Path::new("/")).await.unwrap();
    disk.set_limit(Some(space.total - space.available + free));
}

fn no_space<T: std::fmt::Debug>(result: Result<T>) -> Error {
    let error = result.unwrap_err();
    assert_eq!(error.code, Code::NoSpace, "{error}");
    error
}

fn create_file(at: &str) -> Op {
    put(at, "some text", Precondition::Absent)
}

#[test]
fn a_full_disk_rejects_new_data_and_accepts_deletes() {
    run(async {
        let disk = SimDisk::new(41);
        let process = TestProcess::start(&disk).await.unwrap();
        let mut client = Client::default();
        submit(&process, &mut client, create_file("/a"))
            .await
            .unwrap();
        submit(&process, &mut client, mkdir("/dir")).await.unwrap();
        submit(&process, &mut client, create_file("/dir/b"))
            .await
            .unwrap();
        set_free_space(&disk, 100 << 20).await;
        process.node.replicas.check_free_space().await;
        let rejected = client.clone();
        let error = no_space(submit(&process, &mut rejected.clone(), create_file("/c")).await);
        assert!(error.hint.is_some() && !error.may_have_happened, "{error}");
        no_space(submit(&process, &mut rejected.clone(), mkdir("/d")).await);
        no_space(submit(&process, &mut rejected.clone(), hard_link("/a", "/e")).await);
        submit(&process, &mut client, remove("/a", Removal::File))
            .await
            .unwrap();
        submit(&process, &mut client, remove("/dir", Removal::Tree))
            .await
            .unwrap();
        process.node.replicas.flush_and_compact().await.unwrap();
        process.node.gc(GroupId::FIRST, true).await.unwrap();
        process.node.replicas.flush_and_compact().await.unwrap();
        disk.set_limit(None);
        process.node.replicas.check_free_space().await;
        submit(&process, &mut client, create_file("/c"))
            .await
            .unwrap();
        let dump = TreeDump::of(&process.shard().machine.view().unwrap());
        assert_eq!(dump.entries.into_keys().collect::<Vec<_>>(), ["/", "/c"]);
        assert_all_readable(&process, "space has returned").await;
        process.assert_no_failures();
        process.stop();
    });
}

/// A disk query waits behind all pending writes, and a late heartbeat counts as missed.
#[test]
fn a_heartbeat_reports_free_space_without_querying_the_disk() {
    run(async {
        let disk = SimDisk::new(49);
        let process = TestProcess::start(&disk).await.unwrap();
        disk.add_fault(Fault {
            times: u64::MAX,
            ..Fault::once(OpKind::Space, "")
        });
        let heartbeat = process.node.status.build_heartbeat().await;
        assert!(heartbeat.disk_total > 0 && heartbeat.disk_available > 0);
        process.node.replicas.check_free_space().await;
        assert_eq!(
            process.node.status.build_heartbeat().await.disk_total,
            0,
            "the space is unknown"
        );
        process.assert_no_failures();
        process.stop();
    });
}

/// Otherwise the log retained for a replica that is receiving a Raft snapshot would fill the disk,
/// and the node would lose leadership.
#[test]
fn a_nearly_full_disk_retains_less_log_and_accepts_new_data() {
    run(async {
        let disk = SimDisk::new(47);
        let process = TestProcess::start(&disk).await.unwrap();
        for (times_low, has_little) in [(5, false), (2, true), (5, false)] {
            set_free_space(&disk, times_low * LOW_SPACE_BYTES).await;
            process.node.replicas.check_free_space().await;
            assert_eq!(process.shard().raft.has_low_space(), has_little);
            process.node.storage.ensure_free_space().unwrap();
        }
        process.assert_no_failures();
        process.stop();
    });
}

/// The log has no space for another segment. Entries from other nodes, which are retransmitted
/// repeatedly, must not pile up.
#[test]
fn a_full_log_rejects_entries_immediately() {
    run(async {
        let disk = SimDisk::new(46);
        let process = TestProcess::start(&disk).await.unwrap();
        disk.add_fault(Fault {
            times: u64::MAX,
            error: FaultError::NoSpace,
            ..Fault::once(OpKind::Zero, "spare-")
        });
        let at = |index| LogPosition {
            term: 90,
            leader: 2,
            index: LogIndex(index),
        };
        let wal = &process.node.storage.wal();
        let mut index = 0;
        while !wal.is_full() {
            index += 1;
            assert!(index < 1_000, "the disk is never full");
            let entry = LogEntry {
                position: at(index),
                payload: sample(index, 1_000),
            };
            let taken = wal.append(GroupId(77), vec![entry], Box::new(|_| {}));
            taken.unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let status = process.shard().raft.status();
        // An append as another replica sends it: the vote, the previous entry, the entries and the
        // commit position.
        let payload = Bytes::from(codec::encode(&(1u8, sample(1, 9_000))));
        let entries = vec![(at(status.last + 1), payload)];
        let append = (
            (90u64, 2u64, true),
            Some(at(status.last)),
            entries,
            Some(at(1)),
        );
        let message = (status.group, ReplicaId(2), status.replica, 0u8, append);
        let message = RaftMessage {
            group: status.group,
            to: status.replica,
            bytes: codec::encode(&message).into(),
        };
        let began = Instant::now();
        let call = PeerRequest::Raft(vec![message]);
        let result = process
            .node
            .handle_peer_request(NodeId(2), call)
            .await
            .unwrap();
        assert_eq!(result, PeerResponse::Raft(vec![None]));
        assert!(began.elapsed() < Duration::from_millis(10));
        process.stop();
    });
}

/// The flush itself runs out of space. Changes stay in the memtable and the log, deletes still
/// work, and nothing is lost if the process exits before space is available again.
#[test]
fn a_flush_without_space_is_retried_and_loses_nothing() {
    for restart in [false, true] {
        run(async {
            let disk = SimDisk::new(42);
            let process = TestProcess::start(&disk).await.unwrap();
            let mut client = Client::default();
            submit(&process, &mut client, create_file("/old"))
                .await
                .unwrap();
            process.node.replicas.flush_and_compact().await.unwrap();
            set_free_space(&disk, 2_000).await;
            let text: String = std::iter::repeat_n('x', 3_000).collect();
            submit(
                &process,
                &mut client,
                put("/new", &text, Precondition::Absent),
            )
            .await
            .unwrap();
            no_space(process.node.replicas.flush_and_compact().await);
            no_space(put_chunk(&process, &sample(1, 40_000)).await);
            submit(&process, &mut client, remove("/old", Removal::File))
                .await
                .unwrap();
            no_space(process.node.replicas.flush_and_compact().await);
            process.assert_no_failures();
            let process = if restart {
                process.stop();
                let disk = disk.kill();
                disk.set_limit(None);
                TestProcess::start(&disk).await.unwrap()
            } else {
                disk.set_limit(None);
                process
            };
            process.node.replicas.flush_and_compact().await.unwrap();
            put_chunk(&process, &sample(1, 40_000)).await.unwrap();
            submit(&process, &mut client, create_file("/more"))
                .await
                .unwrap();
            let dump = TreeDump::of(&process.shard().machine.view().unwrap());
            assert_eq!(
                dump.entries.into_keys().collect::<Vec<_>>(),
                ["/", "/more", "/new"]
            );
            assert_all_readable(&process, "space has returned").await;
            process.assert_no_failures();
            process.stop();
        });
    }
}

/// The database can be full although the disk is not; other nodes should then lead.
#[test]
fn the_node_rejects_new_data_while_flushes_lack_space() {
    run(async {
        let disk = SimDisk::new(47);
        let process = TestProcess::start(&disk).await.unwrap();
        disk.add_fault(Fault {
            times: u64::MAX,
            error: FaultError::NoSpace,
            ..Fault::once(OpKind::EngineCommit, "/meta")
        });
        tasks::start(&process.node);
        for low in [true, false] {
            let reported = async {
                while process.node.storage.is_low_on_space() != low {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            };
            let reported = tokio::time::timeout(Duration::from_secs(30), reported).await;
            assert!(reported.is_ok(), "low on space should be {low}");
            disk.clear_faults();
        }
        process.assert_no_failures();
        process.stop();
    });
}

/// A chunk write that ran out of space leaves nothing behind, and succeeds once there is space.
#[test]
fn a_chunk_without_space_leaves_nothing_behind() {
    run(async {
        let disk = SimDisk::new(43);
        let process = TestProcess::start(&disk).await.unwrap();
        disk.add_fault(Fault {
            error: FaultError::NoSpace,
            ..Fault::once(OpKind::Write, "/chunks/")
        });
        no_space(put_chunk(&process, &sample(2, 9_000)).await);
        put_chunk(&process, &sample(2, 9_000)).await.unwrap();
        assert_all_readable(&process, "space has returned").await;
        process.assert_no_failures();
        process.stop();
    });
}

/// An operator would not inspect the index of a node that is reported healthy.
#[test]
fn bit_rot_in_the_pack_index_is_reported_as_corruption() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(SEED)).await.unwrap();
        let bytes = sample(7, 1_000);
        let hash = ChunkHash::of(&bytes);
        let chunks = &process.node.storage.chunk_store();
        let mut writer = chunks
            .begin(hash.into(), 1_000, Compression::Off)
            .await
            .unwrap();
        writer.write(bytes).await.unwrap();
        writer.finish().await.unwrap();
        chunks.flush_index().await.unwrap();
        let reported = || process.node.status.corruption_reports().join("; ");
        assert!(!reported().contains("pack index"));
        let engine = ModelEngine::open(&process.handles.disk, &Path::new(DIR).join("index"));
        assert!(engine.flip_bit(&[&b"c"[..], &hash.0].concat(), 2, 1));
        let held = process
            .node
            .chunks
            .confirm_locally(vec![hash.into()], ChunkCheck::Known)
            .await;
        assert_eq!(held.unwrap(), [None], "the request still succeeds");
        assert!(reported().contains("its pack index has 1 corrupt row,"));
        process.assert_no_failures();
        process.stop();
    });
}
