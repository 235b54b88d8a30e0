//! Tracks which chunks are in use on this node and when they last arrived. Chunk writes and
//! confirmations take pins; GC takes delete locks, and its module explains why that is safe.
//!
//! A **pin** prevents a chunk's deletion, and releasing it counts as an arrival. A **delete lock**
//! is the right to delete a chunk; new pins of that chunk wait until it is released. The two are
//! mutually exclusive.
//!
//! Arrivals are recorded per hash bucket, not per chunk, so memory is bounded however many chunks
//! arrive. A collision only delays a deletion. There are two tables, and a chunk is old if either
//! says so:
//! - **Buckets** (16 MiB) store the time of their last arrival. They serve grace periods of
//!   minutes; at 250 arrivals per second hardly any bucket stays untouched for a day.
//! - **Daily sets** (at most 64 MiB; two bytes per arrival while sparse) record for each of 2^28
//!   positions whether a chunk arrived on the latest day and on the day before. An unused chunk
//!   becomes old after one or two days; at 250 arrivals per second an eighth of them wait another
//!   day. Days are counted from process start.
//!
//! 1. No chunk is pinned and locked for deletion at the same time.
//! 2. A delete lock as of `T` with grace period `G` is granted only if no pin of the chunk was
//!    released at or after `T - G`, and `T - G` is not before process start.

use dfs_core::limits::GRACE_MS_DEFAULT;
use dfs_core::types::ChunkHash;
use dfs_env::Clock;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Lock stripes. Each has its own buckets, allocated when its first chunk arrives.
const STRIPES: usize = 1_024;
/// Buckets per stripe.
const BUCKETS: usize = 4_096;
/// Resolution of arrival times. They are rounded up, never down.
const TICK_MS: u128 = 100;
/// Ticks per day. A day equals the longest GC grace period, so that two days always cover it.
const DAY_TICKS: u32 = (GRACE_MS_DEFAULT / TICK_MS as u64) as u32;
/// Sets per stripe and day. Each covers 2^16 positions.
const SETS_PER_DAY: usize = 4;
/// Size at which a sorted list of positions takes as much memory as a bitmap.
const SPARSE_LEN_MAX: usize = 1 << 12;

/// The pin table; see the module docs.
pub struct Pins {
    clock: Arc<dyn Clock>,
    /// Process start, which counts as an arrival of every chunk.
    start: Duration,
    stripes: Vec<Stripe>,
}

#[derive(Default)]
struct Stripe {
    state: Mutex<State>,
    /// Notified when a delete lock is released.
    unlocked: Notify,
}

#[derive(Default)]
struct State {
    /// Tick of the last arrival in each bucket; empty before the first arrival.
    arrivals: Vec<u32>,
    days: DailyArrivals,
    pinned: HashMap<ChunkHash, u32>,
    locked: HashSet<ChunkHash>,
}

/// Arrivals on the latest day that had any, and on the day before it.
#[derive(Default)]
struct DailyArrivals {
    /// Number of the latest day, counted from process start.
    last: u32,
    /// The sets for that day and for the day before.
    sets: [[PositionSet; SETS_PER_DAY]; 2],
}

/// A set of up to 2^16 positions: a sorted list while it has fewer than [`SPARSE_LEN_MAX`]
/// elements, then a bitmap of that many words.
#[derive(Default)]
struct PositionSet(Vec<u16>);

/// Keeps a chunk from being deleted. Dropping it counts as an arrival.
pub struct ChunkPin {
    pins: Arc<Pins>,
    hash: ChunkHash,
}

/// The exclusive right to delete a chunk.
pub struct DeleteLock {
    pins: Arc<Pins>,
    hash: ChunkHash,
}

impl Pins {
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Pins> {
        let start = clock.now();
        let stripes = (0..STRIPES).map(|_| Stripe::default()).collect();
        Arc::new(Pins {
            clock,
            start,
            stripes,
        })
    }

    /// Returns the monotonic time of process start.
    pub fn start(&self) -> Duration {
        self.start
    }

    fn stripe_and_bucket(hash: &ChunkHash) -> (usize, usize) {
        let [a, b, c, d, ..] = hash.0;
        let number = |high: u8, low: u8| usize::from(u16::from_be_bytes([high, low]));
        (number(a, b) % STRIPES, number(c, d) % BUCKETS)
    }

    fn stripe(&self, hash: &ChunkHash) -> &Stripe {
        &self.stripes[Self::stripe_and_bucket(hash).0]
    }

    /// Returns the first tick that starts after `time`. Ticks run out after 13 years of uptime;
    /// from then on no chunk counts as old.
    fn tick(&self, time: Duration) -> u32 {
        let millis = time.saturating_sub(self.start).as_millis();
        u32::try_from(millis / TICK_MS + 1).unwrap_or(u32::MAX)
    }

    /// Pins a chunk. Waits while it is being deleted.
    pub async fn pin(self: &Arc<Self>, hash: ChunkHash) -> ChunkPin {
        let stripe = self.stripe(&hash);
        loop {
            // Register before checking, so that a lock released after the check still wakes this
            // task.
            let unlocked = stripe.unlocked.notified();
            {
                let mut state = stripe.state.lock();
                if !state.locked.contains(&hash) {
                    *state.pinned.entry(hash).or_default() += 1;
                    let pins = self.clone();
                    return ChunkPin { pins, hash };
                }
            }
            unlocked.await;
        }
    }

    /// Returns whether invariant 2 currently allows a delete lock.
    pub fn is_old(&self, hash: &ChunkHash, as_of: Duration, grace: Duration) -> bool {
        let state = self.stripe(hash).state.lock();
        self.is_deletable(&state, hash, as_of, grace)
    }

    /// Locks a chunk for deletion if it neither arrived nor was pinned within `grace` before
    /// `as_of`. Returns `None` if the chunk must be kept.
    pub fn try_lock_for_delete(
        self: &Arc<Self>,
        hash: ChunkHash,
        as_of: Duration,
        grace: Duration,
    ) -> Option<DeleteLock> {
        let mut state = self.stripe(&hash).state.lock();
        let free = self.is_deletable(&state, &hash, as_of, grace) && state.locked.insert(hash);
        free.then(|| DeleteLock {
            pins: self.clone(),
            hash,
        })
    }

    fn is_deletable(
        &self,
        state: &State,
        hash: &ChunkHash,
        as_of: Duration,
        grace: Duration,
    ) -> bool {
        let Some(before) = as_of.checked_sub(grace) else {
            return false;
        };
        if before < self.start || state.pinned.contains_key(hash) {
            return false;
        }
        let Ok(before) = u32::try_from((before - self.start).as_millis() / TICK_MS) else {
            return false;
        };
        let last = state.arrivals.get(Self::stripe_and_bucket(hash).1).copied();
        let last = last.unwrap_or(0);
        (last <= before && last != u32::MAX) || !state.days.may_have_arrived_since(hash, before)
    }
}

impl DailyArrivals {
    /// Uses other hash bytes than the buckets do, so that chunks rarely collide in both tables.
    fn position(hash: &ChunkHash) -> (usize, u16) {
        let [_, _, _, _, list, high, low, ..] = hash.0;
        (
            usize::from(list) % SETS_PER_DAY,
            u16::from_be_bytes([high, low]),
        )
    }

    /// Records an arrival at this tick. If a later day has already started, the arrival counts for
    /// that day.
    fn record(&mut self, hash: &ChunkHash, tick: u32) {
        let day = tick / DAY_TICKS;
        if day > self.last {
            let ended = std::mem::take(&mut self.sets[0]);
            self.sets[1] = match day - self.last {
                1 => ended,
                _ => Default::default(),
            };
            self.last = day;
        }
        let (list, position) = Self::position(hash);
        self.sets[0][list].insert(position);
    }

    /// Returns false only if the chunk has not arrived at or after this tick.
    fn may_have_arrived_since(&self, hash: &ChunkHash, tick: u32) -> bool {
        let (list, position) = Self::position(hash);
        let arrived = |day: usize| self.sets[day][list].contains(position);
        match self.last.checked_sub(tick / DAY_TICKS) {
            None => false,
            Some(0) => arrived(0),
            Some(1) => arrived(0) || arrived(1),
            // That day is no longer recorded.
            Some(_) => true,
        }
    }
}

impl PositionSet {
    fn bit(position: u16) -> (usize, u16) {
        (usize::from(position / 16), 1 << (position % 16))
    }

    fn insert(&mut self, position: u16) {
        if self.0.len() == SPARSE_LEN_MAX {
            let (word, bit) = Self::bit(position);
            self.0[word] |= bit;
        } else if let Err(at) = self.0.binary_search(&position) {
            self.0.insert(at, position);
            if self.0.len() == SPARSE_LEN_MAX {
                let listed = std::mem::replace(&mut self.0, vec![0; SPARSE_LEN_MAX]);
                listed
                    .into_iter()
                    .for_each(|position| self.insert(position));
            }
        }
    }

    fn contains(&self, position: u16) -> bool {
        if self.0.len() < SPARSE_LEN_MAX {
            return self.0.binary_search(&position).is_ok();
        }
        let (word, bit) = Self::bit(position);
        self.0[word] & bit != 0
    }
}

impl Drop for ChunkPin {
    fn drop(&mut self) {
        let now = self.pins.tick(self.pins.clock.now());
        let (_, bucket) = Pins::stripe_and_bucket(&self.hash);
        let mut state = self.pins.stripe(&self.hash).state.lock();
        assert!(
            !state.locked.contains(&self.hash),
            "invariant 1: a pinned chunk is locked for deletion"
        );
        if state.arrivals.is_empty() {
            state.arrivals = vec![0; BUCKETS];
        }
        let last = &mut state.arrivals[bucket];
        *last = (*last).max(now);
        state.days.record(&self.hash, now);
        match state.pinned.get_mut(&self.hash) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                state.pinned.remove(&self.hash);
            }
        }
    }
}

impl Drop for DeleteLock {
    fn drop(&mut self) {
        let stripe = self.pins.stripe(&self.hash);
        let mut state = stripe.state.lock();
        assert!(
            !state.pinned.contains_key(&self.hash),
            "invariant 1: a pinned chunk is locked for deletion"
        );
        state.locked.remove(&self.hash);
        drop(state);
        stripe.unlocked.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_env::sim::SimClock;
    use std::collections::BTreeSet;

    const HASH: ChunkHash = ChunkHash([7; 32]);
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
        assert!(pins.try_lock_for_delete(HASH, clock.now(), GRACE).is_none());
        clock.advance(Duration::from_millis(1));
        assert!(pins.try_lock_for_delete(HASH, clock.now(), GRACE).is_some());
    }

    #[tokio::test]
    async fn a_pinned_chunk_is_kept_and_its_grace_starts_at_release() {
        let (pins, clock) = table();
        let one = pins.pin(HASH).await;
        let two = pins.pin(HASH).await;
        clock.advance(10 * GRACE);
        drop(one);
        assert!(
            pins.try_lock_for_delete(HASH, clock.now(), Duration::ZERO)
                .is_none()
        );
        drop(two);
        let ended = clock.now();
        clock.advance(2 * GRACE);
        // A reference check from before the release proves nothing about later use.
        assert!(pins.try_lock_for_delete(HASH, ended, GRACE).is_none());
        assert!(
            pins.try_lock_for_delete(HASH, ended + GRACE / 2, GRACE)
                .is_none()
        );
        assert!(pins.is_old(&HASH, clock.now(), GRACE));
        assert!(pins.try_lock_for_delete(HASH, clock.now(), GRACE).is_some());
    }

    /// Two clock readings may be equal.
    #[tokio::test]
    async fn a_pin_released_at_the_check_time_counts_as_later() {
        let (pins, clock) = table();
        let as_of = clock.now();
        drop(pins.pin(HASH).await);
        assert!(
            pins.try_lock_for_delete(HASH, as_of, Duration::ZERO)
                .is_none()
        );
        clock.advance(Duration::from_millis(100));
        assert!(
            pins.try_lock_for_delete(HASH, as_of, Duration::ZERO)
                .is_none()
        );
        assert!(
            pins.try_lock_for_delete(HASH, clock.now(), Duration::ZERO)
                .is_some()
        );
    }

    #[tokio::test]
    async fn a_delete_lock_is_exclusive_and_blocks_pins() {
        let (pins, clock) = table();
        clock.advance(GRACE);
        let lock = pins.try_lock_for_delete(HASH, clock.now(), GRACE).unwrap();
        assert!(pins.try_lock_for_delete(HASH, clock.now(), GRACE).is_none());
        let mut pinning = Box::pin(pins.pin(HASH));
        assert!(futures::poll!(&mut pinning).is_pending());
        drop(lock);
        let pin = pinning.await;
        assert!(pins.try_lock_for_delete(HASH, clock.now(), GRACE).is_none());
        drop(pin);
    }
    /// Returns chunks that share a bucket but have different positions in the daily sets.
    fn same_bucket_hash(number: u8) -> ChunkHash {
        let mut hash = HASH;
        hash.0[4..].fill(number);
        hash
    }

    #[tokio::test]
    async fn an_unused_chunk_becomes_old_even_in_a_busy_bucket() {
        let (pins, clock) = table();
        drop(pins.pin(same_bucket_hash(1)).await);
        let mut old_after = None;
        for hours in 1..=72 {
            clock.advance(HOUR);
            drop(pins.pin(same_bucket_hash(2)).await);
            let now = clock.now();
            assert!(!pins.is_old(&same_bucket_hash(2), now, DAY));
            if old_after.is_none() && pins.is_old(&same_bucket_hash(1), now, DAY) {
                old_after = Some(hours);
            }
        }
        assert_eq!(old_after, Some(48));
        assert!(
            pins.try_lock_for_delete(same_bucket_hash(1), clock.now(), DAY)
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
            let hash = same_bucket_hash(chunk as u8);
            if random(2) == 0 {
                drop(pins.pin(hash).await);
                last[chunk] = now;
            }
            let grace = GRACE * random(24 * 60 + 1) as u32;
            // A GC cycle checks some time after it has started.
            let as_of = now.saturating_sub(GRACE * random(200) as u32);
            if last[chunk] + grace > as_of {
                assert!(
                    !pins.is_old(&hash, as_of, grace),
                    "{now:?} {as_of:?} {grace:?}"
                );
                young += 1;
            }
            if last[chunk] + grace + DAY + GRACE <= now {
                assert!(pins.is_old(&hash, now, grace), "{now:?} {grace:?}");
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
                let differs =
                    |position: &u16| positions.contains(*position) != put.contains(position);
                assert_eq!((0..=u16::MAX).find(differs), None, "of {}", put.len());
            }
        }
        assert_eq!(put.len(), 10_000);
    }
}
