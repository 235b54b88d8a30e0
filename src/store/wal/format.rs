//! Pure: the on-disk format of the log: segment header, record header, batch directory and group
//! checkpoint. The log's module documentation shows the layout.
//!
//! Decoders accept any bytes and never panic; input that fails a check is simply not a header.

use crate::wal::types::{LogPosition, TornTail};
use bytes::Bytes;
use dfs_core::types::{GroupId, LogIndex};

/// Records begin at multiples of this; also the size of every header.
pub(super) const BLOCK: u64 = 64;
/// The unit that a disk writes atomically, bytes.
pub(super) const SECTOR: usize = 512;
/// Offset of the first record. It follows two copies of the segment header, one sector each.
pub(super) const RECORDS_OFFSET: u64 = 2 * SECTOR as u64;
/// Format version of everything in this module.
pub(super) const FORMAT: u32 = 1;
/// Number of checkpoint copies at the start of every segment. Each is one batch.
pub(super) const CHECKPOINT_COPIES: u64 = 2;
/// A pseudo-group whose torn-tail state in a checkpoint applies to all groups that the checkpoint
/// does not list. It is needed because the lost data may have held all records of some group.
pub(super) const UNKNOWN_GROUPS: GroupId = GroupId(u64::MAX);

const SEGMENT_MAGIC: [u8; 8] = *b"dfs-wal\n";
const RECORD_MAGIC: [u8; 4] = *b"dfsR";
const HEADER: usize = BLOCK as usize;

/// Returns the size of a payload including its padding.
pub(super) fn padded(len: u64) -> u64 {
    len.next_multiple_of(BLOCK)
}

/// Returns the size of a record with a payload of `len` bytes.
pub(super) fn record_bytes(len: usize) -> u64 {
    BLOCK + padded(len as u64)
}

/// Largest count of zero blocks that fits the header's three-byte field.
const ZERO_BLOCKS_MAX: u32 = (1 << 24) - 1;

/// Counts the all-zero blocks of a payload, up to [`ZERO_BLOCKS_MAX`]. Segments are zeroed in
/// advance, so a payload with more zero blocks than its header declares was not fully written.
pub(super) fn count_zero_blocks(payload: &[u8]) -> u32 {
    let blocks = payload.chunks(HEADER);
    let zeroed = blocks.filter(|block| block.iter().all(|byte| *byte == 0));
    (zeroed.count() as u64).min(u64::from(ZERO_BLOCKS_MAX)) as u32
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let part = bytes.get(at..at.checked_add(4)?)?;
    Some(u32::from_le_bytes(part.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let part = bytes.get(at..at.checked_add(8)?)?;
    Some(u64::from_le_bytes(part.try_into().ok()?))
}

fn position_at(bytes: &[u8], at: usize) -> Option<LogPosition> {
    Some(LogPosition {
        term: u64_at(bytes, at)?,
        leader: u64_at(bytes, at.checked_add(8)?)?,
        index: LogIndex(u64_at(bytes, at.checked_add(16)?)?),
    })
}

fn put_position(out: &mut Vec<u8>, position: LogPosition) {
    out.extend_from_slice(&position.term.to_le_bytes());
    out.extend_from_slice(&position.leader.to_le_bytes());
    out.extend_from_slice(&position.index.0.to_le_bytes());
}

/// The header at the start of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    /// Also the file's name.
    pub number: u64,
    /// Chosen at random when the log is created, and the same in all its segments. It prevents
    /// users from crafting payloads that look like records.
    pub salt: u64,
    /// Length of the file. A shorter file was truncated.
    pub bytes: u64,
    /// Sequence of the first of the two checkpoint batches.
    pub first_batch: u64,
    /// Valid length of the previous segment; anything after it is ignored. 0 in the first segment.
    pub previous_end: u64,
}

impl SegmentHeader {
    /// Encodes both copies, `RECORDS_OFFSET` bytes in total.
    pub fn encode(&self) -> Vec<u8> {
        let mut one = Vec::with_capacity(RECORDS_OFFSET as usize);
        one.extend_from_slice(&SEGMENT_MAGIC);
        one.extend_from_slice(&FORMAT.to_le_bytes());
        one.extend_from_slice(&[0; 4]);
        for number in [
            self.number,
            self.salt,
            self.bytes,
            self.first_batch,
            self.previous_end,
        ] {
            one.extend_from_slice(&number.to_le_bytes());
        }
        one.extend_from_slice(&[0; 4]);
        let sum = crc32c::crc32c(&one);
        one.extend_from_slice(&sum.to_le_bytes());
        one.resize(SECTOR, 0);
        let copy = one.clone();
        one.extend_from_slice(&copy);
        one
    }

    /// Decodes the header from whichever copy is intact.
    ///
    /// # Errors
    /// The format version, if it is not supported.
    pub fn decode(bytes: &[u8]) -> Result<Option<Self>, u32> {
        for at in [0, SECTOR] {
            if let Some((format, header)) = Self::decode_copy(bytes, at) {
                return if format == FORMAT {
                    Ok(Some(header))
                } else {
                    Err(format)
                };
            }
        }
        Ok(None)
    }

    fn decode_copy(bytes: &[u8], at: usize) -> Option<(u32, Self)> {
        let copy = bytes.get(at..at.checked_add(HEADER)?)?;
        if copy.get(..8)? != SEGMENT_MAGIC || u32_at(copy, 60)? != crc32c::crc32c(copy.get(..60)?) {
            return None;
        }
        let header = SegmentHeader {
            number: u64_at(copy, 16)?,
            salt: u64_at(copy, 24)?,
            bytes: u64_at(copy, 32)?,
            first_batch: u64_at(copy, 40)?,
            previous_end: u64_at(copy, 48)?,
        };
        Some((u32_at(copy, 8)?, header))
    }
}

/// Returns the checksum seed for a segment's record headers. It makes records invalid if they come
/// from another segment, from a previous use of the file or from a payload.
pub(super) fn checksum_seed(salt: u64, segment: u64) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&salt.to_le_bytes()), &segment.to_le_bytes())
}

/// The type of a record. The values are stored, so only append new ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    /// Starts a batch; payload: its directory. See [`BatchHeader`].
    Batch = 1,
    /// A group's state other than its entries; payload: [`GroupMeta`].
    Checkpoint = 2,
    /// An entry appended after the group's last one.
    Entry = 3,
    /// A new copy of an entry, written to free its segment or to repair it.
    Rewrite = 4,
    /// Payload: the vote.
    Vote = 5,
    /// Payload: the committed position.
    Committed = 6,
    /// Drops the entries after the position.
    Truncate = 7,
    /// Drops the entries up to and including the position.
    Purge = 8,
    /// Removes the group.
    Remove = 9,
    /// Clears the group's torn-tail state.
    ClearTornTail = 10,
}

impl Kind {
    /// Returns true for the record types that hold a log entry.
    pub fn is_entry(self) -> bool {
        matches!(self, Kind::Entry | Kind::Rewrite)
    }

    fn from_byte(byte: u8) -> Option<Kind> {
        use Kind as K;
        [
            K::Batch,
            K::Checkpoint,
            K::Entry,
            K::Rewrite,
            K::Vote,
            K::Committed,
            K::Truncate,
            K::Purge,
            K::Remove,
            K::ClearTornTail,
        ]
        .into_iter()
        .find(|kind| *kind as u8 == byte)
    }
}

/// The 64 bytes in front of every payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub kind: Kind,
    pub group: GroupId,
    pub position: LogPosition,
    /// Sequence of its batch.
    pub batch: u64,
    /// Its index in the batch; the batch header is 0.
    pub number: u32,
    pub length: u32,
    /// The result of [`count_zero_blocks`] for the payload.
    pub zero_blocks: u32,
    pub payload_checksum: u32,
}

impl RecordHeader {
    pub fn encode(&self, seed: u32) -> [u8; HEADER] {
        let mut out = Vec::with_capacity(HEADER);
        out.extend_from_slice(&RECORD_MAGIC);
        let [a, b, c, _] = self.zero_blocks.min(ZERO_BLOCKS_MAX).to_le_bytes();
        out.extend_from_slice(&[self.kind as u8, a, b, c]);
        out.extend_from_slice(&self.group.0.to_le_bytes());
        put_position(&mut out, self.position);
        out.extend_from_slice(&self.batch.to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&self.length.to_le_bytes());
        out.extend_from_slice(&self.payload_checksum.to_le_bytes());
        let sum = crc32c::crc32c_append(seed, &out);
        out.extend_from_slice(&sum.to_le_bytes());
        out.try_into()
            .expect("the fields above are 64 bytes together")
    }

    /// Decodes the header at the start of `bytes`; `None` if it is not intact.
    pub fn decode(bytes: &[u8], seed: u32) -> Option<Self> {
        let bytes = bytes.get(..HEADER)?;
        if bytes.get(..4)? != RECORD_MAGIC
            || u32_at(bytes, 60)? != crc32c::crc32c_append(seed, bytes.get(..60)?)
        {
            return None;
        }
        Some(RecordHeader {
            kind: Kind::from_byte(*bytes.get(4)?)?,
            group: GroupId(u64_at(bytes, 8)?),
            position: position_at(bytes, 16)?,
            batch: u64_at(bytes, 40)?,
            number: u32_at(bytes, 48)?,
            length: u32_at(bytes, 52)?,
            zero_blocks: u32_at(bytes, 4)? >> 8,
            payload_checksum: u32_at(bytes, 56)?,
        })
    }

    /// Returns the size of the record, including header and padding.
    pub fn span(&self) -> u64 {
        BLOCK.saturating_add(padded(u64::from(self.length)))
    }
}

/// The header of a batch. It is stored as a record, in the fields that other records use for group
/// and position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchHeader {
    pub sequence: u64,
    /// Batches up to this one had been synced when this one was written.
    pub synced: u64,
    /// Size of the batch in bytes, including this header.
    pub bytes: u64,
    /// Number of records after this header.
    pub records: u64,
}

impl BatchHeader {
    pub fn to_record(self, directory: &[u8]) -> RecordHeader {
        RecordHeader {
            kind: Kind::Batch,
            group: GroupId(self.synced),
            position: LogPosition {
                term: self.bytes,
                leader: 0,
                index: LogIndex(self.records),
            },
            batch: self.sequence,
            number: 0,
            length: directory.len() as u32,
            zero_blocks: count_zero_blocks(directory),
            payload_checksum: crc32c::crc32c(directory),
        }
    }

    pub fn from_record(header: &RecordHeader) -> Option<Self> {
        (header.kind == Kind::Batch).then_some(BatchHeader {
            sequence: header.batch,
            synced: header.group.0,
            bytes: header.position.term,
            records: header.position.index.0,
        })
    }
}

/// One group's row in a batch directory: a summary of its records in the batch and its resulting
/// state. Recovery uses it to determine what a corrupt record header has lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DirectoryRow {
    pub group: GroupId,
    /// Number of the group's records in the batch.
    pub records: u32,
    /// True if they include a vote.
    pub vote: bool,
    /// True if they include a record that is acknowledged to a caller: any kind except committed
    /// positions and rewrites.
    pub acknowledged: bool,
    /// True if the group is removed as of the end of the batch.
    pub removed: bool,
    /// Index of the first entry appended, 0 if there is none.
    pub first: LogIndex,
    /// The purged position at the end of the batch.
    pub purged: LogPosition,
    /// The last entry at the end of the batch.
    pub last: LogPosition,
}

pub(super) const ROW_BYTES: usize = 72;
const ROW_VOTE: u32 = 1;
const ROW_ACKNOWLEDGED: u32 = 2;
const ROW_REMOVED: u32 = 4;

pub(super) fn encode_rows(rows: &[DirectoryRow]) -> Vec<u8> {
    let mut out = Vec::with_capacity(rows.len() * ROW_BYTES);
    for row in rows {
        let flag = |on: bool, bit: u32| if on { bit } else { 0 };
        let flags = flag(row.vote, ROW_VOTE)
            | flag(row.acknowledged, ROW_ACKNOWLEDGED)
            | flag(row.removed, ROW_REMOVED);
        out.extend_from_slice(&row.group.0.to_le_bytes());
        out.extend_from_slice(&row.records.to_le_bytes());
        out.extend_from_slice(&flags.to_le_bytes());
        out.extend_from_slice(&row.first.0.to_le_bytes());
        put_position(&mut out, row.purged);
        put_position(&mut out, row.last);
    }
    out
}

pub(super) fn decode_rows(bytes: &[u8]) -> Option<Vec<DirectoryRow>> {
    if !bytes.len().is_multiple_of(ROW_BYTES) {
        return None;
    }
    bytes
        .chunks(ROW_BYTES)
        .map(|row| {
            let flags = u32_at(row, 12)?;
            Some(DirectoryRow {
                group: GroupId(u64_at(row, 0)?),
                records: u32_at(row, 8)?,
                vote: flags & ROW_VOTE != 0,
                acknowledged: flags & ROW_ACKNOWLEDGED != 0,
                removed: flags & ROW_REMOVED != 0,
                first: LogIndex(u64_at(row, 16)?),
                purged: position_at(row, 24)?,
                last: position_at(row, 48)?,
            })
        })
        .collect()
}

/// A group's state other than its entries, as of some point in the log. Index 0 means none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupMeta {
    pub purged: LogPosition,
    pub last: LogPosition,
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    pub torn_tail: Option<TornTail>,
}

const GROUP_META_BYTES: usize = 72;
const HAS_VOTE: u32 = 1;
const HAS_COMMITTED: u32 = 2;
const HAS_TORN_TAIL: u32 = 4;
const TORN_TAIL_VOTE: u32 = 8;
const TORN_TAIL_UNWRITTEN: u32 = 16;

impl GroupMeta {
    /// Applies one log record.
    pub fn apply(&mut self, kind: Kind, position: LogPosition, payload: &Bytes) {
        match kind {
            Kind::Entry | Kind::Truncate => self.last = position,
            Kind::Purge => {
                self.purged = position;
                if self.last.index <= position.index {
                    self.last = position;
                }
            }
            Kind::Vote => self.vote = Some(payload.clone()),
            Kind::Committed => self.committed = Some(payload.clone()),
            Kind::ClearTornTail => self.torn_tail = None,
            Kind::Remove => *self = GroupMeta::default(),
            Kind::Batch | Kind::Checkpoint | Kind::Rewrite => {}
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let vote = self.vote.as_deref().unwrap_or_default();
        let committed = self.committed.as_deref().unwrap_or_default();
        let torn_tail = self.torn_tail.unwrap_or_default();
        let flag = |on: bool, bit: u32| if on { bit } else { 0 };
        let flags = flag(self.vote.is_some(), HAS_VOTE)
            | flag(self.committed.is_some(), HAS_COMMITTED)
            | flag(self.torn_tail.is_some(), HAS_TORN_TAIL)
            | flag(torn_tail.vote_may_be_lost, TORN_TAIL_VOTE)
            | flag(torn_tail.unwritten, TORN_TAIL_UNWRITTEN);
        let mut out = Vec::with_capacity(GROUP_META_BYTES + vote.len() + committed.len());
        put_position(&mut out, self.purged);
        put_position(&mut out, self.last);
        out.extend_from_slice(&flags.to_le_bytes());
        out.extend_from_slice(&(vote.len() as u32).to_le_bytes());
        out.extend_from_slice(&(committed.len() as u32).to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&torn_tail.lost_to.map_or(0, |i| i.0).to_le_bytes());
        out.extend_from_slice(vote);
        out.extend_from_slice(committed);
        out
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let flags = u32_at(bytes, 48)?;
        let vote_end = GROUP_META_BYTES.checked_add(u32_at(bytes, 52)? as usize)?;
        let end = vote_end.checked_add(u32_at(bytes, 56)? as usize)?;
        if end != bytes.len() {
            return None;
        }
        let part = |bit: u32, from: usize, to: usize| {
            (flags & bit != 0).then(|| Bytes::copy_from_slice(&bytes[from..to]))
        };
        let lost_to = u64_at(bytes, 64)?;
        Some(GroupMeta {
            purged: position_at(bytes, 0)?,
            last: position_at(bytes, 24)?,
            vote: part(HAS_VOTE, GROUP_META_BYTES, vote_end),
            committed: part(HAS_COMMITTED, vote_end, end),
            torn_tail: (flags & HAS_TORN_TAIL != 0).then_some(TornTail {
                vote_may_be_lost: flags & TORN_TAIL_VOTE != 0,
                unwritten: flags & TORN_TAIL_UNWRITTEN != 0,
                lost_to: (lost_to != 0).then_some(LogIndex(lost_to)),
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn position(term: u64, leader: u64, index: u64) -> LogPosition {
        LogPosition {
            term,
            leader,
            index: LogIndex(index),
        }
    }

    fn header() -> SegmentHeader {
        SegmentHeader {
            number: 7,
            salt: 0x0123_4567_89ab_cdef,
            bytes: 64 << 20,
            first_batch: 41,
            previous_end: 4_096,
        }
    }

    fn record() -> RecordHeader {
        RecordHeader {
            kind: Kind::Entry,
            group: GroupId(3),
            position: position(5, 9, 1_000),
            batch: 43,
            number: 2,
            length: 5,
            zero_blocks: 0,
            payload_checksum: crc32c::crc32c(b"hello"),
        }
    }

    fn golden(name: &str, bytes: &[u8]) {
        let path = format!(
            "{}/../../testdata/golden/{name}",
            env!("CARGO_MANIFEST_DIR")
        );
        let text: String = bytes
            .chunks(32)
            .map(|row| row.iter().map(|b| format!("{b:02x}")).collect::<String>() + "\n")
            .collect();
        if std::env::var_os("DFS_WRITE_GOLDEN").is_some() {
            std::fs::write(&path, &text).unwrap();
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text, "{path}");
    }

    #[test]
    fn golden_bytes_of_segment_header_and_record() {
        golden("wal_segment_header.hex", &header().encode());
        let mut bytes = record().encode(checksum_seed(header().salt, 7)).to_vec();
        bytes.extend_from_slice(b"hello");
        bytes.resize(128, 0);
        golden("wal_record.hex", &bytes);
        let row = DirectoryRow {
            group: GroupId(3),
            records: 2,
            vote: true,
            acknowledged: true,
            removed: false,
            first: LogIndex(1_000),
            purged: position(4, 9, 900),
            last: position(5, 9, 1_000),
        };
        golden("wal_directory_row.hex", &encode_rows(&[row]));
        let meta = GroupMeta {
            purged: position(4, 9, 900),
            last: position(5, 9, 1_000),
            vote: Some(Bytes::from_static(b"vote")),
            committed: Some(Bytes::from_static(b"committed")),
            torn_tail: Some(TornTail {
                vote_may_be_lost: false,
                unwritten: true,
                lost_to: Some(LogIndex(1_001)),
            }),
        };
        golden("wal_checkpoint.hex", &meta.encode());
    }

    #[test]
    fn every_flipped_bit_of_a_record_header_is_detected() {
        let bytes = record().encode(1);
        assert_eq!(RecordHeader::decode(&bytes, 1), Some(record()));
        assert_eq!(RecordHeader::decode(&bytes, 2), None);
        for bit in 0..bytes.len() * 8 {
            let mut bytes = bytes;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(RecordHeader::decode(&bytes, 1), None);
        }
    }

    #[test]
    fn segment_header_survives_one_corrupt_copy() {
        let bytes = header().encode();
        for at in 0..bytes.len() {
            let mut bytes = bytes.clone();
            bytes[at] ^= 0x55;
            assert_eq!(SegmentHeader::decode(&bytes), Ok(Some(header())));
        }
    }

    #[test]
    fn unsupported_format_version_is_reported() {
        let mut bytes = header().encode();
        for at in [0, SECTOR] {
            bytes[at + 8] = 9;
            let sum = crc32c::crc32c(&bytes[at..at + 60]);
            bytes[at + 60..at + 64].copy_from_slice(&sum.to_le_bytes());
        }
        assert_eq!(SegmentHeader::decode(&bytes), Err(9));
    }

    proptest! {
        #[test]
        fn group_meta_and_directory_rows_round_trip(
            vote in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..40)),
            committed in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..40)),
            torn_tail in proptest::option::of((any::<bool>(), any::<bool>(), proptest::option::of(1u64..))),
            numbers: [u64; 6],
        ) {
            let meta = GroupMeta {
                purged: position(numbers[0], numbers[1], numbers[2]),
                last: position(numbers[3], numbers[4], numbers[5]),
                vote: vote.map(Bytes::from),
                committed: committed.map(Bytes::from),
                torn_tail: torn_tail.map(|(vote, unwritten, lost_to)| TornTail {
                    vote_may_be_lost: vote, unwritten, lost_to: lost_to.map(LogIndex),
                }),
            };
            prop_assert_eq!(GroupMeta::decode(&meta.encode()), Some(meta.clone()));
            let row = DirectoryRow {
                group: GroupId(numbers[0]), records: numbers[1] as u32, vote: meta.vote.is_some(),
                acknowledged: meta.torn_tail.is_some(), removed: meta.committed.is_some(),
                first: LogIndex(numbers[2]), purged: meta.purged, last: meta.last,
            };
            prop_assert_eq!(decode_rows(&encode_rows(&[row, row])), Some(vec![row, row]));
        }

        #[test]
        fn decoders_do_not_panic_on_arbitrary_bytes(bytes: Vec<u8>) {
            let _ = GroupMeta::decode(&bytes);
            let _ = decode_rows(&bytes);
            let _ = RecordHeader::decode(&bytes, 0);
            let _ = SegmentHeader::decode(&bytes);
        }
    }
}
