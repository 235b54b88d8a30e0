//! Tests of the moves that give an added disk its share.

use super::{Host, consolidate, content, count_on, put, put_all, store_of, stored};
use crate::chunks::disks::set::ChunkDisks;
use dfs_core::error::Result;
use dfs_core::limits::MIB;
use dfs_core::types::{ChunkHash, Compression, FragmentId};
use dfs_env::{ScanThrottle, sim};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const SYNC: Duration = Duration::from_millis(4);

fn id(number: u64) -> FragmentId {
    ChunkHash::of(&content(number)).into()
}

async fn rebalance(set: &ChunkDisks) -> Result<u64> {
    let throttle = ScanThrottle::new(sim::env(0).0.clock, || 100);
    set.rebalance(&throttle).await
}

/// Stores chunks on `/a`, and adds `/b`, which lookups ask first and whose syncs take time.
async fn with_added_disk(host: &mut Host, chunks: u64) -> Arc<ChunkDisks> {
    put_all(&*host.start(&["/a"]).await, chunks).await;
    let set = host.start(&["/b", "/a"]).await;
    host.disks["/b"].set_sync_latency(SYNC);
    assert_eq!(set.working()[0].1.totals().0, 0);
    set
}

async fn move_to_added(set: &ChunkDisks, number: u64) -> bool {
    let disks = set.working();
    set.move_fragment(id(number), &disks[1], &disks[0])
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn added_disks_get_their_shares_and_no_chunk_moves_twice() {
    let mut host = Host::new();
    put_all(&*host.start(&["/a"]).await, 300).await;
    host.power_off();
    let tenths = [("/a", 2), ("/b", 5), ("/c", 3)];
    for (dir, size) in tenths {
        host.disks[dir].set_limit(Some(size * 10 * MIB));
    }
    let set = host.start(&["/a", "/b", "/c"]).await;
    host.disks["/b"].set_sync_latency(SYNC);
    let incoming = || {
        set.reports()
            .iter()
            .map(|it| it.incoming_bytes)
            .sum::<u64>()
    };
    let (moved, reported) = tokio::join!(rebalance(&set), async {
        sleep(2 * SYNC).await;
        incoming()
    });
    assert_eq!(moved, Ok(300 - count_on(&set, "/a")));
    assert_eq!((reported, incoming()), (set.totals().1 / 2, 0));
    for (dir, size) in tenths {
        let share = set.totals().1 * size / 10;
        assert!(
            store_of(&set, dir).totals().1.abs_diff(share) <= share / 20,
            "{dir}"
        );
    }
    let set = host.start(&[]).await;
    assert_eq!(rebalance(&set).await, Ok(0));
    assert_eq!((stored(&set, 300).await, set.totals().0), (300, 300));
}

#[tokio::test(start_paused = true)]
async fn a_chunk_that_is_larger_than_a_share_stays() {
    let mut host = Host::new();
    let set = with_added_disk(&mut host, 1).await;
    let moved = tokio::time::timeout(100 * SYNC, rebalance(&set)).await;
    assert_eq!(moved, Ok(Ok(0)));
}

#[tokio::test(start_paused = true)]
async fn a_power_loss_at_any_point_leaves_one_copy_of_each_chunk() {
    for dir in ["/a", "/b"] {
        for point in 1.. {
            let mut host = Host::new();
            let set = with_added_disk(&mut host, 8).await;
            let disk = &host.disks[dir];
            disk.crash_at(disk.mutations() + point);
            let _ = rebalance(&set).await;
            let has_crashed = disk.is_crashed();
            let set = host.start(&[]).await;
            consolidate(&set).await.unwrap();
            rebalance(&set).await.unwrap();
            assert_eq!(
                (stored(&set, 8).await, set.totals().0),
                (8, 8),
                "{dir} {point}"
            );
            assert!(count_on(&set, "/b") > 0);
            if !has_crashed {
                assert!(point > 1);
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lookup_does_not_wait_for_a_disk_without_the_chunk() {
    let mut host = Host::new();
    let set = with_added_disk(&mut host, 2).await;
    let lookup = set.find(|store| async move {
        if store.totals().0 == 0 {
            std::future::pending::<()>().await;
        }
        store.have(id(1)).await
    });
    let found = tokio::time::timeout(100 * SYNC, lookup).await;
    assert_eq!(found, Ok(Ok(Some(content(1).len() as u64))));
}

/// Invariant 4.
#[tokio::test(start_paused = true)]
async fn a_slow_lookup_and_an_open_reader_survive_a_move() {
    let mut host = Host::new();
    let set = with_added_disk(&mut host, 2).await;
    let mut reader = set.open_read(id(1)).await.unwrap();
    let lookup = set.find(|store| async move {
        // The added disk is asked before the move, and the other one long after it.
        if store.totals().0 > 0 {
            sleep(100 * SYNC).await;
        }
        store.have(id(1)).await
    });
    let (found, has_moved) = tokio::join!(lookup, move_to_added(&set, 1));
    assert!(has_moved && found.unwrap().is_some());
    assert_eq!(reader.next(usize::MAX).await, Ok(Some(content(1))));
}

/// Invariant 5.
#[tokio::test(start_paused = true)]
async fn a_move_does_not_bring_a_removed_chunk_back() {
    let mut host = Host::new();
    let set = with_added_disk(&mut host, 2).await;
    for number in 0..2 {
        tokio::join!(move_to_added(&set, number), async {
            sleep(SYNC / 2).await;
            set.remove(id(number)).await.unwrap();
        });
    }
    assert_eq!(set.totals(), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_move_yields_to_a_write_and_keeps_the_compression() {
    let mut host = Host::new();
    let set = with_added_disk(&mut host, 2).await;
    for number in 0..2 {
        let len = content(number).len() as u64;
        let mut writer = set.begin(id(number), len, Compression::Zstd).await.unwrap();
        assert!(!move_to_added(&set, number).await);
        writer.write(content(number)).await.unwrap();
        writer.finish().await.unwrap();
        let before = set.totals();
        let (has_moved, written) = tokio::join!(move_to_added(&set, number), async {
            sleep(SYNC / 2).await;
            put(&set, number).await
        });
        assert_eq!((has_moved, written, set.totals()), (true, Ok(()), before));
        assert_eq!(
            set.compression(id(number)).await,
            Ok(Some(Compression::Zstd))
        );
    }
    assert_eq!((stored(&set, 2).await, count_on(&set, "/b")), (2, 2));
}
