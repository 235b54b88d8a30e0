//! Verifies all chunks of one disk in the order in which they are stored, one step at a time. The
//! scrubber in `node`, or `adoption`, decides when and how fast.
//!
//! A run first reads the packs that existed when it began (`packs`). Then it goes through the index, and
//! verifies each chunk file, and each record of a suspect pack. That accounts for every row:
//!
//! 1. A pack is done only if all its live records were found. Otherwise it is suspect.
//! 2. Only the failed read of a single chunk quarantines it, so a bad sector costs no other chunk.
//! 3. A chunk that moves to a newer pack or another disk is verified by that move. A corrupt one stays.

mod packs;

use crate::chunks::disks::disk::ChunkDisk;
use crate::chunks::disks::set::ChunkDisks;
use crate::chunks::hash::next_page;
use crate::chunks::index::rows::Location;
use crate::chunks::layout::data_start;
use crate::chunks::store::ChunkStore;
use crate::scrub_checkpoint::{ScrubPosition, ScrubTarget};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkHash, FragmentId, WallTime};
use futures::future::BoxFuture;
use packs::{PackWalk, Verdict};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Rows of the index that one step lists.
const PAGE_CHUNKS: usize = 1_024;
/// Bounds a checkpoint. With this many suspect packs, all unread ones are treated as suspect too.
const SUSPECT_PACKS_MAX: usize = 1_024;

/// A disk that can be scrubbed. It does not keep the disk open.
#[derive(Clone)]
pub struct ScrubDisk(pub(super) Arc<ChunkDisk>);

/// A run over one disk.
pub struct DiskScrub {
    disk: ScrubDisk,
    store: Arc<ChunkStore>,
    position: ScrubPosition,
    walk: Option<PackWalk>,
    /// The chunks of the last page of the index that are still to be verified.
    listed: VecDeque<(FragmentId, Location)>,
    /// `None` after the last page.
    next_page: Option<ChunkHash>,
}

/// What one step has done.
#[derive(Debug, Default)]
pub struct ScrubStep {
    pub read_bytes: u64,
    /// Chunks whose state is now known, including the bad ones.
    pub chunks: u64,
    /// Chunks that are `corrupt` and now quarantined, or `unavailable` because they cannot be opened.
    pub bad: Vec<(FragmentId, Error)>,
}

impl ChunkDisks {
    /// Returns the working disks.
    pub fn scrub_disks(&self) -> Vec<ScrubDisk> {
        let working = self.working().into_iter();
        working.map(|(disk, _)| ScrubDisk(disk)).collect()
    }
}

impl ScrubDisk {
    pub fn target(&self) -> ScrubTarget {
        let marker = self.0.marker;
        marker.map_or(ScrubTarget::DataDir, |marker| ScrubTarget::Disk(marker.id))
    }

    pub fn dir(&self) -> &Path {
        &self.0.dir
    }

    /// Returns false once the disk has failed or has left the node.
    pub fn is_working(&self) -> bool {
        self.0.store().is_some()
    }

    /// Sets what the disk's report says about its scrub.
    pub fn report(&self, completed: Option<WallTime>, is_overdue: bool) {
        *self.0.scrubbed.lock() = completed;
        self.0.is_scrub_overdue.store(is_overdue, Ordering::Relaxed);
    }

    /// Resumes a run, or with `None` begins one.
    ///
    /// # Errors
    /// `unavailable` if the disk no longer works.
    pub fn scrub(&self, position: Option<ScrubPosition>) -> Result<DiskScrub> {
        let store = self.store()?;
        let start = || ScrubPosition::start(store.core.index.packs_end());
        let position = position.unwrap_or_else(start);
        Ok(DiskScrub {
            disk: self.clone(),
            store,
            next_page: Some(position.next_chunk),
            position,
            walk: None,
            listed: VecDeque::new(),
        })
    }

    fn store(&self) -> Result<Arc<ChunkStore>> {
        let gone = || Error::unavailable("the disk is no longer in use").at(self.dir().display());
        self.0.store().ok_or_else(gone)
    }
}

impl DiskScrub {
    /// Returns the position from which another run can resume this one.
    pub fn position(&self) -> &ScrubPosition {
        &self.position
    }

    /// Estimates the bytes that are left to read. It goes through the rows of all packs.
    pub fn remaining_bytes(&self) -> u64 {
        let mut in_files = self.store.totals().1;
        let mut remaining = 0;
        for (pack, row) in self.store.core.index.rows() {
            let used = row.end.saturating_sub(data_start(row.slots));
            in_files = in_files.saturating_sub(used.saturating_sub(row.dead_bytes));
            if self.position.has_pack(pack) {
                remaining += used;
            }
        }
        // Hashes are distributed evenly.
        remaining + in_files / 256 * (256 - u64::from(self.position.next_chunk.0[0]))
    }

    /// Reads a run of a pack, a page of the index or one chunk. Returns `None` if the run is complete.
    ///
    /// # Errors
    /// One that says nothing about a chunk. Resume from the position before this step.
    pub fn step(&mut self) -> BoxFuture<'_, Result<Option<ScrubStep>>> {
        Box::pin(async move {
            let mut step = ScrubStep::default();
            let position = &self.position;
            if !position.packs.is_empty() && position.suspect_packs.len() < SUSPECT_PACKS_MAX {
                self.read_pack(&mut step).await?;
            } else if let Some((id, location)) = self.listed.pop_front() {
                step.read_bytes = location.encoding().stored_len.into();
                self.position.next_chunk = id.chunk.hash;
                self.verify(id, &mut step).await?;
            } else if let Some(from) = self.next_page {
                self.list(from).await?;
            } else {
                return self.disk.store().map(|_| None);
            }
            // Invariant 1 of the disks: what a failed disk has returned does not count.
            self.disk.store().map(|_| Some(step))
        })
    }

    async fn read_pack(&mut self, step: &mut ScrubStep) -> Result<()> {
        let core = &self.store.core;
        let packs = self.position.packs.clone();
        let mut walk = match (self.walk.take(), core.index.first_row(packs.clone())) {
            (Some(walk), _) => walk,
            (None, Some((pack, row))) => PackWalk::open(core, pack, row).await,
            (None, None) => {
                self.position.packs.start = packs.end;
                return Ok(());
            }
        };
        step.read_bytes = walk.advance(core).await?;
        match walk.verdict(core).await? {
            None => {
                self.walk = Some(walk);
                return Ok(());
            }
            Some(Verdict::Suspect) => {
                let pack = core.packs.path(walk.pack);
                tracing::warn!(pack = %pack.display(), "scrub cannot find all records of a pack");
                self.position.suspect_packs.insert(walk.pack);
            }
            Some(Verdict::Complete(records)) => {
                for record in records {
                    if record.is_intact {
                        step.chunks += 1;
                    } else {
                        self.verify(record.header.id, step).await?;
                    }
                }
            }
        }
        self.position.packs.start = walk.pack + 1;
        Ok(())
    }

    async fn list(&mut self, from: ChunkHash) -> Result<()> {
        let index = &self.store.core.index;
        let mut page = index.list(from, None, PAGE_CHUNKS).await?;
        self.position.next_chunk = from;
        self.next_page = next_page(&page, PAGE_CHUNKS);
        let is_left = |pack| self.position.has_pack(pack) || index.row(pack).is_none();
        page.retain(|(_, location)| location.pack().is_none_or(is_left));
        self.listed = page.into();
        Ok(())
    }

    async fn verify(&self, id: FragmentId, step: &mut ScrubStep) -> Result<()> {
        match self.store.verify(id).await {
            Ok(_) => {}
            // It was removed since it was listed.
            Err(error) if error.code == Code::NotFound => return Ok(()),
            Err(error) if matches!(error.code, Code::Corrupt | Code::Unavailable) => {
                step.bad.push((id, error));
            }
            Err(error) => return Err(error),
        }
        step.chunks += 1;
        Ok(())
    }
}
