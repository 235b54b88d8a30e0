//! Passes the fragments of a chunk to their nodes while the chunk arrives. Each write is a task of
//! its own, which is fed through a short queue.

use crate::chunk::quorum::{Holder, Quorum};
use crate::peers::{FAR_BEYOND, Peers};
use crate::worker::detach::detach;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::limits::with_round_trips;
use dfs_core::types::{FragmentId, FragmentLayout, NodeId};
use dfs_env::Env;
use dfs_net::Stream;
use dfs_proto::PeerResponse;
use dfs_proto::call::{self, PeerCall};
use dfs_store::chunks::FragmentTrailer;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// A node that acknowledges no data for this long is dropped from the write.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for an erasure-coded fragment. It is longer, because the fragment must then be rebuilt.
const CODED_STALL_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for a node to make a received chunk durable.
pub(super) const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// Pieces queued for one write. A slow node lags by at most this many.
const QUEUED_PIECES_MAX: usize = 4;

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

    /// Queues one piece, unless the write has failed. A write that stalls fails by itself.
    pub async fn send(&mut self, bytes: Bytes) {
        if let Some(pieces) = &self.pieces
            && pieces.send(bytes).await.is_err()
        {
            self.pieces = None;
        }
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

    /// Queues one piece, or aborts the write if that takes longer than `lag_max`. One node on a slow
    /// link must not set the pace; repair brings it the fragment.
    pub async fn send_or_cancel(&mut self, bytes: Bytes, lag_max: Duration) {
        if timeout(lag_max, self.send(bytes)).await.is_ok() {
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
    /// Returns whether any write goes to a distant node.
    pub fn is_far(&self) -> bool {
        let mut nodes = self.writes.iter().map(|write| write.holder.0);
        nodes.any(|node| self.peers.round_trip(node) > FAR_BEYOND)
    }

    /// Queues a piece for all writes of its fragment. Waits for those that the quorum needs, however
    /// slow they are, and reports that progress to the client.
    pub async fn send(&mut self, fragment: FragmentId, piece: &Bytes, client: &mut Stream) {
        let link = self.peers.link();
        let lag_max = self.peers.with_round_trips(STALL_TIMEOUT);
        for at in 0..self.writes.len() {
            let holder = self.writes[at].holder;
            if holder.1 != fragment {
                continue;
            }
            let is_needed = self.is_needed(holder);
            let write = &mut self.writes[at];
            if is_needed {
                client
                    .report_progress(&link, write.send(piece.clone()))
                    .await;
            } else {
                write.send_or_cancel(piece.clone(), lag_max).await;
            }
        }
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
