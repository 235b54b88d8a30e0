//! Counts the requests of clients: their latency, their errors and their bytes.

use crate::user_limits::rates::Cost;
use dfs_core::error::Code;
use dfs_env::metrics::{LATENCY_BUCKETS, Latencies};
use dfs_proto::{CallKind, ClientRequest};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use std::time::Duration;

/// What is counted of one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub call: CallKind,
    /// File content that the request reads or writes.
    pub bytes: u64,
}

impl Sample {
    pub(crate) fn of(request: &ClientRequest) -> Sample {
        let call = request.facts().kind;
        let bytes = match call {
            CallKind::Mutate | CallKind::PutChunk | CallKind::GetChunk => Cost::of(request).bytes(),
            _ => 0,
        };
        Sample { call, bytes }
    }
}

/// The work on files that this node has done for clients since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrafficTotals {
    pub requests: u64,
    /// Requests that failed through the cluster's fault, and not the client's.
    pub errors: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// Requests by latency. The upper bounds double from 25 µs; the last bucket has none.
    pub latency_buckets: [u64; LATENCY_BUCKETS],
}

/// Registers metrics that belong to the process rather than to a component.
pub(crate) type MetricsSource = Box<dyn Fn(&mut Registry, bool) + Send + Sync>;

/// Statistics of the requests served since startup.
pub struct Metrics {
    seconds: Family<[(&'static str, &'static str); 1], Latencies>,
    /// The members of `seconds` by call, so that recording a request needs no lookup.
    latencies: [Latencies; CallKind::NAMES.len()],
    failures: Family<[(&'static str, &'static str); 2], Counter>,
    faults: Counter,
    read_bytes: Counter,
    written_bytes: Counter,
    sources: Mutex<Vec<MetricsSource>>,
}

impl Default for Metrics {
    fn default() -> Self {
        let seconds = Family::<_, Latencies>::default();
        Metrics {
            latencies: CallKind::NAMES.map(|name| seconds.get_or_create_owned(&[("call", name)])),
            seconds,
            failures: Family::default(),
            faults: Counter::default(),
            read_bytes: Counter::default(),
            written_bytes: Counter::default(),
            sources: Mutex::default(),
        }
    }
}

impl Metrics {
    /// Counts one request. `failure` is the code of its error.
    pub(crate) fn record(&self, sample: Sample, took: Duration, failure: Option<Code>) {
        let index = sample.call as usize;
        self.latencies[index].observe(took);
        if let Some(code) = failure {
            let labels = [("call", CallKind::NAMES[index]), ("code", label_of(code))];
            self.failures.get_or_create(&labels).inc();
            if index < CallKind::FILE_CALLS && matches!(code, Code::Unavailable | Code::Corrupt) {
                self.faults.inc();
            }
        } else if sample.bytes > 0 {
            match sample.call {
                CallKind::Mutate | CallKind::PutChunk => self.written_bytes.inc_by(sample.bytes),
                _ => self.read_bytes.inc_by(sample.bytes),
            };
        }
    }

    /// Counts a request whose frame was not received, if that is because the node had no memory for it.
    pub(crate) fn record_unread(&self, code: Code) {
        if code == Code::Busy {
            let labels = [("call", "unread"), ("code", label_of(code))];
            self.failures.get_or_create(&labels).inc();
        }
    }

    pub(crate) fn traffic_totals(&self) -> TrafficTotals {
        // Read first, so that there are never more errors than requests.
        let errors = self.faults.get();
        let mut latency_buckets = [0; LATENCY_BUCKETS];
        for latencies in &self.latencies[..CallKind::FILE_CALLS] {
            for (sum, count) in latency_buckets.iter_mut().zip(latencies.buckets()) {
                *sum += count;
            }
        }
        TrafficTotals {
            requests: latency_buckets.iter().sum(),
            errors,
            read_bytes: self.read_bytes.get(),
            written_bytes: self.written_bytes.get(),
            latency_buckets,
        }
    }

    /// Adds a source to every later scrape.
    pub(crate) fn add_source(&self, source: MetricsSource) {
        self.sources.lock().push(source);
    }

    pub(super) fn register(&self, registry: &mut Registry, is_admin: bool) {
        let help = "Time to serve a request of a client";
        registry.register("dfs_call_seconds", help, self.seconds.clone());
        let help = "Requests that got an error";
        registry.register("dfs_call_failures", help, self.failures.clone());
        let help = "Requests for files that failed through the fault of the cluster";
        registry.register("dfs_call_faults", help, self.faults.clone());
        let help = "File content sent to clients";
        registry.register("dfs_read_bytes", help, self.read_bytes.clone());
        let help = "File content received from clients";
        registry.register("dfs_written_bytes", help, self.written_bytes.clone());
        for source in self.sources.lock().iter() {
            source(registry, is_admin);
        }
    }
}

/// Returns the label of a code. Unlike JSON, it tells apart the errors that a client retries.
fn label_of(code: Code) -> &'static str {
    match code {
        Code::Busy => "busy",
        Code::Redirect => "redirect",
        Code::NotStored => "not_stored",
        _ => code.name(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOOK: Duration = Duration::from_micros(40);

    fn record(metrics: &Metrics, call: CallKind, bytes: u64, failure: Option<Code>) {
        metrics.record(Sample { call, bytes }, TOOK, failure);
    }

    #[test]
    fn only_faults_of_the_cluster_are_errors() {
        let metrics = Metrics::default();
        for code in [Code::NotFound, Code::Denied, Code::Redirect, Code::Busy] {
            record(&metrics, CallKind::Stat, 0, Some(code));
        }
        assert_eq!(metrics.traffic_totals().errors, 0);
        record(&metrics, CallKind::Mutate, 0, Some(Code::Unavailable));
        record(&metrics, CallKind::GetChunk, 0, Some(Code::Corrupt));
        let totals = metrics.traffic_totals();
        assert_eq!((totals.requests, totals.errors), (6, 2));
        assert_eq!(totals.latency_buckets[1], 6);
    }

    #[test]
    fn waiting_and_polling_are_not_traffic() {
        let metrics = Metrics::default();
        for call in [
            CallKind::Hello,
            CallKind::Watch,
            CallKind::LockWait,
            CallKind::Admin,
        ] {
            record(&metrics, call, 0, Some(Code::Unavailable));
        }
        assert_eq!(metrics.traffic_totals(), TrafficTotals::default());
    }

    #[test]
    fn a_failed_request_moves_no_bytes() {
        let metrics = Metrics::default();
        record(&metrics, CallKind::PutChunk, 100, Some(Code::Busy));
        record(&metrics, CallKind::PutChunk, 100, None);
        record(&metrics, CallKind::Mutate, 10, None);
        record(&metrics, CallKind::GetChunk, 7, None);
        let totals = metrics.traffic_totals();
        assert_eq!((totals.written_bytes, totals.read_bytes), (110, 7));
    }
}
