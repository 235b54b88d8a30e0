//! Pure: turns a node's counters into its recent traffic, and raises `error_rate` and `slow_disk`.

use crate::status::metrics::TrafficTotals;
use dfs_core::types::NodeId;
use dfs_proto::{HealthCheck, Severity, Traffic};
use std::collections::VecDeque;
use std::time::Duration;

/// Least time between two samples: a little less than between two heartbeats.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(900);
/// The traffic is an average over about this time.
const TRAFFIC_WINDOW: Duration = Duration::from_secs(3);
/// Errors and syncs are averaged over about this time.
const CHECK_WINDOW: Duration = Duration::from_secs(10);

/// The error rate is high if that window has this many errors, and they are this share of the
/// requests.
const ERRORS_MIN: u64 = 10;
const ERROR_PERCENT_MIN: u64 = 5;
/// It must stay high for this long: longer than a failover keeps its errors in the window.
const ERRORS_RAISED_AFTER: Duration = Duration::from_secs(30);
/// A disk is slow if a sync of the log takes this long on average. A busy hard disk is faster.
const SLOW_SYNC: Duration = Duration::from_millis(500);
const SLOW_DISK_RAISED_AFTER: Duration = Duration::from_secs(60);
/// A raised check is cleared once its condition has been false for this long.
const CLEARED_AFTER: Duration = Duration::from_secs(10);

/// The upper bound of the first latency bucket, in microseconds. Each further one doubles.
const FIRST_BOUND_US: u64 = 25;

/// A node's counters at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    /// On the monotonic clock.
    pub at: Duration,
    pub traffic: TrafficTotals,
    /// The syncs of the log, and their total time.
    pub syncs: (u64, Duration),
}

/// A condition with hysteresis.
#[derive(Default)]
struct Alarm {
    is_raised: bool,
    /// Since when the condition has contradicted `is_raised`.
    contradicted_since: Option<Duration>,
}

impl Alarm {
    fn update(&mut self, holds: bool, now: Duration, raised_after: Duration) {
        if holds == self.is_raised {
            self.contradicted_since = None;
            return;
        }
        let lasted = now.saturating_sub(*self.contradicted_since.get_or_insert(now));
        if lasted >= if holds { raised_after } else { CLEARED_AFTER } {
            self.is_raised = holds;
            self.contradicted_since = None;
        }
    }
}

/// The recent samples of a node's counters.
#[derive(Default)]
pub(crate) struct Rates {
    /// Oldest first. Only the first is older than [`CHECK_WINDOW`].
    samples: VecDeque<Counters>,
    errors: Alarm,
    /// The latest share of errors, in percent, that was too high.
    error_percent: u64,
    slow_disk: Alarm,
    /// The latest average time of a sync that was too long.
    sync_time: Duration,
}

impl Rates {
    /// Takes a sample, unless the last one is recent.
    pub fn record(&mut self, new: Counters) {
        let age = |old: &Counters| new.at.saturating_sub(old.at);
        if (self.samples.back()).is_some_and(|last| age(last) < SAMPLE_INTERVAL) {
            return;
        }
        self.samples.push_back(new);
        while (self.samples.get(1)).is_some_and(|second| age(second) >= CHECK_WINDOW) {
            self.samples.pop_front();
        }
        let old = self.samples.front().copied().unwrap_or(new);

        let errors = new.traffic.errors.saturating_sub(old.traffic.errors);
        let requests = new.traffic.requests.saturating_sub(old.traffic.requests);
        let percent = (errors.saturating_mul(100) / requests.max(1)).min(100);
        let is_high = errors >= ERRORS_MIN && percent >= ERROR_PERCENT_MIN;
        self.errors.update(is_high, new.at, ERRORS_RAISED_AFTER);
        if is_high {
            self.error_percent = percent;
        }

        let syncs = u32::try_from(new.syncs.0.saturating_sub(old.syncs.0)).unwrap_or(u32::MAX);
        let mean = new.syncs.1.saturating_sub(old.syncs.1).checked_div(syncs);
        let slow = mean.filter(|mean| *mean >= SLOW_SYNC);
        // Without a sync there is no evidence that a slow disk has recovered.
        let is_slow = mean.map_or(self.slow_disk.is_raised, |_| slow.is_some());
        (self.slow_disk).update(is_slow, new.at, SLOW_DISK_RAISED_AFTER);
        self.sync_time = slow.unwrap_or(self.sync_time);
    }

    /// Returns the recent traffic; `None` until there are two samples.
    pub fn traffic(&self) -> Option<Traffic> {
        let new = self.samples.back()?;
        let mut older = self.samples.iter().rev();
        let old = older.find(|old| new.at.saturating_sub(old.at) >= TRAFFIC_WINDOW);
        let old = old.or(self.samples.front()).filter(|old| old.at < new.at)?;
        let millis = (new.at - old.at).as_millis().max(1);
        let new = &new.traffic;
        let old = &old.traffic;
        let rate = |new: u64, old: u64| {
            let rate = (u128::from(new.saturating_sub(old)) * 1_000).div_ceil(millis);
            u64::try_from(rate).unwrap_or(u64::MAX)
        };
        let buckets = new.latency_buckets.iter().zip(old.latency_buckets);
        let buckets: Vec<u64> = buckets.map(|(new, old)| new.saturating_sub(old)).collect();
        Some(Traffic {
            requests_per_second: rate(new.requests, old.requests),
            errors_per_second: rate(new.errors, old.errors),
            latency_p50_us: percentile(&buckets, 50),
            latency_p99_us: percentile(&buckets, 99),
            read_bytes_per_second: rate(new.read_bytes, old.read_bytes),
            written_bytes_per_second: rate(new.written_bytes, old.written_bytes),
        })
    }

    /// Returns the checks that are raised about this node.
    pub fn checks(&self, node: NodeId) -> Vec<HealthCheck> {
        let check = |code: &str, what: String, hint: &str| HealthCheck {
            code: code.into(),
            subject: format!("node {node}"),
            severity: Severity::Warning,
            message: format!("node {node}: {what}"),
            hint: hint.into(),
        };
        let mut checks = Vec::new();
        if self.errors.is_raised {
            let what = format!("{} % of its requests fail", self.error_percent);
            let hint = "deal with the other checks first; then read the node's log";
            checks.push(check("error_rate", what, hint));
        }
        if self.slow_disk.is_raised {
            let millis = self.sync_time.as_millis();
            let what = format!("the data directory's disk takes {millis} ms to sync a write");
            let hint = "check the disk for errors and for other load, or drain the node";
            checks.push(check("slow_disk", what, hint));
        }
        checks
    }
}

/// Estimates a percentile in microseconds, as Prometheus does: linearly within its bucket.
fn percentile(buckets: &[u64], percent: u64) -> Option<u64> {
    let total: u64 = buckets.iter().sum();
    let mut rank = total.saturating_mul(percent).div_ceil(100).max(1);
    let mut lower = 0;
    let mut upper = FIRST_BOUND_US;
    for count in buckets {
        if rank <= *count {
            return Some(lower + (upper - lower).saturating_mul(rank) / count);
        }
        rank -= count;
        lower = upper;
        upper *= 2;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Node {
        rates: Rates,
        counters: Counters,
    }

    impl Node {
        /// Lets seconds pass, each with 100 requests, these errors and one sync unless `sync_ms`
        /// is 0. Returns the codes that are raised then.
        fn run(&mut self, seconds: u64, errors: u64, sync_ms: u64) -> Vec<String> {
            for _ in 0..seconds {
                let counters = &mut self.counters;
                counters.at += Duration::from_secs(1);
                counters.traffic.requests += 100;
                counters.traffic.latency_buckets[2] += 100;
                counters.traffic.errors += errors;
                counters.traffic.read_bytes += 7_000;
                counters.syncs.0 += u64::from(sync_ms > 0);
                counters.syncs.1 += Duration::from_millis(sync_ms);
                self.rates.record(*counters);
            }
            let checks = self.rates.checks(NodeId(1)).into_iter();
            checks.map(|check| check.code).collect()
        }
    }

    #[test]
    fn traffic_is_unknown_at_first_and_then_a_rate() {
        let mut node = Node::default();
        node.run(1, 0, 1);
        assert_eq!(node.rates.traffic(), None);
        node.run(20, 0, 1);
        let expected = Traffic {
            requests_per_second: 100,
            errors_per_second: 0,
            latency_p50_us: Some(75),
            latency_p99_us: Some(99),
            read_bytes_per_second: 7_000,
            written_bytes_per_second: 0,
        };
        assert_eq!(node.rates.traffic(), Some(expected));
        assert_eq!(percentile(&[0; 23], 50), None);
    }

    #[test]
    fn a_burst_of_errors_or_a_low_rate_raises_nothing() {
        let mut node = Node::default();
        assert!(node.run(100, 4, 1).is_empty());
        assert!(node.run(10, 100, 1).is_empty());
        for _ in 0..60 {
            assert!(node.run(1, 0, 1).is_empty());
        }
    }

    #[test]
    fn lasting_errors_are_raised_and_outlast_a_short_pause() {
        let mut node = Node::default();
        assert_eq!(node.run(40, 50, 1), ["error_rate"]);
        assert_eq!(node.run(15, 0, 1), ["error_rate"]);
        assert_eq!(node.run(5, 50, 1), ["error_rate"]);
        assert!(node.run(25, 0, 1).is_empty());
    }

    #[test]
    fn a_disk_is_slow_only_if_it_stays_slow() {
        let mut node = Node::default();
        assert!(node.run(100, 0, 400).is_empty());
        assert!(node.run(50, 0, 900).is_empty());
        assert_eq!(node.run(20, 0, 900), ["slow_disk"]);
        assert_eq!(node.run(60, 0, 0), ["slow_disk"]);
        assert!(node.run(25, 0, 5).is_empty());
    }
}
