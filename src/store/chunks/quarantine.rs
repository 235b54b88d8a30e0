//! The quarantine: keeps corrupt chunk copies out of use until they are rewritten, and those of an
//! adopted disk until they are verified.

use crate::scrub_checkpoint::ScrubPosition;
use dfs_core::types::FragmentId;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Notify;

/// Maximum number of quarantined fragments; far more than a usable disk has.
pub(super) const QUARANTINED_MAX: usize = 65_536;
/// Fragments in each of the two generations of [`Adoption::recent`]: far more than a disk takes between
/// the write of a chunk and its commit.
const RECENT_MAX: usize = 32_768;
/// Releases that are remembered. A read that outlasts more of them may quarantine an intact copy,
/// which repair then rewrites from itself.
const RELEASES_MAX: usize = 4_096;

/// The number of fragments that have left the quarantine. A read notes it before it looks up its copy.
#[derive(Clone, Copy, Default)]
pub(super) struct Generation(u64);

#[derive(Default)]
struct Members {
    ids: BTreeSet<FragmentId>,
    generation: Generation,
    /// The fragments that have left, the latest first.
    released: VecDeque<FragmentId>,
}

impl Members {
    fn was_released_since(&self, id: &FragmentId, since: Generation) -> bool {
        let count = (self.generation.0 - since.0) as usize;
        self.released.iter().take(count).any(|other| other == id)
    }
}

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
    members: Mutex<Members>,
    overflowed: AtomicBool,
    /// `None` unless the store was opened with unverified chunks.
    adoption: Mutex<Option<Adoption>>,
    added: AtomicU64,
    /// Notified on every change.
    pub changed: Notify,
}

impl Quarantine {
    pub fn add(&self, id: FragmentId) {
        self.insert(&mut self.members.lock(), id);
    }

    pub fn generation(&self) -> Generation {
        self.members.lock().generation
    }

    /// Quarantines a fragment whose copy was looked up in generation `since`, unless that copy has been
    /// replaced. Returns whether it is newly found to be corrupt.
    pub fn add_unless_replaced(&self, id: FragmentId, since: Generation) -> bool {
        let mut members = self.members.lock();
        let is_new = !members.ids.contains(&id) && !members.was_released_since(&id, since);
        if is_new {
            self.insert(&mut members, id);
        }
        is_new
    }

    /// Returns whether the fragment was quarantined at any time from generation `since` on.
    pub fn has_contained(&self, id: &FragmentId, since: Generation) -> bool {
        let members = self.members.lock();
        members.ids.contains(id) || members.was_released_since(id, since)
    }

    fn insert(&self, members: &mut Members, id: FragmentId) {
        if members.ids.len() < QUARANTINED_MAX && members.ids.insert(id) {
            self.added.fetch_add(1, Ordering::Relaxed);
            self.changed.notify_one();
        } else if !members.ids.contains(&id) {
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
        self.members.lock().ids.contains(id)
    }

    pub fn len(&self) -> u64 {
        self.members.lock().ids.len() as u64
    }

    /// Records that a fragment was written or removed. The index must already show that.
    pub fn remove(&self, id: &FragmentId) {
        self.record_verified(*id);
        let mut members = self.members.lock();
        if members.ids.remove(id) {
            members.generation.0 += 1;
            members.released.truncate(RELEASES_MAX - 1);
            members.released.push_front(*id);
            self.changed.notify_one();
        }
    }

    pub fn all(&self) -> Vec<FragmentId> {
        self.members.lock().ids.iter().copied().collect()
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
