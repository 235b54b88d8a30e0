//! Pure: keeps the last hour of the cluster's load, for the charts of the console.

use dfs_proto::Traffic;
use dfs_proto::load::{ClusterLoad, LoadHistory};
use std::collections::VecDeque;
use std::time::Duration;

/// One point stands for this long: about a pixel of a chart.
const INTERVAL_MS: u64 = 10_000;
/// How long a point is kept. There are at most 360.
const KEPT_MS: u64 = 3_600_000;

/// Times are those of the monotonic clock.
#[derive(Default)]
pub(crate) struct History {
    /// Oldest first.
    points: VecDeque<Point>,
    /// The newest figures, and their time.
    pub latest: Option<(Duration, ClusterLoad)>,
}

struct Point {
    start_ms: u64,
    samples: u64,
    /// The [`combine`]d traffic of the samples, and the counts of the last.
    load: ClusterLoad,
}

impl History {
    pub fn record(&mut self, now: Duration, load: ClusterLoad) {
        self.latest = Some((now, load));
        let start_ms = millis(now) / INTERVAL_MS * INTERVAL_MS;
        if let Some(point) = self.points.back_mut().filter(|it| it.start_ms >= start_ms) {
            let traffic = combine(point.load.traffic, load.traffic);
            point.load = ClusterLoad { traffic, ..load };
            point.samples += 1;
            return;
        }
        self.points.retain(|it| it.start_ms + KEPT_MS > start_ms);
        self.points.push_back(Point {
            start_ms,
            samples: 1,
            load,
        });
    }

    /// Returns the mean rates and the highest latencies of each interval.
    pub fn read(&self, now: Duration) -> LoadHistory {
        let points = self.points.iter().map(|point| {
            let mut load = point.load;
            for rate in rates(&mut load.traffic) {
                *rate = rate.div_ceil(point.samples);
            }
            (millis(now).saturating_sub(point.start_ms), load)
        });
        LoadHistory {
            interval_ms: INTERVAL_MS,
            points: points.filter(|(age, _)| *age < KEPT_MS).collect(),
        }
    }
}

/// Adds the rates, and takes the higher latencies.
pub(crate) fn combine(mut one: Traffic, mut other: Traffic) -> Traffic {
    for (sum, rate) in rates(&mut one).into_iter().zip(rates(&mut other)) {
        *sum = sum.saturating_add(*rate);
    }
    one.latency_p50_us = one.latency_p50_us.max(other.latency_p50_us);
    one.latency_p99_us = one.latency_p99_us.max(other.latency_p99_us);
    one
}

fn rates(traffic: &mut Traffic) -> [&mut u64; 4] {
    [
        &mut traffic.requests_per_second,
        &mut traffic.errors_per_second,
        &mut traffic.read_bytes_per_second,
        &mut traffic.written_bytes_per_second,
    ]
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_of_means_is_kept_and_an_outage_has_no_points() {
        let mut history = History::default();
        for second in (0..7_100).chain(7_190..7_200) {
            let mut load = ClusterLoad::default();
            load.traffic.requests_per_second = second % 2 * 100;
            load.traffic.latency_p99_us = Some(9 - second % 10);
            history.record(Duration::from_secs(second), load);
        }
        assert_eq!(history.points.len(), 351);
        let points = history.read(Duration::from_secs(7_200)).points;
        let [.., (110_000, _), (10_000, last)] = points[..] else {
            panic!("{points:?}");
        };
        assert_eq!(last.traffic.requests_per_second, 50);
        assert_eq!(last.traffic.latency_p99_us, Some(9));
        assert_eq!(history.read(Duration::from_secs(10_801)).points, []);
    }
}
