//! The instruments of the log.

use dfs_env::metrics::Latencies;
use prometheus_client::metrics::counter::Counter;

/// What the log has done since it was opened.
#[derive(Debug, Default)]
pub struct WalMetrics {
    /// The time to write and sync one batch.
    pub syncs: Latencies,
    pub written_bytes: Counter,
    /// Entries that were read from memory, and from disk.
    pub cache_hits: Counter,
    pub cache_misses: Counter,
}
