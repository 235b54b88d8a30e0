//! Reads any range of an erasure-coded chunk for a client: from the local data fragments where they
//! are intact, and otherwise from other nodes. It yields only bytes of that range, and never parity,
//! which would reveal bytes outside the client's proof.

use crate::chunk::component::Chunks;
use crate::chunk::gather::{FragmentBlock, outboard_of};
use crate::chunk::search::FragmentSearch;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{ChunkRange, FragmentId, FragmentLayout};
use dfs_net::Stream;
use dfs_proto::ClientResponse;
use dfs_store::chunks::{ChunkReader, ReadPlan, Verification};
use futures::future::{BoxFuture, Either, select};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Interval between progress reports while other nodes are asked: well below a client's stall timeout.
const REPORT_INTERVAL: Duration = Duration::from_millis(300);
/// The first piece may take this many intervals, which is a minute.
const REPORTS_MAX: u32 = 200;

/// Reads a valid range in pieces.
pub(crate) struct CodedRangeReader {
    chunks: Arc<Chunks>,
    wanted: ChunkRange,
    /// The groups that are still to be read.
    rest: ChunkRange,
    /// The fragment that was last opened locally, and its reader unless it has failed.
    opened: Option<FragmentId>,
    local: Option<ChunkReader>,
    /// Starts when the first piece is not local.
    search: Option<FragmentSearch>,
    /// Applies to local fragments. Bytes from other nodes are always verified.
    verification: Verification,
    /// The bytes of the chunk that the client reads in order.
    span: Range<u64>,
}

impl CodedRangeReader {
    pub(crate) fn new(chunks: &Arc<Chunks>, range: ChunkRange) -> CodedRangeReader {
        CodedRangeReader {
            chunks: chunks.clone(),
            wanted: range,
            rest: range.widened_to_groups(),
            opened: None,
            local: None,
            search: None,
            verification: Verification::Store,
            span: range.widened_to_groups().bytes(),
        }
    }

    pub(super) fn verified_by(mut self, verification: Verification) -> CodedRangeReader {
        self.verification = verification;
        self
    }

    pub(super) fn within(mut self, span: Range<u64>) -> CodedRangeReader {
        self.span = span;
        self
    }

    /// Returns the response that precedes the bytes, and the first piece. Keeps the client on `stream`
    /// from failing over while this node waits for others.
    pub(super) async fn start(
        &mut self,
        bytes_max: usize,
        stream: &mut Stream,
    ) -> Result<(ClientResponse, Bytes)> {
        let range = self.wanted;
        let groups = self.rest;
        let block = self.read_first(bytes_max, stream).await?;
        let after_len = (groups.end() - range.end()) as usize;
        let mut last = block.bytes.clone();
        if after_len > 0 && last.len() < groups.len as usize {
            let end = groups.around(range.end()..groups.end(), GROUP_BYTES);
            let mut reader = CodedRangeReader::new(&self.chunks, end);
            last = reader.read_first(bytes_max, stream).await?.bytes;
        }
        let before = &block.bytes[..(range.offset - groups.offset) as usize];
        let after = &last[last.len() - after_len..];
        let head = ClientResponse::Chunk {
            len: range.len,
            outboard: block.outboard.for_range(&range, before, after),
        };
        Ok((head, self.advance(block)))
    }

    async fn read_first(&mut self, bytes_max: usize, stream: &mut Stream) -> Result<FragmentBlock> {
        let block = match self.read_local(bytes_max).await {
            Some(block) => block,
            None => with_progress(stream, Box::pin(self.read_remote(bytes_max))).await?,
        };
        if block.outboard.chunk_len() != u64::from(self.rest.chunk_len) {
            return Err(Error::usage("the chunk has another length"));
        }
        Ok(block)
    }

    /// Returns the next piece, or `None` at the end. `bytes_max` is a multiple of a group.
    pub(crate) async fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>> {
        if self.rest.len == 0 {
            return Ok(None);
        }
        let block = match self.read_local(bytes_max).await {
            Some(block) => block,
            None => Box::pin(self.read_remote(bytes_max)).await?,
        };
        Ok(Some(self.advance(block)))
    }

    /// Moves past a block, and returns its wanted bytes.
    fn advance(&mut self, block: FragmentBlock) -> Bytes {
        let start = u64::from(self.rest.offset);
        let len = block.bytes.len() as u32;
        self.rest.offset += len;
        self.rest.len -= len;
        let wanted = self.wanted.around(start..self.rest.offset.into(), 1);
        let skipped = (u64::from(wanted.offset) - start) as usize;
        block.bytes.slice(skipped..skipped + wanted.len as usize)
    }

    /// Returns the data fragment of the next piece, and the piece's range in it.
    fn next_piece(&self, bytes_max: usize) -> (FragmentId, Range<u32>) {
        let rest = self.rest;
        let layout = FragmentLayout::new(rest.chunk.redundancy, rest.chunk_len);
        let index = layout.index_at(rest.offset);
        let held = layout.data_range(index).expect("it is a data fragment");
        let start = rest.offset - held.start;
        let len = rest.len.min(held.end - rest.offset).min(bytes_max as u32);
        (rest.chunk.fragment(index), start..start + len)
    }

    /// Returns `None` if this node lacks the next piece's fragment or cannot read it.
    async fn read_local(&mut self, bytes_max: usize) -> Option<FragmentBlock> {
        let (fragment, range) = self.next_piece(bytes_max);
        let report = |error: &Error| self.chunks.queue_unreadable(fragment, error);
        if self.opened.replace(fragment) != Some(fragment) {
            let start = u64::from(self.rest.offset - range.start);
            let span = self.span.start.saturating_sub(start)..self.span.end.saturating_sub(start);
            let opening = self.chunks.open_local(fragment, ReadPlan::for_client(span));
            self.local = opening.await.inspect_err(report).ok();
        }
        let reader = self.local.take()?.verified_by(self.verification);
        let bytes = reader.read(range.start.into()..range.end.into()).await;
        let block = FragmentBlock {
            bytes: bytes.inspect_err(report).ok()?,
            outboard: outboard_of(reader.trailer()).ok()?,
            compression: reader.compression(),
        };
        self.local = Some(reader);
        Some(block)
    }

    async fn read_remote(&mut self, bytes_max: usize) -> Result<FragmentBlock> {
        let (fragment, range) = self.next_piece(bytes_max);
        let start = || FragmentSearch::for_read(&self.chunks, fragment.chunk, self.rest.chunk_len);
        let search = self.search.get_or_insert_with(start);
        let block = search
            .gather(fragment.index, range.start, range.end - range.start)
            .await;
        block.ok_or_else(|| search.error())
    }
}

/// Sends progress reports until `read` is done. Drops it if the client has gone.
async fn with_progress(
    stream: &mut Stream,
    mut read: BoxFuture<'_, Result<FragmentBlock>>,
) -> Result<FragmentBlock> {
    for _ in 0..REPORTS_MAX {
        if let Ok(block) = timeout(REPORT_INTERVAL, &mut read).await {
            return block;
        }
        // The read holds a permit, so it must go on even if the client does not accept the report.
        let report = Box::pin(stream.send_progress_report());
        match select(&mut read, report).await {
            Either::Left((block, report)) => return report.await.and(block),
            Either::Right((reported, _)) => reported?,
        }
    }
    Err(Error::unavailable(
        "the chunk's fragments arrive too slowly",
    ))
}
