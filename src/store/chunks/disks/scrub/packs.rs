//! Reads one pack from its start, in long runs past the page cache, and verifies its live records.
//!
//! It follows the headers, and never searches past one that it cannot read. Instead, it compares the live
//! records that it has met with their number in the index. That also notices a record that was
//! overwritten by another valid one.

use crate::chunks::core::Core;
use crate::chunks::index::rows::PackRow;
use crate::chunks::layout::{HEADER_BYTES, RecordHeader, data_start};
use crate::chunks::pack::record;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_env::DiskFile;
use std::sync::Arc;

/// A record that was live when it was read.
pub(super) struct SeenRecord {
    pub header: RecordHeader,
    pub is_intact: bool,
}

/// The result of a pack.
pub(super) enum Verdict {
    /// These are all its live records.
    Complete(Vec<SeenRecord>),
    /// The index has records in it that were not found.
    Suspect,
}

/// The progress through one pack.
pub(super) struct PackWalk {
    pub pack: u64,
    /// `None` if the walk cannot go on.
    file: Option<Arc<dyn DiskFile>>,
    /// Of the next record.
    offset: u64,
    /// What has been read of that record.
    buffer: Bytes,
    /// Bounded by the records of a pack.
    seen: Vec<SeenRecord>,
}

impl PackWalk {
    pub async fn open(core: &Core, pack: u64, row: PackRow) -> PackWalk {
        // The open file may no longer be the one at its path.
        core.packs.evict(pack);
        let file = core.packs.file(pack).await.ok();
        if file.is_none() && core.is_active(pack) {
            // Repair must not append the new copies to a file that is gone.
            let _appending = core.appending.lock().await;
            core.close_active_pack();
        }
        PackWalk {
            pack,
            file,
            offset: data_start(row.slots),
            buffer: Bytes::new(),
            seen: Vec::new(),
        }
    }

    /// Reads and verifies the next run, if a live record may be left. Returns the bytes read.
    pub async fn advance(&mut self, core: &Core) -> Result<u64> {
        let row = core.index.row(self.pack).unwrap_or_default();
        let from = self.offset + self.buffer.len() as u64;
        // Twice a client's run, because no client waits for the first bytes, and a pause follows.
        let len = row.end.saturating_sub(from).min(2 * core.options.run_bytes);
        let is_needed = len > 0 && self.seen.len() < live_records(row);
        let Some(file) = self.file.clone().filter(|_| is_needed) else {
            return Ok(0);
        };
        let turn = core.io.share.turn(len).await;
        let read = file.read_once(from, len as usize).await.unwrap_or_default();
        drop(turn);
        if (read.len() as u64) < len {
            self.file = None;
        }
        self.buffer = if self.buffer.is_empty() {
            read
        } else {
            [&self.buffer[..], &read[..]].concat().into()
        };
        let records = self.take_records(row.end);
        let ids = records.iter().map(|(header, _)| header.id).collect();
        let locations = core.index.get_many(ids).await?;
        for ((header, bytes), location) in records.into_iter().zip(locations) {
            if location == Some(header.location()) {
                let decoded = record::decode(&core.env, header, bytes).await;
                let is_intact = decoded.is_ok_and(|record| !record.outboard_corrupt);
                self.seen.push(SeenRecord { header, is_intact });
                // Short records are hashed on this thread.
                tokio::task::yield_now().await;
            }
        }
        Ok(len)
    }

    /// Removes the complete records from the buffer.
    fn take_records(&mut self, pack_end: u64) -> Vec<(RecordHeader, Bytes)> {
        let mut records = Vec::new();
        while self.buffer.len() as u64 >= HEADER_BYTES {
            let header = RecordHeader::decode(&self.buffer, self.pack, self.offset);
            let Some(header) = header.filter(|header| header.end() <= pack_end) else {
                self.file = None;
                break;
            };
            let len = (header.end() - self.offset) as usize;
            if len > self.buffer.len() {
                break;
            }
            records.push((header, self.buffer.split_to(len)));
            self.offset = header.end();
        }
        // Release the memory of the run for the pause that follows.
        self.buffer = Bytes::copy_from_slice(&self.buffer);
        records
    }

    /// Returns the result, or `None` if the walk must go on.
    pub async fn verdict(&mut self, core: &Core) -> Result<Option<Verdict>> {
        // A pack without a row was compacted, and has no live records.
        let row = core.index.row(self.pack).unwrap_or_default();
        let has_more = self.file.is_some() && self.offset + (self.buffer.len() as u64) < row.end;
        if has_more && self.seen.len() < live_records(row) {
            return Ok(None);
        }
        // A record that has died since it was read must not make up for one that was not found.
        let ids = self.seen.iter().map(|seen| seen.header.id).collect();
        let mut locations = core.index.get_many(ids).await?.into_iter();
        self.seen
            .retain(|seen| locations.next().flatten() == Some(seen.header.location()));
        if self.seen.len() >= live_records(row) {
            return Ok(Some(Verdict::Complete(std::mem::take(&mut self.seen))));
        }
        // A row changes only a bounded number of times.
        let has_changed = core.index.row(self.pack) != Some(row);
        Ok((!has_more && !has_changed).then_some(Verdict::Suspect))
    }
}

fn live_records(row: PackRow) -> usize {
    row.records.saturating_sub(row.dead_records) as usize
}
