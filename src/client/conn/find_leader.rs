//! Finds the current leader of a shard by querying other nodes, and detects unresponsive nodes.
//! Part of the connection pool, whose module documentation describes the protocol.

use crate::conn::connection::{NodeConnection, RouteQuery};
use crate::conn::dial::{decode_hello, hello_frame, shard_hello_frame, staggered};
use crate::conn::pool::{ConnectionPool, LeaderLookup};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::with_round_trips;
use dfs_core::types::{GroupId, NodeId};
use futures::StreamExt;
use std::time::Duration;

/// How long a request may wait, in addition to some round trips, before other nodes are queried for
/// the leader. It is slightly less than the fastest failover.
const SUSPECT_AFTER: Duration = Duration::from_millis(150);
/// A waiting request looks for a new leader at intervals of this fraction of its age, within these
/// bounds. The search thus adds little to a failover of any length.
const LOOKUP_AGE_DIVISOR: u32 = 16;
const LOOKUP_INTERVAL_MIN: Duration = Duration::from_millis(10);
const LOOKUP_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// After a failed request, a lookup that is at most this old is not repeated.
const LOOKUP_TTL: Duration = Duration::from_millis(50);
/// Delay before the next node is queried in parallel.
const LOOKUP_STAGGER: Duration = Duration::from_millis(100);
/// Maximum number of nodes queried in one lookup.
const LOOKUP_NODES_MAX: usize = 5;
/// A live node accepts a connection and responds to a hello within this time.
const HELLO_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The same timeout in round trips, for slow networks. Two are needed.
const HELLO_TIMEOUT_RTTS: u32 = 6;
/// Upper bound of that timeout. Also used for the last available node, which may be on a slow
/// network or have just crashed.
pub(super) const HELLO_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// Interval between checks for incoming packets from a node.
const LIVENESS_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Longest interval between liveness probes of a node that is working on a long request.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(8);

impl ConnectionPool {
    pub(super) fn hello_timeout(&self) -> Duration {
        let slowest = self.state.lock().peers.slowest_round_trip();
        HELLO_TIMEOUT_MIN
            .max(slowest * HELLO_TIMEOUT_RTTS)
            .min(HELLO_TIMEOUT_MAX)
    }

    /// Fetches the current routes from a node, or only the route of `shard`. Callers that arrive
    /// during a query share the next one, because the running query may predate their reason for
    /// calling.
    ///
    /// # Errors
    /// The node did not respond in time. Errors are shared in the same way.
    async fn query_routes(
        &self,
        conn: &NodeConnection,
        shard: Option<GroupId>,
        limit: Duration,
    ) -> Result<()> {
        let called_at = self.env.clock.now();
        let mut last = conn.route_query.lock().await;
        if let Some(last) = &*last
            && last.sent_at >= called_at
            && (self.covers(last.shard, shard) || last.result.is_err())
        {
            return last.result.clone();
        }
        let sent_at = self.env.clock.now();
        let result = self.send_route_query(conn, shard, limit).await;
        *last = Some(RouteQuery {
            sent_at,
            shard,
            result: result.clone(),
        });
        result
    }

    /// Returns whether a query for one shard, or with `None` a hello, also answers another query.
    fn covers(&self, sent: Option<GroupId>, wanted: Option<GroupId>) -> bool {
        sent == wanted || sent.is_none() && !self.has_partial_routes()
    }

    /// Like [`Self::query_routes`], and dials the node if necessary.
    async fn query_node(&self, node: NodeId, shard: Option<GroupId>) -> Result<()> {
        let conn = self.connect_to(node, self.hello_timeout()).await?;
        self.query_routes(&conn, shard, self.hello_timeout()).await
    }

    async fn send_route_query(
        &self,
        conn: &NodeConnection,
        shard: Option<GroupId>,
        limit: Duration,
    ) -> Result<()> {
        let mut single = None;
        if let Some(shard) = shard {
            let reply = call_hello(conn, &shard_hello_frame(shard), limit).await?;
            single = decode_hello(&reply).ok();
            // Otherwise the node has the shard at another path, or not at all; fetch all routes.
            if single
                .as_ref()
                .is_some_and(|hello| self.learn_shard(hello, conn.address))
            {
                return Ok(());
            }
        }
        if single.is_none() || !self.has_partial_routes() {
            let reply = call_hello(conn, &hello_frame(), limit).await?;
            self.learn(&decode_hello(&reply)?, conn.address).await;
        }
        if let Some(hello) = single.filter(|_| self.has_partial_routes()) {
            let now = self.env.clock.now();
            self.routes(|it| it.replace(hello.node, &hello.routes, now, |_, id| Some(id) == shard));
        }
        Ok(())
    }

    /// Handles a redirect from `node`: fetches its routes and, for a shard, finds the actual
    /// leader.
    pub(crate) async fn handle_redirect(&self, node: NodeId, shard: Option<GroupId>) {
        let conn = {
            let mut state = self.state.lock();
            if let Some(shard) = shard {
                state.routes.invalidate_leader(shard, node);
            }
            state.peers.conn_to(node)
        };
        if let Some(conn) = conn
            && let Err(error) = self.query_routes(&conn, shard, self.hello_timeout()).await
        {
            tracing::debug!(%error, "cannot fetch routes from a node that sent a redirect");
        }
        let Some(shard) = shard else {
            return;
        };
        if self.routes(|routes| routes.leader_of(shard)) == Some(node) {
            // The node wrongly claims leadership, perhaps because it was suspended for a while.
            self.routes(|routes| routes.invalidate_leader(shard, node));
            return self.look_up_leader(shard, Some(node)).await;
        }
        self.confirm_leader(shard, Some(node)).await;
    }

    /// Queries nodes other than `except` for the leader of a shard, and then that leader. Concurrent
    /// callers share one lookup.
    pub(crate) async fn look_up_leader(&self, shard: GroupId, except: Option<NodeId>) {
        self.look_up_leader_unless_recent(shard, except, LOOKUP_TTL)
            .await;
        self.confirm_leader(shard, except).await;
    }

    async fn look_up_leader_unless_recent(
        &self,
        shard: GroupId,
        except: Option<NodeId>,
        ttl: Duration,
    ) {
        let mut last = self.last_lookup.lock().await;
        let now = self.env.clock.now();
        let mut scope = Some(shard);
        if let Some(last) = &*last
            && last.except == except
            && now.saturating_sub(last.at) < ttl
        {
            if self.covers(last.shard, scope) {
                return;
            }
            // Several shards need a lookup; one query for all routes is cheaper than one per shard.
            scope = scope.filter(|_| self.has_partial_routes());
        }
        self.query_peers(scope, except).await;
        let at = self.env.clock.now();
        *last = Some(LeaderLookup {
            at,
            shard: scope,
            except,
        });
    }

    async fn query_peers(&self, scope: Option<GroupId>, except: Option<NodeId>) {
        let now = self.env.clock.now();
        let others = self.state.lock().peers.lookup_order(except, now);
        let others = others.into_iter().take(LOOKUP_NODES_MAX);
        let queries = others.map(|node| self.query_node(node, scope));
        let mut queries = staggered(LOOKUP_STAGGER, queries.collect());
        while let Some(response) = queries.next().await {
            match response {
                Ok(()) => return,
                Err(error) => tracing::debug!(%error, "cannot query a node for the leader"),
            }
        }
    }

    /// Queries the hinted leader of a shard directly, unless it has already confirmed its
    /// leadership or is `except`.
    async fn confirm_leader(&self, shard: GroupId, except: Option<NodeId>) {
        let Some(hinted) = self.routes(|routes| routes.hinted_leader(shard)) else {
            return;
        };
        if Some(hinted) == except {
            return;
        }
        let confirmation = async {
            let conn = self.connect_to(hinted, self.hello_timeout()).await?;
            if self.routes(|routes| routes.confirmed_leader(shard)) == Some(hinted) {
                Ok(())
            } else {
                self.query_routes(&conn, Some(shard), self.hello_timeout())
                    .await
            }
        };
        if let Err(error) = confirmation.await {
            tracing::debug!(%error, %shard, "the hinted leader does not respond");
        }
    }

    /// Resolves when a node other than `node` confirms that it leads the shard, so that a request
    /// to `node` can be abandoned.
    ///
    /// # Errors
    /// `Reason::NoQuorum`.
    pub(crate) async fn wait_for_new_leader(&self, shard: GroupId, node: NodeId) -> Result<()> {
        let started = self.env.clock.now();
        let has_new_leader = || {
            let confirmed = self.routes(|routes| routes.confirmed_leader(shard));
            confirmed.is_some_and(|leader| leader != node)
        };
        tokio::time::sleep(SUSPECT_AFTER).await;
        let conn = self.state.lock().peers.conn_to(node);
        let round_trip = conn.map_or(Duration::ZERO, |conn| conn.distance());
        tokio::time::sleep(with_round_trips(Duration::ZERO, round_trip)).await;
        loop {
            let waited = self.env.clock.now().saturating_sub(started);
            let pause =
                (waited / LOOKUP_AGE_DIVISOR).clamp(LOOKUP_INTERVAL_MIN, LOOKUP_INTERVAL_MAX);
            if !has_new_leader() && self.state.lock().peers.has_others(node) {
                Box::pin(self.look_up_leader_unless_recent(shard, Some(node), pause)).await;
                Box::pin(self.confirm_leader(shard, Some(node))).await;
            }
            if has_new_leader() {
                return Ok(());
            }
            self.ensure_quorum(shard).await?;
            tokio::time::sleep(pause).await;
        }
    }

    /// Resolves when the node has sent nothing for about `idle_timeout`, not even a response to a
    /// hello probe, and other nodes are known. A node that works on a long request, or receives a
    /// large one over a slow network, is not unresponsive.
    pub(crate) async fn wait_until_unresponsive(
        &self,
        conn: &NodeConnection,
        mut idle_timeout: Duration,
    ) {
        let mut received = conn.received();
        let mut since = self.env.clock.now();
        loop {
            tokio::time::sleep(LIVENESS_CHECK_INTERVAL).await;
            let now = self.env.clock.now();
            if conn.received() != received || !self.state.lock().peers.has_others(conn.node) {
                received = conn.received();
                since = now;
                continue;
            }
            if now.saturating_sub(since) + self.hello_timeout() < idle_timeout {
                continue;
            }
            let probe = self.query_routes(conn, Some(GroupId::FIRST), self.hello_timeout());
            if probe.await.is_err() && conn.received() == received {
                return;
            }
            received = conn.received();
            since = self.env.clock.now();
            idle_timeout = (idle_timeout * 2).min(PROBE_INTERVAL_MAX);
        }
    }

    /// Returns the leader of a shard if it is known and reachable. `None`: a lookup on the other
    /// nodes found none either.
    pub(crate) async fn find_leader(&self, shard: GroupId) -> Option<NodeId> {
        if let Some(leader) = self.reachable_leader(shard) {
            return Some(leader);
        }
        let previous = self.routes(|routes| routes.leader_of(shard));
        Box::pin(self.look_up_leader(shard, previous)).await;
        self.reachable_leader(shard)
    }

    /// Refreshes the routes and shard times, preferably from the shard's leader: a node without a
    /// replica reports no time, and a node that is leaving the cluster may know no leader.
    ///
    /// # Errors
    /// No node responds.
    pub(crate) async fn refresh(&self, shard: GroupId, timeout: Duration) -> Result<()> {
        let leader = self.find_leader(shard).await;
        let scope = self.has_partial_routes().then_some(shard);
        if let Some(node) = leader
            && self.query_node(node, scope).await.is_ok()
        {
            return Ok(());
        }
        let conn = self.connect_any(leader, timeout).await?;
        self.query_routes(&conn, scope, timeout.min(HELLO_TIMEOUT_MAX))
            .await
    }
}

/// Sends a hello frame and returns the response frame.
pub(super) async fn call_hello(
    conn: &NodeConnection,
    frame: &Bytes,
    limit: Duration,
) -> Result<Bytes> {
    let query = tokio::time::timeout(limit, conn.call(frame, limit)).await;
    query.map_err(|_| conn.no_response_error())?
}
