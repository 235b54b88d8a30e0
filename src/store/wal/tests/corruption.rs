//! Corrupts a small log at every byte. The log must open or fail with a clear error, return only
//! written data, and report every loss.

use crate::wal::format::SegmentHeader;
use crate::wal::handle::Wal;
use crate::wal::tests::{DIR, G1, G2, all, append, at, entry, open, run, sized_entry, try_open};
use crate::wal::types::LogEntry;
use bytes::Bytes;
use dfs_core::types::{GroupId, LogIndex};
use dfs_env::OpenMode;
use dfs_env::sim::{self, SimDisk};
use std::path::{Path, PathBuf};

fn segment(number: u64) -> PathBuf {
    PathBuf::from(format!("{DIR}/{number:016x}.wal"))
}

const G3: GroupId = GroupId(3);

/// Returns the final entries of a group.
fn expected(group: GroupId) -> Vec<LogEntry> {
    match group {
        G1 => vec![
            entry(G1, 1, 2),
            sized_entry(G1, 1, 3, 100),
            entry(G1, 3, 4),
            entry(G1, 3, 5),
        ],
        _ => vec![entry(G2, 2, 1), entry(G2, 2, 2)],
    }
}

/// Builds a log of two groups, with acknowledged votes, entries, a truncation and a purge. If
/// `idle` is set, the log ends in a sync marker.
async fn build(idle: bool) -> SimDisk {
    let disk = SimDisk::new(5);
    let (wal, _) = open(&disk).await;
    append(&wal, G1, (1..=2).map(|i| entry(G1, 1, i)).collect())
        .await
        .unwrap();
    wal.save_vote(G1, Bytes::from_static(b"first"))
        .await
        .unwrap();
    append(&wal, G2, vec![entry(G2, 2, 1)]).await.unwrap();
    append(&wal, G1, vec![sized_entry(G1, 1, 3, 100), entry(G1, 1, 4)])
        .await
        .unwrap();
    wal.truncate_after(G1, Some(at(1, 3))).await.unwrap();
    wal.purge(G1, at(1, 1)).await.unwrap();
    wal.save_vote(G1, Bytes::from_static(b"vote"))
        .await
        .unwrap();
    wal.save_vote(G2, Bytes::from_static(b"vote"))
        .await
        .unwrap();
    wal.append(G1, vec![entry(G1, 3, 4)], Box::new(|_| {}))
        .unwrap();
    wal.append(G2, vec![entry(G2, 2, 2)], Box::new(|_| {}))
        .unwrap();
    append(&wal, G1, vec![entry(G1, 3, 5)]).await.unwrap();
    if idle {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    let disk = disk.kill();
    let (env, _) = sim::env_on(5, disk.clone());
    let file = env.disk.open(&segment(1), OpenMode::Write).await.unwrap();
    file.sync().await.unwrap();
    env.disk.sync_dir(Path::new(DIR)).await.unwrap();
    disk
}

/// Returns a copy of a disk whose data is all durable.
fn copy(disk: &SimDisk) -> SimDisk {
    disk.crash()
}

/// Invariants 5 and 6: returned entries are correct, and missing ones are reported.
async fn check(wal: &Wal, what: &str) {
    let corrupt = wal.corrupt_entries();
    for group in [G1, G2] {
        let expected = expected(group);
        let state = wal.state(group);
        let torn = state.torn_tail.is_some();
        assert!(
            torn || state.vote.as_deref() == Some(b"vote"),
            "{what}: the vote of {group} is lost: {state:?}"
        );
        for entry in expected {
            let index = entry.position.index;
            let reported = corrupt
                .iter()
                .find(|d| d.group == group && d.index == index);
            if let Some(position) = reported.and_then(|d| d.position) {
                assert_eq!(position, entry.position, "{what}");
            }
            match wal.read(group, index, index.next(), 1).await.as_deref() {
                // With its tail lost, the log may still hold the entry that was truncated.
                Ok([found]) if torn && *found == self::entry(G1, 1, 4) => {}
                Ok([found]) => assert_eq!(*found, entry, "{what}: {state:?}"),
                outcome => assert!(
                    torn || reported.is_some(),
                    "{what}: {index} of {group} is lost ({outcome:?}): {state:?}"
                ),
            }
        }
        if !torn {
            assert!(
                state.purged.unwrap_or_default().index <= LogIndex(1),
                "{what}"
            );
        }
    }
}

/// Repairs corrupt entries as a peer would, and checks that none remain.
async fn repair(wal: &Wal) {
    for corrupt in wal.corrupt_entries() {
        let entry = expected(corrupt.group)
            .into_iter()
            .find(|e| e.position.index == corrupt.index);
        let wrong = LogEntry {
            position: at(99, corrupt.index.0),
            payload: Bytes::new(),
        };
        if corrupt.position.is_some() {
            assert!(wal.repair(corrupt.group, wrong).await.is_err());
        }
        // No peer has a purged entry; its purge record was lost too.
        if let Some(entry) = entry {
            wal.repair(corrupt.group, entry).await.unwrap();
        } else {
            wal.purge(corrupt.group, at(1, corrupt.index.0))
                .await
                .unwrap();
        }
    }
    assert_eq!(wal.corrupt_entries(), []);
}

async fn opened(disk: &SimDisk, what: &str) -> Option<std::sync::Arc<Wal>> {
    match try_open(disk).await {
        Ok((wal, handles)) => {
            assert_eq!(handles.spawn.panics(), Vec::<String>::new(), "{what}");
            Some(wal)
        }
        Err(error) => {
            assert!(error.message.contains("corrupt"), "{what}: {error}");
            None
        }
    }
}

/// Opens a corrupt log twice. The second open must still report what the first one found.
async fn check_twice(disk: SimDisk, what: &str) -> bool {
    let Some(wal) = opened(&disk, what).await else {
        return false;
    };
    check(&wal, what).await;
    let torn = [G1, G2].map(|g| wal.state(g).torn_tail.is_some());
    let disk = disk.kill();
    let wal = opened(&disk, what).await.expect("it opened before");
    check(&wal, &format!("{what}, again")).await;
    assert_eq!(
        [G1, G2].map(|g| wal.state(g).torn_tail.is_some()),
        torn,
        "{what}, again"
    );
    repair(&wal).await;
    if torn.contains(&true) {
        wal.clear_torn_tail(G1).await.unwrap();
        wal.clear_torn_tail(G2).await.unwrap();
    } else {
        let disk = disk.kill();
        let wal = opened(&disk, what).await.expect("it opened before");
        for group in [G1, G2] {
            assert_eq!(
                all(&wal, group).await.unwrap(),
                expected(group),
                "{what}, repaired"
            );
        }
    }
    true
}

/// Returns the written length of the first segment.
fn written(disk: &SimDisk) -> u64 {
    let bytes = disk.contents(&segment(1)).unwrap();
    bytes.iter().rposition(|b| *b != 0).unwrap() as u64 + 1
}

#[test]
fn intact_log_is_recovered_completely() {
    for idle in [true, false] {
        run(async {
            let (wal, _) = open(&build(idle).await).await;
            assert_eq!(wal.corrupt_entries(), []);
            for group in [G1, G2] {
                assert_eq!(all(&wal, group).await.unwrap(), expected(group));
                assert!(wal.state(group).torn_tail.is_none());
            }
            assert_eq!(wal.state(G1).purged, Some(at(1, 1)));
        });
    }
}

#[test]
fn one_flipped_bit_anywhere_is_reported_or_harmless() {
    for idle in [true, false] {
        let built = run(build(idle));
        let end = written(&built);
        // Without the sync marker, only the end is classified differently.
        let from = if idle { 0 } else { end - 700 };
        for offset in from..end + 64 {
            run(async {
                let disk = copy(&built);
                assert!(disk.flip_bit(&segment(1), offset, (offset % 8) as u8));
                let what = format!("bit flipped in byte {offset} of {end}, idle {idle}");
                if offset % 5 == 0 {
                    assert!(check_twice(disk, &what).await, "{what}");
                } else {
                    check(&opened(&disk, &what).await.unwrap(), &what).await;
                }
            });
        }
    }
}

#[test]
fn corruption_before_a_sync_marker_is_never_a_torn_tail() {
    run(async {
        let built = build(true).await;
        // The sync marker itself is the last block.
        for offset in (0..written(&built) - 64).step_by(16) {
            let disk = copy(&built);
            disk.flip_bit(&segment(1), offset, 1);
            let wal = opened(&disk, "").await.unwrap();
            for group in [G1, G2] {
                let state = wal.state(group);
                let tail = state
                    .torn_tail
                    .is_some_and(|torn_tail| !torn_tail.vote_may_be_lost);
                assert!(!tail, "offset {offset}: {state:?}");
            }
        }
    });
}

/// A payload with many zeros was acknowledged, and then a bit or a sector of it is corrupted.
#[test]
fn zeros_in_a_payload_are_not_mistaken_for_an_interrupted_write() {
    run(async {
        let disk = SimDisk::new(5);
        let (wal, _) = open(&disk).await;
        let mut stored = vec![0; 3_000];
        stored[..1_000].fill(7);
        let zeros = LogEntry {
            position: at(1, 1),
            payload: stored.into(),
        };
        append(&wal, G1, vec![zeros]).await.unwrap();
        let built = disk.crash();
        let bytes = built.contents(&segment(1)).unwrap();
        let begin = bytes.windows(9).position(|nine| nine == [7; 9]).unwrap() as u64;
        // Corrupt its header, its non-zero bytes and its zeros.
        for offset in [begin - 60, begin, begin + 999, begin + 1_000, begin + 2_900] {
            let disk = copy(&built);
            assert!(disk.flip_bit(&segment(1), offset, 4));
            let (wal, _) = open(&disk).await;
            let torn_tail = wal.state(G1).torn_tail.expect("its last batch is corrupt");
            assert!(!torn_tail.unwritten, "bit flipped in byte {offset}");
        }
        // In contrast, zeroed sectors in the middle look unwritten.
        let disk = copy(&built);
        for offset in begin + 200..begin + 900 {
            (0..3).for_each(|bit| assert!(disk.flip_bit(&segment(1), offset, bit)));
        }
        let (wal, _) = open(&disk).await;
        assert!(
            wal.state(G1)
                .torn_tail
                .is_some_and(|torn_tail| torn_tail.unwritten)
        );
    });
}

#[test]
fn log_truncated_anywhere_has_a_torn_tail() {
    run(async {
        let built = build(true).await;
        let original = disk_len(&built);
        let end = written(&built);
        for len in (0..end + 70).chain([original - 1]) {
            let disk = copy(&built);
            assert!(disk.truncate(&segment(1), len));
            let what = format!("truncated at {len} of {end}");
            let wal = opened(&disk, &what)
                .await
                .expect("the copy of the salt is intact");
            for group in [G1, G2] {
                assert!(wal.state(group).torn_tail.is_some(), "{what}");
            }
            check(&wal, &what).await;
        }
    });
}

fn disk_len(disk: &SimDisk) -> u64 {
    disk.contents(&segment(1)).unwrap().len() as u64
}

#[test]
fn a_flipped_bit_in_an_older_segment_loses_nothing_else() {
    run(async {
        let built = build(true).await;
        let (wal, _) = open(&built).await;
        append(&wal, G3, vec![entry(G3, 1, 1)]).await.unwrap();
        let built = built.kill();
        for offset in (0..written(&built)).step_by(7) {
            let disk = copy(&built);
            disk.flip_bit(&segment(1), offset, 3);
            let what = format!("bit flipped in byte {offset} of an old segment");
            let wal = opened(&disk, &what).await.unwrap();
            assert!(
                [G1, G2, G3]
                    .iter()
                    .all(|g| wal.state(*g).torn_tail.is_none()),
                "{what}"
            );
            assert!(
                wal.corrupt_entries().len() <= 1,
                "{what}: {:?}",
                wal.corrupt_entries()
            );
            check(&wal, &what).await;
            repair(&wal).await;
            let (wal, _) = open(&disk.kill()).await;
            for group in [G1, G2] {
                assert_eq!(all(&wal, group).await.unwrap(), expected(group), "{what}");
            }
            assert_eq!(all(&wal, G3).await.unwrap(), [entry(G3, 1, 1)], "{what}");
        }
    });
}

#[test]
fn fully_corrupt_sector_is_detected() {
    run(async {
        let built = build(true).await;
        for sector in 0..written(&built) / 512 {
            let disk = copy(&built);
            for offset in sector * 512..(sector + 1) * 512 {
                for bit in 0..8 {
                    if bit == 2 || offset % 3 == bit {
                        disk.flip_bit(&segment(1), offset, bit as u8);
                    }
                }
            }
            check_twice(disk, &format!("sector {sector}")).await;
        }
    });
}

fn salt() -> PathBuf {
    PathBuf::from(format!("{DIR}/salt"))
}

/// Flips a bit in both header copies of a segment.
fn corrupt_headers(disk: &SimDisk, number: u64) {
    for header in [0, 512] {
        assert!(disk.flip_bit(&segment(number), header + 30, 2));
    }
}

#[test]
fn a_log_that_lost_all_headers_is_read_with_the_copy_of_its_salt() {
    run(async {
        let built = build(true).await;
        let disk = copy(&built);
        corrupt_headers(&disk, 1);
        assert!(check_twice(disk, "no header").await);
        let disk = copy(&built);
        corrupt_headers(&disk, 1);
        let wal = opened(&disk, "no header").await.unwrap();
        // The expected length of the file is unknown.
        assert!([G1, G2].iter().all(|g| wal.state(*g).torn_tail.is_some()));
        assert_eq!(wal.corrupt_entries(), []);
        for group in [G1, G2] {
            assert_eq!(all(&wal, group).await.unwrap(), expected(group));
        }
    });
}

#[test]
fn corrupt_copy_of_the_salt_is_rewritten() {
    run(async {
        let built = build(true).await;
        let original = built.contents(&salt()).unwrap();
        for byte in 0..original.len() as u64 {
            let disk = copy(&built);
            disk.flip_bit(&salt(), byte, 5);
            let wal = opened(&disk, "corrupt salt").await.unwrap();
            check(&wal, "corrupt salt").await;
            assert_eq!(disk.kill().contents(&salt()).unwrap(), original);
        }
        let disk = copy(&built);
        disk.flip_bit(&salt(), 9, 5);
        corrupt_headers(&disk, 1);
        assert_open_fails(&disk, "the headers of all 1 segments").await;
    });
}

async fn assert_open_fails(disk: &SimDisk, what: &str) {
    let Err(error) = try_open(disk).await else {
        panic!("the log opened, but this error was expected: {what}");
    };
    assert!(error.message.contains(what), "{error}");
}

#[test]
fn log_without_segments_is_rejected() {
    run(async {
        let disk = copy(&build(true).await);
        let (env, _) = sim::env_on(5, disk.clone());
        env.disk.remove(&segment(1)).await.unwrap();
        assert_open_fails(&disk, "all segments of the log are missing").await;
        env.disk.remove(&salt()).await.unwrap();
        assert!(opened(&disk, "nothing is left").await.is_some());
    });
}

#[test]
fn files_from_another_log_are_rejected() {
    run(async {
        let built = build(true).await;
        let other = SimDisk::new(6);
        let (env, _) = sim::env_on(2, other.clone());
        let log = Wal::open_with(env, Path::new(DIR), crate::wal::tests::options());
        drop(log.await.unwrap());
        for (path, what) in [
            (salt(), "the salt belongs to another log"),
            (segment(2), "this segment belongs to another log"),
        ] {
            let disk = copy(&built);
            let (env, _) = sim::env_on(5, disk.clone());
            if disk.contents(&path).is_some() {
                env.disk.remove(&path).await.unwrap();
            }
            let file = env.disk.open(&path, OpenMode::CreateNew).await.unwrap();
            let from = if path == salt() { salt() } else { segment(1) };
            let mut bytes = other.contents(&from).unwrap().to_vec();
            if path == segment(2) {
                // Renumber it as the second segment of the other log.
                let header = SegmentHeader::decode(&bytes).unwrap().unwrap();
                let second = SegmentHeader {
                    number: 2,
                    ..header
                };
                bytes.splice(..1_024, second.encode());
            }
            file.write_sync(0, vec![bytes.into()]).await.unwrap();
            assert_open_fails(&disk, what).await;
        }
    });
}

#[test]
fn entry_corrupted_while_the_log_is_open_is_not_returned() {
    run(async {
        let disk = SimDisk::new(5);
        let (wal, _) = open(&disk).await;
        append(
            &wal,
            G1,
            (1..=9).map(|i| sized_entry(G1, 1, i, 500)).collect(),
        )
        .await
        .unwrap();
        let bytes = disk.contents(&segment(1)).unwrap();
        let at = bytes.windows(6).position(|w| w == b"1/1/3/").unwrap() as u64;
        disk.flip_bit(&segment(1), at + 100, 0);
        let read = wal
            .read(G1, LogIndex(1), LogIndex(9), 1 << 20)
            .await
            .unwrap();
        assert_eq!(read.len(), 2);
        let error = wal
            .read(G1, LogIndex(3), LogIndex(9), 1 << 20)
            .await
            .unwrap_err();
        assert_eq!(error.code, dfs_core::error::Code::Corrupt);
        assert_eq!(wal.corrupt_entries().len(), 1);
        assert_eq!(
            wal.position(G1, LogIndex(3)),
            Some(crate::wal::tests::at(1, 3))
        );
        // The header is intact, so a repair with another payload is rejected.
        let other = LogEntry {
            payload: Bytes::from(vec![7; 500]),
            ..sized_entry(G1, 1, 3, 500)
        };
        let error = wal.repair(G1, other).await.unwrap_err();
        assert_eq!(error.code, dfs_core::error::Code::Conflict);
        wal.repair(G1, sized_entry(G1, 1, 3, 500)).await.unwrap();
        assert_eq!(all(&wal, G1).await.unwrap().len(), 9);
    });
}

#[test]
fn renamed_segment_is_rejected() {
    run(async {
        let disk = build(true).await;
        drop(open(&disk).await);
        let (env, _) = dfs_env::sim::env_on(1, disk.kill());
        env.disk.rename(&segment(1), &segment(7)).await.unwrap();
        let outcome =
            Wal::open_with(env, std::path::Path::new(DIR), crate::wal::tests::options()).await;
        assert!(outcome.err().unwrap().message.contains("renamed"));
    });
}
