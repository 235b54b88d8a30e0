//! Tests of pins, delete locks and the arrival tables.

use super::*;
use dfs_core::types::{ChunkHash, ChunkId, Redundancy};
use dfs_env::sim::SimClock;
use std::collections::BTreeSet;

const FRAGMENT: FragmentId = FragmentId {
    chunk: ChunkId {
        hash: ChunkHash([7; 32]),
        redundancy: Redundancy::DEFAULT,
    },
    index: 0,
};
const GRACE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(24 * 3_600);

fn table() -> (Arc<Pins>, Arc<SimClock>) {
    let clock = Arc::new(SimClock::manual());
    clock.advance(Duration::from_secs(5));
    (Pins::new(clock.clone()), clock)
}

#[tokio::test]
async fn process_start_counts_as_an_arrival_of_every_chunk() {
    let (pins, clock) = table();
    clock.advance(GRACE - Duration::from_millis(1));
    assert!(
        pins.try_lock_for_delete(FRAGMENT, clock.now(), GRACE)
            .is_none()
    );
    clock.advance(Duration::from_millis(1));
    assert!(
        pins.try_lock_for_delete(FRAGMENT, clock.now(), GRACE)
            .is_some()
    );
}

#[tokio::test]
async fn a_pinned_chunk_is_kept_and_its_grace_starts_at_release() {
    let (pins, clock) = table();
    let one = pins.pin(FRAGMENT).await;
    let two = pins.pin(FRAGMENT).await;
    clock.advance(10 * GRACE);
    drop(one);
    assert!(
        pins.try_lock_for_delete(FRAGMENT, clock.now(), Duration::ZERO)
            .is_none()
    );
    drop(two);
    let ended = clock.now();
    clock.advance(2 * GRACE);
    // A reference check from before the release proves nothing about later use.
    assert!(pins.try_lock_for_delete(FRAGMENT, ended, GRACE).is_none());
    assert!(
        pins.try_lock_for_delete(FRAGMENT, ended + GRACE / 2, GRACE)
            .is_none()
    );
    assert!(pins.is_old(&FRAGMENT, clock.now(), GRACE));
    assert!(
        pins.try_lock_for_delete(FRAGMENT, clock.now(), GRACE)
            .is_some()
    );
}

#[tokio::test]
async fn a_pin_keeps_no_other_fragment_of_its_hash() {
    let (pins, clock) = table();
    let coded = ChunkId {
        redundancy: Redundancy { data: 2, parity: 1 },
        ..FRAGMENT.chunk
    };
    clock.advance(2 * GRACE);
    drop(pins.pin(coded.fragment(0)).await);
    let fragments = [coded.fragment(0), coded.fragment(1), FRAGMENT];
    let old = fragments.map(|fragment| pins.is_old(&fragment, clock.now(), GRACE));
    assert_eq!(old, [false, true, true]);
}

/// Two clock readings may be equal.
#[tokio::test]
async fn a_pin_released_at_the_check_time_counts_as_later() {
    let (pins, clock) = table();
    let as_of = clock.now();
    drop(pins.pin(FRAGMENT).await);
    assert!(
        pins.try_lock_for_delete(FRAGMENT, as_of, Duration::ZERO)
            .is_none()
    );
    clock.advance(Duration::from_millis(100));
    assert!(
        pins.try_lock_for_delete(FRAGMENT, as_of, Duration::ZERO)
            .is_none()
    );
    assert!(
        pins.try_lock_for_delete(FRAGMENT, clock.now(), Duration::ZERO)
            .is_some()
    );
}

#[tokio::test]
async fn a_delete_lock_is_exclusive_and_blocks_pins() {
    let (pins, clock) = table();
    clock.advance(GRACE);
    let lock = pins
        .try_lock_for_delete(FRAGMENT, clock.now(), GRACE)
        .unwrap();
    assert!(
        pins.try_lock_for_delete(FRAGMENT, clock.now(), GRACE)
            .is_none()
    );
    let mut pinning = Box::pin(pins.pin(FRAGMENT));
    assert!(futures::poll!(&mut pinning).is_pending());
    drop(lock);
    let pin = pinning.await;
    assert!(
        pins.try_lock_for_delete(FRAGMENT, clock.now(), GRACE)
            .is_none()
    );
    drop(pin);
}
/// Returns chunks that share a bucket but have different positions in the daily sets.
fn in_same_bucket(number: u8) -> FragmentId {
    let mut fragment = FRAGMENT;
    fragment.chunk.hash.0[4..].fill(number);
    fragment
}

#[tokio::test]
async fn an_unused_chunk_becomes_old_even_in_a_busy_bucket() {
    let (pins, clock) = table();
    drop(pins.pin(in_same_bucket(1)).await);
    let mut old_after = None;
    for hours in 1..=72 {
        clock.advance(HOUR);
        drop(pins.pin(in_same_bucket(2)).await);
        let now = clock.now();
        assert!(!pins.is_old(&in_same_bucket(2), now, DAY));
        if old_after.is_none() && pins.is_old(&in_same_bucket(1), now, DAY) {
            old_after = Some(hours);
        }
    }
    assert_eq!(old_after, Some(48));
    assert!(
        pins.try_lock_for_delete(in_same_bucket(1), clock.now(), DAY)
            .is_some()
    );
}

/// Simulates years of arrivals of a few chunks, in steps of minutes or days.
#[tokio::test]
async fn a_chunk_is_never_old_within_the_grace_and_always_a_day_after() {
    let (pins, clock) = table();
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut random = |below: u64| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 20) % below
    };
    let mut last = [pins.start(); 8];
    let mut young = 0;
    let mut old = 0;
    for _ in 0..20_000 {
        let most = [10, 10, 100, 2_000][random(4) as usize];
        clock.advance(GRACE * random(most) as u32);
        let chunk = random(8) as usize;
        let now = clock.now();
        let fragment = in_same_bucket(chunk as u8);
        if random(2) == 0 {
            drop(pins.pin(fragment).await);
            last[chunk] = now;
        }
        let grace = GRACE * random(24 * 60 + 1) as u32;
        // A GC cycle checks some time after it has started.
        let as_of = now.saturating_sub(GRACE * random(200) as u32);
        if last[chunk] + grace > as_of {
            assert!(
                !pins.is_old(&fragment, as_of, grace),
                "{now:?} {as_of:?} {grace:?}"
            );
            young += 1;
        }
        if last[chunk] + grace + DAY + GRACE <= now {
            assert!(pins.is_old(&fragment, now, grace), "{now:?} {grace:?}");
            old += 1;
        }
    }
    assert!(young > 1_000 && old > 1_000, "{young} young, {old} old");
}

#[test]
fn a_position_set_is_exact_both_sparse_and_dense() {
    let mut positions = PositionSet::default();
    let mut put = BTreeSet::new();
    for number in 0..10_000_u32 {
        // Distinct positions in no particular order.
        let position = (number * 40_503) as u16;
        for _ in 0..2 {
            positions.insert(position);
            put.insert(position);
        }
        if [1, 4_095, 4_096, 4_097, 10_000].contains(&put.len()) {
            let differs = |position: &u16| positions.contains(*position) != put.contains(position);
            assert_eq!((0..=u16::MAX).find(differs), None, "of {}", put.len());
        }
    }
    assert_eq!(put.len(), 10_000);
}
