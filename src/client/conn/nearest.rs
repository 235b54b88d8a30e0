//! Finds the nearest of several nodes that can serve a request. Part of the connection pool.
//!
//! The distance of a node is known only once it is connected. So the candidates race, as addresses do
//! in Happy Eyeballs (RFC 8305), and a node whose dial has lost counts as far for a while.

use crate::conn::connection::NodeConnection;
use crate::conn::load::NEAR;
use crate::conn::pool::ConnectionPool;
use dfs_core::types::NodeId;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long the first candidate is dialled alone. A near node responds sooner, even under load.
const HEAD_START: Duration = Duration::from_millis(100);
/// The three round trips of a dial to a near node.
const NEAR_DIAL_TIMEOUT: Duration = NEAR.saturating_mul(3);
/// If no candidate has responded by then, the order stays as it is.
const RACE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of candidates in a race: the voters of the largest group.
const CANDIDATES_MAX: usize = 2 * dfs_core::limits::FAILURES_MAX as usize + 1;
/// In a cluster of at most this many nodes, most are owners of any chunk, so all of them can race.
const SMALL_CLUSTER_NODES: usize = 5;

impl ConnectionPool {
    /// Returns whether a round trip takes long enough to be worth avoiding with extra work.
    pub(crate) fn has_slow_round_trips(&self) -> bool {
        self.state.lock().peers.slowest_round_trip() > NEAR
    }

    /// Dials these nodes before the client's first bulk upload. Behind the queue of that upload, a near
    /// node would seem far. Does not wait for a node that is far or down.
    pub(crate) async fn dial_ahead(&self, nodes: &[NodeId]) {
        let dial_all = || {
            let candidates = self.race_candidates(nodes).into_iter();
            let dials = candidates.map(|(node, _)| self.connect_to(node, NEAR_DIAL_TIMEOUT));
            join_all(dials).map(drop)
        };
        if !self.has_slow_round_trips() {
            self.dialled_ahead.get_or_init(dial_all).await;
        }
    }

    /// Moves the nearest node to the front of `order`. Returns at once if the first is connected and
    /// near, or if no other may be nearer.
    pub(crate) async fn put_nearest_first(&self, order: &mut [NodeId]) {
        let candidates = self.race_candidates(order);
        let is_unknown = |(_, distance): &(NodeId, Option<Duration>)| distance.is_none();
        let head_start = match candidates[..] {
            [] | [_] => return,
            [(_, None), ..] => HEAD_START,
            [(_, Some(far)), ..] if far > NEAR && candidates.iter().any(is_unknown) => {
                Duration::ZERO
            }
            _ => return,
        };
        let start_of = |position: usize| head_start * u32::from(position > 0);
        let started = Instant::now();
        let mut race: FuturesUnordered<_> = (candidates.iter().copied().enumerate())
            .map(|(position, (node, distance))| async move {
                // A dial takes two round trips, so it wins if its node is four times nearer.
                let delay = start_of(position) + distance.unwrap_or_default() / 2;
                if !delay.is_zero() {
                    sleep(delay).await;
                }
                self.connect_to(node, RACE_TIMEOUT).await.map(|_| node)
            })
            .collect();
        let first = async {
            loop {
                if let Ok(node) = race.next().await? {
                    return Some(node);
                }
            }
        };
        let Ok(Some(winner)) = timeout(RACE_TIMEOUT, first).await else {
            return;
        };
        drop(race);
        for (position, (node, distance)) in candidates.into_iter().enumerate() {
            if node != winner && distance.is_none() && started.elapsed() > start_of(position) + NEAR
            {
                let now = self.env.clock.now();
                self.state.lock().peers.record_slow_dial(node, now);
            }
        }
        if let Some(position) = order.iter().position(|node| *node == winner) {
            order[..=position].rotate_right(1);
        }
    }

    /// Returns the nodes that are neither suspect nor known to be slow to dial, with their distances
    /// if they are connected.
    fn race_candidates(&self, order: &[NodeId]) -> Vec<(NodeId, Option<Duration>)> {
        let now = self.env.clock.now();
        let state = self.state.lock();
        let candidates = order.iter().filter_map(|node| {
            let peer = state.peers.get(*node)?;
            let may_win = !peer.is_suspect(now) && !peer.was_slow_to_dial(now);
            may_win.then(|| (*node, peer.distance()))
        });
        candidates.take(CANDIDATES_MAX).collect()
    }

    /// Runs `request`, after which a chunk will be transferred. If the cluster is small, runs a
    /// race of all nodes meanwhile, so that the chunk does not wait for it.
    pub(crate) async fn racing_during<T>(&self, request: impl Future<Output = T>) -> T {
        let conn = {
            let peers = &self.state.lock().peers;
            let is_small = |conn: &Arc<NodeConnection>| {
                peers
                    .others(conn.node)
                    .nth(SMALL_CLUSTER_NODES - 1)
                    .is_none()
            };
            peers.any_open_conn(None).filter(is_small)
        };
        let race = async {
            if let Some(conn) = conn.filter(|conn| conn.distance() > NEAR) {
                Box::pin(self.nearer_than(conn)).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            done = request => done,
            never = race => never,
        }
    }

    /// Returns a connection to a node that is much nearer than that of `conn`, or else `conn`.
    pub(crate) async fn nearer_than(&self, conn: Arc<NodeConnection>) -> Arc<NodeConnection> {
        if conn.distance() <= NEAR {
            return conn;
        }
        let mut nodes = vec![conn.node];
        nodes.extend(self.state.lock().peers.others(conn.node));
        let mut order = self.rank_by_liveness(&nodes);
        self.put_nearest_first(&mut order).await;
        let nearest = order.first().copied();
        let nearest = nearest.and_then(|node| self.state.lock().peers.conn_to(node));
        nearest.unwrap_or(conn)
    }
}
