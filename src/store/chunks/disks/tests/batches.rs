//! Tests of the batches in which repair reads and writes records.

use super::{ChunkDisks, Host, content, count_on, id, put, store_of, stored};
use dfs_core::limits::MIB;
use dfs_core::types::{Compression, FragmentId};
use dfs_env::sim::OpKind;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

const DIRS: [&str; 3] = ["/a", "/b", "/c"];
/// Records that fit one pack.
const BATCH: u64 = 20;

/// Returns the numbers of packed chunks.
fn numbers() -> impl DoubleEndedIterator<Item = u64> {
    (0..BATCH).map(|at| 2 * at)
}

async fn hard_disks(dirs: &[&str]) -> (Host, Arc<ChunkDisks>) {
    let mut host = Host::new();
    host.seeks = Some(true);
    let set = host.start(dirs).await;
    (host, set)
}

/// Writes one batch, and returns the numbers that were acknowledged.
async fn repair(set: &ChunkDisks) -> Vec<u64> {
    let reservation = &set.reserve(MIB);
    let writes = numbers().map(|number| async move {
        tokio::time::sleep(Duration::from_millis(number)).await;
        let bytes = content(number);
        let len = bytes.len() as u64;
        let opening = set.begin_repair(reservation, id(number), len, Compression::Off);
        let mut writer = opening.await.ok()?;
        writer.write(bytes).await.ok()?;
        writer.finish().await.ok().map(|()| number)
    });
    join_all(writes).await.into_iter().flatten().collect()
}

#[tokio::test(start_paused = true)]
async fn a_batch_goes_to_one_disk_and_others_go_elsewhere() {
    let (_host, set) = hard_disks(&DIRS).await;
    let held = Vec::from_iter((0..6).map(|_| set.reserve(16 * MIB)));
    let load = || {
        let disks = set.disks().into_iter();
        Vec::from_iter(disks.map(|it| it.repair_bytes.load(std::sync::atomic::Ordering::Relaxed)))
    };
    assert_eq!(load(), [16 * MIB; 3]);
    drop(held);
    assert_eq!(load(), [0; 3]);
    repair(&set).await;
    let mut counts = DIRS.map(|dir| count_on(&set, dir));
    counts.sort_unstable();
    assert_eq!(counts, [0, 0, BATCH]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_takes_one_commit() {
    let (host, set) = hard_disks(&["/a"]).await;
    let disk = &host.disks["/a"];
    // The first one creates the pack.
    put(&set, 100).await.unwrap();
    let before = disk.count(OpKind::Sync);
    assert_eq!(repair(&set).await.len() as u64, BATCH);
    assert_eq!(disk.count(OpKind::Sync) - before, 1);
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_inside_a_batch_keeps_all_that_was_acknowledged() {
    for step in 0.. {
        let (mut host, set) = hard_disks(&["/a"]).await;
        let disk = host.disks["/a"].clone();
        disk.crash_at(disk.mutations() + step);
        let acknowledged = repair(&set).await;
        let has_completed = !disk.is_crashed();
        let set = host.start(&["/a"]).await;
        for number in acknowledged {
            assert!(set.have(id(number)).await.unwrap().is_some(), "{step}");
        }
        stored(&set, 2 * BATCH).await;
        assert_eq!(repair(&set).await.len() as u64, BATCH);
        assert_eq!(stored(&set, 2 * BATCH).await, BATCH);
        if has_completed {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn neighbours_are_read_at_once_and_only_intact_records_are_returned() {
    let (host, set) = hard_disks(&["/a"]).await;
    for number in numbers().chain([1]) {
        put(&set, number).await.unwrap();
    }
    let places = set.places_of(&[id(4), id(1), id(3)]).await.unwrap();
    assert_eq!(places[1..], [Some((0, None)), None]);
    let (pack, offset) = places[0].unwrap().1.unwrap();
    let disk = &host.disks["/a"];
    let path = store_of(&set, "/a").core.packs.path(pack);
    assert!(disk.flip_bit(&path, offset + 200, 0));
    let wanted = Vec::from_iter(numbers().rev().chain([1, 3]).map(id));
    let before = disk.count(OpKind::Read);
    let mut found = Vec::new();
    set.read_records(&wanted, &mut found).await.unwrap();
    assert_eq!(disk.count(OpKind::Read) - before, 1);
    let found: Vec<(FragmentId, _)> = found.into_iter().map(|it| (it.id, it.bytes)).collect();
    let intact = numbers().filter(|number| *number != 4);
    assert_eq!(
        found,
        Vec::from_iter(intact.map(|it| (id(it), content(it))))
    );
}

#[tokio::test(start_paused = true)]
async fn writes_in_flight_do_not_use_up_the_reserve() {
    let mut host = Host::new();
    // 5 MiB of it are reserved.
    host.disks["/a"].set_limit(Some(100 * MIB));
    let set = host.start(&["/a"]).await;
    let mut writers = Vec::new();
    for number in 0..8 {
        let begun = set.begin(id(number), 20 * MIB, Compression::Off).await;
        writers.extend(begun.ok());
        set.check().await;
    }
    assert_eq!(writers.len(), 4);
    writers.clear();
    set.check().await;
    assert!(set.begin(id(9), 20 * MIB, Compression::Off).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_client_does_not_wait_for_a_whole_repair_on_a_slow_disk() {
    const SYNC_TIME: Duration = Duration::from_secs(1);
    let mut host = Host::new();
    let set = &host.start(&["/a"]).await;
    put(set, 100).await.unwrap();
    host.disks["/a"].set_sync_latency(SYNC_TIME);
    let reservation = &set.reserve(MIB);
    // One record arrives during each commit.
    let writes = numbers().map(|number| async move {
        tokio::time::sleep(SYNC_TIME * number as u32 * 2 / 5).await;
        let bytes = content(number);
        let len = bytes.len() as u64;
        let opening = set.begin_repair(reservation, id(number), len, Compression::Off);
        let mut writer = opening.await.unwrap();
        writer.write(bytes).await.unwrap();
        writer.finish().await.unwrap();
    });
    let client = async {
        tokio::time::sleep(SYNC_TIME / 2).await;
        tokio::time::timeout(3 * SYNC_TIME, put(set, 102)).await
    };
    let (_, stored) = tokio::join!(join_all(writes), client);
    assert_eq!(stored, Ok(Ok(())));
}
