//! Tests of what compression saves, what a range read touches, and corrupt compressed data.

use crate::chunks::compression::{compress, looks_random};
use crate::chunks::large::frames::{FrameEncoder, FrameTable};
use crate::chunks::layout::align;
use crate::chunks::options::ChunkOptions;
use crate::chunks::tests::samples::{SampleFragment, text};
use crate::chunks::tests::{Fixture, INDEX, sample, small_options};
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::Compression::Zstd;
use dfs_env::sim::{OpKind, SimDisk};
use proptest::prelude::*;

const MIB: usize = 1 << 20;

async fn full_size_fixture() -> Fixture {
    Fixture::open(SimDisk::new(1), INDEX, ChunkOptions::default())
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn compression_is_kept_wherever_it_saves_a_fifth() {
    let fixture = full_size_fixture().await;
    let store = &fixture.store;
    let zeros = |len: usize| Bytes::from(vec![0; len]);
    // The parts of a chunk, and the percentage of it that is stored.
    let cases = [
        (vec![sample(1, 2 * MIB)], 100..=100),
        (
            vec![sample(1, MIB), zeros(MIB), sample(2, 2 * MIB)],
            75..=75,
        ),
        (vec![zeros(MIB), sample(1, MIB + 1)], 50..=50),
        (vec![sample(1, 9_001); 128], 0..=2),
        (vec![text(1, MIB / 4); 5], 10..=12),
        (vec![sample(1, 8_200), zeros(1_800)], 100..=100),
        (vec![sample(1, 7_700), zeros(2_300)], 77..=79),
        (vec![sample(1, 200_000), zeros(200_000)], 50..=55),
    ];
    for (parts, expected) in cases {
        let chunk = SampleFragment::replica(&parts.concat().into());
        chunk.put(store, Zstd).await.unwrap();
        let percent = store.totals().1 * 100 / chunk.chunk_len;
        assert!(expected.contains(&percent), "{percent} % for {expected:?}");
        assert_eq!(store.compression(chunk.id).await.unwrap(), Some(Zstd));
        assert_eq!(
            store.confirm(chunk.id).await.unwrap(),
            Some(chunk.chunk_len)
        );
        chunk.read_back(store).await.unwrap();
        store.remove(chunk.id).await.unwrap();
    }
}

#[test]
fn random_slices_bypass_the_compressor() {
    let mut encoder = FrameEncoder::new(GROUP_BYTES, 16 * MIB as u64);
    assert!((0..16).all(|salt| encoder.try_skip(&sample(salt, MIB))));
    let six_bits: Vec<u8> = sample(1, 65_536).iter().map(|byte| byte % 64).collect();
    assert!(!looks_random(&six_bits));
}

#[tokio::test(start_paused = true)]
async fn a_range_read_touches_only_the_frame_of_its_group() {
    for is_packed in [true, false] {
        let fixture = full_size_fixture().await;
        let store = &fixture.store;
        let chunk = SampleFragment::replica(&text(1, 2 * MIB));
        if is_packed {
            chunk.put(store, Zstd).await.unwrap();
        } else {
            chunk.put_as_file(store, Zstd).await.unwrap();
        }
        let stored = store.totals().1;
        let disk = &fixture.handles.disk;
        let (path, len) = disk.files().remove(0);
        assert_eq!(path.starts_with("/node/packs"), is_packed);
        let start = if is_packed { len - align(stored) } else { 0 };
        // Only the ninth of 32 frames stays readable.
        disk.add_bad_range(&path, start..start + stored * 15 / 64);
        disk.add_bad_range(&path, start + stored * 19 / 64..start + stored);
        let read = store.read(chunk.id, 530_000, 4_096).await.unwrap();
        assert_eq!(read, chunk.bytes.slice(530_000..534_096));
        assert!(store.read(chunk.id, 500_000, 1).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_frame_is_read_once_for_all_its_pieces_but_again_by_the_scrub() {
    let fixture = Fixture::new(1).await;
    let disk = &fixture.handles.disk;
    let chunk = SampleFragment::replica(&text(1, 1_000).repeat(60).into());
    chunk.put(&fixture.store, Zstd).await.unwrap();
    fixture.store.open_read(chunk.id).await.unwrap();
    let before = disk.count(OpKind::Read);
    chunk.read_back(&fixture.store).await.unwrap();
    assert_eq!(disk.count(OpKind::Read) - before, 2);
    assert!(disk.flip_bit(&fixture.store.core.large.path(chunk.id), 0, 0));
    assert!(fixture.store.verify(chunk.id).await.is_err());
}

#[test]
fn a_frame_must_expand_to_exactly_its_groups() {
    for len in [1_023, 1_024, 1_025, MIB] {
        let frame = compress(&vec![7; len]).unwrap();
        let entry = (frame.len() as u32).to_le_bytes();
        let table = FrameTable::decode(&entry, 1_024, 1_024, frame.len() as u64).unwrap();
        assert_eq!(table.decompress(frame).is_ok(), len == 1_024);
    }
    for groups in [32, 33] {
        let mut entries = vec![0; groups * 4];
        entries[0] = 9;
        let table = FrameTable::decode(&entries, 1_024, groups as u64 * 1_024, 9);
        assert_eq!(table.is_some(), groups == 32);
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_compressed_data_never_returns_wrong_bytes() {
    for repeats in [20, 70] {
        let fixture = Fixture::new(1).await;
        let chunk = SampleFragment::replica(&text(1, 31).repeat(repeats).into());
        chunk.put(&fixture.store, Zstd).await.unwrap();
        fixture.store.flush_index().await.unwrap();
        let (path, len) = fixture.handles.disk.files().remove(0);
        let mut detected = 0;
        for offset in 0..len {
            let disk = fixture.handles.disk.if_crashed(0);
            assert!(disk.flip_bit(&path, offset, (offset / 2 % 8) as u8));
            let index = [INDEX, "/node/empty"][offset as usize % 2];
            let copy = Fixture::open(disk, index, small_options()).await.unwrap();
            if let Err(error) = chunk.read_back(&copy.store).await {
                assert!(matches!(error.code, Code::Corrupt | Code::NotFound));
                assert_eq!(copy.store.have(chunk.id).await.unwrap(), None);
                detected += 1;
            }
            chunk.put(&copy.store, Zstd).await.unwrap();
            chunk.read_back(&copy.store).await.unwrap();
            copy.assert_healthy();
        }
        assert!(detected >= fixture.store.totals().1);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn any_range_of_mixed_data_decompresses(
        runs in prop::collection::vec((0..3, 1usize..30_000), 1..6),
        ends: [prop::sample::Index; 2],
    ) {
        let mut plain = Vec::new();
        for (kind, len) in runs {
            match kind {
                0 => plain.extend(sample(len as u64, len)),
                1 => plain.extend(text(1, len)),
                _ => plain.resize(plain.len() + len, 0),
            }
        }
        let len = plain.len() as u64;
        let mut encoder = FrameEncoder::new(1_024, len);
        let mut stored = Vec::new();
        for slice in plain.chunks(3_072) {
            if encoder.try_skip(slice) {
                stored.extend_from_slice(slice);
            } else {
                stored.extend(encoder.encode(slice).concat());
            }
        }
        let table = FrameTable::decode(&encoder.finish(), 1_024, len, stored.len() as u64);
        let [a, b] = ends.map(|end| end.index(plain.len()));
        let frames = table.unwrap().select(&(a.min(b) as u64..a.max(b) as u64 + 1));
        let range = frames.plain_range();
        prop_assert!(range.contains(&a) && range.contains(&b));
        let read = frames.decompress(Bytes::from(stored).slice(frames.stored_range()));
        prop_assert!(read.unwrap() == plain[range]);
    }
}
