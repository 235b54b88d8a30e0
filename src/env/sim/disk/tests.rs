//! Tests of the crash and fault semantics of the simulated disk.

use crate::disk::{Disk, DiskFile, OpenMode};
use crate::engine::{KvEngine, KvOp};
use crate::kv::ModelEngine;
use crate::sim::disk::SimDisk;
use crate::sim::disk::fault::{Fault, FaultError, OpKind};
use crate::sim::disk::inode::SECTOR_BYTES;
use bytes::Bytes;
use dfs_core::error::Code;
use futures::FutureExt;
use futures::future::BoxFuture;
use proptest::prelude::{Strategy, any, prop_oneof, proptest};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Enough crash variants to see every possible outcome.
const VARIANTS: u64 = 200;
const SECTOR: usize = SECTOR_BYTES as usize;

/// Returns the result of a disk operation, which completes on its first poll.
fn now<T>(operation: BoxFuture<'_, T>) -> T {
    operation.now_or_never().unwrap()
}

fn root() -> &'static Path {
    Path::new("/")
}

fn path(name: &str) -> PathBuf {
    root().join(name)
}

fn create(disk: &SimDisk, name: &str) -> Arc<dyn DiskFile> {
    now(disk.open(&path(name), OpenMode::CreateNew)).unwrap()
}

/// Creates a file whose directory entry is durable.
fn create_synced(disk: &SimDisk, name: &str) -> Arc<dyn DiskFile> {
    let file = create(disk, name);
    now(disk.sync_dir(root())).unwrap();
    file
}

fn write(file: &Arc<dyn DiskFile>, offset: u64, data: impl AsRef<[u8]>) -> io::Result<()> {
    now(file.write_at(offset, vec![Bytes::copy_from_slice(data.as_ref())]))
}

fn names(disk: &SimDisk) -> Vec<String> {
    let files = disk.files().into_iter();
    files.map(|(path, _)| path.display().to_string()).collect()
}

/// Returns the distinct contents that the file has after many crash variants.
fn outcomes(disk: &SimDisk, name: &str) -> BTreeSet<Option<Vec<u8>>> {
    let found = |variant| disk.if_crashed(variant).contents(&path(name));
    (0..VARIANTS)
        .map(|variant| found(variant).map(|bytes| bytes.to_vec()))
        .collect()
}

fn name_sets(disk: &SimDisk) -> BTreeSet<Vec<String>> {
    (0..VARIANTS)
        .map(|variant| names(&disk.if_crashed(variant)))
        .collect()
}

#[test]
fn rule_1_synced_bytes_survive_and_unsynced_bytes_may() {
    let disk = SimDisk::new(1);
    let file = create_synced(&disk, "a");
    write(&file, 0, "old").unwrap();
    now(file.sync()).unwrap();
    write(&file, 0, "new").unwrap();
    let expected = ["new", "old"].map(|text| Some(text.as_bytes().to_vec()));
    assert_eq!(outcomes(&disk, "a"), BTreeSet::from(expected));
}

#[test]
fn rule_1_unsynced_writes_tear_at_sectors() {
    let disk = SimDisk::new(1);
    let file = create_synced(&disk, "a");
    now(file.write_sync(0, vec![Bytes::from(vec![1; 3 * SECTOR])])).unwrap();
    // From the middle of the first sector to the middle of the third.
    write(&file, 100, vec![2; 2 * SECTOR]).unwrap();
    let outcomes = outcomes(&disk, "a");
    for found in outcomes.iter().flatten() {
        let mut expected = vec![1; 3 * SECTOR];
        for (sector, from, to) in [(0, 100, SECTOR), (1, SECTOR, 2 * SECTOR)] {
            expected[from..to].fill(found[from.max(sector * SECTOR)]);
        }
        expected[2 * SECTOR..2 * SECTOR + 100].fill(found[2 * SECTOR]);
        assert_eq!(*found, expected);
    }
    assert_eq!(outcomes.len(), 8, "every subset of three sectors is found");
}

#[test]
fn rule_1_a_length_may_survive_without_its_bytes() {
    let disk = SimDisk::new(1);
    let file = create_synced(&disk, "a");
    write(&file, 0, "abc").unwrap();
    let expected = [&b""[..], b"\0\0\0", b"abc"].map(|bytes| Some(bytes.to_vec()));
    assert_eq!(outcomes(&disk, "a"), BTreeSet::from(expected));
}

#[test]
fn rule_1_any_subset_of_pending_writes_may_survive() {
    let disk = SimDisk::new(1);
    let file = create_synced(&disk, "a");
    now(file.write_sync(0, vec![Bytes::from(vec![b'-'; 3 * SECTOR])])).unwrap();
    for sector in 0..3u64 {
        write(&file, sector * SECTOR_BYTES, "x").unwrap();
    }
    let outcomes = outcomes(&disk, "a");
    let survivors: BTreeSet<Vec<bool>> = outcomes
        .iter()
        .flatten()
        .map(|found| {
            found
                .chunks(SECTOR)
                .map(|sector| sector[0] == b'x')
                .collect()
        })
        .collect();
    assert_eq!(survivors.len(), 8);
}

#[test]
fn rule_2_only_unsynced_directory_entries_can_be_lost() {
    let disk = SimDisk::new(1);
    create_synced(&disk, "kept");
    create(&disk, "new");
    now(disk.remove(&path("kept"))).unwrap();
    let sets = name_sets(&disk);
    assert_eq!(sets.len(), 4, "each entry survives independently: {sets:?}");
    now(disk.sync_dir(root())).unwrap();
    assert_eq!(name_sets(&disk), BTreeSet::from([vec!["/new".to_string()]]));
}

#[test]
fn rule_2_unsynced_rename_leaves_the_old_or_the_new_file() {
    let disk = SimDisk::new(1);
    for name in ["a", "a.new"] {
        let file = create_synced(&disk, name);
        now(file.write_sync(0, vec![Bytes::from(name.to_string())])).unwrap();
    }
    now(disk.rename(&path("a.new"), &path("a"))).unwrap();
    let expected = ["a", "a.new"].map(|text| Some(text.as_bytes().to_vec()));
    assert_eq!(outcomes(&disk, "a"), BTreeSet::from(expected));
    now(disk.sync_dir(root())).unwrap();
    assert_eq!(
        outcomes(&disk, "a"),
        BTreeSet::from([Some(b"a.new".to_vec())])
    );
    assert_eq!(name_sets(&disk).len(), 1);
}

#[test]
fn rule_2_directories_are_durable_when_created() {
    let disk = SimDisk::new(1);
    now(disk.create_dir(Path::new("/x/y"))).unwrap();
    for variant in 0..VARIANTS {
        let found = disk.crash_variant(variant);
        assert!(now(found.exists(Path::new("/x/y"))).unwrap());
    }
}

fn put(key: &'static str, value: &'static str) -> KvOp {
    KvOp::Put(Bytes::from(key), Bytes::from(value))
}

/// Returns the values of `a` and `b` in the KV engine.
fn engine_values(disk: &SimDisk) -> [Option<Bytes>; 2] {
    let read = ModelEngine::open(disk, Path::new("/base"))
        .begin_read()
        .unwrap();
    [b"a", b"b"].map(|key| read.get(key).unwrap())
}

#[test]
fn rule_3_commit_is_atomic_and_durable_once_it_returns() {
    let mut seen = BTreeSet::new();
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        let engine = ModelEngine::open(&disk, Path::new("/base"));
        engine.commit(vec![put("a", "1"), put("b", "1")]).unwrap();
        disk.crash_at(2);
        engine
            .commit(vec![put("a", "2"), put("b", "2")])
            .unwrap_err();
        assert!(engine.begin_read().is_err());
        let [a, b] = engine_values(&disk.crash());
        assert_eq!(a, b);
        seen.insert(a);
    }
    let expected = ["1", "2"].map(|text| Some(Bytes::from(text)));
    assert_eq!(seen, BTreeSet::from(expected));
}

#[test]
fn failed_commit_stops_the_engine_unless_out_of_space() {
    let disk = SimDisk::new(1);
    let engine = ModelEngine::open(&disk, Path::new("/base"));
    disk.add_fault(Fault {
        error: FaultError::NoSpace,
        ..Fault::once(OpKind::EngineCommit, "base")
    });
    let full = engine.commit(vec![put("a", "1")]).unwrap_err();
    assert_eq!(full.code, Code::NoSpace);
    assert_eq!(engine_values(&disk), [None, None]);
    disk.add_fault(Fault::once(OpKind::EngineCommit, "base"));
    let error = engine.commit(vec![put("a", "1")]).unwrap_err();
    assert_eq!(error.code, Code::Failed);
    engine.commit(vec![put("a", "1")]).unwrap_err();
    assert!(engine.begin_read().is_err());
}

#[test]
fn flipped_bit_in_an_engine_value_is_visible_to_reads() {
    let disk = SimDisk::new(1);
    let engine = ModelEngine::open(&disk, Path::new("/base"));
    engine.commit(vec![put("a", "1")]).unwrap();
    assert!(engine.flip_bit(b"a", 0, 1));
    assert!(!engine.flip_bit(b"a", 1, 1));
    assert!(!engine.flip_bit(b"b", 0, 1));
    assert_eq!(engine_values(&disk)[0].as_deref(), Some(&b"3"[..]));
}

/// Appends five records, syncing each, and returns how many were acknowledged.
fn append_five(disk: &SimDisk) -> io::Result<u8> {
    let mut acknowledged = 0;
    let result = (|| {
        let file = now(disk.open(&path("log"), OpenMode::CreateNew))?;
        now(disk.sync_dir(root()))?;
        for record in 1..=5u8 {
            let at = u64::from(record - 1) * 700;
            now(file.write_sync(at, vec![Bytes::from(vec![record; 700])]))?;
            acknowledged = record;
        }
        Ok(())
    })();
    match result {
        Err(error) if !disk.is_crashed() => Err(error),
        _ => Ok(acknowledged),
    }
}

#[test]
fn acknowledged_writes_survive_every_crash_point() {
    let uninterrupted = SimDisk::new(1);
    assert_eq!(append_five(&uninterrupted).unwrap(), 5);
    // One create, one directory sync, and five writes with a sync each.
    assert_eq!(uninterrupted.mutations(), 12);
    for crash_at in 1..=12 {
        let disk = SimDisk::new(crash_at);
        disk.crash_at(crash_at);
        let acknowledged = append_five(&disk).unwrap();
        assert_eq!(u64::from(acknowledged), crash_at.saturating_sub(3) / 2);
        for variant in 0..20 {
            let log = disk.crash_variant(variant).contents(&path("log"));
            let log = log.unwrap_or_default();
            for record in 1..=acknowledged {
                let at = usize::from(record - 1) * 700;
                assert_eq!(log[at..at + 700], [record; 700]);
            }
        }
    }
}

#[test]
fn all_operations_fail_after_power_loss() {
    let disk = SimDisk::new(1);
    let file = create(&disk, "a");
    disk.power_off();
    write(&file, 0, "x").unwrap_err();
    now(file.sync()).unwrap_err();
    now(file.read_at(0, 1)).unwrap_err();
    now(disk.exists(root())).unwrap_err();
    now(disk.create_dir(Path::new("/d"))).unwrap_err();
    assert!(disk.is_crashed() && !disk.crash().is_crashed());
}

#[test]
fn a_failed_sync_leaves_bytes_that_no_later_sync_makes_durable() {
    let mut seen = BTreeSet::new();
    for seed in 0..40 {
        let disk = SimDisk::new(seed);
        let file = create_synced(&disk, "a");
        now(file.write_sync(0, vec![Bytes::from_static(b"old")])).unwrap();
        write(&file, 0, "new").unwrap();
        disk.add_fault(Fault::once(OpKind::Sync, "a"));
        let error = now(file.sync()).unwrap_err();
        assert_eq!(
            error.raw_os_error(),
            Some(rustix::io::Errno::IO.raw_os_error())
        );
        now(file.sync()).unwrap();
        let read = now(file.read_at(0, 8)).unwrap();
        assert_eq!(read, "new", "the write stays readable");
        let restarted = disk.kill();
        let found = outcomes(&restarted, "a");
        assert_eq!(
            found.len(),
            1,
            "the failed sync fixes the outcome: {found:?}"
        );
        seen.extend(found.into_iter().flatten().map(Bytes::from));
        // Rewriting the page makes it dirty again.
        let file = now(restarted.open(&path("a"), OpenMode::Write)).unwrap();
        now(file.write_sync(0, vec![read])).unwrap();
        assert_eq!(
            outcomes(&restarted, "a"),
            BTreeSet::from([Some(b"new".to_vec())])
        );
    }
    assert_eq!(seen, BTreeSet::from(["old", "new"].map(Bytes::from)));
}

#[test]
fn a_bad_sector_fails_the_reads_that_touch_it() {
    let disk = SimDisk::new(1);
    let file = create(&disk, "a");
    write(&file, 0, "0123456789").unwrap();
    disk.add_bad_range(&path("a"), 4..6);
    let reads = [(0, 4), (0, 5), (5, 1), (6, 9)];
    let read = reads.map(|(offset, len)| now(file.read_at(offset, len)).is_ok());
    assert_eq!(read, [true, false, false, true]);
    disk.clear_faults();
    assert!(now(file.read_at(0, 10)).is_ok());
}

#[test]
fn faults_affect_only_matching_operations() {
    let disk = SimDisk::new(1);
    let a = create(&disk, "a");
    let b = create(&disk, "b");
    disk.add_fault(Fault {
        after: 1,
        times: 2,
        ..Fault::once(OpKind::Read, "/a")
    });
    let failed: Vec<_> = (0..5).map(|_| now(a.read_at(0, 1)).is_err()).collect();
    assert_eq!(failed, [false, true, true, false, false]);
    assert!(now(b.read_at(0, 1)).is_ok());
    assert_eq!(disk.count(OpKind::Read), 6);
    disk.add_fault(Fault {
        times: u64::MAX,
        error: FaultError::NoSpace,
        ..Fault::once(OpKind::Write, "")
    });
    for _ in 0..3 {
        assert_eq!(
            write(&b, 0, "x").unwrap_err().kind(),
            ErrorKind::StorageFull
        );
    }
    disk.clear_faults();
    write(&b, 0, "x").unwrap();
}

#[test]
fn full_disk_accepts_writes_to_allocated_or_freed_space() {
    let disk = SimDisk::new(1);
    disk.set_limit(Some(64 << 10));
    let a = create(&disk, "a");
    let b = create(&disk, "b");
    now(a.zero(0, 40 << 10)).unwrap();
    write(&b, 0, vec![1; 20 << 10]).unwrap();
    let space = now(disk.space(root())).unwrap();
    assert_eq!((space.total, space.available), (64 << 10, 4 << 10));
    let full = write(&b, 20 << 10, vec![1; 8 << 10]).unwrap_err();
    assert_eq!(full.kind(), ErrorKind::StorageFull);
    assert_eq!(now(b.len()).unwrap(), 20 << 10);
    write(&a, 1_000, vec![1; 30_000]).unwrap();
    now(a.set_len(36 << 10)).unwrap();
    write(&b, 20 << 10, vec![1; 8 << 10]).unwrap();
    now(disk.remove(&path("a"))).unwrap();
    assert_eq!(now(disk.space(root())).unwrap().available, 36 << 10);
}

#[test]
fn unsynced_writes_survive_a_kill_but_not_always_a_power_loss() {
    let disk = SimDisk::new(1);
    let file = create(&disk, "a");
    write(&file, 0, "abc").unwrap();
    let next = disk.kill();
    write(&file, 0, "late").unwrap_err();
    assert_eq!(next.contents(&path("a")).as_deref(), Some(&b"abc"[..]));
    assert!(outcomes(&next, "a").contains(&None));
}

#[test]
fn media_corruption_is_readable_and_durable() {
    let disk = SimDisk::new(1);
    let file = create_synced(&disk, "a");
    now(file.write_sync(0, vec![Bytes::from_static(b"abc")])).unwrap();
    assert!(disk.flip_bit(&path("a"), 1, 0));
    assert!(disk.truncate(&path("a"), 2));
    assert!(!disk.flip_bit(&path("a"), 2, 0));
    assert!(!disk.truncate(&path("none"), 2));
    assert_eq!(now(file.read_at(0, 9)).unwrap(), "ac");
    assert_eq!(
        disk.crash().contents(&path("a")).as_deref(),
        Some(&b"ac"[..])
    );
}

#[tokio::test(start_paused = true)]
async fn sync_does_not_cover_writes_made_after_it_started() {
    let disk = SimDisk::new(1);
    let file = create_synced(&disk, "a");
    disk.set_sync_latency(Duration::from_millis(5));
    write(&file, 0, "a").unwrap();
    let mut sync = file.sync();
    assert!(futures::poll!(&mut sync).is_pending());
    // Write to another page, because the sync may persist the first page as it is then.
    write(&file, 8_192, "b").unwrap();
    sync.await.unwrap();
    let found = outcomes(&disk, "a");
    assert!(found.iter().flatten().all(|bytes| bytes[0] == b'a'));
    assert!(found.contains(&Some(b"a".to_vec())));
}

#[derive(Clone, Debug)]
enum Step {
    Write(u64, u8, usize),
    Zero(u64, u64),
    SetLen(u64),
    Sync,
}

fn step() -> impl Strategy<Value = Step> {
    let offset = 0..9_000u64;
    prop_oneof![
        4 => (offset.clone(), any::<u8>(), 0..3_000usize)
            .prop_map(|(offset, byte, len)| Step::Write(offset, byte, len)),
        1 => (offset.clone(), 0..5_000u64).prop_map(|(offset, len)| Step::Zero(offset, len)),
        1 => offset.prop_map(Step::SetLen),
        2 => proptest::strategy::Just(Step::Sync),
    ]
}

/// Runs the steps. Returns the file's contents at its last sync and after each later step.
fn run(disk: &SimDisk, steps: &[Step]) -> Vec<Bytes> {
    let file = create_synced(disk, "a");
    let mut states = vec![Bytes::new()];
    for step in steps {
        match *step {
            Step::Write(offset, byte, len) => write(&file, offset, vec![byte; len]),
            Step::Zero(offset, len) => now(file.zero(offset, len)),
            Step::SetLen(len) => now(file.set_len(len)),
            Step::Sync => now(file.sync()),
        }
        .unwrap();
        if matches!(step, Step::Sync) {
            states.clear();
        }
        states.push(disk.contents(&path("a")).unwrap());
    }
    states
}

proptest! {
    #[test]
    fn each_byte_after_a_crash_is_a_value_it_had_since_the_last_sync(
        steps in proptest::collection::vec(step(), 0..12),
        seed: u64,
    ) {
        let disk = SimDisk::new(seed);
        let states = run(&disk, &steps);
        for variant in 0..8 {
            let found = disk.crash_variant(variant).contents(&path("a")).unwrap();
            if let [only] = &states[..] {
                assert_eq!(found, only);
            }
            for (at, byte) in found.iter().enumerate() {
                // A zero means that a length change survived without the data.
                let had = states.iter().any(|state| state.get(at) == Some(byte));
                assert!(had || *byte == 0, "byte {at} is {byte}");
            }
        }
    }

    #[test]
    fn crash_outcome_is_determined_by_seed_and_operations(
        steps in proptest::collection::vec(step(), 0..12),
        seed: u64,
    ) {
        let crash_outcome = || {
            let disk = SimDisk::new(seed);
            run(&disk, &steps);
            create(&disk, "b");
            let found = disk.crash();
            (names(&found), found.contents(&path("a")), disk.crash().files())
        };
        assert_eq!(crash_outcome(), crash_outcome());
    }
}
