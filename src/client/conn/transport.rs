//! The transport traits through which the client reaches nodes. Production uses `dfs_net`; the
//! client's tests use an in-memory cluster. No other part of the client depends on QUIC.

use bytes::Bytes;
use dfs_core::config::Congestion;
use dfs_core::error::Result;
use dfs_core::types::CaGeneration;
use dfs_env::Env;
use dfs_net::{ALPN_CLIENT, ClientTls, Connection, Endpoint, EndpointOptions, Stream};
use dfs_net::{LocalConnection, LocalEndpoint};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::OnceCell;

/// A node that has acknowledged bulk data within this time, plus a round trip, is receiving.
const DELIVERING_WITHIN: Duration = Duration::from_millis(250);

/// Opens connections.
pub(crate) trait Dialer: Send + Sync {
    /// Connects to `to`. Fails with `unavailable` on a timeout, and with `denied` if the node is not
    /// trusted.
    fn dial(&self, to: SocketAddr, timeout: Duration) -> BoxFuture<'_, Result<Dialled>>;
    /// Sets the certificate for future connections.
    fn set_tls(&self, tls: ClientTls);
}

/// A new connection, on which requests may be sent before the node has accepted the identity.
pub(crate) struct Dialled {
    pub(crate) transport: Arc<dyn Transport>,
    /// Must run for any request to be served. Fails with `denied` if the identity is rejected.
    pub(crate) greeting: BoxFuture<'static, Result<()>>,
}

/// One connection to one node.
pub(crate) trait Transport: Send + Sync {
    /// Sends one request frame and returns the response frame. The timeout is a stall timeout: the
    /// transmission does not count.
    fn call<'a>(&'a self, request: &'a Bytes, timeout: Duration) -> BoxFuture<'a, Result<Bytes>>;
    /// Opens a stream for bulk data. Its operations fail once they have stalled for the timeout.
    fn open(&self, stall_timeout: Duration) -> BoxFuture<'_, Result<Box<dyn BulkStream>>>;
    /// Returns true if the connection is permanently closed.
    fn is_closed(&self) -> bool;
    /// Returns a counter that changes whenever a packet arrives, even a bare acknowledgement.
    fn received(&self) -> u64;
    /// Returns the current round-trip time estimate.
    fn round_trip(&self) -> Duration;
    /// Returns the round-trip time without any queue.
    fn distance(&self) -> Duration;
    /// Returns whether the node has acknowledged bulk data just now.
    fn is_delivering(&self) -> bool;
    /// Returns the bytes of bulk data that the node has acknowledged; `None` without a network.
    fn delivered_bytes(&self) -> Option<u64> {
        None
    }
    /// Returns the CA that the node's certificate names.
    fn issuer(&self) -> CaGeneration {
        CaGeneration::FIRST
    }
    /// Returns whether the node runs in this process.
    fn is_local(&self) -> bool {
        false
    }
}

/// A bidirectional stream of frames and raw bytes.
pub(crate) trait BulkStream: Send {
    fn send_frame<'a>(&'a mut self, frame: &'a [u8]) -> BoxFuture<'a, Result<()>>;
    fn send_bytes(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<()>>;
    /// Ends the request and receives the response frame.
    fn recv_response(&mut self) -> BoxFuture<'_, Result<Bytes>>;
    /// Appends at most `max` received bytes to `into`. Returns their number, or 0 at the end of the
    /// stream.
    fn recv_packets<'a>(
        &'a mut self,
        into: &'a mut Vec<Bytes>,
        max: usize,
    ) -> BoxFuture<'a, Result<usize>>;
}

/// Binds the client's local QUIC endpoint.
pub trait Bind: Send + Sync {
    /// Binds a client-only endpoint at `listen`; port 0 selects any free port.
    fn bind<'a>(&'a self, env: &'a Env, listen: SocketAddr) -> BoxFuture<'a, Result<Endpoint>>;
}

/// Sockets of the operating system.
pub(crate) struct OsSockets(pub(crate) Congestion);

impl Bind for OsSockets {
    fn bind<'a>(&'a self, env: &'a Env, listen: SocketAddr) -> BoxFuture<'a, Result<Endpoint>> {
        let options = EndpointOptions {
            congestion: self.0,
            ..EndpointOptions::default()
        };
        Endpoint::bind_with_options(env, listen, None, options).boxed()
    }
}

/// Dials over QUIC. Binds one local socket per address family, on first use.
pub(crate) struct QuicDialer {
    /// The node in this process, which is reached without QUIC.
    pub(crate) local: Option<LocalEndpoint>,
    env: Env,
    tls: RwLock<ClientTls>,
    sockets: Box<dyn Bind>,
    v4: OnceCell<Endpoint>,
    v6: OnceCell<Endpoint>,
}

impl QuicDialer {
    pub(crate) fn new(env: Env, tls: ClientTls, sockets: Box<dyn Bind>) -> Self {
        QuicDialer {
            local: None,
            env,
            tls: RwLock::new(tls),
            sockets,
            v4: OnceCell::new(),
            v6: OnceCell::new(),
        }
    }
}

impl Dialer for QuicDialer {
    fn dial(&self, to: SocketAddr, timeout: Duration) -> BoxFuture<'_, Result<Dialled>> {
        async move {
            if let Some(local) = self.local.as_ref().filter(|local| local.address() == to) {
                return Ok(Dialled {
                    transport: Arc::new(LocalTransport(local.connect(), AtomicU64::new(0))),
                    greeting: std::future::ready(Ok(())).boxed(),
                });
            }
            let (cell, listen): (_, SocketAddr) = match to {
                SocketAddr::V4(_) => (&self.v4, (Ipv4Addr::UNSPECIFIED, 0).into()),
                SocketAddr::V6(_) => (&self.v6, (Ipv6Addr::UNSPECIFIED, 0).into()),
            };
            let endpoint = cell
                .get_or_try_init(|| self.sockets.bind(&self.env, listen))
                .await?;
            let tls = self.tls.read().clone();
            let started = endpoint.start_connection(to, ALPN_CLIENT, &tls, timeout);
            let (connection, greeting) = started.await?;
            Ok(Dialled {
                transport: Arc::new(connection),
                greeting: greeting.boxed(),
            })
        }
        .boxed()
    }

    fn set_tls(&self, tls: ClientTls) {
        *self.tls.write() = tls;
    }
}

impl Transport for Connection {
    fn call<'a>(&'a self, request: &'a Bytes, timeout: Duration) -> BoxFuture<'a, Result<Bytes>> {
        self.call_vectored(std::slice::from_ref(request), timeout)
            .boxed()
    }

    fn open(&self, stall_timeout: Duration) -> BoxFuture<'_, Result<Box<dyn BulkStream>>> {
        async move {
            let stream = self.open_with_stall_timeout(stall_timeout).await?;
            Ok(Box::new(stream) as Box<dyn BulkStream>)
        }
        .boxed()
    }

    fn is_closed(&self) -> bool {
        Connection::is_closed(self)
    }

    fn issuer(&self) -> CaGeneration {
        Connection::issuer(self)
    }

    fn received(&self) -> u64 {
        Connection::datagrams_received(self)
    }

    fn round_trip(&self) -> Duration {
        Connection::rtt(self)
    }

    fn distance(&self) -> Duration {
        self.min_rtt()
    }

    fn is_delivering(&self) -> bool {
        self.has_delivered_within(DELIVERING_WITHIN + self.rtt())
    }

    fn delivered_bytes(&self) -> Option<u64> {
        Some(self.activity().delivered_bytes())
    }
}

/// A connection to the node in this process, and the counter for [`Transport::received`].
struct LocalTransport(LocalConnection, AtomicU64);

impl Transport for LocalTransport {
    fn call<'a>(&'a self, request: &'a Bytes, timeout: Duration) -> BoxFuture<'a, Result<Bytes>> {
        let request = std::slice::from_ref(request);
        self.0.call_vectored(request, timeout).boxed()
    }

    fn open(&self, stall_timeout: Duration) -> BoxFuture<'_, Result<Box<dyn BulkStream>>> {
        async move {
            let stream = self.0.open_with_stall_timeout(stall_timeout).await?;
            Ok(Box::new(stream) as Box<dyn BulkStream>)
        }
        .boxed()
    }

    fn is_closed(&self) -> bool {
        false
    }

    /// The node is alive for as long as its client is.
    fn received(&self) -> u64 {
        self.1.fetch_add(1, Ordering::Relaxed)
    }

    fn round_trip(&self) -> Duration {
        Duration::ZERO
    }

    fn distance(&self) -> Duration {
        Duration::ZERO
    }

    fn is_delivering(&self) -> bool {
        false
    }

    fn is_local(&self) -> bool {
        true
    }
}

impl BulkStream for Stream {
    fn send_frame<'a>(&'a mut self, frame: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        Stream::send_frame(self, frame).boxed()
    }
    fn recv_response(&mut self) -> BoxFuture<'_, Result<Bytes>> {
        Stream::recv_response(self).boxed()
    }
    fn send_bytes(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        self.send_request_bytes(bytes).boxed()
    }
    fn recv_packets<'a>(
        &'a mut self,
        into: &'a mut Vec<Bytes>,
        max: usize,
    ) -> BoxFuture<'a, Result<usize>> {
        Stream::recv_packets(self, into, max).boxed()
    }
}
