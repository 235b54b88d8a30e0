//! Synchronizes the move of a fragment between two disks with its lookups and its removal.

use dfs_core::types::FragmentId;
use std::sync::Arc;
use tokio::sync::{Mutex, MutexGuard, OwnedRwLockReadGuard, RwLock};

/// The locks that keep invariants 4 and 5.
pub(super) struct MoveLocks {
    /// Each running lookup has a read lock on the generation in which it started.
    generation: parking_lot::Mutex<Arc<RwLock<()>>>,
    /// Held while waiting for a generation, so that all earlier ones have ended.
    waiting: Mutex<()>,
    /// One for each value of a byte of the hash.
    stripes: Vec<Mutex<()>>,
}

impl MoveLocks {
    pub fn new() -> MoveLocks {
        MoveLocks {
            generation: parking_lot::Mutex::default(),
            waiting: Mutex::default(),
            stripes: (0..=u8::MAX).map(|_| Mutex::default()).collect(),
        }
    }

    /// Registers a lookup until the guard is dropped. It never waits.
    pub fn begin_lookup(&self) -> OwnedRwLockReadGuard<()> {
        let current = self.generation.lock();
        let guard = Arc::clone(&current).try_read_owned();
        guard.expect("only a replaced generation gets a write lock")
    }

    /// Waits until the lookups that are running now have ended, like a grace period of RCU.
    pub async fn wait_for_lookups(&self) {
        let _waiting = self.waiting.lock().await;
        let replaced = std::mem::take(&mut *self.generation.lock());
        drop(replaced.write().await);
    }

    /// Excludes other moves and removals of a fragment. Do not call it within a lookup.
    pub async fn lock(&self, id: FragmentId) -> MutexGuard<'_, ()> {
        // A page of fragments shares the first bytes, and the last ones have chosen their disk.
        self.stripes[usize::from(id.chunk.hash.0[16])].lock().await
    }
}
