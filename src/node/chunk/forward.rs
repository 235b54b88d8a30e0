//! Forwards one chunk to one other node. The chunk write path feeds it the pieces.

use crate::peers::Peers;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::limits::with_round_trips;
use dfs_core::types::NodeId;
use dfs_proto::PeerResponse;
use dfs_proto::call::{self, PeerCall};
use std::time::Duration;
use tokio::sync::mpsc;

/// A node that acknowledges no data for this long is dropped from the write.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a node to make a received chunk durable.
pub(super) const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Streams a chunk to another node as its pieces arrive. Returns once it is durable there.
pub(super) async fn forward_chunk(
    peers: &Peers,
    node: NodeId,
    request: call::PutChunk,
    mut pieces: mpsc::Receiver<Bytes>,
) -> Result<()> {
    let mut left = request.len as usize;
    let ended = || Error::unavailable("the chunk's bytes ended early");
    // Wait for the first piece before sending the request, because the other node holds a write
    // permit from then on.
    let mut next = Some(pieces.recv().await.ok_or_else(ended)?);
    let mut stream = with_timeout(peers.with_round_trips(STALL_TIMEOUT), peers.open(node)).await?;
    // The round trip of an idle bulk connection does not show a queue.
    stream.set_stall_timeout(with_round_trips(STALL_TIMEOUT, peers.delay(node)));
    stream.send_frame(&request.encode()).await?;
    while let Some(bytes) = next {
        left = left.saturating_sub(bytes.len());
        if let Err(error) = stream.send_bytes(bytes).await {
            // A node that rejects the chunk stops reading and sends the reason.
            return match with_timeout(STALL_TIMEOUT, stream.recv_frame()).await {
                Ok(Some(frame)) => match codec::decode(&frame)? {
                    PeerResponse::Failed(reason) => Err(reason),
                    _ => Err(error),
                },
                _ => Err(error),
            };
        }
        next = pieces.recv().await;
    }
    if left > 0 {
        // Returning resets the stream, so the other node discards the partial chunk.
        return Err(ended());
    }
    stream.set_stall_timeout(SYNC_TIMEOUT);
    call::PutChunk::decode_response(&stream.recv_response().await?)
}

/// Runs a step that moves no bulk data, within a fixed time.
pub(crate) async fn with_timeout<T>(
    limit: Duration,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    match tokio::time::timeout(limit, work).await {
        Ok(done) => done,
        Err(_) => Err(Error::unavailable(format!(
            "no progress within {limit:.1?}"
        ))),
    }
}
