//! Pure: the layout of a disk cache's file, which is a ring of segments.
//!
//! ```text
//! segment (8 MiB):  table, padded to 16 KiB | record | record | ...
//! table:            checksum u64 | `Table` in codec
//! record:           checksum u64 | chunk hash [32] | offset in the chunk u32 | length u32 | group
//! ```
//! Integers are little-endian, and a checksum is the XXH3 of what follows it. A table only says where
//! to look: each read verifies the record, so writes need neither an order nor a sync.

use bytes::Bytes;
use dfs_core::codec;
use dfs_core::limits::MIB;
use dfs_core::types::ChunkRange;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The unit of eviction. Opening a cache takes one read for each.
pub(super) const SEGMENT_BYTES: u64 = 8 * MIB;
/// The space for a table, whose entries take up to 13 bytes each.
pub(super) const TABLE_BYTES: usize = 16 << 10;
/// Records in a segment: as many as fit in its table.
const RECORDS_MAX: usize = 1_200;
const CHECKSUM_BYTES: usize = 8;
const KEY_BYTES: usize = 40;
/// What a record takes besides its group.
pub(super) const HEADER_BYTES: usize = CHECKSUM_BYTES + KEY_BYTES;

/// The records of a segment.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Table {
    /// Higher for a segment that was started later; 0 for one without a valid table.
    pub(super) sequence: u64,
    /// The [`fingerprint`] and the length in bytes of each record, in order.
    pub(super) records: Vec<(u64, u32)>,
}

impl Table {
    /// Returns the offset in the segment at which its records end.
    pub(super) fn end(&self) -> u64 {
        let lengths = self.records.iter().map(|(_, len)| u64::from(*len));
        TABLE_BYTES as u64 + lengths.sum::<u64>()
    }

    pub(super) fn has_space_for(&self, record: &[u8]) -> bool {
        self.records.len() < RECORDS_MAX && self.end() + record.len() as u64 <= SEGMENT_BYTES
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        with_checksum(&codec::encode(self), &[])
    }

    /// Returns `None` unless the bytes start with an intact table.
    pub(super) fn decode(bytes: &[u8]) -> Option<Table> {
        let (table, padding) = codec::decode_start::<Table>(bytes.get(CHECKSUM_BYTES..)?).ok()?;
        verified(&bytes[..bytes.len() - padding.len()])?;
        (table.end() <= SEGMENT_BYTES).then_some(table)
    }
}

/// Returns the key of a group in tables and in the index. A collision only causes a miss.
pub(super) fn fingerprint(group: ChunkRange) -> u64 {
    xxh3_64(&key(group))
}

pub(super) fn encode_record(group: ChunkRange, data: &[u8]) -> Vec<u8> {
    with_checksum(&key(group), data)
}

/// Returns the data of a record, unless that is corrupt or belongs to another group.
pub(super) fn decode_record(group: ChunkRange, record: &Bytes) -> Option<Bytes> {
    let data = verified(record)?.strip_prefix(&key(group))?;
    Some(record.slice_ref(data))
}

fn key(group: ChunkRange) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..32].copy_from_slice(&group.chunk.hash.0);
    key[32..36].copy_from_slice(&group.offset.to_le_bytes());
    key[36..].copy_from_slice(&group.len.to_le_bytes());
    key
}

fn with_checksum(head: &[u8], tail: &[u8]) -> Vec<u8> {
    let mut bytes = [&[0; CHECKSUM_BYTES], head, tail].concat();
    let (checksum, body) = bytes.split_at_mut(CHECKSUM_BYTES);
    checksum.copy_from_slice(&xxh3_64(body).to_le_bytes());
    bytes
}

fn verified(bytes: &[u8]) -> Option<&[u8]> {
    let (checksum, body) = bytes.split_first_chunk()?;
    (u64::from_le_bytes(*checksum) == xxh3_64(body)).then_some(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ChunkHash;

    #[test]
    fn a_record_is_valid_only_intact_and_for_its_own_group() {
        let group = ChunkRange::entire(ChunkHash([1; 32]), 4);
        let record = Bytes::from(encode_record(group, b"data"));
        assert_eq!(decode_record(group, &record).unwrap(), "data");
        let other_chunk = ChunkRange::entire(ChunkHash([2; 32]), 4);
        let shorter = ChunkRange { len: 3, ..group };
        for other in [other_chunk, shorter, ChunkRange { offset: 1, ..group }] {
            assert_eq!(decode_record(other, &record), None);
        }
        for at in 0..record.len() {
            let mut corrupt = record.to_vec();
            corrupt[at] ^= 1;
            assert_eq!(decode_record(group, &corrupt.into()), None);
            assert_eq!(decode_record(group, &record.slice(..at)), None);
        }
    }

    #[test]
    fn the_longest_table_fits() {
        let table = Table {
            sequence: u64::MAX,
            records: vec![(u64::MAX, 1 << 17); RECORDS_MAX],
        };
        assert!(table.encode().len() <= TABLE_BYTES);
    }
}
