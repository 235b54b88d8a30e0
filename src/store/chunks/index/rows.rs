//! Pure: the rows of the chunk index, and sets of changes to them.

use crate::chunks::layout::{self, Encoding, RecordHeader};
use dfs_core::types::{FragmentId, Redundancy};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::AddAssign;

/// The address of a pack record. Ordered by age, since packs are numbered in ascending order and
/// are append-only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordAddress {
    pub pack: u64,
    /// Byte offset of the record's header.
    pub offset: u64,
}

/// Where and how a fragment is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Location {
    Pack {
        address: RecordAddress,
        encoding: Encoding,
    },
    File {
        encoding: Encoding,
    },
}

impl Location {
    pub fn encoding(&self) -> Encoding {
        match self {
            Location::Pack { encoding, .. } | Location::File { encoding } => *encoding,
        }
    }

    /// Returns the pack of a record, or `None` for a file.
    pub fn pack(&self) -> Option<u64> {
        match self {
            Location::Pack { address, .. } => Some(address.pack),
            Location::File { .. } => None,
        }
    }

    /// Returns whether a new copy replaces this record even if it is intact. It does if it adds
    /// compression. Parity always does unless it would drop that, because parity that was computed
    /// wrongly still matches its own checksums.
    pub fn is_superseded_by(&self, id: FragmentId, new: Encoding) -> bool {
        let stored = self.encoding().compression();
        new.compression() > stored || (id.is_parity() && new.compression() == stored)
    }

    /// Returns the bytes of the entire chunk.
    pub fn chunk_len(&self) -> u64 {
        self.encoding().chunk_len.into()
    }
}

impl RecordHeader {
    /// Returns the header that the record of an index row must have.
    pub fn at(address: RecordAddress, id: FragmentId, encoding: Encoding) -> RecordHeader {
        RecordHeader {
            pack: address.pack,
            offset: address.offset,
            id,
            encoding,
        }
    }

    pub fn address(&self) -> RecordAddress {
        RecordAddress {
            pack: self.pack,
            offset: self.offset,
        }
    }

    pub fn location(&self) -> Location {
        Location::Pack {
            address: self.address(),
            encoding: self.encoding,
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

/// The number and size of stored fragments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkUsage {
    pub fragments: u64,
    /// Bytes of their data after compression, without headers and hashes.
    pub disk_bytes: u64,
    /// Bytes that compression saves.
    pub saved_bytes: u64,
}

impl ChunkUsage {
    fn of(id: FragmentId, encoding: Encoding) -> ChunkUsage {
        let len = layout::fragment_len(id, encoding.chunk_len);
        ChunkUsage {
            fragments: 1,
            disk_bytes: encoding.stored_len.into(),
            saved_bytes: len.saturating_sub(encoding.stored_len).into(),
        }
    }
}

impl AddAssign for ChunkUsage {
    fn add_assign(&mut self, other: ChunkUsage) {
        self.fragments += other.fragments;
        self.disk_bytes += other.disk_bytes;
        self.saved_bytes += other.saved_bytes;
    }
}

/// The usage of each redundancy that has fragments in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkTotals(pub BTreeMap<Redundancy, ChunkUsage>);

impl ChunkTotals {
    /// Returns the totals of a store with only uncompressed chunks of the default redundancy.
    pub fn plain(fragments: u64, disk_bytes: u64) -> ChunkTotals {
        let usage = ChunkUsage {
            fragments,
            disk_bytes,
            saved_bytes: 0,
        };
        ChunkTotals(BTreeMap::from_iter(
            (fragments > 0).then_some((Redundancy::DEFAULT, usage)),
        ))
    }

    pub fn sum(&self) -> ChunkUsage {
        let mut sum = ChunkUsage::default();
        for usage in self.0.values() {
            sum += *usage;
        }
        sum
    }

    pub fn add(&mut self, id: FragmentId, encoding: Encoding) {
        *self.0.entry(id.chunk.redundancy).or_default() += ChunkUsage::of(id, encoding);
    }

    pub fn remove(&mut self, id: FragmentId, encoding: Encoding) {
        let removed = ChunkUsage::of(id, encoding);
        let usage = self.0.entry(id.chunk.redundancy).or_default();
        usage.fragments = usage.fragments.saturating_sub(1);
        usage.disk_bytes = usage.disk_bytes.saturating_sub(removed.disk_bytes);
        usage.saved_bytes = usage.saved_bytes.saturating_sub(removed.saved_bytes);
        if usage.fragments == 0 {
            self.0.remove(&id.chunk.redundancy);
        }
    }
}

/// Changes that become visible together.
#[derive(Default)]
pub struct Update {
    /// Id, location before, location after.
    pub chunks: Vec<(FragmentId, Option<Location>, Option<Location>)>,
    /// New pack rows; `None` means that the pack was removed.
    pub packs: Vec<(u64, Option<PackRow>)>,
}

/// Changes that have not been flushed to the engine.
#[derive(Default)]
pub(super) struct Delta {
    pub chunks: BTreeMap<FragmentId, Option<Location>>,
    pub packs: BTreeMap<u64, Option<PackRow>>,
    pub totals: ChunkTotals,
}

impl Delta {
    pub fn len(&self) -> usize {
        self.chunks.len() + self.packs.len()
    }
}
