//! Pure: the results of `dfs bench` and `dfs scale`.

use serde::Serialize;
use std::time::Duration;

/// The result of one benchmark phase.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Measurement {
    /// Short name of the phase.
    pub phase: String,
    /// Number of requests (or files) completed.
    pub count: u64,
    /// Duration of the phase.
    pub seconds: f64,
    /// Requests (or files) per second.
    pub per_second: f64,
    /// Bytes of content transferred; 0 for metadata-only phases.
    pub bytes: u64,
    /// Content throughput in MiB per second.
    pub mib_per_second: f64,
    /// Requests in flight.
    pub clients: usize,
    /// `None` if the phase does not time individual requests.
    pub latency: Option<Percentiles>,
}

/// Latency percentiles of individual requests, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Percentiles {
    /// The median.
    pub p50_ms: f64,
    /// The 90th percentile.
    pub p90_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// The 99.9th percentile.
    pub p999_ms: f64,
    /// The slowest request.
    pub max_ms: f64,
}

impl Measurement {
    /// Computes the rates of a phase that completed `count` requests and `bytes` in `took`.
    pub fn new(phase: &str, count: u64, bytes: u64, clients: usize, took: Duration) -> Measurement {
        let seconds = took.as_secs_f64().max(1e-9);
        Measurement {
            phase: phase.to_owned(),
            count,
            seconds,
            per_second: count as f64 / seconds,
            bytes,
            mib_per_second: bytes as f64 / seconds / f64::from(1 << 20),
            clients,
            latency: None,
        }
    }
}

/// One result of `dfs scale`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Figure {
    /// What was measured, as a label for people.
    pub what: String,
    /// The measurement, in `unit`.
    pub value: f64,
    /// `%`, `s`, `ms` or `MiB`; empty for counts.
    pub unit: &'static str,
}

impl Figure {
    pub fn new(what: impl Into<String>, value: f64, unit: &'static str) -> Figure {
        let what = what.into();
        Figure { what, value, unit }
    }
}
