//! Compaction on filling and full disks, and what is left of corrupt copies.

use super::{Fixture, INDEX, get, id_of, sample};
use crate::chunks::disks::ChunkDisks;
use crate::chunks::index::rows::Location;
use crate::chunks::layout::RecordHeader;
use crate::chunks::options::ChunkOptions;
use crate::chunks::repair::Remains;
use crate::reserve::LOW_SPACE_BYTES;
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::limits::{GROUP_BYTES, MIB};
use dfs_env::sim::{Fault, FaultError, OpKind, SimDisk};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

const CHUNK_BYTES: usize = 20_000;
/// A pack of `options` takes this many chunks.
const PACK_CHUNKS: usize = 10;

fn options(compact_in_background: bool) -> ChunkOptions {
    ChunkOptions {
        pack_records_max: PACK_CHUNKS as u32,
        compact_in_background,
        ..ChunkOptions::default()
    }
}

/// Stores one pack for each of these numbers, and removes that many of its chunks. The last pack stays
/// active. Returns the other chunks.
async fn with_dead(dead: &[usize], options: ChunkOptions) -> (Fixture, Vec<Bytes>) {
    let fixture = Fixture::open(SimDisk::new(1), INDEX, options)
        .await
        .unwrap();
    let mut live = Vec::new();
    for (pack, dead) in dead.iter().enumerate() {
        for at in 0..PACK_CHUNKS {
            let bytes = sample((pack * PACK_CHUNKS + at) as u64, CHUNK_BYTES);
            let id = fixture.put(&bytes).await.unwrap();
            if at < *dead {
                fixture.store.remove(id).await.unwrap();
            } else {
                live.push(bytes);
            }
        }
    }
    fixture.store.flush_index().await.unwrap();
    (fixture, live)
}

impl Fixture {
    fn used_bytes(&self) -> u64 {
        let files = self.handles.disk.files();
        files.iter().map(|(_, len)| len).sum()
    }

    /// Shrinks the disk until it has this much free space.
    async fn leave_free(&self, bytes: u64) {
        let disk = &self.store.core.env.disk;
        let space = disk.space(Path::new(super::DIR)).await.unwrap();
        let used = space.total - space.available;
        self.handles.disk.set_limit(Some(used + bytes));
    }

    async fn assert_has(&self, chunks: &[Bytes]) {
        for bytes in chunks {
            assert!(get(&self.store, id_of(bytes)).await.unwrap() == *bytes);
        }
        self.assert_healthy();
    }

    /// Flips a bit in the record of a chunk, this far from the start of its data.
    async fn corrupt_record(&self, bytes: &[u8], offset: i64) {
        let id = id_of(bytes);
        let core = &self.store.core;
        let Some(Location::Pack { address, encoding }) = core.index.get(id).await.unwrap() else {
            panic!("the chunk is not in a pack");
        };
        let start = RecordHeader::at(address, id, encoding).data_range().start;
        let at = start.checked_add_signed(offset).unwrap();
        let path = core.packs.path(address.pack);
        assert!(self.handles.disk.flip_bit(&path, at, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_filling_disk_compacts_what_an_empty_one_leaves() {
    let (fixture, live) = with_dead(&[4, 2, 4], options(true)).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let dead = fixture.store.dead_bytes();
    assert!(dead >= 10 * CHUNK_BYTES as u64);
    let used = fixture.used_bytes();
    fixture.leave_free(LOW_SPACE_BYTES).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(fixture.store.dead_bytes(), 0);
    assert!(fixture.used_bytes() <= used - dead);
    fixture.assert_has(&live).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_compacts_packs_with_few_dead_bytes_once() {
    let (fixture, live) = with_dead(&[0, 2], options(false)).await;
    let store = &fixture.store;
    assert_eq!(store.compact().await.unwrap(), 0);
    store.request_compaction();
    let reads = fixture.handles.disk.count(OpKind::Read);
    assert_eq!(store.compact().await.unwrap(), 1);
    assert_eq!(
        fixture.handles.disk.count(OpKind::Read),
        reads + 1,
        "one run"
    );
    let rewritten = store.core.options.rewritten_bytes.load(Ordering::Relaxed);
    assert_eq!((store.dead_bytes(), rewritten), (0, 8 * CHUNK_BYTES as u64));
    fixture.assert_has(&live).await;
    for bytes in &live[..2] {
        store.remove(id_of(bytes)).await.unwrap();
    }
    assert_eq!(store.compact().await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_disk_without_a_free_byte_recovers_through_its_dead_packs() {
    let (fixture, live) = with_dead(&[3, 10, 5, 2], options(false)).await;
    fixture.leave_free(0).await;
    assert_eq!(fixture.store.compact().await.unwrap(), 4);
    assert_eq!(fixture.store.dead_bytes(), 0);
    fixture.restart(INDEX).await.assert_has(&live).await;
}

#[tokio::test(start_paused = true)]
async fn compaction_without_space_writes_nothing_and_says_so() {
    let (fixture, live) = with_dead(&[4, 4], options(false)).await;
    let disks = ChunkDisks::new(Path::new(super::DIR), fixture.store.clone());
    fixture.leave_free(3 * CHUNK_BYTES as u64).await;
    let mutations = fixture.handles.disk.mutations();
    assert_eq!(
        fixture.store.compact().await.unwrap_err().code,
        Code::NoSpace
    );
    assert_eq!(fixture.handles.disk.mutations(), mutations);
    let blocked = disks.blocked_compactions();
    assert!(blocked[0].contains("KiB of free space"), "{blocked:?}");

    fixture.leave_free(7 * CHUNK_BYTES as u64).await;
    assert_eq!(fixture.store.compact().await.unwrap(), 2);
    assert!(disks.blocked_compactions().is_empty());
    fixture.assert_has(&live).await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_fills_at_any_write_of_a_compaction_loses_nothing() {
    for after in 0..8 {
        let (fixture, live) = with_dead(&[6, 6, 0], options(false)).await;
        fixture.handles.disk.add_fault(Fault {
            after,
            times: u64::MAX,
            error: FaultError::NoSpace,
            ..Fault::once(OpKind::Write, ".pack")
        });
        let done = fixture.store.compact().await.map_err(|error| error.code);
        assert!(matches!(done, Ok(2) | Err(Code::NoSpace)), "{done:?}");
        assert!(after > 0 || done.is_err());
        let crashed = fixture.handles.disk.if_crashed(after);
        crashed.clear_faults();
        let crashed = Fixture::open(crashed, INDEX, options(false)).await.unwrap();
        fixture.handles.disk.clear_faults();
        for fixture in [fixture, crashed] {
            fixture.store.compact().await.unwrap();
            assert_eq!(fixture.store.dead_bytes(), 0);
            fixture.assert_has(&live).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn compaction_pauses_for_as_long_as_it_has_used_the_disk() {
    let (fixture, _) = with_dead(&[6, 0], options(false)).await;
    let disk = &fixture.handles.disk;
    let latency = Duration::from_millis(10);
    disk.set_sync_latency(latency);
    let syncs = || disk.count(OpKind::Sync);
    let before = syncs();
    let began = tokio::time::Instant::now();
    assert_eq!(fixture.store.compact().await.unwrap(), 1);
    assert!(began.elapsed() >= 2 * latency * (syncs() - before) as u32);
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_record_keeps_its_pack_until_its_chunk_is_repaired_or_removed() {
    // In the data and in the header.
    for (offset, is_repaired) in [(7, true), (7, false), (-7, true), (-7, false)] {
        let (fixture, mut live) = with_dead(&[6, 0], options(false)).await;
        let store = &fixture.store;
        let chunk = live.remove(1);
        let id = id_of(&chunk);
        fixture.corrupt_record(&chunk, offset).await;
        assert_eq!(store.compact().await.unwrap(), 0);
        store.verify(id).await.unwrap_err();
        assert_eq!(store.compact().await.unwrap(), 0);
        let Remains::Unverified(left) = store.inspect(id).await.unwrap().unwrap().remains else {
            panic!("the record has no outboard");
        };
        assert!(left[8..] == chunk[8..]);
        if is_repaired {
            fixture.put(&chunk).await.unwrap();
            live.push(chunk);
        } else {
            store.remove(id).await.unwrap();
        }
        assert_eq!(store.compact().await.unwrap(), 1);
        assert_eq!(store.dead_bytes(), 0);
        fixture.assert_has(&live).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_inspection_names_the_corrupt_groups_and_the_others_stay_readable() {
    let (fixture, _) = with_dead(&[], options(false)).await;
    let store = &fixture.store;
    let chunk = sample(1, MIB as usize - 5);
    let id = fixture.put(&chunk).await.unwrap();
    let remains = async || store.inspect(id).await.unwrap().unwrap().remains;
    assert_eq!(remains().await, Remains::NotQuarantined);
    for offset in [GROUP_BYTES, MIB - 6] {
        fixture.corrupt_record(&chunk, offset as i64).await;
    }
    store.verify(id).await.unwrap_err();
    assert_eq!(remains().await, Remains::AllBut(vec![1, 15]));
    assert!(store.read(id, 0, GROUP_BYTES).await.unwrap() == chunk[..GROUP_BYTES as usize]);
    assert!(store.inspect(id_of(b"absent")).await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_missing_pack_does_not_stop_the_compaction_of_the_others() {
    // The first pack has live records, or none.
    for (dead, removed) in [(9, 1), (10, 2)] {
        let (fixture, live) = with_dead(&[dead, 6, 0], options(false)).await;
        let core = &fixture.store.core;
        let (&first, _) = core.index.rows().first_key_value().unwrap();
        core.env.disk.remove(&core.packs.path(first)).await.unwrap();
        core.packs.evict(first);
        assert_eq!(fixture.store.compact().await.unwrap(), removed);
        fixture.assert_has(&live[PACK_CHUNKS - dead..]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_pack_never_gets_the_row_that_a_full_index_has_kept() {
    let full_index = || Fault {
        times: u64::MAX,
        error: FaultError::NoSpace,
        ..Fault::once(OpKind::EngineCommit, "")
    };
    let (mut fixture, live) = with_dead(&[2, 10], options(false)).await;
    // The first round removes the newest pack, and the second copies the other one.
    for is_second in [false, true] {
        fixture.handles.disk.add_fault(full_index());
        if is_second {
            fixture.store.request_compaction();
        } else {
            fixture.store.roll().await.unwrap();
        }
        assert_eq!(fixture.store.compact().await.unwrap(), 1);
        fixture.handles.spawn.stop();
        let disk = fixture.handles.disk.kill();
        disk.add_fault(full_index());
        fixture = Fixture::open(disk, INDEX, options(false)).await.unwrap();
    }
    fixture.assert_has(&live).await;
}
