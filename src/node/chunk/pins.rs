//! Tracks which chunks are in use on this node and when they last arrived. Chunk writes and
//! confirmations take pins; GC takes delete locks, and its module explains why that is safe.
//!
//! A **pin** prevents a chunk's deletion, and releasing it counts as an arrival. A **delete lock**
//! is the right to delete a chunk; new pins of that chunk wait until it is released. The two are
//! mutually exclusive. Both apply to one fragment, and not to others with the same hash.
//!
//! Arrivals are recorded per hash bucket, not per chunk, so memory is bounded however many chunks
//! arrive. A collision only delays a deletion. There are two tables, and a chunk is old if either
//! says so:
//! - **Buckets** (at most 17 MiB) store the time of their last arrival. They serve grace periods of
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
use dfs_core::types::FragmentId;
use dfs_env::Clock;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Lock stripes. Each has its own buckets.
const STRIPES: usize = 1_024;
/// Buckets per stripe.
const BUCKETS: usize = 4_096;
/// This many buckets are allocated together, when the first chunk of one arrives.
const PAGE_BUCKETS: usize = 64;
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
    /// Tick of the last arrival in each bucket, by page. An absent page has had none.
    arrivals: Vec<Option<Box<[u32; PAGE_BUCKETS]>>>,
    days: DailyArrivals,
    pinned: HashMap<FragmentId, u32>,
    locked: HashSet<FragmentId>,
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
    fragment: FragmentId,
}

/// The exclusive right to delete a chunk.
pub struct DeleteLock {
    pins: Arc<Pins>,
    fragment: FragmentId,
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

    fn stripe_and_bucket(fragment: &FragmentId) -> (usize, usize) {
        let [a, b, c, d, ..] = arrival_key(fragment);
        let number = |high: u8, low: u8| usize::from(u16::from_be_bytes([high, low]));
        (number(a, b) % STRIPES, number(c, d) % BUCKETS)
    }

    fn stripe(&self, fragment: &FragmentId) -> &Stripe {
        &self.stripes[Self::stripe_and_bucket(fragment).0]
    }

    /// Returns the first tick that starts after `time`. Ticks run out after 13 years of uptime;
    /// from then on no chunk counts as old.
    fn tick(&self, time: Duration) -> u32 {
        let millis = time.saturating_sub(self.start).as_millis();
        u32::try_from(millis / TICK_MS + 1).unwrap_or(u32::MAX)
    }

    /// Pins a chunk. Waits while it is being deleted.
    pub async fn pin(self: &Arc<Self>, fragment: FragmentId) -> ChunkPin {
        let stripe = self.stripe(&fragment);
        loop {
            // Register before checking, so that a lock released after the check still wakes this
            // task.
            let unlocked = stripe.unlocked.notified();
            {
                let mut state = stripe.state.lock();
                if !state.locked.contains(&fragment) {
                    *state.pinned.entry(fragment).or_default() += 1;
                    let pins = self.clone();
                    return ChunkPin { pins, fragment };
                }
            }
            unlocked.await;
        }
    }

    /// Returns whether a write or a confirmation of a fragment is in progress.
    pub fn is_pinned(&self, fragment: &FragmentId) -> bool {
        let state = self.stripe(fragment).state.lock();
        state.pinned.contains_key(fragment)
    }

    /// Returns whether invariant 2 currently allows a delete lock.
    pub fn is_old(&self, fragment: &FragmentId, as_of: Duration, grace: Duration) -> bool {
        let state = self.stripe(fragment).state.lock();
        self.is_deletable(&state, fragment, as_of, grace)
    }

    /// Locks a chunk for deletion if it neither arrived nor was pinned within `grace` before
    /// `as_of`. Returns `None` if the chunk must be kept.
    pub fn try_lock_for_delete(
        self: &Arc<Self>,
        fragment: FragmentId,
        as_of: Duration,
        grace: Duration,
    ) -> Option<DeleteLock> {
        let mut state = self.stripe(&fragment).state.lock();
        let free =
            self.is_deletable(&state, &fragment, as_of, grace) && state.locked.insert(fragment);
        free.then(|| DeleteLock {
            pins: self.clone(),
            fragment,
        })
    }

    fn is_deletable(
        &self,
        state: &State,
        fragment: &FragmentId,
        as_of: Duration,
        grace: Duration,
    ) -> bool {
        let Some(before) = as_of.checked_sub(grace) else {
            return false;
        };
        if before < self.start || state.pinned.contains_key(fragment) {
            return false;
        }
        let Ok(before) = u32::try_from((before - self.start).as_millis() / TICK_MS) else {
            return false;
        };
        let (_, bucket) = Self::stripe_and_bucket(fragment);
        let page = state.arrivals.get(bucket / PAGE_BUCKETS);
        let last = (page.and_then(Option::as_ref)).map_or(0, |page| page[bucket % PAGE_BUCKETS]);
        (last <= before && last != u32::MAX) || !state.days.may_have_arrived_since(fragment, before)
    }
}

/// Returns the bytes that choose a fragment's entries in the arrival tables. They differ between
/// the fragments of one hash, so that one that is in use does not keep the others for ever.
fn arrival_key(fragment: &FragmentId) -> [u8; 32] {
    let mut key = fragment.chunk.hash.0;
    let redundancy = fragment.chunk.redundancy;
    // Bytes 0 and 1 choose the stripe, 2 and 3 the bucket, and 4 to 6 the daily position.
    key[1] ^= (redundancy.data << 4) | redundancy.parity;
    key[3] ^= fragment.index;
    key[6] ^= fragment.index;
    key
}

impl DailyArrivals {
    /// Uses other hash bytes than the buckets do, so that chunks rarely collide in both tables.
    fn position(fragment: &FragmentId) -> (usize, u16) {
        let [_, _, _, _, list, high, low, ..] = arrival_key(fragment);
        (
            usize::from(list) % SETS_PER_DAY,
            u16::from_be_bytes([high, low]),
        )
    }

    /// Records an arrival at this tick. If a later day has already started, the arrival counts for
    /// that day.
    fn record(&mut self, fragment: &FragmentId, tick: u32) {
        let day = tick / DAY_TICKS;
        if day > self.last {
            let ended = std::mem::take(&mut self.sets[0]);
            self.sets[1] = match day - self.last {
                1 => ended,
                _ => Default::default(),
            };
            self.last = day;
        }
        let (list, position) = Self::position(fragment);
        self.sets[0][list].insert(position);
    }

    /// Returns false only if the chunk has not arrived at or after this tick.
    fn may_have_arrived_since(&self, fragment: &FragmentId, tick: u32) -> bool {
        let (list, position) = Self::position(fragment);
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
        let (_, bucket) = Pins::stripe_and_bucket(&self.fragment);
        let mut state = self.pins.stripe(&self.fragment).state.lock();
        assert!(
            !state.locked.contains(&self.fragment),
            "invariant 1: a pinned chunk is locked for deletion"
        );
        state.arrivals.resize(BUCKETS / PAGE_BUCKETS, None);
        let page = &mut state.arrivals[bucket / PAGE_BUCKETS];
        let page = page.get_or_insert_with(|| Box::new([0; PAGE_BUCKETS]));
        let last = &mut page[bucket % PAGE_BUCKETS];
        *last = (*last).max(now);
        state.days.record(&self.fragment, now);
        match state.pinned.get_mut(&self.fragment) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                state.pinned.remove(&self.fragment);
            }
        }
    }
}

impl Drop for DeleteLock {
    fn drop(&mut self) {
        let stripe = self.pins.stripe(&self.fragment);
        let mut state = stripe.state.lock();
        assert!(
            !state.pinned.contains_key(&self.fragment),
            "invariant 1: a pinned chunk is locked for deletion"
        );
        state.locked.remove(&self.fragment);
        drop(state);
        stripe.unlocked.notify_waiters();
    }
}

#[cfg(test)]
mod tests;
