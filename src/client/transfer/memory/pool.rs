//! The named shares of a client's transfer memory.

use crate::transfer::md5::Md5Batcher;
use crate::transfer::memory::share::{MemoryShare, SHARE_BYTES_MIN, ShareStats};
use dfs_core::limits::WINDOW_BYTES_DEFAULT;
use dfs_env::metrics::RegisterValues;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Chunks that all streamed uploads send at a time. Each takes buffers on the nodes that store it.
const SENDS_MAX: usize = 16;

/// The memory for content in transit, divided into named shares. Its clones use the same memory.
///
/// Shares never borrow from each other, so a read that feeds an upload cannot block that upload.
/// Nothing is allocated in advance.
#[derive(Clone, Debug)]
pub struct MemoryPool {
    /// Content that is being fetched, or waits for its consumer.
    pub(crate) read: MemoryShare,
    /// Chunks that are being filled, sent or staged.
    pub(crate) upload: MemoryShare,
    /// The chunks of `upload` that wait for their MD5.
    pub(crate) md5: Arc<Md5Batcher>,
    shares: Arc<Mutex<BTreeMap<&'static str, MemoryShare>>>,
    sends: Arc<Semaphore>,
}

impl MemoryPool {
    /// Creates a pool with the shares `read` and `upload`. The default has 128 MiB for each.
    pub fn new(read_bytes: u64, upload_bytes: u64) -> MemoryPool {
        let read = MemoryShare::new(read_bytes);
        let upload = MemoryShare::new(upload_bytes);
        let shares = [("read", read.clone()), ("upload", upload.clone())];
        MemoryPool {
            read,
            upload,
            md5: Arc::default(),
            shares: Arc::new(Mutex::new(shares.into())),
            sends: Arc::new(Semaphore::new(SENDS_MAX)),
        }
    }

    /// Adds a share. In [`MemoryPool::stats`] it replaces an earlier one of the same name.
    pub fn add_share(&self, name: &'static str, limit_bytes: u64) -> MemoryShare {
        let share = MemoryShare::new(limit_bytes);
        self.shares.lock().insert(name, share.clone());
        share
    }

    /// Returns the name and the gauges of each share.
    pub fn stats(&self) -> Vec<(&'static str, ShareStats)> {
        let shares = self.shares.lock();
        let stats = shares.iter().map(|(name, share)| (*name, share.stats()));
        stats.collect()
    }

    /// Adds the current gauges of the shares to a scrape.
    #[doc(hidden)]
    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("dfs_transfer_memory");
        let shares = self.stats();
        let mut register = |name: &str, help: &str, value: fn(&ShareStats) -> u64| {
            let series = shares.iter();
            let series = series.map(|(share, it)| ([("share", share.to_string())], value(it)));
            registry.gauges(name, help, series);
        };
        register("limit_bytes", "Size of a share", |it| it.limit_bytes);
        register("used_bytes", "Bytes reserved", |it| it.used_bytes);
        register("waiting", "Requests waiting for memory", |it| it.waiting);
    }

    /// Returns this pool for a caller with a rate limit (0: none), who may hold only one second's
    /// worth of content. Chunks that wait for the rate limit would otherwise fill the shares.
    pub(crate) fn for_rate(&self, bytes_per_second: u64) -> MemoryPool {
        if bytes_per_second == 0 {
            return self.clone();
        }
        let bytes = bytes_per_second.max(SHARE_BYTES_MIN);
        MemoryPool {
            read: self.read.limited_to(bytes),
            upload: self.upload.limited_to(bytes),
            ..self.clone()
        }
    }

    /// Waits until a streamed upload may send one more chunk.
    pub(crate) async fn admit_send(&self) -> SemaphorePermit<'_> {
        let permit = self.sends.acquire().await;
        permit.expect("the semaphore is never closed")
    }
}

impl Default for MemoryPool {
    fn default() -> MemoryPool {
        MemoryPool::new(WINDOW_BYTES_DEFAULT, WINDOW_BYTES_DEFAULT)
    }
}
