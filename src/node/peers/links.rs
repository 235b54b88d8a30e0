//! What this node measures about the path to each peer: its round-trip time, and whether the peer
//! has gone silent. Timeouts and Raft's failure detection follow from both.

use crate::peers::{Peers, TrafficClass};
use dfs_core::limits::{ROUND_TRIP_MAX, with_round_trips};
use dfs_core::types::NodeId;
use dfs_net::Connection;
use dfs_proto::call;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// A probe checks for packets at this interval. A step counts the same however late it ends, so time
/// in which this node could not receive is not held against the peer.
const PROBE_STEP: Duration = Duration::from_millis(10);
/// A probe waits for this multiple of the slowest recent response in addition.
const SLOW_RESPONSE_FACTOR: u32 = 3;

impl Peers {
    /// Returns the smoothed round-trip time to a node; zero if it was never connected.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        let links = self.links.lock();
        links.get(&node).map_or(Duration::ZERO, |it| it.round_trip)
    }

    /// Extends a time that suits a rack by the round trips to the farthest peer. For waits that
    /// depend on several nodes; [`Peers::call`] extends its timeout by itself.
    pub fn with_round_trips(&self, time: Duration) -> Duration {
        let farthest = self.links.lock().values().map(|it| it.round_trip).max();
        with_round_trips(time, farthest.unwrap_or_default())
    }

    pub(super) fn record_round_trip(&self, node: NodeId, connection: &Connection) {
        let round_trip = connection.rtt().min(ROUND_TRIP_MAX);
        self.links.lock().entry(node).or_default().round_trip = round_trip;
    }

    /// Records a request from a node, which shows that it is alive.
    pub fn record_request_from(&self, node: NodeId) {
        self.links.lock().entry(node).or_default().requests += 1;
    }

    /// Probes a node. Returns false as soon as a packet arrives from it, and true if none does for
    /// at least `wait`. Concurrent callers share one probe.
    pub async fn is_silent(self: &Arc<Self>, node: NodeId, wait: Duration) -> bool {
        let result = {
            let mut links = self.links.lock();
            let link = links.entry(node).or_default();
            let wait = wait + SLOW_RESPONSE_FACTOR * link.slowest_response();
            let probe = (link.probe).get_or_insert_with(|| self.start_probe(node, wait));
            probe.clone()
        };
        result.await.unwrap_or(false)
    }

    /// Runs a probe on the runtime of the connections, so that whatever delays them delays it too.
    fn start_probe(
        self: &Arc<Self>,
        node: NodeId,
        wait: Duration,
    ) -> Shared<oneshot::Receiver<bool>> {
        let (done, result) = oneshot::channel();
        let this = self.clone();
        let probe = async move {
            let before = this.received_from(node);
            let ping = async {
                // Any packet will do, so the response does not matter.
                let messages = Vec::new();
                let _ = this.call(node, call::Raft { messages }, wait).await;
            };
            let watch = async {
                let took = wait_for_change(|| this.received_from(node) != before, wait).await;
                this.finish_probe(node, took);
                // The callers may be gone.
                let _ = done.send(took.is_none());
            };
            futures::join!(ping, watch);
        };
        self.env.spawn.spawn("probe", Box::pin(probe));
        result.shared()
    }

    fn finish_probe(&self, node: NodeId, took: Option<Duration>) {
        let mut links = self.links.lock();
        let link = links.entry(node).or_default();
        link.probe = None;
        if let Some(took) = took.filter(|took| *took > link.slowest_response()) {
            tracing::debug!(%node, ?took, "a node was slow to respond to a probe");
            link.slow_response = Some((took, Instant::now()));
        }
    }

    /// Returns a counter that changes whenever something arrives from a node.
    fn received_from(&self, node: NodeId) -> u64 {
        let datagrams = [TrafficClass::Requests, TrafficClass::Bulk].map(|class| {
            let connection = self.peer_connection(node, class).connection.lock().clone();
            connection.map_or(0, |connection| connection.datagrams_received())
        });
        let requests = self.links.lock().get(&node).map_or(0, |it| it.requests);
        requests + datagrams.iter().sum::<u64>()
    }
}

/// Returns for how long `has_changed` stayed false, in whole steps; `None` if it did for `limit`.
async fn wait_for_change(has_changed: impl Fn() -> bool, limit: Duration) -> Option<Duration> {
    let mut steps = interval_at(Instant::now() + PROBE_STEP, PROBE_STEP);
    steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut waited = Duration::ZERO;
    while waited < limit {
        steps.tick().await;
        if has_changed() {
            return Some(waited);
        }
        waited += PROBE_STEP;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_in_which_this_node_did_not_run_is_not_silence() {
        let (limit, pause) = (10 * PROBE_STEP, Duration::from_secs(5));
        let began = Instant::now();
        assert_eq!(wait_for_change(|| false, limit).await, None);
        assert_eq!(began.elapsed(), limit);
        // The packet is read shortly after a pause that exceeds the limit.
        let arrives = Instant::now() + pause + 2 * PROBE_STEP;
        let wait = wait_for_change(|| Instant::now() >= arrives, limit);
        let (took, ()) = tokio::join!(biased; wait, tokio::time::advance(pause));
        assert_eq!(took, Some(2 * PROBE_STEP));
    }
}
