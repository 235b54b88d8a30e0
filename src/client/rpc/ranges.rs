//! Short ranges of chunks that share a request with other ranges from the same node. A request costs
//! about as much processor time as 100 KiB of content, and a file has many short extents after random
//! writes. The caller verifies the bytes, and fails over.

use crate::api::error::exactly;
use crate::conn::connection::NodeConnection;
use crate::rpc::component::Rpc;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::{BATCH_BYTES_MAX, RANGES_BYTES_MAX, RANGES_MAX};
use dfs_core::types::ChunkRange;
use dfs_proto::call::{ClientCall, client as call};
use dfs_proto::{ClientRequest, Proof};
use std::sync::Arc;
use std::time::Duration;

/// A longer range would gain little, and is streamed instead.
const SHARED_BYTES_MAX: u64 = RANGES_BYTES_MAX / 4;

impl Rpc {
    /// Returns whether [`Rpc::read_shared`] takes this range.
    pub(crate) fn can_share_range(&self, range: ChunkRange) -> bool {
        u64::from(range.len) < SHARED_BYTES_MAX && !range.chunk.redundancy.is_erasure_coded()
    }

    /// Returns the outboard of a range, and its unverified bytes in consecutive parts.
    ///
    /// # Errors
    /// Those of `GetChunk`. A transient one may have been caused by another range.
    pub(crate) async fn read_shared(
        &self,
        conn: &Arc<NodeConnection>,
        (proof, range): (Proof, ChunkRange),
        stall_timeout: Duration,
    ) -> Result<(Bytes, Vec<Bytes>)> {
        let node = conn.node;
        let sender = (self.clone(), conn.clone());
        let send = move |ranges| {
            let (rpc, conn) = sender.clone();
            async move { rpc.get_ranges(&conn, ranges, stall_timeout).await }
        };
        // A batch then stays within both limits of a request.
        let cost = range.len as usize * BATCH_BYTES_MAX.div_ceil(RANGES_BYTES_MAX as usize);
        let cost = cost.max(BATCH_BYTES_MAX.div_ceil(RANGES_MAX));
        let batcher = &self.state.ranges;
        batcher
            .call(self.env(), node, cost, (proof, range), send)
            .await
    }

    async fn get_ranges(
        &self,
        conn: &NodeConnection,
        ranges: Vec<(Proof, ChunkRange)>,
        stall_timeout: Duration,
    ) -> Result<Vec<Result<(Bytes, Vec<Bytes>)>>> {
        let lengths = Vec::from_iter(ranges.iter().map(|(_, range)| range.len as usize));
        let frame = self.encode_request(&ClientRequest::GetRanges(ranges));
        let mut transfer = conn.track_transfer(lengths.iter().sum::<usize>() as u64);
        let mut stream = conn.open(stall_timeout).await?;
        stream.send_frame(frame.bytes()).await?;
        let outboards = call::GetRanges::decode_response(&stream.recv_response().await?)?;
        let mut results = Vec::new();
        for (outboard, mut missing) in exactly(lengths.len(), outboards)?.into_iter().zip(lengths) {
            let mut packets = Vec::new();
            while missing > 0 {
                let received = stream.recv_packets(&mut packets, missing).await?;
                if received == 0 {
                    return Err(Error::unavailable("the node sent only some of the ranges"));
                }
                conn.record_response();
                transfer.advance(received as u64);
                missing -= received;
            }
            results.push(Ok((outboard, packets)));
        }
        Ok(results)
    }
}
