//! Tests of the requests that reach a disk: the use of the page cache, runs, and delayed commits.

use crate::chunks::io::ReadPlan;
use crate::chunks::options::ChunkOptions;
use crate::chunks::store::ChunkStore;
use crate::chunks::tests::{DIR, Fixture, INDEX, get, put, sample};
use bytes::Bytes;
use dfs_core::limits::{GROUP_BYTES, KIB, MIB};
use dfs_core::types::{ChunkRange, FragmentId};
use dfs_env::sim::{self, OpKind, SimDisk};
use dfs_env::{Disk, DiskFile, OpenMode, Space};
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use std::io::Result;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The bytes before the data of a record of up to 4 MiB, unless it is the first of its pack.
const HEAD: u64 = 4 * KIB;

/// A request to the disk, with its offsets.
type Request = (Kind, Range<u64>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Cached,
    Direct,
    Ahead,
    Write,
}

/// A disk or a file that records its requests.
struct Traced<T: ?Sized> {
    inner: Arc<T>,
    requests: Arc<Mutex<Vec<Request>>>,
}

type TracedDisk = Traced<dyn Disk>;

/// Returns an empty store whose pack ends at a page boundary.
async fn open(seeks: bool) -> (Arc<ChunkStore>, Arc<TracedDisk>) {
    let (mut env, handles) = sim::env(1);
    let disk = Arc::new(Traced {
        inner: env.disk.clone(),
        requests: Arc::default(),
    });
    env.disk = disk.clone();
    let options = ChunkOptions {
        disk_seeks: Some(seeks),
        ..ChunkOptions::default()
    };
    let index = handles.engine(Path::new(INDEX));
    let store = ChunkStore::open_with(env, Path::new(DIR), index, options);
    let store = store.await.unwrap();
    put_of(&store, 0, 300 * KIB).await;
    disk.take();
    (store, disk)
}

async fn put_of(store: &Arc<ChunkStore>, salt: u64, len: u64) -> FragmentId {
    put(store, &sample(salt, len as usize)).await.unwrap()
}

/// Returns the lengths of the requests of one kind.
fn lengths(requests: &[(Kind, Range<u64>)], kind: Kind) -> Vec<u64> {
    let selected = requests.iter().filter(|(it, _)| *it == kind);
    selected.map(|(_, range)| range.end - range.start).collect()
}

/// Returns the lengths of the read-aheads that add to the page cache. No read may go beyond them.
fn runs(requests: &[(Kind, Range<u64>)]) -> Vec<u64> {
    let mut cached: Vec<&Range<u64>> = Vec::new();
    for (kind, range) in requests {
        if !(cached.iter()).any(|it| it.start <= range.start && range.end <= it.end) {
            assert_eq!(*kind, Kind::Ahead, "{range:?}");
            cached.push(range);
        }
    }
    cached.iter().map(|it| it.end - it.start).collect()
}

#[tokio::test(start_paused = true)]
async fn the_second_read_of_many_chunks_fills_the_page_cache() {
    let (store, disk) = open(false).await;
    let mut ids = vec![put_of(&store, 1, 5 * MIB).await];
    for salt in 0..store.core.options.open_chunks_max as u64 + 10 {
        ids.push(put_of(&store, salt, 257 * KIB).await);
    }
    for pass in 0..2 {
        let mut bytes = 0;
        // The scrub heats nothing.
        for id in &ids {
            bytes += store.verify(*id).await.unwrap();
        }
        assert!(lengths(&disk.take(), Kind::Cached).is_empty());
        for id in &ids {
            let reader = store.open_read(*id).await.unwrap();
            reader.read(0..reader.fragment_len()).await.unwrap();
        }
        let direct: u64 = lengths(&disk.take(), Kind::Direct).iter().sum();
        assert_eq!(direct, [bytes, 0][pass]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_pieces_of_a_stream_share_runs_in_any_order() {
    let (store, disk) = open(true).await;
    let tail = 144 * 32 + 64;
    let cases = [
        (300 * KIB, vec![HEAD + 300 * KIB]),
        (4 * MIB, vec![HEAD + 4 * MIB]),
        (9 * MIB, vec![tail, MIB, 4 * MIB, 4 * MIB]),
    ];
    for (len, expected) in cases {
        let id = put_of(&store, 1, len).await;
        disk.take();
        for piece in (0..len.div_ceil(256 * KIB)).rev() {
            let plan = ReadPlan::for_client(0..len);
            let reader = store.open_for(id, &plan).await.unwrap();
            let start = piece * 256 * KIB;
            reader
                .read(start..len.min(start + 256 * KIB))
                .await
                .unwrap();
        }
        assert_eq!(runs(&disk.take()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_random_read_fetches_only_its_group() {
    let (store, disk) = open(true).await;
    let id = put_of(&store, 1, 4 * MIB).await;
    disk.take();
    for offset in [MIB + 4 * KIB, 0] {
        let range = ChunkRange {
            offset: offset as u32,
            len: 4_096,
            ..ChunkRange::entire(id.chunk, 4 << 20)
        };
        store.read_with_outboards(&[range]).await.unwrap();
    }
    assert_eq!(runs(&disk.take()), [HEAD, GROUP_BYTES, GROUP_BYTES]);
}

#[tokio::test(start_paused = true)]
async fn background_work_reads_runs_past_the_page_cache() {
    let (store, disk) = open(true).await;
    let tail = 144 * 32 + 64;
    let cases = [
        (2 * MIB, vec![HEAD + 2 * MIB]),
        (9 * MIB, vec![tail, 4 * MIB, 4 * MIB, MIB]),
        (100, vec![164]),
    ];
    for (len, expected) in cases {
        let id = put_of(&store, 1, len).await;
        disk.take();
        store.verify(id).await.unwrap();
        let mut reader = store.open_for(id, &ReadPlan::BACKGROUND).await.unwrap();
        while reader.next(512 << 10).await.unwrap().is_some() {}
        let requests = disk.take();
        assert_eq!(lengths(&requests, Kind::Direct), expected.repeat(2));
        assert_eq!(requests.len(), 2 * expected.len());
        assert!(get(&store, id).await.unwrap() == sample(1, len as usize));
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_is_written_in_runs_only_if_the_disk_seeks() {
    let tail = 128 * 32 + 64;
    let slices = [vec![MIB; 8], vec![tail]].concat();
    for (seeks, expected) in [(true, vec![4 * MIB, 4 * MIB + tail]), (false, slices)] {
        let (store, disk) = open(seeks).await;
        put_of(&store, 1, 8 * MIB).await;
        let mut writes = lengths(&disk.take(), Kind::Write);
        writes.retain(|len| *len > 0);
        assert_eq!(writes, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn commits_wait_for_other_writers_only_if_there_are_any() {
    let sync_time = Duration::from_millis(24);
    let mut syncs = Vec::new();
    for seeks in [false, true] {
        let options = ChunkOptions {
            disk_seeks: Some(seeks),
            ..ChunkOptions::default()
        };
        let fixture = Fixture::open(SimDisk::new(1), INDEX, options)
            .await
            .unwrap();
        let store = &fixture.store;
        let disk = &fixture.handles.disk;
        disk.set_sync_latency(sync_time);
        let arrivals = (0..100).map(|salt| async move {
            sleep(Duration::from_millis(15 * salt)).await;
            put_of(store, salt, 100).await
        });
        join_all(arrivals).await;
        syncs.push(disk.count(OpKind::Sync));
        let mut took = Duration::ZERO;
        for salt in 100..110 {
            let started = Instant::now();
            put_of(store, salt, 100).await;
            took = started.elapsed();
        }
        // Simulated time.
        assert_eq!(took, sync_time);
    }
    assert!(3 * syncs[1] < 2 * syncs[0], "{syncs:?}");
}

impl<T: ?Sized> Traced<T> {
    fn record(&self, kind: Kind, offset: u64, len: usize) {
        self.requests
            .lock()
            .push((kind, offset..offset + len as u64));
    }

    fn take(&self) -> Vec<(Kind, Range<u64>)> {
        std::mem::take(&mut self.requests.lock())
    }
}

impl Disk for TracedDisk {
    fn open<'a>(
        &'a self,
        path: &'a Path,
        mode: OpenMode,
    ) -> BoxFuture<'a, Result<Arc<dyn DiskFile>>> {
        Box::pin(async move {
            let inner = self.inner.open(path, mode).await?;
            let requests = self.requests.clone();
            Ok(Arc::new(Traced { inner, requests }) as Arc<dyn DiskFile>)
        })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFuture<'a, Result<()>> {
        self.inner.rename(from, to)
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, Result<()>> {
        self.inner.remove(path)
    }

    fn create_dir<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, Result<()>> {
        self.inner.create_dir(path)
    }

    fn list<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, Result<Vec<PathBuf>>> {
        self.inner.list(path)
    }

    fn sync_dir<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, Result<()>> {
        self.inner.sync_dir(path)
    }

    fn space<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, Result<Space>> {
        self.inner.space(path)
    }

    fn exists<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, Result<bool>> {
        self.inner.exists(path)
    }
}

impl DiskFile for Traced<dyn DiskFile> {
    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, Result<Bytes>> {
        self.record(Kind::Cached, offset, len);
        self.inner.read_at(offset, len)
    }

    fn read_once(&self, offset: u64, len: usize) -> BoxFuture<'_, Result<Bytes>> {
        self.record(Kind::Direct, offset, len);
        self.inner.read_once(offset, len)
    }

    fn read_ahead(&self, range: Range<u64>) -> BoxFuture<'_, ()> {
        self.record(Kind::Ahead, range.start, (range.end - range.start) as usize);
        self.inner.read_ahead(range)
    }

    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        self.record(Kind::Write, offset, parts.iter().map(Bytes::len).sum());
        self.inner.write_at(offset, parts)
    }

    fn write_sync(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        self.record(Kind::Write, offset, parts.iter().map(Bytes::len).sum());
        self.inner.write_sync(offset, parts)
    }

    fn sync(&self) -> BoxFuture<'_, Result<()>> {
        self.inner.sync()
    }

    fn len(&self) -> BoxFuture<'_, Result<u64>> {
        self.inner.len()
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, Result<()>> {
        self.inner.set_len(len)
    }

    fn zero(&self, offset: u64, len: u64) -> BoxFuture<'_, Result<()>> {
        self.inner.zero(offset, len)
    }
}
