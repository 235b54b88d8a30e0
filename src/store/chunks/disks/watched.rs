//! `WatchedDisk`: the file system of a chunk disk, with a time limit on every operation. Once the
//! disk has failed, the operations in flight end with an error and no further one is started. So no
//! request stays blocked, and the tasks of a failed store cannot touch a replacement that is mounted
//! at the same path. The operations of the data directory are only counted, for its `DiskMonitor`.

use crate::chunks::disks::access::DISK_OPERATIONS_MAX;
use crate::chunks::disks::stall::{DiskMonitor, OpClass};
use bytes::Bytes;
use dfs_env::{Disk, DiskFile, Env, OpenMode, Space};
use futures::future::{BoxFuture, FutureExt};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// A disk on which one operation takes this many seconds fails. Twice the time after which Linux
/// aborts and retries a SCSI or NVMe command.
pub(super) const HUNG_AFTER_SECONDS: u64 = 60;

/// Whether a disk has failed. A failure is final for this process.
pub(super) struct Health {
    /// The first failure, as text for the operator.
    failure: watch::Sender<Option<String>>,
    /// Operations wait here rather than in the thread pool, which would run them even after a
    /// failure.
    permits: Semaphore,
    /// False for the data directory, which the node cannot do without.
    can_fail: bool,
    pub monitor: Arc<DiskMonitor>,
}

impl Health {
    pub fn new() -> Arc<Health> {
        Health::with(Arc::default(), true)
    }

    fn with(monitor: Arc<DiskMonitor>, can_fail: bool) -> Arc<Health> {
        Arc::new(Health {
            can_fail,
            monitor,
            failure: watch::Sender::new(None),
            permits: Semaphore::new(DISK_OPERATIONS_MAX),
        })
    }

    /// Marks the disk as failed, unless it already is.
    pub fn fail(&self, why: String) {
        self.failure.send_modify(|failure| {
            failure.get_or_insert(why);
        });
    }

    pub fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    pub fn has_failed(&self) -> bool {
        self.failure.borrow().is_some()
    }

    /// Starts an operation and waits for it, unless the disk has failed or fails meanwhile.
    pub fn run<'a, T: Send + 'a, F>(
        &'a self,
        class: OpClass,
        start: impl FnOnce() -> F + Send + 'a,
    ) -> BoxFuture<'a, io::Result<T>>
    where
        F: Future<Output = io::Result<T>> + Send + 'a,
    {
        Box::pin(async move {
            let operation = self.monitor.start(class);
            let result = self.run_until_failed(start).await;
            operation.complete();
            result.inspect_err(|error| self.monitor.record_error(error))
        })
    }

    async fn run_until_failed<T, F>(&self, start: impl FnOnce() -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        if !self.can_fail {
            return start().await;
        }
        let mut failure = self.failure.subscribe();
        let failed = async move {
            // The sender outlives this call.
            let _ = failure.wait_for(Option::is_some).await;
        };
        let done = tokio::select! {
            biased;
            () = failed => None,
            done = self.run_until_hung(start) => done,
        };
        done.unwrap_or_else(|| Err(io::Error::other(self.failure().unwrap_or_default())))
    }

    async fn run_until_hung<F: Future>(&self, start: impl FnOnce() -> F) -> Option<F::Output> {
        let _permit = self.permits.acquire().await;
        let mut operation = pin!(start());
        // Count seconds instead of setting one deadline, which a paused process would miss.
        for _ in 0..HUNG_AFTER_SECONDS {
            if let Ok(done) = tokio::time::timeout(Duration::from_secs(1), &mut operation).await {
                return Some(done);
            }
        }
        self.fail(format!("it did not respond for {HUNG_AFTER_SECONDS} s"));
        None
    }
}

/// Returns false for errors that say nothing about the disk's health: a lack of space, memory or
/// file descriptors.
pub(super) fn is_disk_error(error: &io::Error) -> bool {
    !matches!(
        error.raw_os_error(),
        Some(libc::ENOSPC | libc::EDQUOT | libc::ENOMEM | libc::EMFILE | libc::ENFILE)
    )
}

/// A file system whose operations are subject to a [`Health`].
pub(super) struct WatchedDisk {
    inner: Arc<dyn Disk>,
    pub health: Arc<Health>,
}

impl WatchedDisk {
    pub fn new(inner: Arc<dyn Disk>) -> Arc<WatchedDisk> {
        let health = Health::new();
        Arc::new(WatchedDisk { inner, health })
    }
}

impl DiskMonitor {
    /// Returns `env` with a disk whose operations this monitor counts.
    pub fn watch(self: &Arc<Self>, env: &Env) -> Env {
        let disk = Arc::new(WatchedDisk {
            inner: env.disk.clone(),
            health: Health::with(self.clone(), false),
        });
        Env {
            disk,
            ..env.clone()
        }
    }
}

impl Disk for WatchedDisk {
    fn open<'a>(
        &'a self,
        path: &'a Path,
        mode: OpenMode,
    ) -> BoxFuture<'a, io::Result<Arc<dyn DiskFile>>> {
        Box::pin(async move {
            let class = if mode == OpenMode::CreateNew {
                OpClass::Write
            } else {
                OpClass::Read
            };
            let opened = self.health.run(class, || self.inner.open(path, mode)).await;
            // The store treats this as an ordinary error, and would go on rejecting every chunk.
            if let Err(error) = &opened
                && self.health.can_fail
                && mode == OpenMode::CreateNew
                && error.kind() != io::ErrorKind::AlreadyExists
                && is_disk_error(error)
            {
                let path = path.display();
                self.health.fail(format!("cannot create {path}: {error}"));
            }
            let inner = opened?;
            let health = self.health.clone();
            Ok(Arc::new(WatchedFile { inner, health }) as Arc<dyn DiskFile>)
        })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.health
            .run(OpClass::Write, move || self.inner.rename(from, to))
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.health
            .run(OpClass::Write, move || self.inner.remove(path))
    }

    fn create_dir<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.health
            .run(OpClass::Write, move || self.inner.create_dir(path))
    }

    fn list<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Vec<PathBuf>>> {
        self.health
            .run(OpClass::Read, move || self.inner.list(path))
    }

    fn sync_dir<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.health
            .run(OpClass::Sync, move || self.inner.sync_dir(path))
    }

    fn space<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Space>> {
        self.health
            .run(OpClass::Read, move || self.inner.space(path))
    }

    fn exists<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<bool>> {
        self.health
            .run(OpClass::Read, move || self.inner.exists(path))
    }

    fn seeks<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, bool> {
        let start = move || self.inner.seeks(dir).map(Ok);
        let found = self.health.run(OpClass::Read, start);
        found.map(|found| found.unwrap_or(false)).boxed()
    }
}

struct WatchedFile {
    inner: Arc<dyn DiskFile>,
    health: Arc<Health>,
}

impl DiskFile for WatchedFile {
    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        self.health
            .run(OpClass::Read, move || self.inner.read_at(offset, len))
    }

    fn read_once(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        self.health
            .run(OpClass::Read, move || self.inner.read_once(offset, len))
    }

    fn read_ahead(&self, range: Range<u64>) -> BoxFuture<'_, ()> {
        // It is in flight while the disk's queue is full. But it may complete without the disk, so
        // that is no progress.
        Box::pin(async move {
            let start = move || self.inner.read_ahead(range).map(Ok);
            let _in_flight = self.health.monitor.start(OpClass::Read);
            let _ = self.health.run_until_failed(start).await;
        })
    }

    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        self.health
            .run(OpClass::Write, move || self.inner.write_at(offset, parts))
    }

    fn write_behind(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        let start = move || self.inner.write_behind(offset, parts);
        self.health.run(OpClass::Write, start)
    }

    fn write_sync(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        let start = move || self.inner.write_sync(offset, parts);
        self.health.run(OpClass::Sync, start)
    }

    fn write_bulk_sync(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        let start = move || self.inner.write_bulk_sync(offset, parts);
        self.health.run(OpClass::Sync, start)
    }

    fn drop_cache(&self, from: u64, to: u64) {
        if !self.health.has_failed() {
            self.inner.drop_cache(from, to);
        }
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        self.health.run(OpClass::Sync, move || self.inner.sync())
    }

    fn len(&self) -> BoxFuture<'_, io::Result<u64>> {
        self.health.run(OpClass::Read, move || self.inner.len())
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.health
            .run(OpClass::Write, move || self.inner.set_len(len))
    }

    fn zero(&self, offset: u64, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.health
            .run(OpClass::Write, move || self.inner.zero(offset, len))
    }

    fn allocate(&self, end: u64, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.health
            .run(OpClass::Write, move || self.inner.allocate(end, len))
    }
}
