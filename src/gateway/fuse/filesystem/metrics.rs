//! The metrics of a mount, which are the value of a virtual extended attribute of its mount point.
//! That limits their text to 64 KiB, so each label has few values.

use crate::files::Files;
use crate::inodes::Inodes;
use dfs_client::limits::XATTRS_BYTES_MAX;
use dfs_client::metrics::{Labels, RegisterValues};
use dfs_client::{CacheStats, ChunkCache, DelegationStats, DiskCache, DiskCacheStats};
use fuser::Errno;
use prometheus_client::encoding::prometheus_text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::time::Duration;

/// The name of the attribute. Like the `ceph.*` attributes of CephFS, it is not listed.
pub const METRICS_NAME: &str = "dfs.metrics";

/// The errors that are counted by their name. The rest count as `other`.
const NAMED_ERRORS: [(Errno, &str); 6] = [
    (Errno::ENOENT, "ENOENT"),
    (Errno::EACCES, "EACCES"),
    (Errno::EIO, "EIO"),
    (Errno::ESTALE, "ESTALE"),
    (Errno::ENOSPC, "ENOSPC"),
    (Errno::EDQUOT, "EDQUOT"),
];

type Label = (&'static str, &'static str);

/// Counts the kernel's requests, and collects the counters of the other parts.
pub struct Metrics {
    seconds: Family<[Label; 1], Histogram>,
    errors: Family<[Label; 2], Counter>,
    inodes: Arc<Inodes>,
    files: Arc<Files>,
    cache: ChunkCache,
    disk_cache: Option<DiskCache>,
}

impl Metrics {
    pub fn new(
        inodes: Arc<Inodes>,
        files: Arc<Files>,
        cache: ChunkCache,
        disk_cache: Option<DiskCache>,
    ) -> Metrics {
        // From 62.5 µs to 16 s.
        let histogram: fn() -> _ = || Histogram::new(exponential_buckets(62.5e-6, 4.0, 10));
        Metrics {
            seconds: Family::new_with_constructor(histogram),
            errors: Family::default(),
            inodes,
            files,
            cache,
            disk_cache,
        }
    }

    /// Counts a request of the kernel that gets its reply now.
    pub fn record(&self, operation: &'static str, started: Duration, error: Option<&Errno>) {
        let operation = ("operation", operation);
        let took = self.inodes.env.clock.now().saturating_sub(started);
        (self.seconds.get_or_create(&[operation])).observe(took.as_secs_f64());
        if let Some(error) = error {
            let named = NAMED_ERRORS.iter().find(|(errno, _)| errno == error);
            let errno = ("errno", named.map_or("other", |(_, name)| *name));
            self.errors.get_or_create(&[operation, errno]).inc();
        }
    }

    /// Returns the attribute for a buffer of `size` bytes. With 0, a program asks only for the length,
    /// and gets the greatest one, because the text may grow before it is read.
    pub fn value(&self, size: u32) -> Vec<u8> {
        if size == 0 {
            return vec![0; XATTRS_BYTES_MAX];
        }
        let mut registry = Registry::default();
        self.inodes.client.memory().register(&mut registry);
        register_memory_cache(&mut registry, self.cache.stats());
        if let Some(cache) = &self.disk_cache {
            register_disk_cache(&mut registry, cache.stats());
        }
        let mount = registry.sub_registry_with_prefix("dfs_mount");
        self.register(mount);
        register_delegations(mount, &self.inodes.client.delegations().stats());
        let mut text = String::new();
        encode(&mut text, &registry).expect("writing to a string cannot fail");
        text.into_bytes()
    }

    fn register(&self, registry: &mut Registry) {
        let help = "Time to serve a request of the kernel";
        registry.register("request_seconds", help, self.seconds.clone());
        let help = "Requests of the kernel that got an error";
        registry.register("request_errors", help, self.errors.clone());
        let calls = by("call", self.inodes.client.request_counts());
        registry.counters("cluster_requests", "Requests to the cluster", calls);
        let counters = &self.inodes.counters;
        let found = lookups(counters.attr_hits.get(), counters.attr_misses.get());
        let help = "Names and attributes looked up in the attribute cache";
        registry.counters("attr_cache_lookups", help, found);
        registry.gauge("open_files", "Open files", self.files.open_count());
        let help = "Scans of the export for unknown file handles";
        registry.counter("export_scans", help, counters.export_scans.get());
        let copies = [
            ("cluster", counters.cluster_copies.get()),
            ("local", counters.local_copies.get()),
        ];
        registry.counters("conflict_copies", "Conflict copies", by("location", copies));
    }
}

fn register_delegations(registry: &mut Registry, stats: &DelegationStats) {
    let held = [("read", stats.read_held), ("write", stats.write_held)];
    registry.gauges("delegations", "Delegations held", by("mode", held));
    registry.counter("delegation_grants", "Delegations granted", stats.grants);
    registry.counter("delegation_recalls", "Delegations recalled", stats.recalls);
    registry.counter("delegation_hits", "Reads without a request", stats.hits);
    registry.counter("delegation_misses", "Reads with a request", stats.misses);
    registry.gauge("queued_changes", "Changes queued", stats.queued_changes);
    registry.gauge("queued_bytes", "Bytes queued", stats.queued_bytes);
    registry.counter("queue_batches", "Batches of queued changes", stats.batches);
    let help = "Queued changes that were committed after their delegation had ended";
    registry.counter("replayed_changes", help, stats.replayed_changes);
    let help = "Queued changes that could not be committed";
    registry.counter("lost_changes", help, stats.lost_changes);
}

fn register_memory_cache(registry: &mut Registry, stats: CacheStats) {
    let registry = registry.sub_registry_with_prefix("dfs_chunk_cache");
    let found = lookups(stats.hits, stats.misses);
    registry.counters("lookups", "Groups looked up in memory", found);
    registry.counter("fetched_bytes", "Bytes fetched", stats.fetched_bytes);
    registry.gauge("used_bytes", "Memory in use", stats.used_bytes);
}

fn register_disk_cache(registry: &mut Registry, stats: DiskCacheStats) {
    let registry = registry.sub_registry_with_prefix("dfs_disk_cache");
    let found = lookups(stats.hits, stats.misses);
    registry.counters("lookups", "Groups looked up on the disk", found);
    registry.counter("dropped", "Groups that were not stored", stats.dropped);
    registry.counter("errors", "Corrupt groups and I/O errors", stats.errors);
    registry.gauge("used_bytes", "Disk space in use", stats.used_bytes);
}

fn lookups(hits: u64, misses: u64) -> Vec<(Labels<1>, u64)> {
    by("result", [("hit", hits), ("miss", misses)])
}

/// Returns one series for each value of a label.
fn by(
    label: &'static str,
    values: impl IntoIterator<Item = (&'static str, u64)>,
) -> Vec<(Labels<1>, u64)> {
    let series = |(name, value): (&str, u64)| ([(label, name.to_owned())], value);
    values.into_iter().map(series).collect()
}
