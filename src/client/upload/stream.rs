//! Uploads the chunks of one source in parallel, within the window, and hashes the entire content.

use crate::transfer::tree_hash::{FileHasher, PartHash, PartHasher, is_subtree_size};
use crate::upload::chunk::HeldChunk;
use crate::upload::commit::ContentSummary;
use crate::upload::reservation::Upload;
use crate::upload::source::{Part, Source};
use crate::upload::stage::Stager;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::Extent;
use dfs_proto::Data;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::ops::Range;
use tokio::sync::{Semaphore, SemaphorePermit};

/// What becomes of the last chunk of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastChunk {
    /// The commit follows at once and names the chunk. So a file of one chunk stages nothing.
    InCommit,
    /// It is staged like the others, because the commit may be long in coming.
    Staged,
}

/// A source whose chunks are stored.
pub(super) struct Streamed<'a> {
    pub(super) data: Data,
    pub(super) summary: ContentSummary,
    /// The chunk that `data` names, with its share of the window.
    pub(super) last: Option<(HeldChunk, SemaphorePermit<'a>)>,
}

/// The state that the chunks of one source share.
struct Transfer<'u, 'a> {
    upload: &'u Upload<'a>,
    last_chunk: LastChunk,
    /// The content gets a hash. One with holes does not, because that would take reading them.
    is_hashed: bool,
    /// Limits the chunks that are being read and sent. Others wait to be staged meanwhile.
    sending: Semaphore,
    stager: Stager,
}

/// A part that may be read and sent.
struct Admitted<'t, 'a> {
    part: Part,
    memory: SemaphorePermit<'a>,
    sending: SemaphorePermit<'t>,
}

/// A part that is stored.
struct Stored<'a> {
    span: Range<u64>,
    hashes: PartHash,
    /// Empty unless the content must be hashed sequentially.
    bytes: Bytes,
    sent_bytes: u64,
    reused_bytes: u64,
    /// `None`: the chunk is staged.
    held: Option<(HeldChunk, SemaphorePermit<'a>)>,
}

impl<'a> Upload<'a> {
    /// Stores all of `source`, and returns the data that a write needs to take it over.
    pub(super) async fn stream(
        &self,
        source: &mut Source<'_>,
        last_chunk: LastChunk,
    ) -> Result<Streamed<'a>> {
        let concurrency = self.writer.window.chunk_concurrency(self.chunk_bytes);
        let transfer = Transfer {
            upload: self,
            last_chunk,
            is_hashed: !source.has_holes(),
            sending: Semaphore::new(concurrency),
            stager: Stager::default(),
        };
        let size = source.size();
        let mut hasher = transfer
            .is_hashed
            .then(|| FileHasher::new(self.chunk_bytes));
        let (mut summary, mut last) = (ContentSummary::default(), None);
        let (mut staged_size, mut staged_bytes) = (0, 0);
        let mut parts = transfer.store_all(source, 2 * concurrency);
        while let Some(part) = parts.try_next().await? {
            self.writer.progress.advance(part.span.start - summary.size);
            if let Some(hasher) = &mut hasher {
                hasher.add(&part.hashes, &part.bytes);
            }
            summary.size = part.span.end;
            match part.held {
                Some(held) => last = Some((part.span, held)),
                None => {
                    staged_size = part.span.end;
                    staged_bytes += part.span.end - part.span.start;
                    summary.sent_bytes += part.sent_bytes;
                    summary.reused_bytes += part.reused_bytes;
                }
            }
        }
        let trailing_hole = size.map_or(0, |size| size - summary.size);
        self.writer.progress.advance(trailing_hole);
        summary.size += trailing_hole;
        summary.hash = hasher.map(FileHasher::finish);
        let chunk = last.iter().flat_map(|(span, (chunk, _))| {
            [
                Extent::Hole(span.start - staged_size),
                Extent::Chunk(chunk.range),
            ]
        });
        let extents = chunk.chain([Extent::Hole(trailing_hole)]);
        Ok(Streamed {
            data: Data {
                staged: Some(self.staged(staged_size, staged_size - staged_bytes)),
                extents: extents.filter(|extent| extent.bytes() > 0).collect(),
            },
            summary,
            last: last.map(|(_, held)| held),
        })
    }
}

impl<'a> Transfer<'_, 'a> {
    /// Yields the stored parts in order, with up to `ahead` in progress.
    fn store_all<'t>(
        &'t self,
        source: &'t mut Source<'_>,
        ahead: usize,
    ) -> BoxStream<'t, Result<Stored<'a>>> {
        let admitted = stream::try_unfold((source, 0), move |(source, offset)| async move {
            let Some(admitted) = self.admit(source, offset).await? else {
                return Ok(None);
            };
            let end = admitted.part.offset + admitted.part.len as u64;
            Ok(Some((admitted, (source, end))))
        });
        let stored = admitted.map_ok(move |admitted| self.store(admitted));
        stored.try_buffered(ahead).boxed()
    }

    /// Takes the next part at or after `offset`, once the window admits it.
    async fn admit(
        &self,
        source: &mut Source<'_>,
        offset: u64,
    ) -> Result<Option<Admitted<'_, 'a>>> {
        let Some(span) = source.span_at(offset, self.upload.chunk_bytes) else {
            return Ok(None);
        };
        let sending = self.sending.acquire().await;
        let sending = sending.expect("the semaphore is never closed");
        let memory = self
            .upload
            .writer
            .window
            .acquire(span.end - span.start)
            .await;
        Ok(source.take(span).await?.map(|part| Admitted {
            part,
            memory,
            sending,
        }))
    }

    /// Reads, stores and stages one part. Boxed, because the compiler cannot otherwise prove that
    /// the stream is `Send`.
    fn store<'t>(&'t self, admitted: Admitted<'t, 'a>) -> BoxFuture<'t, Result<Stored<'a>>> {
        let (upload, chunk_bytes) = (self.upload, self.upload.chunk_bytes);
        let Admitted {
            part,
            memory,
            sending,
        } = admitted;
        let (offset, len, is_last) = (part.offset, part.len as u64, part.is_last);
        let hasher = match self.is_hashed {
            true => PartHasher::for_part(offset, len, chunk_bytes),
            false => PartHasher::own(),
        };
        let store = async move {
            let (window, env) = (&upload.writer.window, &upload.writer.client.core.env);
            let (bytes, hashes) = part.load(hasher, &window.buffers, env).await?;
            let needs_bytes = self.is_hashed && !is_subtree_size(chunk_bytes);
            let kept = if needs_bytes {
                bytes.clone()
            } else {
                Bytes::new()
            };
            let mut chunk = upload
                .store(hashes.hash, bytes, is_last && offset == 0)
                .await?;
            drop(sending);
            let is_held = is_last && self.last_chunk == LastChunk::InCommit;
            if !is_held {
                let stage = |proofs: Vec<_>| self.stager.stage(upload, offset, proofs[0]);
                upload
                    .refer_to(std::slice::from_mut(&mut chunk), stage)
                    .await?;
            }
            Ok(Stored {
                span: offset..offset + len,
                hashes,
                bytes: kept,
                sent_bytes: chunk.sent_bytes(),
                reused_bytes: chunk.reused_bytes(),
                held: is_held.then_some((chunk, memory)),
            })
        };
        store.boxed()
    }
}
