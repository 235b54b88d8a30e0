//! The transport of the in-memory test cluster: connections and bulk streams.

use crate::conn::transport::{BulkStream, Dialer, Dialled, Transport};
use crate::testing::{NodeState, PIECE, PORT, State, TestCluster};
use bytes::{Bytes, BytesMut};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkHash, ChunkId, ChunkRange, NodeId};
use dfs_core::{codec, outboard};
use dfs_net::ClientTls;
use dfs_proto::{ClientRequest, ClientResponse, RequestHeader};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

impl Dialer for TestCluster {
    fn dial(&self, to: SocketAddr, timeout: Duration) -> BoxFuture<'_, Result<Dialled>> {
        async move {
            let node = NodeId(u64::from(to.port().saturating_sub(PORT)));
            let (latency, incarnation) = {
                let mut state = self.state();
                *state.counts.dials.entry(node).or_insert(0) += 1;
                (
                    state.latency_of(node),
                    state.nodes.get(&node).map(|node| node.incarnation),
                )
            };
            tokio::time::sleep(latency).await;
            let accepted = async {
                match incarnation {
                    Some(incarnation) => self.wait_until_running(node, incarnation).await,
                    None => std::future::pending().await,
                }
            };
            match tokio::time::timeout(timeout, accepted).await {
                Ok(true) => Ok(Dialled {
                    transport: Arc::new(TestTransport {
                        cluster: self.clone(),
                        node,
                        incarnation: incarnation.unwrap_or_default(),
                        received: Arc::default(),
                    }),
                    greeting: async { Ok(()) }.boxed(),
                }),
                _ => Err(Error::unavailable(format!(
                    "cannot reach {to} (no response)"
                ))),
            }
        }
        .boxed()
    }

    fn set_tls(&self, _: ClientTls) {}
}

#[derive(Clone)]
struct TestTransport {
    cluster: TestCluster,
    node: NodeId,
    incarnation: u64,
    received: Arc<AtomicU64>,
}

impl TestTransport {
    /// Serves a request of `bytes` bytes, whether or not the caller still waits for it. Adds the
    /// transmission times to `moving`.
    async fn serve(
        self,
        header: RequestHeader,
        request: ClientRequest,
        bytes: usize,
        moving: Arc<Mutex<Duration>>,
    ) -> Result<Bytes> {
        let lost = || Error::unavailable("the connection was lost").unknown_outcome();
        let (latency, work) = {
            let state = self.cluster.state();
            let work = match request {
                ClientRequest::Mutate { .. }
                | ClientRequest::FsckPart { .. }
                | ClientRequest::Gc { .. } => state.processing_time,
                _ => Duration::ZERO,
            };
            (state.latency_of(self.node), work)
        };
        let transmission_time = self.cluster.transmission_time(bytes);
        *moving.lock() += transmission_time;
        tokio::task::yield_now().await;
        tokio::time::sleep(latency + transmission_time).await;
        if !self
            .cluster
            .wait_until_running(self.node, self.incarnation)
            .await
        {
            return Err(lost());
        }
        if matches!(request, ClientRequest::Mutate { .. }) {
            self.cluster.state().admit_change()?;
        }
        tokio::time::sleep(work).await;
        if !self
            .cluster
            .wait_until_running(self.node, self.incarnation)
            .await
        {
            return Err(lost());
        }
        let response = match self.cluster.state().handle(self.node, &header, request) {
            Err(error) if error.may_have_happened => return Err(error),
            Err(error) => ClientResponse::Failed(error),
            Ok(response) => response,
        };
        let response: Bytes = codec::encode(&response).into();
        let transmission_time = self.cluster.transmission_time(response.len());
        *moving.lock() += transmission_time;
        tokio::time::sleep(latency + transmission_time).await;
        if !self
            .cluster
            .wait_until_running(self.node, self.incarnation)
            .await
        {
            return Err(lost());
        }
        self.received.fetch_add(1, Ordering::Relaxed);
        Ok(response)
    }
}

impl State {
    /// Executes all mutations of a `MutateMany`. If one response is lost, all are.
    pub(super) fn mutate_many(&mut self, node: NodeId, frames: &[Bytes]) -> Result<ClientResponse> {
        let mut responses = Vec::new();
        for frame in frames {
            let (header, request) = codec::decode(frame)?;
            responses.push(match self.handle(node, &header, request) {
                Err(error) if error.may_have_happened => Err(error),
                result => Ok(codec::encode_exact(
                    &result.unwrap_or_else(ClientResponse::Failed),
                )),
            });
        }
        let responses = responses.into_iter().collect::<Result<_>>()?;
        Ok(ClientResponse::MutatedMany(responses))
    }
}

impl Transport for TestTransport {
    fn call<'a>(&'a self, request: &'a Bytes, timeout: Duration) -> BoxFuture<'a, Result<Bytes>> {
        async move {
            let request_bytes = request.len();
            let moving = Arc::new(Mutex::new(Duration::ZERO));
            let (header, request) = codec::decode(request)?;
            let served = self
                .clone()
                .serve(header, request, request_bytes, moving.clone());
            // A request that was sent is delivered even if the sender abandons it.
            #[allow(clippy::disallowed_methods)]
            let mut served = tokio::spawn(served);
            // The transmission does not count against the timeout.
            let mut limit = timeout;
            loop {
                if let Ok(response) = tokio::time::timeout(limit, &mut served).await {
                    return response.expect("a test node does not panic");
                }
                limit = std::mem::take(&mut *moving.lock());
                if limit.is_zero() {
                    return Err(Error::unavailable("timed out").unknown_outcome());
                }
            }
        }
        .boxed()
    }

    fn open(&self, stall_timeout: Duration) -> BoxFuture<'_, Result<Box<dyn BulkStream>>> {
        let stream = TestStream {
            transport: self.clone(),
            stall_timeout,
            request: None,
            bytes: BytesMut::new(),
            reset: false,
            dies: false,
        };
        async { Ok(Box::new(stream) as Box<dyn BulkStream>) }.boxed()
    }

    fn is_closed(&self) -> bool {
        self.cluster.state().node(self.node.0).incarnation != self.incarnation
    }

    fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    fn round_trip(&self) -> Duration {
        self.cluster.state().latency_of(self.node) * 2
    }

    fn distance(&self) -> Duration {
        self.round_trip()
    }

    fn is_delivering(&self) -> bool {
        false
    }
}

struct TestStream {
    transport: TestTransport,
    stall_timeout: Duration,
    request: Option<ClientRequest>,
    /// The bytes received for a chunk write, or still to send for a chunk read.
    bytes: BytesMut,
    reset: bool,
    /// The node freezes in the middle of this stream.
    dies: bool,
}

impl TestStream {
    /// Waits until the node is running, and counts one packet from it.
    async fn receive_packet(&self) -> Result<()> {
        let transport = &self.transport;
        let running = (transport.cluster).wait_until_running(transport.node, transport.incarnation);
        let running = tokio::time::timeout(self.stall_timeout, running).await;
        if !running.map_err(|_| stalled())? {
            return Err(Error::unavailable("the connection was lost"));
        }
        transport.received.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn reply(&mut self) -> Result<ClientResponse> {
        let Some(ClientRequest::GetRanges(ranges)) = self.request.clone() else {
            return self.reply_to(self.request.clone());
        };
        self.transport.cluster.state().counts.shared_gets += 1;
        let mut outboards = Vec::new();
        let mut bytes = BytesMut::new();
        for (proof, range) in ranges {
            let one = ClientRequest::GetChunk {
                proof,
                range,
                verify: false,
                span: 0..0,
            };
            if let ClientResponse::Chunk { outboard, .. } = self.reply_to(Some(one))? {
                outboards.push(outboard);
                bytes.extend_from_slice(&self.bytes);
            }
        }
        assert!(bytes.len() as u64 <= dfs_core::limits::RANGES_BYTES_MAX);
        self.bytes = bytes;
        Ok(ClientResponse::Outboards(outboards))
    }

    fn reply_to(&mut self, request: Option<ClientRequest>) -> Result<ClientResponse> {
        let cluster = self.transport.cluster.clone();
        let mut state = cluster.state();
        match request {
            Some(ClientRequest::PutChunk {
                chunk,
                len,
                ticket,
                ack,
                ..
            }) => {
                let hash = chunk.hash;
                state.verify(&ticket)?;
                state.admit_chunk()?;
                if state.faults.full || state.node(self.transport.node.0).full {
                    return Err(Error::new(Code::NoSpace, "the disk is full"));
                }
                let is_complete = self.bytes.len() == len as usize;
                if !is_complete || ChunkHash::of(&self.bytes) != hash {
                    return Err(Error::corrupt(
                        "the chunk does not match its length or hash",
                    ));
                }
                state.counts.acks.push(ack);
                state.store_chunk(self.transport.node, chunk, self.bytes.split().freeze())
            }
            Some(ClientRequest::GetChunk {
                proof,
                range,
                verify,
                span,
            }) => {
                state.counts.spans.push(span);
                let hash = range.chunk.hash;
                let offset = range.offset;
                let len = range.len;
                state.verify_range(&proof, &range)?;
                state.admit_chunk()?;
                let chunk = state.read_chunk(self.transport.node, hash, verify)?;
                if let Some(left) = state.faults.gets_until_death.get_mut(&self.transport.node) {
                    self.dies = *left == 0;
                    *left = left.saturating_sub(1);
                }
                if let Some(at) = state.faults.corrupt_at
                    && offset + len > at
                {
                    if offset + PIECE > at {
                        return Err(Error::corrupt("corrupt on disk"));
                    }
                    self.reset = true;
                }
                let from = offset as usize;
                let to = (offset + len) as usize;
                self.bytes = BytesMut::from(&chunk[from..to]);
                if state.faults.flipped > 0 {
                    state.faults.flipped -= 1;
                    self.bytes[0] ^= 1;
                }
                let outboard = outboard::from_chunk(&range, &chunk);
                Ok(ClientResponse::Chunk { len, outboard })
            }
            _ => Err(Error::failed("not a streaming request")),
        }
    }
}

impl State {
    fn latency_of(&self, node: NodeId) -> Duration {
        *self.faults.far_nodes.get(&node).unwrap_or(&self.latency)
    }

    /// Rejects a chunk transfer with `busy` if that fault is set.
    fn admit_chunk(&mut self) -> Result<()> {
        if self.faults.chunks_busy == 0 {
            return Ok(());
        }
        self.faults.chunks_busy -= 1;
        Err(Error::new(Code::Busy, "too many chunks at once"))
    }

    /// Rejects a change with `busy`, before reading it, if that fault is set.
    fn admit_change(&mut self) -> Result<()> {
        if self.faults.busy_before_read == 0 {
            return Ok(());
        }
        self.faults.busy_before_read -= 1;
        Err(Error::new(Code::Busy, "the request was not admitted"))
    }

    /// Stores a chunk on `node` and on its owners, except those that are frozen or full.
    fn store_chunk(
        &mut self,
        node: NodeId,
        chunk: ChunkId,
        bytes: Bytes,
    ) -> Result<ClientResponse> {
        let hash = chunk.hash;
        if !self.owners(&hash).contains(&node) {
            return Err(Error::new(Code::Redirect, "the chunk belongs elsewhere"));
        }
        if self.faults.chunks_until_down == Some(0) {
            return Err(Error::unavailable("going down"));
        }
        if let Some(left) = &mut self.faults.chunks_until_down {
            *left -= 1;
        }
        self.age_key();
        self.counts.chunks_put += 1;
        self.counts.chunk_bytes_put += bytes.len() as u64;
        let takes = |node: &NodeState| !node.frozen && !node.full;
        let mut copies = 0;
        for owner in self.owners(&hash) {
            let owner = self.node(owner.0);
            if takes(owner) && owner.chunks.insert(hash, bytes.clone()).is_none() {
                copies += 1;
            }
        }
        let proof = self.sign(ChunkRange::entire(chunk, bytes.len() as u32));
        Ok(ClientResponse::PutChunk { copies, proof })
    }

    /// Counts one chunk transfer towards the rotation of the ticket key.
    fn age_key(&mut self) {
        match &mut self.faults.chunks_until_new_key {
            Some(0) => {
                self.faults.chunks_until_new_key = None;
                self.key_epoch += 1;
            }
            Some(left) => *left -= 1,
            None => {}
        }
    }

    fn read_chunk(&mut self, node: NodeId, hash: ChunkHash, is_verified: bool) -> Result<Bytes> {
        self.age_key();
        self.counts.chunks_got += 1;
        self.counts.verified_gets += u32::from(is_verified);
        *self.counts.gets.entry(node).or_insert(0) += 1;
        let is_corrupt = self.node(node.0).corrupt.contains(&hash);
        if is_corrupt {
            self.counts.corrupt_gets.insert((node, hash), is_verified);
        }
        match self.node(node.0).chunks.get(&hash) {
            _ if is_corrupt && is_verified => Err(Error::corrupt("corrupt on disk")),
            Some(chunk) if is_corrupt => Ok(vec![7; chunk.len()].into()),
            Some(chunk) => Ok(chunk.clone()),
            None => Err(Error::not_found("no such chunk")),
        }
    }
}

impl BulkStream for TestStream {
    fn send_frame<'a>(&'a mut self, frame: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        async move {
            self.request = Some(ClientRequest::decode(frame)?.1);
            let mut state = self.transport.cluster.state();
            self.reset = state.faults.reset_streams > 0;
            state.faults.reset_streams = state.faults.reset_streams.saturating_sub(1);
            Ok(())
        }
        .boxed()
    }

    fn recv_response(&mut self) -> BoxFuture<'_, Result<Bytes>> {
        async move {
            if self.request.is_none() {
                return Err(Error::unavailable("the stream was reset"));
            }
            if self.transport.cluster.state().faults.chunk_streams_stall {
                tokio::time::sleep(self.stall_timeout).await;
                return Err(stalled());
            }
            self.receive_packet().await?;
            let response = self.reply().unwrap_or_else(ClientResponse::Failed);
            Ok(codec::encode(&response).into())
        }
        .boxed()
    }

    /// Accepts the bytes whether or not the node is alive, as QUIC does.
    fn send_bytes(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        async move {
            tokio::task::yield_now().await;
            if self.reset {
                self.request = None;
                return Err(Error::unavailable("the stream was reset"));
            }
            self.bytes.extend_from_slice(&bytes);
            Ok(())
        }
        .boxed()
    }

    fn recv_packets<'a>(
        &'a mut self,
        into: &'a mut Vec<Bytes>,
        max: usize,
    ) -> BoxFuture<'a, Result<usize>> {
        async move {
            tokio::task::yield_now().await;
            if self.reset && self.bytes.len() < 2_000 {
                return Err(Error::unavailable("the stream was reset"));
            }
            if self.dies && self.bytes.len() < 2_000 {
                self.transport.cluster.freeze(self.transport.node.0);
            }
            self.receive_packet().await?;
            let len = self.bytes.len().min(max).min(1_000);
            if len > 0 {
                into.push(self.bytes.split_to(len).freeze());
            }
            Ok(len)
        }
        .boxed()
    }
}

fn stalled() -> Error {
    Error::unavailable("the node stalled")
}
