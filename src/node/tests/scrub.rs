//! The scrubber serves every request, resumes where it stopped, and repairs what it can from local
//! data.

use crate::repair::scrub;
use crate::tests::{DIR, TestProcess, run, sample};
use bytes::Bytes;
use dfs_core::types::{ChunkHash, Compression};
use dfs_env::sim::{Fault, OpKind, SimDisk};
use dfs_env::worker::Runner;
use dfs_store::scrub_checkpoint::{self, ScrubCheckpoint};
use futures::future::BoxFuture;
use std::path::Path;
use std::time::Duration;

/// Long enough to notice that a scrub is due, and to save its progress.
const LONG_WAIT: Duration = Duration::from_secs(700);
/// Long enough to scrub a few chunks.
const SHORT_WAIT: Duration = Duration::from_secs(2);
const INTERVAL_MS: u64 = 30 * 24 * 3_600_000;

async fn put(process: &TestProcess, bytes: &Bytes) -> ChunkHash {
    let hash = ChunkHash::of(bytes);
    let chunks = &process.node.storage.chunk_store();
    let mut writer = chunks
        .begin(hash.into(), bytes.len() as u64, Compression::Off)
        .await
        .unwrap();
    writer.write(bytes.clone()).await.unwrap();
    writer.finish().await.unwrap();
    hash
}

/// Returns the node and the sorted hashes.
async fn start_with_five_chunks() -> (TestProcess, Vec<ChunkHash>) {
    let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
    let mut hashes = Vec::new();
    for salt in 0..5 {
        hashes.push(put(&process, &sample(salt, 1_000)).await);
    }
    hashes.sort_unstable();
    (process, hashes)
}

fn scrubber(process: &TestProcess) -> BoxFuture<'static, ()> {
    Runner::default().run::<scrub::ScrubWorker>(&process.node.repair)
}

/// Returns the chunks that all runs together have read.
fn scrubbed(process: &TestProcess) -> u64 {
    process.node.repair.totals().scrubbed.get()
}

/// Starts a node with a few chunks and the given saved progress, and lets the scrubber run. Returns
/// the node and the sorted hashes.
async fn run_scrubber(from: ScrubCheckpoint) -> (TestProcess, Vec<ChunkHash>) {
    let (process, hashes) = start_with_five_chunks().await;
    let from = ScrubCheckpoint {
        next_chunk: from.next_chunk.map(|_| hashes[3]),
        ..from
    };
    let disk = &*process.node.env.disk;
    scrub_checkpoint::write(disk, Path::new(DIR), from)
        .await
        .unwrap();
    let mut scrubbing = scrubber(&process);
    let began = tokio::time::timeout(SHORT_WAIT, &mut scrubbing).await;
    assert!(began.is_err(), "the scrubber runs until the process exits");
    tokio::time::advance(LONG_WAIT).await;
    let _ = tokio::time::timeout(SHORT_WAIT, &mut scrubbing).await;
    (process, hashes)
}

async fn saved_progress(process: &TestProcess) -> ScrubCheckpoint {
    let disk = &*process.node.env.disk;
    scrub_checkpoint::read(disk, Path::new(DIR)).await.unwrap()
}

#[test]
fn uptime_of_earlier_incarnations_counts_towards_the_interval() {
    run(async {
        for (before, verified) in [(INTERVAL_MS - 300_000, 5), (1_000_000, 0)] {
            let from = ScrubCheckpoint {
                since_ms: before,
                ..ScrubCheckpoint::default()
            };
            let (process, _) = run_scrubber(from).await;
            assert_eq!(process.node.repair.local_scrub_status().verified, verified);
            let now = saved_progress(&process).await;
            assert_eq!(now.next_chunk, None);
            match verified {
                0 => assert!(now.since_ms >= 1_600_000, "{now:?}"),
                _ => assert!(now.since_ms < 700_000, "{now:?}"),
            }
            process.stop();
        }
    });
}

#[test]
fn a_scrub_interrupted_by_a_restart_resumes() {
    run(async {
        let from = ScrubCheckpoint {
            since_ms: 5,
            next_chunk: Some(ChunkHash([0; 32])),
            is_requested: false,
        };
        let (process, _) = run_scrubber(from).await;
        assert_eq!(
            process.node.repair.local_scrub_status().verified,
            2,
            "from the fourth of five"
        );
        assert_eq!(saved_progress(&process).await.next_chunk, None);
        process.stop();
    });
}

#[test]
fn requests_during_a_requested_scrub_get_one_more_complete_run() {
    run(async {
        let (process, _) = start_with_five_chunks().await;
        let repair = &process.node.repair;
        process.handles.disk.hang("/node/packs");
        let mut scrubbing = scrubber(&process);
        for _ in 0..3 {
            repair.request_scrub().await;
            let _ = tokio::time::timeout(SHORT_WAIT, &mut scrubbing).await;
            assert!(repair.local_scrub_status().running);
        }
        process.handles.disk.clear_faults();
        // The throttle first pauses for as long as the read has hung.
        let _ = tokio::time::timeout(10 * SHORT_WAIT, scrubbing).await;
        assert_eq!(scrubbed(&process), 10);
        assert!(!repair.local_scrub_status().running);
        assert!(!saved_progress(&process).await.is_requested);
        process.stop();
    });
}

#[test]
fn a_request_survives_a_power_loss_and_overrides_the_saved_position() {
    let disk = run(async {
        let (process, hashes) = start_with_five_chunks().await;
        let saved = ScrubCheckpoint {
            next_chunk: Some(hashes[3]),
            ..ScrubCheckpoint::default()
        };
        scrub_checkpoint::write(&*process.node.env.disk, Path::new(DIR), saved)
            .await
            .unwrap();
        process.node.repair.request_scrub().await;
        let disk = process.handles.disk.crash();
        process.stop();
        disk
    });
    run(async {
        let process = TestProcess::start(&disk).await.unwrap();
        let _ = tokio::time::timeout(SHORT_WAIT, scrubber(&process)).await;
        assert_eq!(scrubbed(&process), 5);
        process.stop();
    });
}

#[test]
fn a_requested_scrub_that_fails_counts_as_running_and_resumes() {
    run(async {
        let (process, _) = start_with_five_chunks().await;
        let repair = &process.node.repair;
        repair.request_scrub().await;
        process
            .handles
            .disk
            .add_fault(Fault::once(OpKind::EngineRead, "index"));
        let mut scrubbing = scrubber(&process);
        let _ = tokio::time::timeout(SHORT_WAIT, &mut scrubbing).await;
        assert_eq!(scrubbed(&process), 0);
        assert!(repair.local_scrub_status().running);

        tokio::time::advance(LONG_WAIT).await;
        let _ = tokio::time::timeout(SHORT_WAIT, scrubbing).await;
        assert_eq!(scrubbed(&process), 5);
        assert!(!repair.local_scrub_status().running);
        process.stop();
    });
}

/// No other node has the chunk.
#[test]
fn a_corrupt_outboard_is_rebuilt_from_intact_data() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
        let bytes = sample(7, 3_000);
        let hash = put(&process, &bytes).await;
        let files = process.handles.disk.files();
        let place = files
            .iter()
            .find(|(path, _)| path.starts_with("/node/chunks"));
        let (path, _) = place.unwrap();
        assert!(process.handles.disk.flip_bit(path, 3_010, 1));
        process
            .node
            .storage
            .chunk_store()
            .verify(hash.into())
            .await
            .unwrap_err();
        assert_eq!(
            process
                .node
                .storage
                .chunk_store()
                .have(hash.into())
                .await
                .unwrap(),
            None
        );
        process.node.chunks.fetch(hash.into(), 3_000).await.unwrap();
        assert_eq!(
            process
                .node
                .storage
                .chunk_store()
                .have(hash.into())
                .await
                .unwrap(),
            Some(3_000)
        );
        assert_eq!(
            process
                .node
                .storage
                .chunk_store()
                .verify(hash.into())
                .await
                .unwrap(),
            3_000
        );
        process.assert_no_failures();
        process.stop();
    });
}
