//! An upload of a file handle. Most are never committed: they keep its spilled chunks referenced,
//! and so repaired and safe from GC, until a write names them. Their content is just those chunks in
//! the order of their arrival.

use crate::api::error::exactly;
use crate::rpc::call::Destination;
use crate::upload::pipeline::reservation::{SavedUpload, Upload};
use crate::upload::pipeline::store::{LastChunk, Pipeline, StoreOptions};
use crate::upload::pipeline::uploader::Uploader;
use crate::upload::source::UploadSource;
use bytes::Bytes;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::limits::HAVE_HASHES_MAX;
use dfs_core::types::{ChunkId, ChunkRange, DfsPath, Precondition};
use dfs_proto::call::client as call;
use dfs_proto::{Op, PosixOptions, Proof};
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// How long [`SpoolOptions::wait_until_closed`] waits. A reservation that is left behind expires.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(2);

/// What the spools of one handle have in common.
#[derive(Clone)]
pub(crate) struct SpoolOptions {
    pub(crate) uploader: Uploader,
    /// The owner of a file may reserve its name whatever the mode.
    posix: bool,
    /// Has a receiver for each upload that has not been aborted.
    open: watch::Sender<()>,
}

/// A reservation that a background task extends, and aborts once this is dropped.
pub(crate) struct Spool {
    pub(crate) upload: Arc<Upload>,
    /// Where the next chunk is staged. No offset is used twice, so that a request that arrives late
    /// cannot replace a chunk.
    end: AtomicU64,
    /// An offset at which each stored chunk is staged.
    offsets: Mutex<BTreeMap<ChunkId, u64>>,
    _stop: watch::Sender<()>,
}

/// A [`Spool`] on its way to another process.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedSpool {
    upload: SavedUpload,
    end: u64,
    offsets: BTreeMap<ChunkId, u64>,
}

impl SpoolOptions {
    pub(crate) fn new(uploader: Uploader, posix: bool) -> SpoolOptions {
        let open = watch::Sender::new(());
        SpoolOptions {
            uploader,
            posix,
            open,
        }
    }

    /// Waits briefly until all spools are dropped and their uploads aborted.
    pub(crate) async fn wait_until_closed(&self) {
        let _ = tokio::time::timeout(CLOSE_WAIT_MAX, self.open.closed()).await;
    }
}

impl Spool {
    /// Reserves an upload to `path`, without a precondition.
    pub(crate) async fn reserve(path: &DfsPath, options: &SpoolOptions) -> Result<Spool> {
        let reserve = |upload| {
            let op = Op::Reserve {
                path: path.clone(),
                upload,
                precondition: Precondition::Any,
                posix: None,
            };
            if options.posix {
                op.posix(PosixOptions::default())
            } else {
                op
            }
        };
        let upload = options.uploader.reserve(path, &reserve).await?;
        let (stop, stopped) = watch::channel(());
        let task = keep_reserved(upload.clone(), stopped, options.open.subscribe());
        options.uploader.client.env().spawn.spawn("spool", task);
        Ok(Spool {
            upload,
            end: AtomicU64::new(0),
            offsets: Mutex::default(),
            _stop: stop,
        })
    }

    pub(crate) fn save(&self) -> SavedSpool {
        SavedSpool {
            upload: self.upload.save(),
            end: self.bytes(),
            offsets: self.offsets.lock().clone(),
        }
    }

    /// Keeps the chunks of another process's spool referenced. Store nothing in it: that process may still
    /// be doing so.
    pub(crate) fn restore(saved: SavedSpool, options: &SpoolOptions) -> Spool {
        let upload = Arc::new(Upload::restore(saved.upload, &options.uploader));
        let (stop, stopped) = watch::channel(());
        let kept = keep_reserved(upload.clone(), stopped, options.open.subscribe());
        let extended = upload.clone();
        let task = Box::pin(async move {
            // The interval would start again with each process, and might never end.
            extended.extend().await;
            kept.await;
        });
        options.uploader.client.env().spawn.spawn("spool", task);
        Spool {
            upload,
            end: AtomicU64::new(saved.end),
            offsets: Mutex::new(saved.offsets),
            _stop: stop,
        }
    }

    /// Returns how many bytes it was given to store.
    pub(crate) fn bytes(&self) -> u64 {
        self.end.load(Ordering::Relaxed)
    }

    /// Stores and stages bytes. Returns their chunks, of which all but the last have the same length.
    pub(crate) async fn store(&self, bytes: Bytes) -> Result<Vec<ChunkRange>> {
        let base = self.end.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        let mut source = UploadSource::Memory(bytes);
        let options = StoreOptions {
            hashes_content: false,
            last_chunk: LastChunk::Staged,
            is_new_file: false,
            ..StoreOptions::default()
        };
        let pipeline = Pipeline::new(&self.upload, &source, options);
        let mut parts = pipeline.store_parts(&mut source, base);
        let mut chunks = Vec::new();
        while let Some(part) = parts.try_next().await? {
            let offset = base + part.span.start;
            self.offsets.lock().insert(part.chunk.chunk, offset);
            chunks.push(part.chunk);
        }
        Ok(chunks)
    }

    /// Returns a fresh proof for each of these ranges of stored chunks.
    ///
    /// # Errors
    /// `not_found` if the upload has expired, or has been purged with its directory.
    pub(crate) async fn proofs(&self, ranges: &[ChunkRange]) -> Result<Vec<Proof>> {
        let mut proofs = Vec::with_capacity(ranges.len());
        for chunks in self.locate(ranges).chunks(HAVE_HASHES_MAX) {
            proofs.extend(self.staged_proofs(chunks).await?);
        }
        Ok(proofs)
    }

    /// Returns the chunk of each range, with its offset in the upload.
    fn locate(&self, ranges: &[ChunkRange]) -> Vec<(u64, ChunkId)> {
        let offsets = self.offsets.lock();
        let locate = |range: &ChunkRange| {
            let offset = offsets.get(&range.chunk);
            (*offset.expect("`store` has returned it"), range.chunk)
        };
        ranges.iter().map(locate).collect()
    }

    /// Asks the upload's shard for the proofs of the chunks at these offsets. The deduplication lookup
    /// is no substitute: it is only a hint, and may miss a chunk that the shard has.
    async fn staged_proofs(&self, chunks: &[(u64, ChunkId)]) -> Result<Vec<Proof>> {
        let client = &self.upload.uploader.client;
        loop {
            let shard = self.upload.shard();
            let request = call::Staged {
                upload: self.upload.reference.clone(),
                chunks: chunks.to_vec(),
            };
            let response = client.rpc.call(Destination::Shard(shard), request).await;
            let proofs: Option<Vec<Proof>> = match response {
                Err(error) if error.code == Code::Redirect => None,
                response => exactly(chunks.len(), response?)?.into_iter().collect(),
            };
            if let Some(proofs) = proofs {
                return Ok(proofs);
            }
            // Compare the shards, because a concurrent request may have found the new one first.
            self.upload.relocate().await?;
            if self.upload.shard() == shard {
                return Err(Reason::NoSuchUpload.into());
            }
        }
    }
}

/// Extends the reservation until the spool is dropped, and then aborts it.
fn keep_reserved(
    upload: Arc<Upload>,
    mut stopped: watch::Receiver<()>,
    open: watch::Receiver<()>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let _ = upload.run(stopped.changed().map(Ok)).await;
        upload.abort().await;
        drop(open);
    })
}
