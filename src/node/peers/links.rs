//! What this node measures about the path to each peer: its delay, and whether the peer
//! has gone silent. Timeouts and Raft's failure detection follow from both.

use crate::peers::link_state::PeerLink;
use crate::peers::{FAR_BEYOND, Peers};
use dfs_core::limits::{ROUND_TRIP_MAX, with_round_trips};
use dfs_core::types::NodeId;
use dfs_net::{Activity, ActivityMeter, Connection, Stream};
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
/// A response is slow if it takes at most this much longer than the link's history allows for. A
/// later one ends an outage, which says nothing about the next response.
const SLOW_RESPONSE_MAX: Duration = Duration::from_millis(100);
/// A peer that sends this much during a probe is not silent: its acknowledgement is queued behind
/// its own data. A peer that cannot receive sends less, once its congestion window is full.
const BULK_BYTES_MIN: u64 = 5_000;

impl Peers {
    /// Returns the smoothed round-trip time to a node; zero if it was never connected.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        let links = self.links.lock();
        links.get(&node).map_or(Duration::ZERO, |it| it.round_trip)
    }

    /// Returns whether a node is known to be near, however long the queues to it are now.
    pub fn is_near(&self, node: NodeId) -> bool {
        let distance = self.links.lock().get(&node).and_then(|it| it.distance);
        distance.is_some_and(|distance| distance <= FAR_BEYOND)
    }

    /// Returns the round-trip time that timeouts assume for a node: the measured one, but at least the
    /// [queue allowance](Self::queue_allowance).
    pub fn delay(&self, node: NodeId) -> Duration {
        self.links
            .lock()
            .get(&node)
            .map_or(Duration::ZERO, PeerLink::delay)
    }

    /// Extends a time that suits a rack by the delay of the slowest peer. For waits that
    /// depend on several nodes; [`Peers::call`] extends its timeout by itself.
    pub fn with_round_trips(&self, time: Duration) -> Duration {
        let farthest = self.links.lock().values().map(PeerLink::delay).max();
        with_round_trips(time, farthest.unwrap_or_default())
    }

    pub(super) fn record_round_trip(&self, node: NodeId, connection: &Connection) {
        let round_trip = connection.rtt().min(ROUND_TRIP_MAX);
        let mut links = self.links.lock();
        let link = links.entry(node).or_default();
        link.round_trip = round_trip;
        link.distance = Some(round_trip.min(link.distance.unwrap_or(Duration::MAX)));
        link.add_connection(connection.activity());
    }

    /// Records the connection of a request from a node. The link to a node that sends requests is
    /// measured from time to time.
    pub fn record_request_from(self: &Arc<Self>, node: NodeId, stream: &Stream) {
        let mut links = self.links.lock();
        let peers = links.len();
        let link = links.entry(node).or_default();
        link.add_connection(stream.activity());
        self.measure_rate_if_due(node, link, peers);
    }

    /// Probes a node. Returns false as soon as it acknowledges a packet or sends bulk data, on any
    /// connection, and true if it does neither for at least `wait`. So a node that only sends or only
    /// receives is silent. Concurrent callers with the same wait share one probe.
    pub async fn is_silent(self: &Arc<Self>, node: NodeId, wait: Duration) -> bool {
        let result = {
            let mut links = self.links.lock();
            let link = links.entry(node).or_default();
            let wait = wait + SLOW_RESPONSE_FACTOR * link.slowest_response();
            let probe = link.probes.entry(steps_in(wait));
            probe
                .or_insert_with(|| self.start_probe(node, wait))
                .clone()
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
            let mut before = this.activity_of(node);
            let mut received_bytes = 0;
            let is_heard = || {
                let now = this.activity_of(node);
                // The sums fall when a connection ends.
                let before = std::mem::replace(&mut before, now);
                received_bytes += now.received_bytes.saturating_sub(before.received_bytes);
                now.acknowledged_packets > before.acknowledged_packets
                    || received_bytes >= BULK_BYTES_MIN
            };
            let ping = async {
                // Any acknowledgement will do, so the response does not matter.
                let messages = Vec::new();
                let _ = this.call(node, call::Raft { messages }, wait).await;
            };
            let watch = async {
                let took = wait_for_change(is_heard, wait).await;
                this.finish_probe(node, wait, took);
                // The callers may be gone.
                let _ = done.send(took.is_none());
            };
            futures::join!(ping, watch);
        };
        self.env.spawn.spawn("probe", Box::pin(probe));
        result.shared()
    }

    fn finish_probe(&self, node: NodeId, wait: Duration, took: Option<Duration>) {
        let mut links = self.links.lock();
        let link = links.entry(node).or_default();
        link.probes.remove(&steps_in(wait));
        let slowest = link.slowest_response();
        let limit =
            with_round_trips(SLOW_RESPONSE_MAX, link.delay()) + SLOW_RESPONSE_FACTOR * slowest;
        if let Some(took) = took.filter(|took| *took > slowest && *took <= limit) {
            tracing::debug!(%node, ?took, "a node was slow to respond to a probe");
            link.slow_response = Some((took, Instant::now()));
        }
    }

    /// Returns the sums over all connections to and from a node.
    fn activity_of(&self, node: NodeId) -> Activity {
        let meters = (self.links.lock().get(&node)).map(|link| link.connections.clone());
        let mut sum = Activity::default();
        for one in meters.iter().flatten().filter_map(ActivityMeter::read) {
            sum.acknowledged_packets += one.acknowledged_packets;
            sum.received_bytes += one.received_bytes;
        }
        sum
    }
}

fn steps_in(wait: Duration) -> u128 {
    wait.as_nanos().div_ceil(PROBE_STEP.as_nanos())
}

/// Returns for how long `has_changed` stayed false, in whole steps; `None` if it did for `limit`.
async fn wait_for_change(
    mut has_changed: impl FnMut() -> bool,
    limit: Duration,
) -> Option<Duration> {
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
        let limit = 10 * PROBE_STEP;
        let pause = Duration::from_secs(5);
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
