//! Caches the owners of chunks. `rpc::locate` looks them up.

use crate::state::batcher::Batcher;
use dfs_core::types::{ChunkId, NodeId};
use parking_lot::Mutex;
use quick_cache::unsync::Cache;
use std::sync::Arc;
use std::time::Duration;

/// How long a result is cached. A stale result is harmless, because a former owner forwards a chunk
/// to the current ones or rejects it, and a retry bypasses the cache.
const CACHE_TTL: Duration = Duration::from_secs(10);
/// Maximum number of cached results.
const CACHE_ENTRIES_MAX: usize = 4_096;
/// Maximum number of owners accepted for one chunk.
const OWNERS_MAX: usize = 64;

/// Owners in the order of preference.
pub(crate) type Owners = Arc<Vec<NodeId>>;

/// The owners that were looked up recently, and the lookups that wait for a request.
pub(crate) struct ChunkLocations {
    /// Each with the time of its lookup. Not the sharded cache, whose evictions depend on random
    /// hashes: the simulation must be deterministic.
    cache: Mutex<Cache<ChunkId, (Owners, Duration)>>,
    pub(crate) lookups: Batcher<ChunkId, Owners>,
}

impl Default for ChunkLocations {
    fn default() -> Self {
        ChunkLocations {
            cache: Mutex::new(Cache::new(CACHE_ENTRIES_MAX)),
            lookups: Batcher::serial(),
        }
    }
}

impl ChunkLocations {
    /// Returns the owners of a chunk, unless they are unknown or have expired.
    pub(crate) fn cached(&self, chunk: &ChunkId, now: Duration) -> Option<Owners> {
        let (owners, cached_at) = self.cache.lock().get(chunk)?.clone();
        (now.saturating_sub(cached_at) < CACHE_TTL).then_some(owners)
    }

    /// Caches the result of a lookup, and returns it.
    pub(crate) fn record(&self, chunk: ChunkId, mut owners: Vec<NodeId>, now: Duration) -> Owners {
        owners.truncate(OWNERS_MAX);
        let owners = Arc::new(owners);
        self.cache.lock().insert(chunk, (owners.clone(), now));
        owners
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ChunkHash;

    #[test]
    fn cache_is_bounded_and_entries_expire() {
        let locations = ChunkLocations::default();
        for number in 0..CACHE_ENTRIES_MAX + 10 {
            let chunk = ChunkId::from(ChunkHash::of(&number.to_le_bytes()));
            locations.record(chunk, Vec::new(), Duration::ZERO);
            assert!(locations.cached(&chunk, Duration::ZERO).is_some());
            assert!(locations.cached(&chunk, CACHE_TTL).is_none());
        }
        assert!(locations.cache.lock().len() <= CACHE_ENTRIES_MAX);
    }
}
