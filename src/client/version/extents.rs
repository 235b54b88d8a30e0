//! The extents of a version that have been fetched.

use dfs_core::types::{ChunkRange, Extent};
use dfs_proto::LocatedExtent;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;
use tokio::time::Instant;

/// Extents that one open version keeps, at about 200 bytes each. With the default chunk size they
/// cover 128 GiB.
const CACHED_EXTENTS_MAX: usize = 8_192;
/// An inline extent counts as one more for this many of its bytes.
const INLINE_BYTES_PER_EXTENT: usize = 256;

/// An extent with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlacedExtent {
    /// The bytes of the file that the extent covers.
    pub(crate) bytes: Range<u64>,
    pub(crate) extent: LocatedExtent,
    /// The part of a proof's range that a handle's edits have left. `None`: all of it.
    pub(crate) remainder: Option<ChunkRange>,
}

impl PlacedExtent {
    /// Returns the extent as the shard stores it.
    pub(crate) fn stored(&self) -> Extent {
        self.remainder
            .map_or_else(|| self.extent.extent(), Extent::Chunk)
    }

    /// Returns these bytes of the file, if they are a valid range of this extent's chunk.
    fn cut(&self, bytes: Range<u64>) -> Option<PlacedExtent> {
        let [start, end] = [bytes.start, bytes.end].map(|at| at.saturating_sub(self.bytes.start));
        Some(PlacedExtent {
            remainder: Some(*self.stored().slice(start, end)?.chunk()?),
            extent: self.extent.clone(),
            bytes,
        })
    }
}

/// Some extents of one version. None overlaps another.
#[derive(Default)]
pub(super) struct ExtentCache {
    /// By their end in the file, each with the time at which it was received.
    extents: BTreeMap<u64, (PlacedExtent, Instant)>,
    weight: usize,
}

impl ExtentCache {
    /// Returns the extents that overlap `bytes`, in order.
    pub(super) fn within(
        &self,
        bytes: Range<u64>,
    ) -> impl Iterator<Item = &(PlacedExtent, Instant)> {
        let later = self.extents.range((Excluded(bytes.start), Unbounded));
        let later = later.map(|(_, cached)| cached);
        later.take_while(move |(placed, _)| placed.bytes.start < bytes.end)
    }

    /// Adds an extent in place of those that it overlaps. Evicts those that are farthest from it.
    pub(super) fn insert(&mut self, placed: PlacedExtent, received: Instant) {
        let end = placed.bytes.end;
        self.remove(placed.bytes.clone());
        self.weight += weight_of(&placed);
        self.extents.insert(end, (placed, received));
        while self.weight > CACHED_EXTENTS_MAX {
            let outermost = [self.extents.keys().next(), self.extents.keys().next_back()];
            let outermost = outermost.into_iter().flatten().copied();
            let farthest = outermost.max_by_key(|other| other.abs_diff(end));
            self.remove_ending_at(farthest.expect("a cache with a weight is not empty"));
        }
    }

    /// Adds what edits of the `edited` ranges have left of the extents of `earlier`.
    pub(super) fn inherit(&mut self, mut earlier: ExtentCache, edited: &[Range<u64>]) {
        for range in edited {
            // The shard joins adjacent holes.
            let around = range.start.saturating_sub(1)..range.end.saturating_add(1);
            let holes = earlier.within(around).map(|(placed, _)| placed);
            let holes = holes.filter(|placed| matches!(placed.extent, LocatedExtent::Hole(_)));
            for end in Vec::from_iter(holes.map(|hole| hole.bytes.end)) {
                earlier.remove_ending_at(end);
            }
            earlier.cut_out(range);
        }
        for (placed, received) in std::mem::replace(self, earlier).extents.into_values() {
            self.insert(placed, received);
        }
    }

    /// Like [`remove`](Self::remove), but keeps the parts of chunks before and after `bytes`.
    fn cut_out(&mut self, bytes: &Range<u64>) {
        let mut remainders = Vec::new();
        for (placed, received) in self.within(bytes.clone()) {
            for side in [placed.bytes.start..bytes.start, bytes.end..placed.bytes.end] {
                remainders.extend(placed.cut(side).map(|rest| (rest, *received)));
            }
        }
        self.remove(bytes.clone());
        for (placed, received) in remainders {
            self.insert(placed, received);
        }
    }

    /// Removes the entire extents that overlap `bytes`.
    fn remove(&mut self, bytes: Range<u64>) {
        for end in Vec::from_iter(self.within(bytes).map(|(placed, _)| placed.bytes.end)) {
            self.remove_ending_at(end);
        }
    }

    fn remove_ending_at(&mut self, end: u64) {
        if let Some((placed, _)) = self.extents.remove(&end) {
            self.weight -= weight_of(&placed);
        }
    }
}

fn weight_of(placed: &PlacedExtent) -> usize {
    match &placed.extent {
        LocatedExtent::Inline(data) => 1 + data.len() / INLINE_BYTES_PER_EXTENT,
        LocatedExtent::Hole(_) | LocatedExtent::Chunk { .. } => 1,
    }
}
