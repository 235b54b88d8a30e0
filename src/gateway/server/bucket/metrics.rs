//! The S3 requests and the size of each bucket, as metrics. Their labels are names that users have
//! chosen, so only administrators get them, and their number is bounded.

use super::name::check_name;
use dfs_client::metrics::RegisterValues;
use dfs_client::types::DfsPath;
use dfs_client::worker::{Errors, Runner, Worker};
use dfs_client::{Client, Env, Result};
use futures::future::BoxFuture;
use http::StatusCode;
use parking_lot::{Mutex, RwLock};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The buckets with counters of their own, and those whose size is exported: 3,500 series in all.
const BUCKETS_MAX: usize = 500;
/// The label of the counters that all further buckets share. No bucket can have this name.
const OTHERS: &str = "_other";
/// The values of the label `status`.
const STATUSES: [&str; 3] = ["ok", "4xx", "5xx"];
/// The shortest time between two measurements of the sizes. Each reads every shard of every bucket.
const MEASURE_INTERVAL: Duration = Duration::from_secs(60);
/// How soon a scrape starts a measurement that is due.
const TICK: Duration = Duration::from_secs(1);
/// The buckets that a measurement lists at a time.
const PAGE_BUCKETS: usize = 1_000;

/// The metrics of all buckets in one node.
#[derive(Default)]
pub struct BucketMetrics {
    meters: RwLock<BTreeMap<String, BucketMeter>>,
    /// The largest buckets of the latest measurement; empty if that has failed.
    sizes: Mutex<Vec<Size>>,
    /// An administrator has scraped the node since the latest measurement began.
    is_scraped: AtomicBool,
}

/// The counters of one bucket; clones share them. A handler puts it into the extensions of its response.
#[derive(Clone, Default)]
pub struct BucketMeter {
    /// In the order of `STATUSES`.
    requests: [Counter; STATUSES.len()],
    received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
}

struct Size {
    bucket: String,
    bytes: u64,
    objects: u64,
}

impl BucketMeter {
    /// Counts a request, and the bytes of its body that were read.
    pub fn record(&self, status: StatusCode, received_bytes: u64) {
        let class =
            usize::from(status.is_client_error()) + 2 * usize::from(status.is_server_error());
        self.requests[class].inc();
        self.received_bytes.inc_by(received_bytes);
    }
}

impl BucketMetrics {
    /// Returns the counters of a bucket. The bucket must exist, or any request could add a series.
    pub fn meter(&self, bucket: &str) -> BucketMeter {
        if let Some(meter) = self.meters.read().get(bucket) {
            return meter.clone();
        }
        let mut meters = self.meters.write();
        let named = meters.len() - usize::from(meters.contains_key(OTHERS));
        let label = if named < BUCKETS_MAX { bucket } else { OTHERS };
        meters.entry(label.to_owned()).or_default().clone()
    }

    /// Measures the buckets in `directory` while the node is scraped, until the future is dropped.
    pub fn measure_on_demand(
        self: &Arc<Self>,
        env: &Env,
        client: &Client,
        directory: &DfsPath,
        runner: &Runner,
    ) -> BoxFuture<'static, ()> {
        runner.run::<SizeWorker>(&Arc::new(Measurer {
            env: env.clone(),
            client: client.clone(),
            directory: directory.clone(),
            metrics: self.clone(),
        }))
    }

    /// Adds the metrics to an administrator's scrape.
    pub(crate) fn register(&self, registry: &mut Registry) {
        self.is_scraped.store(true, Ordering::Relaxed);
        let label = |bucket: &str| ("bucket", bucket.to_owned());
        let meters = self.meters.read().clone();
        let requests = meters.iter().flat_map(|(bucket, meter)| {
            let counts = STATUSES.into_iter().zip(&meter.requests);
            counts
                .map(move |(status, it)| ([label(bucket), ("status", status.to_owned())], it.get()))
        });
        registry.counters("dfs_bucket_requests", "S3 requests for a bucket", requests);
        let received = meters
            .iter()
            .map(|(name, it)| ([label(name)], it.received_bytes.get()));
        registry.counters(
            "dfs_bucket_received_bytes",
            "Bodies of those requests",
            received,
        );
        let sent = meters
            .iter()
            .map(|(name, it)| ([label(name)], it.sent_bytes.get()));
        registry.counters("dfs_bucket_sent_bytes", "Bodies of their responses", sent);

        let sizes = self.sizes.lock();
        let bytes = sizes.iter().map(|it| ([label(&it.bucket)], it.bytes));
        registry.gauges(
            "dfs_bucket_size_bytes",
            "Size of a bucket's current objects",
            bytes,
        );
        let objects = sizes.iter().map(|it| ([label(&it.bucket)], it.objects));
        registry.gauges("dfs_bucket_objects", "Current objects of a bucket", objects);
    }
}

struct Measurer {
    env: Env,
    /// The node's own.
    client: Client,
    directory: DfsPath,
    metrics: Arc<BucketMetrics>,
}

impl Measurer {
    /// Returns the largest buckets, and drops the counters of those that no longer exist.
    async fn measure(&self) -> Result<Vec<Size>> {
        let objects = self.client.objects();
        let mut missing = BTreeSet::from_iter(self.metrics.meters.read().keys().cloned());
        missing.remove(OTHERS);
        let mut sizes = Vec::new();
        let mut after = None;
        loop {
            let is_valid = |name: &str| check_name(name).is_ok();
            let page = objects
                .list_buckets(&self.directory, after, PAGE_BUCKETS, is_valid)
                .await?;
            for bucket in &page {
                missing.remove(bucket.name.as_str());
                sizes.extend(bucket.has_totals.then(|| Size {
                    bucket: bucket.name.as_str().to_owned(),
                    bytes: bucket.dir.stats.bytes,
                    objects: bucket.dir.stats.files,
                }));
            }
            sizes.sort_by_key(|it| Reverse(it.bytes));
            sizes.truncate(BUCKETS_MAX);
            if page.len() < PAGE_BUCKETS {
                break;
            }
            after = page.last().map(|it| it.name.clone());
        }
        self.metrics
            .meters
            .write()
            .retain(|name, _| !missing.contains(name));
        Ok(sizes)
    }
}

/// Measures after a scrape, so that a cluster without such scrapes can stay quiesced.
#[derive(Default)]
struct SizeWorker {
    /// The uptime before which no measurement starts.
    not_before: Duration,
}

impl Worker for SizeWorker {
    type Component = Measurer;
    const NAME: &'static str = "bucket sizes";

    async fn wait(&mut self, measurer: &Arc<Measurer>) {
        let env = &measurer.env;
        let is_scraped = &measurer.metrics.is_scraped;
        while env.clock.now() < self.not_before || !is_scraped.swap(false, Ordering::Relaxed) {
            env.wait_for_tick(TICK).await;
        }
    }

    async fn work(&mut self, measurer: &Arc<Measurer>, errors: &Errors) {
        let sizes = measurer.measure().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot measure the buckets for their metrics");
            errors.record(&error);
            Vec::new()
        });
        *measurer.metrics.sizes.lock() = sizes;
        self.not_before = measurer.env.clock.now() + MEASURE_INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::encoding::prometheus_text::encode;

    #[test]
    fn buckets_beyond_the_limit_share_their_counters() {
        let metrics = BucketMetrics::default();
        for number in (0..BUCKETS_MAX + 7).chain([0]) {
            metrics
                .meter(&format!("b-{number}"))
                .record(StatusCode::NOT_FOUND, 2);
        }
        let mut registry = Registry::default();
        metrics.register(&mut registry);
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        assert_eq!(text.matches("status=\"4xx\"").count(), BUCKETS_MAX + 1);
        assert!(text.contains("requests_total{bucket=\"_other\",status=\"4xx\"} 7\n"));
        assert!(text.contains("received_bytes_total{bucket=\"b-0\"} 4\n"));
    }
}
