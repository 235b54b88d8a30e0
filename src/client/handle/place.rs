//! Where a handle's file is, and the upload to which its written bytes are spilled.

use crate::api::error::is_transient_or_offline;
use crate::client::Client;
use crate::download::cache::{ChunkCache, Purpose};
use crate::download::fetch::Fetcher;
use crate::download::piece::ChunkSource;
use crate::transfer::pacer::Pacer;
use crate::upload::pipeline::spool::{Spool, SpoolOptions};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::{CHUNK_BYTES_DEFAULT, GROUP_BYTES};
use dfs_core::types::{ChunkRange, DfsPath, Name};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// The name of an upload that cannot have its file's. Uploads are invisible, and may share a name.
const SPARE_NAME: &str = ".dfs-spill";

/// A spool of this size takes no more. It keeps all its chunks as long as one is in use, so a file
/// that is overwritten and never committed would otherwise take ever more space.
const SPOOL_BYTES_MAX: u64 = 16 * CHUNK_BYTES_DEFAULT;

/// What a handle shares with its buffers and versions.
pub(super) struct Place {
    pub(super) client: Client,
    pub(super) spools: SpoolOptions,
    pub(super) cache: ChunkCache,
    /// Why the cluster has last refused a buffer, until the writer is told.
    pub(super) refusal: Mutex<Option<Error>>,
    path: Mutex<DfsPath>,
    /// Where the latest change of the file ends.
    change_end: AtomicU64,
    /// It lasts as long as anything that is stored in it. Locked while another is reserved.
    spool: tokio::sync::Mutex<Weak<Spool>>,
}

/// Bytes that are stored as chunks, which an upload keeps referenced.
pub(super) struct Spilled {
    pub(super) spool: Arc<Spool>,
    /// All but the last have the same length.
    pub(super) chunks: Vec<ChunkRange>,
}

impl Place {
    pub(super) fn new(
        client: &Client,
        path: &DfsPath,
        spools: SpoolOptions,
        cache: ChunkCache,
    ) -> Arc<Place> {
        Arc::new(Place {
            client: client.clone(),
            spools,
            cache,
            refusal: Mutex::default(),
            path: Mutex::new(path.clone()),
            change_end: AtomicU64::new(0),
            spool: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the place of a copy at `path`.
    pub(super) fn at(&self, path: &DfsPath) -> Arc<Place> {
        Place::new(&self.client, path, self.spools.clone(), self.cache.clone())
    }

    pub(super) fn path(&self) -> DfsPath {
        self.path.lock().clone()
    }

    pub(super) fn set_path(&self, path: DfsPath) {
        *self.path.lock() = path;
    }

    pub(super) fn set_change_end(&self, end: u64) {
        self.change_end.store(end, Ordering::Relaxed);
    }

    /// Stores bytes in the cluster, uncommitted.
    pub(super) async fn spill(&self, bytes: Bytes) -> Result<Spilled> {
        let mut spool = self.spool(None).await?;
        let chunks = match spool.store(bytes.clone()).await {
            Err(error) if may_work_elsewhere(&error) => {
                spool = self.spool(Some(&spool)).await?;
                spool.store(bytes).await?
            }
            stored => stored?,
        };
        Ok(Spilled { spool, chunks })
    }

    /// Returns the spool. Reserves another if there is none, or it is full or has `failed`.
    async fn spool(&self, failed: Option<&Arc<Spool>>) -> Result<Arc<Spool>> {
        let mut current = self.spool.lock().await;
        let has_failed = |spool: &Arc<Spool>| failed.is_some_and(|it| Arc::ptr_eq(it, spool));
        let is_usable = |spool: &Arc<Spool>| !has_failed(spool) && spool.bytes() < SPOOL_BYTES_MAX;
        if let Some(spool) = current.upgrade().filter(is_usable) {
            return Ok(spool);
        }
        let spool = Arc::new(self.reserve().await?);
        *current = Arc::downgrade(&spool);
        Ok(spool)
    }

    /// Reserves an upload under the file's name, or else in the nearest ancestor that accepts one.
    /// The file may have been renamed, or removed together with its directory.
    async fn reserve(&self) -> Result<Spool> {
        let mut path = self.path();
        let error = match Spool::reserve(&path, &self.spools).await {
            Err(error) if may_work_elsewhere(&error) => error,
            reserved => {
                // A quota limits each spool, but a file that keeps growing uses one after another.
                let spool = reserved?;
                let size = self.change_end.load(Ordering::Relaxed);
                return match spool.upload.announce_size(size).await {
                    Err(error) if error.exceeds_quota() => Err(error),
                    _ => Ok(spool),
                };
            }
        };
        while let Some(dir) = path.parent() {
            if let Ok(spare) = dir.join(&Name::parse(SPARE_NAME)?) {
                match Spool::reserve(&spare, &self.spools).await {
                    Err(error) if may_work_elsewhere(&error) => {}
                    reserved => return reserved,
                }
            }
            path = dir;
        }
        Err(error)
    }

    /// Returns `len` spilled bytes from `at` on, in consecutive parts.
    pub(super) async fn read(&self, spilled: &Spilled, at: u64, len: u64) -> Result<Vec<Bytes>> {
        let mut parts = Vec::new();
        let mut position = at;
        while position < at + len {
            let (chunk, start) = spilled.chunk_at(position);
            let end = u64::from(chunk.len).min(start + at + len - position);
            let groups = chunk.around(start..end, GROUP_BYTES);
            let from = u64::from(groups.offset);
            let wanted = (start - from) as usize..(end - from) as usize;
            let fetch = |range| self.fetch(&spilled.spool, range);
            let read = self.cache.read(groups, wanted, Purpose::Read, fetch);
            parts.extend(read.await?);
            position += end - start;
        }
        Ok(parts)
    }

    async fn fetch(&self, spool: &Spool, range: ChunkRange) -> Result<Vec<Bytes>> {
        let proof = spool.proofs(&[range]).await?.remove(0);
        let owners = self.client.rpc.owners_of(range.chunk, false).await?;
        let source = ChunkSource {
            range,
            file_offset: 0,
            proof,
            owners: owners.to_vec(),
            span: 0..0,
        };
        let fetcher = Fetcher {
            client: &self.client,
            version: None,
            pacer: &Pacer::new(range.len.into(), None),
        };
        fetcher.read_groups(&source, Purpose::Read).await
    }
}

impl Spilled {
    /// Returns the chunk that has the byte `at`, and the position of that byte in it.
    pub(super) fn chunk_at(&self, at: u64) -> (ChunkRange, u64) {
        let chunk_bytes = u64::from(self.chunks[0].len);
        (self.chunks[(at / chunk_bytes) as usize], at % chunk_bytes)
    }
}

/// Returns whether an upload has failed because of its name or its directory.
fn may_work_elsewhere(error: &Error) -> bool {
    !is_transient_or_offline(error) && error.code != Code::NoSpace
}
