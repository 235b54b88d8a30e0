//! Accepts connections, authenticates and admits their peers, and passes their streams to the
//! service. Called by `Endpoint`.

use crate::budget::{Budget, Permit};
use crate::error::{abort, close};
use crate::greeting::{GREETING_BYTES_MAX, respond_to_greeting};
use crate::options::EndpointOptions;
use crate::peer::{ALPN_JOIN, ALPN_NODE, Peer, authorize_protocol, issuer_of};
use crate::server::account::{Accounts, Budgets};
use crate::server::admission::{AdmissionCheck, AdmissionError, OldestCas};
use crate::server::registry::{AdmittedPeer, Registry, Usage};
use crate::server::service::{Incoming, Service};
use crate::settings::{
    HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, HANDSHAKES_PER_ADDRESS_MAX, HANDSHAKES_UNVALIDATED_MAX,
    JOINER_FRAME_BYTES_MAX, JOINER_FRAMES_KIB_MAX, JOINER_LIFETIME_MAX, JOINER_STREAMS_MAX,
    JOINERS_MAX, JOINS_PER_SECOND_MAX, RAISE_LIMIT_AFTER_STREAMS, WINDOW_BYTES,
};
use crate::stall::StallDetector;
use crate::stream::Stream;
use crate::stream::recv::FrameLimits;
use dfs_core::limits::{FRAME_BYTES_MAX, STREAMS_MAX};
use dfs_core::token_bucket::TokenBucket;
use dfs_env::Env;
use futures::FutureExt;
use parking_lot::Mutex;
use quinn::VarInt;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout};

/// How long to wait for an evicted connection to release its permit.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection limit for this kind of peer is reached.
struct LimitReached;

/// Frame budget for one greeting.
const GREETING_KIB: usize = 16;

/// State shared by all connections of an endpoint.
///
/// 1. Every connection holds a permit of `connections`, and until its greeting also one of
///    `handshakes`. A connection without a certificate also holds one of `joiners`. A user's
///    connection also holds one of `users`, through the user's account unless the user is an
///    administrator.
/// 2. Every stream that the service handles is counted in `active_streams`, and none starts after
///    `stop`.
/// 3. Every connection is in `open` before its admission check. A peer that is removed concurrently
///    is therefore rejected either by that check or by the next `recheck`.
pub(crate) struct Server {
    env: Env,
    pub(super) options: EndpointOptions,
    service: Arc<dyn Service>,
    pub(super) admission: Arc<dyn AdmissionCheck>,
    pub(crate) oldest_cas: Mutex<OldestCas>,
    /// Limited by the permits of `connections`.
    open: Arc<Registry>,
    /// Rate limit on join requests across all connections.
    joins: Mutex<TokenBucket>,
    connections: Arc<Semaphore>,
    handshakes: Arc<Semaphore>,
    joiners: Arc<Budget>,
    /// The budgets of all users combined.
    users: Budgets,
    pub(crate) accounts: Accounts,
    /// The peers with unfinished handshakes, by network.
    handshakes_by_address: Arc<Mutex<BTreeMap<IpAddr, Vec<SocketAddr>>>>,
    /// Frame memory for other nodes, in KiB.
    node_frames: Arc<Budget>,
    stopping: watch::Sender<bool>,
    /// Streams being served.
    active_streams: Arc<watch::Sender<usize>>,
}

/// Counts one active stream until dropped.
struct StreamGuard {
    all: Arc<watch::Sender<usize>>,
    /// `None` within the process, where no connection is evicted.
    usage: Option<Arc<Usage>>,
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.usage.iter().for_each(|usage| usage.end());
        self.all.send_modify(|count| *count -= 1);
    }
}

/// Counts one unfinished handshake of an address until dropped.
struct HandshakeGuard {
    all: Arc<Mutex<BTreeMap<IpAddr, Vec<SocketAddr>>>>,
    from: SocketAddr,
}

impl Drop for HandshakeGuard {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        if let Entry::Occupied(mut peers) = all.entry(network_of(self.from))
            && let Some(at) = peers.get().iter().position(|peer| *peer == self.from)
        {
            peers.get_mut().swap_remove(at);
            if peers.get().is_empty() {
                peers.remove();
            }
        }
    }
}

impl Server {
    pub(crate) fn new(
        env: Env,
        service: Arc<dyn Service>,
        admission: Arc<dyn AdmissionCheck>,
        options: EndpointOptions,
    ) -> Server {
        let permits = |count| Arc::new(Semaphore::new(count));
        let users = Budgets::for_all_users(&options);
        Server {
            env,
            options,
            service,
            admission,
            oldest_cas: Mutex::default(),
            open: Arc::default(),
            joins: Mutex::new(TokenBucket::per_second(JOINS_PER_SECOND_MAX)),
            connections: permits(options.connections_max()),
            handshakes: permits(HANDSHAKES_MAX),
            joiners: Budget::new(JOINERS_MAX),
            accounts: Accounts::new(&users, options),
            users,
            handshakes_by_address: Arc::default(),
            node_frames: Budget::new(options.frames_kib_max),
            stopping: watch::Sender::new(false),
            active_streams: Arc::new(watch::Sender::new(0)),
        }
    }

    /// Starts rejecting new connections and streams.
    pub(crate) fn stop(&self) {
        self.stopping.send_replace(true);
    }

    /// Waits until no stream is being served.
    pub(crate) async fn wait_idle(&self) {
        let mut active = self.active_streams.subscribe();
        // The sender lives in `self`, so waiting cannot fail.
        let _ = active.wait_for(|count| *count == 0).await;
    }

    /// Repeats the admission check for every open connection, closes the denied ones and returns
    /// their number.
    pub(crate) fn recheck(&self) -> usize {
        let mut closed = 0;
        for (connection, admitted) in self.open.all() {
            let verdict = match self.admission.admits(&admitted.peer) {
                Ok(()) | Err(AdmissionError::Unavailable(_)) => self.check_issuer(&admitted),
                denied => denied,
            };
            if let Err(rejection) = verdict {
                reject(&connection, &admitted, &rejection);
                closed += 1;
            }
        }
        closed
    }

    fn check_issuer(&self, admitted: &AdmittedPeer) -> Result<(), AdmissionError> {
        self.oldest_cas.lock().check(admitted.alpn, admitted.issuer)
    }

    /// Accepts connections until the endpoint is closed.
    pub(crate) async fn accept(self: Arc<Self>, endpoint: quinn::Endpoint) {
        while let Some(incoming) = endpoint.accept().await {
            let unfinished = HANDSHAKES_MAX - self.handshakes.available_permits();
            if unfinished >= HANDSHAKES_UNVALIDATED_MAX && incoming.may_retry() {
                // `retry` fails only for a validated address, which `may_retry` ruled out.
                let _ = incoming.retry();
                continue;
            }
            let Some(address_guard) = self.begin_handshake(incoming.remote_address()) else {
                // The client will retransmit its first packet.
                incoming.ignore();
                continue;
            };
            let permit = self.connections.clone().try_acquire_owned();
            let handshake = self.handshakes.clone().try_acquire_owned();
            let (Ok(permit), Ok(handshake), false) = (permit, handshake, *self.stopping.borrow())
            else {
                incoming.refuse();
                continue;
            };
            let handshake = (handshake, address_guard);
            let serving = self.clone().serve(incoming, permit, handshake);
            self.env
                .spawn
                .spawn("serve a connection", Box::pin(serving));
        }
    }

    pub(crate) fn has_unfinished_handshake(&self, from: SocketAddr) -> bool {
        let all = self.handshakes_by_address.lock();
        let from = canonical(from);
        // A node with several sockets dials from other ports than the one it listens on.
        let is_from =
            |peer: &SocketAddr| *peer == from || peer.ip() == from.ip() && !from.ip().is_loopback();
        all.get(&network_of(from))
            .is_some_and(|peers| peers.iter().any(is_from))
    }

    /// Counts a new handshake. Returns `None` if the address has too many unfinished ones.
    fn begin_handshake(&self, from: SocketAddr) -> Option<HandshakeGuard> {
        let from = canonical(from);
        let mut all = self.handshakes_by_address.lock();
        let peers = all.entry(network_of(from)).or_default();
        if peers.len() >= HANDSHAKES_PER_ADDRESS_MAX {
            return None;
        }
        peers.push(from);
        let all = self.handshakes_by_address.clone();
        Some(HandshakeGuard { all, from })
    }

    /// Serves one connection from its handshake until it ends.
    async fn serve(
        self: Arc<Self>,
        incoming: quinn::Incoming,
        _permit: OwnedSemaphorePermit,
        handshake: (OwnedSemaphorePermit, HandshakeGuard),
    ) {
        let remote = canonical(incoming.remote_address());
        let connection = match timeout(HANDSHAKE_TIMEOUT, incoming).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => return tracing::debug!(%remote, %error, "handshake failed"),
            Err(_) => return tracing::debug!(%remote, "handshake timed out"),
        };
        let Some((alpn, peer)) = authorize_protocol(&connection) else {
            tracing::debug!(%remote, "denied: this certificate is not allowed on this protocol");
            return connection.close(close::DENIED, b"");
        };
        let admitted = AdmittedPeer {
            account: self.accounts.for_peer(&peer),
            peer,
            issuer: issuer_of(&connection),
            remote,
            alpn,
        };
        let registration = self.open.register(&connection, &admitted);
        let verdict = self.admission.admits(&admitted.peer);
        if let Err(rejection) = verdict.and_then(|()| self.check_issuer(&admitted)) {
            return reject(&connection, &admitted, &rejection);
        }
        let Ok(_kind_permit) = self.acquire_connection_permit(&admitted).await else {
            return connection.close(close::BUSY, b"");
        };
        if !greet(&connection, remote, self.options.stall_timeout).await {
            return connection.close(close::MALFORMED, b"");
        }
        drop(handshake);
        let _window_permit = self.enlarge_windows(&connection, &admitted);
        tracing::debug!(%remote, peer = %admitted.peer, "connected");
        if admitted.peer == Peer::Anonymous {
            let served = self.accept_streams(&connection, &admitted, &registration.usage);
            let _ = timeout(JOINER_LIFETIME_MAX, served).await;
            connection.close(close::DONE, b"");
        } else {
            self.accept_streams(&connection, &admitted, &registration.usage)
                .await;
        }
    }

    /// Returns the budgets that apply to a user: those of the account, if there is one.
    fn budgets_for<'a>(&'a self, admitted: &'a AdmittedPeer) -> &'a Budgets {
        (admitted.account.as_ref()).map_or(&self.users, |account| &account.budgets)
    }

    /// Acquires a connection permit for this kind of peer. If the user's limit or the limit of all
    /// users is reached, evicts an idle connection.
    async fn acquire_connection_permit(
        &self,
        admitted: &AdmittedPeer,
    ) -> Result<Option<Permit>, LimitReached> {
        let permits = match admitted.peer {
            Peer::Node { .. } => return Ok(None),
            Peer::Anonymous => &self.joiners,
            Peer::User { .. } | Peer::Volume(_) => &self.budgets_for(admitted).connections,
        };
        let mut permit = Permit::new(permits.clone());
        if permit.try_acquire(1) {
            return Ok(Some(permit));
        }
        let latest = Instant::now().checked_sub(self.options.evict_idle_after);
        let latest = latest
            .filter(|_| admitted.peer != Peer::Anonymous)
            .ok_or(LimitReached)?;
        let is_evictable = |other: &AdmittedPeer| match &admitted.account {
            Some(own) if own.budgets.connections.is_exhausted() => {
                let account = other.account.as_ref();
                account.is_some_and(|account| Arc::ptr_eq(own, account))
            }
            Some(_) if self.accounts.budgets.connections.is_exhausted() => other.account.is_some(),
            _ => matches!(other.peer, Peer::User { .. } | Peer::Volume(_)),
        };
        let evicted = self
            .open
            .longest_idle(latest, is_evictable)
            .ok_or(LimitReached)?;
        evicted.close(close::BUSY, b"");
        if !permit.acquire(1, 0, EVICTION_TIMEOUT).await {
            return Err(LimitReached);
        }
        Ok(Some(permit))
    }

    /// Gives an authenticated peer the large flow-control windows, if the memory budget allows.
    fn enlarge_windows(
        &self,
        connection: &quinn::Connection,
        admitted: &AdmittedPeer,
    ) -> Option<Permit> {
        let mut permit = match admitted.peer {
            Peer::Anonymous => return None,
            Peer::Node { .. } => None,
            Peer::User { .. } | Peer::Volume(_) => Some(Permit::new(
                self.budgets_for(admitted).large_windows.clone(),
            )),
        };
        if permit.as_mut().is_some_and(|permit| !permit.try_acquire(1)) {
            return None;
        }
        connection.set_receive_window(VarInt::from_u32(WINDOW_BYTES));
        connection.set_send_window(u64::from(WINDOW_BYTES));
        permit
    }

    /// Returns the frame limits of one connection.
    pub(super) fn frame_limits(&self, admitted: &AdmittedPeer) -> FrameLimits {
        let connection_kib_max = self.options.connection_frames_kib_max();
        let (memory, frame_bytes_max) = match (&admitted.peer, &admitted.account) {
            (Peer::Anonymous, _) => {
                let memory = self.accounts.budgets.frames.child(JOINER_FRAMES_KIB_MAX);
                (memory, JOINER_FRAME_BYTES_MAX)
            }
            (_, Some(account)) => (account.budgets.frames.clone(), FRAME_BYTES_MAX),
            (Peer::Node { .. }, None) if admitted.alpn == ALPN_NODE => {
                let memory = self.node_frames.child(connection_kib_max);
                (memory, FRAME_BYTES_MAX)
            }
            // An administrator, or a node's gateway, which must not take the memory of Raft.
            (_, None) => {
                let memory = self.users.frames.child(connection_kib_max);
                (memory, FRAME_BYTES_MAX)
            }
        };
        FrameLimits {
            memory,
            connection_kib_max,
            frame_bytes_max,
        }
    }

    /// Returns whether another request may be served. Only join requests are rate-limited.
    fn is_within_rate_limit(&self, admitted: &AdmittedPeer) -> bool {
        admitted.alpn != ALPN_JOIN || self.joins.lock().try_take(self.env.clock.now())
    }

    /// Serves streams until the connection ends.
    async fn accept_streams(
        &self,
        connection: &quinn::Connection,
        admitted: &AdmittedPeer,
        usage: &Arc<Usage>,
    ) {
        let max = match admitted.peer {
            Peer::Anonymous => JOINER_STREAMS_MAX,
            _ => STREAMS_MAX as usize,
        };
        let permits = Arc::new(Semaphore::new(max));
        let limits = self.frame_limits(admitted);
        let stall_timeout = self.options.stall_timeout;
        let detector = StallDetector::new(connection, admitted.remote, None);
        let mut accepted = 0u32;
        loop {
            let Ok(permit) = permits.clone().acquire_owned().await else {
                return;
            };
            let halves = match connection.accept_bi().await {
                Ok(halves) => halves,
                Err(error) => {
                    return tracing::debug!(remote = %admitted.remote, %error, "disconnected");
                }
            };
            accepted = accepted.saturating_add(1);
            if accepted == RAISE_LIMIT_AFTER_STREAMS && admitted.peer != Peer::Anonymous {
                connection.set_max_concurrent_bi_streams(VarInt::from_u32(STREAMS_MAX));
            }
            let stream = Stream::new(halves, &detector, stall_timeout, Some(limits.clone()));
            self.start_stream(stream, admitted, Some(usage.clone()), permit);
        }
    }

    /// Serves a stream in a task of its own, which holds `permit`.
    pub(super) fn start_stream(
        &self,
        stream: Stream,
        admitted: &AdmittedPeer,
        usage: Option<Arc<Usage>>,
        permit: OwnedSemaphorePermit,
    ) {
        // Count the stream before checking `stopping`, so that `wait_idle` cannot miss it.
        self.active_streams.send_modify(|count| *count += 1);
        usage.iter().for_each(|usage| usage.begin());
        let all = self.active_streams.clone();
        let guard = StreamGuard { all, usage };
        if *self.stopping.borrow() || !self.is_within_rate_limit(admitted) {
            return stream.abort(abort::NOT_SERVED);
        }
        let serving = serve_stream(self.service.clone(), admitted.clone(), stream);
        // An async block would have space for `serving` twice.
        let task = serving.map(move |()| drop((guard, permit)));
        self.env.spawn.spawn("serve a stream", Box::pin(task));
    }
}

fn reject(connection: &quinn::Connection, admitted: &AdmittedPeer, rejection: &AdmissionError) {
    let AdmittedPeer { peer, remote, .. } = admitted;
    let (code, why) = rejection.close_reason();
    tracing::debug!(%remote, %peer, reason = %String::from_utf8_lossy(why), "rejected");
    connection.close(code, why);
}

async fn greet(
    connection: &quinn::Connection,
    remote: SocketAddr,
    stall_timeout: Duration,
) -> bool {
    let greeting = async {
        let halves = connection.accept_bi().await.ok()?;
        // The connection is not established yet, so accept no more than a greeting.
        let limits = FrameLimits {
            memory: Budget::new(GREETING_KIB),
            connection_kib_max: GREETING_KIB,
            frame_bytes_max: GREETING_BYTES_MAX,
        };
        let detector = StallDetector::new(connection, remote, None);
        let stream = Stream::new(halves, &detector, stall_timeout, Some(limits));
        respond_to_greeting(stream).await.ok()
    };
    matches!(timeout(HANDSHAKE_TIMEOUT, greeting).await, Ok(Some(())))
}

async fn serve_stream(service: Arc<dyn Service>, admitted: AdmittedPeer, mut stream: Stream) {
    match stream.wait_for_first_bytes().await {
        Ok(true) => {}
        // The stream ended without any bytes: nothing to serve.
        Ok(false) => return,
        Err(_) => return stream.abort(abort::STALLED),
    }
    let incoming = Incoming {
        peer: admitted.peer,
        issuer: admitted.issuer,
        remote: admitted.remote,
        alpn: admitted.alpn,
        stream,
        account: admitted.account,
    };
    service.serve(incoming).await;
}

/// Converts an IPv4-mapped address from a dual-stack socket to plain IPv4.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Returns the key for per-address limits: the IPv4 address, or the /64 prefix that an IPv6 site is
/// assigned.
fn network_of(address: SocketAddr) -> IpAddr {
    match address.ip().to_canonical() {
        IpAddr::V6(ip) => {
            let mut octets = ip.octets();
            octets[8..].fill(0);
            IpAddr::V6(Ipv6Addr::from(octets))
        }
        ip => ip,
    }
}
