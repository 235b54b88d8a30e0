//! Pure: chooses the next pack to compact, by its dead bytes and the free space of its disk.
//!
//! To free a pack of which a share `d` is dead, compaction copies `(1 - d) / d` bytes for each byte that it
//! frees. Waiting makes that cheaper, so it waits as long as the disk has space.

use crate::chunks::index::rows::PackRow;
use crate::chunks::layout::data_start;
use crate::reserve::LOW_SPACE_BYTES;
use dfs_core::limits::MIB;
use std::collections::BTreeMap;

/// The dead share at which a disk with free space compacts a pack: one byte is copied for each freed.
const DEAD_PERCENT_MAX: u64 = 50;
/// The same on request: at most 9 bytes.
const DEAD_PERCENT_REQUESTED: u64 = 10;
/// The same on a full disk: at most 19 bytes.
const DEAD_PERCENT_MIN: u64 = 5;
/// A disk with free space does not close its active pack for less, or a few short-lived chunks would
/// each cost a new pack.
const ACTIVE_DEAD_BYTES_MIN: u64 = 4 * MIB;

/// What a disk's packs are compared with.
#[derive(Clone, Copy)]
pub(super) struct Conditions {
    /// The size of the file system, and what is free there.
    pub total_bytes: u64,
    pub available_bytes: u64,
    /// The operator has asked for the space.
    pub is_requested: bool,
    pub active_pack: Option<u64>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Pack(u64),
    /// The smallest of the packs that are due needs this many free bytes.
    NoSpace(u64),
    Nothing,
}

/// Returns whether any conditions make this pack due.
pub(super) fn is_candidate(row: &PackRow) -> bool {
    row.records > 0 && dead_percent(row) >= DEAD_PERCENT_MIN
}

/// Returns the most dead of these candidates that is due, and whose live records fit on the disk.
pub(super) fn choose(candidates: &BTreeMap<u64, PackRow>, conditions: Conditions) -> Choice {
    let threshold = conditions.dead_percent_min();
    let is_due = |pack: u64, row: &PackRow| {
        let is_spared = conditions.active_pack == Some(pack)
            && threshold > DEAD_PERCENT_REQUESTED
            && row.dead_bytes < ACTIVE_DEAD_BYTES_MIN;
        dead_percent(row) >= threshold && !is_spared
    };
    let due = candidates.iter().filter(|(pack, row)| is_due(**pack, row));
    let fits = |(_, row): &(&u64, &PackRow)| needed_bytes(row) <= conditions.available_bytes;
    let best = (due.clone().filter(fits)).min_by_key(|(_, row)| 100 - dead_percent(row));
    if let Some((pack, _)) = best {
        return Choice::Pack(*pack);
    }
    let needed = due.map(|(_, row)| needed_bytes(row)).min();
    needed.map_or(Choice::Nothing, Choice::NoSpace)
}

impl Conditions {
    /// Returns twice the free share of the disk, within the bounds. A data directory is full at
    /// `LOW_SPACE_BYTES`, and a chunk disk at less.
    fn dead_percent_min(self) -> u64 {
        let free = self.available_bytes.saturating_sub(LOW_SPACE_BYTES);
        let percent = free / (self.total_bytes / 200).max(1);
        let percent_max = if self.is_requested {
            DEAD_PERCENT_REQUESTED
        } else {
            DEAD_PERCENT_MAX
        };
        percent.clamp(DEAD_PERCENT_MIN, percent_max)
    }
}

fn record_bytes(row: &PackRow) -> u64 {
    row.end.saturating_sub(data_start(row.slots))
}

/// Returns 100 only if no record is live. The counted bytes of a corrupt pack may not add up.
fn dead_percent(row: &PackRow) -> u64 {
    if row.dead_records >= row.records {
        return 100;
    }
    (row.dead_bytes.saturating_mul(100) / record_bytes(row).max(1)).min(99)
}

/// Returns the space for the copies of a pack's live records, which may start a new pack.
fn needed_bytes(row: &PackRow) -> u64 {
    if row.dead_records >= row.records {
        return 0;
    }
    let live = record_bytes(row).saturating_sub(row.dead_bytes);
    // The copies may be padded differently.
    live + live / 64 + data_start(row.slots)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOTAL: u64 = 1_000 << 30;

    /// Chooses among packs of 100 records of 1 MiB, each given by its dead ones. The last is active.
    fn choice(dead: &[u32], available: u64, is_requested: bool) -> Choice {
        let row = |dead: &u32| PackRow {
            end: data_start(0) + 100 * MIB,
            records: 100,
            dead_records: *dead,
            dead_bytes: u64::from(*dead) * MIB,
            ..PackRow::default()
        };
        let mut rows = BTreeMap::from_iter((0..).zip(dead.iter().map(row)));
        rows.retain(|_, row| is_candidate(row));
        let conditions = Conditions {
            total_bytes: TOTAL,
            available_bytes: available,

            is_requested,
            active_pack: Some(dead.len() as u64 - 1),
        };
        choose(&rows, conditions)
    }

    #[test]
    fn the_share_that_must_be_dead_falls_with_the_free_space_and_on_request() {
        for (free_percent, routine, requested) in [(90, 50, 10), (10, 20, 10), (4, 8, 8), (0, 5, 5)]
        {
            let available = LOW_SPACE_BYTES + TOTAL / 100 * free_percent;
            for (dead, is_requested) in [(routine, false), (requested, true)] {
                assert_eq!(choice(&[dead], available, is_requested), Choice::Pack(0));
                assert_eq!(
                    choice(&[dead - 1], available, is_requested),
                    Choice::Nothing
                );
            }
        }
    }

    #[test]
    fn the_most_dead_pack_comes_first_and_none_starts_without_space() {
        assert_eq!(choice(&[20, 60, 40], 500 * MIB, false), Choice::Pack(1));
        assert_eq!(choice(&[99, 100, 40], 0, false), Choice::Pack(1));
        let Choice::NoSpace(needed) = choice(&[20, 60, 40], 40 * MIB, false) else {
            panic!("the live records alone take that much");
        };
        assert_eq!(choice(&[20, 60, 40], needed, false), Choice::Pack(1));
    }
}
