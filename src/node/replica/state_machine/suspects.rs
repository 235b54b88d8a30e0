//! Tracks suspect groups: those in whose local records a read found corruption. Readers report to
//! it; the record repair task takes each report and repairs the records or has the replica
//! replaced.

use dfs_core::error::{Code, Error};
use dfs_core::types::GroupId;
use dfs_env::wait_until;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// Delay before retrying a replica that could not be repaired or replaced.
pub(crate) const RECHECK_AFTER: Duration = Duration::from_secs(60);

enum SuspectState {
    /// Reported with this reason, and not yet picked up by the repair task.
    New(String),
    /// The repair task is working on the group.
    Repairing,
    /// The repair failed; it is not retried until this time.
    Deferred(Duration),
}

/// The suspect groups.
#[derive(Default)]
pub struct SuspectGroups {
    groups: Mutex<BTreeMap<GroupId, SuspectState>>,
    /// The disk has no space for new data.
    is_disk_full: AtomicBool,
    /// Notified when either of them changes.
    changed: Notify,
}

impl SuspectGroups {
    /// Reports corruption. Returns true if a repair is pending or running, so that a retry may soon
    /// succeed.
    pub fn suspect(&self, group: GroupId, why: String, now: Duration) -> bool {
        let mut groups = self.groups.lock();
        match groups.get(&group) {
            Some(SuspectState::Deferred(until)) if now < *until => return false,
            Some(SuspectState::New(_) | SuspectState::Repairing) => return true,
            _ => {}
        }
        groups.insert(group, SuspectState::New(why));
        drop(groups);
        self.changed.notify_waiters();
        true
    }

    /// Reports corruption in a group that has other replicas, and returns the error for the reader:
    /// `busy` while leadership moves to another replica.
    pub fn report_read_error(&self, group: GroupId, error: Error, now: Duration) -> Error {
        if !self.suspect(group, error.to_string(), now) {
            return error;
        }
        let why = "records on this node are corrupt; another replica is taking over";
        Error::new(Code::Busy, why).hint("try again in a moment")
    }

    /// Waits for the next group to repair, and returns it with the reason.
    pub async fn next(&self) -> (GroupId, String) {
        loop {
            let changed = self.changed.notified();
            if let Some(next) = self.take() {
                return next;
            }
            changed.await;
        }
    }

    fn take(&self) -> Option<(GroupId, String)> {
        let mut groups = self.groups.lock();
        groups.iter_mut().find_map(|(group, state)| {
            match std::mem::replace(state, SuspectState::Repairing) {
                SuspectState::New(why) => Some((*group, why)),
                other => {
                    *state = other;
                    None
                }
            }
        })
    }

    /// Returns the number of suspect groups, including those whose repair is deferred.
    pub fn count(&self) -> u64 {
        self.groups.lock().len() as u64
    }

    /// Returns true while a repair of the group is pending or running.
    pub fn is_repair_pending(&self, group: GroupId) -> bool {
        let groups = self.groups.lock();
        matches!(
            groups.get(&group),
            Some(SuspectState::New(_) | SuspectState::Repairing)
        )
    }

    /// Records that the repair failed, and defers the next attempt.
    pub fn defer(&self, group: GroupId, until: Duration) {
        self.groups
            .lock()
            .insert(group, SuspectState::Deferred(until));
        self.changed.notify_waiters();
    }

    /// Clears the suspicion: the records are intact again, or the replica was removed.
    pub fn clear(&self, group: GroupId) {
        self.groups.lock().remove(&group);
        self.changed.notify_waiters();
    }

    /// Sets whether the disk is out of space for new data. A replica that is stuck on corruption
    /// then accepts no entries, because it cannot purge its log.
    pub fn set_disk_full(&self, is_full: bool) {
        if self.is_disk_full.swap(is_full, Ordering::Relaxed) != is_full {
            self.changed.notify_waiters();
        }
    }

    pub fn is_disk_full(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed)
    }

    /// Waits until `is_over` holds for the state of the repairs, or the disk is full.
    pub async fn wait_unless_disk_full(&self, is_over: impl Fn() -> bool) {
        wait_until(&self.changed, || is_over() || self.is_disk_full()).await;
    }
}
