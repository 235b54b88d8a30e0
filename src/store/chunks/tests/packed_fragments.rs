//! Tests of erasure-coded fragments in packs: their memory, their space, and corruption and crashes.

use crate::chunks::index::rows::Location;
use crate::chunks::large::trailer::FragmentTrailer;
use crate::chunks::layout::{Codec, Encoding, HEADER_BYTES, RecordHeader, record_end};
use crate::chunks::pack::record;
use crate::chunks::store::ChunkStore;
use crate::chunks::tests::samples::{CODE, CODED_BYTES, SampleFragment, text};
use crate::chunks::tests::{Fixture, INDEX, dump, fragment_options, sample};
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::types::Compression::{Off, Zstd};
use dfs_core::types::{ChunkHash, ChunkId, FragmentId, Redundancy};
use dfs_env::sim::SimDisk;
use futures::future::join_all;
use std::time::Duration;

async fn open(disk: SimDisk, index: &str) -> Fixture {
    Fixture::open(disk, index, fragment_options())
        .await
        .unwrap()
}

/// Returns the header of a fragment's record, or `None` if it has a file.
async fn record_of(store: &ChunkStore, id: FragmentId) -> Option<RecordHeader> {
    match store.core.index.get(id).await.unwrap().unwrap() {
        Location::Pack { address, encoding } => Some(RecordHeader::at(address, id, encoding)),
        Location::File { .. } => None,
    }
}

/// Returns a fragment that compresses well, and quickly.
fn repetitive(salt: u64, index: u8) -> SampleFragment {
    SampleFragment::new(&text(salt, 1_000).repeat(1_050).into(), CODE, index)
}

#[test]
fn records_add_less_than_two_percent() {
    let redundancy = Redundancy { data: 4, parity: 2 };
    let hash = ChunkHash::of(b"");
    for kib in [64, 128, 256, 320, 512, 4_096] {
        let encoding = Encoding {
            chunk_len: 4 * (kib << 10),
            stored_len: kib << 10,
            codec: Codec::Outboard,
        };
        let ids = ChunkId { hash, redundancy }.fragments();
        let bytes = ids.fold(0, |end, id| record_end(end, id, encoding));
        assert!(bytes * 100 < u64::from(encoding.chunk_len) * 153, "{kib}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_fragment_enters_no_pack_before_its_trailer_is_verified() {
    let fixture = open(SimDisk::new(1), INDEX).await;
    for index in [1, 2] {
        let good = SampleFragment::new(&sample(1, CODED_BYTES), CODE, index);
        let mut wrong = good.clone();
        wrong.bytes = sample(2, good.bytes.len());
        let incomplete = SampleFragment {
            trailer: None,
            ..good
        };
        for fragment in [wrong, incomplete] {
            let error = fragment.put(&fixture.store, Off).await.unwrap_err();
            assert_eq!(error.code, Code::Corrupt);
        }
    }
    assert!(fixture.handles.disk.files().is_empty());
}

#[tokio::test(start_paused = true)]
async fn writers_that_wait_for_their_trailers_block_no_other() {
    let mut options = fragment_options();
    options.large_writers_max = 1;
    let budget = options.buffer_bytes_max as usize;
    let fixture = Fixture::open(SimDisk::new(1), INDEX, options)
        .await
        .unwrap();
    let store = &fixture.store;
    let chunk = sample(1, CODED_BYTES);
    let mut waiting = Vec::new();
    let writing = async {
        for index in 0..4 {
            let fragment = SampleFragment::new(&chunk, CODE, index);
            let mut writer = store
                .begin(fragment.id, fragment.chunk_len, Off)
                .await
                .unwrap();
            writer.write(fragment.bytes.clone()).await.unwrap();
            writer.release_budget();
            waiting.push((fragment, writer));
        }
        fixture.put(&sample(2, 900_000)).await.unwrap();
    };
    let limit = Duration::from_secs(60);
    tokio::time::timeout(limit, writing).await.unwrap();
    for (fragment, writer) in waiting {
        writer.finish_with(fragment.trailer.clone()).await.unwrap();
        fragment.read_back(store).await.unwrap();
        // Memory sufficed for two.
        let is_packed = record_of(store, fragment.id).await.is_some();
        assert_eq!(is_packed, fragment.id.index < 2);
    }
    assert_eq!(store.core.buffer_bytes.available_permits(), budget);
}

#[tokio::test(start_paused = true)]
async fn wrong_parity_is_replaced_although_it_matches_its_checksums() {
    for (is_packed, is_replaced_by_file) in [(true, false), (true, true), (false, false)] {
        let fixture = open(SimDisk::new(1), INDEX).await;
        let store = &fixture.store;
        let right = SampleFragment::new(&sample(1, CODED_BYTES), CODE, 2);
        let mut wrong = right.clone();
        wrong.bytes = sample(2, right.bytes.len());
        wrong.trailer = wrong.trailer.map(|it| FragmentTrailer::new(it.outboard));
        if is_packed {
            wrong.put(store, Zstd).await.unwrap();
        } else {
            wrong.put_as_file(store, Zstd).await.unwrap();
        }
        store.verify(right.id).await.unwrap();
        store.open_read(right.id).await.unwrap();
        if is_replaced_by_file {
            right.put_as_file(store, Off).await.unwrap();
        } else {
            right.put(store, Off).await.unwrap();
        }
        right.read_back(store).await.unwrap();
        let fixture = fixture.restart("/node/empty").await;
        right.read_back(&fixture.store).await.unwrap();
        let compression = fixture.store.compression(right.id).await.unwrap();
        assert_eq!(compression, Some(Zstd));
    }
}

#[tokio::test(start_paused = true)]
async fn the_scrub_finds_a_flipped_bit_in_any_part_of_a_record() {
    for (index, compression) in [(1, Off), (2, Off), (0, Zstd), (2, Zstd)] {
        let fragment = repetitive(1, index);
        let id = fragment.id;
        let fixture = open(SimDisk::new(1), INDEX).await;
        fragment.put(&fixture.store, compression).await.unwrap();
        fixture.store.flush_index().await.unwrap();
        let header = record_of(&fixture.store, id).await.unwrap();
        let path = fixture.store.core.packs.path(header.pack);
        let pack = fixture.handles.disk.contents(&path).unwrap();
        let bytes = pack.slice(header.offset as usize..);
        let env = &fixture.store.core.env;
        let decoded = record::decode(env, header, bytes).await.unwrap();
        assert!(decoded.fragment == fragment.bytes && decoded.trailer == fragment.trailer);
        let head = header.offset..header.offset + HEADER_BYTES + decoded.hashes.len() as u64;
        for offset in head.step_by(31).chain([header.data_range().start]) {
            let disk = fixture.handles.disk.if_crashed(0);
            assert!(disk.flip_bit(&path, offset, 0));
            let store = &open(disk, INDEX).await.store;
            assert_eq!(store.verify(id).await.unwrap_err().code, Code::Corrupt);
            assert_eq!(store.have(id).await.unwrap(), None);
            let read = fragment.read_back(store).await;
            assert_eq!(read.unwrap_err().code, Code::Corrupt, "{offset}");
            fragment.put(store, Off).await.unwrap();
            fragment.read_back(store).await.unwrap();
            assert_eq!(store.compression(id).await.unwrap(), Some(compression));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_record_is_confirmed_by_its_header_but_a_write_verifies_it() {
    let opened = Fixture::open(SimDisk::new(1), INDEX, Default::default()).await;
    let fixture = opened.unwrap();
    let store = &fixture.store;
    let fragment = SampleFragment::new(&sample(1, 3 << 20), CODE, 0);
    let id = fragment.id;
    fragment.put(store, Off).await.unwrap();
    let path = store.core.packs.path(1);
    let data = record_of(store, id).await.unwrap().data_range();
    assert!(fixture.handles.disk.flip_bit(&path, data.end - 1, 0));
    assert_eq!(store.confirm(id).await.unwrap(), Some(3 << 20));
    fragment.put(store, Off).await.unwrap();
    store.verify(id).await.unwrap();
    let data = record_of(store, id).await.unwrap().data_range();
    assert!(fixture.handles.disk.truncate(&path, data.end - 1));
    assert_eq!(store.confirm_present(id).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn compaction_moves_fragments_and_closes_their_pack() {
    let fixture = open(SimDisk::new(1), INDEX).await;
    let store = &fixture.store;
    let [dead, data, parity] = [0, 1, 2].map(|index| repetitive(1, index));
    for (fragment, compression) in [(&dead, Off), (&data, Off), (&parity, Zstd)] {
        fragment.put(store, compression).await.unwrap();
    }
    let reader = store.open_read(data.id).await.unwrap();
    let location = record_of(store, data.id).await.unwrap().location();
    store.remove(dead.id).await.unwrap();
    store.roll().await.unwrap();
    assert_eq!(store.compact().await.unwrap(), 1);
    assert!(store.core.large.open.get(data.id, location).is_none());
    assert!(reader.read(0..reader.fragment_len()).await.unwrap() == data.bytes);
    let fixture = fixture.restart("/node/empty").await;
    data.read_back(&fixture.store).await.unwrap();
    parity.read_back(&fixture.store).await.unwrap();
    assert!(fixture.store.check().await.unwrap().problems.is_empty());
}

/// Two fragments share a batch with a replica, and the third gets a file.
#[tokio::test(start_paused = true)]
async fn a_power_cut_inside_a_batch_leaves_only_complete_fragments() {
    let puts = [
        (repetitive(1, 0), Off),
        (repetitive(1, 2), Zstd),
        (repetitive(1, 3), Off),
        (SampleFragment::replica(&Bytes::from_static(b"small")), Off),
    ];
    for point in 1.. {
        let fixture = open(SimDisk::new(point), INDEX).await;
        let disk = &fixture.handles.disk;
        disk.set_sync_latency(Duration::from_millis(5));
        disk.crash_at(disk.mutations() + point);
        let writes = puts.iter().map(|(it, how)| it.put(&fixture.store, *how));
        let results = join_all(writes).await;
        fixture.handles.spawn.stop();
        for variant in 0..3 {
            let crashed = disk.crash_variant(variant);
            let rebuilt = open(crashed.if_crashed(0), "/node/empty").await;
            let store = &open(crashed, INDEX).await.store;
            for ((fragment, _), result) in puts.iter().zip(&results) {
                match fragment.read_back(store).await {
                    Ok(()) => {}
                    Err(error) => assert!(result.is_err() && error.code == Code::NotFound),
                }
            }
            assert!(store.check().await.unwrap().problems.is_empty());
            assert_eq!(store.corruption_at_open(), Vec::<String>::new());
            assert_eq!(dump(store).await, dump(&rebuilt.store).await, "{point}");
        }
        if results.iter().all(Result::is_ok) {
            assert!(point > 10, "{point}");
            break;
        }
    }
}
