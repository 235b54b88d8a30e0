//! Tests of pack records with an outboard, and of the chunks that may be a record or a file.

use crate::chunks::index::batch::IndexBatch;
use crate::chunks::index::rows::Location;
use crate::chunks::layout::{Codec, HEADER_BYTES, record_data_offset};
use crate::chunks::options::ChunkOptions;
use crate::chunks::reader::Verification;
use crate::chunks::store::ChunkStore;
use crate::chunks::tests::samples::{SampleFragment, text};
use crate::chunks::tests::{Fixture, INDEX, dump, get, id_of, outboard_options, sample};
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::types::Compression::{Off, Zstd};
use dfs_core::types::FragmentId;
use dfs_env::sim::SimDisk;
use std::path::PathBuf;

const MIB: usize = 1 << 20;
/// The size limit of packs in `outboard_options`.
const LIMIT: usize = 2_048;

async fn open(disk: SimDisk, options: ChunkOptions) -> Fixture {
    Fixture::open(disk, INDEX, options).await.unwrap()
}

/// Returns the codec of a chunk's record, or `None` if it has a file.
async fn packed_as(store: &ChunkStore, id: FragmentId) -> Option<Codec> {
    match store.core.index.get(id).await.unwrap().unwrap() {
        Location::Pack { encoding, .. } => Some(encoding.codec),
        Location::File { .. } => None,
    }
}

/// Returns the pack of a record, and the offsets of its outboard and its data.
async fn locate(store: &ChunkStore, id: FragmentId) -> (PathBuf, u64, u64) {
    let Some(Location::Pack { address, encoding }) = store.core.index.get(id).await.unwrap() else {
        panic!("{id} is not packed");
    };
    let path = store.core.packs.path(address.pack);
    let data = record_data_offset(address.offset, id, encoding);
    (path, address.offset + HEADER_BYTES, data)
}

#[tokio::test(start_paused = true)]
async fn an_outboard_is_written_only_if_useful() {
    let fixture = open(SimDisk::new(1), ChunkOptions::default()).await;
    let store = &fixture.store;
    let cases = [
        (MIB / 4, Off, Some(Codec::Off)),
        (MIB / 4 + 1, Off, Some(Codec::Outboard)),
        (4 * MIB, Off, Some(Codec::Outboard)),
        (4 * MIB + 1, Off, None),
        (MIB - 1, Zstd, Some(Codec::Zstd)),
        (MIB, Zstd, Some(Codec::OutboardZstd)),
    ];
    for (len, compression, expected) in cases {
        let chunk = SampleFragment::replica(&text(1, len));
        chunk.put(store, compression).await.unwrap();
        assert_eq!(packed_as(store, chunk.id).await, expected, "{len} bytes");
        assert!(compression == Zstd || store.totals() == (1, len as u64));
        chunk.read_back(store).await.unwrap();
        store.remove(chunk.id).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_read_verifies_its_groups_and_no_others() {
    let fixture = open(SimDisk::new(1), ChunkOptions::default()).await;
    let store = &fixture.store;
    let bytes = sample(1, MIB);
    let id = fixture.put(&bytes).await.unwrap();
    let (path, _, data) = locate(store, id).await;
    assert!(fixture.handles.disk.flip_bit(&path, data + 65_535, 0));
    let read = store.read(id, 65_536, 70_000).await.unwrap();
    assert!(read == bytes.slice(65_536..135_536));
    assert_eq!(store.read(id, 0, 1).await.unwrap_err().code, Code::Corrupt);
    assert_eq!(store.have(id).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn the_outboard_of_other_data_is_not_trusted() {
    let fixture = open(SimDisk::new(1), ChunkOptions::default()).await;
    let store = &fixture.store;
    let id = fixture.put(&sample(1, MIB / 2)).await.unwrap();
    let other = fixture.put(&sample(2, MIB / 2)).await.unwrap();
    let (path, outboard, data) = locate(store, id).await;
    let (_, other_outboard, other_data) = locate(store, other).await;
    let pack = fixture.handles.disk.contents(&path).unwrap();
    let file = store.core.packs.open(1).await.unwrap();
    for (from, to, len) in [(other_outboard, outboard, 512), (other_data, data, MIB / 2)] {
        let bytes = pack.slice(from as usize..from as usize + len);
        file.write_at(to, vec![bytes]).await.unwrap();
    }
    assert_eq!(store.read(id, 0, 1).await.unwrap_err().code, Code::Corrupt);
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_outboard_is_found_by_the_scrub_and_repaired_locally() {
    for is_cached in [false, true] {
        let fixture = open(SimDisk::new(1), outboard_options()).await;
        let store = &fixture.store;
        let bytes = sample(1, LIMIT);
        let id = fixture.put(&bytes).await.unwrap();
        if is_cached {
            store.open_read(id).await.unwrap();
        }
        let (path, outboard, _) = locate(store, id).await;
        assert!(fixture.handles.disk.flip_bit(&path, outboard + 40, 0));
        assert_eq!(get(store, id).await.unwrap(), bytes);
        assert_eq!(store.verify(id).await.unwrap_err().code, Code::Corrupt);
        assert!(store.repair_locally(id).await.unwrap());
        assert_eq!(store.verify(id).await.unwrap(), LIMIT as u64);
    }
}

#[tokio::test(start_paused = true)]
async fn compaction_and_a_rebuilt_index_keep_the_outboard() {
    let options = ChunkOptions {
        compact_in_background: false,
        ..ChunkOptions::default()
    };
    let fixture = open(SimDisk::new(1), options).await;
    let store = &fixture.store;
    let dead = fixture.put(&sample(1, MIB)).await.unwrap();
    let bytes = sample(2, MIB / 3);
    let id = fixture.put(&bytes).await.unwrap();
    fixture.put(&sample(3, 100)).await.unwrap();
    store.remove(dead).await.unwrap();
    store.roll().await.unwrap();
    assert_eq!(store.compact().await.unwrap(), 1);
    let before = dump(store).await;
    let fixture = fixture.restart("/node/empty").await;
    let store = &fixture.store;
    assert_eq!(dump(store).await, before);
    assert_eq!(packed_as(store, id).await, Some(Codec::Outboard));
    store.verify(id).await.unwrap();
    assert!(get(store, id).await.unwrap() == bytes);
}

#[tokio::test(start_paused = true)]
async fn a_chunk_with_a_file_is_written_again_as_a_file() {
    let fixture = Fixture::new(1).await;
    let bytes = sample(1, LIMIT);
    let id = fixture.put(&bytes).await.unwrap();
    fixture.handles.spawn.stop();
    let fixture = open(fixture.handles.disk.crash(), outboard_options()).await;
    let store = &fixture.store;
    let path = store.core.large.path(id);
    assert!(fixture.handles.disk.flip_bit(&path, 0, 0));
    store.verify(id).await.unwrap_err();
    fixture.put(&bytes).await.unwrap();
    assert_eq!(get(store, id).await.unwrap(), bytes);
    store.remove(id).await.unwrap();
    let fixture = fixture.restart(INDEX).await;
    assert_eq!(fixture.store.have(id).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_record_survives_the_stale_row_of_a_removed_file() {
    let fixture = open(SimDisk::new(1), outboard_options()).await;
    let bytes = sample(1, LIMIT);
    let id = id_of(&bytes);
    let file = SampleFragment::replica(&bytes);
    file.put_as_file(&fixture.store, Zstd).await.unwrap();
    assert_eq!(packed_as(&fixture.store, id).await, None);
    fixture.store.flush_index().await.unwrap();
    fixture.store.remove(id).await.unwrap();
    fixture.put(&bytes).await.unwrap();
    let fixture = fixture.restart(INDEX).await;
    assert_eq!(get(&fixture.store, id).await.unwrap(), bytes);
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_of_a_record_and_a_file_leave_one_compressed_copy() {
    let delays = (0..12).flat_map(|ms| [(ms, 0), (0, ms)]);
    let cases = delays.flat_map(|delays| [(delays, Off, Zstd), (delays, Zstd, Off)]);
    for ((record_ms, file_ms), record_compression, file_compression) in cases {
        let fixture = open(SimDisk::new(1), outboard_options()).await;
        let store = &fixture.store;
        let ms = std::time::Duration::from_millis;
        fixture.handles.disk.set_sync_latency(ms(3));
        let chunk = &SampleFragment::replica(&text(1, LIMIT));
        let record = async {
            tokio::time::sleep(ms(record_ms)).await;
            chunk.put(store, record_compression).await.unwrap();
        };
        let file = async {
            tokio::time::sleep(ms(file_ms)).await;
            chunk.put_as_file(store, file_compression).await.unwrap();
        };
        tokio::join!(record, file);
        let id = chunk.id;
        assert!(file_compression == Off || packed_as(store, id).await.is_none());
        assert_eq!(store.compression(id).await.unwrap(), Some(Zstd));
        chunk.read_back(store).await.unwrap();
        store.remove(id).await.unwrap();
        assert_eq!(store.totals(), (0, 0));
        let fixture = fixture.restart("/node/empty").await;
        assert_eq!(fixture.store.have(id).await.unwrap(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_survives_a_power_cut_at_any_point_of_its_compression() {
    let bytes: Bytes = text(1, LIMIT);
    let id = id_of(&bytes);
    for point in 1.. {
        let fixture = open(SimDisk::new(point), outboard_options()).await;
        fixture.put(&bytes).await.unwrap();
        let disk = &fixture.handles.disk;
        disk.crash_at(disk.mutations() + point);
        let put = SampleFragment::replica(&bytes)
            .put_as_file(&fixture.store, Zstd)
            .await;
        let has_crashed = disk.is_crashed();
        fixture.handles.spawn.stop();
        let after = open(disk.crash(), outboard_options()).await;
        assert_eq!(get(&after.store, id).await.unwrap(), bytes, "{point}");
        assert_eq!(after.store.totals().0, 1);
        assert!(put.is_err() || packed_as(&after.store, id).await.is_none());
        after.store.remove(id).await.unwrap();
        let rebuilt = after.restart("/node/empty").await;
        assert_eq!(rebuilt.store.have(id).await.unwrap(), None, "{point}");
        if !has_crashed {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_copy_that_is_not_known_to_be_corrupt_is_read_unverified() {
    let fixture = open(SimDisk::new(1), outboard_options()).await;
    let store = &fixture.store;
    let disk = &fixture.handles.disk;
    let read = async |id| {
        let reader = store.open_read(id).await?;
        reader.verified_by(Verification::Receiver).read(0..10).await
    };
    let bytes = sample(1, LIMIT + 1);
    let file = fixture.put(&bytes).await.unwrap();
    let (path, _) = (disk.files().into_iter())
        .find(|(path, _)| disk.contents(path).unwrap().starts_with(&bytes))
        .unwrap();
    assert!(disk.flip_bit(&path, 0, 0));
    assert_eq!(read(file).await.unwrap()[0], bytes[0] ^ 1);
    assert_eq!(
        store.read(file, 0, 1).await.unwrap_err().code,
        Code::Corrupt
    );
    assert_eq!(read(file).await.unwrap_err().code, Code::Corrupt);

    let packed = fixture.put(&sample(2, LIMIT)).await.unwrap();
    let (path, _, data) = locate(store, packed).await;
    assert!(disk.flip_bit(&path, data, 0));
    assert_eq!(read(packed).await.unwrap()[0], sample(2, LIMIT)[0] ^ 1);
    let verified = store.read(packed, 0, 1).await;
    assert_eq!(verified.unwrap_err().code, Code::Corrupt);
    assert_eq!(read(packed).await.unwrap_err().code, Code::Corrupt);
}

#[tokio::test(start_paused = true)]
async fn a_wrong_address_in_the_index_does_not_reveal_another_chunk() {
    let fixture = open(SimDisk::new(1), outboard_options()).await;
    let store = &fixture.store;
    let index = &store.core.index;
    let own = fixture.put(&sample(1, LIMIT)).await.unwrap();
    let foreign = fixture.put(&sample(2, LIMIT)).await.unwrap();
    let read = async |id| {
        let reader = store.open_read(id).await?;
        reader.verified_by(Verification::Receiver).read(0..10).await
    };
    // Both outboards are now cached.
    read(own).await.unwrap();
    read(foreign).await.unwrap();
    let before = index.get(own).await.unwrap();
    let wrong = index.get(foreign).await.unwrap();
    let mut batch = IndexBatch::new(index);
    batch.set_location(own, before, wrong);
    batch.apply();
    assert_eq!(read(own).await.unwrap_err().code, Code::Corrupt);
}
