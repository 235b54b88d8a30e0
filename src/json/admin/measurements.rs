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

/// The result of `dfs scale` for a layout of nodes and disks.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct LayoutEstimate {
    /// The redundancy that chunks of the average size get, such as `3x` or `4+2`.
    pub redundancy: String,
    /// The size of all disks.
    pub raw_bytes: u64,
    /// The content that they hold at the given fill.
    pub usable_bytes: u64,
    pub disk_repair: RepairEstimate,
    pub node_repair: RepairEstimate,
    /// The probability that at least one chunk is lost within a year, from 0 to 1.
    pub yearly_loss_probability: f64,
    /// What the model assumes and what it leaves out, as sentences for people.
    pub assumptions: Vec<String>,
}

/// How the chunks of a failed disk or node regain their redundancy.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct RepairEstimate {
    /// From the failure until the last chunk is restored.
    pub time_ms: u64,
    /// No other disk can take the chunks, so the time includes the wait for new hardware.
    pub needs_replacement: bool,
}
