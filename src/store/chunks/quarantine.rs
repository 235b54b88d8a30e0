//! The quarantine: keeps corrupt chunk copies out of use until they are rewritten, and those of an
//! adopted disk until they are verified.

use dfs_core::types::{ChunkHash, FragmentId};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Notify;

/// Maximum number of quarantined fragments; far more than a usable disk has.
pub(super) const QUARANTINED_MAX: usize = 65_536;
/// Fragments in each of the two generations of [`Adoption::recent`]: far more than a disk takes between
/// the write of a chunk and its commit.
const RECENT_MAX: usize = 32_768;

/// The progress of the verification of an adopted disk, which goes through its chunks in hash order.
#[derive(Default)]
struct Adoption {
    /// Chunks from this hash on do not count; `None`: all are verified.
    from: Option<ChunkHash>,
    /// The exceptions: fragments that were written or verified lately, the newer generation first. One
    /// that is forgotten is verified again.
    recent: [BTreeSet<FragmentId>; 2],
}

impl Adoption {
    fn is_unverified(&self, id: &FragmentId) -> bool {
        self.from.is_some_and(|from| id.chunk.hash >= from)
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

    /// Returns whether a stored copy of the fragment would not count, because it may be an adopted one.
    pub fn is_unverified(&self, id: &FragmentId) -> bool {
        let adoption = self.adoption.lock();
        adoption.as_ref().is_some_and(|it| it.is_unverified(id))
    }

    /// Lets a fragment count before the verification of its disk reaches it.
    pub fn record_verified(&self, id: FragmentId) {
        let mut adoption = self.adoption.lock();
        if let Some(adoption) = adoption.as_mut().filter(|it| it.is_unverified(&id)) {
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

    /// Returns the hash from which chunks are unverified, if any are.
    pub fn unverified_from(&self) -> Option<ChunkHash> {
        self.adoption.lock().as_ref()?.from
    }

    /// Records that all chunks below a hash are verified or quarantined; `None`: all chunks.
    pub fn set_unverified_from(&self, from: Option<ChunkHash>) {
        let mut adoption = self.adoption.lock();
        let adoption = adoption.get_or_insert_default();
        adoption.from = from;
        if from.is_none() {
            adoption.recent = Default::default();
        }
        self.changed.notify_one();
    }
}
