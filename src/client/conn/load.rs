//! Pure: estimates each node's load from this client's transfers, and ranks nodes for the next
//! transfer.

use dfs_core::types::NodeId;
use std::time::Duration;

/// Minimum busy time covered by one throughput sample.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Bytes per second assumed for a node without a sample. High, so that the node gets tried.
const RATE_ASSUMED: f64 = 1e9;
/// Lower bound of a sample in bytes per second, so that a node that stalled is tried again.
const RATE_MIN: f64 = 1e6;
/// Weight of the newest sample in the moving average.
const EWMA_WEIGHT: f64 = 0.25;
/// Fraction added to a node's estimated time for each position that it is down the preference
/// order.
const RANK_PENALTY: f64 = 0.25;
/// How long a node counts as slow. Finding that out again delays one chunk.
const SLOW_FOR: Duration = Duration::from_secs(30);
/// Round trips that differ by less than this are equally near: it is a few syncs of a disk.
pub(crate) const NEAR: Duration = Duration::from_millis(10);

/// The traffic between this client and one node.
#[derive(Debug, Default)]
pub(crate) struct Load {
    /// Bytes requested or being sent that have not arrived yet.
    in_flight: u64,
    /// Moving average of bytes per second; `None`: no sample yet.
    rate: Option<f64>,
    /// Start of the current sample: the last sample or the end of the last idle period.
    busy_since: Duration,
    /// Bytes transferred in the current sample.
    sample_bytes: u64,
    /// The node ranks like a far one until this time.
    slow_until: Duration,
}

/// A node that could serve the next transfer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    /// The node appears to be down and is used only as a last resort.
    pub(crate) suspect: bool,
    /// The node runs in this process, so a transfer needs neither the network nor encryption.
    pub(crate) is_local: bool,
    /// The round-trip time without any queue; `None`: unknown, so that the node gets tried.
    pub(crate) distance: Option<Duration>,
    /// Estimated duration of the transfer on this node, in seconds.
    pub(crate) seconds: f64,
}

impl Load {
    pub(crate) fn begin(&mut self, bytes: u64, now: Duration) {
        if self.in_flight == 0 {
            self.busy_since = now;
            self.sample_bytes = 0;
        }
        self.in_flight = self.in_flight.saturating_add(bytes);
    }

    /// Records that `bytes` of those in flight have arrived.
    pub(crate) fn advance(&mut self, bytes: u64, now: Duration) {
        self.in_flight = self.in_flight.saturating_sub(bytes);
        self.sample_bytes = self.sample_bytes.saturating_add(bytes);
        let busy = now.saturating_sub(self.busy_since);
        if busy >= SAMPLE_INTERVAL_MIN {
            let measured = (self.sample_bytes as f64 / busy.as_secs_f64()).max(RATE_MIN);
            let before = self.rate.unwrap_or(measured);
            self.rate = Some(before + (measured - before) * EWMA_WEIGHT);
            self.busy_since = now;
            self.sample_bytes = 0;
        }
    }

    /// Removes `bytes` that will not arrive from those in flight.
    pub(crate) fn cancel(&mut self, bytes: u64) {
        self.in_flight = self.in_flight.saturating_sub(bytes);
    }

    /// Records that a hedged upload has finished before the one to this node.
    pub(crate) fn record_slow(&mut self, now: Duration) {
        self.slow_until = now + SLOW_FOR;
    }

    pub(crate) fn is_slow(&self, now: Duration) -> bool {
        now < self.slow_until
    }

    pub(crate) fn in_flight_bytes(&self) -> u64 {
        self.in_flight
    }

    /// Estimates the seconds needed to transfer `bytes` after those already in flight.
    pub(crate) fn estimate_seconds(&self, bytes: u64) -> f64 {
        let ahead = self.in_flight.saturating_add(bytes) as f64;
        ahead / self.rate.unwrap_or(RATE_ASSUMED)
    }
}

/// Sorts nodes best first: live before suspect, then the local one, then near before far, then by
/// estimated time. A far node has more than twice the distance of the nearest live one. A node that is
/// later in the given order must be clearly faster to move ahead.
pub(crate) fn rank_candidates(candidates: Vec<Candidate>) -> Vec<NodeId> {
    let live = candidates.iter().filter(|one| !one.suspect);
    let nearest = live.filter_map(|one| one.distance).min();
    let near_max = nearest
        .unwrap_or_default()
        .saturating_mul(2)
        .min(Duration::MAX / 2)
        + NEAR;
    let mut ranked: Vec<_> = candidates
        .into_iter()
        .enumerate()
        .map(|(rank, one)| {
            let cost = one.seconds * (1.0 + RANK_PENALTY * rank as f64);
            let is_far = one.distance.is_some_and(|distance| distance > near_max);
            ((one.suspect, !one.is_local, is_far), cost, rank, one.node)
        })
        .collect();
    ranked.sort_by(|a, b| {
        let liveness = a.0.cmp(&b.0);
        let cost = a.1.total_cmp(&b.1);
        liveness.then(cost).then(a.2.cmp(&b.2))
    });
    ranked.into_iter().map(|(.., node)| node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: u64 = 1 << 24;

    fn ordered(loads: &[(u64, &Load)]) -> Vec<u64> {
        let candidates = loads.iter().map(|(node, load)| Candidate {
            node: NodeId(*node),
            suspect: false,
            is_local: false,
            distance: None,
            seconds: load.estimate_seconds(CHUNK),
        });
        let ordered = rank_candidates(candidates.collect());
        ordered.into_iter().map(|node| node.0).collect()
    }

    #[test]
    fn idle_nodes_keep_their_order_and_busy_ones_rank_lower() {
        let mut a = Load::default();
        let mut b = Load::default();
        let c = Load::default();
        assert_eq!(ordered(&[(1, &a), (2, &b), (3, &c)]), [1, 2, 3]);
        a.begin(CHUNK, Duration::ZERO);
        assert_eq!(ordered(&[(1, &a), (2, &b), (3, &c)]), [2, 3, 1]);
        b.begin(CHUNK, Duration::ZERO);
        assert_eq!(ordered(&[(1, &a), (2, &b), (3, &c)]), [3, 1, 2]);
        a.cancel(CHUNK);
        assert_eq!(ordered(&[(1, &a), (2, &b), (3, &c)]), [1, 3, 2]);
    }

    #[test]
    fn slow_node_ranks_below_a_fast_one_but_is_still_used() {
        let mut slow = Load::default();
        let mut fast = Load::default();
        let second = Duration::from_secs(1);
        slow.begin(CHUNK, Duration::ZERO);
        slow.advance(CHUNK, 4 * second);
        fast.begin(20 * CHUNK, Duration::ZERO);
        fast.advance(20 * CHUNK, second);
        assert_eq!(ordered(&[(1, &slow), (2, &fast)]), [2, 1]);
        // With enough in flight on the fast node, the slow one finishes sooner.
        fast.begin(200 * CHUNK, 4 * second);
        assert_eq!(ordered(&[(1, &slow), (2, &fast)]), [1, 2]);
    }

    #[test]
    fn far_nodes_rank_after_near_ones_whatever_their_load() {
        let order = |nodes: [(Option<u64>, f64); 3]| {
            let candidates = (1..).zip(nodes).map(|(node, (ms, seconds))| Candidate {
                node: NodeId(node),
                suspect: false,
                is_local: false,
                distance: ms.map(Duration::from_millis),
                seconds,
            });
            Vec::from_iter(rank_candidates(candidates.collect()).iter().map(|it| it.0))
        };
        assert_eq!(
            order([(Some(200), 0.1), (Some(1), 9.0), (Some(8), 1.0)]),
            [3, 2, 1]
        );
        assert_eq!(
            order([(Some(250), 0.1), (Some(200), 9.0), (None, 1.0)]),
            [1, 3, 2]
        );
    }

    #[test]
    fn suspect_nodes_rank_last_and_otherwise_the_local_one_first() {
        let one = |node, suspect, seconds| Candidate {
            node: NodeId(node),
            suspect,
            is_local: node % 2 == 1,
            distance: None,
            seconds,
        };
        let ordered = rank_candidates(vec![
            one(1, true, 0.0),
            one(2, false, 1.0),
            one(3, false, 9.0),
        ]);
        assert_eq!(ordered, [3, 2, 1].map(NodeId));
    }
}
