//! Hedged uploads: if the link to a chunk's first owner is slow, the chunk also goes to another owner,
//! and the first response counts. Source: J. Dean and L. Barroso, "The Tail at Scale" (2013).
//!
//! A second upload must not compete with the first for the client's own link. So it starts, and goes
//! on, only while its connection is several times as fast. If the other owners are idle, their speed is
//! unknown, and a long upload occasionally tries one for a moment.

use crate::conn::connection::NodeConnection;
use crate::conn::pool::ConnectionPool;
use dfs_core::error::Result;
use dfs_core::limits::{EMBEDDED_BYTES_MAX, with_round_trips};
use dfs_core::types::NodeId;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How often the connections are compared, plus a few round trips.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Connections share a full link unevenly, so only one that is this many times as fast proves
/// another slow.
const SLOW_FACTOR: u64 = 6;
/// On a slow link, a connection may be this far behind by chance.
const BURST_BYTES: u64 = 64 << 10;
/// While other uploads run, a connection must be slow for this many intervals. One that has lost
/// packets in its slow start needs about a second to get its share of the link.
const SHARED_INTERVALS_MIN: u64 = 8;
/// A trial costs up to half an interval, so only an upload of this many intervals starts one.
const TRIAL_INTERVALS_MIN: u64 = 8;
/// The time between two trials of a client.
const TRIAL_PAUSE: Duration = Duration::from_secs(30);

/// Counts the bytes that a node acknowledges from now on, of all uploads to it.
struct Meter<'a> {
    pool: &'a ConnectionPool,
    node: NodeId,
    start_bytes: u64,
}

impl ConnectionPool {
    /// Runs `upload` for `node`, and if that is slow, also for one of `others`. It sends `len` bytes,
    /// and must be idempotent.
    ///
    /// # Errors
    /// That of the upload to `node`.
    pub(crate) async fn hedge<'a, T>(
        &self,
        node: NodeId,
        others: &[NodeId],
        len: u64,
        upload: impl Fn(NodeId) -> BoxFuture<'a, Result<T>>,
    ) -> Result<T> {
        if others.is_empty() || len <= EMBEDDED_BYTES_MAX {
            return upload(node).await;
        }
        let first = Meter::start(self, node);
        let second = async {
            let other = self.find_faster(&first, others, len).await?;
            tracing::debug!(%node, %other, "sending a chunk to a second owner");
            tokio::select! {
                biased;
                () = self.wait_while_faster(other, node) => None,
                done = upload(other) => done.ok(),
            }
        };
        tokio::select! {
            biased;
            done = upload(node) => done,
            Some(done) = second => {
                if let Some(conn) = first.connection() {
                    conn.load.lock().record_slow(self.env.clock.now());
                }
                Ok(done)
            }
        }
    }

    /// Returns a node for a second upload, or `None` once the first may have sent half of its bytes.
    async fn find_faster(&self, first: &Meter<'_>, others: &[NodeId], len: u64) -> Option<NodeId> {
        let others: Vec<_> = others.iter().map(|it| Meter::start(self, *it)).collect();
        let mut intervals = 0;
        loop {
            sleep(first.interval()).await;
            intervals += 1;
            // A dial has its own timeout, and a node in this process has no link.
            first.connection()?.delivered_bytes()?;
            let bytes = first.bytes();
            if bytes >= len / 2 {
                return None;
            }
            // Of equally fast nodes, this takes the first.
            let fastest = others.iter().rev().max_by_key(|other| other.bytes())?;
            let is_slow = fastest.bytes() > SLOW_FACTOR * bytes.max(BURST_BYTES);
            let is_long = bytes * TRIAL_INTERVALS_MIN < len * intervals;
            let is_due = if others.iter().all(Meter::is_idle) {
                is_slow || (is_long && self.try_start_trial())
            } else {
                is_slow && intervals >= SHARED_INTERVALS_MIN
            };
            if is_due {
                return Some(fastest.node);
            }
        }
    }

    /// Returns once `fast` has not been much faster than `slow` since this call.
    async fn wait_while_faster(&self, fast: NodeId, slow: NodeId) {
        let fast = Meter::start(self, fast);
        let slow = Meter::start(self, slow);
        loop {
            sleep(slow.interval()).await;
            if fast.bytes() <= SLOW_FACTOR / 2 * slow.bytes() {
                return;
            }
        }
    }

    fn try_start_trial(&self) -> bool {
        let now = self.env.clock.now();
        let mut state = self.state.lock();
        let is_due = now >= state.next_hedge_trial;
        if is_due {
            state.next_hedge_trial = now + TRIAL_PAUSE;
        }
        is_due
    }
}

impl<'a> Meter<'a> {
    fn start(pool: &'a ConnectionPool, node: NodeId) -> Meter<'a> {
        let mut meter = Meter {
            pool,
            node,
            start_bytes: 0,
        };
        meter.start_bytes = meter.bytes();
        meter
    }

    fn connection(&self) -> Option<Arc<NodeConnection>> {
        let state = self.pool.state.lock();
        state.peers.get(self.node)?.open_conn().cloned()
    }

    fn bytes(&self) -> u64 {
        let total = self.connection().and_then(|conn| conn.delivered_bytes());
        total.unwrap_or(0).saturating_sub(self.start_bytes)
    }

    fn is_idle(&self) -> bool {
        let conn = self.connection();
        conn.is_none_or(|conn| conn.load.lock().in_flight_bytes() == 0)
    }

    fn interval(&self) -> Duration {
        let distance = self.connection().map(|conn| conn.distance());
        with_round_trips(CHECK_INTERVAL, distance.unwrap_or_default())
    }
}
