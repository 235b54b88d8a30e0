//! The endpoint: the UDP sockets on which a process dials out and, if it is a node, accepts
//! connections. Called by `client` and `node`.

use crate::connection::Connection;
use crate::endpoint_config::{endpoint_config, random32};
use crate::error::{self, close, malformed};
use crate::greeting::send_greeting;
use crate::link::Link;
use crate::options::EndpointOptions;
use crate::peer::{ALPN_JOIN, ALPN_NODE, Peer, peer_of};
use crate::resolve::resolve_all;
use crate::runtime::YieldingRuntime;
use crate::server::accept::Server;
use crate::server::account::Account;
use crate::server::admission::OldestCas;
use crate::server::local::LocalEndpoint;
use crate::server::service::ServerParts;
use crate::settings::{BULK_CONNECTIONS_MAX, INCOMING_MAX, LINGER_TIMEOUT, Role, transport};
use crate::socket::{self, ListenSocket};
use crate::stall::StallDetector;
use crate::stream::Stream;
use crate::tls::config::{ClientTls, SERVER_NAME, ServerTls};
use crate::udp;
use dfs_core::config::Congestion;
use dfs_core::error::{Error, Result};
use dfs_env::Env;
use futures::future::join_all;
use quinn::{AsyncUdpSocket, ConnectError, ConnectionId, Runtime};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A bound socket, cheap to clone. It stays open until [`Endpoint::close`]; dropping it does not
/// stop serving.
#[derive(Clone)]
pub struct Endpoint {
    /// The sockets on the bound address, followed by those that only dial.
    sockets: Arc<[quinn::Endpoint]>,
    /// The positions in `sockets` from which this endpoint dials, and bulk data is sent.
    dial_from: usize,
    bulk_from: Range<usize>,
    env: Env,
    local: SocketAddr,
    socket_buffer_bytes: Option<u64>,
    stall_timeout: Duration,
    congestion: Congestion,
    link: Link,
    listener: Option<Listener>,
}

/// The server side of an endpoint and the configuration that it was bound with.
#[derive(Clone)]
struct Listener {
    server: Arc<Server>,
    config: Arc<quinn::ServerConfig>,
    /// The number of sockets that accept connections.
    sockets: usize,
}

impl Endpoint {
    /// Binds a UDP socket and starts serving, unless `server` is `None` (client only). Must be
    /// called within a tokio runtime.
    ///
    /// # Errors
    /// `failed` or `denied` if the address cannot be bound, `corrupt` for unusable credentials.
    pub async fn bind(
        env: &Env,
        listen: SocketAddr,
        server: Option<ServerParts>,
    ) -> Result<Endpoint> {
        Self::bind_with_options(env, listen, server, EndpointOptions::default()).await
    }

    /// Like [`Endpoint::bind`], with other limits than the defaults.
    pub async fn bind_with_options(
        env: &Env,
        listen: SocketAddr,
        server: Option<ServerParts>,
        options: EndpointOptions,
    ) -> Result<Endpoint> {
        Self::on_listen_socket(env, &ListenSocket::bind(listen)?, server, options)
    }

    /// Starts serving on a socket that is bound already. An earlier endpoint on it receives nothing
    /// from now on, so close that first.
    ///
    /// # Errors
    /// `corrupt` for unusable credentials.
    pub fn serve(env: &Env, socket: &ListenSocket, server: ServerParts) -> Result<Endpoint> {
        Self::on_listen_socket(env, socket, Some(server), EndpointOptions::default())
    }

    /// Like [`Endpoint::serve`], with other limits than the defaults.
    pub fn on_listen_socket(
        env: &Env,
        socket: &ListenSocket,
        server: Option<ServerParts>,
        options: EndpointOptions,
    ) -> Result<Endpoint> {
        let runtime = Arc::new(YieldingRuntime::current());
        let listening = options.listen_sockets.max(1);
        let dialling = match listening {
            1 => 0,
            _ => 1 + listening.min(BULK_CONNECTIONS_MAX),
        };
        let bind_all = || -> std::io::Result<Vec<_>> {
            let others = (0..dialling).map(|_| socket.on_another_port());
            let all = socket.share(listening)?.into_iter().map(Ok).chain(others);
            all.map(|it| udp::Socket::new(it?)).collect()
        };
        let failed = |e| Error::io("listen on UDP", socket.local_addr().to_string(), &e);
        let sockets = bind_all().map_err(failed)?;
        socket.hand_over(&sockets);
        let sockets = Vec::from_iter(sockets.into_iter().map(|it| it as Arc<dyn AsyncUdpSocket>));
        let mut endpoint = Self::on_sockets(env, sockets, runtime, server, options)?;
        endpoint.socket_buffer_bytes = socket.buffer_bytes();
        if dialling > 0 {
            endpoint.dial_from = listening;
            endpoint.bulk_from = listening + 1..listening + dialling;
        }
        Ok(endpoint)
    }

    /// Returns how many connections for bulk data to one peer are useful: at least one.
    pub fn bulk_connections(&self) -> usize {
        self.bulk_from.len()
    }

    /// Returns this endpoint, dialling from the socket of one of the [`Endpoint::bulk_connections`].
    /// Each has its own port, so that the queues of a network card and the links of a bond share them.
    pub fn for_bulk(&self, index: usize) -> Endpoint {
        Endpoint {
            dial_from: self.bulk_from.start + index % self.bulk_connections(),
            ..self.clone()
        }
    }

    /// Resolves a `HOST:PORT` to its first address, preferably of an IP version that this endpoint
    /// can send to.
    ///
    /// # Errors
    /// As for [`resolve_all`].
    pub async fn resolve(&self, address: &str) -> Result<SocketAddr> {
        let found = resolve_all(&self.env, address, usize::MAX).await?;
        let is_dual_stack = self.local.is_ipv6() && self.local.ip().is_unspecified();
        let is_usable = |to: &&SocketAddr| is_dual_stack || to.is_ipv6() == self.local.is_ipv6();
        Ok(*found.iter().find(is_usable).unwrap_or(&found[0]))
    }

    /// Returns the local address of the route to `to`, or `None` if there is no route. Sends
    /// nothing.
    pub fn local_ip_for(to: SocketAddr) -> Option<IpAddr> {
        socket::local_ip_for(to)
    }

    /// Like [`Endpoint::bind_with_options`], with a socket and runtime supplied by the caller. Used
    /// by simulations.
    pub fn on_socket(
        env: &Env,
        socket: Arc<dyn AsyncUdpSocket>,
        runtime: Arc<dyn Runtime>,
        server: Option<ServerParts>,
        options: EndpointOptions,
    ) -> Result<Endpoint> {
        Self::on_sockets(env, vec![socket], runtime, server, options)
    }

    /// Serves on the first `options.listen_sockets` of these sockets, and dials from the first.
    fn on_sockets(
        env: &Env,
        sockets: Vec<Arc<dyn AsyncUdpSocket>>,
        runtime: Arc<dyn Runtime>,
        server: Option<ServerParts>,
        options: EndpointOptions,
    ) -> Result<Endpoint> {
        let failed = |e: std::io::Error| Error::failed(format!("cannot use the UDP socket ({e})"));
        let local = sockets[0].local_addr().map_err(failed)?;
        // Derived once. Renewing the credentials does not change it (see the crate documentation).
        let mut secret = match &server {
            Some(parts) => *parts.tls.secret(),
            None => random32(&*env.rng),
        };
        let listener = server
            .map(|parts| Listener::new(env, parts, options))
            .transpose()?;
        let link = Link::default();
        let mut endpoints = Vec::new();
        for socket in sockets {
            let serving = (listener.as_ref()).filter(|it| endpoints.len() < it.sockets);
            let socket = match &listener {
                Some(_) => socket,
                None => link.meter(socket),
            };
            let quic = quinn::Endpoint::new_with_abstract_socket(
                endpoint_config(&secret, env),
                serving.map(|listener| (*listener.config).clone()),
                socket,
                runtime.clone(),
            );
            let quic = quic.map_err(failed)?;
            if let Some(Listener { server, .. }) = serving {
                let accepting = server.clone().accept(quic.clone());
                env.spawn.spawn("accept connections", Box::pin(accepting));
            }
            endpoints.push(quic);
            // With one key for all, a stray packet would make a socket reset another's connection.
            secret = blake3::derive_key("dfs 1 quic next socket", &secret);
        }
        Ok(Endpoint {
            sockets: endpoints.into(),
            dial_from: 0,
            bulk_from: 0..1,
            env: env.clone(),
            local,
            socket_buffer_bytes: None,
            stall_timeout: options.stall_timeout,
            congestion: options.congestion,
            link,
            listener,
        })
    }

    /// Serves new connections with the node's renewed credentials. Open connections are unaffected.
    ///
    /// # Errors
    /// `corrupt` for unusable credentials, `failed` if the endpoint does not serve.
    pub fn renew(&self, tls: &ServerTls) -> Result<()> {
        let Some(listener) = &self.listener else {
            return Err(Error::failed("this endpoint does not serve"));
        };
        // Keep everything else, including the address validation key, so that tokens in flight stay
        // valid.
        let mut config = (*listener.config).clone();
        config.crypto = Arc::new(tls.quic(&self.env.clock)?);
        for socket in self.sockets.iter().take(listener.sockets) {
            socket.set_server_config(Some(config.clone()));
        }
        Ok(())
    }

    /// Rejects the certificates of older CAs from now on. [`Endpoint::recheck`] closes their
    /// connections.
    pub fn set_oldest_cas(&self, oldest: OldestCas) {
        if let Some(listener) = &self.listener {
            let mut known = listener.server.oldest_cas.lock();
            known.nodes = known.nodes.max(oldest.nodes);
            known.clients = known.clients.max(oldest.clients);
        }
    }

    /// Repeats the admission check for every open inbound connection, closes the denied ones and
    /// returns their number. Call it after a node or user was removed.
    pub fn recheck(&self) -> usize {
        self.listener
            .as_ref()
            .map_or(0, |listener| listener.server.recheck())
    }

    /// Returns the account that this peer's connections share; `None` if it is exempt from per-user
    /// limits, or if the endpoint does not serve.
    pub fn account(&self, peer: &Peer) -> Option<Arc<Account>> {
        self.listener.as_ref()?.server.accounts.for_peer(peer)
    }

    /// Returns this endpoint for a caller within the process, whose streams are served as those of
    /// `peer`; `None` if the endpoint does not serve.
    pub fn local(&self, peer: Peer) -> Option<LocalEndpoint> {
        let mut address = self.local;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        Some(LocalEndpoint {
            server: self.listener.as_ref()?.server.clone(),
            peer,
            address,
        })
    }

    /// Returns whether a handshake from this address is in progress. The address is not
    /// authenticated, so use this only for diagnosis.
    pub fn has_unfinished_handshake(&self, from: SocketAddr) -> bool {
        let listener = self.listener.as_ref();
        listener.is_some_and(|listener| listener.server.has_unfinished_handshake(from))
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Returns the size of the smaller socket buffer; `None` for a simulated socket.
    pub fn socket_buffer_bytes(&self) -> Option<u64> {
        self.socket_buffer_bytes
    }

    /// Returns the meter of this endpoint's bulk data.
    pub fn link(&self) -> Link {
        self.link.clone()
    }

    /// Connects using one of the ALPN protocols. Returns once the node has accepted the identity.
    ///
    /// # Errors
    /// `unavailable` if the node does not respond in time or accepts no more connections, `denied`
    /// if either side does not trust the other, `usage` for an invalid address.
    pub async fn connect(
        &self,
        to: SocketAddr,
        alpn: &'static [u8],
        tls: &ClientTls,
        deadline: Duration,
    ) -> Result<Connection> {
        let (connection, greeting) = self.start_connection(to, alpn, tls, deadline).await?;
        greeting.await.map(|()| connection)
    }

    /// Like [`Endpoint::connect`], but returns after the TLS handshake, so that requests can travel
    /// with the greeting. The caller must run the returned greeting, which says whether the node has
    /// accepted the identity. The node serves no request before that.
    pub async fn start_connection(
        &self,
        to: SocketAddr,
        alpn: &'static [u8],
        tls: &ClientTls,
        deadline: Duration,
    ) -> Result<(Connection, impl Future<Output = Result<()>> + Send + use<>)> {
        let config = self.client_config(alpn, tls)?;
        let connecting = self.sockets[self.dial_from]
            .connect_with(config, to, SERVER_NAME)
            .map_err(|e| connect_failed(&e, to))?;
        let link = self.listener.is_none().then(|| self.link());
        let handshake = client_handshake(connecting, to, tls.is_pinned(), self.stall_timeout, link);
        let timed_out = move |_| {
            Error::unavailable(format!(
                "cannot reach {to} (no response within {deadline:.1?})"
            ))
        };
        let started = Instant::now();
        let answered = timeout(deadline, handshake).await.map_err(timed_out)?;
        let (connection, first) = answered.map_err(error::from_reached_node)?;
        let greeting = timeout(
            deadline.saturating_sub(started.elapsed()),
            send_greeting(first, to),
        );
        let greeting = async move {
            let greeted = greeting.await.map_err(timed_out).flatten();
            greeted.map_err(error::from_reached_node)
        };
        Ok((connection, greeting))
    }

    fn client_config(&self, alpn: &[u8], tls: &ClientTls) -> Result<quinn::ClientConfig> {
        if tls.is_pinned() && alpn != ALPN_JOIN {
            // Servers present the CA certificate only on the join protocol.
            return Err(Error::usage("a token can only be used for joining"));
        }
        let role = if alpn == ALPN_NODE {
            Role::Peer
        } else {
            Role::Client
        };
        let mut config = quinn::ClientConfig::new(Arc::new(tls.quic(alpn, &self.env.clock)?));
        config.transport_config(Arc::new(transport(
            role,
            self.congestion,
            Some(self.link()),
        )));
        let rng = self.env.rng.clone();
        config.initial_dst_cid_provider(Arc::new(move || ConnectionId::new(&rng.bytes16())));
        Ok(config)
    }

    /// Shuts down gracefully. New connections and streams are rejected as "not executed". Streams
    /// in flight get up to `grace` to finish, then everything is closed. Returns once the peers
    /// have been notified.
    pub async fn close(&self, grace: Duration) {
        if let Some(Listener { server, .. }) = &self.listener {
            server.stop();
            // Streams that outlast the grace period are aborted below.
            let _ = timeout(grace, server.wait_idle()).await;
        }
        for socket in self.sockets.iter() {
            socket.close(close::STOPPING, b"");
        }
        let idle = join_all(self.sockets.iter().map(quinn::Endpoint::wait_idle));
        let _ = timeout(LINGER_TIMEOUT, idle).await;
    }
}

impl Listener {
    fn new(env: &Env, parts: ServerParts, options: EndpointOptions) -> Result<Listener> {
        let mut config = quinn::ServerConfig::with_crypto(Arc::new(parts.tls.quic(&env.clock)?));
        config.transport_config(Arc::new(transport(Role::Server, options.congestion, None)));
        config.max_incoming(INCOMING_MAX);
        let server = Server::new(env.clone(), parts.service, parts.admission, options);
        Ok(Listener {
            server: Arc::new(server),
            config: Arc::new(config),
            sockets: options.listen_sockets.max(1),
        })
    }
}

/// Completes the handshake, and opens the first stream for the greeting.
async fn client_handshake(
    connecting: quinn::Connecting,
    to: SocketAddr,
    pinned: bool,
    stall_timeout: Duration,
    link: Option<Link>,
) -> Result<(Connection, Stream)> {
    let failed = |e| {
        if pinned {
            error::from_join_error(&e, to)
        } else {
            error::from_connection_error(&e, to)
        }
    };
    let connection = connecting.await.map_err(failed)?;
    let peer = match peer_of(&connection) {
        Some(peer @ Peer::Node { .. }) => peer,
        _ => return Err(malformed(to, "a certificate that is not a node's")),
    };
    let halves = connection.open_bi().await.map_err(failed)?;
    let detector = StallDetector::new(&connection, to, link);
    let first = Stream::new(halves, &detector, stall_timeout, None);
    let connection = Connection {
        inner: connection,
        peer,
        detector,
        stall_timeout,
    };
    Ok((connection, first))
}

fn connect_failed(error: &ConnectError, to: SocketAddr) -> Error {
    match error {
        ConnectError::InvalidRemoteAddress(_) => {
            Error::usage(format!("cannot connect to {to} (invalid remote address)"))
                .hint("use the HOST:PORT of a node, with the same IP version as the local address")
        }
        ConnectError::EndpointStopping => {
            Error::unavailable(format!("cannot connect to {to} (this process is stopping)"))
        }
        other => Error::unavailable(format!("cannot connect to {to} ({other})")),
    }
}
