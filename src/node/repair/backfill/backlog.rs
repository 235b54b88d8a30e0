//! Pure: the order in which a backfill scan fetches missing fragments, the most endangered first.
//!
//! A scan collects missing fragments in a bounded backlog, and fetches them sorted by priority. If
//! it has more than one batch, sorting is not enough: an endangered chunk at the end of the scan
//! would wait for all earlier batches. So once the scan has restored a fragment of some priority, it
//! **postpones** less endangered ones to the next scan. That scan does not postpone the most endangered of
//! those again, so there is at most one scan for each priority, and none starves.

use crate::chunk::fetch::fragment_len;
use crate::chunk::survey::ChunkSurvey;
use dfs_core::types::{FragmentId, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// A batch is fetched once it has this many fragments (about 1 MiB of memory), or is this old.
const BATCH_FRAGMENTS: usize = 16_384;
const BATCH_AGE_MAX: Duration = Duration::from_secs(10);
/// Fewer fragments of one priority are not postponed, because they delay the others very little.
const POSTPONED_MIN: usize = 256;

/// How soon a missing fragment is fetched. The lowest value comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// The chunk survives the loss of only this many further replicas or fragments. Last come the chunks
    /// of which this node still has another fragment: a full node gets the space for those by deleting it.
    Degraded(usize, bool),
    /// The chunk has its full redundancy, but not on the right nodes.
    Misplaced,
    /// A handoff node has the fragment in place of this node, so it does not count as missing.
    HandedOff,
    /// Too few fragments were found, so the fetch will probably fail, and slowly.
    Unreadable,
}

impl Priority {
    pub fn of(survey: &ChunkSurvey, local: NodeId) -> Priority {
        let redundancy = survey.chunk.redundancy;
        let has_other = survey.holders.iter().any(|(node, _)| *node == local);
        match survey.found().checked_sub(redundancy.needed()) {
            None => Priority::Unreadable,
            Some(spare) if spare < redundancy.tolerance() => Priority::Degraded(spare, has_other),
            Some(_) => Priority::Misplaced,
        }
    }
}

/// The missing fragments that one scan has found and not fetched yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Backlog {
    /// The current batch, with the length of each chunk.
    batch: BTreeMap<FragmentId, (Priority, u32)>,
    /// When the first fragment of the batch was added.
    since: Option<Duration>,
    /// The highest priority of which this scan has restored a fragment.
    restored: Option<Priority>,
    /// The highest priority that this scan has postponed, and that the previous one had.
    postponed: Option<Priority>,
    overdue: Option<Priority>,
}

impl Backlog {
    /// Returns the empty backlog of the scan that follows this one.
    pub fn for_next_scan(&self) -> Backlog {
        Backlog {
            overdue: self.postponed,
            ..Backlog::default()
        }
    }

    pub fn add(&mut self, fragment: FragmentId, len: u32, priority: Priority, now: Duration) {
        self.since.get_or_insert(now);
        self.batch.insert(fragment, (priority, len));
    }

    /// Returns the number of fragments in the batch that count as missing.
    pub fn count(&self) -> u64 {
        let priorities = self.batch.values().map(|(priority, _)| *priority);
        priorities.filter(|it| *it != Priority::HandedOff).count() as u64
    }

    /// Returns the bytes of those fragments.
    pub fn bytes(&self) -> u64 {
        let missing = self
            .batch
            .iter()
            .filter(|(_, it)| it.0 != Priority::HandedOff);
        missing
            .map(|(id, (_, len))| u64::from(fragment_len(*id, *len)))
            .sum()
    }

    /// Returns whether the batch must be fetched before the scan continues.
    pub fn is_due(&self, now: Duration) -> bool {
        let is_old = self.since.is_some_and(|since| now >= since + BATCH_AGE_MAX);
        is_old || self.batch.len() >= BATCH_FRAGMENTS
    }

    /// Removes the batch, and returns its fragments by priority.
    pub fn take(&mut self) -> BTreeMap<Priority, Vec<(FragmentId, u32)>> {
        self.since = None;
        let mut sorted: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (fragment, (priority, len)) in std::mem::take(&mut self.batch) {
            sorted.entry(priority).or_default().push((fragment, len));
        }
        sorted
    }

    /// Records a successful fetch. Failed ones do not count, because fragments that cannot be
    /// fetched must not delay others.
    pub fn record_restored(&mut self, priority: Priority) {
        self.restored = Some(self.restored.map_or(priority, |it| it.min(priority)));
    }

    /// Decides whether `count` fragments of a batch wait for the next scan. Those of the scan's last
    /// batch wait only behind more endangered ones that were postponed.
    pub fn postpone(&mut self, priority: Priority, count: usize, is_last_batch: bool) -> bool {
        let waiting = if is_last_batch {
            self.postponed
        } else {
            self.restored
        };
        let postpones = count >= POSTPONED_MIN
            && waiting.is_some_and(|waiting| waiting < priority)
            && self.overdue.is_none_or(|overdue| overdue < priority);
        if postpones {
            self.postponed = Some(self.postponed.map_or(priority, |it| it.min(priority)));
        }
        postpones
    }
}

#[cfg(test)]
mod tests {
    use super::Priority::{Degraded, Misplaced, Unreadable};
    use super::*;
    use dfs_core::types::{ChunkHash, ChunkId};

    #[test]
    fn priority_counts_replicas_or_distinct_fragments() {
        let priority = |redundancy: &str, indexes: &[u8]| {
            let chunk = ChunkId {
                hash: ChunkHash([1; 32]),
                redundancy: redundancy.parse().unwrap(),
            };
            let mut survey = ChunkSurvey::new(chunk, 9, Vec::new());
            for (node, index) in (1..).zip(indexes) {
                survey.holders.push((NodeId(node), chunk.fragment(*index)));
            }
            Priority::of(&survey, NodeId(99))
        };
        assert_eq!(priority("3x", &[0]), Degraded(0, false));
        assert_eq!(priority("5x", &[0, 0, 0]), Degraded(2, false));
        assert_eq!(priority("1x", &[0]), Misplaced);
        assert_eq!(priority("2+2", &[0, 3, 3]), Degraded(0, false));
        assert_eq!(priority("2+2", &[0, 1, 2, 3]), Misplaced);
        assert_eq!(priority("2+2", &[1, 1]), Unreadable);
    }

    /// Runs one scan over fragments with these priorities, and leaves the postponed ones. Returns
    /// the priorities in the order of their fetches, without repetitions.
    fn scan(backlog: &mut Backlog, missing: &mut Vec<Priority>) -> Vec<Priority> {
        let listed = std::mem::take(missing);
        let mut order = Vec::new();
        for (at, priority) in listed.iter().enumerate() {
            let fragment = ChunkHash::of(&at.to_le_bytes()).into();
            backlog.add(fragment, 9, *priority, Duration::ZERO);
            assert!(backlog.batch.len() <= BATCH_FRAGMENTS);
            let is_last = at + 1 == listed.len();
            if !is_last && !backlog.is_due(Duration::ZERO) {
                continue;
            }
            for (priority, fragments) in backlog.take() {
                if backlog.postpone(priority, fragments.len(), is_last) {
                    missing.extend(vec![priority; fragments.len()]);
                } else {
                    backlog.record_restored(priority);
                    order.push(priority);
                }
            }
        }
        *backlog = backlog.for_next_scan();
        order.dedup();
        order
    }

    #[test]
    fn the_most_endangered_chunks_come_first_across_batches() {
        for (each, scans) in [(1_000, 1), (12_000, 3)] {
            let mut backlog = Backlog::default();
            let mut missing = [Misplaced, Degraded(1, false), Degraded(0, false)].repeat(each);
            let mut order = Vec::new();
            for _ in 0..scans {
                order.extend(scan(&mut backlog, &mut missing));
            }
            order.dedup();
            assert_eq!(order, [Degraded(0, false), Degraded(1, false), Misplaced]);
            assert!(missing.is_empty());
        }
    }

    #[test]
    fn new_endangered_chunks_do_not_starve_the_others() {
        let mut backlog = Backlog::default();
        let mut missing = vec![Misplaced; BATCH_FRAGMENTS + 1];
        for is_done in [false, true] {
            missing.splice(..0, [Degraded(0, false); 9]);
            missing.extend([Degraded(0, false); 9]);
            scan(&mut backlog, &mut missing);
            assert_eq!(missing.is_empty(), is_done);
        }
    }
}
