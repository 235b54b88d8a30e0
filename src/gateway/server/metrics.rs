//! Counts the connections, requests and bytes of the gateways.

use crate::bucket::BucketMetrics;
use dfs_client::MemoryPool;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

/// The label `operation` of a request; a handler puts it into the extensions of its response. It
/// must be one of a fixed set, and never text of the request.
#[derive(Clone, Debug)]
pub struct Operation(pub Cow<'static, str>);

type Label = (&'static str, &'static str);
type OperationLabels = [(&'static str, Cow<'static, str>); 2];
type StatusLabels = (OperationLabels, [(&'static str, u16); 1]);

/// The instruments of all gateways of a node. Its clones share them.
#[derive(Clone)]
pub struct Metrics {
    requests: Family<StatusLabels, Counter>,
    seconds: Family<OperationLabels, Histogram>,
    connections: Family<[Label; 1], Gauge>,
    received_bytes: Family<[Label; 1], Counter>,
    sent_bytes: Family<[Label; 1], Counter>,
    key_lookups: Family<[Label; 1], Counter>,
    lifecycle: Family<[Label; 1], Counter>,
    buckets: Arc<BucketMetrics>,
}

impl Default for Metrics {
    fn default() -> Metrics {
        // From 250 µs to 66 s.
        let histogram: fn() -> _ = || Histogram::new(exponential_buckets(250e-6, 4.0, 10));
        Metrics {
            requests: Family::default(),
            seconds: Family::new_with_constructor(histogram),
            connections: Family::default(),
            received_bytes: Family::default(),
            sent_bytes: Family::default(),
            key_lookups: Family::default(),
            lifecycle: Family::default(),
            buckets: Arc::default(),
        }
    }
}

impl Metrics {
    /// Adds the metrics to a scrape, with the current gauges of `memory`. Only an administrator gets
    /// those that name buckets.
    pub fn register(&self, registry: &mut Registry, memory: &MemoryPool, is_admin: bool) {
        if is_admin {
            self.buckets.register(registry);
        }
        memory.register(registry);
        let registry = registry.sub_registry_with_prefix("dfs_gateway");
        registry.register("requests", "Requests served", self.requests.clone());
        let help = "Time from the headers of a request to those of its response";
        registry.register("request_seconds", help, self.seconds.clone());
        registry.register("connections", "Open connections", self.connections.clone());
        let help = "Bytes read from connections";
        registry.register("received_bytes", help, self.received_bytes.clone());
        let help = "Bytes written to connections";
        registry.register("sent_bytes", help, self.sent_bytes.clone());
        let help = "Requests whose access key had a cached client (hit) or needed one (miss)";
        registry.register("key_cache_lookups", help, self.key_lookups.clone());
        let help = "Versions and uploads that were due by a lifecycle rule";
        registry.register("lifecycle_actions", help, self.lifecycle.clone());
    }

    /// Returns the metrics of each bucket.
    pub fn buckets(&self) -> &Arc<BucketMetrics> {
        &self.buckets
    }

    /// Returns the instruments of the gateway with this name.
    pub fn meter(&self, gateway: &'static str) -> Meter {
        let labels = [("gateway", gateway)];
        Meter {
            gateway,
            requests: self.requests.clone(),
            seconds: self.seconds.clone(),
            connections: self.connections.get_or_create_owned(&labels),
            received_bytes: self.received_bytes.get_or_create_owned(&labels),
            sent_bytes: self.sent_bytes.get_or_create_owned(&labels),
        }
    }

    pub(crate) fn record_lifecycle(&self, counts: impl IntoIterator<Item = (&'static str, u64)>) {
        for (result, count) in counts {
            self.lifecycle
                .get_or_create(&[("result", result)])
                .inc_by(count);
        }
    }

    pub(crate) fn record_key_lookup(&self, is_hit: bool) {
        let result = if is_hit { "hit" } else { "miss" };
        self.key_lookups.get_or_create(&[("result", result)]).inc();
    }
}

/// The instruments of one gateway.
pub struct Meter {
    gateway: &'static str,
    requests: Family<StatusLabels, Counter>,
    seconds: Family<OperationLabels, Histogram>,
    pub(crate) connections: Gauge,
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
}

impl Meter {
    /// Counts a request whose response headers were ready after `took`.
    pub(crate) fn record_request<B>(&self, reply: &mut http::Response<B>, took: Duration) {
        let operation = reply.extensions_mut().remove::<Operation>();
        let operation = operation.map_or("other".into(), |it| it.0);
        let labels = [("gateway", self.gateway.into()), ("operation", operation)];
        self.seconds
            .get_or_create(&labels)
            .observe(took.as_secs_f64());
        let labels = (labels, [("status", reply.status().as_u16())]);
        self.requests.get_or_create(&labels).inc();
    }
}
