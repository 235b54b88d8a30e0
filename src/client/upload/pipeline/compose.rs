//! Builds a file from the extents of other files. Chunks are named with the proofs that reading
//! their files has given, so they are not transferred, wherever those files are. Only content that
//! is stored in the metadata passes through the client, and so do the chunks that survive fewer
//! failures than the target's policy demands.

use crate::api::error::is_transient;
use crate::transfer::pacer::Pacer;
use crate::upload::pipeline::content::{ChunkRefs, ContentSummary, StoredContent};
use crate::upload::pipeline::reservation::{ReserveOp, Upload};
use crate::upload::pipeline::reupload::read_span;
use crate::upload::pipeline::store::StoreOptions;
use crate::upload::pipeline::uploader::Uploader;
use crate::version::{OpenVersion, PlacedExtent};
use bytes::{Bytes, BytesMut};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::{EMBEDDED_BYTES_MAX, FILE_BYTES_MAX, WINDOW_BYTES_DEFAULT};
use dfs_core::types::{ChunkHash, DfsPath, Extent, Pages, Redundancy};
use dfs_proto::{Data, LocatedExtent, Proof};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::ops::Range;
use std::sync::Arc;

/// Extents in one request. The leader confirms all their chunks before it responds.
pub(crate) const PENDING_EXTENTS_MAX: usize = 4_096;

/// Returns the bytes that become one new chunk: this extent, and perhaps entire following ones, none
/// of which is a hole. `None`: the extent is kept.
pub(crate) type SelectSpan<'a> = &'a (dyn Fn(&PlacedExtent) -> Option<Range<u64>> + Sync);

/// Collects extents. Those that fit in one request go into the write itself; only a larger file
/// takes an upload.
pub(crate) struct Composer<'a> {
    uploader: &'a Uploader,
    path: &'a DfsPath,
    reserve: ReserveOp<'a>,
    /// The code of its new chunks, if that is not what new content gets at `path`.
    code: Option<Redundancy>,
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
            code: None,
            upload: None,
            pending: Pending::default(),
            summary: ContentSummary::default(),
        }
    }

    /// Gives the new chunks this code, as far as they are long enough. `None`: as the policy says.
    pub(crate) fn with_code(self, code: Option<Redundancy>) -> Self {
        Composer { code, ..self }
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
        let mut tolerance = 0;
        if source.file.chunks() > 0 {
            let uploader = self.uploader;
            tolerance = uploader
                .policies
                .tolerance_at(&uploader.client, self.path)
                .await?;
        }
        let weak_span = |placed: &PlacedExtent| {
            let is_weak = placed.stored().chunk()?.chunk.redundancy.tolerance() < tolerance;
            is_weak.then(|| placed.bytes.clone())
        };
        self.add_rewriting(source, &weak_span, StoreOptions::default())
            .await
    }

    /// Adds the content of a regular file, and stores the spans that `select` returns as new chunks.
    /// Fails like [`add`](Self::add).
    pub(crate) fn add_rewriting<'s>(
        &'s mut self,
        source: &'s OpenVersion,
        select: SelectSpan<'s>,
        options: StoreOptions<'s>,
    ) -> BoxFuture<'s, Result<()>> {
        Box::pin(async move {
            // Unless a chunk is read, only a version with further pages needs a pin.
            source.expect_to_read(0);
            let base = self.summary.size;
            let may_embed = source.file.size <= self.uploader.client.embedded_bytes_max()
                && self.code.is_none();
            let mut spans = Vec::new();
            while self.summary.size - base < source.file.size {
                let placed = source.extent_at(self.summary.size - base).await?;
                match select(&placed) {
                    None => {
                        let proof = match placed.extent {
                            LocatedExtent::Chunk { proof, .. } => Some(proof),
                            LocatedExtent::Hole(_) | LocatedExtent::Inline(_) => None,
                        };
                        self.push(placed.stored(), proof).await?;
                    }
                    // The leader stores embedded bytes as the policy says, so this needs no upload.
                    Some(span) if may_embed => {
                        let bytes = Box::pin(read_span(source, span, &self.uploader.pacer)).await?;
                        options.progress.advance(bytes.len() as u64);
                        self.push(Extent::Inline(bytes), None).await?;
                    }
                    // A hole takes its place for now. The proofs of the other extents could expire
                    // during the transfer, so those are staged first.
                    Some(span) => {
                        self.push(Extent::Hole(span.end - span.start), None).await?;
                        spans.push(span);
                    }
                }
            }
            if spans.is_empty() {
                return Ok(());
            }
            Box::pin(self.fill_holes(base, source, spans, options)).await
        })
    }

    /// Stores each of these spans of `source`, which starts at `base`, as one chunk.
    async fn fill_holes(
        &mut self,
        base: u64,
        source: &OpenVersion,
        spans: Vec<Range<u64>>,
        options: StoreOptions<'_>,
    ) -> Result<()> {
        let bytes: u64 = spans.iter().map(|span| span.end - span.start).sum();
        source.expect_to_read(bytes);
        let upload = &self.stage().await?;
        // The bandwidth limit applies where the bytes are sent.
        let pacer = &Pacer::new(WINDOW_BYTES_DEFAULT, None);
        let concurrency = self
            .uploader
            .pacer
            .chunk_concurrency(bytes / spans.len() as u64);
        let store = move |span: Range<u64>| {
            async move {
                let offset = base + span.start;
                let first = source.extent_at(span.start).await?;
                // An interrupted run may have stored it, and then it need not even be read.
                if options.deduplicates
                    && first.bytes == span
                    && let Extent::Chunk(range) = first.stored()
                    && let Some(proof) = upload.look_up_equal(range).await?
                {
                    upload
                        .stage_stored(&[(offset, Extent::Chunk(proof.right), proof)])
                        .await?;
                    options.progress.advance(range.len.into());
                    return Ok(0);
                }
                upload
                    .store_from(offset, source, span, pacer, options)
                    .await
            }
            .boxed()
        };
        let stores = stream::iter(spans)
            .map(store)
            .buffer_unordered(concurrency)
            .boxed();
        let sent: Vec<u64> = upload.run(stores.try_collect()).await?;
        let sent_bytes: u64 = sent.into_iter().sum();
        self.summary.sent_bytes += sent_bytes;
        self.summary.reused_bytes += bytes.saturating_sub(sent_bytes);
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

    /// Stages the pending extents, and returns the upload.
    async fn stage(&mut self) -> Result<Arc<Upload>> {
        let upload = match &self.upload {
            Some(upload) => upload,
            None => {
                let reserved = self
                    .uploader
                    .reserve_with(self.path, self.reserve, self.code);
                self.upload.insert(reserved.await?)
            }
        };
        let (extents, proofs) = std::mem::take(&mut self.pending).finish();
        upload.stage_extents(extents, proofs).await?;
        Ok(Arc::clone(upload))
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
