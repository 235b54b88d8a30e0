//! Pure: rebuilds every group's state from the segments, in order, and classifies corruption as
//! synced, never synced or undecidable. Called when the log is opened.
//!
//! The "Recovery" section of the log's module documentation gives the rules.

use crate::wal::format::{DirectoryRow, GroupMeta, Kind, RECORDS_OFFSET, SECTOR, UNKNOWN_GROUPS};
use crate::wal::index::{Entries, EntryLocation, EntryMeta};
use crate::wal::recovery::classify::{
    ExtentClass, classify, first_batch, is_checkpoint, is_checkpoint_only, is_unused, sequences,
    synced_end, synced_up_to,
};
use crate::wal::recovery::scan::{self, Extent, Piece, ScannedRecord, SegmentInput};
use crate::wal::types::{LogPosition, TornTail};
use bytes::Bytes;
use dfs_core::types::{GroupId, LogIndex};
use std::collections::BTreeMap;

/// Maximum number of corruption descriptions kept for logging; the rest are dropped.
const NOTES_MAX: usize = 64;

/// The loss of synced records, which may have included a vote.
const LOST_VOTE: TornTail = TornTail {
    vote_may_be_lost: true,
    unwritten: false,
    lost_to: None,
};

/// A group's state as replayed so far.
#[derive(Clone, Debug, Default)]
pub(super) struct RecoveredGroup {
    pub entries: Entries,
    pub meta: GroupMeta,
}

/// Replays segments one at a time. Its fields are the result once [`Replay::finish`] has run.
#[derive(Default)]
pub(super) struct Replay {
    pub groups: BTreeMap<GroupId, RecoveredGroup>,
    /// Set if records were lost and their groups are unknown.
    torn_tail_of_all: Option<TornTail>,
    /// Greater than every batch sequence number seen.
    pub next_batch: u64,
    /// End offset of the valid bytes in the last segment; anything after it is ignored.
    pub end: u64,
    /// True if the sector that contains `end` has non-zero valid bytes, which shows that it was not
    /// wiped. A further batch would have started in that sector, so there was none.
    pub end_is_certain: bool,
    /// The data up to this offset was synced. The data from here to `end` may be only in the page
    /// cache.
    pub synced_end: u64,
    /// True if the last segment holds two intact checkpoint copies and has never held anything
    /// else.
    pub checkpoint_only: bool,
    /// Descriptions of the corruption found, for logging.
    pub notes: Vec<String>,
}

impl Replay {
    /// Replays the next segment.
    pub fn replay_segment(&mut self, input: &SegmentInput) {
        let extents = scan::extents(scan::pieces(&input.file, input.seed, input.limit));
        self.track_sequences(input, &extents);
        let first_batch = first_batch(input, &extents);
        let sequences = sequences(&extents, first_batch);
        let data = extents
            .iter()
            .zip(&sequences)
            .position(|(extent, sequence)| !is_checkpoint(extent, *sequence, first_batch))
            .unwrap_or(extents.len());
        self.load_checkpoint(input, &extents[..data]);
        let synced = synced_up_to(&extents, first_batch);
        let classes = classify(input, &extents, &sequences, synced);
        self.synced_end = synced_end(&extents, &sequences, synced);
        self.checkpoint_only = is_checkpoint_only(input, &extents, data);
        self.end = RECORDS_OFFSET;
        let mut torn = false;
        for (at, extent) in extents.iter().enumerate() {
            let unused = at + 1 == extents.len() && is_unused(input, extent);
            if !torn && !unused {
                self.end = extent.end.min(input.limit);
            }
            if at < data || unused {
                continue;
            }
            match classes[at] {
                ExtentClass::Synced => self.replay_synced(input, extent, sequences[at]),
                ExtentClass::Unsynced => self.replay_records(input, extent),
                ExtentClass::Torn => {
                    let valid_end = self.replay_torn(input, extent);
                    if !torn {
                        self.end = valid_end;
                    }
                    torn = true;
                }
            }
        }
        let sector = self.end - self.end % SECTOR as u64;
        self.end_is_certain = !scan::is_zeroed(&input.file, sector, self.end);
    }

    /// Returns the state at the end of the log.
    pub fn finish(mut self) -> Replay {
        if self.torn_tail_of_all.is_some() {
            self.groups.entry(UNKNOWN_GROUPS).or_default();
        }
        for group in self.groups.values_mut() {
            if let Some(torn_tail) = self.torn_tail_of_all {
                merge_torn_tail(&mut group.meta.torn_tail, torn_tail);
            }
            group.entries.infer_identities();
            group.meta.purged = group.entries.purged();
            group.meta.last = group.entries.last();
        }
        // Unwritten data was never acknowledged, so no unknown group lost anything. This torn tail
        // would never be cleared, and would keep the next startup from recognizing a transient read
        // failure.
        let unknown = self.groups.get(&UNKNOWN_GROUPS);
        if unknown.is_some_and(|group| {
            group
                .meta
                .torn_tail
                .is_none_or(|torn_tail| torn_tail.unwritten)
        }) {
            self.groups.remove(&UNKNOWN_GROUPS);
        }
        self.synced_end = self.synced_end.min(self.end);
        self
    }

    /// Records a finding about a segment.
    pub fn note(&mut self, segment: u64, what: &str) {
        if self.notes.len() < NOTES_MAX {
            self.notes.push(format!("segment {segment:016x}: {what}"));
        }
    }

    /// Gives all groups a torn tail, because lost records may belong to any of them.
    pub fn mark_all_torn(&mut self, unwritten: bool) {
        let torn_tail = TornTail {
            unwritten,
            ..LOST_VOTE
        };
        merge_torn_tail(&mut self.torn_tail_of_all, torn_tail);
    }

    fn track_sequences(&mut self, input: &SegmentInput, extents: &[Extent]) {
        // The two checkpoint copies use two sequence numbers.
        let declared = input.header.map_or(0, |h| h.first_batch.saturating_add(1));
        let seen = extents
            .iter()
            .flat_map(Extent::records)
            .map(|found| found.header.batch)
            .chain(extents.iter().filter_map(|s| s.head.map(|h| h.sequence)))
            .fold(declared, u64::max);
        self.next_batch = self.next_batch.max(seen.saturating_add(1));
    }

    /// Loads the checkpoint at the start of a segment, combining the intact records of both copies.
    fn load_checkpoint(&mut self, input: &SegmentInput, copies: &[Extent]) {
        let mut meta: BTreeMap<GroupId, GroupMeta> = BTreeMap::new();
        for found in copies.iter().flat_map(Extent::records) {
            let read = found.payload.as_deref().and_then(GroupMeta::decode);
            if let (Kind::Checkpoint, Some(read)) = (found.header.kind, read) {
                meta.insert(found.header.group, read);
            }
        }
        let expected = copies.iter().find_map(|copy| copy.head).map(|h| h.records);
        if expected == Some(meta.len() as u64) {
            self.groups.retain(|group, _| meta.contains_key(group));
            self.torn_tail_of_all = None;
        } else {
            self.note(input.number, "both copies of the checkpoint are corrupt");
            self.mark_all_torn(false);
        }
        for (group, read) in meta {
            let group = self.groups.entry(group).or_default();
            group.entries.purge(read.purged);
            group.entries.set_last(read.last);
            group.meta = read;
        }
    }

    fn replay_records(&mut self, input: &SegmentInput, extent: &Extent) {
        for found in extent.records() {
            self.replay_record(input, found);
        }
    }

    /// Replays an extent that was synced, so anything missing from it is corruption.
    fn replay_synced(&mut self, input: &SegmentInput, extent: &Extent, sequence: u64) {
        let gap = extent
            .pieces
            .iter()
            .any(|piece| matches!(piece, Piece::Gap { .. }));
        let rows = extent.rows.as_ref().filter(|_| extent.end <= input.limit);
        if !gap || extent.lost_only_its_header(sequence) {
            return self.replay_records(input, extent);
        }
        let at = extent.first_corrupt_offset().unwrap_or(extent.start);
        self.note(input.number, &format!("records at offset {at} are corrupt"));
        for row in rows.into_iter().flatten() {
            // The lost records may include a truncation at this index.
            if let (Some(group), true) = (self.groups.get_mut(&row.group), row.first.0 > 0) {
                group
                    .entries
                    .truncate(LogIndex(row.first.0.saturating_sub(1)));
            }
        }
        self.replay_records(input, extent);
        match rows {
            Some(rows) => rows.iter().for_each(|row| self.reconcile(extent, row)),
            None => self.mark_all_torn(false),
        }
    }

    /// Sets a group to the state that the directory of a corrupt batch records for it.
    fn reconcile(&mut self, extent: &Extent, row: &DirectoryRow) {
        if row.removed {
            self.groups.remove(&row.group);
            return;
        }
        let group = self.groups.entry(row.group).or_default();
        group.entries.purge(row.purged);
        group.entries.set_last(row.last);
        if row.vote && !has_vote(extent, row.group) {
            merge_torn_tail(&mut group.meta.torn_tail, LOST_VOTE);
        }
    }

    /// Replays the last write, which is incomplete. Keeps the records before the corruption and
    /// every intact vote, and gives a torn tail to the groups that lost records. Returns the end of
    /// the valid bytes.
    fn replay_torn(&mut self, input: &SegmentInput, extent: &Extent) -> u64 {
        let valid_end = extent.first_corrupt_offset().unwrap_or(input.limit);
        let mut corrupt = extent.pieces.iter().filter(|piece| piece.is_corrupt());
        let unwritten = corrupt.any(|piece| scan::looks_unwritten(&input.file, piece));
        self.note(
            input.number,
            &format!("the last write is incomplete from offset {valid_end} on"),
        );
        let Some(rows) = &extent.rows else {
            let votes = extent.records().filter(|f| f.header.kind == Kind::Vote);
            votes.for_each(|found| self.replay_if_intact(input, found));
            self.mark_all_torn(unwritten);
            return extent.start;
        };
        let mut kept: BTreeMap<GroupId, u32> = BTreeMap::new();
        for found in extent.records() {
            if found.offset < valid_end {
                *kept.entry(found.header.group).or_default() += 1;
                self.replay_record(input, found);
            } else if found.header.kind == Kind::Vote {
                self.replay_if_intact(input, found);
            }
        }
        for row in rows {
            let complete = kept.get(&row.group) == Some(&row.records);
            if complete || !row.acknowledged {
                continue;
            }
            let torn_tail = TornTail {
                vote_may_be_lost: row.vote && !has_vote(extent, row.group),
                unwritten,
                lost_to: (row.first.0 > 0).then_some(row.last.index),
            };
            let group = self.groups.entry(row.group).or_default();
            merge_torn_tail(&mut group.meta.torn_tail, torn_tail);
        }
        valid_end
    }

    fn replay_if_intact(&mut self, input: &SegmentInput, found: &ScannedRecord) {
        if found.payload.is_some() {
            self.replay_record(input, found);
        }
    }

    fn replay_record(&mut self, input: &SegmentInput, found: &ScannedRecord) {
        let header = &found.header;
        match header.kind {
            Kind::Batch | Kind::Checkpoint => {}
            Kind::Remove => {
                self.groups.remove(&header.group);
            }
            Kind::Entry | Kind::Rewrite => self.replay_entry(input, found),
            Kind::Truncate | Kind::Purge => {
                let group = self.groups.entry(header.group).or_default();
                if header.kind == Kind::Purge {
                    group.entries.purge(header.position);
                } else {
                    group.entries.set_last(header.position);
                }
            }
            Kind::Vote | Kind::Committed | Kind::ClearTornTail => {
                let group = self.groups.entry(header.group).or_default();
                match &found.payload {
                    // Copy the payload, so that it does not keep the segment's buffer alive.
                    Some(payload) => group.meta.apply(
                        header.kind,
                        header.position,
                        &Bytes::copy_from_slice(payload),
                    ),
                    None if header.kind == Kind::Vote => {
                        merge_torn_tail(&mut group.meta.torn_tail, LOST_VOTE);
                        let what = format!(
                            "vote of group {} is corrupt at byte {}",
                            header.group, found.offset
                        );
                        self.note(input.number, &what);
                    }
                    None => {}
                }
            }
        }
    }

    fn replay_entry(&mut self, input: &SegmentInput, found: &ScannedRecord) {
        let header = &found.header;
        let LogPosition {
            term,
            leader,
            index,
        } = header.position;
        // Segments are smaller than 4 GiB (`WalOptions::check`); a larger file is rejected at open.
        let offset = u32::try_from(found.offset).unwrap_or(u32::MAX);
        let segment = input.number;
        let location = if found.payload.is_some() {
            EntryLocation::Synced { segment, offset }
        } else {
            EntryLocation::Corrupt { segment, offset }
        };
        let entry_meta = EntryMeta {
            term,
            leader,
            location,
            length: header.length,
            identified: true,
        };
        let entries = &mut self.groups.entry(header.group).or_default().entries;
        if header.kind == Kind::Rewrite {
            if let Some(old) = entries.get_mut(index) {
                let same = !old.identified || (old.term, old.leader) == (term, leader);
                if same && (found.payload.is_some() || !old.identified) {
                    *old = entry_meta;
                }
            }
        } else if index > entries.purged().index {
            if index <= entries.last_index() {
                entries.truncate(LogIndex(index.0.saturating_sub(1)));
                entries.invalidate_below_term(term);
            }
            entries.fill(LogIndex(index.0.saturating_sub(1)));
            entries.push(entry_meta);
        }
        if found.payload.is_none() {
            let what = format!(
                "entry {index} of group {} is corrupt at byte {}",
                header.group, found.offset
            );
            self.note(input.number, &what);
        }
    }
}

/// Merges a torn tail into a group's existing one.
fn merge_torn_tail(known: &mut Option<TornTail>, more: TornTail) {
    *known = Some(match *known {
        None => more,
        Some(old) => TornTail {
            vote_may_be_lost: old.vote_may_be_lost || more.vote_may_be_lost,
            unwritten: old.unwritten && more.unwritten,
            lost_to: old.lost_to.max(more.lost_to),
        },
    });
}

fn has_vote(extent: &Extent, group: GroupId) -> bool {
    extent.records().any(|found| {
        found.header.kind == Kind::Vote && found.header.group == group && found.payload.is_some()
    })
}
