//! The measurements that this node keeps for each peer. `links` takes and uses them.

use futures::channel::oneshot;
use futures::future::Shared;
use std::time::Duration;
use tokio::time::Instant;

/// How long a slow response to a probe extends later probes. An overloaded node pauses briefly many
/// times before it pauses for long.
const SLOW_RESPONSE_TTL: Duration = Duration::from_secs(60);

/// The measurements for one peer.
#[derive(Default)]
pub(super) struct Link {
    /// QUIC's smoothed estimate after the latest call. Cached, because reading it locks the
    /// connection, which the Raft thread must not wait for.
    pub(super) round_trip: Duration,
    /// Number of requests received from the peer.
    pub(super) requests: u64,
    /// The result of the running probe.
    pub(super) probe: Option<Shared<oneshot::Receiver<bool>>>,
    /// The slowest recent response to a probe: how long it took, and when it arrived.
    pub(super) slow_response: Option<(Duration, Instant)>,
}

impl Link {
    pub(super) fn slowest_response(&self) -> Duration {
        let recent = (self.slow_response).filter(|(_, at)| at.elapsed() < SLOW_RESPONSE_TTL);
        recent.map_or(Duration::ZERO, |(took, _)| took)
    }
}
