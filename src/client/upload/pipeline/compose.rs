//! Builds a file from the extents of other files. Chunks are named with the proofs that reading
//! their files has given, so they are not transferred, wherever those files are. Only content that
//! is stored in the metadata passes through the client.

use crate::error::is_transient;
use crate::upload::pipeline::content::{ChunkRefs, ContentSummary, StoredContent};
use crate::upload::pipeline::reservation::{ReserveOp, Upload};
use crate::upload::pipeline::uploader::Uploader;
use crate::version::OpenVersion;
use bytes::{Bytes, BytesMut};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::{EMBEDDED_BYTES_MAX, FILE_BYTES_MAX};
use dfs_core::types::{ChunkHash, DfsPath, Extent, Pages};
use dfs_proto::{Data, LocatedExtent, Proof};
use futures::TryStreamExt;
use std::sync::Arc;

/// Extents in one request. The leader confirms all their chunks before it responds.
pub(crate) const PENDING_EXTENTS_MAX: usize = 4_096;

/// Collects extents. Those that fit in one request go into the write itself; only a larger file
/// takes an upload.
pub(crate) struct Composer<'a> {
    uploader: &'a Uploader,
    path: &'a DfsPath,
    reserve: ReserveOp<'a>,
    upload: Option<Arc<Upload>>,
    pending: Pending,
    summary: ContentSummary,
}

/// The extents for the next request.
#[derive(Default)]
struct Pending {
    extents: Vec<Extent>,
    proofs: Vec<Proof>,
    /// Inline bytes that follow `extents`. Those of consecutive small files become one extent, which
    /// the leader stores as a chunk.
    packed: BytesMut,
    /// All inline bytes, including `packed`.
    inline_bytes: u64,
}

impl<'a> Composer<'a> {
    /// `reserve` starts the upload to `path`, if one is needed.
    pub(crate) fn new(uploader: &'a Uploader, path: &'a DfsPath, reserve: ReserveOp<'a>) -> Self {
        Composer {
            uploader,
            path,
            reserve,
            upload: None,
            pending: Pending::default(),
            summary: ContentSummary::default(),
        }
    }

    /// Adds the content of a regular file, and closes it. After an error, call
    /// [`abandon`](Self::abandon).
    pub(crate) async fn add(&mut self, source: &OpenVersion) -> Result<()> {
        self.add_open(source).await?;
        if matches!(source.file.content.pages(), Some(Pages::Index { .. })) {
            source.close().await;
        }
        Ok(())
    }

    /// Like [`add`](Self::add), for a version that others may still read.
    pub(crate) async fn add_open(&mut self, source: &OpenVersion) -> Result<()> {
        source.ensure_regular()?;
        if source.file.size > FILE_BYTES_MAX - self.summary.size {
            return Err(Reason::FileTooLarge.into());
        }
        // No chunk is read, so only a version with further pages needs a pin.
        source.expect_to_read(0);
        let mut extents = source.extents(0..source.file.size);
        while let Some(placed) = extents.try_next().await? {
            let proof = match placed.extent {
                LocatedExtent::Chunk { proof, .. } => Some(proof),
                LocatedExtent::Hole(_) | LocatedExtent::Inline(_) => None,
            };
            self.push(placed.extent.extent(), proof).await?;
        }
        Ok(())
    }

    /// Adds one extent; a chunk with its proof. Fails like [`add`](Self::add).
    async fn push(&mut self, extent: Extent, proof: Option<Proof>) -> Result<()> {
        if !self.pending.can_take(&extent) {
            Box::pin(self.stage()).await?;
        }
        self.summary.size += extent.bytes();
        match extent {
            Extent::Hole(_) => {}
            Extent::Chunk(_) => self.summary.reused_bytes += extent.bytes(),
            Extent::Inline(_) => self.summary.sent_bytes += extent.bytes(),
        }
        self.pending.push(extent, proof);
        Ok(())
    }

    async fn stage(&mut self) -> Result<()> {
        let upload = match &self.upload {
            Some(upload) => upload,
            None => {
                let reserved = self.uploader.reserve(self.path, self.reserve).await?;
                self.upload.insert(reserved)
            }
        };
        let (extents, proofs) = std::mem::take(&mut self.pending).finish();
        upload.stage_extents(extents, proofs).await
    }

    /// Returns all that was added, which has this hash.
    pub(crate) fn finish(self, hash: Option<ChunkHash>) -> StoredContent {
        let (extents, proofs) = self.pending.finish();
        let staged = self.upload.as_deref().map(Upload::staged);
        StoredContent {
            data: Data { staged, extents },
            summary: ContentSummary {
                hash,
                ..self.summary
            },
            chunks: ChunkRefs {
                proofs,
                upload: self.upload,
                held: None,
            },
        }
    }

    /// Gives up after `error`, and returns it.
    pub(crate) async fn abandon(self, error: Error) -> Error {
        // While the cluster is unavailable, an abort would only wait for the timeout.
        if let Some(upload) = self.upload.filter(|_| !is_transient(&error)) {
            upload.abort().await;
        }
        error
    }
}

impl Pending {
    fn can_take(&self, extent: &Extent) -> bool {
        let inline_bytes = match extent {
            Extent::Inline(bytes) => bytes.len() as u64,
            Extent::Hole(_) | Extent::Chunk(_) => 0,
        };
        self.extents.len() < PENDING_EXTENTS_MAX
            && self.inline_bytes + inline_bytes <= EMBEDDED_BYTES_MAX
    }

    fn push(&mut self, extent: Extent, proof: Option<Proof>) {
        if let Extent::Inline(bytes) = &extent {
            self.inline_bytes += bytes.len() as u64;
            self.packed.extend_from_slice(bytes);
            return;
        }
        self.end_packed();
        self.extents.push(extent);
        self.proofs.extend(proof);
    }

    fn end_packed(&mut self) {
        if !self.packed.is_empty() {
            let bytes: Bytes = self.packed.split().freeze();
            self.extents.push(Extent::Inline(bytes));
        }
    }

    fn finish(mut self) -> (Vec<Extent>, Vec<Proof>) {
        self.end_packed();
        (self.extents, self.proofs)
    }
}
