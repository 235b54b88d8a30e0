//! One pooled connection to a node. Tracks the node's liveness and load from the traffic on it.

use crate::conn::first_reads::SentRead;
use crate::conn::liveness::Liveness;
use crate::conn::load::Load;
use crate::conn::transport::{BulkStream, Dialer, Transport};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::{CaGeneration, GroupId, NodeId};
use dfs_env::Clock;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Long polls on one QUIC connection. The other half of its streams stays free for other requests.
const POLLS_MAX: usize = dfs_core::limits::STREAMS_MAX as usize / 2;

/// A connection that has completed its hello.
pub(crate) struct NodeConnection {
    pub(crate) node: NodeId,
    pub(crate) address: SocketAddr,
    transport: Arc<dyn Transport>,
    /// The transports for long polls: `transport`, and more to the same node if that is full. Each
    /// poll holds a reference to the outer `Arc`.
    poll_transports: tokio::sync::Mutex<Vec<Arc<Arc<dyn Transport>>>>,
    clock: Arc<dyn Clock>,
    liveness: Mutex<Liveness>,
    pub(crate) load: Arc<Mutex<Load>>,
    /// When the connection was last used, by the client's clock.
    pub(crate) last_used: Mutex<Duration>,
    /// The last route query on this connection. Locked by the task that is running one.
    pub(crate) route_query: tokio::sync::Mutex<Option<RouteQuery>>,
}

/// A completed route query, whose result concurrent callers share.
pub(crate) struct RouteQuery {
    pub(crate) sent_at: Duration,
    /// The only shard queried; `None`: all shards.
    pub(crate) shard: Option<GroupId>,
    /// The result of the query.
    pub(crate) result: Result<()>,
}

impl NodeConnection {
    pub(crate) fn new(
        node: NodeId,
        address: SocketAddr,
        transport: Arc<dyn Transport>,
        clock: Arc<dyn Clock>,
        load: Arc<Mutex<Load>>,
    ) -> NodeConnection {
        NodeConnection {
            node,
            address,
            poll_transports: tokio::sync::Mutex::new(vec![Arc::new(transport.clone())]),
            transport,
            liveness: Mutex::default(),
            load,
            last_used: Mutex::new(clock.now()),
            clock,
            route_query: tokio::sync::Mutex::default(),
        }
    }

    /// Sends one request frame and returns the response frame.
    pub(crate) async fn call(&self, frame: &Bytes, timeout: Duration) -> Result<Bytes> {
        self.call_unless_sent(None, frame, timeout).await
    }

    /// Like [`NodeConnection::call`], but only waits for the response if the frame was `sent` on this
    /// connection.
    pub(crate) async fn call_unless_sent(
        &self,
        sent: Option<SentRead>,
        frame: &Bytes,
        timeout: Duration,
    ) -> Result<Bytes> {
        self.record_request();
        let reply = match sent.filter(|sent| sent.is_on(&self.transport)) {
            Some(sent) => sent.response().await,
            None => self.transport.call(frame, timeout).await,
        };
        if reply.is_ok() {
            self.record_response();
        }
        reply
    }

    /// Like [`NodeConnection::call`], for a request that the node may hold for a long time. The node
    /// does not count as unresponsive meanwhile.
    pub(crate) async fn poll(
        &self,
        dialer: &dyn Dialer,
        frame: &Bytes,
        timeout: Duration,
    ) -> Result<Bytes> {
        *self.last_used.lock() = self.clock.now();
        let transport = self.poll_transport(dialer, timeout).await?;
        let reply = transport.call(frame, timeout).await;
        match reply {
            Ok(_) => self.record_response(),
            Err(_) => self.record_request(),
        }
        reply
    }

    async fn poll_transport(
        &self,
        dialer: &dyn Dialer,
        timeout: Duration,
    ) -> Result<Arc<Arc<dyn Transport>>> {
        // Many polls may be queued behind one dial that fails.
        let all = tokio::time::timeout(timeout, self.poll_transports.lock()).await;
        let mut all = all.map_err(|_| self.no_response_error())?;
        all.retain(|transport| !transport.is_closed());
        if let Some(free) = all.iter().find(|it| Arc::strong_count(it) <= POLLS_MAX) {
            return Ok(free.clone());
        }
        let dialled = dialer.dial(self.address, timeout).await?;
        dialled.greeting.await?;
        let new = Arc::new(dialled.transport);
        all.push(new.clone());
        Ok(new)
    }

    /// Opens a bulk stream. The caller must call [`NodeConnection::record_response`] whenever it
    /// receives data.
    pub(crate) async fn open(&self, stall_timeout: Duration) -> Result<Box<dyn BulkStream>> {
        self.record_request();
        self.transport.open(stall_timeout).await
    }

    /// Returns the current round-trip time estimate.
    pub(crate) fn round_trip(&self) -> Duration {
        self.transport.round_trip()
    }

    /// Returns the round-trip time without any queue.
    pub(crate) fn distance(&self) -> Duration {
        self.transport.distance()
    }

    /// Returns the bytes of bulk data that the node has acknowledged; `None` without a network.
    pub(crate) fn delivered_bytes(&self) -> Option<u64> {
        self.transport.delivered_bytes()
    }

    /// Returns the CA that the node's certificate names.
    pub(crate) fn issuer(&self) -> CaGeneration {
        self.transport.issuer()
    }

    /// Returns whether the node runs in this process.
    pub(crate) fn is_local(&self) -> bool {
        self.transport.is_local()
    }

    fn record_request(&self) {
        let now = self.clock.now();
        *self.last_used.lock() = now;
        self.liveness.lock().record_request(now);
    }

    /// Records that data was received from the node.
    pub(crate) fn record_response(&self) {
        self.liveness.lock().record_response();
    }

    /// Returns true if a request was sent a while ago and nothing has been received since. A node that
    /// is receiving bulk data need not have responded yet.
    pub(crate) fn is_unresponsive(&self) -> bool {
        let now = self.clock.now();
        let round_trip = self.distance();
        self.liveness.lock().is_unresponsive(now, round_trip) && !self.transport.is_delivering()
    }

    /// Returns the error for a node that did not respond.
    pub(crate) fn no_response_error(&self) -> Error {
        Error::unavailable(format!("no response from {}", self.address))
    }

    /// Returns a counter that changes whenever a packet arrives, even a bare acknowledgement.
    pub(crate) fn received(&self) -> u64 {
        self.transport.received()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.transport.is_closed()
    }

    /// Adds a transfer of `bytes` to the node's load until the returned guard is dropped.
    pub(crate) fn track_transfer(&self, bytes: u64) -> TrackedTransfer {
        self.load.lock().begin(bytes, self.clock.now());
        TrackedTransfer {
            load: Arc::clone(&self.load),
            clock: Arc::clone(&self.clock),
            remaining_bytes: bytes,
        }
    }
}

/// A transfer in flight, counted in its node's load.
pub(crate) struct TrackedTransfer {
    load: Arc<Mutex<Load>>,
    clock: Arc<dyn Clock>,
    remaining_bytes: u64,
}

impl TrackedTransfer {
    pub(crate) fn advance(&mut self, bytes: u64) {
        let bytes = bytes.min(self.remaining_bytes);
        self.remaining_bytes -= bytes;
        self.load.lock().advance(bytes, self.clock.now());
    }
}

impl Drop for TrackedTransfer {
    fn drop(&mut self) {
        self.load.lock().cancel(self.remaining_bytes);
    }
}
