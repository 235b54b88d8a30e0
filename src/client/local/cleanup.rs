//! Undoes temporary changes of the local file system, also when the process exits without dropping
//! the download that made them.

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Undoes one change. It may run twice.
type Undo = Arc<dyn Fn() + Send + Sync>;

/// Held for reading from before a change until it is registered, and for writing at exit.
static GATE: RwLock<()> = RwLock::new(());
/// The changes of this process, oldest first.
static PENDING: Mutex<BTreeMap<u64, Undo>> = Mutex::new(BTreeMap::new());
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

/// Removes all part files that cannot be resumed, and restores the permissions of temporarily
/// writable directories. Called before the process exits, when downloads may not be dropped. Later
/// attempts to make such changes block forever.
pub fn remove_part_files() {
    std::mem::forget(GATE.write());
    let pending = std::mem::take(&mut *PENDING.lock());
    // Newest first: removing a part file needs its directory to be writable.
    pending.values().rev().for_each(|undo| undo());
}

/// Keeps the process from exiting between a change and its registration.
pub(super) struct ExitGuard {
    _gate: RwLockReadGuard<'static, ()>,
}

/// Undoes a change when it is dropped, or when the process exits.
pub(super) struct Cleanup {
    number: u64,
    undo: Option<Undo>,
}

impl ExitGuard {
    pub(super) fn begin() -> ExitGuard {
        ExitGuard { _gate: GATE.read() }
    }

    pub(super) fn undone_by(self, undo: impl Fn() + Send + Sync + 'static) -> Cleanup {
        let undo: Undo = Arc::new(undo);
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        PENDING.lock().insert(number, undo.clone());
        let undo = Some(undo);
        Cleanup { number, undo }
    }
}

impl Cleanup {
    /// Makes the change permanent.
    pub(super) fn cancel(mut self) {
        self.undo = None;
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        if let Some(undo) = &self.undo {
            undo();
        }
        // Dropped after the lock is released, because it may own another `Cleanup`.
        let _registered = PENDING.lock().remove(&self.number);
    }
}
