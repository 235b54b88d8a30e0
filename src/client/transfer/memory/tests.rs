//! Tests of the limits, the fairness and the buffer reuse of the memory pool.

use crate::transfer::memory::pool::MemoryPool;
use crate::transfer::memory::share::MemoryShare;
use dfs_core::limits::MIB;
use futures::FutureExt;

#[test]
fn a_share_never_grants_more_than_its_limit() {
    let share = MemoryShare::new(10);
    let first = share.try_acquire(6).unwrap();
    let mut second = share.acquire(5).boxed();
    assert!((&mut second).now_or_never().is_none());
    assert_eq!((share.stats().used_bytes, share.stats().waiting), (6, 1));
    assert!(share.try_acquire(1).is_none(), "no request overtakes");
    drop(first);
    assert!(second.now_or_never().is_some());
    assert_eq!((share.stats().used_bytes, share.stats().waiting), (0, 0));
}

#[test]
fn a_request_above_the_limit_is_admitted_alone() {
    let share = MemoryShare::new(10);
    let _all = share.acquire(100).now_or_never().unwrap();
    assert!(share.acquire(1).now_or_never().is_none());
    assert_eq!(share.stats().waiting, 0, "the request was cancelled");
}

#[test]
fn chunks_shrink_with_the_number_of_uploads() {
    let share = MemoryShare::new(64 * MIB);
    for (uploads, mib) in [(1, 16), (4, 16), (5, 8), (64, 1), (1_000, 1)] {
        let members = Vec::from_iter((0..uploads).map(|_| share.join()));
        assert_eq!(members[0].chunk_bytes(16 * MIB), mib * MIB, "{uploads}");
        assert_eq!(members[0].chunk_bytes(4_096), 4_096);
        assert!(share.join().at_least(7 * MIB).chunk_bytes(16 * MIB) >= 8 * MIB);
    }
}

#[test]
fn a_rate_limited_key_leaves_the_share_to_others() {
    let pool = MemoryPool::new(16 * MIB, 16 * MIB);
    let limited = pool.for_rate(4 * MIB).upload;
    let bytes = limited.join().chunk_bytes(16 * MIB);
    let held = Vec::from_iter(std::iter::from_fn(|| limited.try_acquire(bytes)));
    assert_eq!((bytes, held.len()), (2 * MIB, 2));
    let mut waiting = limited.acquire(bytes).boxed();
    assert!((&mut waiting).now_or_never().is_none());
    assert!(pool.for_rate(0).upload.try_acquire(12 * MIB).is_some());
    assert!(pool.upload.try_acquire(13 * MIB).is_none());
}

#[test]
fn idle_buffers_stay_within_the_limit_and_go_with_the_last_upload() {
    let share = MemoryShare::new(4 * MIB);
    let member = share.join();
    for bytes in [MIB, 4 * MIB, 2 * MIB - 1, MIB] {
        let mut held = Vec::new();
        while let Some(permit) = share.try_acquire(bytes) {
            held.push((permit, share.buffer(bytes as usize)));
        }
        assert_eq!(share.idle_bytes(), 0);
        drop(held);
        assert_eq!(share.idle_bytes(), 4 * MIB);
    }
    drop(member);
    assert_eq!(share.idle_bytes(), 0);
}

#[test]
fn a_buffer_is_reused_only_after_its_last_reference_is_dropped() {
    let share = MemoryShare::new(4 * MIB);
    let _member = share.join();
    let first = share.buffer_to_overwrite(MIB as usize).freeze();
    let slice = first.slice(..5);
    drop(first);
    assert_eq!(share.idle_bytes(), 0);
    drop(slice);
    assert_eq!(share.idle_bytes(), MIB);
    let shorter = share.buffer_to_overwrite(900_000);
    assert_eq!((shorter.bytes.len(), share.idle_bytes()), (900_000, 0));
    drop(shorter);
    assert!(share.buffer(MIB as usize).bytes.is_empty());
}
