//! The upload pipeline: takes the parts of a source, and reads, hashes, stores and stages them in
//! parallel. Every chunk that the client writes passes through `Pipeline::store_part`.

use crate::api::error::is_transient;
use crate::transfer::md5::Md5Hasher;
use crate::transfer::memory::ShareMember;
use crate::transfer::progress::{NoProgress, Progress};
use crate::transfer::tree_hash::{FileHasher, PartHasher};
use crate::upload::pipeline::chunk::HeldChunk;
use crate::upload::pipeline::content::{ChunkRefs, ContentSummary, StoredContent};
use crate::upload::pipeline::reservation::Upload;
use crate::upload::source::UploadSource;
use crate::upload::source::part::{Part, PartBytes};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::{FRAGMENT_BYTES_PREFERRED, MIB};
use dfs_core::types::{ChunkId, ChunkRange, Extent};
use dfs_proto::Data;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A smaller chunk that is all of a new file is sent without a lookup, which would cost as much as
/// sending it.
pub(crate) const LOOKUP_BYTES_MIN: u64 = MIB;
/// Chunks of one body that are being received or sent.
const BODY_CHUNKS_MAX: usize = 4;

/// What becomes of the last chunk of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastChunk {
    /// The commit follows at once and names the chunk. So a file of one chunk stages nothing.
    InCommit,
    /// It is staged like the others, because the commit may come much later.
    Staged,
}

/// How one source is stored. The default is for a new file that is committed at once.
#[derive(Clone, Copy)]
pub(crate) struct StoreOptions<'a> {
    /// Computes the hash of the entire content, unless it has holes.
    pub(crate) hashes_content: bool,
    /// Gets the bytes of a body.
    pub(crate) md5: Option<&'a Md5Hasher>,
    pub(crate) last_chunk: LastChunk,
    /// The target probably does not exist.
    pub(crate) is_new_file: bool,
    /// A chunk that the caller has looked up, and not found.
    pub(crate) unknown_chunk: Option<ChunkId>,
    /// Chunks that the user has stored before are not sent.
    pub(crate) deduplicates: bool,
    pub(crate) progress: &'a dyn Progress,
}

/// The state that the parts of one source share.
pub(super) struct Pipeline<'a> {
    upload: &'a Arc<Upload>,
    options: StoreOptions<'a>,
    /// The content's hash is computed from its parts.
    hashes_parts: bool,
    /// One permit for each part that is being read or sent. As many more may wait to be staged.
    slots: Semaphore,
    /// Only for a body, whose chunks shrink with the number of other bodies.
    member: Option<ShareMember>,
    /// The length that the first chunk of a body would have on an idle gateway; 0 for other sources.
    uncut_bytes: u32,
}

/// A part whose chunk is stored.
pub(super) struct StoredPart {
    /// Its position in the source.
    pub(super) span: Range<u64>,
    pub(super) chunk: ChunkRange,
    hasher: PartHasher,
    sent_bytes: u64,
    reused_bytes: u64,
    /// `None`: the chunk is staged, and its memory is free again.
    held: Option<Box<HeldChunk>>,
}

impl Upload {
    /// Stores all of `source` as the content of this upload. Aborts the upload after a failure from
    /// which another run cannot resume.
    pub(crate) fn store<'a>(
        self: &'a Arc<Self>,
        source: &'a mut UploadSource<'_>,
        options: StoreOptions<'a>,
    ) -> BoxFuture<'a, Result<StoredContent>> {
        Box::pin(async move {
            let pipeline = Pipeline::new(self, source, options);
            let stored = self.run(pipeline.store_content(source)).await;
            // `run` keeps the reservation after a transient failure, which a body may report too.
            if source.has_failed() && stored.as_ref().is_err_and(is_transient) {
                self.abort().await;
            }
            stored
        })
    }

    /// Stores `bytes` as one chunk, and stages it at `offset`. Returns the number of bytes sent.
    pub(super) async fn store_at(
        self: &Arc<Self>,
        offset: u64,
        bytes: Bytes,
        options: StoreOptions<'_>,
    ) -> Result<u64> {
        let pipeline = Pipeline {
            upload: self,
            options,
            hashes_parts: false,
            slots: Semaphore::new(1),
            member: None,
            uncut_bytes: 0,
        };
        let part = Part {
            span: 0..bytes.len() as u64,
            is_last: false,
            bytes: PartBytes::InMemory(bytes),
            memory: None,
        };
        let slot = pipeline.slots.try_acquire().expect("the only slot is free");
        Ok(pipeline.store_part(part, offset, slot).await?.sent_bytes)
    }
}

impl<'a> Pipeline<'a> {
    pub(super) fn new(
        upload: &'a Arc<Upload>,
        source: &UploadSource<'_>,
        options: StoreOptions<'a>,
    ) -> Pipeline<'a> {
        let concurrency = if source.is_body() {
            BODY_CHUNKS_MAX
        } else {
            upload.uploader.pacer.chunk_concurrency(upload.chunk_bytes)
        };
        let mut member = None;
        let mut uncut_bytes = 0;
        if source.is_body() {
            let mut chunk_bytes_min = upload.redundancy.needed() as u64 * FRAGMENT_BYTES_PREFERRED;
            if upload.redundancy.is_erasure_coded() {
                chunk_bytes_min = chunk_bytes_min.max(upload.coded_bytes_min.into());
            }
            let joined = upload.uploader.memory.join().at_least(chunk_bytes_min);
            member = Some(joined.coded_with(upload.redundancy));
            uncut_bytes = upload
                .chunk_bytes
                .min(source.declared_size().unwrap_or(u64::MAX)) as u32;
        }
        let lacks_hash = options.hashes_content && source.running_hash().is_none();
        Pipeline {
            upload,
            options,
            hashes_parts: lacks_hash && !source.has_holes(),
            slots: Semaphore::new(concurrency),
            member,
            uncut_bytes,
        }
    }

    async fn store_content(&self, source: &mut UploadSource<'_>) -> Result<StoredContent> {
        self.upload
            .announce_size(source.size().unwrap_or(0))
            .await?;
        let progress = self.options.progress;
        let mut hasher = self.hashes_parts.then(FileHasher::default);
        let mut summary = ContentSummary::default();
        // The extents that follow the staged ones.
        let mut extents = Vec::new();
        let mut held = None;
        let mut parts = self.store_parts(source, 0);
        while let Some(part) = parts.try_next().await? {
            let hole_bytes = part.span.start - summary.size;
            progress.advance(hole_bytes);
            summary.size = part.span.end;
            if let Some(hasher) = &mut hasher {
                hasher.add(&part.hasher);
            }
            if part.held.is_some() {
                extents = vec![Extent::Hole(hole_bytes), Extent::Chunk(part.chunk)];
                held = part.held;
            } else {
                summary.sent_bytes += part.sent_bytes;
                summary.reused_bytes += part.reused_bytes;
            }
        }
        drop(parts);
        let hole_bytes = source.size().map_or(0, |size| size - summary.size);
        progress.advance(hole_bytes);
        extents.push(Extent::Hole(hole_bytes));
        extents.retain(|extent| extent.bytes() > 0);
        summary.size += hole_bytes;
        summary.hash = hasher.map(FileHasher::finish).or(source.running_hash());
        let env = self.upload.uploader.client.env();
        source.check_unchanged(env).await?;
        let staged = Some(self.upload.staged());
        Ok(StoredContent {
            data: Data { staged, extents },
            summary,
            chunks: ChunkRefs {
                proofs: Vec::new(),
                upload: Some(self.upload.clone()),
                held,
            },
        })
    }

    /// Stores `source` at the offset `base` of the upload. Yields the stored parts in order.
    pub(super) fn store_parts<'s>(
        &'s self,
        source: &'s mut UploadSource<'_>,
        base: u64,
    ) -> BoxStream<'s, Result<StoredPart>> {
        let memory = &self.upload.uploader.memory;
        let member = self.member.as_ref();
        let stores = stream::try_unfold((source, 0), move |(source, offset)| async move {
            let slot = self.slots.acquire().await;
            let slot = slot.expect("the semaphore is never closed");
            let next = source.next_part(offset, self.upload.chunk_bytes, memory, member);
            let Some(part) = next.await? else {
                return Ok::<_, Error>(None);
            };
            let end = part.span.end;
            Ok(Some((self.store_part(part, base, slot), (source, end))))
        });
        stores
            .try_buffered(2 * self.slots.available_permits())
            .boxed()
    }

    /// Reads, hashes, stores and stages one part.
    fn store_part<'s>(
        &'s self,
        part: Part,
        base: u64,
        slot: SemaphorePermit<'s>,
    ) -> BoxFuture<'s, Result<StoredPart>> {
        let Part {
            span,
            is_last,
            bytes,
            memory,
        } = part;
        let hasher = if self.hashes_parts {
            PartHasher::in_file(span.clone(), is_last)
        } else {
            PartHasher::default()
        };
        let md5_update = match (self.options.md5, &bytes) {
            (Some(md5), PartBytes::InMemory(bytes)) => Some(md5.update(bytes.clone())),
            _ => None,
        };
        let store = async move {
            let upload = self.upload;
            let options = &self.options;
            let client = &upload.uploader.client;
            let (bytes, hasher) = bytes
                .load(hasher, &upload.uploader.memory, client.env())
                .await?;
            let len = u32::try_from(bytes.len()).expect("a chunk has at most CHUNK_BYTES_MAX");
            let range = if is_last && span.start.is_multiple_of(upload.chunk_bytes) {
                upload.chunk_of(hasher.hash(), len)
            } else {
                upload.shortened_chunk_of(hasher.hash(), len, len.max(self.uncut_bytes))
            };
            let is_small_file = is_last && span.start == 0 && span.end < LOOKUP_BYTES_MIN;
            let is_new = (is_small_file && options.is_new_file)
                || options.unknown_chunk == Some(range.chunk)
                || !options.deduplicates;
            let sending = match self.member {
                Some(_) => Some(client.memory().admit_send().await),
                None => None,
            };
            let stored = upload.store_chunk(range, bytes, memory, is_new, options.progress);
            let mut chunk = stored.await?;
            drop(sending);
            drop(slot);
            let is_held = is_last && options.last_chunk == LastChunk::InCommit;
            if !is_held {
                upload.stage_chunk(base + span.start, &mut chunk).await?;
            }
            if let Some(update) = md5_update {
                update.await;
            }
            Ok(StoredPart {
                span,
                chunk: chunk.range,
                hasher,
                sent_bytes: chunk.sent_bytes(),
                reused_bytes: chunk.reused_bytes(),
                held: is_held.then(|| Box::new(chunk)),
            })
        };
        store.boxed()
    }
}

impl Default for StoreOptions<'_> {
    fn default() -> Self {
        StoreOptions {
            hashes_content: true,
            md5: None,
            last_chunk: LastChunk::InCommit,
            is_new_file: true,
            unknown_chunk: None,
            deduplicates: true,
            progress: &NoProgress,
        }
    }
}
