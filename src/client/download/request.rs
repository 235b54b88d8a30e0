//! Requests ranges of chunks from nodes, for `fetch`.
//!
//! The data fragments of a range are received in order, so that each byte is hashed once. To save
//! round trips they are requested together, and the later responses wait in their streams.

use crate::api::error::{exactly, invalid_response};
use crate::client::Client;
use crate::conn::connection::{NodeConnection, TrackedTransfer};
use crate::conn::transport::BulkStream;
use crate::download::piece::ChunkSource;
use crate::rpc::call::Destination;
use crate::transfer::pacer::Pacer;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::MIB;
use dfs_core::types::{ChunkId, ChunkRange, NodeId};
use dfs_proto::ClientRequest;
use dfs_proto::call::{ClientCall, client as call};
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
/// Maximum number of candidate nodes accepted for one chunk.
const READERS_MAX: usize = 64;

/// A node's response to a request for a range. The bytes follow on the stream.
pub(super) struct RangeResponse {
    pub(super) node: NodeId,
    pub(super) outboard: Bytes,
    pub(super) stream: Box<dyn BulkStream>,
    pub(super) transfer: TrackedTransfer,
}

/// Who verifies a range. The client always does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VerifiedBy {
    Client,
    /// The node then repairs a corrupt copy.
    Both,
}

/// Requests a part of a source's range, and waits for the start of the response.
pub(super) async fn request_range(
    client: &Client,
    conn: &NodeConnection,
    source: &ChunkSource,
    range: ChunkRange,
    verified_by: VerifiedBy,
    stall_timeout: Duration,
) -> Result<RangeResponse> {
    let request = ClientRequest::GetChunk {
        proof: source.proof,
        range,
        verify: verified_by == VerifiedBy::Both,
        span: source.span.clone(),
    };
    let frame = client.rpc.encode_request(&request);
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
            let range = source.range;
            let verified_by = VerifiedBy::Client;
            let response = request_range(client, &conn, source, range, verified_by, STALL_TIMEOUT);
            response.await.ok()
        });
    }
    join_all(requests).await
}

/// Returns the nodes that may have a chunk, including handoff nodes.
pub(super) async fn readers_of(client: &Client, chunk: ChunkId) -> Result<Vec<NodeId>> {
    let request = call::ReadCandidates {
        chunks: vec![chunk],
    };
    let (candidates, nodes) = client.rpc.call(Destination::Any, request).await?;
    client.rpc.pool().learn_nodes(&nodes);
    let mut readers = exactly(1, candidates)?.remove(0);
    readers.truncate(READERS_MAX);
    Ok(readers)
}

/// Has every node that may have served a range verify its copy, and so repair a corrupt one. For a
/// mismatch that shows only after the response. Failures are ignored: the scrub finds the rest.
pub(super) async fn have_owners_verify(client: &Client, pacer: &Pacer, source: &ChunkSource) {
    for source in source.fragments() {
        let owners = match source.fragment_owner() {
            Some(owner) => vec![owner],
            None => source.owners.clone(),
        };
        let source = &source;
        let verify = |node| async move {
            let conn = client.rpc.pool().connect_unless_suspect(node).await?;
            let range = source.range;
            pacer.throttle(range.len.into()).await;
            let response = request_range(
                client,
                &conn,
                source,
                range,
                VerifiedBy::Both,
                STALL_TIMEOUT,
            );
            let mut stream = response.await.ok()?.stream;
            // A node verifies only as far as it sends.
            let mut missing = range.len as usize;
            while missing > 0 {
                let received = stream.recv_packets(&mut Vec::new(), missing).await;
                missing -= received.ok().filter(|bytes| *bytes > 0)?;
            }
            Some(())
        };
        join_all(owners.into_iter().map(verify)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::download::fetch::Fetcher;
    use crate::testing::TestCluster;
    use crate::tests::bytes;
    use dfs_core::types::{ChunkHash, Redundancy};
    use std::ops::Range;
    use tokio::time::Instant;

    /// Reads part of a 4+1 chunk of 2 MiB that every node can serve. Returns the requests per node.
    async fn read(cluster: &TestCluster, client: &Client, wanted: Range<u64>) -> [u32; 5] {
        let data = Bytes::from(bytes(4_099, 1).repeat(512)).slice(..2 << 20);
        let hash = ChunkHash::of(&data);
        for node in 1..=5 {
            cluster.state().node(node).chunks.insert(hash, data.clone());
        }
        let redundancy = Redundancy::erasure(4, 1).unwrap();
        let range = ChunkRange::entire(ChunkId { hash, redundancy }, data.len() as u32);
        let source = ChunkSource {
            range,
            file_offset: 0,
            proof: cluster.state().sign(range),
            owners: [5, 4, 3, 2, 1].map(NodeId).to_vec(),
            span: 0..0,
        };
        let source = source.groups_of(&wanted);
        let pacer = Pacer::new(64 * MIB, None);
        let fetcher = Fetcher {
            client,
            version: None,
            pacer: &pacer,
        };
        let read = fetcher.read(&source, &mut |_| {}).await.unwrap();
        assert!(
            read[source.position_of(&wanted)] == data[wanted.start as usize..wanted.end as usize]
        );
        let gets = cluster.counts().gets;
        [5, 4, 3, 2, 1].map(|node| gets.get(&NodeId(node)).copied().unwrap_or(0))
    }

    #[tokio::test(start_paused = true)]
    async fn each_fragment_comes_from_its_owner_and_fails_over_alone() {
        let cluster = TestCluster::new(5);
        let client = cluster.client(None).await;
        assert_eq!(read(&cluster, &client, 0..2 * MIB).await, [1, 1, 1, 1, 0]);
        assert_eq!(read(&cluster, &client, MIB..MIB + 1).await, [0, 0, 1, 0, 0]);
        assert_eq!(
            read(&cluster, &client, MIB - 1..MIB + 1).await,
            [0, 1, 1, 0, 0]
        );

        cluster.faults(|faults| faults.flipped = 4);
        let requests = read(&cluster, &client, 0..2 * MIB).await;
        assert_eq!(requests.iter().sum::<u32>(), 8);

        cluster.freeze(3);
        for limit in [2 * STALL_TIMEOUT, STALL_TIMEOUT] {
            let started = Instant::now();
            read(&cluster, &client, 0..2 * MIB).await;
            assert!(started.elapsed() < limit, "{:?}", started.elapsed());
        }
    }
}
