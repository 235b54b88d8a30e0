//! Serves ranges of locally stored chunks to clients and other nodes, verifying the bytes as they
//! are read unless a client does so alone. A corrupt or missing local copy is put on the repair queue.

use crate::caller::{Caller, local_failure_as_unavailable};
use crate::chunk::coded_range::CodedRangeReader;
use crate::chunk::component::Chunks;
use crate::chunk::turns::wait_for_turns;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Invalid, Reason, Result};
use dfs_core::limits::{GROUP_BYTES, RANGES_BYTES_MAX, SMALL_CHUNK_BYTES_MAX};
use dfs_core::types::{ChunkRange, FragmentId};
use dfs_net::Stream;
use dfs_proto::call::{self, FragmentHead};
use dfs_proto::{ClientResponse, PeerResponse, Proof};
use dfs_store::chunks::{ChunkDisks, ChunkReader, ReadPlan, Verification};
use futures::{StreamExt, TryStreamExt};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Bytes sent in one piece.
const PIECE_BYTES: usize = 512 << 10;
/// Piece size when many chunks are in flight to one peer. It is the smallest unit that the store
/// reads from a large chunk.
const SMALL_PIECE_BYTES: usize = 64 << 10;
/// Eighths of a peer's memory budget that full-size pieces leave free: by default, 384 small pieces
/// fit next to 64 full-size ones. Small pieces leave the remainder for the peer's other requests.
const RESERVED_EIGHTHS: usize = 4;
const RESERVED_EIGHTHS_SMALL: usize = 1;
/// How long a read waits for free budget. Bytes that were read stay in memory until the peer
/// receives them.
const BUDGET_WAIT: Duration = Duration::from_millis(500);
/// Disk reads of one request that run at once. Each may load all of a packed chunk.
const CONCURRENT_READS_MAX: usize = 8;
/// Neighbouring ranges share a disk read of up to this size, which bounds their memory.
const SHARED_READ_BYTES_MAX: u64 = 1 << 20;

/// A range of a chunk that a client has requested.
pub(crate) struct ClientRead {
    pub range: ChunkRange,
    verification: Verification,
    /// The bytes of the chunk that the client reads in order, including the groups of the range.
    span: Range<u64>,
}

impl ClientRead {
    /// Takes the fields of a request, which need not be valid.
    pub(crate) fn new(range: ChunkRange, verify: bool, span: &Range<u32>) -> ClientRead {
        let start = u64::from(span.start.min(range.offset));
        ClientRead {
            range,
            verification: if verify {
                Verification::Store
            } else {
                Verification::Receiver
            },
            span: start - start % GROUP_BYTES..range.end().max(span.end.into()),
        }
    }
}

impl Chunks {
    /// Checks a client's right to read a range of a chunk. Returns the response that precedes the
    /// bytes. Its outboard is added when they are read.
    pub(crate) fn open_range(
        &self,
        caller: &Caller,
        proof: &Proof,
        range: ChunkRange,
    ) -> Result<ClientResponse> {
        (self.cluster.signer(caller.uid)).verify_range(proof, &range)?;
        if !range.is_valid() || !range.chunk.redundancy.is_valid_for(range.chunk_len) {
            return Err(Reason::Invalid(Invalid::Extent).into());
        }
        Ok(chunk_response(range, Bytes::new()))
    }

    /// Sends a range that has passed [`Chunks::open_range`]. Returns the code of the error if the
    /// request failed; `Err` means that the stream itself failed.
    pub(crate) async fn send_to_client(
        self: &Arc<Self>,
        read: &ClientRead,
        stream: &mut Stream,
    ) -> Result<Option<Code>> {
        let range = read.range;
        if range.chunk.redundancy.is_erasure_coded() {
            return Box::pin(self.send_coded_range(read, stream)).await;
        }
        let is_short = !range.is_entire() && range.len as usize <= SMALL_PIECE_BYTES;
        if is_short && read.verification == Verification::Receiver {
            let read = async {
                wait_for_budget(stream, range.len.into()).await?;
                let (outboard, bytes) = self.read_unverified(vec![range]).await?.remove(0);
                Ok((chunk_response(range, outboard), vec![bytes]))
            };
            let read = Box::pin(read).await;
            return send_all(stream, read).await;
        }
        let local = LocalRead {
            fragment: range.chunk.into(),
            range: range.bytes(),
            verification: read.verification,
            plan: ReadPlan::for_client(read.span.clone()),
        };
        self.send_range(local, Receiver::Client(range), stream)
            .await
    }

    /// Like [`Chunks::open_range`], for several ranges of replicated chunks.
    pub(crate) fn open_ranges(
        &self,
        caller: &Caller,
        ranges: &[(Proof, ChunkRange)],
    ) -> Result<ClientResponse> {
        let mut bytes = 0;
        for (proof, range) in ranges {
            bytes += u64::from(range.len);
            if bytes > RANGES_BYTES_MAX || range.chunk.redundancy.is_erasure_coded() {
                return Err(Error::usage(format!(
                    "ranges that are read together must be replicated, and have at most \
                     {RANGES_BYTES_MAX} bytes"
                )));
            }
            self.open_range(caller, proof, *range)?;
        }
        Ok(ClientResponse::Outboards(Vec::new()))
    }

    /// Like [`Chunks::send_to_client`], after [`Chunks::open_ranges`]. It reads all ranges before it
    /// responds. It does not wait for budget, because the client then asks for each range alone.
    pub(crate) async fn send_ranges(
        &self,
        ranges: Vec<ChunkRange>,
        stream: &mut Stream,
    ) -> Result<Option<Code>> {
        let bytes = ranges.iter().map(|range| range.len as usize).sum();
        let read = async {
            let charge =
                stream.charge_response_with_reserve(bytes, RESERVED_EIGHTHS, Duration::ZERO);
            charge.await?;
            let mut order = Vec::from_iter(0..ranges.len());
            order.sort_by_key(|at| (ranges[*at].chunk, ranges[*at].offset));
            let runs = runs_of(order.iter().map(|at| ranges[*at]).collect());
            let reads = futures::stream::iter(runs).map(|run| self.read_unverified(run));
            let reads = reads.buffered(CONCURRENT_READS_MAX).boxed();
            let mut results = Vec::from_iter(order.into_iter().zip(reads.try_concat().await?));
            results.sort_by_key(|(at, _)| *at);
            let (outboards, parts) = results.into_iter().map(|(_, result)| result).unzip();
            Ok((ClientResponse::Outboards(outboards), parts))
        };
        let read = read.await;
        send_all(stream, read).await
    }

    /// Returns the outboard and the bytes of each of one or more neighbouring ranges of a replica.
    async fn read_unverified(&self, run: Vec<ChunkRange>) -> Result<Vec<(Bytes, Bytes)>> {
        let replica = FragmentId::from(run[0].chunk);
        let store = self.storage.chunk_store();
        store.ensure_readable(replica).await?;
        let read = store.read_with_outboards(replica, &run).await;
        read.inspect_err(|error| self.queue_unreadable(replica, error))
    }

    /// Like [`Chunks::send_range`], for any range of an erasure-coded chunk.
    async fn send_coded_range(
        self: &Arc<Self>,
        read: &ClientRead,
        stream: &mut Stream,
    ) -> Result<Option<Code>> {
        let bytes_max = match wait_for_budget(stream, read.range.len.into()).await {
            Ok(bytes_max) => bytes_max,
            Err(error) => return send_rejection(stream, error.code, &client_failure(error)).await,
        };
        let mut pieces = CodedRangeReader::new(self, read.range)
            .verified_by(read.verification)
            .within(read.span.clone());
        let (head, mut piece) = match pieces.start(bytes_max, stream).await {
            Ok(started) => started,
            Err(error) => return send_rejection(stream, error.code, &client_failure(error)).await,
        };
        stream.send_frame(&codec::encode(&head)).await?;
        loop {
            stream.send_bytes(piece).await?;
            piece = match pieces.next(bytes_max).await {
                Ok(Some(piece)) => piece,
                Ok(None) => return stream.finish().map(|()| None),
                Err(error) => return Ok(Some(error.code)),
            };
        }
    }

    /// Sends a response followed by a range of a local fragment, or an error response. Returns the code
    /// of the error if the request failed.
    async fn send_range(
        &self,
        read: LocalRead,
        receiver: Receiver,
        stream: &mut Stream,
    ) -> Result<Option<Code>> {
        let failed = |error| receiver.failure(error);
        let fragment = read.fragment;
        let is_repair = read.plan.is_background;
        let piece_bytes_max = match wait_for_budget(stream, read.len()).await {
            Ok(piece_bytes_max) => piece_bytes_max,
            Err(error) => return send_rejection(stream, error.code, &failed(error)).await,
        };
        // Read the first piece before responding, so that corruption in it yields an error response
        // instead of a truncated stream.
        let first = async {
            let store = self.storage.chunk_store();
            store.ensure_readable(fragment).await?;
            // For the same reason, read all of the range first if the copy is known to be corrupt.
            if store.is_quarantined(fragment) {
                let mut all = PieceReader::new(store, read.clone(), piece_bytes_max);
                while all.next().await?.is_some() {}
            }
            let reader = read.open(store).await?;
            let head = receiver.head(&reader, &read).await?;
            let mut pieces = PieceReader::new(store, read, piece_bytes_max);
            pieces.reader = Some(reader);
            let first = pieces.next().await?;
            Ok((head, pieces, first))
        };
        let first = if is_repair {
            wait_for_turns(stream, Box::pin(first))
                .await
                .and_then(|read| read)
        } else {
            first.await
        };
        let (head, mut pieces, mut piece) = match first {
            Ok(opened) => opened,
            Err(error) => {
                self.queue_unreadable(fragment, &error);
                return send_rejection(stream, error.code, &failed(error)).await;
            }
        };
        stream.send_frame(&head).await?;
        while let Some(bytes) = piece {
            stream.send_bytes(bytes).await?;
            piece = match pieces.next().await {
                Ok(piece) => piece,
                Err(error) => {
                    // Leave the stream unfinished, so that the receiver cannot treat it as
                    // complete.
                    self.queue_unreadable(fragment, &error);
                    return Ok(Some(error.code));
                }
            };
        }
        stream.finish()?;
        Ok(None)
    }

    /// Opens a local fragment, unless its disk is stalled.
    pub(super) async fn open_local(
        &self,
        fragment: FragmentId,
        plan: ReadPlan,
    ) -> Result<ChunkReader> {
        self.storage.chunk_store().ensure_readable(fragment).await?;
        self.storage.chunk_store().open_for(fragment, plan).await
    }

    /// Queues a repair for a fragment that is corrupt, or is missing although it belongs on this node.
    pub(super) fn queue_unreadable(&self, fragment: FragmentId, error: &Error) {
        let assigned = || {
            self.cluster
                .view()
                .acting_fragment(fragment.chunk, self.local.id)
        };
        match error.code {
            Code::Corrupt => {
                // The chunk store has logged it when it found it.
                tracing::debug!(chunk = %fragment, %error, "corrupt chunk");
                self.repair_queue.enqueue(fragment);
            }
            Code::NotFound if assigned() == Some(fragment) => self.repair_queue.enqueue(fragment),
            _ => {}
        }
    }

    /// Sends a range of a local fragment to another node, verified as it is read.
    pub(crate) async fn serve_to_peer(
        &self,
        request: call::GetChunk,
        stream: &mut Stream,
    ) -> Result<()> {
        if !request.fragment.is_valid() {
            let error = Error::from(Reason::Invalid(Invalid::Extent));
            let sent = send_rejection(stream, error.code, &Receiver::Peer.failure(error)).await;
            return sent.map(drop);
        }
        let offset = u64::from(request.offset);
        let range = offset..offset + u64::from(request.len);
        let read = LocalRead {
            fragment: request.fragment,
            range: range.clone(),
            verification: Verification::Store,
            plan: ReadPlan {
                span: range,
                is_background: request.is_repair,
            },
        };
        self.send_range(read, Receiver::Peer, stream)
            .await
            .map(drop)
    }
}

/// Who gets a range of a local fragment.
#[derive(Clone, Copy)]
enum Receiver {
    Client(ChunkRange),
    Peer,
}

impl Receiver {
    /// Encodes the response, with what the receiver needs besides the bytes to verify or store them.
    async fn head(self, reader: &ChunkReader, read: &LocalRead) -> Result<Vec<u8>> {
        if let Receiver::Client(range) = self {
            let outboard = reader.outboard(range).await?;
            return Ok(codec::encode(&chunk_response(range, outboard)));
        }
        Ok(codec::encode(&PeerResponse::Fragment(FragmentHead {
            len: read.len() as u32,
            compression: reader.compression(),
            trailer: reader.trailer().map(|it| it.encode()).unwrap_or_default(),
        })))
    }

    /// Encodes an error response.
    fn failure(self, error: Error) -> Vec<u8> {
        match self {
            Receiver::Client(_) => client_failure(error),
            Receiver::Peer => codec::encode(&PeerResponse::Failed(error)),
        }
    }
}

/// Divides ranges into the runs that are each read from the disk at once, keeping their order. After
/// small overwrites, a file has many ranges of one chunk with gaps of a few KiB.
fn runs_of(ranges: Vec<ChunkRange>) -> Vec<Vec<ChunkRange>> {
    let mut runs: Vec<Vec<ChunkRange>> = Vec::new();
    for range in ranges {
        let continues = |run: &&mut Vec<ChunkRange>| {
            let last = run[run.len() - 1];
            let gap = u64::from(range.offset).checked_sub(last.end());
            let start = u64::from(run[0].widened_to_groups().offset);
            range.chunk == last.chunk
                && gap.is_some_and(|gap| gap <= GROUP_BYTES)
                && range.widened_to_groups().end() - start <= SHARED_READ_BYTES_MAX
        };
        match runs.last_mut().filter(continues) {
            Some(run) => run.push(range),
            None => runs.push(vec![range]),
        }
    }
    runs
}

fn chunk_response(range: ChunkRange, outboard: Bytes) -> ClientResponse {
    let len = range.len;
    ClientResponse::Chunk { len, outboard }
}

/// Sends a response and the bytes that follow it, or an error response. Returns the error's code.
async fn send_all(
    stream: &mut Stream,
    read: Result<(ClientResponse, Vec<Bytes>)>,
) -> Result<Option<Code>> {
    let (head, parts) = match read {
        Ok(read) => read,
        Err(error) => return send_rejection(stream, error.code, &client_failure(error)).await,
    };
    stream.send_frame(&codec::encode(&head)).await?;
    for part in parts {
        stream.send_bytes(part).await?;
    }
    stream.finish().map(|()| None)
}

/// Encodes the error response for a client.
fn client_failure(error: Error) -> Vec<u8> {
    codec::encode(&ClientResponse::Failed(local_failure_as_unavailable(error)))
}

/// Sends an error response and finishes the stream. Returns the error's code.
async fn send_rejection(stream: &mut Stream, code: Code, why: &[u8]) -> Result<Option<Code>> {
    stream.send_frame(why).await?;
    stream.finish()?;
    Ok(Some(code))
}

/// Charges the memory needed to send this many bytes to the peer's budget, waiting if necessary.
/// Returns the piece size to use.
///
/// # Errors
/// `busy` if the peer leaves too much data unread for too long.
async fn wait_for_budget(stream: &mut Stream, bytes: u64) -> Result<usize> {
    // A small chunk is read in full, a large one in pieces.
    let buffered = if bytes < SMALL_CHUNK_BYTES_MAX {
        bytes as usize
    } else {
        PIECE_BYTES
    };
    let full_size = stream.charge_response_with_reserve(buffered, RESERVED_EIGHTHS, Duration::ZERO);
    if full_size.await.is_ok() {
        return Ok(PIECE_BYTES);
    }
    // Fall back to small pieces. On a slow connection, they let each of many chunks make progress.
    // With large pieces only a few would fit the budget, and the rest would time out.
    let buffered = buffered.min(SMALL_PIECE_BYTES);
    stream
        .charge_response_with_reserve(buffered, RESERVED_EIGHTHS_SMALL, BUDGET_WAIT)
        .await?;
    Ok(SMALL_PIECE_BYTES)
}

/// A range of a local fragment that is to be sent.
#[derive(Clone)]
struct LocalRead {
    fragment: FragmentId,
    range: Range<u64>,
    verification: Verification,
    plan: ReadPlan,
}

impl LocalRead {
    fn len(&self) -> u64 {
        self.range.end - self.range.start
    }

    async fn open(&self, store: &ChunkDisks) -> Result<ChunkReader> {
        let reader = store.open_for(self.fragment, self.plan.clone()).await?;
        Ok(reader.verified_by(self.verification))
    }
}

/// Reads a range of a local fragment in pieces.
struct PieceReader {
    store: Arc<ChunkDisks>,
    /// What has not been read yet.
    rest: LocalRead,
    /// The length of the entire range.
    len: u64,
    piece_bytes_max: usize,
    /// `None`: the next piece opens the fragment.
    reader: Option<ChunkReader>,
}

impl PieceReader {
    fn new(store: &Arc<ChunkDisks>, read: LocalRead, piece_bytes_max: usize) -> PieceReader {
        PieceReader {
            store: store.clone(),
            len: read.len(),
            rest: read,
            piece_bytes_max,
            reader: None,
        }
    }

    /// Returns the next piece, or `None` at the end.
    ///
    /// # Errors
    /// `not_found`, `corrupt`; `usage` if the range extends beyond the chunk.
    async fn next(&mut self) -> Result<Option<Bytes>> {
        let reader = self.reader.take();
        if self.rest.range.is_empty() {
            return Ok(None);
        }
        let reader = match reader {
            Some(reader) => reader,
            None => self.rest.open(&self.store).await?,
        };
        let at = self.rest.range.start;
        let end = self.rest.range.end.min(at + self.piece_bytes_max as u64);
        let piece = reader.read(at..end).await?;
        self.rest.range.start = end;
        // A reader may hold all of a small chunk. Without the budget for that, copy the piece, and read
        // the chunk again for the next.
        let budget = match self.piece_bytes_max {
            PIECE_BYTES => self.len,
            _ => end - at,
        };
        if reader.is_in_memory() && budget < reader.fragment_len() {
            return Ok(Some(Bytes::copy_from_slice(&piece)));
        }
        self.reader = Some(reader);
        Ok(Some(piece))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::{ChunkHash, Compression};
    use dfs_env::sim;
    use dfs_store::chunks::ChunkStore;
    use std::path::Path;

    #[test]
    fn only_ascending_neighbours_in_one_chunk_share_a_disk_read() {
        let range = |content: &[u8], from_kib: u32, to_kib: u32| ChunkRange {
            offset: from_kib << 10,
            len: (to_kib - from_kib) << 10,
            ..ChunkRange::entire(ChunkHash::of(content), 16 << 20)
        };
        let runs = vec![
            vec![
                range(b"a", 4, 100),
                range(b"a", 104, 500),
                range(b"a", 564, 1_024),
            ],
            // It would make the read too long.
            vec![range(b"a", 1_028, 1_032)],
            // The gap is too wide.
            vec![range(b"a", 1_100, 1_104)],
            vec![range(b"b", 1_104, 1_108)],
            vec![range(b"b", 1_100, 1_104)],
        ];
        assert_eq!(runs_of(runs.concat()), runs);
    }

    #[tokio::test(start_paused = true)]
    async fn a_range_is_read_completely_with_any_piece_size() {
        let (env, handles) = sim::env(1);
        let engine = handles.engine(Path::new("/node/index"));
        let store = ChunkStore::open(env, Path::new("/node"), engine);
        let store = ChunkDisks::new(Path::new("/node"), store.await.unwrap());
        for len in [100_000, SMALL_CHUNK_BYTES_MAX as usize + 100_000] {
            let bytes: Bytes = (0..len).map(|at| (at / 7) as u8).collect();
            let fragment = FragmentId::from(ChunkHash::of(&bytes));
            let mut writer = store
                .begin(fragment, len as u64, Compression::Off)
                .await
                .unwrap();
            writer.write(bytes.clone()).await.unwrap();
            writer.finish().await.unwrap();
            let large = PIECE_BYTES;
            let small = SMALL_PIECE_BYTES;
            for (from, piece_bytes_max) in [(0, large), (0, small), (7, large), (7, small)] {
                let read = LocalRead {
                    fragment,
                    range: from as u64..len as u64,
                    verification: Verification::Receiver,
                    plan: ReadPlan::default(),
                };
                let mut pieces = PieceReader::new(&store, read, piece_bytes_max);
                let mut received = Vec::new();
                while let Some(piece) = pieces.next().await.unwrap() {
                    assert!(piece.len() <= piece_bytes_max);
                    received.extend_from_slice(&piece);
                }
                assert!(received == bytes[from..], "{len} bytes from {from} on");
            }
        }
    }
}
