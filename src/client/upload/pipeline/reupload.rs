//! Stores bytes of an open version as a new chunk of an upload: in another cluster, or with another
//! redundancy.

use crate::api::error::invalid_response;
use crate::download::fetch::Fetcher;
use crate::download::piece::{Piece, PieceSource};
use crate::transfer::pacer::Pacer;
use crate::upload::pipeline::reservation::Upload;
use crate::upload::pipeline::store::StoreOptions;
use crate::version::OpenVersion;
use bytes::{Bytes, BytesMut};
use dfs_core::error::Result;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::ops::Range;
use std::sync::Arc;

/// Extents that are fetched concurrently to become one chunk.
const CONCURRENT_FETCHES_MAX: usize = 8;

impl Upload {
    /// Stores `span` of `source` as one chunk, and stages it at `offset`. `pacer` bounds the fetches.
    /// Returns the number of bytes sent.
    pub(crate) fn store_from<'a>(
        self: &'a Arc<Self>,
        offset: u64,
        source: &'a OpenVersion,
        span: Range<u64>,
        pacer: &'a Pacer,
        options: StoreOptions<'a>,
    ) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            let _memory = self.uploader.memory.acquire(span.end - span.start).await;
            let bytes = read_span(source, span, pacer).await?;
            self.store_at(offset, bytes, options).await
        })
    }
}

/// Returns the verified bytes of a span that has no holes.
pub(super) async fn read_span(
    source: &OpenVersion,
    span: Range<u64>,
    pacer: &Pacer,
) -> Result<Bytes> {
    let len = (span.end - span.start) as usize;
    let reads = source
        .pieces(span)
        .map_ok(move |piece| read_piece(source, piece, pacer).boxed());
    let mut parts = reads.try_buffered(CONCURRENT_FETCHES_MAX).boxed();
    let mut joined = BytesMut::new();
    while let Some(part) = parts.try_next().await? {
        if part.len() == len {
            return Ok(part);
        }
        joined.reserve(len - joined.len());
        joined.extend_from_slice(&part);
    }
    Ok(joined.freeze())
}

async fn read_piece(source: &OpenVersion, piece: Piece, pacer: &Pacer) -> Result<Bytes> {
    match &piece.source {
        PieceSource::Hole => Err(invalid_response("the same extents as before")),
        PieceSource::Inline(bytes) => Ok(bytes.clone()),
        PieceSource::Chunk(chunk) => {
            let groups = Fetcher::of(source, pacer).read(chunk, &mut |_| {}).await;
            let groups = groups.map_err(|error| error.at(&source.path))?;
            Ok(groups.slice(chunk.position_of(&piece.bytes)))
        }
    }
}
