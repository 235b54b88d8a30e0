//! Pure: compares the sets of records that two traversals found, using sums instead of lists.
//!
//! One traversal adds each record and the other subtracts it, so any remainder comes from records
//! that only one of them found. Counters are kept per table and bucket of ids, so a remainder
//! usually comes from one inode, blob or page and identifies it. The probability that a mismatch
//! cancels out by chance is 2^-64.

use crate::schema::keys;
use crate::state::subtree::TABLES;
use dfs_store::record::record_hash;

/// What each of [`TABLES`] holds, followed by what the id in its keys is.
const NAMES: [(&str, &str); TABLES.len()] = [
    ("entries", "directory"),
    ("records", "directory"),
    ("records", "blob"),
    ("old versions", "file"),
    ("records", "page"),
    ("references", "page"),
    ("uploads", "directory"),
    ("deletions", "directory"),
    ("released rows", "directory"),
    ("history rows", "directory"),
    ("retained rows", "directory"),
];

/// Log2 of the number of buckets: 352 KiB of counters.
const BUCKETS_LOG2: u32 = 10;
const BUCKETS: usize = 1 << BUCKETS_LOG2;

/// For one table and bucket: the records reached from the root minus the records found in the
/// table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Count {
    records: i64,
    /// Sum of their ids.
    ids: i128,
    /// Wrapping sum of the hashes of their keys.
    keys: u64,
}

/// Counts of all records of [`TABLES`].
pub(super) struct Tally(Vec<Count>);

impl Tally {
    pub fn new() -> Tally {
        Tally(vec![Count::default(); TABLES.len() * BUCKETS])
    }

    /// Counts a record that the tree walk reached.
    pub fn reached(&mut self, key: &[u8]) {
        self.count(key, &[], 1);
    }

    /// Counts a reference that a page must have. The walk does not read it, so the tally compares
    /// its value too.
    pub fn expected_reference(&mut self, key: &[u8], value: &[u8]) {
        self.count(key, value, 1);
    }

    /// Counts a record that a table scan found. Returns false if its key is too short.
    pub fn stored(&mut self, key: &[u8], value: &[u8]) -> bool {
        match key[0] {
            keys::REFERENCES => self.count(key, value, -1),
            _ => self.count(key, &[], -1),
        }
    }

    fn count(&mut self, key: &[u8], value: &[u8], sign: i8) -> bool {
        let table = TABLES.iter().position(|table| key[0] == *table);
        let (Some(table), Some(id)) = (table, id_of(key)) else {
            return false;
        };
        let count = &mut self.0[table * BUCKETS + bucket_of(id)];
        let hash = record_hash(key, value);
        count.records += i64::from(sign);
        count.ids += i128::from(id) * i128::from(sign);
        count.keys = match sign {
            1 => count.keys.wrapping_add(hash),
            _ => count.keys.wrapping_sub(hash),
        };
        true
    }

    /// Describes the records that only one of the two traversals found.
    pub fn mismatches(&self) -> impl Iterator<Item = String> {
        let counts = self.0.iter().enumerate();
        let counts = counts.filter(|(_, count)| **count != Count::default());
        counts.map(|(at, count)| count.describe(NAMES[at / BUCKETS], at % BUCKETS))
    }
}

impl Count {
    fn describe(&self, (what, owner): (&str, &str), bucket: usize) -> String {
        let records = self.records.unsigned_abs();
        let of = match self.id(bucket) {
            Some(id) => format!("{owner} {id}"),
            None => format!("some {owner}"),
        };
        match self.records {
            0 => format!("{what} of {of} differ from the expected ones"),
            1.. => format!("{what} of {of} are missing or have two owners ({records})"),
            _ => format!("{what} of {of} are unreachable from the root ({records})"),
        }
    }

    /// Returns the id that all mismatched records have, if there is one. The mean of several ids is
    /// unlikely to fall into their own bucket.
    fn id(&self, bucket: usize) -> Option<u64> {
        let records = i128::from(self.records);
        if self.ids.checked_rem(records)? != 0 {
            return None;
        }
        let id = u64::try_from(self.ids / records).ok()?;
        (bucket_of(id) == bucket).then_some(id)
    }
}

/// Returns the inode, blob or page that a record belongs to, from its key.
fn id_of(key: &[u8]) -> Option<u64> {
    match key[0] {
        keys::REFERENCES => keys::number_at(key, key.len().checked_sub(size_of::<u64>())?),
        _ => keys::number_at(key, 1),
    }
}

/// Maps consecutive ids to different buckets (the multiplier is 2^64 divided by the golden
/// ratio).
fn bucket_of(id: u64) -> usize {
    (id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - BUCKETS_LOG2)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::BlobId;

    fn blob(id: u64) -> bytes::Bytes {
        keys::blob(BlobId(id))
    }

    fn mismatches(reached: &[u64], in_table: &[u64]) -> Vec<String> {
        let mut tally = Tally::new();
        reached.iter().for_each(|id| tally.reached(&blob(*id)));
        assert!(in_table.iter().all(|id| tally.stored(&blob(*id), &[])));
        tally.mismatches().collect()
    }

    #[test]
    fn same_records_in_any_order_give_no_mismatch() {
        let up: Vec<u64> = (0..5_000).collect();
        let down: Vec<u64> = (0..5_000).rev().collect();
        assert_eq!(mismatches(&up, &down), Vec::<String>::new());
    }

    #[test]
    fn mismatch_names_its_id() {
        let all: Vec<u64> = (0..5_000).collect();
        let missing = mismatches(&all, &[&all[..77], &all[78..]].concat());
        assert_eq!(missing.len(), 1);
        assert!(missing[0].contains("blob 77 are missing"), "{missing:?}");
        let orphan = mismatches(&all[..4_999], &all);
        assert_eq!(orphan.len(), 1);
        assert!(
            orphan[0].contains("blob 4999 are unreachable"),
            "{orphan:?}"
        );
    }

    #[test]
    fn missing_record_does_not_cancel_an_orphan_in_its_bucket() {
        let other = (2..).find(|id| bucket_of(*id) == bucket_of(1)).unwrap();
        assert_eq!(mismatches(&[1], &[other]).len(), 1);
    }

    #[test]
    fn key_without_an_id_is_reported() {
        assert!(!Tally::new().stored(&[keys::BLOBS, 1, 2], &[]));
    }
}
