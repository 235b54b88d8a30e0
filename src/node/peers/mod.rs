//! Connection pool to the other nodes: one connection to each for requests and up to four for bulk
//! data, opened on demand. Used by everything on a node that contacts a peer. It interprets no request
//! except the handshake.
//!
//! They are separate because flow control stalls a connection whose receiver is not
//! reading: chunks that wait for a disk must not delay Raft messages.
//!
//! A connection starts with a handshake. Both sides send their own incarnation, and the responder
//! adds the newest incarnation of the requester that it knows. A node that learns of a newer
//! incarnation of itself runs on an old or duplicated data directory, and stops
//! ([`Peers::on_superseded`]).
//!
//! The handshake also carries cluster time (`clock`), majority time (`wall_clock`), the
//! cluster's incarnation and the feature level (`level`).
//!
//! Addresses normally come from the cluster view. If several nodes move at once, they may be unable
//! to elect the root leader that would register their new addresses. Each node therefore announces
//! its address in the handshake, and that address is also dialled while the root group is
//! unreachable.

mod clock;
mod dir_level;
mod handshake;
mod level;
mod link_rate;
mod link_state;
mod links;
mod responses;
pub(crate) mod unanswered;
pub(crate) mod wall_clock;

pub(crate) use responses::{ensure_result_count, reply_frame};

use crate::peers::clock::ClusterClock;
use crate::peers::dir_level::DirLevel;
use crate::peers::link_state::PeerLink;
use crate::peers::unanswered::Unanswered;
use crate::peers::wall_clock::WallClock;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::with_round_trips;
use dfs_core::types::{ClusterIncarnation, NodeId};
use dfs_env::Env;
use dfs_net::{ALPN_NODE, ClientTls, Connection, Endpoint, Link, Peer, Stream};
use dfs_proto::call::PeerCall;
use dfs_proto::{Incarnation, NodeAddress, PeerResponse};
use futures::future::BoxFuture;
use futures::future::select_ok;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

/// Timeout for connecting, and for the handshake response.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// No new attempt is made for this long after a failed one, so that messages to a dead node fail
/// immediately.
const DIAL_BACKOFF: Duration = Duration::from_millis(100);
/// A node is far if its round trip is longer than this.
pub(crate) const FAR_BEYOND: Duration = Duration::from_millis(10);

/// Called when this node learns of a newer incarnation of itself, of a cluster without it, or of
/// a feature level that it is too old for.
pub type OnSuperseded = Arc<dyn Fn(&Error) + Send + Sync>;

/// The addresses of, and connections to, all other nodes.
pub struct Peers {
    env: Env,
    me: NodeId,
    incarnation: Incarnation,
    /// The cluster's incarnation as this node knows it; `None`: it has only just joined.
    cluster_incarnation: Mutex<Option<ClusterIncarnation>>,
    dir_level: Mutex<DirLevel>,
    clock: ClusterClock,
    pub wall_clock: Arc<WallClock>,
    /// This node's advertised address.
    pub address: RwLock<String>,
    endpoint: OnceLock<Endpoint>,
    tls: RwLock<ClientTls>,
    addresses: RwLock<BTreeMap<NodeId, String>>,
    /// The address that each node announced in a handshake, with the incarnation that announced it.
    announced: Mutex<BTreeMap<NodeId, (Incarnation, String)>>,
    /// The root group is unreachable.
    root_unreachable: AtomicBool,
    connections: Mutex<BTreeMap<(NodeId, TrafficClass), Arc<PeerConnection>>>,
    /// The newest registered incarnation of each node.
    incarnations: Mutex<BTreeMap<NodeId, Incarnation>>,
    unanswered: Mutex<Unanswered>,
    links: Mutex<BTreeMap<NodeId, PeerLink>>,
    on_superseded: OnSuperseded,
}

/// The kind of traffic that a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TrafficClass {
    Requests,
    /// One of the endpoint's connections for bulk data, by index.
    Bulk(usize),
}

/// The connection to one node for one traffic class.
#[derive(Default)]
struct PeerConnection {
    connection: Mutex<Option<Connection>>,
    /// Held by the task that is dialling.
    dialling: tokio::sync::Mutex<Option<DialFailure>>,
    /// Notified when the peer connects to this node.
    peer_connected: Notify,
    /// In the first bulk connection: the streams that were opened on all of them.
    streams: AtomicUsize,
}

/// The most recent dial attempt, if it failed.
struct DialFailure {
    at: Duration,
    error: Error,
}

impl Peers {
    pub fn new(
        env: Env,
        me: NodeId,
        incarnation: Incarnation,
        address: String,
        tls: ClientTls,
        wall_clock: Arc<WallClock>,
        on_superseded: OnSuperseded,
    ) -> Arc<Peers> {
        Arc::new(Peers {
            clock: ClusterClock::new(&env),
            wall_clock,
            cluster_incarnation: Mutex::default(),
            dir_level: Mutex::default(),
            env,
            me,
            incarnation,
            address: RwLock::new(address),
            endpoint: OnceLock::new(),
            tls: RwLock::new(tls),
            addresses: RwLock::default(),
            announced: Mutex::default(),
            root_unreachable: AtomicBool::new(false),
            connections: Mutex::default(),
            incarnations: Mutex::default(),
            unanswered: Mutex::default(),
            links: Mutex::default(),
            on_superseded,
        })
    }

    /// Sets the endpoint; peers can be dialled from then on.
    pub fn set_endpoint(&self, endpoint: Endpoint) {
        // Set only once, at startup.
        let _ = self.endpoint.set(endpoint);
    }

    /// Sets the certificate for all further requests. Open connections end after their last one.
    pub fn set_tls(&self, tls: ClientTls) {
        *self.tls.write() = tls;
        self.connections.lock().clear();
    }

    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Sets the cluster's incarnation that handshakes report.
    pub fn set_cluster_incarnation(&self, incarnation: Option<ClusterIncarnation>) {
        *self.cluster_incarnation.lock() = incarnation;
    }

    /// Returns this node's count of cluster time.
    pub fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    /// Returns this machine's wall clock minus the majority's, while it is known to be wrong.
    pub fn clock_error_ms(&self) -> Option<i64> {
        let is_agreed = self.wall_clock.read().is_agreed;
        self.wall_clock.error_ms().filter(|_| is_agreed)
    }

    /// Replaces the addresses, and closes the connections to nodes that are gone or have moved.
    pub fn set_addresses(&self, nodes: &[NodeAddress]) {
        let new: BTreeMap<NodeId, String> = nodes
            .iter()
            .map(|node| (node.node, node.address.clone()))
            .collect();
        let old = std::mem::replace(&mut *self.addresses.write(), new.clone());
        self.links.lock().retain(|node, _| new.contains_key(node));
        let mut connections = self.connections.lock();
        for (node, address) in old {
            if new.get(&node) == Some(&address) {
                continue;
            }
            for class in self.traffic_classes() {
                let pooled = connections.remove(&(node, class));
                if let Some(connection) = pooled.and_then(|pooled| pooled.connection.lock().take())
                {
                    connection.close();
                }
            }
        }
    }

    /// Returns the known addresses of the other nodes.
    pub fn addresses(&self) -> Vec<NodeAddress> {
        let known = self.addresses.read();
        let announced = known.iter().map(|(node, address)| NodeAddress {
            node: *node,
            address: address.clone(),
        });
        announced.collect()
    }

    /// Sets whether the root group is unreachable. Announced addresses are dialled only while it
    /// is, because they may come from a copy of a node that the root group would reject.
    pub fn set_root_unreachable(&self, unreachable: bool) {
        self.root_unreachable.store(unreachable, Ordering::Relaxed);
    }

    /// Returns a node's announced address, if the root group is unreachable and it differs from
    /// `known`.
    fn fallback_address(&self, node: NodeId, known: &str) -> Option<String> {
        if !self.root_unreachable.load(Ordering::Relaxed) {
            return None;
        }
        let announced = self.announced.lock();
        let (_, address) = announced.get(&node)?;
        (address != known).then(|| address.clone())
    }

    /// Connects to a configured address, and records which node is there.
    ///
    /// # Errors
    /// `unavailable` if no node of this cluster responds there.
    pub async fn probe(&self, address: &str) -> Result<NodeId> {
        let connection = self.connect(address, TrafficClass::Requests).await?;
        let Peer::Node { id, .. } = connection.peer() else {
            return Err(Error::unavailable(format!(
                "the peer at {address} is not a node"
            )));
        };
        let incarnation = self.send_handshake(id, &connection).await;
        connection.close();
        self.record_announced_address(id, incarnation?, address);
        Ok(id)
    }

    /// Restarts pending dials to a node that has just connected to this one, and so is reachable
    /// now.
    fn notify_reachable(&self, node: NodeId) {
        self.unanswered.lock().record_response(node);
        for class in self.traffic_classes() {
            self.peer_connection(node, class)
                .peer_connected
                .notify_waiters();
        }
    }

    /// Returns the nodes that have answered no request for [`unanswered::DOWN_AFTER`]. A node that
    /// this one has not asked lately is not among them.
    pub fn down(&self) -> BTreeSet<NodeId> {
        self.unanswered.lock().down(self.env.clock.now())
    }

    /// Sends one request and waits for its response. `timeout` is the time that the peer has for its
    /// work. Connecting, transmission and a few round trips are added.
    ///
    /// # Errors
    /// The peer's error; `unavailable` if the peer is unreachable or does not respond, with
    /// `may_have_happened` set if the request may have reached it; `failed` if the response is of
    /// the wrong kind.
    pub async fn call<C: PeerCall>(
        &self,
        node: NodeId,
        call: C,
        timeout: Duration,
    ) -> Result<C::Response> {
        let frame = codec::encode_exact(&call.into_request());
        C::response(self.call_encoded(node, &[frame], timeout).await?)
    }

    /// Like [`Peers::call`], for a request that is already encoded.
    pub fn call_encoded<'a>(
        &'a self,
        node: NodeId,
        frame: &'a [Bytes],
        timeout: Duration,
    ) -> BoxFuture<'a, Result<PeerResponse>> {
        Box::pin(async move {
            let now = self.env.clock.now();
            self.unanswered.lock().record_request(node, now);
            let timeout = with_round_trips(timeout, self.queue_allowance(node));
            // A dial that ended with a short call would never reach a distant node.
            let connecting = self.connection(node, TrafficClass::Requests);
            let limit = timeout.max(with_round_trips(2 * DIAL_TIMEOUT, self.delay(node)));
            let connection = tokio::time::timeout(limit, connecting).await;
            let connection = connection
                .map_err(|_| Error::unavailable(format!("cannot connect to node {node}")))??;
            let response = connection.call_vectored(frame, timeout).await;
            self.record_round_trip(node, &connection);
            if response
                .as_ref()
                .is_err_and(|error| error.code == Code::Unavailable && connection.is_closed())
            {
                self.discard_connection(node, &connection);
            }
            let response = response?;
            self.unanswered.lock().record_response(node);
            match codec::decode(&response).map_err(Error::unknown_outcome)? {
                PeerResponse::Failed(error) => Err(error),
                response => Ok(response),
            }
        })
    }

    /// Returns the meter of the bulk data that this node sends to others.
    pub fn link(&self) -> Link {
        self.endpoint.get().map(Endpoint::link).unwrap_or_default()
    }

    /// Opens a stream for bulk data. The connections to a node take turns.
    pub async fn open(&self, node: NodeId) -> Result<Stream> {
        let first = self.peer_connection(node, TrafficClass::Bulk(0));
        let index = first.streams.fetch_add(1, Ordering::Relaxed) % self.bulk_connections();
        let connection = self.connection(node, TrafficClass::Bulk(index)).await?;
        connection.open().await
    }

    fn bulk_connections(&self) -> usize {
        self.endpoint.get().map_or(1, Endpoint::bulk_connections)
    }

    fn traffic_classes(&self) -> impl Iterator<Item = TrafficClass> + use<> {
        let bulk = (0..self.bulk_connections()).map(TrafficClass::Bulk);
        std::iter::once(TrafficClass::Requests).chain(bulk)
    }

    fn peer_connection(&self, node: NodeId, class: TrafficClass) -> Arc<PeerConnection> {
        self.connections
            .lock()
            .entry((node, class))
            .or_default()
            .clone()
    }

    fn discard_connection(&self, node: NodeId, connection: &Connection) {
        let pooled = self.peer_connection(node, TrafficClass::Requests);
        let mut held = pooled.connection.lock();
        if held
            .as_ref()
            .is_some_and(|held| held.is_closed() || std::ptr::eq(held, connection))
        {
            *held = None;
        }
    }

    async fn connection(&self, node: NodeId, class: TrafficClass) -> Result<Connection> {
        let pooled = self.peer_connection(node, class);
        let open = || {
            let held = pooled.connection.lock();
            held.clone().filter(|held| !held.is_closed())
        };
        if let Some(connection) = open() {
            return Ok(connection);
        }
        let mut last = pooled.dialling.lock().await;
        if let Some(connection) = open() {
            return Ok(connection);
        }
        let now = self.env.clock.now();
        if let Some(failed) = &*last
            && now.saturating_sub(failed.at) < DIAL_BACKOFF
        {
            return Err(failed.error.clone());
        }
        match self.dial_with_restart(node, class, &pooled).await {
            Ok(connection) => {
                *last = None;
                self.record_round_trip(node, &connection);
                *pooled.connection.lock() = Some(connection.clone());
                Ok(connection)
            }
            Err(error) => {
                *last = Some(DialFailure {
                    at: self.env.clock.now(),
                    error: error.clone(),
                });
                Err(error)
            }
        }
    }

    /// Dials, and restarts the attempt if the peer connects to this node meanwhile: packets sent
    /// while it was down are retransmitted only after a second. Restarts at most once, or two nodes
    /// that dial each other could interrupt each other forever.
    async fn dial_with_restart(
        &self,
        node: NodeId,
        class: TrafficClass,
        pooled: &PeerConnection,
    ) -> Result<Connection> {
        tokio::select! {
            biased;
            dialled = self.dial(node, class) => dialled,
            () = pooled.peer_connected.notified() => self.dial(node, class).await,
        }
    }

    async fn dial(&self, node: NodeId, class: TrafficClass) -> Result<Connection> {
        let address = self.addresses.read().get(&node).cloned();
        let address = address
            .ok_or_else(|| Error::unavailable(format!("the address of node {node} is unknown")))?;
        let Some(fallback) = self.fallback_address(node, &address) else {
            return self.dial_at(node, class, &address).await;
        };
        let both = [&address, &fallback].map(|at| Box::pin(self.dial_at(node, class, at)));
        let (connection, _) = select_ok(both).await?;
        Ok(connection)
    }

    async fn dial_at(
        &self,
        node: NodeId,
        class: TrafficClass,
        address: &str,
    ) -> Result<Connection> {
        let connection = self.connect(address, class).await?;
        match connection.peer() {
            Peer::Node { id, .. } if id == node => {}
            other => {
                connection.close();
                return Err(Error::unavailable(format!(
                    "the peer at {address} is {other}, not node {node}"
                ))
                .hint("two nodes may be configured with the same address"));
            }
        }
        self.send_handshake(node, &connection).await?;
        Ok(connection)
    }

    /// Connects to an address, without checking which node is there.
    async fn connect(&self, address: &str, class: TrafficClass) -> Result<Connection> {
        let endpoint = self
            .endpoint
            .get()
            .ok_or_else(|| Error::unavailable("this node is still starting"))?;
        let endpoint = match class {
            TrafficClass::Requests => endpoint.clone(),
            TrafficClass::Bulk(index) => endpoint.for_bulk(index),
        };
        let to = endpoint.resolve(address).await?;
        let mut tls = self.tls.read().clone();
        if self.wall_clock.is_in_doubt() {
            tls = tls.ignoring_dates();
        }
        let limit = self.with_round_trips(DIAL_TIMEOUT);
        let connected = endpoint.connect(to, ALPN_NODE, &tls, limit).await;
        // At once: nodes that were lost together could otherwise elect a leader.
        if let Err(error) = &connected
            && error.is(Reason::NodeLost)
        {
            (self.on_superseded)(error);
        }
        connected.map_err(|error| match error.code {
            // A wrong clock on either side invalidates certificates, which is transient. The
            // removal of this node is permanent.
            Code::Denied if !error.is(Reason::NodeRemoved) => Error {
                code: Code::Unavailable,
                ..error
            },
            _ if dfs_net::is_unanswered(&error) => {
                error.hint("check that the node is running and the address is correct")
            }
            _ => error,
        })
    }

    /// Converts an error from a peer into the error to return to a caller. If peers deny this node
    /// because it was removed, the caller gets `unavailable` and should try another node. A removed
    /// node keeps running for a few heartbeats.
    pub fn error_for_caller(&self, error: Error) -> Error {
        if !error.is(Reason::NodeRemoved) {
            return error;
        }
        let why = format!("node {} was removed from the cluster", self.me);
        Error {
            may_have_happened: error.may_have_happened,
            ..Error::unavailable(why).hint("try another node")
        }
    }
}
