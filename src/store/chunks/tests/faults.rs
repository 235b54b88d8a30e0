//! Tests of full and failing disks, bounded queues, shared syncs and abandoned writers.

use crate::chunks::tests::{Fixture, INDEX, dump, get, id_of, put, sample, small_options};
use crate::retry::READ_ATTEMPTS;
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::types::Compression;
use dfs_env::sim::{Fault, FaultError, OpKind, SimDisk};
use std::path::Path;
use std::time::Duration;

fn always(op: OpKind, path: &str, error: FaultError) -> Fault {
    Fault {
        op,
        path_contains: path.to_string(),
        after: 0,
        times: u64::MAX,
        error,
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_sync_stops_the_store_and_acknowledges_nothing() {
    for (len, op, path) in [
        (500, OpKind::Sync, "packs"),
        (500, OpKind::Write, "packs"),
        (500, OpKind::SyncDir, "packs"),
        (3_000, OpKind::Sync, "chunks/tmp"),
        (3_000, OpKind::Write, "chunks/tmp"),
        (3_000, OpKind::SyncDir, "chunks"),
        (3_000, OpKind::Rename, "chunks/tmp"),
    ] {
        let fixture = Fixture::new(1).await;
        let large = sample(8, 3_000);
        fixture.put(&large).await.unwrap();
        fixture.handles.disk.add_fault(Fault::once(op, path));
        let bytes = sample(1, len);
        let error = fixture.put(&bytes).await.unwrap_err();
        assert_eq!(error.code, Code::Failed, "{op:?} {path}: {error}");
        assert_eq!(fixture.fatal.lock().len(), 1, "{op:?} {path}");
        assert_eq!(fixture.store.have(id_of(&bytes)).await.unwrap(), None);
        // All later changes are rejected, although the disk works again.
        assert_eq!(
            fixture.put(&bytes).await.unwrap_err().code,
            Code::Unavailable
        );
        let removal = fixture.store.remove(id_of(&large)).await;
        assert_eq!(removal.unwrap_err().code, Code::Unavailable);
        assert_eq!(fixture.fatal.lock().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_index_commit_stops_the_store() {
    let fixture = Fixture::new(1).await;
    fixture.put(&sample(1, 10)).await.unwrap();
    fixture
        .handles
        .disk
        .add_fault(Fault::once(OpKind::EngineCommit, ""));
    assert!(fixture.store.flush_index().await.is_err());
    assert_eq!(fixture.fatal.lock().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn full_disk_rejects_puts_but_allows_reads_and_removals() {
    let fixture = Fixture::new(1).await;
    let chunks: Vec<Bytes> = (0..10)
        .map(|salt| sample(salt, 1_000 + 300 * salt as usize))
        .collect();
    for bytes in &chunks {
        fixture.put(bytes).await.unwrap();
    }
    fixture.handles.disk.set_limit(Some(1));
    for salt in 20..24 {
        for len in [1_900, 9_000] {
            let error = fixture.put(&sample(salt, len)).await.unwrap_err();
            assert_eq!(error.code, Code::NoSpace, "{error}");
        }
    }
    // Abandoned temporary files are removed in the background.
    tokio::time::sleep(Duration::from_millis(1)).await;
    let files = fixture.handles.disk.files();
    assert!(
        !files
            .iter()
            .any(|(path, _)| path.starts_with("/node/chunks/tmp")),
        "{files:?}"
    );
    for bytes in &chunks {
        let id = id_of(bytes);
        assert_eq!(get(&fixture.store, id).await.unwrap(), bytes);
        fixture.store.remove(id).await.unwrap();
        assert_eq!(fixture.store.have(id).await.unwrap(), None);
    }
    fixture.store.roll().await.unwrap();
    fixture.handles.disk.set_limit(None);
    for bytes in &chunks {
        fixture.put(bytes).await.unwrap();
    }
    fixture.store.compact().await.unwrap();
    assert!(fixture.store.check().await.unwrap().problems.is_empty());
    fixture.assert_healthy();
}

/// A full index blocks puts, but not removals.
#[tokio::test(start_paused = true)]
async fn full_index_rejects_puts_when_too_many_changes_are_unflushed() {
    let fixture = Fixture::new(1).await;
    let chunks: Vec<Bytes> = (0..40).map(|salt| sample(salt, 100)).collect();
    let fault = always(OpKind::EngineCommit, "", FaultError::NoSpace);
    fixture.handles.disk.add_fault(fault);
    let mut stored = Vec::new();
    for bytes in &chunks {
        match fixture.put(bytes).await {
            Ok(id) => stored.push(id),
            Err(error) => assert_eq!(error.code, Code::NoSpace),
        }
    }
    assert!(stored.len() < 20, "{}", stored.len());
    for id in &stored {
        fixture.store.remove(*id).await.unwrap();
    }
    fixture.handles.disk.clear_faults();
    for bytes in &chunks {
        fixture.put(bytes).await.unwrap();
    }
    fixture.assert_healthy();
}

#[tokio::test(start_paused = true)]
async fn read_error_counts_as_corruption_of_that_copy() {
    for len in [500, 3_000] {
        let fixture = Fixture::new(1).await;
        let bytes = sample(1, len);
        let id = fixture.put(&bytes).await.unwrap();
        let path = if len == 500 { "packs" } else { "chunks/" };
        fixture
            .handles
            .disk
            .add_fault(always(OpKind::Read, path, FaultError::Eio));
        let error = fixture.store.read(id, 0, len as u64).await.unwrap_err();
        assert_eq!(error.code, Code::Corrupt, "{error}");
        assert!(fixture.fatal.lock().is_empty());
        fixture.handles.disk.clear_faults();
        fixture.put(&bytes).await.unwrap();
        assert_eq!(get(&fixture.store, id).await.unwrap(), bytes);
    }
}

/// An unreadable tail may hold acknowledged records, so it is neither truncated nor overwritten.
#[tokio::test(start_paused = true)]
async fn an_unreadable_tail_is_kept() {
    let fixture = Fixture::new(1).await;
    let chunks: Vec<Bytes> = (0..3).map(|salt| sample(salt, 500)).collect();
    for bytes in &chunks {
        fixture.put(bytes).await.unwrap();
    }
    let disk = fixture.handles.disk.crash();
    disk.add_fault(Fault {
        after: 3,
        ..always(OpKind::Read, "packs", FaultError::Eio)
    });
    let fixture = Fixture::open(disk.clone(), INDEX, small_options())
        .await
        .unwrap();
    assert!(!fixture.store.problems_at_open().is_empty());
    disk.clear_faults();
    fixture.put(&sample(9, 500)).await.unwrap();
    let fixture = fixture.restart(INDEX).await;
    let fixture = fixture.restart("/node/empty").await;
    for bytes in &chunks {
        assert_eq!(get(&fixture.store, id_of(bytes)).await.unwrap(), bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn transient_read_errors_during_recovery_lose_nothing() {
    let fixture = Fixture::new(1).await;
    for salt in 0..10 {
        fixture.put(&sample(salt, 900)).await.unwrap();
    }
    let disk = fixture.handles.disk.crash();
    let index = "/node/empty";
    let copy = disk.if_crashed(0);
    let fixture = Fixture::open(copy, index, small_options()).await.unwrap();
    let reads = fixture.handles.disk.count(OpKind::Read);
    let expected = dump(&fixture.store).await;
    assert_eq!(expected.chunks.len(), 10);
    for after in 0..reads {
        let copy = disk.if_crashed(0);
        copy.add_fault(Fault {
            after,
            times: READ_ATTEMPTS - 1,
            ..Fault::once(OpKind::Read, "packs")
        });
        let fixture = Fixture::open(copy, index, small_options()).await.unwrap();
        assert_eq!(dump(&fixture.store).await, expected, "after {after} reads");
    }
}

#[tokio::test(start_paused = true)]
async fn bad_sector_loses_only_the_records_on_its_page() {
    let mut options = small_options();
    options.pack_bytes_max = 64 << 10;
    options.pack_records_max = 100;
    let fixture = Fixture::open(SimDisk::new(1), INDEX, options.clone());
    let fixture = fixture.await.unwrap();
    let chunks: Vec<Bytes> = (0..30).map(|salt| sample(salt, 1_000)).collect();
    for bytes in &chunks {
        fixture.put(bytes).await.unwrap();
    }
    let disk = fixture.handles.disk.crash();
    disk.add_bad_range(Path::new("/node/packs/0000000001.pack"), 12_800..13_312);
    let fixture = Fixture::open(disk, "/node/empty", options).await.unwrap();
    let ids = chunks.iter().map(|bytes| id_of(bytes)).collect();
    let stored = fixture.store.have_many(ids).await.unwrap();
    let lost = stored.iter().filter(|len| len.is_none()).count();
    assert!((1..=5).contains(&lost), "{stored:?}");
    assert_eq!(stored.last(), Some(&Some(1_000)));
}

/// Simulates a corrupt inode. On Linux, open, remove and rename all read the inode first, and fail.
fn corrupt_inode(disk: &SimDisk, path: &Path) {
    let path = path.display().to_string();
    for (op, path) in [
        (OpKind::Open, path.as_str()),
        (OpKind::Remove, path.as_str()),
        (OpKind::Rename, "chunks/tmp"),
    ] {
        disk.add_fault(always(op, path, FaultError::Eio));
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_inode_loses_its_chunk_but_does_not_stop_the_node() {
    let fixture = Fixture::new(1).await;
    let bytes = sample(1, 3_000);
    let id = fixture.put(&bytes).await.unwrap();
    fixture.store.flush_index().await.unwrap();
    let path = fixture.store.core.large.path(id);
    corrupt_inode(&fixture.handles.disk, &path);
    // The first put fails at the rename, the second before any byte is sent.
    for _ in 0..2 {
        let error = fixture.put(&bytes).await.unwrap_err();
        assert_eq!(error.code, Code::Unavailable, "{error}");
        assert!(error.to_string().contains("fsck"), "{error}");
        assert_eq!(fixture.store.have(id).await.unwrap(), None);
    }
    assert!(
        fixture
            .store
            .begin(id, 3_000, Compression::Off)
            .await
            .is_err()
    );
    // An unwanted chunk can still be removed, so it is not checked again and again.
    fixture.store.remove(id).await.unwrap();
    assert_eq!(fixture.store.totals(), (0, 0));
    fixture.put(&sample(2, 500)).await.unwrap();
    fixture.store.flush_index().await.unwrap();
    fixture.assert_healthy();
    let disk = fixture.handles.disk.kill();
    corrupt_inode(&disk, &path);
    let fixture = Fixture::open(disk, INDEX, small_options()).await.unwrap();
    let reported = fixture.store.corruption_at_open();
    assert!(
        reported.len() == 1 && reported[0].contains("fsck"),
        "{reported:?}"
    );
    assert_eq!(fixture.store.have(id).await.unwrap(), None);
    assert_eq!(fixture.store.quarantined_count(), 1);
    assert!(
        fixture
            .store
            .begin(id, 3_000, Compression::Off)
            .await
            .is_err()
    );
    fixture.handles.disk.clear_faults();
    fixture.put(&bytes).await.unwrap();
    assert_eq!(get(&fixture.store, id).await.unwrap(), bytes);
    assert_eq!(fixture.store.quarantined_count(), 0);
    fixture.assert_healthy();
}

/// The process died while a chunk was being written.
#[tokio::test(start_paused = true)]
async fn corrupt_inode_of_a_temporary_file_does_not_block_startup() {
    let fixture = Fixture::new(1).await;
    let bytes = sample(1, 3_000);
    let writer = fixture
        .store
        .begin(id_of(&bytes), 3_000, Compression::Off)
        .await;
    let disk = fixture.handles.disk.kill();
    drop(writer);
    let left = disk.files()[0].0.clone();
    assert!(left.starts_with("/node/chunks/tmp"), "{left:?}");
    for op in [OpKind::Open, OpKind::Create, OpKind::Remove] {
        disk.add_fault(always(op, left.to_str().unwrap(), FaultError::Eio));
    }
    let fixture = Fixture::open(disk, INDEX, small_options()).await.unwrap();
    fixture.put(&bytes).await.unwrap();
    fixture.assert_healthy();
}

/// The pack's chunks are missing until a startup can open it again.
#[tokio::test(start_paused = true)]
async fn unopenable_pack_does_not_block_startup() {
    let fixture = Fixture::new(1).await;
    let chunks: Vec<Bytes> = (0..10).map(|salt| sample(salt, 900)).collect();
    for bytes in &chunks {
        fixture.put(bytes).await.unwrap();
    }
    fixture.store.flush_index().await.unwrap();
    let disk = fixture.handles.disk.crash();
    for (pack, index) in [(1, INDEX), (2, INDEX), (1, "/new"), (2, "/new")] {
        let copy = disk.if_crashed(0);
        let name = format!("{pack:010}.pack");
        copy.add_fault(always(OpKind::Open, &name, FaultError::Eio));
        let fixture = Fixture::open(copy, index, small_options()).await.unwrap();
        let reported = fixture.store.corruption_at_open();
        assert!(reported[0].contains(&name) && reported[0].contains("fsck"));
        assert_eq!(fixture.store.totals().0, 5, "pack {pack}, index {index}");
        for bytes in [&chunks[0], &chunks[9]] {
            fixture.put(bytes).await.unwrap();
        }
        let fixture = fixture.restart(index).await;
        assert_eq!(fixture.store.totals().0, 10, "pack {pack}, index {index}");
        assert!(fixture.store.check().await.unwrap().problems.is_empty());
    }
}

/// Returns a store that caches one open pack, so that packs are constantly reopened.
async fn fixture_with_one_open_pack() -> Fixture {
    let mut options = small_options();
    options.open_packs_max = 1;
    Fixture::open(SimDisk::new(1), INDEX, options)
        .await
        .unwrap()
}

/// Its chunks are fetched from other nodes, and no node deletes its own copy in reliance on them.
#[tokio::test(start_paused = true)]
async fn pack_that_becomes_unopenable_counts_as_corrupt() {
    let fixture = fixture_with_one_open_pack().await;
    let chunks: Vec<Bytes> = (0..5).map(|salt| sample(salt, 500)).collect();
    let mut ids = Vec::new();
    for bytes in &chunks {
        ids.push(fixture.put(bytes).await.unwrap());
    }
    fixture.store.roll().await.unwrap();
    fixture.put(&sample(9, 500)).await.unwrap();
    let fault = always(OpKind::Open, "0000000001.pack", FaultError::Eio);
    fixture.handles.disk.add_fault(fault);
    assert_eq!(fixture.store.confirm_present(ids[0]).await.unwrap(), None);
    let error = fixture.store.read(ids[1], 0, 500).await.unwrap_err();
    assert_eq!(error.code, Code::Corrupt, "{error}");
    let stored = fixture.store.have_many(ids.clone()).await.unwrap();
    assert!(stored.iter().all(Option::is_none), "{stored:?}");
    // Rewrite the two chunks that were accessed, and one that was not.
    for (bytes, id) in chunks.iter().zip(&ids).take(3) {
        fixture.put(bytes).await.unwrap();
        assert_eq!(get(&fixture.store, *id).await.unwrap(), bytes);
    }
    fixture.store.remove(ids[3]).await.unwrap();
    assert!(!fixture.store.repair_locally(ids[4]).await.unwrap());
    fixture.handles.disk.clear_faults();
    assert!(fixture.store.repair_locally(ids[4]).await.unwrap());
    let stored = fixture.store.have_many(ids).await.unwrap();
    let size = Some(500u64);
    assert_eq!(stored, [size, size, size, None, size]);
    assert_eq!(fixture.store.quarantined_count(), 0);
    assert!(fixture.store.check().await.unwrap().problems.is_empty());
    fixture.assert_healthy();
}

/// A node without free space rewrites no copies; it only checks which chunks it has.
#[tokio::test(start_paused = true)]
async fn have_many_retries_unopenable_packs() {
    let fixture = fixture_with_one_open_pack().await;
    let mut ids = Vec::new();
    for salt in 0..3 {
        ids.push(fixture.put(&sample(salt, 500)).await.unwrap());
    }
    fixture.store.roll().await.unwrap();
    fixture.put(&sample(9, 500)).await.unwrap();
    let fault = always(OpKind::Open, "0000000001.pack", FaultError::Eio);
    fixture.handles.disk.add_fault(fault);
    // This read quarantines the chunk itself.
    assert!(fixture.store.read(ids[0], 0, 500).await.is_err());
    let stored = fixture.store.have_many(ids.clone()).await.unwrap();
    assert_eq!(stored, [None; 3]);
    fixture.handles.disk.clear_faults();
    let stored = fixture.store.have_many(ids).await.unwrap();
    assert_eq!(stored, [None, Some(500), Some(500)]);
    fixture.assert_healthy();
}

/// Covers errors that last less than a second, and longer ones.
#[tokio::test(start_paused = true)]
async fn chunks_are_available_once_their_pack_can_be_opened_again() {
    for times in [READ_ATTEMPTS - 1, READ_ATTEMPTS] {
        let fixture = fixture_with_one_open_pack().await;
        let mut ids = Vec::new();
        for salt in 0..3 {
            ids.push(fixture.put(&sample(salt, 500)).await.unwrap());
        }
        fixture.store.roll().await.unwrap();
        fixture.put(&sample(9, 500)).await.unwrap();
        fixture.handles.disk.add_fault(Fault {
            times,
            ..Fault::once(OpKind::Open, "0000000001.pack")
        });
        let transient = times < READ_ATTEMPTS;
        let first = fixture.store.read(ids[0], 0, 500).await;
        assert_eq!(first.is_ok(), transient, "{first:?}");
        let stored = fixture.store.have(ids[1]).await.unwrap();
        assert_eq!(stored.is_some(), transient);
        fixture.store.read(ids[2], 0, 500).await.unwrap();
        assert_eq!(fixture.store.have(ids[1]).await.unwrap(), Some(500));
        assert_eq!(
            fixture.store.repair_locally(ids[0]).await.unwrap(),
            !transient
        );
        assert_eq!(fixture.store.quarantined_count(), 0);
        fixture.assert_healthy();
    }
}

#[tokio::test(start_paused = true)]
async fn unopenable_pack_does_not_block_compaction() {
    let fixture = fixture_with_one_open_pack().await;
    for salt in 0..2 {
        let id = fixture.put(&sample(salt, 500)).await.unwrap();
        fixture.store.roll().await.unwrap();
        fixture.store.remove(id).await.unwrap();
    }
    fixture.put(&sample(9, 500)).await.unwrap();
    let fault = always(OpKind::Open, "0000000001.pack", FaultError::Eio);
    fixture.handles.disk.add_fault(fault);
    assert_eq!(fixture.store.compact().await.unwrap(), 1);
    let packs = fixture.store.core.index.rows();
    assert_eq!(packs.into_keys().collect::<Vec<u64>>(), [1, 3]);
    fixture.assert_healthy();
}

#[tokio::test(start_paused = true)]
async fn startup_retries_transient_open_errors() {
    let fixture = Fixture::new(1).await;
    for (salt, len) in [(1, 900), (2, 3_000)] {
        fixture.put(&sample(salt, len)).await.unwrap();
    }
    let disk = fixture.handles.disk.crash();
    for path in ["packs/", "chunks/"] {
        let copy = disk.if_crashed(0);
        copy.add_fault(Fault {
            times: READ_ATTEMPTS - 1,
            ..Fault::once(OpKind::Open, path)
        });
        let fixture = Fixture::open(copy, "/node/empty", small_options())
            .await
            .unwrap();
        assert_eq!(fixture.store.totals(), (2, 3_900), "{path}");
        assert_eq!(fixture.store.corruption_at_open(), Vec::<String>::new());
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_length_or_hash_is_rejected_and_leaves_no_file() {
    let fixture = Fixture::new(1).await;
    for len in [500usize, 3_000] {
        let bytes = sample(1, len);
        let id = id_of(&bytes);
        let mut writer = fixture
            .store
            .begin(id, len as u64, Compression::Off)
            .await
            .unwrap();
        writer.write(bytes.slice(1..)).await.unwrap();
        assert_eq!(writer.finish().await.unwrap_err().code, Code::Corrupt);
        let mut writer = fixture
            .store
            .begin(id, len as u64, Compression::Off)
            .await
            .unwrap();
        let more = writer.write(sample(1, len + 1)).await;
        assert_eq!(more.unwrap_err().code, Code::Usage);
        drop(writer);
        let mut writer = fixture
            .store
            .begin(id, len as u64, Compression::Off)
            .await
            .unwrap();
        writer.write(sample(2, len)).await.unwrap();
        assert_eq!(writer.finish().await.unwrap_err().code, Code::Corrupt);
        assert_eq!(fixture.store.have(id).await.unwrap(), None);
    }
    let too_large = fixture
        .store
        .begin(id_of(b""), 1 << 40, Compression::Off)
        .await;
    assert_eq!(too_large.err().unwrap().code, Code::Usage);
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert!(fixture.handles.disk.files().is_empty());
    assert_eq!(fixture.store.totals(), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn concurrent_puts_share_syncs_and_duplicates_share_a_record() {
    let mut options = small_options();
    options.pack_bytes_max = 1 << 20;
    options.pack_records_max = 1_000;
    options.queued_bytes_max = 1 << 20;
    let fixture = Fixture::open(SimDisk::new(1), INDEX, options)
        .await
        .unwrap();
    fixture
        .handles
        .disk
        .set_sync_latency(Duration::from_millis(5));
    let before = fixture.handles.disk.count(OpKind::Sync);
    let chunks: Vec<Bytes> = (0..200).map(|n| sample(n / 2, 800)).collect();
    let puts = chunks.iter().map(|bytes| put(&fixture.store, bytes));
    for done in futures::future::join_all(puts).await {
        done.unwrap();
    }
    let syncs = fixture.handles.disk.count(OpKind::Sync) - before;
    assert!(syncs <= 6, "{syncs} syncs for 200 chunks");
    assert_eq!(fixture.store.totals(), (100, 80_000));
    let row = fixture.store.core.index.row(1).unwrap();
    assert_eq!((row.records, row.dead_records), (100, 0));
}

/// Invariant 5.
#[tokio::test(start_paused = true)]
async fn begin_waits_while_too_many_bytes_are_in_flight() {
    let fixture = Fixture::new(1).await;
    let mut writers = Vec::new();
    for salt in 0..8 {
        let id = id_of(&sample(salt, 2_047));
        writers.push(
            fixture
                .store
                .begin(id, 2_047, Compression::Off)
                .await
                .unwrap(),
        );
    }
    let bytes = sample(9, 2_047);
    let id = id_of(&bytes);
    let mut waiting = Box::pin(fixture.store.begin(id, 2_047, Compression::Off));
    let early = tokio::time::timeout(Duration::from_secs(5), &mut waiting).await;
    assert!(early.is_err(), "the limit is 16 KiB");
    writers.pop();
    let mut writer = waiting.await.unwrap();
    writer.write(bytes.clone()).await.unwrap();
    writer.finish().await.unwrap();
}

/// Cancelling `finish` stores the chunk completely or not at all.
#[tokio::test(start_paused = true)]
async fn cancelled_finish_is_atomic() {
    for wait_ms in 0..20 {
        let fixture = Fixture::new(1).await;
        fixture
            .handles
            .disk
            .set_sync_latency(Duration::from_millis(5));
        let bytes = sample(1, 3_000);
        let id = id_of(&bytes);
        let timeout = Duration::from_millis(wait_ms);
        let _ = tokio::time::timeout(timeout, put(&fixture.store, &bytes)).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        let have = fixture.store.have(id).await.unwrap();
        let files = fixture.handles.disk.files();
        assert_eq!(files.len(), usize::from(have.is_some()), "{files:?}");
        fixture.assert_healthy();
    }
}

/// Reads succeed while their pack is emptied and removed.
#[tokio::test(start_paused = true)]
async fn chunk_stays_readable_while_its_pack_is_compacted() {
    let fixture = Fixture::new(1).await;
    fixture
        .handles
        .disk
        .set_sync_latency(Duration::from_millis(3));
    let chunks: Vec<Bytes> = (0..4).map(|salt| sample(salt, 1_200)).collect();
    for bytes in &chunks {
        fixture.put(bytes).await.unwrap();
    }
    for bytes in &chunks[..3] {
        fixture.store.remove(id_of(bytes)).await.unwrap();
    }
    fixture.store.roll().await.unwrap();
    fixture.put(&sample(9, 100)).await.unwrap();
    let id = id_of(&chunks[3]);
    let mut compaction = Box::pin(fixture.store.compact());
    loop {
        let step = Duration::from_millis(1);
        let done = tokio::time::timeout(step, &mut compaction).await;
        assert_eq!(get(&fixture.store, id).await.unwrap(), chunks[3]);
        if let Ok(done) = done {
            assert_eq!(done.unwrap(), 1);
            break;
        }
    }
    assert!(fixture.store.core.index.row(1).is_none());
}

#[tokio::test(start_paused = true)]
async fn half_dead_packs_are_compacted_in_the_background() {
    let mut options = small_options();
    options.compact_in_background = true;
    let fixture = Fixture::open(SimDisk::new(1), INDEX, options)
        .await
        .unwrap();
    let chunks: Vec<Bytes> = (0..30).map(|salt| sample(salt, 1_000)).collect();
    for bytes in &chunks {
        fixture.put(bytes).await.unwrap();
    }
    let packs = fixture.handles.disk.files().len();
    for bytes in chunks.iter().filter(|bytes| bytes[0] % 4 != 0) {
        fixture.store.remove(id_of(bytes)).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(fixture.handles.disk.files().len() < packs);
    assert!(fixture.store.check().await.unwrap().problems.is_empty());
    fixture.assert_healthy();
}

/// A full node appends nothing, so its active pack never fills up.
#[tokio::test(start_paused = true)]
async fn removing_the_chunks_of_the_active_pack_frees_its_space() {
    let options = crate::chunks::options::ChunkOptions {
        compact_in_background: false,
        ..Default::default()
    };
    let fixture = Fixture::open(SimDisk::new(1), INDEX, options)
        .await
        .unwrap();
    let mut ids = Vec::new();
    for salt in 0..12 {
        ids.push(fixture.put(&sample(salt, 512 << 10)).await.unwrap());
    }
    for id in &ids[1..] {
        fixture.store.remove(*id).await.unwrap();
    }
    assert_eq!(fixture.store.compact().await.unwrap(), 1);
    let fixture = fixture.restart(INDEX).await;
    let kept = get(&fixture.store, ids[0]).await.unwrap();
    assert!(kept == sample(0, 512 << 10));
    fixture.assert_healthy();
}

/// A drained disk gets no further chunk that would start a new pack.
#[tokio::test(start_paused = true)]
async fn a_closed_pack_is_compacted_without_a_successor() {
    let fixture = Fixture::new(1).await;
    let id = fixture.put(&sample(1, 500)).await.unwrap();
    fixture.store.remove(id).await.unwrap();
    fixture.store.roll().await.unwrap();
    assert_eq!(fixture.store.compact().await.unwrap(), 1);
}
