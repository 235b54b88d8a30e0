//! The state that the log's callers and its writer share: groups, queue, cache and segments. It is
//! behind one mutex, which is never held across an `.await`. Does no file I/O.

use crate::wal::batch::PendingRecord;
use crate::wal::format::{GroupMeta, Kind, record_bytes};
use crate::wal::index::{Entries, EntryLocation, EntryMeta, Released};
use crate::wal::types::{LiveRecords, LogEntry, LogPosition, Synced, TornTail};
use bytes::Bytes;
use dfs_core::types::{GroupId, LogIndex};
use dfs_env::DiskFile;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use tokio::sync::oneshot;

/// Maximum bytes that one batch takes from the queue (but at least one item). Bounds the latency of
/// a sync and the space wasted at the end of a segment.
pub(super) const ROUND_BYTES_MAX: u64 = 8 << 20;

/// A group as callers see it, including queued changes.
#[derive(Default)]
pub(super) struct Group {
    pub entries: Entries,
    /// Cached payloads of the newest entries.
    tail: VecDeque<Bytes>,
    pub synced: LogIndex,
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    pub torn_tail: Option<TornTail>,
}

impl Group {
    /// Creates a group from its recovered state.
    pub fn recovered(entries: Entries, group_meta: GroupMeta) -> Group {
        Group {
            synced: entries.last_index(),
            entries,
            tail: VecDeque::new(),
            vote: group_meta.vote,
            committed: group_meta.committed,
            torn_tail: group_meta.torn_tail,
        }
    }

    /// Returns an entry's payload if it is cached.
    pub fn cached(&self, index: LogIndex) -> Option<&Bytes> {
        let from_end = self.entries.last_index().0.checked_sub(index.0)?;
        let at = (self.tail.len() as u64).checked_sub(from_end.checked_add(1)?)?;
        self.tail.get(at as usize)
    }

    /// Removes and returns the cached payloads up to `upto`.
    fn take_cached(&mut self, upto: LogIndex) -> VecDeque<Bytes> {
        let count = (upto.0 + 1).saturating_sub(self.cached_from().0);
        let kept = self.tail.split_off((count as usize).min(self.tail.len()));
        std::mem::replace(&mut self.tail, kept)
    }

    /// Returns the index of the oldest cached payload.
    fn cached_from(&self) -> LogIndex {
        LogIndex((self.entries.last_index().0 + 1).saturating_sub(self.tail.len() as u64))
    }
}

/// One file of the log.
pub(super) struct Segment {
    pub file: Arc<dyn DiskFile>,
    /// Length of the file.
    pub bytes: u64,
    /// The records in it that each group still needs.
    pub live: BTreeMap<GroupId, LiveRecords>,
}

/// A queued write.
pub(super) enum Work {
    /// Entries with consecutive append ids. Only the last part of an append has a callback.
    Entries {
        append_id: u64,
        entries: Vec<LogEntry>,
        done: Option<Synced>,
    },
    Control {
        kind: Kind,
        position: LogPosition,
        payload: Bytes,
        /// Records that become garbage once this control record is durable.
        released: Released,
        done: oneshot::Sender<()>,
    },
    /// Existing entries to rewrite.
    Rewrite {
        entries: Vec<LogEntry>,
        done: Option<oneshot::Sender<()>>,
    },
}

pub(super) struct Item {
    pub group: GroupId,
    pub work: Work,
}

impl Item {
    /// Returns the size of its records on disk.
    pub fn bytes(&self) -> u64 {
        match &self.work {
            Work::Entries { entries, .. } | Work::Rewrite { entries, .. } => entries
                .iter()
                .fold(0, |sum, e| sum + record_bytes(e.payload.len())),
            Work::Control { payload, .. } => record_bytes(payload.len()),
        }
    }

    /// Appends its records to `out`.
    pub fn records(&self, out: &mut Vec<PendingRecord>) {
        let group = self.group;
        let mut put = |kind, position, payload: &Bytes| {
            out.push(PendingRecord {
                kind,
                group,
                position,
                payload: payload.clone(),
            });
        };
        match &self.work {
            Work::Entries { entries, .. } => entries
                .iter()
                .for_each(|e| put(Kind::Entry, e.position, &e.payload)),
            Work::Rewrite { entries, .. } => entries
                .iter()
                .for_each(|e| put(Kind::Rewrite, e.position, &e.payload)),
            Work::Control {
                kind,
                position,
                payload,
                ..
            } => put(*kind, *position, payload),
        }
    }
}

/// Eviction order and size of the payload cache. The order has one group id per payload, oldest
/// first.
#[derive(Default)]
struct Cache {
    order: VecDeque<GroupId>,
    entries: usize,
    bytes: u64,
}

#[derive(Default)]
pub(super) struct State {
    pub groups: BTreeMap<GroupId, Group>,
    pub segments: BTreeMap<u64, Segment>,
    pub queue: VecDeque<Item>,
    pub queue_bytes: u64,
    /// Groups whose committed position is not written yet.
    pub committed: BTreeSet<GroupId>,
    /// The torn-tail state of every group that is not in `groups`.
    pub unknown_groups_torn_tail: Option<TornTail>,
    next_append_id: u64,
    /// Records (segment, payload bytes) of entries that were dropped before they were synced, by
    /// append id. They stay live until the control record that dropped them is durable.
    orphans: BTreeMap<u64, (u64, u32)>,
    cache: Cache,
    /// No more writes are accepted; the writer exits when the queue is empty.
    pub closing: bool,
    /// The writer has exited after an error.
    pub failed: bool,
}

impl State {
    pub fn push(&mut self, item: Item) {
        self.queue_bytes = self.queue_bytes.saturating_add(item.bytes());
        self.queue.push_back(item);
    }

    /// Makes entries readable and returns the append id of the first.
    pub fn append(&mut self, group: GroupId, entries: &[LogEntry]) -> u64 {
        let first = self.next_append_id;
        self.next_append_id = first.wrapping_add(entries.len() as u64);
        let target = self.groups.entry(group).or_default();
        for (append_id, entry) in (first..).zip(entries) {
            target.entries.push(EntryMeta {
                term: entry.position.term,
                leader: entry.position.leader,
                location: EntryLocation::Pending { append_id },
                length: entry.payload.len() as u32,
                identified: true,
            });
            target.tail.push_back(entry.payload.clone());
            self.cache.order.push_back(group);
            self.cache.entries += 1;
            self.cache.bytes = self.cache.bytes.saturating_add(entry.payload.len() as u64);
        }
        first
    }

    /// Drops the entries after `index` in memory.
    pub fn truncate(&mut self, group: GroupId, index: LogIndex) -> Released {
        let Some(target) = self.groups.get_mut(&group) else {
            return Released::default();
        };
        let keep = index
            .0
            .saturating_add(1)
            .saturating_sub(target.cached_from().0);
        let keep = (keep as usize).min(target.tail.len());
        let dropped = target.tail.split_off(keep);
        self.cache.subtract(dropped.iter());
        target.synced = target.synced.min(index);
        target.entries.truncate(index)
    }

    /// Drops entries up to `upto` in memory.
    pub fn purge(&mut self, group: GroupId, upto: LogPosition) -> Released {
        let target = self.groups.entry(group).or_default();
        self.cache.subtract(target.take_cached(upto.index).iter());
        target.entries.purge(upto)
    }

    /// Drops the cached payloads up to `upto`, as far as they are synced.
    pub fn uncache(&mut self, group: GroupId, upto: LogIndex) {
        if let Some(target) = self.groups.get_mut(&group) {
            let dropped = target.take_cached(upto.min(target.synced));
            self.cache.subtract(dropped.iter());
        }
    }

    /// Drops a group in memory.
    pub fn remove(&mut self, group: GroupId) -> Released {
        let mut released = Released::default();
        if let Some(dropped) = self.groups.remove(&group) {
            self.cache.subtract(dropped.tail.iter());
            for (_, meta) in dropped.entries.iter() {
                released.add(meta);
            }
        }
        self.committed.remove(&group);
        released
    }

    /// Subtracts released records of a group from the live counts of their segments.
    pub fn release(&mut self, group: GroupId, released: &Released) {
        for append_id in &released.pending {
            if let Some((segment, length)) = self.orphans.remove(append_id) {
                let mut dropped = LiveRecords::default();
                dropped.add(length);
                self.release_in(group, segment, dropped);
            }
        }
        for (number, dropped) in &released.written {
            self.release_in(group, *number, *dropped);
        }
    }

    fn release_in(&mut self, group: GroupId, segment: u64, dropped: LiveRecords) {
        let Some(segment) = self.segments.get_mut(&segment) else {
            return;
        };
        if let Some(live) = segment.live.get_mut(&group) {
            live.subtract(dropped);
            if live.records == 0 {
                segment.live.remove(&group);
            }
        }
    }

    /// Adds a record of a group to the live count of its segment.
    pub fn add_live(&mut self, group: GroupId, segment: u64, length: u32) {
        if let Some(segment) = self.segments.get_mut(&segment) {
            segment.live.entry(group).or_default().add(length);
        }
    }

    /// Records the location of a synced entry. If the entry was truncated or purged meanwhile, its
    /// record stays live until that control record is durable.
    pub fn mark_synced(
        &mut self,
        group: GroupId,
        entry: &LogEntry,
        append_id: u64,
        at: (u64, u32),
    ) {
        let (segment, offset) = at;
        let index = entry.position.index;
        let length = entry.payload.len() as u32;
        self.add_live(group, segment, length);
        if let Some(target) = self.groups.get_mut(&group)
            && let Some(meta) = target.entries.get_mut(index)
            && meta.location == (EntryLocation::Pending { append_id })
        {
            meta.location = EntryLocation::Synced { segment, offset };
            target.synced = target.synced.max(index);
        } else {
            self.orphans.insert(append_id, (segment, length));
        }
    }

    /// Records the new location of a rewritten entry, unless the entry was dropped meanwhile.
    pub fn mark_moved(&mut self, group: GroupId, entry: &LogEntry, at: (u64, u32)) {
        let (segment, offset) = at;
        let LogPosition {
            term,
            leader,
            index,
        } = entry.position;
        let meta = self
            .groups
            .get_mut(&group)
            .and_then(|g| g.entries.get_mut(index))
            .filter(|meta| !meta.identified || (meta.term, meta.leader) == (term, leader))
            .filter(|meta| !matches!(meta.location, EntryLocation::Pending { .. }));
        let Some(meta) = meta else {
            return;
        };
        let mut released = Released::default();
        released.add(meta);
        *meta = EntryMeta {
            term,
            leader,
            location: EntryLocation::Synced { segment, offset },
            length: entry.payload.len() as u32,
            identified: true,
        };
        let length = meta.length;
        self.release(group, &released);
        self.add_live(group, segment, length);
    }

    /// Marks an entry as corrupt if it is still at the location that was read. Returns false if it
    /// is not.
    pub fn mark_corrupt(&mut self, group: GroupId, index: LogIndex, at: (u64, u32)) -> bool {
        let (segment, offset) = at;
        let meta = self
            .groups
            .get_mut(&group)
            .and_then(|g| g.entries.get_mut(index));
        match meta {
            Some(meta) if meta.location == (EntryLocation::Synced { segment, offset }) => {
                meta.location = EntryLocation::Corrupt { segment, offset };
                true
            }
            Some(meta) => meta.location == (EntryLocation::Corrupt { segment, offset }),
            None => false,
        }
    }

    /// Takes the items for the next batch: at least one, and more while they fit the byte budget
    /// and [`ROUND_BYTES_MAX`]. `overhead` is the maximum extra cost of each item.
    pub fn take(&mut self, budget: u64, overhead: u64) -> Vec<Item> {
        let budget = budget.min(ROUND_BYTES_MAX);
        let mut taken = Vec::new();
        let mut bytes = 0u64;
        while let Some(item) = self.queue.front() {
            let records = item.bytes();
            let cost = records.saturating_add(overhead);
            if !taken.is_empty() && bytes.saturating_add(cost) > budget {
                break;
            }
            bytes = bytes.saturating_add(cost);
            self.queue_bytes = self.queue_bytes.saturating_sub(records);
            taken.extend(self.queue.pop_front());
        }
        taken
    }

    /// Evicts the oldest payloads until the cache fits `bytes_max`. Never evicts an unsynced one.
    pub fn evict(&mut self, bytes_max: u64) {
        while self.cache.bytes > bytes_max {
            let Some(group) = self.cache.order.front().copied() else {
                return;
            };
            if let Some(target) = self.groups.get_mut(&group)
                && !target.tail.is_empty()
            {
                let meta = target.entries.get(target.cached_from());
                if meta.is_some_and(|s| matches!(s.location, EntryLocation::Pending { .. })) {
                    return;
                }
                let dropped = target.tail.pop_front();
                self.cache.subtract(dropped.iter());
            }
            self.cache.order.pop_front();
        }
        self.compact_cache_order();
    }

    /// Rebuilds the eviction order if it has too many stale items, which truncation, purge and
    /// removal leave.
    fn compact_cache_order(&mut self) {
        if self.cache.order.len() > 2 * self.cache.entries + 1_024 {
            self.cache.order.clear();
            for (group, target) in &self.groups {
                let names = std::iter::repeat_n(*group, target.tail.len());
                self.cache.order.extend(names);
            }
        }
    }

    /// Returns the bytes of cached payloads.
    #[cfg(test)]
    pub fn cached_bytes(&self) -> u64 {
        self.cache.bytes
    }
}

impl Cache {
    fn subtract<'a>(&mut self, dropped: impl Iterator<Item = &'a Bytes>) {
        for payload in dropped {
            self.entries = self.entries.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub(payload.len() as u64);
        }
    }
}
