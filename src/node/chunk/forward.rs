//! Passes the fragments of a chunk to their nodes while the chunk arrives. Each write is a task of
//! its own, which is fed through a short queue.

use crate::chunk::quorum::{Holder, Quorum};
use crate::chunk::slices::SLICE_BYTES;
use crate::peers::Peers;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::limits::with_round_trips;
use dfs_core::types::{FragmentId, FragmentLayout, NodeId};
use dfs_env::Env;
use dfs_env::worker::detach;
use dfs_net::Stream;
use dfs_proto::PeerResponse;
use dfs_proto::call::{self, PeerCall};
use dfs_store::chunks::FragmentTrailer;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

/// A node that acknowledges no data for this long is dropped from the write.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for an erasure-coded fragment. It is longer, because the fragment must then be rebuilt.
const CODED_STALL_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for a node to make a received chunk durable.
pub(super) const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// Pieces of at most `SLICE_BYTES` that are queued for one write.
const QUEUED_PIECES_MAX: usize = (4 << 20) / SLICE_BYTES;
/// A full queue takes pieces again once it has space for this many. So a wait lasts as long as the node
/// needs for 1 MiB, which the timeouts and progress reports of the callers assume.
const RESUME_PIECES: usize = (1 << 20) / SLICE_BYTES;

/// The write of one fragment to one node. If it is dropped before its input is complete, the node
/// stores nothing.
pub(super) struct FragmentWrite {
    pub holder: Holder,
    /// `None` once the write is known to have failed.
    pieces: Option<mpsc::Sender<Bytes>>,
    trailer: oneshot::Sender<FragmentTrailer>,
    /// Aborts the write when a value is sent.
    cancel: Option<oneshot::Sender<()>>,
    done: BoxFuture<'static, Result<()>>,
}

/// What the task of a [`FragmentWrite`] receives.
pub(super) struct WriteInput {
    pieces: mpsc::Receiver<Bytes>,
    missing_bytes: usize,
    trailer: oneshot::Receiver<FragmentTrailer>,
}

/// The writes that are fed from one incoming chunk.
pub(super) struct Fanout<'a> {
    pub peers: &'a Peers,
    pub quorum: &'a Quorum<'a>,
    /// The replicas that need none of `writes`: the one that the receiving task stores itself, and
    /// those that can be sent from that one if their relay fails.
    pub independent: Vec<Holder>,
    pub writes: Vec<FragmentWrite>,
}

impl FragmentWrite {
    /// Runs `store` in a task of its own.
    pub fn start(
        env: &Env,
        holder: Holder,
        chunk_len: u32,
        store: impl FnOnce(WriteInput) -> BoxFuture<'static, Result<()>>,
    ) -> FragmentWrite {
        let (node, fragment) = holder;
        let layout = FragmentLayout::new(fragment.chunk.redundancy, chunk_len);
        let (pieces, queued_pieces) = mpsc::channel(QUEUED_PIECES_MAX);
        let (trailer, awaited_trailer) = oneshot::channel();
        let (cancel, cancelled) = oneshot::channel();
        let storing = store(WriteInput {
            pieces: queued_pieces,
            missing_bytes: layout.fragment_len(fragment.index) as usize,
            trailer: awaited_trailer,
        });
        let task = async move {
            tokio::select! {
                biased;
                Ok(()) = cancelled => Err(Error::unavailable(format!("node {node} is too slow"))),
                stored = storing => stored,
            }
        };
        FragmentWrite {
            holder,
            pieces: Some(pieces),
            trailer,
            cancel: Some(cancel),
            done: detach(env, "forward chunk", Box::pin(task)),
        }
    }

    /// Queues bytes, unless the write has failed. A write that stalls fails by itself.
    pub async fn send(&mut self, mut bytes: Bytes) {
        while let Some(pieces) = &self.pieces
            && !bytes.is_empty()
        {
            if pieces.capacity() == 0 {
                // After an error, the send fails too.
                drop(pieces.reserve_many(RESUME_PIECES).await);
            }
            let piece = bytes.split_to(bytes.len().min(SLICE_BYTES));
            if pieces.send(piece).await.is_err() {
                self.pieces = None;
            }
        }
    }

    fn has_space_for(&self, bytes: &[u8]) -> bool {
        let pieces = self.pieces.as_ref();
        pieces.is_none_or(|pieces| bytes.len() <= pieces.capacity() * SLICE_BYTES)
    }

    /// Returns whether [`FragmentWrite::send_or_cancel`] has aborted the write.
    pub fn is_cancelled(&self) -> bool {
        self.cancel.is_none()
    }

    /// Ends the input. The returned future waits until the fragment is durable. An erasure-coded
    /// fragment needs a trailer.
    pub fn finish(self, trailer: Option<FragmentTrailer>) -> BoxFuture<'static, Result<()>> {
        if let Some(trailer) = trailer {
            // The write may have failed.
            let _ = self.trailer.send(trailer);
        }
        self.done
    }

    /// Queues bytes, and subtracts the wait from `budget`. Aborts the write once that is used up. One
    /// node on a slow link must not set the pace; repair brings it the fragment.
    pub async fn send_or_cancel(&mut self, bytes: Bytes, budget: &mut Duration) {
        if self.has_space_for(&bytes) {
            return self.send(bytes).await;
        }
        let started = Instant::now();
        let sent = timeout(*budget, self.send(bytes)).await;
        *budget = budget.saturating_sub(started.elapsed());
        if sent.is_ok() {
            return;
        }
        self.pieces = None;
        if let Some(cancel) = self.cancel.take() {
            // The write may have ended.
            let _ = cancel.send(());
        }
    }
}

impl WriteInput {
    /// Returns the next piece, or `None` after the fragment's last byte.
    pub async fn next_piece(&mut self) -> Result<Option<Bytes>> {
        if self.missing_bytes == 0 {
            return Ok(None);
        }
        let ended = || Error::unavailable("the chunk's bytes ended early");
        let piece = self.pieces.recv().await.ok_or_else(ended)?;
        self.missing_bytes = self.missing_bytes.saturating_sub(piece.len());
        Ok(Some(piece))
    }

    /// Waits until the entire erasure-coded chunk has arrived and is verified.
    pub async fn trailer(self) -> Result<FragmentTrailer> {
        let abandoned = |_| Error::unavailable("the write of the chunk was abandoned");
        self.trailer.await.map_err(abandoned)
    }
}

impl Fanout<'_> {
    /// Queues a piece for all writes of its fragment. Waits for those that the quorum needs, however
    /// slow they are, and reports that progress to the client.
    pub async fn send(&mut self, fragment: FragmentId, piece: &Bytes, client: &mut Stream) {
        for at in 0..self.writes.len() {
            let holder = self.writes[at].holder;
            if holder.1 != fragment {
                continue;
            }
            if self.writes[at].has_space_for(piece) {
                self.writes[at].send(piece.clone()).await;
            } else if self.is_needed(holder) {
                let sending = self.writes[at].send(piece.clone());
                client.report_progress(&self.peers.link(), sending).await;
            } else {
                // Each wait has a new budget, because this node's own link may be the slow one.
                let mut budget = self.peers.with_round_trips(STALL_TIMEOUT);
                let write = &mut self.writes[at];
                write.send_or_cancel(piece.clone(), &mut budget).await;
            }
        }
    }

    /// Returns whether the quorum has to wait for all writes.
    pub fn needs_every_write(&self) -> bool {
        self.writes.iter().all(|write| self.is_needed(write.holder))
    }

    fn is_needed(&self, holder: Holder) -> bool {
        let live = self.writes.iter().filter(|write| write.pieces.is_some());
        let all = live
            .map(|write| write.holder)
            .chain(self.independent.iter().copied());
        let others: Vec<Holder> = all.filter(|other| *other != holder).collect();
        !self.quorum.survives_node_losses(&others)
    }
}

/// Streams a fragment to another node as its pieces arrive. Returns once it is durable there.
pub(super) async fn forward_fragment(
    peers: &Peers,
    node: NodeId,
    request: call::PutChunk,
    input: WriteInput,
) -> Result<()> {
    let holder = (node, request.fragment);
    let mut stream = send_fragment(peers, holder, &request.encode(), input).await?;
    call::PutChunk::decode_response(&stream.recv_response().await?)
}

/// Sends an encoded request and the fragment. Returns the stream on which the node responds. An early
/// return resets it, so that the node discards what it has received.
pub(super) async fn send_fragment(
    peers: &Peers,
    (node, fragment): Holder,
    request: &[u8],
    mut input: WriteInput,
) -> Result<Stream> {
    let is_coded = fragment.chunk.redundancy.is_erasure_coded();
    let stall_timeout = if is_coded {
        CODED_STALL_TIMEOUT
    } else {
        STALL_TIMEOUT
    };
    // Wait for the first piece before sending the request, because the other node holds a write
    // permit from then on.
    let mut next = input.next_piece().await?;
    let mut stream = with_timeout(peers.with_round_trips(STALL_TIMEOUT), peers.open(node)).await?;
    // The round trip of an idle bulk connection does not show a queue.
    stream.set_stall_timeout(with_round_trips(stall_timeout, peers.delay(node)));
    stream.send_frame(request).await?;
    while let Some(bytes) = next {
        send_unless_rejected(&mut stream, bytes).await?;
        next = input.next_piece().await?;
    }
    if is_coded {
        let trailer = input.trailer().await?;
        send_unless_rejected(&mut stream, trailer.encode()).await?;
    }
    stream.set_stall_timeout(SYNC_TIMEOUT);
    Ok(stream)
}

/// Sends bytes. A node that rejects the fragment stops reading, and its reason is then the error.
async fn send_unless_rejected(stream: &mut Stream, bytes: Bytes) -> Result<()> {
    let Err(error) = stream.send_bytes(bytes).await else {
        return Ok(());
    };
    match with_timeout(STALL_TIMEOUT, stream.recv_frame()).await {
        Ok(Some(frame)) => match codec::decode(&frame)? {
            PeerResponse::Failed(reason) => Err(reason),
            _ => Err(error),
        },
        _ => Err(error),
    }
}

/// Runs a step that moves no bulk data, within a fixed time.
pub(crate) async fn with_timeout<T>(
    limit: Duration,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    match timeout(limit, work).await {
        Ok(done) => done,
        Err(_) => Err(Error::unavailable(format!(
            "no progress within {limit:.1?}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ChunkHash;

    /// Sends 16 MiB to a node that takes this long for each slice. Returns the time until the last is
    /// queued, and the write's result.
    async fn send_to_node(slice_time: Duration) -> (Duration, Result<()>) {
        let (env, _handles) = dfs_env::sim::env(1);
        let holder = (NodeId(2), ChunkHash::of(b"").into());
        let slices = 256;
        let mut write =
            FragmentWrite::start(&env, holder, slices * SLICE_BYTES as u32, |mut input| {
                Box::pin(async move {
                    while input.next_piece().await?.is_some() {
                        tokio::time::sleep(slice_time).await;
                    }
                    Ok(())
                })
            });
        let slice = Bytes::from(vec![0; SLICE_BYTES]);
        let started = Instant::now();
        let mut budget = STALL_TIMEOUT;
        for _ in 0..slices {
            write.send_or_cancel(slice.clone(), &mut budget).await;
        }
        (started.elapsed(), write.finish(None).await)
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_but_steady_node_does_not_set_the_pace() {
        let (_, result) = send_to_node(Duration::from_millis(2)).await;
        assert_eq!(result, Ok(()));
        let (time, result) = send_to_node(Duration::from_millis(30)).await;
        assert_eq!(time, STALL_TIMEOUT);
        assert!(result.is_err());
    }
}
