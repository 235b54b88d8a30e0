//! Pure: the index of a memtable, which orders the addresses of its records by key.
//!
//! It is a B+-tree of two levels. The keys themselves are in the [`Arena`], where reading one is
//! usually a cache miss. So each leaf has a copy of its lower bound (a fence key), and keeps four
//! bytes of each key: those after the prefix that all its keys share. A search reads a key from the
//! arena only if these bytes are equal. Source: G. Graefe, "Modern B-Tree Techniques" (2011), on
//! fence keys, prefix truncation and "poor man's normalized keys".

use crate::meta::arena::{Address, Arena, Record};
use std::cmp::Ordering;

/// Entries in one leaf. An insertion moves half of them on average.
const LEAF_KEYS_MAX: usize = 256;
/// Memory per key: an entry in a leaf that may be half empty.
const BYTES_PER_KEY: usize = 2 * size_of::<Entry>();

/// The address of the newest record of each key.
///
/// # Invariants
/// 1. There is at least one leaf, and the first has the empty key as its fence.
/// 2. A leaf has the keys from its fence up to the fence of the next, in order.
pub(super) struct Index {
    leaves: Vec<Leaf>,
    len: usize,
}

#[derive(Default)]
struct Leaf {
    fence: Box<[u8]>,
    /// Length of the prefix that this fence shares with the next, and so with every key in between.
    /// Zero in the last leaf.
    prefix_len: usize,
    entries: Vec<Entry>,
    /// How many of its records are not deletions.
    values: usize,
    /// No deletion in it has a higher sequence number.
    deleted_at: u64,
}

struct Entry {
    /// See [`abbreviate`].
    abbreviated: u32,
    address: Address,
}

/// A position in the index. An insertion invalidates it.
#[derive(Clone, Copy)]
pub(super) struct Position {
    leaf: usize,
    slot: usize,
}

impl Position {
    /// Returns the position after one that a search has found.
    pub fn next(self) -> Position {
        let slot = self.slot + 1;
        Position { slot, ..self }
    }
}

impl Default for Index {
    fn default() -> Index {
        Index {
            leaves: vec![Leaf::default()],
            len: 0,
        }
    }
}

impl Index {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the approximate memory use in bytes.
    pub fn bytes(&self) -> usize {
        self.len * BYTES_PER_KEY
    }

    /// Returns the position of a key; `Err` with the position for inserting it if it is absent.
    pub fn search(&self, arena: &Arena, key: &[u8]) -> Result<Position, Position> {
        let is_at_or_before = |leaf: &Leaf| compare(&leaf.fence, key).is_le();
        let leaf = self.leaves[1..].partition_point(is_at_or_before);
        let entries = &self.leaves[leaf].entries;
        let prefix_len = self.leaves[leaf].prefix_len;
        let abbreviated = abbreviate(key, prefix_len);
        let order = |entry: &Entry| {
            let in_full = || compare(&arena.key(entry.address)[prefix_len..], &key[prefix_len..]);
            entry.abbreviated.cmp(&abbreviated).then_with(in_full)
        };
        let at = |slot| Position { leaf, slot };
        entries.binary_search_by(order).map(at).map_err(at)
    }

    /// Returns the address at a position that a search has found.
    pub fn get(&self, at: Position) -> Address {
        self.leaves[at.leaf].entries[at.slot].address
    }

    /// Replaces that address with the address of another record of the same key.
    /// `had_value`: the previous record was not a deletion.
    pub fn set(&mut self, arena: &Arena, at: Position, address: Address, had_value: bool) {
        let leaf = &mut self.leaves[at.leaf];
        leaf.entries[at.slot].address = address;
        leaf.values -= usize::from(had_value);
        leaf.count(arena.get(address));
    }

    /// Adds a record at the position that a failed search for its key has returned.
    pub fn insert(&mut self, arena: &Arena, at: Position, address: Address) {
        let leaf = &mut self.leaves[at.leaf];
        let entry = Entry {
            abbreviated: abbreviate(arena.key(address), leaf.prefix_len),
            address,
        };
        leaf.entries.insert(at.slot, entry);
        leaf.count(arena.get(address));
        self.len += 1;
        if leaf.entries.len() == LEAF_KEYS_MAX {
            self.split(arena, at.leaf);
        }
    }

    /// Returns the addresses in key order, starting at a position.
    /// Leaves out the leaves that lie below the key `skips.0` and have had only deletions since the
    /// sequence number `skips.1`.
    pub fn iter_from(&self, at: Position, skips: (&[u8], u64)) -> impl Iterator<Item = Address> {
        let (below, sequence) = skips;
        let kept = (at.leaf..self.leaves.len()).filter(move |number| {
            let leaf = &self.leaves[*number];
            let is_below = || (self.leaves.get(number + 1)).is_some_and(|it| *it.fence <= *below);
            leaf.values > 0 || leaf.deleted_at > sequence || !is_below()
        });
        let entries = kept.flat_map(move |number| {
            let from = if number == at.leaf { at.slot } else { 0 };
            &self.leaves[number].entries[from..]
        });
        entries.map(|entry| entry.address)
    }

    /// Returns all addresses in key order.
    pub fn iter(&self) -> impl Iterator<Item = Address> {
        let entries = self.leaves.iter().flat_map(|leaf| &leaf.entries);
        entries.map(|entry| entry.address)
    }

    fn split(&mut self, arena: &Arena, at: usize) {
        let lower = &mut self.leaves[at];
        let entries = lower.entries.split_off(LEAF_KEYS_MAX / 2);
        let has_value = |entry: &&Entry| arena.get(entry.address).value.is_some();
        let values = entries.iter().filter(has_value).count();
        lower.values -= values;
        let mut upper = Leaf {
            fence: arena.key(entries[0].address).into(),
            prefix_len: lower.prefix_len,
            entries,
            values,
            deleted_at: lower.deleted_at,
        };
        lower.end_at(arena, &upper.fence);
        if let Some(next) = self.leaves.get(at + 1) {
            upper.end_at(arena, &next.fence);
        }
        self.leaves.insert(at + 1, upper);
    }
}

impl Leaf {
    fn count(&mut self, added: Record<'_>) {
        match added.value {
            Some(_) => self.values += 1,
            None => self.deleted_at = self.deleted_at.max(added.sequence),
        }
    }

    /// Adapts the prefix and the abbreviated keys to the fence of the next leaf.
    fn end_at(&mut self, arena: &Arena, next_fence: &[u8]) {
        let pairs = self.fence.iter().zip(next_fence);
        let prefix_len = pairs.take_while(|(own, next)| own == next).count();
        if prefix_len != std::mem::replace(&mut self.prefix_len, prefix_len) {
            for entry in &mut self.entries {
                entry.abbreviated = abbreviate(arena.key(entry.address), prefix_len);
            }
        }
    }
}

/// Returns the four bytes after the prefix, padded with zeros. If they differ for two keys with that
/// prefix, they have the order of the keys.
fn abbreviate(key: &[u8], prefix_len: usize) -> u32 {
    let rest = &key[prefix_len..];
    let padded = || std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
    u32::from_be_bytes(rest.first_chunk().copied().unwrap_or_else(padded))
}

/// Compares bytewise. Most keys differ within two words, which takes less than a call of `memcmp`.
fn compare(mut one: &[u8], mut other: &[u8]) -> Ordering {
    while let (Some(left), Some(right)) = (one.split_first_chunk(), other.split_first_chunk()) {
        if left.0 != right.0 {
            return u64::from_be_bytes(*left.0).cmp(&u64::from_be_bytes(*right.0));
        }
        one = left.1;
        other = right.1;
    }
    one.iter().cmp(other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    /// Keys that share prefixes of many lengths, are prefixes of each other, and end in zeros.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let prefix = prop::sample::select(vec![&[][..], &[1; 3], &[1; 11], &[2; 20]]);
        (prefix, vec(0u8..3, 0..10)).prop_map(|(prefix, end)| [prefix, &end].concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn index_behaves_like_an_ordered_set(keys in vec(key(), 0..5_000)) {
            let mut arena = Arena::default();
            let mut index = Index::default();
            let mut model = BTreeSet::new();
            for key in keys.iter().map(Vec::as_slice) {
                let found = index.search(&arena, key);
                let (Ok(at) | Err(at)) = found;
                let next = index.iter_from(at, (&[], 0)).take(2).map(|it| arena.key(it));
                prop_assert!(next.eq(model.range::<&[u8], _>(key..).take(2).copied()));
                prop_assert_eq!(found.is_err(), model.insert(key));
                if found.is_err() {
                    let address = arena.push(Record { sequence: 1, key, value: None });
                    index.insert(&arena, at, address);
                }
            }
            prop_assert!(index.iter().map(|it| arena.key(it)).eq(model));
            let slots: usize = index.leaves.iter().map(|leaf| leaf.entries.capacity()).sum();
            prop_assert!(slots * size_of::<Entry>() <= index.bytes().max(4 * size_of::<Entry>()));
        }
    }

    proptest! {
        #[test]
        fn keys_compare_bytewise(one in key(), other in key()) {
            prop_assert_eq!(compare(&one, &other), one.cmp(&other));
        }
    }
}
