//! The cache of verified groups on a local disk, below the one in memory.
//!
//! No fault of the disk reaches a reader. A group that is corrupt, unreadable or late is a miss, and
//! groups are written in the background, or dropped if the disk does not keep up.

use super::file::CacheFile;
use super::format::SEGMENT_BYTES;
use bytes::Bytes;
use dfs_core::error::Error;
use dfs_core::types::{ChunkRange, ClusterId};
use dfs_env::Env;
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Groups that wait to be written: 32 MiB, to absorb a burst of read-ahead.
const QUEUED_GROUPS_MAX: usize = 512;
/// How long a read or an unmount waits for the disk. A healthy one takes milliseconds.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long nothing is written after a failure, which would mostly repeat.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);

/// A bounded cache of chunk data that outlasts its process, shared by its clones. It evicts the data
/// that it stored first.
#[derive(Clone)]
pub struct DiskCache(Arc<Shared>);

struct Shared {
    env: Env,
    dir: PathBuf,
    cluster: ClusterId,
    capacity_bytes: u64,
    /// Never locked during I/O.
    state: Mutex<State>,
    /// Notified when the writer ends.
    written: Notify,
}

#[derive(Default)]
struct State {
    /// `None` while it cannot be opened.
    file: Option<Arc<CacheFile>>,
    queue: Vec<(ChunkRange, Bytes)>,
    is_writing: bool,
    /// Nothing is queued, so no writer opens a file.
    is_closed: bool,
    paused_until: Duration,
    /// The last read that timed out. No other starts while it runs.
    late_read: Weak<()>,
    stats: DiskCacheStats,
}

/// The counters of a [`DiskCache`] since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCacheStats {
    /// Groups that were read from the disk, including read-ahead.
    pub hits: u64,
    /// Groups that had to be fetched, including read-ahead.
    pub misses: u64,
    /// Groups that were not queued, because the disk was too slow or had just failed.
    pub dropped: u64,
    /// Corrupt groups, and reads and writes that failed.
    pub errors: u64,
    /// Bytes of the disk in use now.
    pub used_bytes: u64,
}

impl DiskCache {
    /// The least capacity with which an eviction does not empty the cache.
    pub const CAPACITY_BYTES_MIN: u64 = 2 * SEGMENT_BYTES;

    /// Opens a cache in `dir`, which is created if it is missing. If that fails, the cache logs a
    /// warning and tries again later. A disk that hangs occupies the blocking threads of `env`, so
    /// that should not be the client's.
    pub async fn open(env: Env, dir: PathBuf, cluster: ClusterId, capacity_bytes: u64) -> Self {
        let cache = DiskCache::closed(env, dir, cluster, capacity_bytes);
        cache.reopen().await;
        cache
    }

    /// Returns a cache that has no file and stores nothing until [`reopen`](Self::reopen).
    #[doc(hidden)]
    pub fn closed(env: Env, dir: PathBuf, cluster: ClusterId, capacity_bytes: u64) -> Self {
        let state = State {
            is_closed: true,
            ..State::default()
        };
        DiskCache(Arc::new(Shared {
            env,
            dir,
            cluster,
            capacity_bytes,
            state: Mutex::new(state),
            written: Notify::new(),
        }))
    }

    /// Opens the file of a closed cache.
    #[doc(hidden)]
    pub async fn reopen(&self) {
        let shared = self.0.clone();
        if let Err(error) = self.0.env.run_blocking(move || shared.open_file()).await {
            self.0.report("use the cache directory", &error);
        }
        self.0.state.lock().is_closed = false;
    }

    /// Writes the queued groups, and leaves the file to another process.
    #[doc(hidden)]
    pub async fn close(&self) {
        self.0.state.lock().is_closed = true;
        self.flush().await;
        self.0.state.lock().file = None;
    }

    /// Returns the counters, for metrics.
    pub fn stats(&self) -> DiskCacheStats {
        let state = self.0.state.lock();
        DiskCacheStats {
            used_bytes: state.file.as_ref().map_or(0, |file| file.used_bytes()),
            ..state.stats
        }
    }

    /// Waits, for at most two seconds, until the queued groups are written.
    pub async fn flush(&self) {
        let written = self.0.written.notified();
        if self.0.state.lock().is_writing {
            let _ = timeout(DISK_TIMEOUT, written).await;
        }
    }

    /// Returns the data of each group; `None` for a miss.
    pub(super) async fn get(&self, groups: Vec<ChunkRange>) -> Vec<Option<Bytes>> {
        let count = groups.len();
        let found = self.read(groups).await.unwrap_or_else(|| vec![None; count]);
        let hits = found.iter().flatten().count();
        let stats = &mut self.0.state.lock().stats;
        stats.hits += hits as u64;
        stats.misses += (count - hits) as u64;
        found
    }

    /// Queues a group, which must have been verified. Never waits.
    pub(super) fn insert(&self, group: ChunkRange, data: Bytes) {
        let mut state = self.0.state.lock();
        let is_paused = state.is_closed || self.0.env.clock.now() < state.paused_until;
        if is_paused || state.queue.len() >= QUEUED_GROUPS_MAX {
            state.stats.dropped += 1;
            return;
        }
        state.queue.push((group, data));
        if !std::mem::replace(&mut state.is_writing, true) {
            drop(state);
            let shared = self.0.clone();
            let write = Box::new(move || shared.write_queued());
            self.0.env.spawn.blocking(write);
        }
    }

    /// Returns `None` if the disk is not worth asking, or does not respond.
    async fn read(&self, groups: Vec<ChunkRange>) -> Option<Vec<Option<Bytes>>> {
        let file = {
            let state = self.0.state.lock();
            let is_responding = state.late_read.strong_count() == 0;
            state.file.clone().filter(|_| is_responding)?
        };
        groups.iter().find_map(|group| file.position(*group))?;
        let running = Arc::new(());
        let this_read = Arc::downgrade(&running);
        let shared = self.0.clone();
        let read = self.0.env.run_blocking(move || {
            let _running = running;
            let report = |error: &io::Error| shared.report("read the disk cache", error);
            let read = |group| file.read(group).inspect_err(report).ok().flatten();
            groups.into_iter().map(read).collect()
        });
        let found = timeout(DISK_TIMEOUT, read).await.ok();
        if found.is_none() {
            self.0.state.lock().late_read = this_read;
            let error = io::ErrorKind::TimedOut.into();
            self.0.report("read the disk cache", &error);
        }
        found
    }
}

impl Shared {
    /// Returns the file, or a new one if it was removed. Blocking.
    fn open_file(&self) -> io::Result<Arc<CacheFile>> {
        // This reference keeps the closing of a removed file, which is slow, outside the lock.
        let current = self.state.lock().file.clone();
        if let Some(file) = current.as_ref().filter(|file| !file.is_removed()) {
            return Ok(file.clone());
        }
        self.state.lock().file = None;
        drop(current);
        let file = CacheFile::open(&self.dir, self.cluster, self.capacity_bytes)?;
        Ok(self.state.lock().file.insert(Arc::new(file)).clone())
    }

    /// Writes until the queue is empty. Blocking.
    fn write_queued(&self) {
        loop {
            let mut state = self.state.lock();
            let groups = std::mem::take(&mut state.queue);
            if groups.is_empty() {
                state.is_writing = false;
                return self.written.notify_waiters();
            }
            drop(state);
            if let Err(error) = self.open_file().and_then(|file| file.append(&groups)) {
                self.state.lock().paused_until = self.env.clock.now() + PAUSE_AFTER_FAILURE;
                self.report("write the disk cache", &error);
            }
        }
    }

    /// Counts a failure, and logs it ever more rarely.
    fn report(&self, verb: &str, error: &io::Error) {
        let mut state = self.state.lock();
        state.stats.errors += 1;
        let times = state.stats.errors;
        drop(state);
        if times.is_power_of_two() {
            let error = Error::io(verb, &self.dir, error);
            tracing::warn!(times, "{error}; reading from the cluster instead");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::limits::GROUP_BYTES;
    use dfs_core::types::ChunkHash;
    use dfs_env::Spawn;
    use futures::future::BoxFuture;
    use std::fs;
    use std::ops::Range;
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::path::Path;

    const CLUSTER: ClusterId = ClusterId([7; 16]);
    /// The groups that fill a segment.
    const SEGMENT: u32 = 127;

    /// Runs blocking work at once, or with `Some` collects it, like a disk that hangs.
    #[derive(Default)]
    struct Jobs(Mutex<Option<Vec<Job>>>);
    type Job = Box<dyn FnOnce() + Send>;

    impl Spawn for Jobs {
        fn spawn(&self, _: &'static str, _: BoxFuture<'static, ()>) {}

        fn blocking(&self, work: Job) {
            match &mut *self.0.lock() {
                Some(held) => held.push(work),
                None => work(),
            }
        }
    }

    async fn open_with(
        jobs: Arc<Jobs>,
        dir: &Path,
        cluster: ClusterId,
        segments: u64,
    ) -> DiskCache {
        let mut env = dfs_env::real::env(tokio::runtime::Handle::current());
        env.spawn = jobs;
        DiskCache::open(env, dir.into(), cluster, segments * SEGMENT_BYTES).await
    }

    async fn open(dir: &Path, segments: u64) -> DiskCache {
        open_with(Arc::default(), dir, CLUSTER, segments).await
    }

    fn group(number: u32) -> ChunkRange {
        ChunkRange::entire(ChunkHash::of(&number.to_le_bytes()), GROUP_BYTES as u32)
    }

    fn data(number: u32) -> Bytes {
        number.to_le_bytes().repeat(GROUP_BYTES as usize / 4).into()
    }

    fn fill(cache: &DiskCache, numbers: Range<u32>) {
        numbers.for_each(|number| cache.insert(group(number), data(number)));
    }

    /// Returns the groups that the cache has, and checks their data.
    async fn cached(cache: &DiskCache) -> Vec<u32> {
        let found = cache.get((0..8 * SEGMENT).map(group).collect()).await;
        let check = |(number, found): (u32, Option<Bytes>)| {
            assert!(found? == data(number));
            Some(number)
        };
        (0..).zip(found).filter_map(check).collect()
    }

    fn file(dir: &Path, number: u32) -> PathBuf {
        let user = rustix::process::geteuid().as_raw();
        dir.join(format!("dfs-{CLUSTER}-{user}-{number}.cache"))
    }

    #[tokio::test]
    async fn the_oldest_groups_are_evicted_across_restarts_and_a_change_of_size() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        for start in (0..600).step_by(100) {
            fill(&open(dir, 3).await, start..start + 100);
        }
        for (segments, first) in [(3, 2 * SEGMENT), (2, 3 * SEGMENT)] {
            let cache = open(dir, segments).await;
            assert_eq!(cached(&cache).await, Vec::from_iter(first..600));
            let len = file(dir, 0).metadata().unwrap().len();
            assert!(len <= segments * SEGMENT_BYTES);
            assert_eq!((cache.stats().used_bytes, cache.stats().errors), (len, 0));
        }
    }

    #[tokio::test]
    async fn corrupt_groups_are_misses_and_are_stored_again() {
        let faults: [fn(&mut Vec<u8>); 4] = [
            |bytes| bytes[100_000] ^= 1,
            |bytes| bytes.truncate(100_000),
            |bytes| bytes.truncate(5),
            |bytes| bytes.fill(0xff),
        ];
        for (fault, restarts) in faults.iter().flat_map(|it| [(it, false), (it, true)]) {
            let dir = tempfile::tempdir().unwrap();
            let dir = dir.path();
            let mut cache = open(dir, 2).await;
            fill(&cache, 0..3);
            let mut bytes = fs::read(file(dir, 0)).unwrap();
            fault(&mut bytes);
            fs::write(file(dir, 0), bytes).unwrap();
            if restarts {
                drop(cache);
                cache = open(dir, 2).await;
            }
            assert!(!cached(&cache).await.contains(&1));
            fill(&cache, 0..3);
            drop(cache);
            assert_eq!(cached(&open(dir, 2).await).await, [0, 1, 2]);
        }
    }

    #[tokio::test]
    async fn each_process_and_cluster_has_its_own_file() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let caches = [open(dir, 2).await, open(dir, 2).await];
        fill(&caches[0], 0..1);
        fill(&caches[1], 1..2);
        assert_eq!(cached(&caches[1]).await, [1]);
        drop(caches);
        let other = open_with(Arc::default(), dir, ClusterId([8; 16]), 2).await;
        assert!(cached(&other).await.is_empty());
        assert_eq!(cached(&open(dir, 2).await).await, [0]);
    }

    #[tokio::test]
    async fn links_and_files_that_others_can_access_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let others = [dir.join("a"), dir.join("b"), file(dir, 2)];
        for (path, mode) in others.iter().zip([0o600, 0o600, 0o644]) {
            fs::write(path, "mine").unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
        symlink(&others[0], file(dir, 0)).unwrap();
        fs::hard_link(&others[1], file(dir, 1)).unwrap();
        let cache = open(dir, 2).await;
        fill(&cache, 0..1);
        assert_eq!(cached(&cache).await, [0]);
        assert!(others.iter().all(|it| fs::read(it).unwrap() == b"mine"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_hangs_delays_one_read_and_no_insert() {
        let dir = tempfile::tempdir().unwrap();
        let jobs = Arc::new(Jobs::default());
        let cache = open_with(jobs.clone(), dir.path(), CLUSTER, 2).await;
        fill(&cache, 0..1);
        *jobs.0.lock() = Some(Vec::new());
        for _ in 0..=QUEUED_GROUPS_MAX {
            cache.insert(group(1), data(1));
            assert_eq!(cache.get(vec![group(0)]).await, [None]);
        }
        cache.flush().await;
        assert_eq!((cache.stats().errors, cache.stats().dropped), (1, 1));
        let held = jobs.0.lock().take().unwrap();
        held.into_iter().for_each(|job| job());
        assert_eq!(cached(&cache).await, [0, 1]);
    }
}
