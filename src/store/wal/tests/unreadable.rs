//! Tests of the log with temporary read errors.

use crate::retry::READ_ATTEMPTS;
use crate::wal::segment;
use crate::wal::tests::{DIR, G1, G2, all, append, at, entry, open, payload, run, sized_entry};
use crate::wal::types::LogEntry;
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::types::LogIndex;
use dfs_env::OpenMode;
use dfs_env::sim::{self, Fault, OpKind, SimDisk};
use std::path::{Path, PathBuf};

/// Read size that recovery uses if a segment cannot be read at once.
const PART: usize = 4_096;

fn first_segment() -> PathBuf {
    segment::path(Path::new(DIR), 1)
}

fn expected() -> [LogEntry; 2] {
    [sized_entry(G1, 1, 1, 2_368), entry(G1, 1, 2)]
}

/// Returns the disk of a process killed right after its last batch, which starts the second part of
/// the file.
async fn killed() -> SimDisk {
    killed_after(&expected(), PART).await
}

/// Returns the disk of a process killed right after appending these entries. The last batch must
/// start at `begin`.
async fn killed_after(entries: &[LogEntry], begin: usize) -> SimDisk {
    let disk = SimDisk::new(5);
    let (wal, handles) = open(&disk).await;
    wal.save_vote(G1, Bytes::from_static(b"v")).await.unwrap();
    for entry in entries {
        append(&wal, G1, vec![entry.clone()]).await.unwrap();
    }
    handles.spawn.stop();
    let disk = disk.kill();
    let bytes = disk.contents(&first_segment()).unwrap();
    let name = format!("1/1/{}/", entries.len());
    let last = bytes
        .windows(name.len())
        .position(|found| found == name.as_bytes());
    assert_eq!(
        last,
        Some(begin + 256),
        "the payload follows two headers and a directory"
    );
    disk
}

/// Fails `times` reads of the first segment, after `after` successful ones.
fn fail_reads(disk: &SimDisk, after: u64, times: u64) {
    let path = first_segment().display().to_string();
    disk.add_fault(Fault {
        after,
        times,
        ..Fault::once(OpKind::Read, path)
    });
}

/// Makes the header and the first part unreadable for one startup.
fn make_start_unreadable(disk: &SimDisk) {
    // Fail the reads of the header, of the entire file and of the first part.
    fail_reads(disk, 0, 2 * READ_ATTEMPTS + 1);
}

/// Makes the second part unreadable for one startup, even if it reads the segment twice.
fn make_end_unreadable(disk: &SimDisk) {
    // After the header: fail the entire file, allow the first part, fail the second; then repeat.
    for (after, times) in [(1, READ_ATTEMPTS), (2, 1), (2, READ_ATTEMPTS), (3, 1)] {
        fail_reads(disk, after, times);
    }
}

async fn assert_complete(disk: &SimDisk, expected: &[LogEntry], what: &str) {
    for start in 0..2 {
        let (wal, handles) = open(disk).await;
        let state = wal.state(G1);
        assert_eq!(state.torn_tail, None, "{what}, start {start}");
        assert_eq!(state.vote.as_deref(), Some(&b"v"[..]), "{what}");
        assert_eq!(all(&wal, G1).await.unwrap(), expected, "{what}");
        handles.spawn.stop();
    }
    let (wal, _) = open(disk).await;
    append(&wal, G1, vec![entry(G1, 1, 3)]).await.unwrap();
    assert_eq!(wal.state(G1).last, Some(at(1, 3)), "{what}");
}

#[test]
fn transient_read_error_is_not_corruption() {
    run(async {
        let disk = killed().await;
        // Fail reads of the header, then of the entire file.
        fail_reads(&disk, 0, READ_ATTEMPTS - 1);
        fail_reads(&disk, 1, READ_ATTEMPTS - 1);
        assert_complete(&disk, &expected(), "read again").await;
    });
}

/// Part of the log is unreadable for several startups. Nothing is written meanwhile, as when the
/// node fails to start. Then the disk recovers.
#[test]
fn data_unreadable_at_one_startup_is_recovered_at_a_later_one() {
    run(async {
        for (what, lose) in [
            ("begin", make_start_unreadable as fn(&SimDisk)),
            ("end", make_end_unreadable),
        ] {
            let mut disk = killed().await;
            for start in 0..3 {
                lose(&disk);
                let (wal, handles) = open(&disk).await;
                let torn = wal.state(G1).torn_tail.is_some();
                assert!(torn, "{what}, start {start}");
                handles.spawn.stop();
                disk = disk.kill();
            }
            assert_complete(&disk, &expected(), what).await;
        }
    });
}

/// The unreadable part starts in the middle of the last batch, after its headers.
#[test]
fn partly_unreadable_batch_is_recovered_at_a_later_startup() {
    run(async {
        let entries = [sized_entry(G1, 1, 1, 2_112), entry(G1, 1, 2)];
        let disk = killed_after(&entries, PART - 256).await;
        make_end_unreadable(&disk);
        let (wal, handles) = open(&disk).await;
        assert!(wal.state(G1).torn_tail.is_some());
        handles.spawn.stop();
        assert_complete(&disk.kill(), &entries, "a half").await;
    });
}

/// Overwriting a bad sector with zeros makes it readable, but does not restore its data.
#[test]
fn torn_tail_remains_if_the_unreadable_end_is_later_zeroed() {
    run(async {
        let disk = killed().await;
        make_end_unreadable(&disk);
        let (_, handles) = open(&disk).await;
        handles.spawn.stop();
        let disk = disk.kill();
        let (env, _) = sim::env_on(5, disk.clone());
        let file = env.disk.open(&first_segment(), OpenMode::Write).await;
        file.unwrap().zero(PART as u64, PART as u64).await.unwrap();
        let (wal, _) = open(&disk).await;
        assert!(wal.state(G1).torn_tail.is_some());
    });
}

/// Of two unreadable batches, only the last is lost. It was in one sector, either at its start or
/// after trailing zeros of the other batch.
#[test]
fn torn_tail_remains_if_only_the_last_sector_is_later_zeroed() {
    const SECTOR: usize = 512;
    run(async {
        for zeros in [0, 64] {
            let mut entries = [
                sized_entry(G1, 1, 1, 2_368),
                sized_entry(G1, 1, 2, 256),
                entry(G1, 1, 3),
            ];
            let text = payload(G1, 1, 2, 256);
            entries[1].payload = [&text[..], &[0; 64][..zeros]].concat().into();
            let disk = killed_after(&entries, PART + SECTOR + zeros).await;
            make_end_unreadable(&disk);
            let (_, handles) = open(&disk).await;
            handles.spawn.stop();
            let disk = disk.kill();
            let (env, _) = sim::env_on(5, disk.clone());
            let file = env.disk.open(&first_segment(), OpenMode::Write).await;
            let file = file.unwrap();
            let from = (PART + SECTOR) as u64;
            file.zero(from, SECTOR as u64).await.unwrap();
            let (wal, _) = open(&disk).await;
            assert!(wal.state(G1).torn_tail.is_some(), "{zeros} zeros before it");
        }
    });
}

/// In an open log too, only a persistent read error counts as corruption.
#[test]
fn transient_read_error_does_not_mark_an_entry_corrupt() {
    run(async {
        let disk = SimDisk::new(5);
        let (wal, _) = open(&disk).await;
        let kept: Vec<LogEntry> = (1..=6).map(|i| sized_entry(G1, 1, i, 600)).collect();
        append(&wal, G1, kept.clone()).await.unwrap();
        wal.close().await;
        let disk = disk.kill();
        let (wal, _) = open(&disk).await;
        fail_reads(&disk, 0, READ_ATTEMPTS - 1);
        assert_eq!(all(&wal, G1).await.unwrap(), kept);
        assert_eq!(wal.corrupt_entries(), []);
        // Fail the coalesced read, then every read of the single record.
        fail_reads(&disk, 0, 1 + READ_ATTEMPTS);
        let lost = wal.read(G1, LogIndex(1), LogIndex(2), 1_000).await;
        assert_eq!(lost.unwrap_err().code, Code::Corrupt);
        assert_eq!(wal.corrupt_entries().len(), 1);
    });
}

/// Each failed read is slow on a real disk.
#[test]
fn bad_sector_is_not_reread_for_every_entry_before_it() {
    run(async {
        let disk = SimDisk::new(5);
        let (wal, _) = open(&disk).await;
        let kept: Vec<LogEntry> = (1..=6).map(|i| sized_entry(G1, 1, i, 600)).collect();
        append(&wal, G1, kept.clone()).await.unwrap();
        wal.close().await;
        let disk = disk.kill();
        let (wal, _) = open(&disk).await;
        let bytes = disk.contents(&first_segment()).unwrap();
        let last = bytes.windows(6).position(|found| found == b"1/1/6/");
        let last = last.unwrap() as u64;
        disk.add_bad_range(&first_segment(), last..last + 1);
        let before = disk.count(OpKind::Read);
        let read = wal.read(G1, LogIndex(1), LogIndex(7), 10_000).await;
        assert_eq!(read.unwrap(), &kept[..5]);
        // One coalesced read, five single reads, then the last record with all its retries.
        assert_eq!(disk.count(OpKind::Read) - before, 1 + 5 + 1 + READ_ATTEMPTS);
    });
}

/// A replica that waits for its peers has an entry that is unreadable, either once or repeatedly.
#[test]
fn unreadable_entry_does_not_pin_its_segment() {
    run(async {
        for lost in [vec![], vec![LogIndex(3)]] {
            let disk = SimDisk::new(5);
            let (wal, _) = open(&disk).await;
            let kept: Vec<LogEntry> = (1..=6).map(|i| sized_entry(G2, 1, i, 600)).collect();
            append(&wal, G2, kept.clone()).await.unwrap();
            wal.close().await;
            let disk = disk.kill();
            let (wal, _) = open(&disk).await;
            // Fail the third of six reads, then its retry after the other entries have moved.
            fail_reads(&disk, 2, 1);
            fail_reads(&disk, 5, lost.len() as u64);
            for i in 1..=400 {
                append(&wal, G1, vec![sized_entry(G1, 1, i, 500)])
                    .await
                    .unwrap();
                wal.purge(G1, at(1, i)).await.unwrap();
            }
            let segments = wal.segments();
            assert!(segments.len() <= 10, "{segments:?}");
            assert!(segments[0].number > 10);
            let corrupt: Vec<LogIndex> = wal
                .corrupt_entries()
                .iter()
                .map(|entry| entry.index)
                .collect();
            assert_eq!(corrupt, lost);
            for index in lost {
                let entry = kept[index.0 as usize - 1].clone();
                wal.repair(G2, entry).await.unwrap();
            }
            assert_eq!(all(&wal, G2).await.unwrap(), kept);
        }
    });
}
