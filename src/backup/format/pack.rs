//! Pure: packs, their tables, and the index files that repeat those tables. Numbers are 32 bits,
//! little-endian.
//!
//! ```text
//! pack:       frame of each blob | frame of the table | offset of that frame
//! table:      for each blob: hash (32 bytes) | offset at which its frame ends
//! index file: one frame; for each pack: id (16 bytes) | number of blobs | table
//! ```

use crate::format::frame::{self, FileCipher, OVERHEAD_BYTES};
use crate::format::values::{BlobHash, Hex, ObjectId};
use bytes::{Buf, Bytes};
use dfs_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;

/// The most bytes of frames in a pack with several blobs. A backup holds three packs in memory.
pub const PACK_BYTES: usize = 16 << 20;
/// No pack is larger, even with a blob of 64 MiB.
const PACK_BYTES_MAX: u64 = 65 << 20;
/// The most blobs in a pack, which bounds its table.
const PACK_BLOBS_MAX: usize = 1 << 15;
const ROW_BYTES: usize = 36;
/// The longest table.
pub const TABLE_BYTES_MAX: usize = PACK_BLOBS_MAX * ROW_BYTES;
/// The length of the offset that ends a pack.
pub const FOOTER_BYTES: u64 = 4;

/// The blobs of one pack, in their order. It stays encoded, because that is its most compact form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackTable(Bytes);

impl PackTable {
    /// Validates a table.
    ///
    /// # Errors
    /// `corrupt` if it is empty or too long, or its offsets do not ascend.
    pub fn decode(rows: Bytes) -> Result<PackTable> {
        let has_rows =
            (1..=TABLE_BYTES_MAX).contains(&rows.len()) && rows.len().is_multiple_of(ROW_BYTES);
        let table = PackTable(rows);
        let is_frame = |range: Range<u64>| range.start + OVERHEAD_BYTES as u64 <= range.end;
        let is_valid = has_rows
            && (0..table.blobs()).all(|row| is_frame(table.range(row)))
            && table.pack_bytes() <= PACK_BYTES_MAX;
        is_valid.then_some(table).ok_or_else(invalid_table)
    }

    /// Returns the number of blobs, which is at least 1.
    pub fn blobs(&self) -> usize {
        self.0.len() / ROW_BYTES
    }

    /// Returns the hash of a blob.
    pub fn hash(&self, row: usize) -> BlobHash {
        Hex(*self.0[row * ROW_BYTES..]
            .first_chunk()
            .expect("the row exists"))
    }

    /// Returns the hashes of all blobs.
    pub fn hashes(&self) -> impl Iterator<Item = BlobHash> {
        (0..self.blobs()).map(|row| self.hash(row))
    }

    /// Returns where a blob's frame is in the pack.
    pub fn range(&self, row: usize) -> Range<u64> {
        self.start(row)..self.start(row + 1)
    }

    /// Returns the size of the intact pack.
    pub fn pack_bytes(&self) -> u64 {
        self.start(self.blobs()) + (self.0.len() + OVERHEAD_BYTES) as u64 + FOOTER_BYTES
    }

    /// Appends the table to the plain bytes of an index file.
    pub fn append_to_index(&self, pack: ObjectId, index: &mut Vec<u8>) {
        index.extend(pack.0);
        index.extend((self.blobs() as u32).to_le_bytes());
        index.extend_from_slice(&self.0);
    }

    fn start(&self, row: usize) -> u64 {
        let previous_end = self.0[..row * ROW_BYTES].last_chunk();
        previous_end.map_or(0, |end| u32::from_le_bytes(*end).into())
    }
}

/// Returns where the frame of the table is in a pack that ends with `footer`.
///
/// # Errors
/// `corrupt` if no table can be there.
pub fn table_range(footer: &[u8], pack_bytes: u64) -> Result<Range<u64>> {
    let start = u64::from(u32::from_le_bytes(
        *footer.last_chunk().ok_or_else(invalid_table)?,
    ));
    let end = pack_bytes.saturating_sub(FOOTER_BYTES);
    let is_valid = start < end && end - start <= (TABLE_BYTES_MAX + OVERHEAD_BYTES) as u64;
    is_valid.then_some(start..end).ok_or_else(invalid_table)
}

/// Decodes the plain bytes of an index file. The tables share their memory.
///
/// # Errors
/// `corrupt` if it is malformed.
pub fn decode_index(mut index: Bytes) -> Result<Vec<(ObjectId, PackTable)>> {
    let mut tables = Vec::new();
    while !index.is_empty() {
        let mut pack = [0; 16];
        index
            .try_copy_to_slice(&mut pack)
            .map_err(|_| invalid_table())?;
        let blobs = index.try_get_u32_le().map_err(|_| invalid_table())? as usize;
        if blobs > index.len() / ROW_BYTES {
            return Err(invalid_table());
        }
        tables.push((
            Hex(pack),
            PackTable::decode(index.split_to(blobs * ROW_BYTES))?,
        ));
    }
    Ok(tables)
}

/// A pack that is being filled.
#[derive(Default)]
pub struct PackBuilder {
    frames: Vec<u8>,
    rows: Vec<u8>,
}

impl PackBuilder {
    /// Appends the unprotected frame of a blob. The pack must not be full.
    pub fn push(&mut self, hash: BlobHash, frame: Vec<u8>) {
        if self.is_empty() {
            // A large blob is often alone in its pack, and then is not copied.
            self.frames = frame;
        } else {
            // Growing step by step would copy the pack several times.
            self.frames.reserve_exact(
                PACK_BYTES
                    .saturating_sub(self.frames.len())
                    .max(frame.len()),
            );
            self.frames.extend(frame);
        }
        self.rows.extend(hash.0);
        self.rows.extend((self.frames.len() as u32).to_le_bytes());
    }

    /// Returns whether the pack has no blob.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns whether the pack must be written before it can take a frame of this length.
    pub fn is_too_full_for(&self, frame_bytes: usize) -> bool {
        !self.is_empty()
            && (self.frames.len() + frame_bytes > PACK_BYTES || self.rows.len() >= TABLE_BYTES_MAX)
    }

    /// Protects the frames, and returns the pieces of the file and its table.
    pub fn finish(mut self, cipher: &FileCipher) -> (Vec<Bytes>, PackTable) {
        let table = PackTable(Bytes::copy_from_slice(&self.rows));
        for row in 0..table.blobs() {
            let Range { start, end } = table.range(row);
            cipher.protect(start, &mut self.frames[start as usize..end as usize]);
        }
        let table_offset = self.frames.len() as u32;
        let mut tail = frame::plain(&self.rows);
        cipher.protect(table_offset.into(), &mut tail);
        tail.extend(table_offset.to_le_bytes());
        (vec![self.frames.into(), tail.into()], table)
    }
}

/// Says that a pack is corrupt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorruptionRecord {
    pub pack: ObjectId,
    /// The rows of the corrupt blobs; none if only the pack's table or length is wrong.
    pub rows: BTreeSet<usize>,
}

impl CorruptionRecord {
    /// Returns the record's JSON.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("encoding to memory cannot fail")
    }

    /// Decodes a record; the error is `corrupt`.
    pub fn decode(json: &[u8]) -> Result<CorruptionRecord> {
        serde_json::from_slice(json).map_err(|_| Error::corrupt("the record is malformed"))
    }
}

fn invalid_table() -> Error {
    Error::corrupt("data in the repository is corrupt (the table of a pack is malformed)")
}
