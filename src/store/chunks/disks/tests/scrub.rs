//! Tests of the scrub of one disk.

use super::{Host, content, id, put, put_all, store_of};
use crate::chunks::disks::set::ChunkDisks;
use crate::chunks::index::rows::Location;
use crate::chunks::layout::{HEADER_BYTES, RecordHeader};
use crate::scrub_checkpoint::ScrubPosition;
use bytes::Bytes;
use dfs_core::types::FragmentId;
use dfs_env::sim::OpKind;
use dfs_env::{Disk, OpenMode};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

/// Half of them fill three packs, and the others have files.
const CHUNKS: u64 = 120;

#[derive(Debug, Default, PartialEq, Eq)]
struct Found {
    chunks: u64,
    bad: BTreeSet<FragmentId>,
}

impl Found {
    /// Takes up to `steps` steps. Returns the position, unless the run is complete.
    async fn scrub(
        &mut self,
        set: &ChunkDisks,
        from: Option<ScrubPosition>,
        steps: usize,
    ) -> Option<ScrubPosition> {
        let mut scrub = set.scrub_disks()[0].scrub(from).unwrap();
        for _ in 0..steps {
            let step = scrub.step().await.unwrap()?;
            self.chunks += step.chunks;
            self.bad.extend(step.bad.into_iter().map(|(id, _)| id));
        }
        Some(scrub.position().clone())
    }
}

async fn scrub(set: &ChunkDisks) -> Found {
    let mut found = Found::default();
    assert_eq!(found.scrub(set, None, usize::MAX).await, None);
    found
}

async fn filled() -> (Host, Arc<ChunkDisks>) {
    let mut host = Host::new();
    let set = host.start(&["/a"]).await;
    put_all(&set, CHUNKS).await;
    (host, set)
}

/// Returns the path of the pack with this chunk, and its records in order.
async fn pack_with(set: &ChunkDisks, number: u64) -> (PathBuf, Vec<RecordHeader>) {
    let store = store_of(set, "/a");
    let index = &store.core.index;
    let location = index.get(id(number)).await.unwrap().unwrap();
    let pack = location.pack().unwrap();
    let mut records = Vec::new();
    for id in (0..CHUNKS).map(id) {
        if let Some(Location::Pack { address, encoding }) = index.get(id).await.unwrap()
            && address.pack == pack
        {
            records.push(RecordHeader::at(address, id, encoding));
        }
    }
    (store.core.packs.path(pack), records)
}

#[tokio::test(start_paused = true)]
async fn packs_are_read_in_runs() {
    let mut host = Host::new();
    let set = host.start(&["/a"]).await;
    for number in (0..CHUNKS).step_by(2) {
        put(&set, number).await.unwrap();
    }
    let packs = store_of(&set, "/a").core.index.rows().len() as u64;
    let before = host.disks["/a"].count(OpKind::Read);
    let found = scrub(&set).await;
    assert_eq!((found.chunks, found.bad.len()), (CHUNKS / 2, 0));
    assert_eq!(host.disks["/a"].count(OpKind::Read) - before, packs);
}

#[tokio::test(start_paused = true)]
async fn damage_to_a_pack_costs_exactly_the_records_that_it_touches() {
    for damage in ["data", "header", "sector", "other", "cut", "removed"] {
        let (host, set) = filled().await;
        let disk = &host.disks["/a"];
        let (path, records) = pack_with(&set, 0).await;
        let at = records[3].offset;
        let mut lost = &records[3..4];
        match damage {
            "data" => assert!(disk.flip_bit(&path, at + HEADER_BYTES, 0)),
            "header" => assert!(disk.flip_bit(&path, at + 9, 0)),
            "sector" => disk.add_bad_range(&path, at..at + 1),
            "other" => {
                let mut other = records[3];
                other.id = id(CHUNKS);
                let record = [&other.encode()[..], &content(CHUNKS)[..]].concat();
                let file = disk.open(&path, OpenMode::Write).await.unwrap();
                let parts = vec![Bytes::from(record)];
                file.write_sync(at, parts).await.unwrap();
            }
            "cut" => {
                assert!(disk.truncate(&path, at + 1));
                lost = &records[3..];
            }
            _ => {
                disk.remove(&path).await.unwrap();
                lost = &records[..];
            }
        }
        let expected = Found {
            chunks: CHUNKS,
            bad: lost.iter().map(|record| record.id).collect(),
        };
        assert_eq!(scrub(&set).await, expected, "{damage}");
        assert_eq!(set.quarantined_count(), lost.len() as u64, "{damage}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_finds_everything_across_restarts_and_compaction() {
    for steps in 1..8 {
        let (mut host, set) = filled().await;
        let (path, records) = pack_with(&set, 60).await;
        assert!(host.disks["/a"].flip_bit(&path, records[1].offset + 9, 0));
        store_of(&set, "/a").flush_index().await.unwrap();
        let mut found = Found::default();
        let position = found.scrub(&set, None, steps).await;
        assert!(position.is_some());
        // The first pack is compacted, and the corrupt header keeps the second.
        let (_, first) = pack_with(&set, 0).await;
        for record in first[4..].iter().chain(&records[4..]) {
            set.remove(record.id).await.unwrap();
        }
        store_of(&set, "/a").compact().await.unwrap();
        store_of(&set, "/a").flush_index().await.unwrap();
        let set = host.start(&["/a"]).await;
        assert_eq!(found.scrub(&set, position, usize::MAX).await, None);
        assert_eq!(found.bad, [records[1].id].into(), "after {steps} steps");
    }
}

#[tokio::test(start_paused = true)]
async fn the_run_of_a_disk_that_fails_never_completes() {
    let (_host, set) = filled().await;
    let mut scrub = set.scrub_disks()[0].scrub(None).unwrap();
    scrub.step().await.unwrap();
    set.disks()[0].health.fail("it is broken".into());
    for _ in 0..2 * CHUNKS {
        scrub.step().await.unwrap_err();
    }
}
