//! Pure: a block, which holds consecutive records of one table in key order.
//!
//! ```text
//! checksum u64 │ records u16 │ prefix length u16 │ slots │ key suffixes │ values
//! slot:  end of its suffix u16 │ end of its value u32
//! ```
//!
//! Numbers are little-endian, and ends count from the first suffix or value. All keys share a
//! prefix, which is taken from the last key. The checksum is XXH3 of everything between it and the
//! values, seeded with XXH3 of the last key. Each value has a checksum of its own, so that a corrupt
//! one fails alone and can be repaired.

use bytes::{BufMut, Bytes};
use std::borrow::Cow;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const CHECKSUM_BYTES: usize = 8;
const HEADER_BYTES: usize = CHECKSUM_BYTES + 4;
const SLOT_BYTES: usize = 6;
/// The keyspace and the table byte of a key.
const TABLE_PREFIX_BYTES: usize = 5;

/// LMDB stores a long value in whole pages, after one header.
const PAGE_BYTES: usize = 4_096;
const PAGE_HEADER_BYTES: usize = 16;
/// A block of long records grows until at most one in this many bytes of its pages is unused. It
/// then has at most as many pages, and one more record. A deletion rewrites all of that.
const UNUSED_SHARE: usize = 8;
/// A block with more bytes of keys takes no further page. A key that shortens the prefix lengthens all
/// suffixes, whose ends must fit 16 bits.
const GROWING_KEY_BYTES_MAX: usize = 2 * PAGE_BYTES;

/// Returns the part of a key that is the same throughout a block.
pub(super) fn table_of(key: &[u8]) -> &[u8] {
    &key[..key.len().min(TABLE_PREFIX_BYTES)]
}

/// Returns whether the first key of a block is in the table of `key`, and not greater than it. It does not
/// verify the block, so for a corrupt one the result is arbitrary.
pub(super) fn starts_by(last_key: &[u8], bytes: &[u8], key: &[u8]) -> bool {
    let compare = || {
        let field = |at| bytes.get(at..at + 2).map(number);
        let suffixes_at = HEADER_BYTES + field(CHECKSUM_BYTES)? * SLOT_BYTES;
        let prefix = last_key.get(..field(CHECKSUM_BYTES + 2)?)?;
        let suffix = bytes.get(suffixes_at..suffixes_at + field(HEADER_BYTES)?)?;
        Some(suffix <= key.strip_prefix(prefix)?)
    };
    table_of(last_key) == table_of(key) && compare() == Some(true)
}

/// A block whose keys are verified.
pub(super) struct Block<'a> {
    last_key: Cow<'a, [u8]>,
    bytes: Cow<'a, [u8]>,
    len: usize,
    prefix_len: usize,
    suffixes_at: usize,
    values_at: usize,
}

impl<'a> Block<'a> {
    /// Returns `None` if the block is corrupt, or was stored under another key.
    pub fn parse(last_key: &'a [u8], bytes: &'a [u8]) -> Option<Block<'a>> {
        let (checksum, rest) = bytes.split_first_chunk::<CHECKSUM_BYTES>()?;
        let [len, prefix_len] = [0, 2].map(|at| rest.get(at..at + 2).map(number));
        let len = len?;
        let suffixes_at = HEADER_BYTES + len * SLOT_BYTES;
        let last_slot = bytes.get(HEADER_BYTES + len.checked_sub(1)? * SLOT_BYTES..suffixes_at)?;
        let values_at = suffixes_at + number(&last_slot[..2]);
        let covered = bytes.get(CHECKSUM_BYTES..values_at)?;
        let is_intact = *checksum == checksum_of(last_key, covered)
            && bytes.len() - values_at == number(&last_slot[2..]);
        is_intact.then_some(Block {
            last_key: last_key.into(),
            bytes: bytes.into(),
            len,
            prefix_len: prefix_len?,
            suffixes_at,
            values_at,
        })
    }

    pub fn into_owned(self) -> Block<'static> {
        Block {
            last_key: self.last_key.into_owned().into(),
            bytes: self.bytes.into_owned().into(),
            ..self
        }
    }

    /// Returns the number of records, which is at least one.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    pub fn stored_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the position of a key; `Err` with that of the next one if it is absent.
    pub fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let prefix = &self.last_key[..self.prefix_len];
        let Some(suffix) = key.strip_prefix(prefix) else {
            return Err(if key < prefix { 0 } else { self.len });
        };
        let mut range = 0..self.len;
        while !range.is_empty() {
            let middle = range.start + range.len() / 2;
            match self.suffix(middle).cmp(suffix) {
                std::cmp::Ordering::Less => range.start = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => range.end = middle,
            }
        }
        Err(range.start)
    }

    /// Replaces the content of `key` with the key of a record.
    pub fn read_key(&self, at: usize, key: &mut Vec<u8>) {
        key.clear();
        key.extend_from_slice(&self.last_key[..self.prefix_len]);
        key.extend_from_slice(self.suffix(at));
    }

    /// Returns the value of a record, with its checksum and unverified.
    pub fn value(&self, at: usize) -> &[u8] {
        let end = |at| number(&self.slot(at)[2..]);
        &self.bytes[self.values_at..][at.checked_sub(1).map_or(0, end)..end(at)]
    }

    fn suffix(&self, at: usize) -> &[u8] {
        let end = |at| number(&self.slot(at)[..2]);
        &self.bytes[self.suffixes_at..][at.checked_sub(1).map_or(0, end)..end(at)]
    }

    fn slot(&self, at: usize) -> &[u8] {
        &self.bytes[HEADER_BYTES + at * SLOT_BYTES..][..SLOT_BYTES]
    }
}

/// Collects the records of one block, in key order.
#[derive(Default)]
pub(super) struct BlockBuilder {
    keys: Vec<u8>,
    values: Vec<u8>,
    /// The end of each record's key and value.
    ends: Vec<(usize, usize)>,
    prefix_len: usize,
}

impl BlockBuilder {
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns false if the record belongs into the next block.
    pub fn has_space_for(&self, key: &[u8], value: &[u8]) -> bool {
        if self.is_empty() {
            return true;
        }
        let used = PAGE_HEADER_BYTES + self.size(0, 0, self.prefix_len);
        let allocated = used.next_multiple_of(PAGE_BYTES);
        let added = key.len() + value.len();
        let needed = PAGE_HEADER_BYTES + self.size(1, added, self.prefix_len_with(key));
        let may_grow = (allocated - used) * UNUSED_SHARE > allocated
            && needed - self.values.len() - value.len() <= GROWING_KEY_BYTES_MAX;
        table_of(key) == table_of(self.key(0)) && (needed <= allocated || may_grow)
    }

    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        debug_assert!(self.is_empty() || self.key(self.ends.len() - 1) < key);
        self.prefix_len = self.prefix_len_with(key);
        self.keys.extend_from_slice(key);
        self.values.extend_from_slice(value);
        self.ends.push((self.keys.len(), self.values.len()));
    }

    /// Returns the last key and the block, and starts the next; `None` if there is no record.
    pub fn finish(&mut self) -> Option<(Vec<u8>, Bytes)> {
        let len = self.ends.len();
        let last_key = self.key(len.checked_sub(1)?).to_vec();
        let short = |it: usize| u16::try_from(it).expect("see `GROWING_KEY_BYTES_MAX`");
        let mut block = Vec::with_capacity(self.size(0, 0, self.prefix_len));
        block.put_bytes(0, CHECKSUM_BYTES);
        block.put_u16_le(short(len));
        block.put_u16_le(short(self.prefix_len));
        for (count, (key_end, value_end)) in (1..).zip(&self.ends) {
            block.put_u16_le(short(key_end - count * self.prefix_len));
            block.put_u32_le(u32::try_from(*value_end).expect("a record is far below 4 GiB"));
        }
        for at in 0..len {
            block.extend_from_slice(&self.key(at)[self.prefix_len..]);
        }
        let checksum = checksum_of(&last_key, &block[CHECKSUM_BYTES..]);
        block[..CHECKSUM_BYTES].copy_from_slice(&checksum);
        block.append(&mut self.values);
        self.keys.clear();
        self.ends.clear();
        Some((last_key, block.into()))
    }

    fn key(&self, at: usize) -> &[u8] {
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before].0);
        &self.keys[start..self.ends[at].0]
    }

    fn prefix_len_with(&self, key: &[u8]) -> usize {
        if self.is_empty() {
            return key.len();
        }
        let prefix = &self.keys[..self.prefix_len];
        if key.starts_with(prefix) {
            return prefix.len();
        }
        prefix.iter().zip(key).take_while(|(a, b)| a == b).count()
    }

    /// Returns the size of the block after more records with this many bytes of keys and values.
    fn size(&self, more_records: usize, more_bytes: usize, prefix_len: usize) -> usize {
        let len = self.ends.len() + more_records;
        let payload = self.keys.len() + self.values.len() + more_bytes;
        HEADER_BYTES + len * SLOT_BYTES + payload - len * prefix_len
    }
}

/// Decodes a little-endian number of two or four bytes.
fn number(bytes: &[u8]) -> usize {
    let append = |high: usize, byte: &u8| high << 8 | usize::from(*byte);
    bytes.iter().rev().fold(0, append)
}

fn checksum_of(last_key: &[u8], covered: &[u8]) -> [u8; CHECKSUM_BYTES] {
    xxh3_64_with_seed(covered, xxh3_64(last_key)).to_le_bytes()
}
