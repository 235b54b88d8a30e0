//! The memtable: an ordered multi-version map, in which each value carries the sequence number of
//! the publish that wrote it. Used only by `MetaStore` and its read views.
//!
//! A flush rewrites every page of the engine that one of its keys falls into. The more keys share a
//! flush, the more share a page, so the memtable is compact: the records are in an [`Arena`], and
//! the [`Index`] holds little more than their addresses.

use crate::meta::arena::{Address, Arena, Record};
use crate::meta::index::Index;
use bytes::{Bytes, BytesMut};
use parking_lot::RwLock;
use std::collections::BTreeMap;

/// A memtable that publishes write to and read views read from.
pub(super) type SharedMemtable = RwLock<Memtable>;

/// Memory of an entry in `Memtable::older`, without its key.
const OLDER_ENTRY_BYTES: usize = 96;

#[derive(Default)]
pub(super) struct Memtable {
    arena: Arena,
    /// The newest version of each key.
    index: Index,
    /// Older versions that an open read view can still see, oldest first. Almost always empty.
    older: BTreeMap<Box<[u8]>, Vec<Address>>,
    older_bytes: usize,
}

impl Memtable {
    /// Returns an empty memtable that reuses the memory of this one, once it is dropped.
    pub fn successor(&self) -> Memtable {
        Memtable {
            arena: self.arena.successor(),
            ..Memtable::default()
        }
    }

    /// Takes the memory that earlier memtables have left for this one.
    pub fn take_free_blocks(&self) -> Vec<Vec<u8>> {
        self.arena.take_free_blocks()
    }

    /// Returns the approximate memory use in bytes.
    pub fn bytes(&self) -> usize {
        self.arena.bytes() + self.index.bytes() + self.older_bytes
    }

    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// Writes a record. Keeps the previous version only if one of `views` can see it (invariant 3).
    pub fn insert(&mut self, record: Record<'_>, views: &BTreeMap<u64, usize>) {
        let position = match self.index.search(&self.arena, record.key) {
            Ok(position) => position,
            Err(position) => {
                let address = self.arena.push(record);
                return self.index.insert(&self.arena, position, address);
            }
        };
        let previous = self.index.get(position);
        let had_value = self.arena.get(previous).value.is_some();
        let is_visible = |from: u64, to: u64| from < to && views.range(from..to).next().is_some();
        if !is_visible(self.arena.get(previous).sequence, record.sequence) {
            let address = self.arena.replace(previous, record);
            return self.index.set(&self.arena, position, address, had_value);
        }
        let older = self.older.entry(record.key.into()).or_insert_with(|| {
            self.older_bytes += record.key.len() + OLDER_ENTRY_BYTES;
            Vec::new()
        });
        older.push(previous);
        // A view sees a version until the next one.
        let mut until = record.sequence;
        for at in (0..older.len()).rev() {
            let from = self.arena.get(older[at]).sequence;
            if !is_visible(from, until) {
                older.remove(at);
            }
            until = from;
        }
        let address = self.arena.push(record);
        self.index.set(&self.arena, position, address, had_value);
    }

    /// Returns the newest version at or before `sequence` of the key whose newest record is given.
    fn as_of<'a>(&'a self, newest: Record<'a>, sequence: u64) -> Option<Record<'a>> {
        if newest.sequence <= sequence {
            return Some(newest);
        }
        let older = self.older.get(newest.key)?.iter().rev();
        older
            .map(|at| self.arena.get(*at))
            .find(|record| record.sequence <= sequence)
    }

    /// Returns the value of a key as of `sequence`; the outer `None` if this memtable has no such
    /// version.
    pub fn get(&self, key: &[u8], sequence: u64) -> Option<Option<&[u8]>> {
        let position = self.index.search(&self.arena, key).ok()?;
        let newest = self.arena.get(self.index.get(position));
        Some(self.as_of(newest, sequence)?.value)
    }

    /// Copies the keys in `from..to` with their values as of `sequence`, and stops once it has
    /// `bytes_max` bytes. Also returns whether there may be more. The start is exclusive if
    /// `from.1` is true.
    ///
    /// Deletions below `deletions_from` are left out, and take next to no time. A table of short-lived
    /// records, such as intents, consists of little else.
    pub fn range(
        &self,
        from: (&[u8], bool),
        to: &[u8],
        deletions_from: &[u8],
        sequence: u64,
        bytes_max: usize,
    ) -> (Vec<(Bytes, Option<Bytes>)>, bool) {
        let position = match self.index.search(&self.arena, from.0) {
            Ok(position) if from.1 => position.next(),
            Ok(position) | Err(position) => position,
        };
        let visible = (self.index.iter_from(position, (deletions_from, sequence)))
            .map(|at| self.arena.get(at))
            .take_while(|newest| newest.key < to)
            .filter_map(|newest| self.as_of(newest, sequence))
            .filter(|record| record.value.is_some() || record.key >= deletions_from);
        let mut found = Vec::new();
        let mut bytes = 0;
        for record in visible {
            found.push(record);
            bytes += record.payload_bytes();
            if bytes >= bytes_max {
                break;
            }
        }
        let mut buffer = BytesMut::with_capacity(bytes);
        let mut copy = |part: &[u8]| {
            buffer.extend_from_slice(part);
            buffer.split().freeze()
        };
        let copies = (found.iter()).map(|record| (copy(record.key), record.value.map(&mut copy)));
        (copies.collect(), bytes >= bytes_max)
    }

    /// Returns the newest version of every key, in order.
    pub fn newest(&self) -> impl Iterator<Item = Record<'_>> {
        self.index.iter().map(|at| self.arena.get(at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    type Model = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

    /// Reads everything in steps, as a scan does.
    fn scan(memtable: &Memtable, deletions_from: &[u8], sequence: u64) -> Model {
        let mut all = Model::new();
        let mut from = (Bytes::new(), false);
        loop {
            let (found, more) =
                memtable.range((&from.0, from.1), &[0xff], deletions_from, sequence, 500);
            for (key, value) in found {
                assert!(from.0 < key, "keys come in order, once");
                all.insert(key.to_vec(), value.map(Vec::from));
                from = (key, true);
            }
            if !more {
                return all;
            }
        }
    }

    /// A key, the length of its value, and what happens to the views afterwards.
    fn change() -> impl Strategy<Value = (u16, Option<usize>, u8)> {
        let key = prop_oneof![3 => 0u16..2_000, 1 => 0u16..4];
        let length = prop_oneof![50 => 0usize..40, 1 => 20_000usize..50_000];
        (key, proptest::option::weighted(0.9, length), any::<u8>())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn views_keep_their_state_across_leaves_and_blocks(
            changes in proptest::collection::vec(change(), 1..3_000),
        ) {
            let mut memtable = Memtable::default();
            let mut model = Model::new();
            let mut views = BTreeMap::new();
            let mut states = BTreeMap::new();
            for (sequence, (key, length, then)) in (1u64..).zip(changes) {
                let key = &key.to_be_bytes()[..];
                let value = length.map(|length| vec![sequence as u8; length]);
                memtable.insert(Record { sequence, key, value: value.as_deref() }, &views);
                model.insert(key.to_vec(), value);
                if then < 2 {
                    views.insert(sequence, 1);
                    states.insert(sequence, model.clone());
                } else if then == 2 && let Some(&view) = views.keys().nth(views.len() / 2) {
                    views.remove(&view);
                    states.remove(&view);
                }
            }
            assert!(memtable.newest().map(|it| it.key).eq(model.keys().map(Vec::as_slice)));
            states.insert(u64::MAX, model);
            for (sequence, state) in &states {
                assert!(scan(&memtable, &[], *sequence) == *state, "at {sequence}");
                for key in (0u16..2_000).map(u16::to_be_bytes) {
                    let expected = state.get(&key[..]).map(Option::as_deref);
                    assert_eq!(memtable.get(&key, *sequence), expected);
                }
            }
        }
    }

    #[test]
    fn a_scan_skips_unneeded_deletions_but_no_value_that_it_can_see() {
        let mut memtable = Memtable::default();
        let views = BTreeMap::from([(1, 1)]);
        let keys = Vec::from_iter((0u16..5_000).map(u16::to_be_bytes));
        let kept = &keys[2_500];
        for (sequence, value) in [(1, Some(&b"x"[..])), (2, None)] {
            for key in keys.iter().filter(|key| value.is_some() || *key != kept) {
                let record = Record {
                    sequence,
                    key,
                    value,
                };
                memtable.insert(record, &views);
            }
        }
        let bound = &keys[4_000];
        assert_eq!(scan(&memtable, bound, 1).len(), keys.len());
        let expected = [kept].into_iter().chain(&keys[4_000..]);
        assert!(scan(&memtable, bound, 2).keys().eq(expected));
        let (Ok(first) | Err(first)) = memtable.index.search(&memtable.arena, &[]);
        let visited = memtable.index.iter_from(first, (bound, 2)).count();
        assert!(visited < 1_000 + 2 * 256, "{visited}");
    }

    #[test]
    fn a_memtable_reuses_the_blocks_of_a_dropped_one_until_they_are_taken() {
        let fill = |memtable: &mut Memtable, records: u16| {
            for key in (0..records).map(u16::to_be_bytes) {
                let record = Record {
                    sequence: 1,
                    key: &key,
                    value: Some(&[7; 30_000]),
                };
                memtable.insert(record, &BTreeMap::new());
            }
        };
        let mut first = Memtable::default();
        fill(&mut first, 80);
        let mut second = first.successor();
        drop(first);
        fill(&mut second, 16);
        assert_eq!(second.get(&[0, 15], 1), Some(Some(&[7; 30_000][..])));
        // A block takes eight of these records.
        assert_eq!(second.take_free_blocks().len(), 8);
        assert!(second.take_free_blocks().is_empty());
    }

    #[test]
    fn a_record_costs_little_more_than_its_bytes() {
        let mut memtable = Memtable::default();
        for sequence in 0u64..20_000 {
            let key = &sequence.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()[..];
            let value = Some(&[7; 72][..]);
            let record = Record {
                sequence,
                key,
                value,
            };
            memtable.insert(record, &BTreeMap::new());
        }
        assert!(memtable.bytes() < 20_000 * (80 + 41));
    }
}
