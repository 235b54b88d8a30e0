//! The connection pool: the known nodes, the open connections and the leader of each shard. All
//! requests of a client go through it.
//!
//! Connections are dialled on demand, one dial per node at a time. Node addresses are cached on
//! disk between runs. The liveness and load of each node are derived from the traffic to it.
//!
//! # Unresponsive leaders
//! The connection to a dead node stays open for half a minute. So when a request has had no
//! response for `SUSPECT_AFTER`, the client polls other nodes for the leader, with one lookup for
//! all requests that wait for the same node. A request is abandoned only when another node reports
//! that **it itself** is the leader: hints about other nodes may be stale, and a leader that is
//! merely slow keeps its requests.
//!
//! Thousands of clients may poll at once, and a full hello response lists all shards. A lookup
//! therefore requests the route of one shard only (`RequestHeader::shard`), as does each
//! connection after the first.
//!
//! # Bounds
//! At most `PEERS_MAX` known nodes and `CONNECTIONS_MAX` pooled connections.

use crate::conn::address_cache::AddressCache;
use dfs_net::ClientTls;

use crate::conn::endpoints::HostPort;
use crate::conn::first_reads::FirstReads;
use crate::conn::incarnation::KnownIncarnation;
use crate::conn::last_leader::LastLeader;
use crate::conn::load::{Candidate, Load, rank_candidates};
use crate::conn::peers::Peers;
use crate::conn::replicas::ReplicaLists;
use crate::conn::transport::Dialer;
use crate::state::routes::Routes;
use dfs_core::limits::with_round_trips;
use dfs_core::types::{GroupId, NodeId};
use dfs_env::Env;
use dfs_proto::{HelloResponse, NodeAddress};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::time::Duration;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) peers: Peers,
    /// The last hello response. Kept when connections are lost.
    pub(crate) hello: Option<HelloResponse>,
    pub(crate) routes: Routes,
    pub(crate) replicas: ReplicaLists,
    /// The addresses in the cache file, or being written to it.
    saved: Vec<NodeAddress>,
    /// The earliest time of the next hedged upload to an idle node.
    pub(crate) next_hedge_trial: Duration,
}

pub(crate) struct ConnectionPool {
    pub(crate) env: Env,
    pub(crate) dialer: Box<dyn Dialer>,
    /// The endpoints that the user configured.
    pub(crate) endpoints: Vec<HostPort>,
    address_cache: Option<AddressCache>,
    pub(crate) incarnation: KnownIncarnation,
    pub(crate) last_leader: LastLeader,
    pub(crate) first_reads: FirstReads,
    /// No report that nodes are down ends a request before its timeout.
    pub(crate) waits_for_quorum: bool,
    pub(crate) state: Mutex<State>,
    /// Locked by the one task that searches for any node.
    pub(crate) dialling: tokio::sync::Mutex<()>,
    /// Set once the owners of the first bulk upload have been dialled.
    pub(crate) dialled_ahead: tokio::sync::OnceCell<()>,
    /// The last leader lookup. Locked by the one task that is running one.
    pub(crate) last_lookup: tokio::sync::Mutex<Option<LeaderLookup>>,
}

/// A completed leader lookup.
pub(crate) struct LeaderLookup {
    pub(crate) at: Duration,
    /// The only shard queried; `None`: all shards.
    pub(crate) shard: Option<GroupId>,
    /// The node that was excluded from the lookup.
    pub(crate) except: Option<NodeId>,
}

impl ConnectionPool {
    /// Creates an empty pool. Without an address cache, node addresses are not kept between runs.
    pub(crate) fn new(
        env: Env,
        dialer: Box<dyn Dialer>,
        endpoints: Vec<HostPort>,
        address_cache: Option<AddressCache>,
    ) -> Self {
        ConnectionPool {
            env,
            dialer,
            endpoints,
            address_cache,
            incarnation: KnownIncarnation::default(),
            last_leader: LastLeader::default(),
            first_reads: FirstReads::default(),
            waits_for_quorum: false,
            state: Mutex::default(),
            dialling: tokio::sync::Mutex::default(),
            dialled_ahead: tokio::sync::OnceCell::new(),
            last_lookup: tokio::sync::Mutex::default(),
        }
    }

    /// Loads the addresses that an earlier run cached.
    pub(crate) async fn load_address_cache(&self) {
        self.last_leader.load(&self.env).await;
        let Some(file) = self.address_cache.clone() else {
            return;
        };
        let nodes = self.env.run_blocking(move || file.read()).await;
        let mut state = self.state.lock();
        state.peers.set_advertised(&nodes);
        state.saved = nodes;
    }

    /// Sends all further requests on new connections with this certificate.
    pub(crate) fn set_tls(&self, tls: ClientTls) {
        self.dialer.set_tls(tls);
        self.state.lock().peers.release_connections();
    }

    /// Reads from the last hello response; `None` before the first connection.
    pub(crate) fn hello<T>(&self, visit: impl FnOnce(&HelloResponse) -> T) -> Option<T> {
        self.state.lock().hello.as_ref().map(visit)
    }

    /// Runs a function on the locked routing table.
    pub(crate) fn routes<T>(&self, visit: impl FnOnce(&mut Routes) -> T) -> T {
        visit(&mut self.state.lock().routes)
    }

    /// Records node addresses from a response.
    pub(crate) fn learn_nodes(&self, nodes: &[NodeAddress]) {
        self.state.lock().peers.set_advertised(nodes);
    }

    /// Returns the only known node. The cluster may have grown since, so a retry must not rely on it.
    pub(crate) fn only_node(&self) -> Option<NodeId> {
        self.state.lock().peers.only()
    }

    /// Returns the presumed leader of a shard, unless a dial to it has just failed.
    pub(crate) fn reachable_leader(&self, shard: GroupId) -> Option<NodeId> {
        let now = self.env.clock.now();
        let state = self.state.lock();
        let leader = state.routes.leader_of(shard)?;
        state.peers.may_reach(leader, now).then_some(leader)
    }

    /// Directs later requests for any node away from `node`, which has failed one. Returns true if
    /// another usable connection is open.
    pub(crate) fn switch_away_from(&self, node: NodeId) -> bool {
        let found = self.state.lock().peers.responsive_conn(Some(node));
        found.is_some()
    }

    /// Sorts nodes that have the same data, best first for a read of `bytes`. Omits nodes without a
    /// known address.
    pub(crate) fn rank_by_load(&self, nodes: &[NodeId], bytes: u64) -> Vec<NodeId> {
        self.rank(nodes, |load| load.estimate_seconds(bytes))
    }

    /// Returns the nodes in the given order, with far and then suspect ones last. Omits nodes
    /// without a known address.
    pub(crate) fn rank_by_liveness(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        self.rank(nodes, |_| 0.0)
    }

    fn rank(&self, nodes: &[NodeId], seconds: impl Fn(&Load) -> f64) -> Vec<NodeId> {
        let now = self.env.clock.now();
        let state = self.state.lock();
        let known = nodes.iter().filter_map(|node| {
            let peer = state.peers.get(*node)?;
            let slow_to_dial = peer.was_slow_to_dial(now).then_some(Duration::MAX);
            let slow = peer.load.lock().is_slow(now).then_some(Duration::MAX);
            Some(Candidate {
                node: *node,
                suspect: peer.is_suspect(now),
                is_local: peer.open_conn().is_some_and(|conn| conn.is_local()),
                distance: slow.or(peer.distance()).or(slow_to_dial),
                seconds: seconds(&peer.load.lock()),
            })
        });
        rank_candidates(known.collect())
    }

    /// Returns `time` plus the round trips that a dial takes, if its node is as far as any other.
    pub(crate) fn dial_timeout(&self, time: Duration) -> Duration {
        with_round_trips(time, self.state.lock().peers.slowest_round_trip())
    }

    #[cfg(test)]
    pub(crate) fn open_connections(&self) -> usize {
        self.state.lock().peers.open_count()
    }

    /// Returns whether a hello has only some of the routes.
    pub(crate) fn has_partial_routes(&self) -> bool {
        self.routes(|routes| routes.is_partial())
    }

    /// Applies a hello response that has all routes and nodes.
    pub(super) async fn learn(&self, hello: &HelloResponse, address: SocketAddr) {
        let now = self.env.clock.now();
        self.routes(|routes| routes.learn(hello.node, &hello.routes, hello.are_routes_cut, now));
        self.learn_members(hello, address).await;
    }

    /// Applies such a response without its routes.
    pub(super) async fn learn_members(&self, hello: &HelloResponse, address: SocketAddr) {
        self.learn_peers(hello, address);
        self.state
            .lock()
            .peers
            .drop_removed(hello.node, &hello.nodes);
        self.state.lock().hello = Some(hello.clone());
        self.save_address_cache(&hello.nodes).await;
    }

    /// Applies a single-shard hello response. Returns false if all routes should be fetched. It lists
    /// only that shard's leader, so the address cache stays as it is.
    pub(super) fn learn_shard(&self, hello: &HelloResponse, address: SocketAddr) -> bool {
        self.learn_peers(hello, address);
        let now = self.env.clock.now();
        let route = hello.routes.first();
        route.is_some_and(|route| self.routes(|routes| routes.learn_shard(hello.node, route, now)))
    }

    fn learn_peers(&self, hello: &HelloResponse, address: SocketAddr) {
        self.incarnation.observe(hello);
        let peers = &mut self.state.lock().peers;
        peers.set_last_address(hello.node, address);
        peers.set_advertised(&hello.nodes);
        peers.record_down(&hello.down, self.env.clock.now());
    }

    /// Writes a node's full address list to the cache, if it has changed.
    async fn save_address_cache(&self, nodes: &[NodeAddress]) {
        let Some(file) = self.address_cache.clone() else {
            return;
        };
        let mut nodes = nodes.to_vec();
        nodes.sort();
        {
            let mut state = self.state.lock();
            if nodes.is_empty() || state.saved == nodes {
                return;
            }
            state.saved.clone_from(&nodes);
        }
        let written = self.env.run_blocking(move || file.write(&nodes)).await;
        if let Err(error) = written {
            tracing::debug!(%error, "cannot save the node addresses");
        }
    }
}
