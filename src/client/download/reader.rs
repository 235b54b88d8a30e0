//! Reads a version through the cache, and ahead of sequential reads.

use crate::download::cache::{ChunkCache, Purpose};
use crate::download::fetch::Fetcher;
use crate::download::piece::{ChunkSource, Piece, Source};
use crate::download::read_ahead::ReadAhead;
use crate::handle::options::HandleOptions;
use crate::transfer::window::Window;
use crate::version::OpenVersion;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::{MIB, WINDOW_BYTES_DEFAULT};
use dfs_core::types::ChunkRange;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;

/// Extents of one read that are fetched concurrently.
const CONCURRENT_PIECES_MAX: usize = 16;
/// Bytes that one task reads ahead. Its first bytes are usable only once its last have arrived.
const READ_AHEAD_TASK_BYTES: u64 = 2 * MIB;

/// A resolved version.
pub(crate) struct Reader {
    pub(crate) version: OpenVersion,
    cache: ChunkCache,
    window: Window,
    ahead: Mutex<ReadAhead>,
}

impl Reader {
    /// # Errors
    /// `conflict` unless the version is a regular file; `corrupt` if it is inline and does not
    /// match its hash.
    pub(crate) async fn new(version: OpenVersion, options: &HandleOptions) -> Result<Arc<Reader>> {
        version.ensure_regular()?;
        version.inline_content().await?;
        let ahead_bytes = (options.read_ahead_bytes).min(options.cache.capacity_bytes() / 4);
        Ok(Arc::new(Reader {
            version,
            cache: options.cache.clone(),
            window: Window::new(WINDOW_BYTES_DEFAULT),
            ahead: Mutex::new(ReadAhead::new(ahead_bytes)),
        }))
    }

    /// Returns these bytes of the version, in consecutive parts.
    pub(crate) async fn read(&self, bytes: Range<u64>, purpose: Purpose) -> Result<Vec<Bytes>> {
        let pieces = self.version.pieces(bytes);
        let parts = pieces.map(|piece| self.read_piece(piece, purpose));
        let parts = parts.buffered(CONCURRENT_PIECES_MAX).boxed();
        parts.try_concat().await
    }

    /// Notes a read, and fetches what is likely to be read next, in the background.
    pub(crate) fn read_ahead_of(self: &Arc<Self>, read: &Range<u64>) {
        let ahead = self.ahead.lock().after(read);
        let end = ahead.end.min(self.version.file.size);
        for start in (ahead.start..end).step_by(READ_AHEAD_TASK_BYTES as usize) {
            let Some(permit) = self.cache.admit_read_ahead() else {
                return;
            };
            let (reader, bytes) = (self.clone(), start..end.min(start + READ_AHEAD_TASK_BYTES));
            let task = async move {
                // The read that needs these bytes meets the error itself.
                let _ = reader.read(bytes, Purpose::ReadAhead).await;
                drop(permit);
            };
            let env = &self.version.client.core.env;
            env.spawn.spawn("read-ahead", Box::pin(task));
        }
    }

    /// Boxed, because the compiler cannot otherwise prove that the stream is `Send`.
    fn read_piece(
        &self,
        piece: Result<Piece>,
        purpose: Purpose,
    ) -> BoxFuture<'_, Result<Vec<Bytes>>> {
        async move {
            let piece = piece?;
            let source = match piece.source {
                Source::Hole => return Ok(vec![vec![0; piece.len() as usize].into()]),
                Source::Inline(data) => return Ok(vec![data]),
                Source::Chunk(source) => source,
            };
            let fetch = |range| self.fetch(&source, range);
            let wanted = source.position_of(&piece.bytes);
            self.cache.read(source.range, wanted, purpose, fetch).await
        }
        .boxed()
    }

    /// Fetches some of the groups of `source`.
    async fn fetch(&self, source: &ChunkSource, range: ChunkRange) -> Result<Bytes> {
        let start = source.file_offset + u64::from(range.offset - source.range.offset);
        let source = (source.clone()).groups_of(&(start..start + u64::from(range.len)));
        let fetcher = Fetcher {
            client: &self.version.client,
            version: Some(&self.version),
            window: &self.window,
        };
        let _permit = self.window.acquire(range.len.into()).await;
        fetcher.read(&source, &mut |_| {}).await
    }
}
