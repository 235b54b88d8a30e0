//! Tests of the chunk store on a simulated disk. The fixture can be reopened, killed and powered
//! off, and uses sizes so small that every byte can be corrupted in turn.

mod compaction;
mod compression;
mod corruption;
mod crash;
mod faults;
mod fragments;
mod golden;
mod model;
mod outboards;
mod packed_fragments;
mod reads;
mod real;
mod samples;
mod write_intents;

use crate::chunks::disks::{ChunkCheckReport, ChunkDisks};
use crate::chunks::index::rows::{ChunkTotals, Location, PackRow};
use crate::chunks::options::ChunkOptions;
use crate::chunks::store::ChunkStore;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, Compression, FragmentId};
use dfs_env::sim::{self, SimDisk, SimHandles};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

pub(super) const DIR: &str = "/node";
pub(super) const INDEX: &str = "/node/index";

/// Returns limits so small that a few chunks fill a pack. Chunks of 2,048 bytes or more get their
/// own files.
pub(super) fn small_options() -> ChunkOptions {
    ChunkOptions {
        pack_chunk_bytes_max: 2_048,
        pack_outboard_above_bytes: 2_048,
        chunk_bytes_max: 2 << 20,
        pack_bytes_max: 6 << 10,
        pack_records_max: 12,
        group_bytes: 1_024,
        slice_bytes: 4_096,
        queued_bytes_max: 16 << 10,
        index_changes_max: 16,
        compact_in_background: false,
        ..ChunkOptions::default()
    }
}

/// Like [`small_options`], but a start reads as few packs as it can.
fn quick_start_options() -> ChunkOptions {
    ChunkOptions {
        recent_packs: 1,
        ..small_options()
    }
}

/// Like [`small_options`], but the larger records of a pack have an outboard.
fn outboard_options() -> ChunkOptions {
    ChunkOptions {
        pack_outboard_above_bytes: 1_024,
        slice_bytes: 1_024,
        ..small_options()
    }
}

/// Returns limits at which a pack takes three fragments of `CODED_BYTES`, and memory two. The disk
/// seeks.
fn fragment_options() -> ChunkOptions {
    ChunkOptions {
        pack_chunk_bytes_max: 1 << 20,
        pack_bytes_max: 2 << 20,
        queued_bytes_max: 1 << 20,
        buffer_bytes_max: 5 << 18,
        slice_bytes: 64 << 10,
        run_bytes: 256 << 10,
        disk_seeks: Some(true),
        ..small_options()
    }
}

impl ChunkStore {
    /// Verifies all chunks.
    async fn check(self: &Arc<Self>) -> Result<ChunkCheckReport> {
        let disks = ChunkDisks::new(Path::new(DIR), self.clone());
        let report = disks.check_from(ChunkHash([0; 32]), u64::MAX).await?;
        assert_eq!(report.next, None);
        Ok(report)
    }

    /// Returns the corruption and the crash leftovers found at open.
    fn problems_at_open(&self) -> Vec<String> {
        [self.corruption_at_open(), &self.recovered.leftovers[..]].concat()
    }
}

pub(super) struct Fixture {
    pub handles: SimHandles,
    pub store: Arc<ChunkStore>,
    /// The errors passed to `on_fatal`.
    pub fatal: Arc<Mutex<Vec<String>>>,
}

impl Fixture {
    pub async fn new(seed: u64) -> Fixture {
        Self::open(SimDisk::new(seed), INDEX, small_options())
            .await
            .unwrap()
    }

    /// Opens the store on a disk, with the index engine at `index`.
    pub async fn open(disk: SimDisk, index: &str, mut options: ChunkOptions) -> Result<Fixture> {
        let (env, handles) = sim::env_on(7, disk);
        let fatal = Arc::new(Mutex::new(Vec::new()));
        let recorded = fatal.clone();
        options.on_fatal =
            Arc::new(move |what, error| recorded.lock().push(format!("{what}: {error}")));
        let engine = handles.engine(Path::new(index));
        let store = ChunkStore::open_with(env, Path::new(DIR), engine, options).await?;
        Ok(Fixture {
            handles,
            store,
            fatal,
        })
    }

    /// Kills the process and reopens the store. `index` may name another engine.
    pub async fn restart(self, index: &str) -> Fixture {
        self.handles.spawn.stop();
        self.assert_healthy();
        Self::open(
            self.handles.disk.kill(),
            index,
            self.store.core.options.clone(),
        )
        .await
        .unwrap()
    }

    /// Asserts that no task panicked and no fatal error occurred.
    pub fn assert_healthy(&self) {
        assert_eq!(self.handles.spawn.panics(), Vec::<String>::new());
        assert_eq!(*self.fatal.lock(), Vec::<String>::new());
    }

    pub async fn put(&self, bytes: &Bytes) -> Result<FragmentId> {
        put(&self.store, bytes).await
    }
}

pub(super) async fn put(store: &Arc<ChunkStore>, bytes: &Bytes) -> Result<FragmentId> {
    let id = id_of(bytes);
    let mut writer = store
        .begin(id, bytes.len() as u64, Compression::Off)
        .await?;
    for part in bytes.chunks(1_500) {
        writer.write(Bytes::copy_from_slice(part)).await?;
    }
    writer.finish().await?;
    Ok(id)
}

/// Returns the id of a chunk with three replicas.
pub(super) fn id_of(bytes: &[u8]) -> FragmentId {
    ChunkHash::of(bytes).into()
}

/// Returns pseudo-random bytes that differ for each `salt`.
pub(super) fn sample(salt: u64, len: usize) -> Bytes {
    let mut out = vec![0; len];
    blake3::Hasher::new()
        .update(&salt.to_le_bytes())
        .finalize_xof()
        .fill(&mut out);
    Bytes::from(out)
}

/// Reads a complete chunk through the streaming reader.
pub(super) async fn get(store: &ChunkStore, id: FragmentId) -> Result<Bytes> {
    let mut reader = store.open_read(id).await?;
    let mut out = Vec::new();
    while let Some(piece) = reader.next(1_700).await? {
        assert!(!piece.is_empty() && piece.len() <= 1_700);
        out.extend_from_slice(&piece);
    }
    assert_eq!(out.len() as u64, reader.fragment_len());
    Ok(Bytes::from(out))
}

/// The full contents of the index.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Dump {
    pub chunks: BTreeMap<FragmentId, Location>,
    rows: BTreeMap<u64, PackRow>,
    totals: ChunkTotals,
}

pub(super) async fn dump(store: &ChunkStore) -> Dump {
    let index = &store.core.index;
    let all = index.list(ChunkHash([0; 32]), None, 1 << 20).await.unwrap();
    Dump {
        chunks: all.into_iter().collect(),
        rows: index.rows(),
        totals: index.totals(),
    }
}
