//! The measurements that this node keeps for each peer. `links` and `link_rate` take them.

use dfs_net::ActivityMeter;
use futures::channel::oneshot;
use futures::future::Shared;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long a slow response to a probe extends later probes. An overloaded node pauses briefly many
/// times before it pauses for long.
const SLOW_RESPONSE_TTL: Duration = Duration::from_secs(60);
/// How long a link counts as slow without a new measurement. A busy link cannot be measured.
const SLOW_RATE_TTL: Duration = Duration::from_secs(600);

/// The measurements for one peer.
#[derive(Default)]
pub(super) struct PeerLink {
    /// QUIC's smoothed estimate after the latest call. Cached, because reading it locks the
    /// connection, which the Raft thread must not wait for.
    pub(super) round_trip: Duration,
    /// The least of those estimates, which includes no queue; `None`: there was none yet.
    pub(super) distance: Option<Duration>,
    /// The connections to and from the peer.
    pub(super) connections: Vec<ActivityMeter>,
    /// The results of the running probes, by the number of steps that they wait.
    pub(super) probes: BTreeMap<u128, Shared<oneshot::Receiver<bool>>>,
    /// The queue allowance of a slow link, and when its rate was measured.
    pub(super) slow_rate: Option<(Duration, Instant)>,
    /// When the next measurement of the rate may start; `None`: there was none yet.
    pub(super) measure_at: Option<Instant>,
    /// The slowest recent response to a probe: how long it took, and when it arrived.
    pub(super) slow_response: Option<(Duration, Instant)>,
}

impl PeerLink {
    pub(super) fn add_connection(&mut self, meter: ActivityMeter) {
        if !self.connections.contains(&meter) {
            self.connections.retain(|it| !it.is_gone());
            self.connections.push(meter);
        }
    }

    pub(super) fn queue_allowance(&self) -> Duration {
        let recent = (self.slow_rate).filter(|(_, at)| at.elapsed() < SLOW_RATE_TTL);
        recent.map_or(Duration::ZERO, |(allowance, _)| allowance)
    }

    pub(super) fn delay(&self) -> Duration {
        self.round_trip.max(self.queue_allowance())
    }

    pub(super) fn slowest_response(&self) -> Duration {
        let recent = (self.slow_response).filter(|(_, at)| at.elapsed() < SLOW_RESPONSE_TTL);
        recent.map_or(Duration::ZERO, |(took, _)| took)
    }
}
