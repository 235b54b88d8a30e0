//! The counters that `inodes` and `files` keep for the mount's metrics.

use prometheus_client::metrics::counter::Counter;

/// Events since the mount started.
#[derive(Default)]
pub struct Counters {
    /// Names and attributes that the attribute cache had.
    pub attr_hits: Counter,
    /// Names and attributes that were requested from the client.
    pub attr_misses: Counter,
    /// Conflict copies that were created in the cluster.
    pub cluster_copies: Counter,
    /// Conflict copies that were started in the state directory.
    pub local_copies: Counter,
    /// Scans of an exported directory that have ended.
    pub export_scans: Counter,
}
