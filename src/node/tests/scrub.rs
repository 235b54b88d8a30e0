//! The scrubber serves every request, resumes where it stopped, and repairs what it can from local
//! data.

use crate::repair::scrub;
use crate::tests::{DIR, TestProcess, run, sample};
use bytes::Bytes;
use dfs_core::types::{ChunkHash, Compression};
use dfs_env::sim::{Fault, OpKind, SimDisk};
use dfs_env::worker::Runner;
use dfs_store::scrub_checkpoint::{self, ScrubCheckpoint, ScrubPosition, ScrubRun, ScrubTarget};
use futures::future::BoxFuture;
use std::path::Path;
use std::time::Duration;

/// Long enough to notice that a scrub is due, and to save its progress.
const LONG_WAIT: Duration = Duration::from_secs(700);
/// Long enough to scrub a few chunks.
const SHORT_WAIT: Duration = Duration::from_secs(2);
const DAY_MS: u64 = 24 * 3_600_000;
const INTERVAL_MS: u64 = 15 * DAY_MS;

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

/// Returns the node and the sorted hashes. Each chunk has its own file.
async fn start_with_five_chunks() -> (TestProcess, Vec<ChunkHash>) {
    let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
    let mut hashes = Vec::new();
    for salt in 0..5 {
        hashes.push(put(&process, &sample(salt, 3_000)).await);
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

async fn save_progress(process: &TestProcess, checkpoint: ScrubCheckpoint) {
    let all = [(ScrubTarget::DataDir, checkpoint)].into();
    let disk = &*process.node.env.disk;
    let written = scrub_checkpoint::write(disk, Path::new(DIR), &all).await;
    written.unwrap();
}

async fn saved_progress(process: &TestProcess) -> ScrubCheckpoint {
    let disk = &*process.node.env.disk;
    let mut all = scrub_checkpoint::read(disk, Path::new(DIR)).await.unwrap();
    all.remove(&ScrubTarget::DataDir).unwrap()
}

fn aged(age_ms: u64) -> ScrubCheckpoint {
    ScrubCheckpoint {
        age_ms,
        ..ScrubCheckpoint::default()
    }
}

/// Returns the checkpoint of a scheduled run that has reached a chunk file.
fn interrupted_at(next_chunk: ChunkHash) -> ScrubCheckpoint {
    let position = ScrubPosition {
        packs: 0..0,
        suspect_packs: Default::default(),
        next_chunk,
    };
    let run = ScrubRun {
        position: Some(position),
        ..ScrubRun::default()
    };
    ScrubCheckpoint {
        run: Some(run),
        ..aged(INTERVAL_MS)
    }
}

/// Lets the scrubber run until it has saved its progress.
async fn run_scrubber(process: &TestProcess) {
    let mut scrubbing = scrubber(process);
    let began = tokio::time::timeout(SHORT_WAIT, &mut scrubbing).await;
    assert!(began.is_err(), "the scrubber runs until the process exits");
    tokio::time::advance(LONG_WAIT).await;
    let _ = tokio::time::timeout(SHORT_WAIT, &mut scrubbing).await;
}

#[test]
fn uptime_of_earlier_incarnations_counts_towards_the_interval() {
    run(async {
        for (before, verified) in [(INTERVAL_MS - 300_000, 5), (1_000_000, 0)] {
            let (process, _) = start_with_five_chunks().await;
            save_progress(&process, aged(before)).await;
            run_scrubber(&process).await;
            assert_eq!(process.node.repair.local_scrub_status().verified, verified);
            let now = saved_progress(&process).await;
            assert_eq!(now.run, None);
            assert_eq!(now.completed.is_some(), verified > 0);
            match verified {
                0 => assert!(now.age_ms >= 1_600_000, "{now:?}"),
                _ => assert!(now.age_ms < 700_000, "{now:?}"),
            }
            process.stop();
        }
    });
}

#[test]
fn a_scrub_interrupted_by_a_restart_resumes() {
    run(async {
        let (process, hashes) = start_with_five_chunks().await;
        save_progress(&process, interrupted_at(hashes[3])).await;
        run_scrubber(&process).await;
        assert_eq!(scrubbed(&process), 2, "from the fourth of five");
        assert_eq!(saved_progress(&process).await.run, None);
        process.stop();
    });
}

#[test]
fn corrupt_checkpoints_start_a_scrub() {
    run(async {
        let (process, _) = start_with_five_chunks().await;
        save_progress(&process, aged(0)).await;
        let path = Path::new(DIR).join("scrubbed");
        assert!(process.handles.disk.flip_bit(&path, 10, 0));
        run_scrubber(&process).await;
        assert_eq!(scrubbed(&process), 5);
        process.stop();
    });
}

#[test]
fn a_scrub_is_overdue_after_30_days_until_it_is_complete() {
    run(async {
        for (days, is_overdue) in [(29, false), (31, true)] {
            let (process, _) = start_with_five_chunks().await;
            let report = || process.node.storage.chunk_store().reports().remove(0);
            save_progress(&process, aged(days * DAY_MS)).await;
            process.handles.disk.hang("/node/chunks");
            let mut scrubbing = scrubber(&process);
            let _ = tokio::time::timeout(SHORT_WAIT, &mut scrubbing).await;
            assert_eq!(report().is_scrub_overdue, is_overdue);
            assert_eq!(report().scrubbed, None);
            process.handles.disk.clear_faults();
            let _ = tokio::time::timeout(10 * SHORT_WAIT, scrubbing).await;
            assert!(!report().is_scrub_overdue && report().scrubbed.is_some());
            process.stop();
        }
    });
}

#[test]
fn requests_during_a_requested_scrub_get_one_more_complete_run() {
    run(async {
        let (process, _) = start_with_five_chunks().await;
        let repair = &process.node.repair;
        process.handles.disk.hang("/node/chunks");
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
        assert_eq!(saved_progress(&process).await.run, None);
        process.stop();
    });
}

#[test]
fn a_request_survives_a_power_loss_and_overrides_the_saved_position() {
    let disk = run(async {
        let (process, hashes) = start_with_five_chunks().await;
        save_progress(&process, interrupted_at(hashes[3])).await;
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
