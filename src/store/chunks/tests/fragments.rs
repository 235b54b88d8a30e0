//! Tests of erasure-coded fragments, and of several ids with one hash.

use crate::chunks::disks::ChunkDisks;
use crate::chunks::hash::FIRST_HASH;
use crate::chunks::large::trailer::FragmentTrailer;
use crate::chunks::tests::samples::{CODE, CODED_BYTES, SampleFragment, TWO_REPLICAS};
use crate::chunks::tests::{DIR, Fixture, INDEX, sample, small_options};
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::limits::GROUP_BYTES;
use dfs_core::outboard;
use dfs_core::types::Compression::{Off, Zstd};
use dfs_core::types::{ChunkRange, Redundancy};
use std::path::Path;
use std::time::Duration;

const GROUP: usize = GROUP_BYTES as usize;

#[tokio::test(start_paused = true)]
async fn every_fragment_reads_back_and_has_the_outboard_of_any_range() {
    let fixture = Fixture::new(1).await;
    let store = &fixture.store;
    for len in [
        16 * GROUP,
        16 * GROUP + 1,
        17 * GROUP - 1,
        17 * GROUP,
        17 * GROUP + 1,
    ] {
        let chunk = sample(1, len);
        for index in 0..3 {
            let fragment = SampleFragment::new(&chunk, CODE, index);
            let id = fragment.id;
            fragment.put(store, Off).await.unwrap();
            fragment.read_back(store).await.unwrap();
            assert_eq!(store.confirm(id).await.unwrap(), Some(len as u64));
            assert_eq!(store.fragments_of(id.chunk).await.unwrap(), [id]);
            let range = ChunkRange {
                chunk: id.chunk,
                chunk_len: len as u32,
                offset: 7 * GROUP as u32,
                len: 3 * GROUP as u32,
            };
            let stored = store.open_read(id).await.unwrap().trailer().unwrap();
            assert_eq!(
                stored.outboard.for_range(&range, &[], &[]),
                outboard::from_chunk(&range, &chunk)
            );
            let sent = fragment.trailer.as_ref().unwrap().encode();
            assert_eq!(
                FragmentTrailer::decode(id, len as u64, &sent).unwrap(),
                fragment.trailer
            );
            assert!(FragmentTrailer::decode(id, len as u64, &sent[..sent.len() - 32]).is_err());
            store.remove(id).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_fragment_that_does_not_match_its_trailer_is_not_stored() {
    let fixture = Fixture::new(1).await;
    let chunk = sample(1, 16 * GROUP);
    for index in 0..4 {
        let good = SampleFragment::new(&chunk, CODE, index);
        let id = good.id;
        let mut flipped = good.bytes.to_vec();
        *flipped.last_mut().unwrap() ^= 1;
        let bad = [
            SampleFragment {
                bytes: flipped.into(),
                ..good.clone()
            },
            SampleFragment {
                trailer: None,
                ..good
            },
            SampleFragment {
                id,
                ..SampleFragment::new(&chunk, CODE, index ^ 1)
            },
            SampleFragment {
                id,
                ..SampleFragment::new(&sample(2, chunk.len()), CODE, index)
            },
        ];
        for fragment in bad {
            assert_eq!(
                fragment.put(&fixture.store, Off).await.unwrap_err().code,
                Code::Corrupt
            );
        }
    }
    assert_eq!(fixture.store.totals(), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn an_id_that_the_chunk_cannot_have_is_rejected() {
    let fixture = Fixture::new(1).await;
    let three = Redundancy { data: 1, parity: 2 };
    for (redundancy, index, len) in [
        (CODE, 4, CODED_BYTES),
        (CODE, 0, 2 * GROUP - 1),
        (TWO_REPLICAS, 1, 9),
        (three, 0, 9),
    ] {
        let fragment = SampleFragment::new(&sample(1, len), redundancy, index);
        assert_eq!(
            fragment.put(&fixture.store, Off).await.unwrap_err().code,
            Code::Usage
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_waits_for_its_trailer_holds_no_budget() {
    let fixture = Fixture::new(1).await;
    let store = &fixture.store;
    for index in [1, 2] {
        let fragment = SampleFragment::new(&sample(1, CODED_BYTES), CODE, index);
        let mut writer = store
            .begin(fragment.id, fragment.chunk_len, Off)
            .await
            .unwrap();
        writer.skip_hashing();
        writer.write(fragment.bytes.clone()).await.unwrap();
        writer.release_budget();
        assert_eq!(
            store.core.large.writers.available_permits(),
            small_options().large_writers_max
        );
        let trailer = FragmentTrailer::new(fragment.trailer.clone().unwrap().outboard);
        writer.finish_with(Some(trailer)).await.unwrap();
        fragment.read_back(store).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_scrub_finds_a_flipped_bit_in_any_part_of_a_fragment_file() {
    let chunk = Bytes::from(vec![0; CODED_BYTES]);
    for (index, compression) in [(1, Off), (2, Off), (2, Zstd)] {
        let fixture = Fixture::new(1).await;
        let store = &fixture.store;
        let fragment = SampleFragment::new(&chunk, CODE, index);
        fragment.put(store, compression).await.unwrap();
        let path = store.core.large.path(fragment.id);
        let len = fixture.handles.disk.contents(&path).unwrap().len() as u64;
        for offset in (store.totals().1..len).step_by(31).chain([0]) {
            assert!(fixture.handles.disk.flip_bit(&path, offset, 0));
            assert_eq!(
                store.verify(fragment.id).await.unwrap_err().code,
                Code::Corrupt
            );
            assert_eq!(store.have(fragment.id).await.unwrap(), None);
            // The index has everything that the footer has.
            let is_repaired = store.repair_locally(fragment.id).await.unwrap();
            assert_eq!(is_repaired, offset >= len - 64, "offset {offset}");
            if !is_repaired {
                fragment.put(store, Off).await.unwrap();
            }
            assert_eq!(
                store.compression(fragment.id).await.unwrap(),
                Some(compression)
            );
        }
        fragment.read_back(store).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn fragments_of_one_hash_are_checked_together_and_quarantined_separately() {
    let fixture = Fixture::new(1).await;
    let chunk = sample(1, CODED_BYTES);
    let [good, bad] = [0, 3].map(|index| SampleFragment::new(&chunk, CODE, index));
    good.put(&fixture.store, Off).await.unwrap();
    bad.put(&fixture.store, Off).await.unwrap();
    let path = fixture.store.core.large.path(bad.id);
    assert!(fixture.handles.disk.flip_bit(&path, 9, 0));
    let disks = ChunkDisks::new(Path::new(DIR), fixture.store.clone());
    assert_eq!(disks.list(FIRST_HASH, None, 1).await.unwrap().len(), 2);
    let report = disks.check_from(FIRST_HASH, 1).await.unwrap();
    assert_eq!((report.chunks, report.problems.len()), (2, 1));
    // Simulated time, in which the quarantine is saved.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let fixture = fixture.restart(INDEX).await;
    assert_eq!(
        fixture.store.fragments_of(good.id.chunk).await.unwrap(),
        [good.id]
    );
}

#[tokio::test(start_paused = true)]
async fn a_fragment_whose_footer_was_unreadable_at_open_is_repaired_locally() {
    let fixture = Fixture::new(1).await;
    let fragment = SampleFragment::new(&sample(1, CODED_BYTES), CODE, 1);
    fragment.put(&fixture.store, Off).await.unwrap();
    let (path, len) = fixture.handles.disk.files().remove(0);
    assert!(fixture.handles.disk.flip_bit(&path, len - 1, 0));
    let fixture = fixture.restart("/node/empty").await;
    assert_eq!(fixture.store.have(fragment.id).await.unwrap(), None);
    assert!(!fixture.store.repair_locally(fragment.id).await.unwrap());
    assert!(fixture.handles.disk.flip_bit(&path, len - 1, 0));
    assert!(fixture.store.repair_locally(fragment.id).await.unwrap());
    assert_eq!(
        fixture.store.have(fragment.id).await.unwrap(),
        Some(fragment.chunk_len)
    );
}
