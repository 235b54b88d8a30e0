//! The cache of verified chunk data. Its unit is the verification group, so a small random read
//! fetches and keeps 64 KiB rather than a chunk. Chunks never change, so nothing is invalidated.
//!
//! It is in memory. Below it can be a cache on a local `disk`, with its `file` and its `format`.

pub(crate) mod disk;
mod file;
mod format;

use self::disk::DiskCache;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{ChunkHash, ChunkRange};
use quick_cache::sync::{Cache, GuardResult};
use quick_cache::{OptionsBuilder, Weighter};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The memory that an entry takes besides its data.
const ENTRY_OVERHEAD_BYTES: u64 = 128;
/// The share of a full cache for groups that have been read. The rest must hold what was read ahead
/// until its reader arrives; the library's default of 0.97 leaves too little for that.
const HOT_SHARE: f64 = 0.5;

/// A bounded cache of chunk data, shared by its clones. It prefers the data that is read repeatedly.
///
/// Handles of different users may share a cache: a handle looks up only the ranges that its file
/// consists of.
#[derive(Clone)]
pub struct ChunkCache(Arc<Shared>);

struct Shared {
    /// The key is the hash of a chunk, and the offset of a group in it.
    groups: Cache<(ChunkHash, u32), Bytes, ByLength>,
    disk: Option<DiskCache>,
    hits: AtomicU64,
    misses: AtomicU64,
    fetched_bytes: AtomicU64,
}

/// The counters of a [`ChunkCache`] since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// Groups of 64 KiB that a read found in the cache, or on their way there.
    pub hits: u64,
    /// Groups that a read did not find in memory. Read-ahead counts as neither.
    pub misses: u64,
    /// Bytes fetched, including read-ahead.
    pub fetched_bytes: u64,
    /// Bytes of memory in use now.
    pub used_bytes: u64,
}

/// Why groups are loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A program waits for just these bytes.
    Read,
    ReadAhead,
    /// A handle needs them for its changes, usually together with many others.
    Edit,
}

#[derive(Clone)]
struct ByLength;

impl ChunkCache {
    /// Creates a cache that uses at most this much memory. 0: it keeps nothing.
    pub fn new(capacity_bytes: u64) -> ChunkCache {
        ChunkCache::with_disk(capacity_bytes, None)
    }

    /// Like [`new`](Self::new), but looks on the disk before it fetches a group, and stores it there.
    pub fn with_disk(capacity_bytes: u64, disk: Option<DiskCache>) -> ChunkCache {
        let groups = capacity_bytes.div_ceil(GROUP_BYTES).max(1) as usize;
        let options = OptionsBuilder::new()
            .estimated_items_capacity(groups)
            .weight_capacity(capacity_bytes)
            .hot_allocation(HOT_SHARE)
            .build();
        let options = options.expect("both capacities are set");
        ChunkCache(Arc::new(Shared {
            groups: Cache::with_options(options, ByLength, Default::default(), Default::default()),
            disk,
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            fetched_bytes: AtomicU64::new(0),
        }))
    }

    /// Returns the counters, for metrics.
    pub fn stats(&self) -> CacheStats {
        CacheStats {
            hits: self.0.hits.load(Ordering::Relaxed),
            misses: self.0.misses.load(Ordering::Relaxed),
            fetched_bytes: self.0.fetched_bytes.load(Ordering::Relaxed),
            used_bytes: self.0.groups.weight(),
        }
    }

    pub(crate) fn capacity_bytes(&self) -> u64 {
        self.0.groups.capacity()
    }

    /// Adds bytes that are being stored as one chunk.
    pub(crate) fn insert_chunk(&self, chunk: &[u8]) {
        let hash = ChunkHash::of(chunk);
        let offsets = (0..).step_by(GROUP_BYTES as usize);
        for (group, offset) in chunk.chunks(GROUP_BYTES as usize).zip(offsets) {
            let group = Bytes::copy_from_slice(group);
            self.0.groups.insert((hash, offset), group);
        }
    }

    /// Frees the memory of the groups of `range` whose last byte is among these bytes of it.
    pub(crate) fn evict(&self, range: ChunkRange, bytes: Range<u64>) {
        let end = if bytes.end >= u64::from(range.len) {
            u64::from(range.len).div_ceil(GROUP_BYTES)
        } else {
            bytes.end / GROUP_BYTES
        };
        for index in bytes.start / GROUP_BYTES..end {
            let offset = groups_of(range, index as usize, 1).offset;
            self.0.groups.remove(&(range.chunk.hash, offset));
        }
    }

    /// Like [`load`](Self::load), but returns only the `wanted` bytes of the range. They start in its
    /// first group and end in its last.
    pub(crate) async fn read<F: Future<Output = Result<Vec<Bytes>>>>(
        &self,
        range: ChunkRange,
        wanted: Range<usize>,
        purpose: Purpose,
        fetch: impl Fn(ChunkRange) -> F,
    ) -> Result<Vec<Bytes>> {
        let groups = self.load(range, purpose, fetch).await?;
        let cut = |(group, start): (Bytes, usize)| {
            group.slice(wanted.start.saturating_sub(start)..group.len().min(wanted.end - start))
        };
        let starts = (0..).step_by(GROUP_BYTES as usize);
        Ok(groups.into_iter().zip(starts).map(cut).collect())
    }

    /// Returns the groups of a valid range, in order. Calls `fetch` once for each run of missing
    /// ones, and waits for those that another call is fetching.
    async fn load<F: Future<Output = Result<Vec<Bytes>>>>(
        &self,
        range: ChunkRange,
        purpose: Purpose,
        fetch: impl Fn(ChunkRange) -> F,
    ) -> Result<Vec<Bytes>> {
        let cache = &self.0.groups;
        let count = range.len.div_ceil(GROUP_BYTES as u32) as usize;
        let key = |index| (range.chunk.hash, groups_of(range, index, 1).offset);
        let mut groups = vec![None; count];
        let mut missing = Vec::new();
        for (index, group) in groups.iter_mut().enumerate() {
            match cache.get_value_or_guard(&key(index), Some(Duration::ZERO)) {
                GuardResult::Value(bytes) => *group = Some(bytes),
                GuardResult::Guard(guard) => missing.push((index, guard)),
                GuardResult::Timeout => {}
            }
        }
        if purpose != Purpose::ReadAhead {
            let hits = (count - missing.len()) as u64;
            let misses = missing.len() as u64;
            self.0.hits.fetch_add(hits, Ordering::Relaxed);
            self.0.misses.fetch_add(misses, Ordering::Relaxed);
        }
        if let Some(disk) = self.0.disk.as_ref().filter(|_| !missing.is_empty()) {
            let wanted = Vec::from_iter(missing.iter().map(|it| groups_of(range, it.0, 1)));
            let found = disk.get(wanted).await;
            for ((index, guard), found) in std::mem::take(&mut missing).into_iter().zip(found) {
                match found {
                    Some(group) => _ = guard.insert(groups[index].insert(group).clone()),
                    None => missing.push((index, guard)),
                }
            }
        }
        let fetch = |run: ChunkRange| {
            let fetched_bytes = &self.0.fetched_bytes;
            fetched_bytes.fetch_add(run.len.into(), Ordering::Relaxed);
            fetch(run)
        };
        while let Some(&(first, _)) = missing.first() {
            let run = (0..missing.len()).take_while(|at| missing[*at].0 == first + at);
            let run = run.count();
            let fetched = fetch(groups_of(range, first, run)).await?;
            for ((index, guard), group) in missing.drain(..run).zip(fetched) {
                let group = groups[index].insert(group);
                let _ = guard.insert(group.clone());
                if let Some(disk) = &self.0.disk {
                    disk.insert(groups_of(range, index, 1), group.clone());
                }
            }
        }
        // Wait only now, holding no guard: the other call may be waiting for one of ours.
        let mut loaded = Vec::with_capacity(count);
        for (index, group) in groups.into_iter().enumerate() {
            let fetch = async {
                fetch(groups_of(range, index, 1))
                    .await
                    .map(|mut one| one.remove(0))
            };
            loaded.push(match group {
                Some(bytes) => bytes,
                None => cache.get_or_insert_async(&key(index), fetch).await?,
            });
        }
        Ok(loaded)
    }
}

impl std::fmt::Debug for ChunkCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ChunkCache").field(&self.stats()).finish()
    }
}

impl<Key> Weighter<Key, Bytes> for ByLength {
    fn weight(&self, _: &Key, group: &Bytes) -> u64 {
        group.len() as u64 + ENTRY_OVERHEAD_BYTES
    }
}

/// Returns `count` groups of a range, starting with the one at index `first`.
fn groups_of(range: ChunkRange, first: usize, count: usize) -> ChunkRange {
    let skipped = (first as u64 * GROUP_BYTES) as u32;
    ChunkRange {
        offset: range.offset + skipped,
        len: (range.len - skipped).min((count as u64 * GROUP_BYTES) as u32),
        ..range
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Error;
    use parking_lot::Mutex;

    const GROUP: u32 = GROUP_BYTES as u32;

    fn groups(first: usize, count: usize) -> ChunkRange {
        let chunk = ChunkRange::entire(ChunkHash([1; 32]), 100 * GROUP);
        groups_of(chunk, first, count)
    }

    /// Fills each group with its index.
    async fn fetch(range: ChunkRange) -> Result<Vec<Bytes>> {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let first = range.offset / GROUP;
        let group = |index| vec![index as u8; GROUP as usize].into();
        Ok((first..first + range.len / GROUP).map(group).collect())
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_loads_fetch_each_group_once_and_in_runs() {
        let cache = ChunkCache::new(16 * GROUP_BYTES);
        let requests = Mutex::new(Vec::new());
        let load = |range| {
            cache.load(range, Purpose::Read, |run| {
                requests.lock().push(run);
                fetch(run)
            })
        };
        let (_, all) = tokio::try_join!(load(groups(2, 2)), load(groups(0, 7))).unwrap();
        let firsts: Vec<u8> = all.iter().map(|group| group[0]).collect();
        assert_eq!(firsts, [0, 1, 2, 3, 4, 5, 6]);
        assert_eq!(*requests.lock(), [groups(2, 2), groups(0, 2), groups(4, 3)]);
        assert_eq!((cache.stats().hits, cache.stats().misses), (2, 7));
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_load_takes_over_from_one_that_fails() {
        let cache = ChunkCache::new(16 * GROUP_BYTES);
        let fail = |run| async move { fetch(run).await.and(Err(Error::unavailable("down"))) };
        let (failed, waited) = tokio::join!(
            cache.load(groups(3, 1), Purpose::ReadAhead, fail),
            cache.load(groups(3, 1), Purpose::Read, fetch)
        );
        assert!(failed.is_err());
        assert_eq!(waited.unwrap()[0][0], 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_range_may_exceed_the_capacity() {
        for capacity in [0, 4 * GROUP_BYTES] {
            let cache = ChunkCache::new(capacity);
            let all = cache.load(groups(0, 50), Purpose::Read, fetch).await;
            assert_eq!(all.unwrap().len(), 50);
            assert!(cache.stats().used_bytes <= capacity);
        }
    }
}
