//! Checks a node's report that other nodes are down, before a request fails because of it. Part of
//! the connection pool.
//!
//! The reporting node may be on the minority side of a partition whose other side this client can
//! reach. Every majority of a group includes one of the voters that the report names as down, so
//! the client asks those itself.

use crate::conn::connection::NodeConnection;
use crate::conn::dial::{decode_hello, shard_hello_frame};
use crate::conn::find_leader::call_hello;
use crate::conn::pool::ConnectionPool;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, NodeId};
use dfs_proto::RouteInfo;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::sync::Arc;
use std::time::Duration;

/// Time that a node which is reported down gets to accept a connection, and to respond: three round
/// trips to a distant node, and half of the two seconds within which a request should fail.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Nodes that one check asks.
const CHECKED_NODES_MAX: usize = 16;

impl ConnectionPool {
    /// Checks that a shard may have a quorum. Sends nothing unless a node has reported that it has
    /// none.
    ///
    /// # Errors
    /// As [`Self::check_quorum`].
    pub(crate) async fn ensure_quorum(&self, shard: GroupId) -> Result<()> {
        let Some(reporter) = self.routes(|routes| routes.reporter_of_lost_quorum(shard)) else {
            return Ok(());
        };
        // Boxed: this is rare, but every request would reserve the memory for it.
        let checked = Box::pin(self.check_quorum(shard, reporter)).await;
        checked.inspect(|()| self.routes(|routes| routes.forget_lost_quorum(shard)))
    }

    /// Asks `reporter` whether a group has a quorum and, if not, the nodes that it misses. One that
    /// has a quorum gets this client's later requests.
    ///
    /// # Errors
    /// `Reason::NoQuorum` if the reporter has seen none for some seconds, and no other node
    /// contradicts it. A client that waits for a quorum never gets this error.
    pub(crate) async fn check_quorum(&self, group: GroupId, reporter: NodeId) -> Result<()> {
        let report = || async move {
            let route = self.fetch_route(reporter, group).await?;
            Some((route.no_quorum?.down, route.leader))
        };
        let Some((down, leader)) = report().await else {
            return Ok(());
        };
        let others = leader.into_iter().chain(down).take(CHECKED_NODES_MAX);
        let ask = |node| async move { (node, self.fetch_route(node, group).await) };
        let mut responses: FuturesUnordered<_> = others.map(ask).collect();
        while let Some((node, route)) = responses.next().await {
            if route.is_some_and(|route| route.no_quorum.is_none()) {
                self.state.lock().peers.prefer(node);
                return Ok(());
            }
        }
        if self.waits_for_quorum {
            return Ok(());
        }
        // A node may have started meanwhile, and not admit users yet.
        match report().await {
            Some((down, _)) => Err(Error::no_quorum(group, &down)),
            None => Ok(()),
        }
    }

    /// Records a node's report that these nodes are down, for [`Self::is_down`].
    pub(crate) fn record_down(&self, nodes: &[NodeId]) {
        let now = self.env.clock.now();
        self.state.lock().peers.record_down(nodes, now);
    }

    /// Returns whether a node has been reported down, and this client cannot connect to it either.
    /// Tries all such nodes at once, since the caller is about to ask for the next.
    pub(crate) async fn is_down(&self, node: NodeId) -> bool {
        let mut reported = self.state.lock().peers.reported_down();
        if self.waits_for_quorum || !reported.contains(&node) {
            return false;
        }
        reported.retain(|other| *other != node);
        let all = [node].into_iter().chain(reported).take(CHECKED_NODES_MAX);
        let connect = |one| async move { (one, self.connect_briefly(one).await) };
        let mut attempts: FuturesUnordered<_> = all.map(connect).collect();
        while let Some((one, conn)) = attempts.next().await {
            if one == node && conn.is_some() {
                return false;
            }
        }
        true
    }

    /// Returns a node's route to a group, and adds it to the table. `None`: the node does not
    /// respond, or does not know the group.
    async fn fetch_route(&self, node: NodeId, group: GroupId) -> Option<RouteInfo> {
        let conn = self.connect_briefly(node).await?;
        let reply = call_hello(&conn, &shard_hello_frame(group), self.check_timeout()).await;
        let hello = decode_hello(&reply.ok()?).ok()?;
        self.learn_shard(&hello, conn.address);
        hello.routes.into_iter().next()
    }

    /// Connects to a node that is preferred but not required. `None`: it appears to be down.
    pub(crate) async fn connect_unless_suspect(&self, node: NodeId) -> Option<Arc<NodeConnection>> {
        let now = self.env.clock.now();
        if self.state.lock().peers.get(node)?.is_suspect(now) {
            return None;
        }
        self.connect_briefly(node).await
    }

    /// Connects to a node. Records a timeout as a failed dial, so that the next check is immediate.
    async fn connect_briefly(&self, node: NodeId) -> Option<Arc<NodeConnection>> {
        let mut error = match self.connect_to(node, self.check_timeout()).await {
            Ok(conn) => return Some(conn),
            Err(error) => error,
        };
        let now = self.env.clock.now();
        let peers = &mut self.state.lock().peers;
        if peers.may_reach(node, now) {
            // The hint depends on which other nodes respond when the failure is reported.
            error.hint = None;
            peers.record_failure(node, now, error);
        }
        None
    }

    fn check_timeout(&self) -> Duration {
        self.hello_timeout().max(CHECK_TIMEOUT)
    }
}
