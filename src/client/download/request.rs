//! Requests ranges of chunks from nodes, for `fetch`.
//!
//! The data fragments of a range are received in order, so that each byte is hashed once. To save
//! round trips they are requested together, and the later responses wait in their streams.

use crate::client::Client;
use crate::conn::connection::{NodeConnection, TrackedTransfer};
use crate::conn::transport::BulkStream;
use crate::download::piece::ChunkSource;
use crate::error::invalid_response;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::MIB;
use dfs_core::types::{ChunkRange, NodeId};
use dfs_proto::call::{ClientCall, client as call};
use dfs_proto::{ClientRequest, Proof};
use futures::future::join_all;
use std::time::Duration;

/// How long an owner may send nothing before the next is tried.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A fragment is requested ahead only if no more than this is then in flight from its node. Unread
/// responses must never fill the connection's window of 64 MiB, or the awaited one would starve.
const AHEAD_BYTES_MAX: u64 = 24 * MIB;
/// The same limit for a node within `LOCAL_ROUND_TRIP`, where a longer transfer dwarfs the round trip.
const LOCAL_AHEAD_BYTES_MAX: u64 = 4 * MIB;
const LOCAL_ROUND_TRIP: Duration = Duration::from_millis(2);

/// A node's response to a request for a range. The bytes follow on the stream.
pub(super) struct RangeResponse {
    pub(super) node: NodeId,
    pub(super) outboard: Bytes,
    pub(super) stream: Box<dyn BulkStream>,
    pub(super) transfer: TrackedTransfer,
}

/// Requests a range, and waits for the start of the response.
pub(super) async fn request_range(
    client: &Client,
    conn: &NodeConnection,
    proof: Proof,
    range: ChunkRange,
    stall_timeout: Duration,
) -> Result<RangeResponse> {
    let frame = client
        .rpc
        .encode_request(&ClientRequest::GetChunk { proof, range });
    let transfer = conn.track_transfer(range.len.into());
    let mut stream = conn.open(stall_timeout).await?;
    stream.send_frame(frame.bytes()).await?;
    let reply = stream.recv_response().await?;
    conn.record_response();
    let (len, outboard) = call::GetChunk::decode_response(&reply)?;
    if len != range.len {
        return Err(invalid_response("a chunk of the requested length"));
    }
    Ok(RangeResponse {
        node: conn.node,
        outboard,
        stream,
        transfer,
    })
}

/// Connects to the owners of consecutive fragments at once, and requests as many as may be in flight.
/// Returns `None` for the others, and for requests that failed.
pub(super) async fn request_ahead(
    client: &Client,
    fragments: &[ChunkSource],
) -> Vec<Option<RangeResponse>> {
    let mut requests = Vec::new();
    for source in fragments {
        let is_first = requests.is_empty();
        requests.push(async move {
            let owner = source.fragment_owner()?;
            let conn = client.rpc.pool().connect_unless_suspect(owner).await?;
            let bytes_max = if conn.distance() <= LOCAL_ROUND_TRIP {
                LOCAL_AHEAD_BYTES_MAX
            } else {
                AHEAD_BYTES_MAX
            };
            let in_flight = conn.load.lock().in_flight_bytes() + u64::from(source.range.len);
            if !is_first && in_flight > bytes_max {
                return None;
            }
            let response = request_range(client, &conn, source.proof, source.range, STALL_TIMEOUT);
            response.await.ok()
        });
    }
    join_all(requests).await
}
