//! One simulated file: its readable contents, its durable contents, and the unsynced changes
//! between them. Used by the simulated disk.
//!
//! Invariants:
//! 1. `live` is `synced` with `pending` applied in order, unless a sync has failed.
//! 2. A crash leaves `synced` plus any subset of `pending`, with writes torn at sector boundaries.
//! 3. After a failed sync, each change that it covered is either durable or lost, and later syncs
//!    do not reveal which. The changes stay readable until a power loss. If a later change touches
//!    the same page, that page is synced as it reads.

use crate::sim::disk::content::{Content, PAGE_BYTES};
use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;

/// Writes are atomic up to this size and alignment, in bytes.
pub const SECTOR_BYTES: u64 = 512;

/// A change to a file that is not yet durable.
#[derive(Clone, Debug)]
pub enum UnsyncedChange {
    Write { offset: u64, data: Bytes },
    Zero { offset: u64, len: u64 },
    SetLen(u64),
}

#[derive(Clone, Debug, Default)]
pub struct Inode {
    live: Content,
    synced: Content,
    pending: Vec<UnsyncedChange>,
    /// Number of changes that have left `pending`, which is the sequence number of the first
    /// pending one.
    pending_start: u64,
    /// Link count in the live tree. The pages of an unlinked file do not count as used space.
    pub links: u32,
}

impl Inode {
    pub fn live(&self) -> &Content {
        &self.live
    }

    pub fn change(&mut self, change: UnsyncedChange) {
        change.apply(&mut self.live);
        self.pending.push(change);
    }

    /// Returns the number of changes so far, to be passed to [`Inode::sync`].
    pub fn changes(&self) -> u64 {
        self.pending_start + self.pending.len() as u64
    }

    /// Makes the first `upto` changes durable. Later writes to the same pages may become durable
    /// too.
    pub fn sync(&mut self, upto: u64) {
        for change in self.take_pending(upto) {
            let old_len = self.synced.len();
            let (from, to) = change.range(old_len);
            let len = change.len_after(old_len);
            self.synced.set_len(len.min(old_len));
            self.synced.copy_pages(&self.live, from, to);
            // Clear whatever the copied pages hold beyond the new length.
            self.synced
                .set_len(len.max(to).next_multiple_of(PAGE_BYTES));
            self.synced.set_len(len);
        }
    }

    /// Simulates a failed sync: each change is randomly made durable or lost (invariant 3).
    pub fn fail_sync(&mut self, upto: u64, rng: &mut StdRng) {
        for change in self.take_pending(upto) {
            change.apply_randomly(&mut self.synced, rng);
        }
    }

    fn take_pending(&mut self, upto: u64) -> Vec<UnsyncedChange> {
        let count = upto.saturating_sub(self.pending_start);
        let count =
            usize::try_from(count).map_or(self.pending.len(), |c| c.min(self.pending.len()));
        self.pending_start += count as u64;
        self.pending.drain(..count).collect()
    }

    /// Returns the file as a restart finds it after a power loss (invariant 2).
    pub fn after_crash(&self, rng: &mut StdRng) -> Inode {
        let found = match rng.random_range(0..4) {
            0 => self.synced.clone(),
            1 => {
                // All pending changes survive. This can differ from `live`, where a failed sync may
                // have left bytes that never reached the disk (invariant 3).
                let mut found = self.synced.clone();
                self.pending
                    .iter()
                    .for_each(|change| change.apply(&mut found));
                found
            }
            _ => {
                let mut found = self.synced.clone();
                for change in &self.pending {
                    change.apply_randomly(&mut found, rng);
                }
                found
            }
        };
        Inode::durable(found)
    }

    /// Creates a file whose contents are fully durable.
    pub fn durable(content: Content) -> Inode {
        Inode {
            synced: content.clone(),
            live: content,
            ..Inode::default()
        }
    }

    /// Simulates media corruption: changes both the readable and the durable contents.
    pub fn corrupt(&mut self, mut mutate: impl FnMut(&mut Content) -> bool) -> bool {
        mutate(&mut self.synced);
        mutate(&mut self.live)
    }
}

impl UnsyncedChange {
    fn apply(&self, content: &mut Content) {
        match self {
            UnsyncedChange::Write { offset, data } => content.write(*offset, data),
            UnsyncedChange::Zero { offset, len } => content.zero(*offset, *len),
            UnsyncedChange::SetLen(len) => content.set_len(*len),
        }
    }

    /// Returns the byte range that this change affects in a file of `old_len` bytes.
    fn range(&self, old_len: u64) -> (u64, u64) {
        match self {
            UnsyncedChange::Write { offset, data } => (*offset, offset + data.len() as u64),
            UnsyncedChange::Zero { offset, len } => (*offset, offset + len),
            UnsyncedChange::SetLen(len) => (old_len.min(*len), old_len.max(*len)),
        }
    }

    fn len_after(&self, old_len: u64) -> u64 {
        match self {
            UnsyncedChange::Write { .. } | UnsyncedChange::Zero { .. } => {
                let (from, to) = self.range(old_len);
                if from == to { old_len } else { old_len.max(to) }
            }
            UnsyncedChange::SetLen(len) => *len,
        }
    }

    /// Applies this change fully, partly or not at all, at random.
    fn apply_randomly(&self, content: &mut Content, rng: &mut StdRng) {
        match rng.random_range(0..3) {
            0 => {}
            1 => self.apply(content),
            _ => match self {
                UnsyncedChange::Write { offset, data } => tear(content, *offset, data, rng),
                UnsyncedChange::SetLen(_) => {}
                UnsyncedChange::Zero { offset, len } => {
                    // Zero only a prefix, up to a sector boundary.
                    let sectors = rng.random_range(0..=len / SECTOR_BYTES);
                    let end = (offset + sectors * SECTOR_BYTES) / SECTOR_BYTES * SECTOR_BYTES;
                    content.zero(*offset, end.saturating_sub(*offset).min(*len));
                }
            },
        }
    }
}

/// Writes a random subset of the sectors. The new file length may persist without the data.
fn tear(content: &mut Content, offset: u64, data: &[u8], rng: &mut StdRng) {
    let mut done = 0;
    while done < data.len() {
        let at = offset + done as u64;
        let boundary = (at / SECTOR_BYTES + 1) * SECTOR_BYTES;
        // At most a sector, so it fits.
        let size = ((boundary - at) as usize).min(data.len() - done);
        if rng.random() {
            content.write(at, &data[done..done + size]);
        }
        done += size;
    }
    if rng.random() {
        let end = offset + data.len() as u64;
        content.set_len(content.len().max(end));
    }
}
