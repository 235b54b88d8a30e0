//! The quarantine: keeps corrupt chunk copies out of use until they are rewritten.

use dfs_core::types::ChunkHash;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// Maximum number of quarantined hashes; far more than a usable disk has.
pub(super) const QUARANTINED_MAX: usize = 65_536;

/// Chunks that were found corrupt, including before the last restart. `ChunkStore::have` reports
/// them as absent, so repair rewrites them, which ends their quarantine.
#[derive(Default)]
pub(super) struct Quarantine {
    hashes: Mutex<BTreeSet<ChunkHash>>,
    overflowed: AtomicBool,
    /// Notified on every change.
    pub changed: Notify,
}

impl Quarantine {
    pub fn add(&self, hash: ChunkHash) {
        let mut hashes = self.hashes.lock();
        if hashes.len() < QUARANTINED_MAX && hashes.insert(hash) {
            self.changed.notify_one();
        } else if !hashes.contains(&hash) {
            self.overflowed.store(true, Ordering::Relaxed);
        }
    }

    /// Returns true once a corrupt chunk has found no place here, and so still counts as intact.
    pub fn has_overflowed(&self) -> bool {
        self.overflowed.load(Ordering::Relaxed)
    }

    pub fn contains(&self, hash: &ChunkHash) -> bool {
        self.hashes.lock().contains(hash)
    }

    pub fn len(&self) -> u64 {
        self.hashes.lock().len() as u64
    }

    pub fn remove(&self, hash: &ChunkHash) {
        if self.hashes.lock().remove(hash) {
            self.changed.notify_one();
        }
    }

    pub fn all(&self) -> Vec<ChunkHash> {
        self.hashes.lock().iter().copied().collect()
    }
}
