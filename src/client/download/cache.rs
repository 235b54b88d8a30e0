//! The cache of verified chunk data. Its unit is the group of 64 KiB, or the part of one that an extent
//! has or a small random read needs. Chunks never change, so nothing is invalidated.
//!
//! It is in memory. Below it can be a cache on a local `disk`, with its `file` and its `format`.

pub(crate) mod disk;
mod file;
mod format;

use self::disk::DiskCache;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::{GROUP_BYTES, RANGE_ALIGN_BYTES};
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
/// A longer read loads entire groups. This is the largest page of common databases.
const SMALL_READ_BYTES_MAX: usize = 16 << 10;

/// The hash of a chunk, and the offset and the length of a group or of a part of one.
type Key = (ChunkHash, u32, u32);

/// A bounded cache of chunk data, shared by its clones. It prefers the data that is read repeatedly.
///
/// Handles of different users may share a cache: a handle looks up only the ranges that its file
/// consists of.
#[derive(Clone)]
pub struct ChunkCache(Arc<Shared>);

struct Shared {
    /// An entry of length 0 records that only a part of the group at its offset was loaded.
    groups: Cache<Key, Bytes, ByLength>,
    disk: Option<DiskCache>,
    hits: AtomicU64,
    misses: AtomicU64,
    fetched_bytes: AtomicU64,
}

/// The counters of a [`ChunkCache`] since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// Groups, or parts of them, that a read found in the cache, or on their way there.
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
    /// The same, and it is not expected to read on from there.
    RandomRead,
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
        let entire = ChunkRange::entire(ChunkHash::of(chunk), chunk.len() as u32);
        for group in entire.split(GROUP_BYTES) {
            let bytes = &chunk[group.offset as usize..group.end() as usize];
            (self.0.groups).insert(key(group), Bytes::copy_from_slice(bytes));
        }
    }

    /// Frees the memory of the groups of `range` whose last byte is among these bytes of its chunk.
    pub(crate) fn evict(&self, range: ChunkRange, bytes: Range<u64>) {
        for group in range.around(bytes.clone(), GROUP_BYTES).split(GROUP_BYTES) {
            if group.end() <= bytes.end {
                self.0.groups.remove(&key(group));
            }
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
        let is_random = matches!(purpose, Purpose::RandomRead | Purpose::Edit);
        let is_small = is_random && wanted.len() <= SMALL_READ_BYTES_MAX;
        let offset = u64::from(range.offset);
        let wanted = offset + wanted.start as u64..offset + wanted.end as u64;
        let mut loaded = range;
        // A disk cache is meant for content that is read again and again.
        if is_small && self.0.disk.is_none() {
            let least = range.around(wanted.clone(), RANGE_ALIGN_BYTES);
            if least != range && !self.is_worth_loading(range, least) {
                loaded = least;
            }
        }
        let groups = self.load(loaded, purpose, fetch).await?;
        let cut = |(bytes, group): (Bytes, ChunkRange)| {
            slice(&bytes, group, group.around(wanted.clone(), 1))
        };
        Ok((groups.into_iter().zip(loaded.split(GROUP_BYTES)))
            .map(cut)
            .collect())
    }

    /// Returns whether to load all of `range` for a read that needs only `least` of it: if it is cached,
    /// or another part of it was read before. So reading a group in small parts takes two requests.
    fn is_worth_loading(&self, range: ChunkRange, least: ChunkRange) -> bool {
        let cache = &self.0.groups;
        let is_cached =
            |range: ChunkRange| (range.split(GROUP_BYTES)).all(|it| cache.contains_key(&key(it)));
        let marker = key(ChunkRange { len: 0, ..range });
        if is_cached(range) {
            true
        } else if is_cached(least) {
            false
        } else {
            let was_read = cache.contains_key(&marker);
            cache.insert(marker, Bytes::new());
            was_read
        }
    }

    /// Returns a part of a group if the entire group is cached, as after an edit has cut it.
    fn find_in_group(&self, part: ChunkRange) -> Option<Bytes> {
        let group = Some(part.widened_to_groups()).filter(|group| *group != part)?;
        Some(slice(&self.0.groups.get(&key(group))?, group, part))
    }

    /// Returns a valid range, cut at its chunk's groups. Calls `fetch` once for each run of missing
    /// ones, and waits for those that another call is fetching.
    async fn load<F: Future<Output = Result<Vec<Bytes>>>>(
        &self,
        range: ChunkRange,
        purpose: Purpose,
        fetch: impl Fn(ChunkRange) -> F,
    ) -> Result<Vec<Bytes>> {
        let cache = &self.0.groups;
        let parts = Vec::from_iter(range.split(GROUP_BYTES));
        let mut groups = Vec::from_iter(parts.iter().map(|part| self.find_in_group(*part)));
        let mut missing = Vec::new();
        for (index, group) in groups.iter_mut().enumerate().filter(|it| it.1.is_none()) {
            match cache.get_value_or_guard(&key(parts[index]), Some(Duration::ZERO)) {
                GuardResult::Value(bytes) => *group = Some(bytes),
                GuardResult::Guard(guard) => missing.push((index, guard)),
                GuardResult::Timeout => {}
            }
        }
        if purpose != Purpose::ReadAhead {
            let hits = (parts.len() - missing.len()) as u64;
            let misses = missing.len() as u64;
            self.0.hits.fetch_add(hits, Ordering::Relaxed);
            self.0.misses.fetch_add(misses, Ordering::Relaxed);
        }
        if let Some(disk) = self.0.disk.as_ref().filter(|_| !missing.is_empty()) {
            let wanted = Vec::from_iter(missing.iter().map(|it| parts[it.0]));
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
            let bytes = parts[first].offset.into()..parts[first + run - 1].end();
            let fetched = fetch(range.around(bytes, 1)).await?;
            for ((index, guard), group) in missing.drain(..run).zip(fetched) {
                let group = groups[index].insert(group);
                let _ = guard.insert(group.clone());
                if let Some(disk) = &self.0.disk {
                    disk.insert(parts[index], group.clone());
                }
            }
        }
        // Wait only now, holding no guard: the other call may be waiting for one of ours.
        let mut loaded = Vec::with_capacity(parts.len());
        for (part, group) in parts.into_iter().zip(groups) {
            let fetch = async { fetch(part).await.map(|mut one| one.remove(0)) };
            loaded.push(match group {
                Some(bytes) => bytes,
                None => cache.get_or_insert_async(&key(part), fetch).await?,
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

impl Weighter<Key, Bytes> for ByLength {
    fn weight(&self, _: &Key, group: &Bytes) -> u64 {
        group.len() as u64 + ENTRY_OVERHEAD_BYTES
    }
}

fn key(range: ChunkRange) -> Key {
    (range.chunk.hash, range.offset, range.len)
}

/// Returns a part of a range, given the range's bytes.
fn slice(bytes: &Bytes, range: ChunkRange, part: ChunkRange) -> Bytes {
    let skipped = (part.offset - range.offset) as usize;
    bytes.slice(skipped..skipped + part.len as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Error;
    use parking_lot::Mutex;

    const GROUP: u32 = GROUP_BYTES as u32;

    fn groups(first: usize, count: usize) -> ChunkRange {
        let chunk = ChunkRange::entire(ChunkHash([1; 32]), 100 * GROUP);
        let bytes = first as u64 * GROUP_BYTES..(first + count) as u64 * GROUP_BYTES;
        chunk.around(bytes, 1)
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

    #[tokio::test]
    async fn the_second_small_read_of_a_group_loads_all_of_it() {
        let cache = ChunkCache::new(16 * GROUP_BYTES);
        let chunk = Bytes::from_iter((0..GROUP).map(|at| (at / 251) as u8));
        let requests = Mutex::new(Vec::new());
        let fetch = async |part: ChunkRange| {
            requests.lock().push(part.bytes());
            Ok(vec![slice(&chunk, groups(0, 1), part)])
        };
        for wanted in [5_000..5_010, 4_096..8_192, 9_000..9_001, 60_000..61_000] {
            let read = cache.read(groups(0, 1), wanted.clone(), Purpose::RandomRead, &fetch);
            assert_eq!(read.await.unwrap(), [chunk.slice(wanted)]);
        }
        let cut = groups(0, 1).around(8_192..20_480, 1);
        let read = cache
            .read(cut, 0..12_288, Purpose::RandomRead, &fetch)
            .await;
        assert_eq!(read.unwrap(), [chunk.slice(8_192..20_480)]);
        assert_eq!(*requests.lock(), [4_096..8_192, 0..GROUP_BYTES]);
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
