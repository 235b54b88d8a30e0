//! The quarantine: keeps corrupt chunk copies out of use until they are rewritten, and those of an
//! adopted disk until they are verified.

use crate::scrub_checkpoint::ScrubPosition;
use dfs_core::types::FragmentId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Notify;

/// Maximum number of quarantined fragments; far more than a usable disk has.
pub(super) const QUARANTINED_MAX: usize = 65_536;
/// Fragments in each of the two generations of [`Adoption::recent`]: far more than a disk takes between
/// the write of a chunk and its commit.
const RECENT_MAX: usize = 32_768;

/// The progress of the verification of an adopted disk, which is a scrub of it.
#[derive(Default)]
struct Adoption {
    /// Chunks that it has yet to verify do not count; `None`: all are verified.
    from: Option<ScrubPosition>,
    /// About how much is verified, for operators.
    percent: u32,
    /// The exceptions: fragments that were written or verified lately, the newer generation first. One
    /// that is forgotten is verified again.
    recent: [BTreeSet<FragmentId>; 2],
}

impl Adoption {
    fn is_unverified(&self, id: &FragmentId, pack: Option<u64>) -> bool {
        (self.from.as_ref()).is_some_and(|from| from.has_chunk(id.chunk.hash, pack))
            && !self.recent.iter().any(|ids| ids.contains(id))
    }
}

/// Chunks that were found corrupt, including before the last restart. `ChunkStore::have` reports
/// them as absent, so repair rewrites them, which ends their quarantine.
#[derive(Default)]
pub(super) struct Quarantine {
    ids: Mutex<BTreeSet<FragmentId>>,
    overflowed: AtomicBool,
    /// `None` unless the store was opened with unverified chunks.
    adoption: Mutex<Option<Adoption>>,
    added: AtomicU64,
    /// Notified on every change.
    pub changed: Notify,
}

impl Quarantine {
    pub fn add(&self, id: FragmentId) {
        let mut ids = self.ids.lock();
        if ids.len() < QUARANTINED_MAX && ids.insert(id) {
            self.added.fetch_add(1, Ordering::Relaxed);
            self.changed.notify_one();
        } else if !ids.contains(&id) {
            self.overflowed.store(true, Ordering::Relaxed);
        }
    }

    /// Returns true once a corrupt chunk has found no place here, and so still counts as intact.
    pub fn has_overflowed(&self) -> bool {
        self.overflowed.load(Ordering::Relaxed)
    }

    /// Returns how many fragments have entered the quarantine, including those that have left it.
    pub fn added(&self) -> u64 {
        self.added.load(Ordering::Relaxed)
    }

    pub fn contains(&self, id: &FragmentId) -> bool {
        self.ids.lock().contains(id)
    }

    pub fn len(&self) -> u64 {
        self.ids.lock().len() as u64
    }

    /// Records that a fragment was written or removed.
    pub fn remove(&self, id: &FragmentId) {
        self.record_verified(*id);
        if self.ids.lock().remove(id) {
            self.changed.notify_one();
        }
    }

    pub fn all(&self) -> Vec<FragmentId> {
        self.ids.lock().iter().copied().collect()
    }

    /// Returns whether a copy in this pack, or with `None` in a file, may be an adopted one that does not
    /// count yet.
    pub fn is_unverified(&self, id: &FragmentId, pack: Option<u64>) -> bool {
        let adoption = self.adoption.lock();
        adoption
            .as_ref()
            .is_some_and(|it| it.is_unverified(id, pack))
    }

    /// Lets a fragment count before the verification of its disk reaches it.
    pub fn record_verified(&self, id: FragmentId) {
        let mut adoption = self.adoption.lock();
        if let Some(adoption) = adoption.as_mut().filter(|it| it.is_unverified(&id, None)) {
            if adoption.recent[0].len() == RECENT_MAX {
                adoption.recent[1] = std::mem::take(&mut adoption.recent[0]);
            }
            adoption.recent[0].insert(id);
        }
    }

    /// Returns whether the store was opened with unverified chunks.
    pub fn is_adopted(&self) -> bool {
        self.adoption.lock().is_some()
    }

    /// Returns what is unverified, if anything is.
    pub fn unverified_from(&self) -> Option<ScrubPosition> {
        self.adoption.lock().as_ref()?.from.clone()
    }

    /// Returns the percentage that is verified, unless everything is.
    pub fn verified_percent(&self) -> Option<u32> {
        let adoption = self.adoption.lock();
        let unfinished = adoption.as_ref().filter(|it| it.from.is_some());
        unfinished.map(|it| it.percent)
    }

    /// Records that all chunks before a position are verified or quarantined; `None`: all chunks.
    pub fn set_unverified_from(&self, from: Option<ScrubPosition>, percent: u32) {
        let mut adoption = self.adoption.lock();
        let adoption = adoption.get_or_insert_default();
        if from.is_none() {
            adoption.recent = Default::default();
        }
        adoption.from = from;
        adoption.percent = percent;
        self.changed.notify_one();
    }
}
