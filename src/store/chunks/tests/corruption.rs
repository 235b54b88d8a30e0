//! Flips a bit or truncates at every offset. The store must never return wrong bytes or panic, must
//! lose no unrelated chunk, and must accept a rewrite of each lost chunk.

use crate::chunks::io::ReadPlan;
use crate::chunks::options::ChunkOptions;
use crate::chunks::tests::{Fixture, INDEX, dump, get, id_of, put, sample, small_options};
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::types::{ChunkHash, FragmentId};
use dfs_env::kv::ModelEngine;
use dfs_env::sim::SimDisk;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Returns small chunks whose records span one or several alignment units.
fn packed() -> Vec<Bytes> {
    [10, 64, 130, 0, 300]
        .iter()
        .zip(0..)
        .map(|(len, salt)| sample(salt, *len))
        .collect()
}

/// Returns a disk with the chunks durable and indexed, and the path of its only pack or chunk file.
async fn disk_with(chunks: &[Bytes]) -> (SimDisk, PathBuf) {
    let fixture = Fixture::new(3).await;
    for bytes in chunks {
        fixture.put(bytes).await.unwrap();
    }
    fixture.store.flush_index().await.unwrap();
    let files = fixture.handles.disk.files();
    let (path, _) = files.first().unwrap().clone();
    assert_eq!(files.len(), 1, "{files:?}");
    (fixture.handles.disk.crash(), path)
}

/// Reads all chunks from a corrupted disk, then rewrites them and checks that all are readable.
/// Returns the number that were unreadable at first.
async fn check_recovery(disk: SimDisk, index: &str, chunks: &[Bytes], what: &str) -> usize {
    let fixture = Fixture::open(disk, index, small_options()).await.unwrap();
    let mut lost = 0;
    for bytes in chunks {
        let id = id_of(bytes);
        let have = fixture.store.have(id).await.unwrap();
        match get(&fixture.store, id).await {
            Ok(got) => {
                assert_eq!(got, bytes, "{what}: wrong bytes");
                assert_eq!(have, Some(bytes.len() as u64), "{what}");
            }
            Err(error) => {
                assert!(
                    matches!(error.code, Code::Corrupt | Code::NotFound),
                    "{what}: {error}"
                );
                assert_eq!(fixture.store.have(id).await.unwrap(), None, "{what}");
                lost += 1;
            }
        }
    }
    // Without an index, a pack that was truncated between two records looks complete.
    let between = index != INDEX && what.starts_with("cut") && lost > 0;
    let problems =
        fixture.store.problems_at_open().len() as u64 + fixture.store.quarantined_count();
    assert!(
        lost == 0 || problems > 0 || between,
        "{what}: unreported loss"
    );
    for bytes in chunks {
        put(&fixture.store, bytes).await.unwrap();
        let id = id_of(bytes);
        assert_eq!(get(&fixture.store, id).await.unwrap(), bytes, "{what}");
        assert_eq!(
            fixture.store.have(id).await.unwrap(),
            Some(bytes.len() as u64)
        );
    }
    fixture.assert_healthy();
    lost
}

#[tokio::test(start_paused = true)]
async fn flipped_bit_in_a_pack_loses_at_most_one_record() {
    let chunks = packed();
    let (disk, path) = disk_with(&chunks).await;
    let len = disk.contents(&path).unwrap().len() as u64;
    for offset in 0..len {
        // Corrupt each byte once, alternately with and without the index.
        let index = if offset % 2 == 0 {
            INDEX
        } else {
            "/node/empty"
        };
        let copy = disk.if_crashed(0);
        assert!(copy.flip_bit(&path, offset, (offset / 2 % 8) as u8));
        let what = format!("bit at {offset}, index {index}");
        let lost = check_recovery(copy, index, &chunks, &what).await;
        assert!(lost <= 1, "{what}: {lost} chunks lost");
    }
}

#[tokio::test(start_paused = true)]
async fn truncated_pack_keeps_the_records_before_the_truncation() {
    let chunks = packed();
    let (disk, path) = disk_with(&chunks).await;
    let len = disk.contents(&path).unwrap().len() as u64;
    for cut in (0..len).filter(|cut| cut % 3 == 0 || cut % 64 < 2) {
        for index in [INDEX, "/node/empty"] {
            let copy = disk.if_crashed(0);
            assert!(copy.truncate(&path, cut));
            check_recovery(
                copy,
                index,
                &chunks,
                &format!("cut at {cut}, index {index}"),
            )
            .await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_or_truncated_chunk_file_never_returns_wrong_bytes() {
    let chunks = [sample(1, 2_100)];
    let (disk, path) = disk_with(&chunks).await;
    let len = disk.contents(&path).unwrap().len() as u64;
    let cases = [(INDEX, false), ("/node/empty", false), (INDEX, true)];
    for offset in 0..len {
        for (number, (index, cut)) in cases.into_iter().enumerate() {
            // Each data byte gets one of the cases; outboard and footer bytes get all of them.
            if offset < 2_100 && offset % 3 != number as u64 {
                continue;
            }
            let copy = disk.if_crashed(0);
            if cut {
                assert!(copy.truncate(&path, offset));
            } else {
                assert!(copy.flip_bit(&path, offset, (offset / 3 % 8) as u8));
            }
            let what = format!("offset {offset}, cut {cut}, index {index}");
            let lost = check_recovery(copy, index, &chunks, &what).await;
            // If only the outboard or the footer is corrupt, the outboard is recomputed.
            if offset < 2_100 {
                assert_eq!(lost, 1, "{what}");
            } else if index == INDEX {
                assert_eq!(lost, 0, "{what}");
            }
        }
    }
}

/// Invariant 2: each range is verified independently.
#[tokio::test(start_paused = true)]
async fn corrupt_group_fails_only_the_reads_that_overlap_it() {
    let chunks = [sample(1, 5_000)];
    let (disk, path) = disk_with(&chunks).await;
    disk.flip_bit(&path, 1_500, 3);
    let fixture = Fixture::open(disk, INDEX, small_options()).await.unwrap();
    let id = id_of(&chunks[0]);
    let healthy = fixture.store.read(id, 2_100, 2_900).await.unwrap();
    assert_eq!(healthy, chunks[0].slice(2_100..));
    let error = fixture.store.read(id, 1_900, 300).await.unwrap_err();
    assert_eq!(error.code, Code::Corrupt);
    assert!(error.to_string().contains("at byte 1024"), "{error}");
    assert_eq!(error.path, Some(path.display().to_string()));
    assert_eq!(fixture.store.have(id).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn check_reports_every_corrupt_copy_with_file_and_offset() {
    let fixture = Fixture::new(1).await;
    let small = sample(1, 500);
    let large = sample(2, 3_000);
    let intact = sample(3, 500);
    for bytes in [&small, &large, &intact] {
        fixture.put(bytes).await.unwrap();
    }
    let disk = &fixture.handles.disk;
    let pack = Path::new("/node/packs/0000000001.pack");
    assert!(disk.flip_bit(pack, 400, 1));
    let file = fixture.store.core.large.path(id_of(&large));
    // Corrupt the outboard. It is reported although the data is intact.
    assert!(disk.flip_bit(&file, 3_010, 1));
    let report = fixture.store.check().await.unwrap();
    assert_eq!((report.chunks, report.bytes), (3, 4_000));
    assert_eq!(report.problems.len(), 2, "{:?}", report.problems);
    let all = report.problems.join("\n");
    assert!(
        all.contains("0000000001.pack") && all.contains("at byte "),
        "{all}"
    );
    assert!(all.contains(&file.display().to_string()), "{all}");
    // Rewriting repairs both chunks.
    for bytes in [&small, &large] {
        fixture.put(bytes).await.unwrap();
    }
    assert!(fixture.store.check().await.unwrap().problems.is_empty());
}

/// A pack stored as user data must not add chunks to the store, even after corruption.
#[tokio::test(start_paused = true)]
async fn records_inside_chunk_data_are_not_recovered_as_records() {
    let chunks = packed();
    let (disk, path) = disk_with(&chunks).await;
    let stored_pack = disk.contents(&path).unwrap();
    let fixture = Fixture::new(9).await;
    fixture.put(&stored_pack).await.unwrap();
    let copy = fixture.handles.disk.crash();
    copy.flip_bit(&path, 170, 0);
    let fixture = Fixture::open(copy, "/node/empty", small_options())
        .await
        .unwrap();
    for bytes in chunks {
        assert_eq!(fixture.store.have(id_of(&bytes)).await.unwrap(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn missing_pack_is_reported_and_its_chunks_are_absent() {
    let chunks = packed();
    let (disk, path) = disk_with(&chunks).await;
    use dfs_env::Disk;
    disk.remove(&path).await.unwrap();
    let fixture = Fixture::open(disk, INDEX, small_options()).await.unwrap();
    assert_eq!(fixture.store.totals(), (0, 0));
    assert_eq!(fixture.store.problems_at_open().len(), 1);
    assert!(fixture.store.problems_at_open()[0].contains("5 chunks"));
    for bytes in &chunks {
        fixture.put(bytes).await.unwrap();
    }
    assert_eq!(fixture.store.totals().0, 5);
}

/// A torn write of several records may leave a later record intact.
#[tokio::test(start_paused = true)]
async fn torn_record_in_the_newest_pack_is_not_reported_as_corruption() {
    let fixture = Fixture::new(5).await;
    for seed in 1..4 {
        fixture.put(&sample(seed, 500)).await.unwrap();
    }
    let disk = fixture.handles.disk.crash();
    let pack = Path::new("/node/packs/0000000001.pack");
    let first = sample(1, 500);
    let bytes = disk.contents(pack).unwrap();
    let at = bytes.windows(16).position(|bytes| bytes == &first[..16]);
    assert!(disk.flip_bit(pack, at.unwrap() as u64 + 100, 2));
    let fixture = Fixture::open(disk, "/lost", small_options()).await.unwrap();
    assert!(fixture.store.corruption_at_open().is_empty());
    assert_eq!(fixture.store.problems_at_open().len(), 1);
    let id = id_of(&first);
    assert_eq!(fixture.store.have(id).await.unwrap(), None);
    for seed in 2..4 {
        let good = sample(seed, 500);
        let got = get(&fixture.store, id_of(&good)).await;
        assert_eq!(got.unwrap(), good);
    }
}

/// A put repairs the copy even if no read has detected the corruption since startup.
#[tokio::test(start_paused = true)]
async fn put_repairs_a_copy_that_was_corrupted_before_startup() {
    for len in [500, 3_000] {
        let chunks = [sample(1, len)];
        let id = id_of(&chunks[0]);
        let (disk, path) = disk_with(&chunks).await;
        let record = disk.contents(&path).unwrap();
        let at = record
            .windows(16)
            .position(|bytes| bytes == &chunks[0][..16])
            .unwrap();
        assert!(disk.flip_bit(&path, at as u64 + 100, 2));
        let fixture = Fixture::open(disk, INDEX, small_options()).await.unwrap();
        fixture.put(&chunks[0]).await.unwrap();
        assert_eq!(get(&fixture.store, id).await.unwrap(), chunks[0]);
        assert_eq!(fixture.store.quarantined_count(), 0);
        let fixture = fixture.restart(INDEX).await;
        assert_eq!(get(&fixture.store, id).await.unwrap(), chunks[0]);
        assert!(fixture.store.check().await.unwrap().problems.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn confirm_checks_the_disk_instead_of_trusting_the_index() {
    let fixture = Fixture::new(4).await;
    let small = sample(1, 500);
    let large = sample(2, 3_000);
    for bytes in [&small, &large] {
        let id = fixture.put(bytes).await.unwrap();
        assert_eq!(
            fixture.store.confirm(id).await.unwrap(),
            Some(bytes.len() as u64)
        );
    }
    let disk = &fixture.handles.disk;
    assert!(disk.flip_bit(Path::new("/node/packs/0000000001.pack"), 400, 1));
    let small = id_of(&small);
    assert_eq!(
        fixture.store.confirm_present(small).await.unwrap(),
        Some(500)
    );
    assert_eq!(fixture.store.confirm(small).await.unwrap(), None);
    let id = id_of(&large);
    let file = fixture.store.core.large.path(id);
    assert!(disk.truncate(&file, 3_000));
    assert_eq!(fixture.store.have(id).await.unwrap(), Some(3_000));
    assert_eq!(fixture.store.confirm_present(id).await.unwrap(), None);
    assert_eq!(fixture.store.have(id).await.unwrap(), None);
    use dfs_env::Disk;
    for cut_short in [false, true] {
        fixture.put(&large).await.unwrap();
        if cut_short {
            assert!(disk.truncate(&file, 3_000))
        } else {
            disk.remove(&file).await.unwrap()
        }
        assert_eq!(fixture.store.have(id).await.unwrap(), Some(3_000));
        assert_eq!(fixture.store.confirm_present(id).await.unwrap(), None);
        assert_eq!(fixture.store.have(id).await.unwrap(), None);
    }
    assert_eq!(fixture.store.quarantined_count(), 2);
    fixture.put(&large).await.unwrap();
    assert_eq!(fixture.store.confirm(id).await.unwrap(), Some(3_000));
    assert_eq!(fixture.store.quarantined_count(), 1);
}

#[tokio::test(start_paused = true)]
async fn missing_chunk_file_is_absent_and_torn_tail_is_not_corruption() {
    let large = [sample(2, 3_000)];
    let (disk, path) = disk_with(&large).await;
    use dfs_env::Disk;
    disk.remove(&path).await.unwrap();
    let fixture = Fixture::open(disk, INDEX, small_options()).await.unwrap();
    let id = id_of(&large[0]);
    assert_eq!(fixture.store.have(id).await.unwrap(), None);
    assert_eq!(fixture.store.totals(), (0, 0));

    let chunks = packed();
    let (disk, path) = disk_with(&chunks).await;
    let len = disk.contents(&path).unwrap().len() as u64;
    assert!(disk.truncate(&path, len - 70));
    let fixture = Fixture::open(disk, "/node/empty", small_options())
        .await
        .unwrap();
    assert!(!fixture.store.problems_at_open().is_empty());
    assert_eq!(fixture.store.corruption_at_open(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn unindexed_chunk_with_a_corrupt_footer_is_readable() {
    for len in [3_000, 65_536] {
        let chunk = sample(5, len);
        let (disk, path) = disk_with(std::slice::from_ref(&chunk)).await;
        let size = disk.contents(&path).unwrap().len() as u64;
        assert!(disk.flip_bit(&path, size - 9, 4));
        let fixture = Fixture::open(disk, "/node/empty", small_options())
            .await
            .unwrap();
        assert_eq!(fixture.store.corruption_at_open(), Vec::<String>::new());
        let id = id_of(&chunk);
        assert_eq!(get(&fixture.store, id).await.unwrap(), chunk);
        // A full check quarantines the chunk, so that it gets rewritten.
        assert_eq!(fixture.store.check().await.unwrap().problems.len(), 1);
        assert_eq!(fixture.store.quarantined_count(), 1);
        fixture.put(&chunk).await.unwrap();
        assert_eq!(fixture.store.quarantined_count(), 0);
        assert!(fixture.store.check().await.unwrap().problems.is_empty());
    }
}

/// Returns the key of a chunk's row in the index.
fn row_of(id: FragmentId) -> Vec<u8> {
    [&b"c"[..], &id.chunk.hash.0].concat()
}

#[tokio::test(start_paused = true)]
async fn corrupt_index_row_affects_only_its_own_chunk() {
    for len in [500, 3_000] {
        let fixture = Fixture::new(6).await;
        let corrupt = sample(1, len);
        let healthy = sample(2, len);
        let id = fixture.put(&corrupt).await.unwrap();
        let other = fixture.put(&healthy).await.unwrap();
        fixture.store.flush_index().await.unwrap();
        let totals = fixture.store.totals();
        let engine = ModelEngine::open(&fixture.handles.disk, Path::new(INDEX));
        assert!(engine.flip_bit(&row_of(id), 1, 3));
        let stored = Some(len as u64);
        let both = fixture.store.have_many(vec![id, other]).await.unwrap();
        assert_eq!(both, [None, stored]);
        let all = fixture
            .store
            .list(ChunkHash([0; 32]), None, 9)
            .await
            .unwrap();
        assert_eq!(all, [(other, len as u64)]);
        assert_eq!(get(&fixture.store, other).await.unwrap(), healthy);
        let lost = get(&fixture.store, id).await.unwrap_err();
        assert_eq!(lost.code, Code::NotFound);
        assert_eq!(fixture.store.unreadable_rows(), 1);
        // Repair rewrites the chunk, in one batch with another.
        let more = sample(3, len);
        let puts = [&corrupt, &more].map(|bytes| put(&fixture.store, bytes));
        for done in futures::future::join_all(puts).await {
            done.unwrap();
        }
        assert_eq!(get(&fixture.store, id).await.unwrap(), corrupt);
        assert_eq!(fixture.store.unreadable_rows(), 0);
        let (chunks, bytes) = totals;
        assert_eq!(fixture.store.totals(), (chunks + 1, bytes + len as u64));
        fixture.store.flush_index().await.unwrap();
        let fixture = fixture.restart(INDEX).await;
        assert_eq!(get(&fixture.store, id).await.unwrap(), corrupt);
        assert_eq!(fixture.store.corruption_at_open(), Vec::<String>::new());
        fixture.assert_healthy();
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_index_is_rebuilt_at_open() {
    let fixture = Fixture::new(6).await;
    let chunks: Vec<Bytes> = (0..30)
        .map(|salt| sample(salt, 900 + 70 * salt as usize))
        .collect();
    for bytes in &chunks {
        fixture.put(bytes).await.unwrap();
    }
    for bytes in &chunks[..5] {
        fixture.store.remove(id_of(bytes)).await.unwrap();
    }
    fixture.store.flush_index().await.unwrap();
    let before = dump(&fixture.store).await;
    let first_pack = [&b"p"[..], &1u64.to_be_bytes()].concat();
    let packed = id_of(&chunks[6]);
    let large = id_of(&chunks[29]);
    let keys = [b"t".to_vec(), first_pack, row_of(packed), row_of(large)];
    let disk = fixture.handles.disk.crash();
    for key in keys {
        let copy = disk.if_crashed(0);
        assert!(ModelEngine::open(&copy, Path::new(INDEX)).flip_bit(&key, 2, 1));
        let fixture = Fixture::open(copy, INDEX, small_options()).await.unwrap();
        assert_eq!(dump(&fixture.store).await, before);
        assert_eq!(fixture.store.unreadable_rows(), 0);
        // A chunk file is reindexed from its name, without a rebuild.
        let reported = fixture.store.corruption_at_open();
        assert_eq!(
            reported.len(),
            usize::from(key != row_of(large)),
            "{reported:?}"
        );
        let fixture = fixture.restart(INDEX).await;
        assert_eq!(dump(&fixture.store).await, before);
        assert_eq!(fixture.store.corruption_at_open(), Vec::<String>::new());
        fixture.assert_healthy();
    }
}

/// Clearing the index takes several commits, and power may be lost between any two.
#[tokio::test(start_paused = true)]
async fn power_cut_during_an_index_rebuild_loses_nothing() {
    let fixture = Fixture::new(6).await;
    let chunks: Vec<Bytes> = (0..12).map(|salt| sample(salt, 700)).collect();
    for bytes in &chunks {
        fixture.put(bytes).await.unwrap();
    }
    fixture.store.flush_index().await.unwrap();
    let before = dump(&fixture.store).await;
    let disk = fixture.handles.disk.crash();
    let corrupt = row_of(id_of(&chunks[3]));
    for cut in 1.. {
        let copy = disk.if_crashed(0);
        assert!(ModelEngine::open(&copy, Path::new(INDEX)).flip_bit(&corrupt, 2, 1));
        copy.crash_at(cut);
        let intact = Fixture::open(copy.clone(), INDEX, small_options())
            .await
            .is_ok()
            && !copy.is_crashed();
        let fixture = Fixture::open(copy.crash(), INDEX, small_options())
            .await
            .unwrap();
        assert_eq!(dump(&fixture.store).await, before, "cut at {cut}");
        fixture.assert_healthy();
        if intact {
            assert!(cut > 3, "some power cuts interrupted the rebuild");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn chunk_with_a_corrupt_outboard_is_repaired_from_its_own_data() {
    let chunks = [sample(1, 3_000)];
    let id = id_of(&chunks[0]);
    let (disk, path) = disk_with(&chunks).await;
    for (offset, intact) in [(3_010, true), (1_500, false)] {
        let copy = disk.if_crashed(0);
        assert!(copy.flip_bit(&path, offset, 1));
        let fixture = Fixture::open(copy, INDEX, small_options()).await.unwrap();
        assert!(
            !fixture.store.repair_locally(id).await.unwrap(),
            "not detected yet"
        );
        assert_eq!(
            fixture.store.verify(id).await.unwrap_err().code,
            Code::Corrupt
        );
        assert_eq!(fixture.store.have(id).await.unwrap(), None);
        assert_eq!(fixture.store.repair_locally(id).await.unwrap(), intact);
        let stored = intact.then_some(3_000);
        assert_eq!(fixture.store.have(id).await.unwrap(), stored);
        assert_eq!(fixture.store.verify(id).await.is_ok(), intact);
        fixture.assert_healthy();
    }
}

#[tokio::test(start_paused = true)]
async fn quarantine_survives_a_restart() {
    for len in [100, 5_000] {
        let fixture = Fixture::new(3).await;
        let bytes = sample(1, len);
        let id = fixture.put(&bytes).await.unwrap();
        fixture.store.flush_index().await.unwrap();
        let (path, size) = fixture.handles.disk.files()[0].clone();
        // The data of a small chunk is at the end of its pack; that of a large one is at the start
        // of its file.
        let at = if len < 2_048 { size - 100 } else { 10 };
        assert!(fixture.handles.disk.flip_bit(&path, at, 1));
        let failure = fixture.store.verify(id).await.unwrap_err();
        assert_eq!(failure.code, Code::Corrupt, "{failure}");
        tokio::time::sleep(Duration::from_secs(1)).await;
        let fixture = fixture.restart(INDEX).await;
        assert_eq!(fixture.store.have(id).await.unwrap(), None);
        assert_eq!(fixture.store.quarantined_count(), 1);
        fixture.put(&bytes).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let fixture = fixture.restart(INDEX).await;
        assert_eq!(fixture.store.have(id).await.unwrap(), Some(len as u64));
        assert_eq!(fixture.store.quarantined_count(), 0);
        fixture.assert_healthy();
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_of_a_replaced_copy_does_not_quarantine_the_new_one() {
    let bytes = sample(1, 5_000);
    for pack_chunk_bytes_max in [2_048, 5_500] {
        let options = ChunkOptions {
            pack_chunk_bytes_max,
            ..small_options()
        };
        let fixture = Fixture::open(SimDisk::new(3), INDEX, options)
            .await
            .unwrap();
        let id = fixture.put(&bytes).await.unwrap();
        let disk = &fixture.handles.disk;
        let (path, _) = disk.files().first().unwrap().clone();
        let contents = disk.contents(&path).unwrap();
        let start = contents.windows(64).position(|it| *it == bytes[..64]);
        let reader = fixture.store.open_for(id, &ReadPlan::default()).await;
        let reader = reader.unwrap();
        assert!(disk.flip_bit(&path, start.unwrap() as u64 + 10, 0));
        assert_eq!(reader.read(0..5_000).await.unwrap_err().code, Code::Corrupt);
        assert_eq!(fixture.store.have(id).await.unwrap(), None);

        fixture.put(&bytes).await.unwrap();
        assert_eq!(reader.read(0..5_000).await.unwrap_err().code, Code::Corrupt);
        assert_eq!(fixture.store.have(id).await.unwrap(), Some(5_000));
        assert_eq!(get(&fixture.store, id).await.unwrap(), bytes);
    }
}
