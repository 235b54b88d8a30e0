//! Tests of a node's chunk disks, each on a simulated disk of its own.

mod adoption;
mod batches;
mod changes;
mod rebalancing;
mod scrub;

use crate::chunks::disks::files::{DiskList, DiskOwner, LIST, MARKER, Marker};
use crate::chunks::disks::plan::DiskPlan;
use crate::chunks::disks::set::ChunkDisks;
use crate::chunks::disks::simulated::SimDisks;
use crate::chunks::disks::watched::HUNG_AFTER_SECONDS;
use crate::chunks::options::ChunkOptions;
use crate::chunks::quarantine::QUARANTINED_MAX;
use crate::chunks::store::ChunkStore;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{ChunkHash, ClusterId, Compression, FragmentId, NodeId};
use dfs_env::sim::{self, Fault, OpKind, SimDisk, SimHandles};
use dfs_env::{Disk, OpenMode, ScanThrottle};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const DATA: &str = "/node";
const OWNER: DiskOwner = DiskOwner {
    cluster: ClusterId([1; 16]),
    node: NodeId(1),
};

/// A machine: the disk with the data directory, and a disk at each of `/a`, `/b` and `/c`.
struct Host {
    disks: BTreeMap<&'static str, SimDisk>,
    process: Option<SimHandles>,
    starts: u64,
    /// The node whose disks the next start may adopt.
    predecessor: Option<NodeId>,
    /// Whether the disks of the next start seek.
    seeks: Option<bool>,
}

impl Host {
    fn new() -> Host {
        let disks = [DATA, "/a", "/b", "/c"].into_iter().zip(1..);
        Host {
            disks: disks.map(|(dir, seed)| (dir, SimDisk::new(seed))).collect(),
            process: None,
            starts: 0,
            predecessor: None,
            seeks: None,
        }
    }

    /// Cuts the power of all disks, which also ends their injected faults.
    fn power_off(&mut self) {
        if let Some(process) = self.process.take() {
            process.spawn.stop();
            assert_eq!(process.spawn.panics(), Vec::<String>::new());
            for disk in self.disks.values_mut() {
                *disk = disk.crash();
            }
        }
    }

    async fn start(&mut self, named: &[&str]) -> Arc<ChunkDisks> {
        self.start_as(Some(OWNER), named).await.unwrap()
    }

    async fn rejects(&mut self, owner: Option<DiskOwner>, named: &[&str]) -> Error {
        self.start_as(owner, named).await.err().unwrap()
    }

    async fn start_as(
        &mut self,
        owner: Option<DiskOwner>,
        named: &[&str],
    ) -> Result<Arc<ChunkDisks>> {
        self.power_off();
        self.starts += 1;
        let (env, handles) = sim::env_on(self.starts, self.disks[DATA].clone());
        self.process = Some(handles.clone());
        let mut access = SimDisks::new(handles.clone());
        for (dir, disk) in self.disks.iter().filter(|(dir, _)| **dir != DATA) {
            access = access.mount(dir, disk.clone());
        }
        let data = Path::new(DATA);
        env.disk.create_dir(data).await.unwrap();
        let named: Vec<PathBuf> = named.iter().map(PathBuf::from).collect();
        let access = Arc::new(access);
        let plan = DiskPlan::adopting(&env, access, data, &named, owner, self.predecessor).await?;
        let options = ChunkOptions {
            pack_chunk_bytes_max: 2_048,
            pack_bytes_max: 16 << 10,
            pack_records_max: 32,
            group_bytes: 1_024,
            slice_bytes: 4_096,
            disk_seeks: self.seeks,
            on_fatal: Arc::new(|_, _| {}),
            ..ChunkOptions::default()
        };
        let index = handles.engine(&data.join("index"));
        let store = ChunkStore::open_with(env, data, index, options).await?;
        let set = ChunkDisks::new(data, store);
        set.attach(plan, owner.unwrap_or(OWNER)).await?;
        Ok(set)
    }

    fn fail_all(&self, dir: &str, op: OpKind) {
        self.disks[dir].add_fault(Fault {
            times: u64::MAX,
            ..Fault::once(op, "")
        });
    }

    /// Mounts another disk at a directory while the machine is off. Returns the previous one.
    fn swap(&mut self, dir: &'static str, disk: SimDisk) -> SimDisk {
        self.power_off();
        self.disks.insert(dir, disk).unwrap()
    }
}

/// Returns distinct contents; even numbers are packed, and odd ones get a file.
fn content(number: u64) -> Bytes {
    let words = if number.is_multiple_of(2) { 60 } else { 400 };
    number.to_le_bytes().repeat(words).into()
}

fn id(number: u64) -> FragmentId {
    ChunkHash::of(&content(number)).into()
}

async fn put(set: &ChunkDisks, number: u64) -> Result<()> {
    let bytes = content(number);
    let mut writer = set
        .begin(id(number), bytes.len() as u64, Compression::Off)
        .await?;
    writer.write(bytes).await?;
    writer.finish().await
}

async fn consolidate(set: &ChunkDisks) -> Result<()> {
    let throttle = ScanThrottle::new(sim::env(0).0.clock, || 100);
    set.consolidate(&throttle).await
}

async fn put_all(set: &ChunkDisks, count: u64) {
    for number in 0..count {
        put(set, number).await.unwrap();
    }
}

/// Returns how many of the first chunks are stored, and asserts that all operations agree on it.
async fn stored(set: &ChunkDisks, count: u64) -> u64 {
    let many = set.have_many((0..count).map(id).collect()).await.unwrap();
    let listed = set.list(ChunkHash([0; 32]), None, 10_000).await.unwrap();
    for (number, len) in (0..count).zip(&many) {
        let id = id(number);
        let bytes = content(number);
        assert_eq!(set.have(id).await.unwrap(), *len);
        assert_eq!(set.confirm(id).await.unwrap(), *len);
        assert_eq!(set.confirm_present(id).await.unwrap(), *len);
        let times_listed = listed.iter().filter(|(other, _)| *other == id).count();
        assert_eq!(times_listed, usize::from(len.is_some()));
        let read = set.read(id, 0, bytes.len() as u64).await;
        let expected = len.map(|_| bytes).ok_or(Code::NotFound);
        assert_eq!(read.map_err(|error| error.code), expected);
    }
    many.iter().flatten().count() as u64
}

fn store_of(set: &ChunkDisks, dir: &str) -> Arc<ChunkStore> {
    let mut working = set.working().into_iter();
    let found = working.find(|(disk, _)| disk.dir == Path::new(dir));
    found.unwrap().1
}

fn count_on(set: &ChunkDisks, dir: &str) -> u64 {
    store_of(set, dir).totals().0
}

#[track_caller]
fn assert_warns(set: &ChunkDisks, text: &str) {
    let warnings = set.warnings();
    let is_expected = warnings.len() == 1 && warnings[0].contains(text);
    assert!(is_expected, "{warnings:?}");
}

#[tokio::test(start_paused = true)]
async fn chunks_are_spread_by_free_space() {
    let mut host = Host::new();
    host.disks["/a"].set_limit(Some(100 * MIB));
    host.disks["/b"].set_limit(Some(300 * MIB));
    let set = host.start(&["/a", "/b"]).await;
    put_all(&set, 400).await;
    let on_a = count_on(&set, "/a");
    assert!((70..130).contains(&on_a), "{on_a} of 400");
    assert_eq!(on_a + count_on(&set, "/b"), 400);
    assert_eq!(set.space().unwrap().total, 400 * MIB);
    let mut from = Some(ChunkHash([0; 32]));
    let mut checked = 0;
    while let Some(start) = from {
        let report = set.check_from(start, 100_000).await.unwrap();
        from = report.next;
        checked += report.chunks;
    }
    assert_eq!(checked, 400);
}

#[tokio::test(start_paused = true)]
async fn directories_on_one_file_system_count_once() {
    let mut host = Host::new();
    host.disks[DATA].set_limit(Some(100 * MIB));
    host.disks["/a"].set_limit(Some(100 * MIB));
    let set = host.start(&["/a", "/x", "/y", DATA]).await;
    assert_eq!(set.space().unwrap().total, 200 * MIB);
    put_all(&set, 200).await;
    let on_a = count_on(&set, "/a");
    assert!((75..125).contains(&on_a), "{on_a} of 200");
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_is_skipped_and_has_not_failed() {
    let mut host = Host::new();
    let set = host.start(&["/a", "/b"]).await;
    host.disks["/a"].set_limit(Some(1));
    set.check().await;
    put_all(&set, 20).await;
    assert_eq!(count_on(&set, "/b"), 20);
    host.disks["/b"].set_limit(Some(1));
    set.check().await;
    assert_eq!(put(&set, 20).await.unwrap_err().code, Code::NoSpace);
    assert_eq!(set.ensure_writable().unwrap_err().code, Code::NoSpace);
    set.remove(id(0)).await.unwrap();
    assert_eq!((stored(&set, 20).await, set.changes()), (19, 0));
    host.disks["/a"].set_limit(None);
    set.check().await;
    put(&set, 20).await.unwrap();
}

/// Invariant 1.
#[tokio::test(start_paused = true)]
async fn a_failed_disk_confirms_nothing_and_costs_only_its_own_chunks() {
    use OpKind::{Create, Rename, Sync, SyncDir, Write};
    for op in [Create, Write, Sync, Rename, SyncDir] {
        let mut host = Host::new();
        let set = host.start(&["/a", "/b"]).await;
        put_all(&set, 40).await;
        let on_b = count_on(&set, "/b");
        host.fail_all("/a", op);
        let mut errors = Vec::new();
        for number in 100..140 {
            errors.extend(put(&set, number).await.err().map(|error| error.code));
        }
        assert!(errors.is_empty() || errors == [Code::Unavailable], "{op:?}");
        assert_eq!((stored(&set, 40).await, set.changes()), (on_b, 1), "{op:?}");
        assert_warns(&set, "disk /a has failed");
        let mutations = host.disks["/a"].mutations();
        put_all(&set, 40).await;
        set.remove(id(100)).await.unwrap();
        assert_eq!(stored(&set, 40).await, 40);
        assert_eq!(host.disks["/a"].mutations(), mutations, "{op:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_disk_that_fails_is_noticed() {
    for op in [OpKind::Open, OpKind::Read, OpKind::Sync] {
        let mut host = Host::new();
        let set = host.start(&["/a", "/b"]).await;
        host.fail_all("/b", op);
        for _ in 0..30 {
            set.check().await;
        }
        assert_warns(&set, "disk /b has failed (Input/output error");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hung_disk_fails_and_a_slow_one_does_not() {
    let mut host = Host::new();
    let set = host.start(&["/a"]).await;
    host.disks["/a"].set_sync_latency(Duration::from_secs(HUNG_AFTER_SECONDS - 5));
    put_all(&set, 2).await;
    host.disks["/a"].set_sync_latency(Duration::from_secs(1_000_000));
    let began = tokio::time::Instant::now();
    let (small, large) = tokio::join!(put(&set, 2), put(&set, 3));
    assert!(began.elapsed() <= Duration::from_secs(HUNG_AFTER_SECONDS + 1));
    assert_eq!(small.unwrap_err().code, Code::Unavailable);
    assert_eq!(large.unwrap_err().code, Code::Unavailable);
    assert_warns(&set, "did not respond");
    let error = put(&set, 4).await.unwrap_err();
    assert_eq!(error.code, Code::NoSpace);
    assert!(error.message.contains("no working chunk disk"), "{error}");
    assert_eq!((stored(&set, 4).await, set.space().unwrap().total), (0, 0));
}

/// Otherwise further corrupt copies would count as intact.
#[tokio::test(start_paused = true)]
async fn a_disk_with_more_corrupt_chunks_than_the_quarantine_holds_fails() {
    let mut host = Host::new();
    let set = host.start(&["/a", "/b"]).await;
    let store = store_of(&set, "/a");
    let add = |number: usize| {
        let mut id = FragmentId::from(ChunkHash([0; 32]));
        id.chunk.hash.0[..8].copy_from_slice(&(number as u64).to_be_bytes());
        store.core.quarantine.add(id);
    };
    (0..QUARANTINED_MAX).chain([0]).for_each(add);
    set.check().await;
    assert_eq!(set.changes(), 0);
    add(QUARANTINED_MAX);
    set.check().await;
    assert_warns(&set, "of its chunks are corrupt");
}

/// Invariant 2.
#[tokio::test(start_paused = true)]
async fn an_unmounted_disk_is_not_initialized_and_can_return() {
    let mut host = Host::new();
    let set = host.start(&["/a", "/b"]).await;
    put_all(&set, 40).await;
    let on_a = count_on(&set, "/a");
    let unmounted = host.swap("/b", SimDisk::new(9));
    for named in [&["/a", "/b"][..], &[]] {
        let set = host.start(named).await;
        assert_warns(&set, "disk /b has failed (it is not mounted");
        assert_eq!(stored(&set, 40).await, on_a);
        put(&set, 100).await.unwrap();
        assert_eq!(host.disks["/b"].files(), []);
    }
    host.swap("/b", unmounted);
    let set = host.start(&[]).await;
    assert_eq!((stored(&set, 40).await, set.changes()), (40, 0));
}

#[tokio::test(start_paused = true)]
async fn an_old_disk_that_returns_leaves_one_intact_copy_of_each_chunk() {
    let mut host = Host::new();
    put_all(&*host.start(&["/a", "/b"]).await, 40).await;
    let old = host.swap("/b", SimDisk::new(9));
    let set = host.start(&["/a"]).await;
    assert_eq!(set.warnings(), Vec::<String>::new());
    put_all(&set, 40).await;
    host.swap("/b", old);
    // Corrupt the copy that is found first of a chunk that both disks have.
    let files = host.disks["/b"].files();
    let (path, _) = files.iter().find(|f| f.0.starts_with("/b/chunks")).unwrap();
    let on_a = Path::new("/a").join(path.strip_prefix("/b").unwrap());
    assert!(host.disks["/a"].flip_bit(&on_a, 5, 1));
    let set = host.start(&["/a", "/b"]).await;
    assert!(set.totals().0 > 40);
    consolidate(&set).await.unwrap();
    assert_eq!((stored(&set, 40).await, set.totals().0), (40, 40));
    assert_eq!((set.quarantined_count(), count_on(&set, "/b")), (0, 1));
}

/// Invariant 3.
#[tokio::test(start_paused = true)]
async fn concurrent_writes_share_a_disk_and_their_copy_is_not_removed() {
    let mut host = Host::new();
    let set = host.start(&["/a", "/b"]).await;
    let bytes = content(1);
    let len = content(1).len() as u64;
    host.disks["/a"].set_limit(Some(1));
    set.check().await;
    let mut slow = set.begin(id(1), len, Compression::Off).await.unwrap();
    host.disks["/a"].set_limit(None);
    host.disks["/b"].set_limit(Some(MIB));
    set.check().await;
    put(&set, 1).await.unwrap();
    assert_eq!((count_on(&set, "/a"), count_on(&set, "/b")), (0, 1));
    let mut second = store_of(&set, "/a")
        .begin(id(1), len, Compression::Off)
        .await
        .unwrap();
    second.write(bytes.clone()).await.unwrap();
    second.finish().await.unwrap();
    consolidate(&set).await.unwrap();
    assert_eq!(count_on(&set, "/b"), 1, "a write to it is in flight");
    slow.write(bytes).await.unwrap();
    slow.finish().await.unwrap();
    assert!(set.targets.lock().is_empty());
    set.remove(id(1)).await.unwrap();
    assert_eq!(set.totals(), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_is_no_longer_named_is_drained() {
    let mut host = Host::new();
    put_all(&*host.start(&[]).await, 40).await;
    for named in [&["/a", "/b"][..], &["/c", "/a"], &[DATA]] {
        let set = host.start(named).await;
        assert!(set.warnings()[0].contains("chunks are moving from"));
        assert_eq!(stored(&set, 40).await, 40);
        consolidate(&set).await.unwrap();
        assert_eq!((stored(&set, 40).await, set.totals().0), (40, 40));
        assert_eq!((set.warnings(), set.disks().len()), (vec![], named.len()));
    }
    let set = host.start(&[]).await;
    assert!(!set.has_chunk_dirs());
    assert_eq!(stored(&set, 40).await, 40);
}

/// Invariants 3 and 4.
#[tokio::test(start_paused = true)]
async fn a_drain_loses_and_hides_nothing_whichever_operation_fails() {
    for (dir, point) in ["/a", "/b"]
        .into_iter()
        .flat_map(|dir| (1..30).map(move |n| (dir, n)))
    {
        let mut host = Host::new();
        put_all(&*host.start(&["/a"]).await, 6).await;
        let set = host.start(&["/b"]).await;
        let disk = &host.disks[dir];
        disk.set_sync_latency(Duration::from_millis(3));
        disk.crash_at(disk.mutations() + point);
        let lookups = async {
            for number in (0..6).cycle().take(60) {
                let found = set.have(id(number)).await.unwrap();
                assert!(found.is_some() || set.changes() > 0, "{dir} {point}");
                tokio::time::sleep(Duration::from_micros(300)).await;
            }
        };
        let _ = tokio::join!(consolidate(&set), lookups);
        let set = host.start(&[]).await;
        assert_eq!(stored(&set, 6).await, 6, "{dir} {point}");
        consolidate(&set).await.unwrap();
        assert_eq!((count_on(&set, "/b"), set.disks().len()), (6, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn bad_directories_are_rejected_and_left_alone() {
    let mut host = Host::new();
    for (named, text) in [
        (&["/a", "/b", "/a"][..], "named twice"),
        (&["/a/x", "/a"], "inside the chunk directory /a"),
        (&["/"], "contains the data directory"),
        (&["/node/packs"], "for something else"),
    ] {
        let error = host.rejects(Some(OWNER), named).await;
        assert!(error.message.contains(text), "{error}");
    }
    host.start(&["/a"]).await;
    let mut other_node = OWNER;
    let mut other_cluster = OWNER;
    other_node.node = NodeId(2);
    other_cluster.cluster = ClusterId([2; 16]);
    for (owner, text) in [
        (Some(other_node), "belongs to node 1, not to node 2"),
        (Some(other_cluster), "of another cluster"),
        (None, "this node is new"),
    ] {
        let error = host.rejects(owner, &["/b", "/a"]).await;
        assert!(error.message.contains(text), "{error}");
        assert_eq!(host.disks["/b"].mutations(), 0);
    }
    host.power_off();
    let copy = host.disks["/c"].clone();
    let dir = Path::new("/c");
    copy.create_dir(dir).await.unwrap();
    let created = copy.open(Path::new("/c/x"), OpenMode::CreateNew).await;
    created.unwrap();
    let error = host.rejects(Some(OWNER), &["/a", "/c"]).await;
    assert!(error.message.contains("must be empty"), "{error}");
    host.power_off();
    let bytes = host.disks["/a"].contents(Path::new("/a/disk")).unwrap();
    let marker = MARKER.parse(&bytes).unwrap();
    MARKER.write(&host.disks["/c"], dir, &marker).await.unwrap();
    let error = host.rejects(Some(OWNER), &["/a", "/c"]).await;
    assert!(error.message.contains("the same disk as /a"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_files_keep_their_format() {
    let disk = SimDisk::new(1);
    let dir = Path::new("/d");
    disk.create_dir(dir).await.unwrap();
    let marker = Marker {
        owner: OWNER,
        id: 300,
    };
    let list = DiskList {
        uses_data_dir: false,
        active: vec!["/a".into()],
        draining: vec!["/b".into()],
        named: vec!["/c".into()],
    };
    MARKER.write(&disk, dir, &marker).await.unwrap();
    LIST.write(&disk, dir, &list).await.unwrap();
    let without_checksum = |path| {
        let bytes = disk.contents(Path::new(path)).unwrap();
        bytes[..bytes.len() - 4].to_vec()
    };
    let expected = [&b"dfs-disk\x02"[..], &[1; 16], b"\x01\xac\x02"].concat();
    assert_eq!(without_checksum("/d/disk"), expected);
    let expected = b"dfs-dsks\x02\x00\x01\x02/a\x01\x02/b\x01\x02/c";
    assert_eq!(without_checksum("/d/disks"), expected);
    MARKER.assert_detects_corruption(marker);
    LIST.assert_detects_corruption(list);
}
