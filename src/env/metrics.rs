//! The instruments that prometheus-client lacks: a latency histogram that takes no lock and can be
//! read back, and short forms for the values that are computed at each scrape.

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The number of buckets. Their upper bounds double from 25 µs to 52 s; the last has none.
pub const LATENCY_BUCKETS: usize = 23;
/// The upper bound of the first bucket.
const FIRST_BOUND_MICROS: u64 = 25;

/// A histogram of durations. Its clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct Latencies(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    buckets: [AtomicU64; LATENCY_BUCKETS],
    sum_micros: AtomicU64,
}

impl Latencies {
    /// Counts one duration.
    pub fn observe(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.0.buckets[bucket_of(micros)].fetch_add(1, Ordering::Relaxed);
        self.0.sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// Returns the count of each bucket, without those of the buckets below it.
    pub fn buckets(&self) -> [u64; LATENCY_BUCKETS] {
        std::array::from_fn(|index| self.0.buckets[index].load(Ordering::Relaxed))
    }

    /// Returns the number of durations, and their sum.
    pub fn totals(&self) -> (u64, Duration) {
        let sum = Duration::from_micros(self.0.sum_micros.load(Ordering::Relaxed));
        (self.buckets().iter().sum(), sum)
    }
}

/// Returns the first bucket whose bound is not below the duration.
fn bucket_of(micros: u64) -> usize {
    let doublings = u64::BITS - (micros.saturating_sub(1) / FIRST_BOUND_MICROS).leading_zeros();
    (doublings as usize).min(LATENCY_BUCKETS - 1)
}

impl TypedMetric for Latencies {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Latencies {
    fn encode(&self, mut encoder: MetricEncoder) -> std::fmt::Result {
        let counts = self.buckets();
        let mut buckets: [(f64, u64); LATENCY_BUCKETS] =
            std::array::from_fn(|at| ((FIRST_BOUND_MICROS << at) as f64 / 1e6, counts[at]));
        buckets[LATENCY_BUCKETS - 1].0 = f64::INFINITY;
        let sum = self.totals().1.as_secs_f64();
        encoder.encode_histogram::<NoLabelSet>(sum, counts.iter().sum(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

/// The names and values of the labels of one time series.
pub type Labels<const N: usize> = [(&'static str, String); N];

/// Registers values that were computed for one scrape. The name of a counter gets `_total` appended.
pub trait RegisterValues {
    fn gauge(&mut self, name: &str, help: &str, value: u64);
    fn counter(&mut self, name: &str, help: &str, value: u64);
    /// Series with the same labels are added up.
    fn gauges<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels<N>, u64)>,
    );
    /// Series with the same labels are added up.
    fn counters<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels<N>, u64)>,
    );
}

impl RegisterValues for Registry {
    fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.register(name, help, ConstGauge::new(value));
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.register(name, help, ConstCounter::new(value));
    }

    fn gauges<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels<N>, u64)>,
    ) {
        let family = Family::<Labels<N>, Gauge<u64, AtomicU64>>::default();
        for (labels, value) in series {
            family.get_or_create(&labels).inc_by(value);
        }
        self.register(name, help, family);
    }

    fn counters<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels<N>, u64)>,
    ) {
        let family = Family::<Labels<N>, Counter>::default();
        for (labels, value) in series {
            family.get_or_create(&labels).inc_by(value);
        }
        self.register(name, help, family);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::encoding::prometheus_text::encode;

    #[test]
    fn a_bound_belongs_to_the_bucket_below_it() {
        let buckets = [
            0,
            25,
            26,
            50,
            51,
            100,
            101,
            25 << 21,
            (25 << 21) + 1,
            u64::MAX,
        ];
        assert_eq!(buckets.map(bucket_of), [0, 0, 1, 1, 2, 2, 3, 21, 22, 22]);
    }

    #[test]
    fn exported_buckets_are_cumulative() {
        let latencies = Latencies::default();
        let mut registry = Registry::default();
        for micros in [20, 80, 100_000_000] {
            latencies.observe(Duration::from_micros(micros));
        }
        assert_eq!(latencies.totals(), (3, Duration::from_micros(100_000_100)));
        registry.register("t", "Time", latencies);
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        let expected = [
            r#"t_bucket{le="0.0001"} 2"#,
            r#"t_bucket{le="52.4288"} 2"#,
            r#"t_bucket{le="+Inf"} 3"#,
            "t_count 3",
        ];
        for line in expected {
            assert!(text.lines().any(|it| it == line), "{line} in {text}");
        }
    }
}
