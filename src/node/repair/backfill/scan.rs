//! Pure: the result of a backfill scan, and the schedule of the next one. Called by the backfill
//! task.

use crate::chunk::fetch::{Absence, fragment_len};
use crate::repair::backfill::backlog::{Backlog, Priority};
use dfs_core::types::{ChunkId, FragmentId, GroupId, ShardTime};
use dfs_proto::LOST_CHUNKS_MAX;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Interval between two routine scans, unless they are slow.
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// That interval is doubled until it is this multiple of a scan's duration, up to 21 hours.
const ROUTINE_PAUSE_FACTOR: u32 = 100;
const ROUTINE_DOUBLINGS_MAX: u32 = 7;
/// Delay after a scan that changed something or was the first with this set of nodes. It exceeds
/// the node heartbeat interval: a shard's leader reports what belongs here, and may learn later
/// than this node that another node is offline.
const RESCAN_DELAY: Duration = Duration::from_secs(2);
/// Longest delay while chunks are missing. The delay doubles after each scan without progress,
/// which means that the chunks are unavailable or there is no space.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// Backoff factor while nothing is missing. It reaches the longest interval in a few steps.
const CLEAN_BACKOFF_FACTOR: u32 = 8;
/// Longest delay after a scan that kept excess replicas because they were used recently. Other
/// excess replicas wait for their acting set, which may stay full for long.
const EXCESS_RESCAN_DELAY: Duration = Duration::from_secs(20);
/// Delay after a failed scan. It doubles with each further failure, up to a limit that is low
/// because the cluster is not green until a scan succeeds.
const FAILED_SCAN_DELAY: Duration = Duration::from_millis(200);
const FAILED_SCAN_DELAY_MAX: Duration = Duration::from_secs(15);
/// A full node is told of every copy that it rejects. Between the scans that this causes, it pauses
/// for this multiple of a scan's duration, at least this long, and at most as between routine scans.
const FULL_PAUSE_FACTOR: u32 = 10;
const FULL_PAUSE_MIN: Duration = Duration::from_secs(10);
/// Up to this many chunks are counted exactly. More are estimated, to within about 1 %.
const COUNTED_EXACTLY_MAX: usize = 65_536;
/// Missing chunks that are remembered, to detect when they arrive.
const MISSING_SAMPLE_MAX: usize = 64;

/// What one backfill scan found and did.
#[derive(Clone, Debug, Default)]
pub(crate) struct BackfillScan {
    /// Monotonic time of its start.
    pub began: Duration,
    /// Chunks of which a replica or fragment belongs on this node.
    pub wanted: DistinctChunks,
    /// Wanted chunks that are still missing after the scan.
    pub missing: u64,
    /// Their bytes, without those that are lost or unverified.
    pub missing_bytes: u64,
    /// Missing chunks that are on an adopted disk, and wait for its verification.
    pub unverified: u64,
    /// Wanted chunks that handoff nodes store in place of this node. They are not missing.
    pub misplaced: DistinctChunks,
    /// Missing chunks of which all nodes together have too few intact fragments.
    pub lost: u64,
    /// Chunks that cannot be read without offline nodes. This node may have its own fragment.
    pub unavailable: u64,
    /// The first [`LOST_CHUNKS_MAX`] lost chunks.
    pub lost_chunks: BTreeSet<FragmentId>,
    /// As many of the unavailable chunks.
    pub unavailable_chunks: BTreeSet<FragmentId>,
    /// As many of the other missing chunks, so that none counts twice.
    other_missing: BTreeSet<FragmentId>,
    /// Excess replicas that remain after the scan.
    pub excess: u64,
    /// Remaining excess replicas that are kept because they were used recently.
    pub recently_used: u64,
    /// Copies that were fetched or deleted.
    pub moved: u64,
    /// The first few missing or misplaced chunks, with their lengths.
    pub missing_sample: Vec<(FragmentId, u32)>,
    /// Missing fragments that have not been fetched yet.
    pub(super) backlog: Backlog,
    /// Shards that need no query, because their references came with those of a colocated shard.
    pub covered: BTreeSet<GroupId>,
}

/// Counts each chunk once, although several shards may list it: shards share chunks and, after a
/// split, references. In bounded memory, by adaptive sampling (Flajolet, 1990).
#[derive(Clone, Debug, Default)]
pub(crate) struct DistinctChunks {
    /// Additions, with repetitions.
    listed: u64,
    /// The ends of those hashes that have at least `level` trailing zeros there.
    sample: BTreeSet<u64>,
    level: u32,
    has_seen_repetition: bool,
}

impl DistinctChunks {
    pub fn add(&mut self, chunk: ChunkId) {
        self.listed += 1;
        // The start of a hash decides its owners, so it is not uniform on one node.
        let end = chunk
            .hash
            .0
            .last_chunk()
            .copied()
            .map_or(0, u64::from_le_bytes);
        // The same content with another redundancy is another chunk.
        let redundancy = u16::from_be_bytes([chunk.redundancy.data, chunk.redundancy.parity]);
        let end = end ^ (u64::from(redundancy) << 48);
        if end.trailing_zeros() >= self.level {
            self.has_seen_repetition |= !self.sample.insert(end);
        }
        if self.sample.len() > COUNTED_EXACTLY_MAX {
            self.level += 1;
            let level = self.level;
            self.sample.retain(|end| end.trailing_zeros() >= level);
        }
    }

    pub fn count(&self) -> u64 {
        if self.has_seen_repetition {
            ((self.sample.len() as u64) << self.level).min(self.listed)
        } else {
            self.listed
        }
    }
}

/// Colocated shards whose references were all included in the responses for another shard.
#[derive(Default)]
pub(crate) struct ColocatedShards(Option<BTreeMap<GroupId, u64>>);

impl ColocatedShards {
    /// Records the shards and leader terms that one more response covered. A shard is fully covered
    /// only if every response covered it in the same term, because another leader may have added
    /// references in between.
    pub fn record(&mut self, with: Vec<(GroupId, u64)>) {
        let with: BTreeMap<GroupId, u64> = with.into_iter().collect();
        let all = self.0.get_or_insert_with(|| with.clone());
        all.retain(|group, term| with.get(group) == Some(&*term));
    }

    pub fn fully_covered(self) -> impl Iterator<Item = GroupId> {
        self.0.into_iter().flatten().map(|(group, _)| group)
    }
}

impl BackfillScan {
    /// Returns whether this scan has already failed to fetch a chunk, for another shard.
    pub fn is_known_missing(&self, fragment: &FragmentId) -> bool {
        [
            &self.lost_chunks,
            &self.unavailable_chunks,
            &self.other_missing,
        ]
        .iter()
        .any(|known| known.contains(fragment))
    }

    /// Records a fragment that could not be fetched.
    pub fn record_missing(&mut self, fragment: FragmentId, len: u32, absence: Absence) {
        self.missing += 1;
        if absence != Absence::Lost {
            self.missing_bytes += u64::from(fragment_len(fragment, len));
        }
        self.record_absence(fragment, absence);
        self.add_to_sample(fragment, len);
    }

    /// Records a fragment that a handoff node has in place of this node.
    pub fn record_misplaced(&mut self, fragment: FragmentId, len: u32) {
        self.misplaced.add(fragment.chunk);
        self.add_to_sample(fragment, len);
    }

    /// Records fragments that are left to the next scan.
    pub(super) fn record_postponed(&mut self, priority: Priority, fragments: &[(FragmentId, u32)]) {
        if priority != Priority::HandedOff {
            self.missing += fragments.len() as u64;
            let lengths = fragments.iter().map(|(id, len)| fragment_len(*id, *len));
            self.missing_bytes += lengths.map(u64::from).sum::<u64>();
            return;
        }
        for (fragment, len) in fragments {
            self.record_misplaced(*fragment, *len);
        }
    }

    fn add_to_sample(&mut self, fragment: FragmentId, len: u32) {
        if self.missing_sample.len() < MISSING_SAMPLE_MAX {
            self.missing_sample.push((fragment, len));
        }
    }

    /// Records a chunk that cannot be read although this node has its fragment. Only a lost one
    /// counts as missing, so neither kind keeps the scan from being clean.
    pub fn record_unreadable(&mut self, fragment: FragmentId, absence: Absence) {
        self.missing += u64::from(absence == Absence::Lost);
        self.record_absence(fragment, absence);
    }

    fn record_absence(&mut self, fragment: FragmentId, absence: Absence) {
        self.lost += u64::from(absence == Absence::Lost);
        self.unavailable += u64::from(absence == Absence::Unavailable);
        let known = match absence {
            Absence::Lost => &mut self.lost_chunks,
            Absence::Unavailable => &mut self.unavailable_chunks,
            Absence::Temporary => &mut self.other_missing,
        };
        if known.len() < LOST_CHUNKS_MAX {
            known.insert(fragment);
        }
    }

    /// Returns whether this node has every chunk that belongs here, except lost and misplaced ones.
    pub fn is_clean(&self) -> bool {
        self.missing == self.lost
    }

    /// Returns the longest delay before the next scan.
    fn max_delay(&self) -> Duration {
        match (self.missing + self.unavailable, self.recently_used) {
            (0, 0) => SCAN_INTERVAL_MAX,
            (0, _) => EXCESS_RESCAN_DELAY,
            _ => RETRY_DELAY_MAX,
        }
    }
}

/// Computes the delays between scans.
#[derive(Default)]
pub(crate) struct ScanBackoff {
    delay: Duration,
    /// The last delay after a failed scan; zero after a successful one.
    failure_delay: Duration,
    /// Missing and lost counts after the last complete scan.
    last_counts: (u64, u64),
}

impl ScanBackoff {
    /// Returns the delay after a complete scan. `topology_changed` says that it was the first scan
    /// under its epoch and set of offline nodes.
    pub fn after_scan(&mut self, scan: &BackfillScan, topology_changed: bool) -> Duration {
        // The verification of a disk takes hours, and needs no scans.
        let left = (scan.missing - scan.unverified, scan.lost);
        let changed = topology_changed || scan.moved > 0 || left != self.last_counts;
        self.last_counts = left;
        self.failure_delay = Duration::ZERO;
        let delay = match (changed, scan.missing) {
            (true, _) => RESCAN_DELAY,
            (false, 0) => self.delay * CLEAN_BACKOFF_FACTOR,
            (false, _) => self.delay * 2,
        };
        self.delay = delay.clamp(RESCAN_DELAY, scan.max_delay());
        self.delay
    }

    /// Replaces the delay of [`Self::after_scan`] once scans find nothing to do. Routine scans start
    /// at multiples of their interval in cluster time, so that the nodes share them.
    pub fn until_routine_scan(&self, took: Duration, time: ShardTime) -> Option<Duration> {
        let mut interval = SCAN_INTERVAL_MAX;
        for _ in 0..ROUTINE_DOUBLINGS_MAX {
            if interval < took.saturating_mul(ROUTINE_PAUSE_FACTOR) {
                interval *= 2;
            }
        }
        // A scan that began a moment early is not repeated at once.
        let earliest = u128::from(time.0) + RESCAN_DELAY.as_millis();
        let delay = earliest.next_multiple_of(interval.as_millis()) - u128::from(time.0);
        (self.delay == SCAN_INTERVAL_MAX).then(|| Duration::from_millis(delay as u64))
    }

    /// Returns the shortest pause of a full node after a scan of this duration.
    pub fn pause_while_full(took: Duration) -> Duration {
        let pause = took.saturating_mul(FULL_PAUSE_FACTOR);
        pause.clamp(FULL_PAUSE_MIN, SCAN_INTERVAL_MAX)
    }

    /// Returns the delay after a failed scan.
    pub fn after_failure(&mut self, topology_changed: bool) -> Duration {
        self.failure_delay = if topology_changed {
            FAILED_SCAN_DELAY
        } else {
            (self.failure_delay * 2).clamp(FAILED_SCAN_DELAY, FAILED_SCAN_DELAY_MAX)
        };
        self.failure_delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ChunkHash;

    fn scan_with(missing: u64, lost: u64, excess: u64) -> BackfillScan {
        let mut scan = BackfillScan {
            excess,
            ..BackfillScan::default()
        };
        for number in 0..missing {
            let absence = if number < lost {
                Absence::Lost
            } else {
                Absence::Temporary
            };
            scan.record_missing(ChunkHash::of(&number.to_le_bytes()).into(), 9, absence);
        }
        scan
    }

    #[test]
    fn routine_scans_start_together_and_pause_longer_if_they_are_slow() {
        let mut backoff = ScanBackoff::default();
        for _ in 0..4 {
            assert_eq!(
                backoff.until_routine_scan(Duration::ZERO, ShardTime(0)),
                None
            );
            backoff.after_scan(&BackfillScan::default(), false);
        }
        for (took, now, next) in [
            (1, 10, 600),
            (5, 400, 600),
            (20, 700, 2_400),
            (9_999, 5, 76_800),
        ] {
            let delay =
                backoff.until_routine_scan(Duration::from_secs(took), ShardTime(now * 1_000));
            assert_eq!(delay, Some(Duration::from_secs(next - now)));
        }
    }

    #[test]
    fn a_chunk_that_two_shards_list_counts_once() {
        let count = |chunks: u64, shards: u64| {
            let mut wanted = DistinctChunks::default();
            for number in (0..shards).flat_map(|_| 0..chunks) {
                wanted.add(ChunkHash::of(&number.to_le_bytes()).into());
            }
            assert!(wanted.sample.len() <= COUNTED_EXACTLY_MAX);
            wanted.count()
        };
        assert_eq!(count(113, 2), 113);
        assert_eq!(count(70_000, 1), 70_000);
        assert!(count(70_000, 2).abs_diff(70_000) < 2_000);
    }

    fn seconds(backoff: &mut ScanBackoff, scan: &BackfillScan, count: usize) -> Vec<u64> {
        let next = |_| backoff.after_scan(scan, false).as_secs();
        (0..count).map(next).collect()
    }

    #[test]
    fn delays_grow_while_nothing_changes() {
        let mut backoff = ScanBackoff::default();
        let stuck = scan_with(3, 1, 0);
        assert_eq!(backoff.after_scan(&stuck, true).as_secs(), 2);
        assert_eq!(seconds(&mut backoff, &stuck, 6), [4, 8, 16, 32, 60, 60]);
        let mut moving = scan_with(3, 1, 0);
        moving.moved = 1;
        assert_eq!(seconds(&mut backoff, &moving, 2), [2, 2]);
        assert_eq!(seconds(&mut backoff, &stuck, 2), [4, 8]);
        assert_eq!(seconds(&mut backoff, &scan_with(3, 2, 0), 2), [2, 4]);
        assert_eq!(
            backoff.after_scan(&stuck, true).as_secs(),
            2,
            "the set of nodes changed"
        );
    }

    #[test]
    fn a_clean_node_is_scanned_rarely_until_the_topology_changes() {
        let mut backoff = ScanBackoff::default();
        for _ in 0..2 {
            assert_eq!(backoff.after_scan(&scan_with(0, 0, 0), true).as_secs(), 2);
            assert_eq!(
                seconds(&mut backoff, &scan_with(0, 0, 0), 4),
                [16, 128, 600, 600]
            );
        }
    }

    #[test]
    fn misplaced_chunks_leave_a_scan_clean_and_cause_no_early_rescan() {
        let mut scan = BackfillScan::default();
        let fragment = ChunkHash::of(b"a").into();
        scan.record_misplaced(fragment, 9);
        scan.record_postponed(Priority::HandedOff, &[(fragment, 9)]);
        assert_eq!((scan.is_clean(), scan.misplaced.count()), (true, 1));
        let delays = seconds(&mut ScanBackoff::default(), &scan, 4);
        assert_eq!(delays, [2, 16, 128, 600]);
    }

    #[test]
    fn only_recently_used_excess_replicas_cause_an_early_rescan() {
        let mut backoff = ScanBackoff::default();
        let mut left = scan_with(0, 0, 5);
        assert_eq!(backoff.after_scan(&left, true).as_secs(), 2);
        assert_eq!(seconds(&mut backoff, &left, 3), [16, 128, 600]);
        left.recently_used = 1;
        assert_eq!(backoff.after_scan(&left, true).as_secs(), 2);
        assert_eq!(seconds(&mut backoff, &left, 3), [16, 20, 20]);
    }

    #[test]
    fn failed_scans_are_retried_with_backoff() {
        let mut backoff = ScanBackoff::default();
        backoff.after_scan(&scan_with(0, 0, 0), true);
        let mut next = |topology_changed| backoff.after_failure(topology_changed).as_millis();
        assert_eq!([next(false), next(false), next(false)], [200, 400, 800]);
        assert_eq!(next(true), 200);
        let last = (0..20).map(|_| next(false)).last();
        assert_eq!(last, Some(15_000));
    }

    #[test]
    fn a_colocated_shard_is_covered_only_within_one_term() {
        let covered = |responses: &[&[(u64, u64)]]| {
            let mut colocated = ColocatedShards::default();
            for response in responses {
                let with = response
                    .iter()
                    .map(|(group, term)| (GroupId(*group), *term));
                colocated.record(with.collect());
            }
            colocated
                .fully_covered()
                .map(|group| group.0)
                .collect::<Vec<u64>>()
        };
        let all: &[(u64, u64)] = &[(2, 5), (3, 1), (4, 9)];
        assert!(covered(&[]).is_empty());
        assert_eq!(covered(&[all]), [2, 3, 4]);
        // One shard changed its term, one is new, and one is absent from a response.
        assert_eq!(covered(&[all, &[(2, 5), (3, 2), (5, 1)], all]), [2]);
        assert!(covered(&[&[], all]).is_empty());
    }

    #[test]
    fn lost_chunks_do_not_keep_a_scan_from_being_clean() {
        assert!(scan_with(0, 0, 3).is_clean());
        assert!(scan_with(2, 2, 0).is_clean());
        assert!(!scan_with(2, 1, 0).is_clean());
        assert_eq!(
            scan_with(100, 0, 0).missing_sample.len(),
            MISSING_SAMPLE_MAX
        );
    }
}
