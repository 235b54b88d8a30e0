//! Pure: decides whether a node is unresponsive, from the times of requests and responses. Used by
//! each pooled connection.

use dfs_core::limits::with_round_trips;
use std::time::Duration;

/// A node that sends nothing for this long and some round trips after a request is unresponsive and
/// ranks last. A live node needs one or two syncs.
const UNRESPONSIVE_AFTER: Duration = Duration::from_millis(500);
/// After this long the node is tried again, because it may only have been suspended.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Tracks how long a node has sent nothing since a request.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    /// When the first request since the last received data was sent.
    waiting_since: Option<Duration>,
}

impl Liveness {
    pub(crate) fn record_request(&mut self, now: Duration) {
        let waits = |at: Duration| now.saturating_sub(at) <= RETRY_AFTER;
        if !self.waiting_since.is_some_and(waits) {
            self.waiting_since = Some(now);
        }
    }

    /// Records received data. Any data shows that the node is alive.
    pub(crate) fn record_response(&mut self) {
        self.waiting_since = None;
    }

    pub(crate) fn is_unresponsive(&self, now: Duration, round_trip: Duration) -> bool {
        self.waiting_since.is_some_and(|at| {
            let waited = now.saturating_sub(at);
            (with_round_trips(UNRESPONSIVE_AFTER, round_trip)..=RETRY_AFTER).contains(&waited)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsiveness_counts_from_the_first_request_and_expires() {
        let mut liveness = Liveness::default();
        let at = Duration::from_millis;
        assert!(
            !liveness.is_unresponsive(at(9_000), at(0)),
            "no request was sent"
        );
        liveness.record_request(at(1_000));
        liveness.record_request(at(1_400));
        assert!(!liveness.is_unresponsive(at(1_499), at(0)));
        assert!(liveness.is_unresponsive(at(1_500), at(0)));
        assert!(
            !liveness.is_unresponsive(at(1_500), at(200)),
            "the node is distant"
        );
        liveness.record_response();
        assert!(!liveness.is_unresponsive(at(1_500), at(0)));
        liveness.record_request(at(2_000));
        assert!(liveness.is_unresponsive(at(12_000), at(0)));
        assert!(
            !liveness.is_unresponsive(at(12_001), at(0)),
            "the node is tried again"
        );
        liveness.record_request(at(12_001));
        assert!(!liveness.is_unresponsive(at(12_500), at(0)));
        assert!(liveness.is_unresponsive(at(12_501), at(0)));
    }
}
