//! Latency and failure counters for client requests.

use dfs_proto::ClientRequest;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use std::time::Duration;

/// Values of the `call` label, by index.
const KINDS: [&str; 9] = [
    "hello",
    "mutate",
    "stat",
    "list",
    "resolve",
    "put_chunk",
    "get_chunk",
    "watch",
    "other",
];

/// Names and values of the labels of one time series.
pub(super) type Labels<const N: usize> = [(&'static str, &'static str); N];

/// Statistics of the requests served since startup.
pub struct Metrics {
    seconds: Family<Labels<1>, Histogram>,
    failures: Family<Labels<1>, Counter>,
    /// The members of both families by kind, so that recording a request needs no lookup.
    kinds: [(Histogram, Counter); KINDS.len()],
}

impl Default for Metrics {
    fn default() -> Self {
        let seconds: Family<_, _> = Family::new_with_constructor(latency_histogram as fn() -> _);
        let failures = Family::<_, Counter>::default();
        let kinds = KINDS.map(|kind| {
            let labels = [("call", kind)];
            (
                seconds.get_or_create_owned(&labels),
                failures.get_or_create_owned(&labels),
            )
        });
        Metrics {
            seconds,
            failures,
            kinds,
        }
    }
}

/// Returns a histogram whose bucket bounds double from 25 µs to 52 s.
fn latency_histogram() -> Histogram {
    Histogram::new(exponential_buckets(25e-6, 2.0, 22))
}

impl Metrics {
    /// Returns the index of the kind that a request is counted under.
    pub fn kind_of(&self, request: &ClientRequest) -> usize {
        match request {
            ClientRequest::Hello { .. } => 0,
            ClientRequest::Mutate { .. } => 1,
            ClientRequest::Stat { .. }
            | ClientRequest::StatUnless { .. }
            | ClientRequest::StatMany { .. } => 2,
            ClientRequest::List { .. }
            | ClientRequest::ListWithPosition { .. }
            | ClientRequest::Scan(_) => 3,
            ClientRequest::Resolve { .. } | ClientRequest::ResolveAsOwner { .. } => 4,
            ClientRequest::PutChunk { .. } => 5,
            ClientRequest::GetChunk { .. } => 6,
            // Mostly waiting, which would distort the latency of the other requests.
            ClientRequest::Watch(_) => 7,
            _ => 8,
        }
    }

    /// Counts one served request of a kind from [`Self::kind_of`].
    pub fn record(&self, kind: usize, took: Duration, failed: bool) {
        let (seconds, failures) = &self.kinds[kind];
        seconds.observe(took.as_secs_f64());
        if failed {
            failures.inc();
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("call_seconds", "Time to serve a call", self.seconds.clone());
        let help = "Calls answered with an error";
        registry.register("call_failures", help, self.failures.clone());
    }
}
