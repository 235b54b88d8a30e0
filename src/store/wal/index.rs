//! Pure: the in-memory index of a group's log: the identity and location of each entry, about 40
//! bytes per entry. Recovery fills it, and the log's state and writer keep it up to date.
//!
//! Payloads are not stored here. They are in memory only while they are unsynced or cached.

use crate::wal::format::record_bytes;
use crate::wal::types::{LiveRecords, LogPosition};
use dfs_core::types::LogIndex;
use std::collections::{BTreeMap, VecDeque};

/// Where an entry is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryLocation {
    /// Appended but not yet synced; the payload is in the cache. The id distinguishes successive
    /// entries with the same index.
    Pending { append_id: u64 },
    /// Synced in this segment.
    Synced { segment: u64, offset: u32 },
    /// Corrupt or missing. Segment 0 means that even its location is unknown.
    Corrupt { segment: u64, offset: u32 },
}

impl EntryLocation {
    /// The location of an entry that has no record.
    pub const MISSING: EntryLocation = EntryLocation::Corrupt {
        segment: 0,
        offset: 0,
    };

    /// Returns the segment and the offset of the record, intact or not, unless it is still pending.
    pub fn on_disk(self) -> Option<(u64, u32)> {
        match self {
            Self::Synced { segment, offset } | Self::Corrupt { segment, offset } => {
                Some((segment, offset))
            }
            Self::Pending { .. } => None,
        }
    }
}

/// The metadata of one entry. Its log index follows from its position in [`Entries`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryMeta {
    pub term: u64,
    pub leader: u64,
    pub location: EntryLocation,
    /// Bytes of the payload.
    pub length: u32,
    /// True if term and leader are known. False only for some corrupt entries.
    pub identified: bool,
}

impl EntryMeta {
    fn missing(term: u64, leader: u64, identified: bool) -> EntryMeta {
        EntryMeta {
            term,
            leader,
            location: EntryLocation::MISSING,
            length: 0,
            identified,
        }
    }
}

/// Records that become garbage once the control record that dropped them is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Released {
    /// Synced records, by segment.
    pub written: BTreeMap<u64, LiveRecords>,
    /// Append ids of the records that were not yet synced. They are still written, and recovery
    /// needs them until the control record is durable.
    pub pending: Vec<u64>,
}

impl LiveRecords {
    pub(super) fn add(&mut self, payload: u32) {
        self.records = self.records.saturating_add(1);
        let bytes = record_bytes(payload as usize);
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub(super) fn subtract(&mut self, other: LiveRecords) {
        self.records = self.records.saturating_sub(other.records);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }
}

impl Released {
    /// Marks the record of an entry as no longer needed.
    pub fn add(&mut self, meta: &EntryMeta) {
        match meta.location {
            EntryLocation::Synced { segment, .. } | EntryLocation::Corrupt { segment, .. } => {
                self.written.entry(segment).or_default().add(meta.length);
            }
            EntryLocation::Pending { append_id } => self.pending.push(append_id),
        }
    }
}

/// The entries of one group: all those after `purged`, without gaps.
#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    purged: LogPosition,
    metas: VecDeque<EntryMeta>,
}

impl Entries {
    /// Returns the last purged position; index 0 if nothing was purged.
    pub fn purged(&self) -> LogPosition {
        self.purged
    }

    /// Returns the index of the first entry, or of the next one if there are none.
    pub fn first_index(&self) -> LogIndex {
        LogIndex(self.purged.index.0.saturating_add(1))
    }

    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.purged.index.0.saturating_add(self.metas.len() as u64))
    }

    /// Returns the position of the last entry, or `purged` if there are none.
    pub fn last(&self) -> LogPosition {
        self.position(self.last_index()).unwrap_or(self.purged)
    }

    fn offset_of(&self, index: LogIndex) -> Option<usize> {
        let offset = index.0.checked_sub(self.first_index().0)?;
        usize::try_from(offset)
            .ok()
            .filter(|at| *at < self.metas.len())
    }

    /// Returns the number of entries up to and including an index.
    fn count_up_to(&self, index: LogIndex) -> usize {
        let count = index.0.saturating_sub(self.purged.index.0);
        count.min(self.metas.len() as u64) as usize
    }

    pub fn get(&self, index: LogIndex) -> Option<&EntryMeta> {
        self.metas.get(self.offset_of(index)?)
    }

    pub fn get_mut(&mut self, index: LogIndex) -> Option<&mut EntryMeta> {
        let at = self.offset_of(index)?;
        self.metas.get_mut(at)
    }

    pub fn position(&self, index: LogIndex) -> Option<LogPosition> {
        let meta = self.get(index)?;
        Some(LogPosition {
            term: meta.term,
            leader: meta.leader,
            index,
        })
    }

    pub fn iter(&self) -> impl Iterator<Item = (LogIndex, &EntryMeta)> {
        (self.first_index().0..).map(LogIndex).zip(&self.metas)
    }

    /// Returns the payload bytes of the entries after `index`.
    pub fn bytes_after(&self, index: LogIndex) -> u64 {
        let later = self.metas.range(self.count_up_to(index)..);
        later.fold(0, |sum, meta| sum.saturating_add(u64::from(meta.length)))
    }

    /// Returns the last entry that is stored in a segment before `segment`.
    pub fn last_before(&self, segment: u64) -> Option<LogIndex> {
        let lies_before =
            |meta: &EntryMeta| meta.location.on_disk().is_some_and(|(at, _)| at < segment);
        let last = self.metas.iter().rposition(lies_before)?;
        Some(LogIndex(self.purged.index.0 + 1 + last as u64))
    }

    pub fn push(&mut self, meta: EntryMeta) {
        self.metas.push_back(meta);
    }

    /// Drops the entries after `index`.
    pub fn truncate(&mut self, index: LogIndex) -> Released {
        let keep = self.count_up_to(index);
        let mut released = Released::default();
        for meta in self.metas.drain(keep..) {
            released.add(&meta);
        }
        released
    }

    /// Drops the entries up to `upto`; all of them if it is past the last one.
    pub fn purge(&mut self, upto: LogPosition) -> Released {
        let mut released = Released::default();
        if upto.index < self.purged.index {
            return released;
        }
        let count = self.count_up_to(upto.index);
        for meta in self.metas.drain(..count) {
            released.add(&meta);
        }
        // A group that was busy once would otherwise keep megabytes while it is idle.
        self.metas.shrink_to(2 * self.metas.len());
        self.purged = upto;
        released
    }

    /// Makes the log end at `last`, by truncating it or by adding missing entries. Of the added
    /// entries, only the last has a known term and leader.
    pub fn set_last(&mut self, last: LogPosition) {
        if last.index <= self.last_index() {
            self.truncate(last.index);
            if self.last_index() == last.index && self.last() != last {
                match self.metas.back_mut() {
                    Some(meta) if !meta.identified => {
                        meta.term = last.term;
                        meta.leader = last.leader;
                        meta.identified = true;
                    }
                    // Both the truncation record and the entries appended after it are lost.
                    _ => {
                        self.metas.pop_back();
                        self.invalidate_below_term(last.term);
                    }
                }
            }
        }
        if self.last_index() < last.index {
            self.fill(LogIndex(last.index.0.saturating_sub(1)));
            self.push(EntryMeta::missing(last.term, last.leader, true));
        }
    }

    /// Adds missing entries with unknown term and leader, up to `index`.
    pub fn fill(&mut self, index: LogIndex) {
        while self.last_index() < index {
            self.push(EntryMeta::missing(0, 0, false));
        }
    }

    /// Infers the term and leader of unidentified entries if their neighbours on both sides agree.
    /// This is sound because terms never decrease along a log and each term has one leader.
    pub fn infer_identities(&mut self) {
        let mut before = Some((self.purged.term, self.purged.leader));
        let mut at = 0;
        while at < self.metas.len() {
            if self.metas[at].identified {
                before = Some((self.metas[at].term, self.metas[at].leader));
                at += 1;
                continue;
            }
            let run = self
                .metas
                .iter()
                .skip(at)
                .take_while(|s| !s.identified)
                .count();
            let after = self.metas.get(at + run).map(|s| (s.term, s.leader));
            for meta in self.metas.range_mut(at..at + run) {
                if let Some((term, leader)) = after.filter(|_| before == after) {
                    meta.term = term;
                    meta.leader = leader;
                    meta.identified = true;
                }
            }
            at += run;
        }
    }

    /// Marks every entry with a term below `term` as corrupt and unidentified. Used when a
    /// truncation record is lost, so it is unknown which of these entries it dropped.
    pub fn invalidate_below_term(&mut self, term: u64) {
        for meta in self
            .metas
            .iter_mut()
            .filter(|meta| meta.identified && meta.term < term)
        {
            let (segment, offset) = meta.location.on_disk().unwrap_or_default();
            meta.location = EntryLocation::Corrupt { segment, offset };
            meta.identified = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition {
            term,
            leader: 1,
            index: LogIndex(index),
        }
    }

    fn entry_meta(term: u64, segment: u64) -> EntryMeta {
        EntryMeta {
            term,
            leader: 1,
            location: EntryLocation::Synced { segment, offset: 0 },
            length: 1,
            identified: true,
        }
    }

    #[test]
    fn truncation_and_purge_release_the_dropped_records() {
        let mut log = Entries::default();
        log.purge(at(0, 1));
        (1..=6).for_each(|i| log.push(entry_meta(1, 1 + i / 4)));
        assert_eq!(
            (log.first_index(), log.last_index()),
            (LogIndex(2), LogIndex(7))
        );
        assert_eq!(log.bytes_after(LogIndex(4)), 3);
        assert_eq!(log.bytes_after(LogIndex(0)), 6);
        assert_eq!(log.bytes_after(LogIndex(90)), 0);
        let released = log.truncate(LogIndex(5));
        assert_eq!(released.written[&2].records, 2);
        let released = log.purge(at(1, 4));
        assert_eq!(
            (released.written[&1].records, released.written[&1].bytes),
            (3, 384)
        );
        assert_eq!(log.last(), at(1, 5));
        log.purge(at(3, 90));
        assert_eq!((log.last(), log.first_index()), (at(3, 90), LogIndex(91)));
    }

    #[test]
    fn purge_frees_the_memory_of_the_dropped_entries() {
        let mut log = Entries::default();
        (0..100_000).for_each(|_| log.push(entry_meta(1, 1)));
        log.purge(at(1, 99_990));
        assert!(log.metas.capacity() <= 20, "{}", log.metas.capacity());
    }

    #[test]
    fn missing_entry_between_equal_neighbours_is_identified() {
        let mut log = Entries::default();
        log.push(entry_meta(3, 1));
        log.set_last(at(3, 4));
        log.push(entry_meta(5, 1));
        log.infer_identities();
        let identified: Vec<_> = log.iter().map(|(_, s)| (s.term, s.identified)).collect();
        assert_eq!(
            identified,
            [(3, true), (3, true), (3, true), (3, true), (5, true)]
        );
        let mut log = Entries::default();
        log.push(entry_meta(3, 1));
        log.set_last(at(4, 3));
        log.infer_identities();
        assert!(!log.get(LogIndex(2)).unwrap().identified);
        assert!(log.get(LogIndex(3)).unwrap().identified);
    }
}
