//! Pure: the rows of the chunk index, and sets of changes to them.

use crate::chunks::layout::{self, RecordHeader};
use dfs_core::types::ChunkHash;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The address of a pack record. Ordered by age, since packs are numbered in ascending order and
/// are append-only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordAddress {
    pub pack: u64,
    /// Byte offset of the record's header.
    pub offset: u64,
}

/// Where a chunk is, with its length in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Location {
    Pack { address: RecordAddress, len: u32 },
    File { len: u64 },
}

impl Location {
    pub fn len(&self) -> u64 {
        match self {
            Location::Pack { len, .. } => u64::from(*len),
            Location::File { len } => *len,
        }
    }
}

impl RecordHeader {
    pub fn address(&self) -> RecordAddress {
        RecordAddress {
            pack: self.pack,
            offset: self.offset,
        }
    }

    pub fn location(&self) -> Location {
        Location::Pack {
            address: self.address(),
            len: self.len,
        }
    }
}

/// The index's summary of one pack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackRow {
    /// Tombstone slots (from the header).
    pub slots: u32,
    /// Records below this offset are indexed; the next append goes here.
    pub end: u64,
    /// Number of records below `end`, including dead ones.
    pub records: u32,
    /// Records that no location points to.
    pub dead_records: u32,
    /// Bytes of dead records with header and padding.
    pub dead_bytes: u64,
    /// Tombstone slots used.
    pub tombstones: u32,
}

impl PackRow {
    /// Returns the row of a pack with no indexed records.
    pub fn empty(slots: u32) -> Self {
        PackRow {
            slots,
            end: layout::data_start(slots),
            ..PackRow::default()
        }
    }
}

/// The number of stored chunks and their total size, without headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkTotals {
    pub chunks: u64,
    pub bytes: u64,
}

/// Changes that become visible together.
#[derive(Default)]
pub struct Update {
    /// Hash, location before, location after.
    pub chunks: Vec<(ChunkHash, Option<Location>, Option<Location>)>,
    /// New pack rows; `None` means that the pack was removed.
    pub packs: Vec<(u64, Option<PackRow>)>,
}

/// Changes that have not been flushed to the engine.
#[derive(Default)]
pub(super) struct Delta {
    pub chunks: BTreeMap<ChunkHash, Option<Location>>,
    pub packs: BTreeMap<u64, Option<PackRow>>,
    pub totals: ChunkTotals,
}

impl Delta {
    pub fn len(&self) -> usize {
        self.chunks.len() + self.packs.len()
    }
}
