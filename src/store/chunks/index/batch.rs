//! Stages index changes, and keeps the counters of the pack rows in step with them.

use crate::chunks::index::Index;
use crate::chunks::index::rows::{Location, PackRow, Update};
use crate::chunks::layout::RecordHeader;
use dfs_core::types::FragmentId;
use std::collections::BTreeMap;

/// Stages the index changes of one appender batch or recovery step, so that they become visible
/// together.
pub(crate) struct IndexBatch<'a> {
    index: &'a Index,
    rows: BTreeMap<u64, PackRow>,
    update: Update,
}

impl<'a> IndexBatch<'a> {
    pub fn new(index: &'a Index) -> Self {
        IndexBatch {
            index,
            rows: BTreeMap::new(),
            update: Update::default(),
        }
    }

    /// Returns the staged row of a pack, or `None` if the pack does not exist.
    pub fn row(&mut self, pack: u64) -> Option<&mut PackRow> {
        if !self.rows.contains_key(&pack) {
            self.rows.insert(pack, self.index.row(pack)?);
        }
        self.rows.get_mut(&pack)
    }

    /// Counts a record as dead: no location points to it any more.
    pub fn mark_dead(&mut self, header: &RecordHeader) {
        if let Some(row) = self.row(header.pack) {
            row.dead_records += 1;
            row.dead_bytes += header.end() - header.offset;
        }
    }

    /// Counts a record that extends its pack.
    pub fn add_record(&mut self, header: &RecordHeader) {
        if let Some(row) = self.row(header.pack) {
            row.records += 1;
            row.end = header.end();
        }
    }

    /// Changes the location of a chunk, and counts the record that it leaves as dead.
    pub fn set_location(
        &mut self,
        id: FragmentId,
        before: Option<Location>,
        after: Option<Location>,
    ) {
        if let Some(Location::Pack { address, encoding }) = before
            && before != after
        {
            self.mark_dead(&RecordHeader::at(address, id, encoding));
        }
        self.update.chunks.push((id, before, after));
    }

    /// Applies all staged changes to the index.
    pub fn apply(mut self) {
        let rows = self.rows.into_iter().map(|(pack, row)| (pack, Some(row)));
        self.update.packs.extend(rows);
        self.index.apply(self.update);
    }
}
