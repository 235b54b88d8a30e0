//! Issues one kind of request from many tasks and records throughput and latency. Called by the
//! workloads.

use dfs_core::error::{Error, Result};
use dfs_env::Env;
use dfs_json::admin::{Measurement, Percentiles};
use futures::future::BoxFuture;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

/// Largest latency that the histogram can record: 10 minutes, in microseconds.
const LATENCY_US_MAX: u64 = 600_000_000;
/// Latencies that a task collects before it locks the histogram. With thousands of tasks, a histogram
/// for each would cost more than their requests.
const BUFFERED_LATENCIES_MAX: usize = 64;

/// Computes the percentiles of these times.
pub(crate) fn percentiles_of(times: &[Duration]) -> Percentiles {
    let mut micros = Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("fixed bounds");
    for time in times {
        micros.saturating_record((time.as_micros() as u64).max(1));
    }
    percentiles(&micros)
}

/// Limits and concurrency of one phase.
#[derive(Clone, Copy)]
pub(crate) struct PhaseLimits {
    /// Maximum number of requests.
    pub(crate) count: u64,
    /// Requests in flight.
    pub(crate) clients: usize,
    /// `None`: no time limit.
    pub(crate) duration: Option<Duration>,
    /// Content bytes per request.
    pub(crate) bytes: u64,
}

/// Runs `request(task, number)` for numbers `0..count`, `clients` at a time, until the count or
/// the duration is reached.
pub(crate) async fn run(
    env: &Env,
    phase: &str,
    limits: PhaseLimits,
    request: impl Fn(usize, u64) -> BoxFuture<'static, Result<()>> + Send + Sync + 'static,
) -> Result<Measurement> {
    let shared = Arc::new(Shared {
        next: AtomicU64::new(0),
        done: AtomicU64::new(0),
        stop: AtomicBool::new(false),
        micros: Mutex::new(Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("fixed bounds")),
        request: Box::new(request),
    });
    let started = env.clock.now();
    let end = limits.duration.map(|duration| started + duration);
    let (send, mut ended) = mpsc::channel(limits.clients.max(1));
    for task in 0..limits.clients {
        let shared = shared.clone();
        let task_env = env.clone();
        let send = send.clone();
        let work = async move {
            let result = shared.work(&task_env, task, limits.count, end).await;
            // The receiver is gone if the phase was cancelled.
            let _ = send.send(result).await;
        };
        env.spawn.spawn("bench", Box::pin(work));
    }
    drop(send);
    let _stop = StopOnDrop(shared.clone());
    let mut failed = None;
    while let Some(result) = ended.recv().await {
        if let Err(error) = result {
            shared.stop.store(true, Ordering::Relaxed);
            failed.get_or_insert(error);
        }
    }
    if let Some(error) = failed {
        return Err(Error {
            message: format!("{phase}: {}", error.message),
            ..error
        });
    }
    let took = env.clock.now().saturating_sub(started);
    let done = shared.done.load(Ordering::Relaxed);
    let mut measured = Measurement::new(phase, done, done * limits.bytes, limits.clients, took);
    measured.latency = Some(percentiles(&shared.micros.lock()));
    Ok(measured)
}

type Request = dyn Fn(usize, u64) -> BoxFuture<'static, Result<()>> + Send + Sync;

struct Shared {
    next: AtomicU64,
    done: AtomicU64,
    stop: AtomicBool,
    micros: Mutex<Histogram<u64>>,
    request: Box<Request>,
}

/// Stops the tasks from starting more requests once the phase ends or is cancelled.
struct StopOnDrop(Arc<Shared>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    async fn work(&self, env: &Env, task: usize, count: u64, end: Option<Duration>) -> Result<()> {
        let mut micros = Vec::with_capacity(BUFFERED_LATENCIES_MAX);
        let mut result = Ok(());
        while !self.stop.load(Ordering::Relaxed) {
            let started = env.clock.now();
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            if number >= count || end.is_some_and(|end| started >= end) {
                break;
            }
            result = (self.request)(task, number).await;
            if result.is_err() {
                break;
            }
            let took = env.clock.now().saturating_sub(started).as_micros() as u64;
            micros.push(took.max(1));
            if micros.len() == BUFFERED_LATENCIES_MAX {
                self.record(&mut micros);
            }
            self.done.fetch_add(1, Ordering::Relaxed);
        }
        self.record(&mut micros);
        result
    }

    /// Moves latencies into the histogram.
    fn record(&self, micros: &mut Vec<u64>) {
        let mut histogram = self.micros.lock();
        for took in micros.drain(..) {
            histogram.saturating_record(took);
        }
    }
}

fn percentiles(micros: &Histogram<u64>) -> Percentiles {
    let at = |quantile| micros.value_at_quantile(quantile) as f64 / 1000.0;
    Percentiles {
        p50_ms: at(0.5),
        p90_ms: at(0.9),
        p99_ms: at(0.99),
        p999_ms: at(0.999),
        max_ms: micros.max() as f64 / 1000.0,
    }
}
