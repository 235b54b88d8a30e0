//! Reads the pieces of an open version into memory, through a cache if there is one. `cat`, the
//! gateways and file handles all read this way, in the order that `stream` decides.

use crate::download::cache::{ChunkCache, Purpose};
use crate::download::fetch::Fetcher;
use crate::download::piece::{ChunkSource, Piece, PieceSource};
use crate::download::read_ahead::ReadAhead;
use crate::download::sink::GroupSink;
use crate::transfer::pacer::Pacer;
use crate::version::OpenVersion;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::WINDOW_BYTES_DEFAULT;
use dfs_core::types::ChunkRange;
use futures::FutureExt;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::watch;

/// The content of holes.
static ZEROS: [u8; 256 << 10] = [0; 256 << 10];

/// A version of a regular file, and the state that its reads share.
pub(crate) struct Reader {
    pub(crate) version: Arc<OpenVersion>,
    pub(super) pacer: Pacer,
    pub(super) cache: Option<ChunkCache>,
    /// Follows the positional reads, to fill the cache ahead of them.
    pub(super) read_ahead: Mutex<ReadAhead>,
    /// Counts the wanted bytes as they arrive, except those of holes and of the cache.
    pub(super) received_bytes: Option<watch::Sender<u64>>,
}

impl Reader {
    /// Returns a reader without a cache or a bandwidth limit.
    ///
    /// # Errors
    /// `conflict` unless the version is a regular file; `corrupt` if it is inline and does not
    /// match its hash.
    pub(crate) fn open(version: Arc<OpenVersion>) -> Result<Reader> {
        version.ensure_regular()?;
        version.inline_content()?;
        Ok(Reader {
            version,
            pacer: Pacer::new(WINDOW_BYTES_DEFAULT, None),
            cache: None,
            read_ahead: Mutex::default(),
            received_bytes: None,
        })
    }

    /// Adds a cache, and reads up to `ahead_bytes` ahead into it, but at most a quarter of its size.
    pub(crate) fn with_cache(mut self, cache: &ChunkCache, ahead_bytes: u64) -> Reader {
        let ahead_bytes = ahead_bytes.min(cache.capacity_bytes() / 4);
        self.read_ahead = Mutex::new(ReadAhead::new(0, ahead_bytes));
        self.cache = Some(cache.clone());
        self
    }

    /// Returns the verified bytes of a piece, in consecutive parts. Fails like [`Fetcher::fetch`].
    pub(super) async fn read_piece(
        self: Arc<Self>,
        piece: Piece,
        purpose: Purpose,
    ) -> Result<Vec<Bytes>> {
        let source = match &piece.source {
            PieceSource::Hole => return Ok(zeros(piece.len() as usize)),
            PieceSource::Inline(data) => {
                self.pacer.throttle(piece.len()).await;
                self.count_received(piece.len());
                return Ok(vec![data.clone()]);
            }
            PieceSource::Chunk(source) => source,
        };
        let fetcher = Fetcher::of(&self.version, &self.pacer);
        let wanted = source.position_of(&piece.bytes);
        let Some(cache) = &self.cache else {
            let mut on_progress = piece.limit_progress(|bytes| self.count_received(bytes));
            let groups = fetcher.read(source, &mut on_progress).await?;
            return Ok(vec![groups.slice(wanted)]);
        };
        fetcher.read_cached(cache, source, wanted, purpose).await
    }

    fn count_received(&self, bytes: u64) {
        if let Some(received) = &self.received_bytes {
            received.send_modify(|total| *total += bytes);
        }
    }
}

impl Fetcher<'_> {
    /// Returns the `wanted` bytes of a range, as [`ChunkCache::read`] does.
    pub(super) async fn read_cached(
        self,
        cache: &ChunkCache,
        source: &ChunkSource,
        wanted: Range<usize>,
        purpose: Purpose,
    ) -> Result<Vec<Bytes>> {
        let fetch = |range: ChunkRange| {
            let missing = source.clone().narrowed_to(range);
            async move { self.read_groups(&missing, purpose).await }
        };
        cache.read(source.range, wanted, purpose, fetch).await
    }

    /// Returns the verified bytes of a range, cut at its chunk's groups. Fails like [`Fetcher::fetch`].
    pub(crate) async fn read_groups(
        self,
        source: &ChunkSource,
        purpose: Purpose,
    ) -> Result<Vec<Bytes>> {
        let mut sink = GroupSink::new(matches!(purpose, Purpose::ReadAhead | Purpose::Edit));
        // Boxed, so that a read from the cache does not pay for the size of this future.
        self.fetch(source, &mut sink, &mut |_| {}).boxed().await?;
        Ok(sink.into_groups())
    }
}

pub(crate) fn zeros(len: usize) -> Vec<Bytes> {
    let part = |start: usize| Bytes::from_static(&ZEROS[..ZEROS.len().min(len - start)]);
    (0..len).step_by(ZEROS.len()).map(part).collect()
}
