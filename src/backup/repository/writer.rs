//! Collects new blobs into packs, and writes each full pack in the background.

use crate::format::pack::PackBuilder;
use crate::format::{BackupEntry, BackupExtent, BlobHash, BlobRef, LISTING_BYTES_MAX};
use crate::format::{encode_extents, frame};
use crate::repository::files::{Folder, Repository};
use crate::repository::index::BlobIndex;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::CHUNK_BYTES_MAX;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use std::collections::HashSet;
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// Packs that are written at once: one is transmitted while the other is encrypted or synced.
const CONCURRENT_PACKS: u32 = 2;

/// What a blob holds. Each kind has its own packs, so that a walk reads few of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BlobKind {
    Data,
    /// A part of a directory's entries or of a file's extents.
    Listing,
}

/// Stores each blob once. It is cheap to clone, and its calls may overlap or be dropped. Once a pack
/// could not be written, every call fails.
#[derive(Clone)]
pub struct BlobWriter(Arc<WriterState>);

struct WriterState {
    repository: Repository,
    /// Gains each pack once that is durable.
    index: Arc<RwLock<BlobIndex>>,
    /// The blobs of the packs that are not durable yet.
    pending: Mutex<HashSet<BlobHash>>,
    /// The pack of each kind. Only tasks lock it, because a caller might stop polling.
    open_packs: tokio::sync::Mutex<[PackBuilder; 2]>,
    uploads: Arc<Semaphore>,
    failure: OnceLock<Error>,
}

impl BlobWriter {
    pub(super) fn new(repository: Repository, index: Arc<RwLock<BlobIndex>>) -> BlobWriter {
        BlobWriter(Arc::new(WriterState {
            repository,
            index,
            pending: Mutex::default(),
            open_packs: tokio::sync::Mutex::default(),
            uploads: Arc::new(Semaphore::new(CONCURRENT_PACKS as usize)),
            failure: OnceLock::new(),
        }))
    }

    /// Returns whether a blob is stored, or will be by the next [`flush`](Self::flush).
    pub fn contains(&self, hash: &BlobHash) -> bool {
        let is_pending = self.0.pending.lock().contains(hash);
        is_pending || self.0.index.read().contains(hash)
    }

    /// Returns the bytes that were written to the repository so far.
    pub fn written_bytes(&self) -> u64 {
        self.0.repository.written_bytes()
    }

    /// Hashes blobs, and compresses and stores the new ones. It waits while the storage is behind.
    /// Each call is one job of the blocking pool, so pass small blobs together.
    pub fn add(&self, kind: BlobKind, blobs: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<BlobRef>>> {
        Box::pin(async move {
            let writer = self.clone();
            let encode = move || writer.encode(kind, blobs);
            let encoded = self.0.repository.env.run_blocking(encode).await?;
            self.add_frames(kind, encoded.frames).await?;
            Ok(encoded.references)
        })
    }

    /// Sets the content of a file's entry, and stores a long list of extents in parts.
    pub async fn set_extents(
        &self,
        file: &mut BackupEntry,
        mut extents: Vec<BackupExtent>,
    ) -> Result<()> {
        let parts = encode_extents(&extents);
        file.parts.clear();
        if !parts.is_empty() {
            extents = Vec::new();
            file.parts = self.add(BlobKind::Listing, parts).await?;
        }
        file.extents = extents;
        Ok(())
    }

    /// Makes the blobs of all calls that have returned durable.
    pub fn flush(&self) -> BoxFuture<'static, Result<()>> {
        let writer = self.clone();
        self.0.repository.spawn(Box::pin(async move {
            let mut packs = writer.0.open_packs.lock().await;
            for pack in std::mem::take(&mut *packs) {
                if !pack.is_empty() {
                    writer.start_upload(pack).await;
                }
            }
            let _idle = writer.0.uploads.acquire_many(CONCURRENT_PACKS).await;
            writer.status()
        }))
    }

    /// Stores the unprotected frames of new blobs.
    pub(super) async fn add_frames(
        &self,
        kind: BlobKind,
        frames: Vec<(BlobHash, Vec<u8>)>,
    ) -> Result<()> {
        if !frames.is_empty() {
            self.0
                .repository
                .spawn(self.clone().append(kind, frames).boxed())
                .await;
        }
        self.status()
    }

    fn encode(&self, kind: BlobKind, blobs: Vec<Bytes>) -> Result<EncodedBlobs> {
        let bytes_max = match kind {
            BlobKind::Data => CHUNK_BYTES_MAX,
            BlobKind::Listing => LISTING_BYTES_MAX.into(),
        };
        let mut encoded = EncodedBlobs::default();
        for bytes in blobs {
            if bytes.len() as u64 > bytes_max {
                return Err(Error::failed(
                    "an extent or a directory is too large for a backup",
                ));
            }
            let blob = BlobRef::of(&bytes);
            encoded.references.push(blob);
            if !self.contains(&blob.hash) {
                encoded.frames.push((blob.hash, frame::compressed(&bytes)));
            }
        }
        Ok(encoded)
    }

    async fn append(self, kind: BlobKind, frames: Vec<(BlobHash, Vec<u8>)>) {
        let mut packs = self.0.open_packs.lock().await;
        let pack = &mut packs[kind as usize];
        for (hash, frame) in frames {
            if self.contains(&hash) {
                continue;
            }
            if pack.is_too_full_for(frame.len()) {
                self.start_upload(std::mem::take(pack)).await;
            }
            pack.push(hash, frame);
            self.0.pending.lock().insert(hash);
            if pack.is_too_full_for(0) {
                self.start_upload(std::mem::take(pack)).await;
            }
        }
    }

    /// Waits until fewer packs are in flight than allowed, and writes this one in the background.
    async fn start_upload(&self, pack: PackBuilder) {
        let permit = self.0.uploads.clone().acquire_owned().await;
        let writer = self.clone();
        let upload = async move {
            if let Err(error) = writer.upload(pack).await {
                writer.0.failure.get_or_init(|| error);
            }
            drop(permit);
        };
        self.0
            .repository
            .env
            .spawn
            .spawn("pack upload", upload.boxed());
    }

    async fn upload(&self, pack: PackBuilder) -> Result<()> {
        self.status()?;
        let repository = &self.0.repository;
        let mut file = repository.new_file(Folder::Packs);
        let cipher = repository.cipher(file);
        let (pieces, table) = repository
            .env
            .run_blocking(move || pack.finish(&cipher))
            .await;
        repository.put(&file.name(), pieces).await?;
        file.bytes = table.pack_bytes();
        self.0.index.write().add(file, table.clone(), false);
        let mut pending = self.0.pending.lock();
        for row in 0..table.blobs() {
            pending.remove(&table.hash(row));
        }
        Ok(())
    }

    fn status(&self) -> Result<()> {
        self.0.failure.get().cloned().map_or(Ok(()), Err)
    }
}

/// The references to some blobs, and the frames of the new ones among them.
#[derive(Default)]
struct EncodedBlobs {
    references: Vec<BlobRef>,
    frames: Vec<(BlobHash, Vec<u8>)>,
}
