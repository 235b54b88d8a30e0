//! The quarantine: keeps corrupt chunk copies out of use until they are rewritten.

use dfs_core::types::FragmentId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// Maximum number of quarantined fragments; far more than a usable disk has.
pub(super) const QUARANTINED_MAX: usize = 65_536;

/// Chunks that were found corrupt, including before the last restart. `ChunkStore::have` reports
/// them as absent, so repair rewrites them, which ends their quarantine.
#[derive(Default)]
pub(super) struct Quarantine {
    ids: Mutex<BTreeSet<FragmentId>>,
    overflowed: AtomicBool,
    /// Notified on every change.
    pub changed: Notify,
}

impl Quarantine {
    pub fn add(&self, id: FragmentId) {
        let mut ids = self.ids.lock();
        if ids.len() < QUARANTINED_MAX && ids.insert(id) {
            self.changed.notify_one();
        } else if !ids.contains(&id) {
            self.overflowed.store(true, Ordering::Relaxed);
        }
    }

    /// Returns true once a corrupt chunk has found no place here, and so still counts as intact.
    pub fn has_overflowed(&self) -> bool {
        self.overflowed.load(Ordering::Relaxed)
    }

    pub fn contains(&self, id: &FragmentId) -> bool {
        self.ids.lock().contains(id)
    }

    pub fn len(&self) -> u64 {
        self.ids.lock().len() as u64
    }

    pub fn remove(&self, id: &FragmentId) {
        if self.ids.lock().remove(id) {
            self.changed.notify_one();
        }
    }

    pub fn all(&self) -> Vec<FragmentId> {
        self.ids.lock().iter().copied().collect()
    }
}
