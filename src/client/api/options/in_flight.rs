//! Tracks in-flight changes, so that an interrupted command can report which outcome is unknown.
//! Written by the code that sends changes, read by `cmd`.

use dfs_core::types::DfsPath;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A change that was sent, or is about to be, and has no response yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingChange {
    /// The change's path, or the first of several. `None` if it has no path.
    pub path: Option<DfsPath>,
    /// The id for `dfs op status`. `None` for administrative requests and for redeeming a token,
    /// which have no id.
    pub op_id: Option<String>,
}

/// The in-flight changes of a client. All clones share them.
#[derive(Clone, Debug, Default)]
pub struct InFlightChanges {
    changes: Arc<Mutex<Changes>>,
}

#[derive(Debug, Default)]
struct Changes {
    /// Keyed by start order.
    pending: BTreeMap<u64, PendingChange>,
    last_number: u64,
}

impl InFlightChanges {
    /// Registers a change until [`InFlightChanges::unregister`] is called with the returned number.
    /// If the sender is dropped in between, the change stays registered, because its outcome is
    /// unknown.
    pub fn register(&self, change: PendingChange) -> u64 {
        let mut changes = self.changes.lock();
        changes.last_number += 1;
        let number = changes.last_number;
        changes.pending.insert(number, change);
        number
    }

    /// Unregisters a change after its response, or after an error that says whether it may have
    /// happened.
    pub fn unregister(&self, number: u64) {
        self.changes.lock().pending.remove(&number);
    }

    /// Returns the most recently started change that is still in flight.
    pub fn newest(&self) -> Option<PendingChange> {
        let changes = self.changes.lock();
        changes
            .pending
            .last_key_value()
            .map(|(_, pending)| pending.clone())
    }
}
