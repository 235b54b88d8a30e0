//! Pure: decides how much of its log a leader may purge. Called by `RaftGroup::compact`.
//!
//! Flushed entries may still be needed by a lagging follower, or by one that is receiving a
//! snapshot and will continue from there. Without them the follower would need another snapshot,
//! and under steady writes yet another. They are therefore retained within limits. A follower
//! beyond a limit is ignored and gets a snapshot. A large snapshot takes longer, so the limits for
//! its receiver grow with its size.

use dfs_core::limits::GIB;
use std::collections::BTreeMap;
use std::time::Duration;

/// Entries retained for lagging followers. Each takes about 40 bytes of the log's memory.
pub(crate) const CATCH_UP_ENTRIES: u64 = 1_000_000;
/// Bytes of entries retained for lagging followers: 16 log segments.
pub(crate) const CATCH_UP_BYTES: u64 = GIB;
/// Entries retained for the receiver of a snapshot of any size: about 400 MB of memory.
const SNAPSHOT_CATCH_UP_ENTRIES_MAX: u64 = 10 * CATCH_UP_ENTRIES;
/// A lagging follower that makes no progress for this long is ignored, because it is down rather
/// than slow.
pub(crate) const CATCH_UP_TIME: Duration = Duration::from_secs(600);

/// A member other than the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Follower {
    pub(crate) replica: u64,
    /// The follower's match index; `None` if it has not responded since the election.
    pub(crate) matched: Option<u64>,
    /// The index covered by the snapshot that the follower has received or is receiving.
    pub(crate) snapshot_index: Option<u64>,
    /// Size of that snapshot, or `u64::MAX` if not known yet. Set until the follower has caught up.
    pub(crate) snapshot_bytes: u64,
    /// The snapshot is in flight. The transport ensures that it either progresses or fails.
    pub(crate) receiving: bool,
}

impl Follower {
    /// Returns the maximum bytes and entries to retain for this follower.
    fn bounds(&self) -> (u64, u64) {
        let bytes = self.snapshot_bytes.max(CATCH_UP_BYTES);
        let entries = (bytes / CATCH_UP_BYTES).saturating_mul(CATCH_UP_ENTRIES);
        (bytes, entries.min(SNAPSHOT_CATCH_UP_ENTRIES_MAX))
    }
}

/// The indexes that describe the leader's log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogIndexes {
    /// Last purged index.
    pub(crate) purged: u64,
    /// Last flushed index. Entries up to it may be purged.
    pub(crate) flushed: u64,
    pub(crate) last: u64,
}

/// Log position of each lagging follower, and when it last advanced.
#[derive(Default)]
pub(crate) struct LagTracker {
    /// Per replica: its index while lagging, and when it was first seen at that index.
    last_progress: BTreeMap<u64, (u64, Duration)>,
    /// Per replica: the last log index when its missing bytes were counted, and that count.
    missing_bytes: BTreeMap<u64, (u64, u64)>,
}

impl LagTracker {
    /// Returns the index up to which the log may be purged. The callback returns the total size of
    /// the entries after an index. `now` is monotonic.
    pub(crate) fn purge_index(
        &mut self,
        log: LogIndexes,
        followers: &[Follower],
        bytes_after: impl Fn(u64) -> u64,
        now: Duration,
    ) -> u64 {
        let is_follower = |id: &u64| followers.iter().any(|f| f.replica == *id);
        self.last_progress.retain(|id, _| is_follower(id));
        self.missing_bytes.retain(|id, _| is_follower(id));
        let mut upto = log.flushed;
        for follower in followers {
            // A follower that has not responded yet may need any remaining entry.
            let matched = follower
                .matched
                .max(follower.snapshot_index)
                .unwrap_or(log.purged);
            let stalled = self.stalled_for(follower, matched, log.last, now);
            let (bytes_max, entries_max) = follower.bounds();
            let lags = matched < upto;
            let reachable = matched >= log.purged
                && log.last.saturating_sub(matched) <= entries_max
                && stalled <= CATCH_UP_TIME;
            if lags
                && reachable
                && self.is_lag_within(bytes_max, follower.replica, matched, log.last, &bytes_after)
            {
                upto = matched;
            }
        }
        upto
    }

    /// Returns whether the entries that a replica is missing total at most `bytes_max`. Reuses the
    /// previous count unless that exceeds the limit, because there may be millions of entries and
    /// counting blocks the log.
    fn is_lag_within(
        &mut self,
        bytes_max: u64,
        replica: u64,
        matched: u64,
        last: u64,
        bytes_after: &impl Fn(u64) -> u64,
    ) -> bool {
        let known = self.missing_bytes.get(&replica);
        // This is an upper bound: the replica may have received some of the entries since.
        let known = known.map(|(upto, bytes)| bytes.saturating_add(bytes_after(*upto)));
        let known = known.filter(|bytes| *bytes <= bytes_max);
        let bytes = known.unwrap_or_else(|| bytes_after(matched));
        self.missing_bytes.insert(replica, (last, bytes));
        bytes <= bytes_max
    }

    /// Returns how long a follower has lagged without making progress.
    fn stalled_for(
        &mut self,
        follower: &Follower,
        matched: u64,
        last: u64,
        now: Duration,
    ) -> Duration {
        if matched >= last || follower.receiving {
            self.last_progress.remove(&follower.replica);
            return Duration::ZERO;
        }
        let seen = self
            .last_progress
            .entry(follower.replica)
            .or_insert((matched, now));
        if seen.0 != matched {
            *seen = (matched, now);
        }
        now.saturating_sub(seen.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: LogIndexes = LogIndexes {
        purged: 10,
        flushed: 100,
        last: 120,
    };
    const MINUTE: Duration = Duration::from_secs(60);

    fn at(replica: u64, matched: Option<u64>) -> Follower {
        Follower {
            replica,
            matched,
            snapshot_index: None,
            snapshot_bytes: 0,
            receiving: false,
        }
    }

    fn small(_: u64) -> u64 {
        0
    }

    #[test]
    fn slowest_progressing_follower_limits_the_purge() {
        let mut tracker = LagTracker::default();
        let members = [at(2, Some(120)), at(3, Some(70))];
        assert_eq!(tracker.purge_index(LOG, &members, small, MINUTE), 70);
        let members = [at(2, Some(120)), at(3, Some(110))];
        assert_eq!(tracker.purge_index(LOG, &members, small, MINUTE), 100);
        assert_eq!(tracker.purge_index(LOG, &[], small, MINUTE), 100);
    }

    #[test]
    fn follower_that_has_not_responded_yet_blocks_the_purge() {
        let members = [at(2, None)];
        let upto = LagTracker::default().purge_index(LOG, &members, small, MINUTE);
        assert_eq!(upto, 10);
    }

    #[test]
    fn follower_that_needs_a_snapshot_anyway_is_ignored() {
        let members = [at(2, Some(5))];
        let upto = LagTracker::default().purge_index(LOG, &members, small, MINUTE);
        assert_eq!(upto, 100);
    }

    #[test]
    fn follower_stalled_for_too_long_is_ignored() {
        let mut tracker = LagTracker::default();
        let still = [at(2, Some(50))];
        assert_eq!(tracker.purge_index(LOG, &still, small, MINUTE), 50);
        assert_eq!(tracker.purge_index(LOG, &still, small, 11 * MINUTE), 50);
        assert_eq!(tracker.purge_index(LOG, &still, small, 12 * MINUTE), 100);
        let moved = [at(2, Some(51))];
        assert_eq!(tracker.purge_index(LOG, &moved, small, 13 * MINUTE), 51);
    }

    #[test]
    fn time_spent_caught_up_does_not_count_as_a_stall() {
        let mut tracker = LagTracker::default();
        let idle = LogIndexes {
            last: 50,
            flushed: 50,
            ..LOG
        };
        tracker.purge_index(idle, &[at(2, Some(50))], small, MINUTE);
        let upto = tracker.purge_index(LOG, &[at(2, Some(50))], small, 90 * MINUTE);
        assert_eq!(upto, 50);
    }

    #[test]
    fn entries_after_a_snapshot_are_retained_during_send_and_catch_up() {
        let mut tracker = LagTracker::default();
        let receiving = Follower {
            snapshot_index: Some(60),
            receiving: true,
            ..at(2, None)
        };
        assert_eq!(tracker.purge_index(LOG, &[receiving], small, MINUTE), 60);
        assert_eq!(
            tracker.purge_index(LOG, &[receiving], small, 90 * MINUTE),
            60
        );
        let received = Follower {
            receiving: false,
            ..receiving
        };
        assert_eq!(
            tracker.purge_index(LOG, &[received], small, 91 * MINUTE),
            60
        );
        assert_eq!(
            tracker.purge_index(LOG, &[received], small, 102 * MINUTE),
            100
        );
    }

    #[test]
    fn follower_beyond_the_byte_or_entry_limit_is_ignored() {
        let full = |_| CATCH_UP_BYTES + 1;
        let members = [at(2, Some(50))];
        let upto = LagTracker::default().purge_index(LOG, &members, full, MINUTE);
        assert_eq!(upto, 100);
        let long = LogIndexes {
            last: 60 + CATCH_UP_ENTRIES,
            ..LOG
        };
        let upto = LagTracker::default().purge_index(long, &members, small, MINUTE);
        assert_eq!(upto, 100);
    }

    #[test]
    fn retention_limits_grow_with_the_snapshot_size() {
        let kept = |snapshot_bytes: u64, bytes: u64, entries: u64| {
            let received = Follower {
                snapshot_index: Some(50),
                snapshot_bytes,
                ..at(2, None)
            };
            let log = LogIndexes {
                last: 50 + entries,
                ..LOG
            };
            let upto = LagTracker::default().purge_index(log, &[received], |_| bytes, MINUTE);
            upto == 50
        };
        let million = CATCH_UP_ENTRIES;
        assert!(kept(30 * GIB, 30 * GIB, 10 * million));
        assert!(!kept(30 * GIB, 30 * GIB + 1, million));
        assert!(!kept(30 * GIB, GIB, 10 * million + 1));
        assert!(kept(3 * GIB, GIB, 3 * million));
        assert!(!kept(3 * GIB, GIB, 3 * million + 1));
        // The snapshot is still being built.
        assert!(kept(u64::MAX, 900 * GIB, million));
        assert!(kept(5, GIB, million) && !kept(5, GIB + 1, million));
    }

    #[test]
    fn missing_bytes_are_recounted_only_when_the_estimate_is_too_high() {
        let mut tracker = LagTracker::default();
        let queried = std::cell::RefCell::new(Vec::new());
        // Each entry is a thousandth of the byte limit.
        let mut purge = |matched: u64, last: u64| {
            let bytes_after = |index: u64| {
                queried.borrow_mut().push(index);
                (last - index) * (CATCH_UP_BYTES / 1_000)
            };
            let log = LogIndexes {
                purged: 10,
                flushed: last,
                last,
            };
            tracker.purge_index(log, &[at(2, Some(matched))], bytes_after, MINUTE)
        };
        assert_eq!(purge(50, 650), 50);
        assert_eq!(purge(150, 1_000), 150);
        // The estimate, which includes entries received since, exceeds the limit.
        assert_eq!(purge(250, 1_200), 250);
        assert_eq!(purge(250, 1_300), 1_300);
        assert_eq!(*queried.borrow(), [50, 650, 1_000, 250, 1_200, 250]);
    }
}
