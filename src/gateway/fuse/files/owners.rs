//! The local owners of locks on one file, and their leases.

use std::collections::HashMap;
use std::sync::Arc;

use dfs_client::{ByteRange, Client, LockToken, RangeLocks, RangeMode, Result, SavedLocks};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, RwLock};

use super::ranges::{Locked, Owner, Ranges};

/// The locks that this mount holds on one file, shared by all its node ids.
///
/// The cluster decides who gets a range, and `ranges` records it afterwards. Once the file is removed,
/// `ranges` decides alone.
#[derive(Default)]
pub(super) struct Owners {
    state: Mutex<State>,
    /// Notified after each change of the ranges.
    pub changed: Notify,
    /// Held for reading by each RELEASE that has locks to release.
    pub releasing: RwLock<()>,
}

#[derive(Clone, Default)]
struct State {
    ranges: Ranges,
    leases: HashMap<Owner, Lease>,
}

#[derive(Clone)]
struct Lease {
    locks: Arc<RangeLocks>,
    /// The descriptor through which the owner has last asked for a lock.
    descriptor: u64,
}

/// [`Owners`] on their way to another process: each with its last descriptor and its lease, and their ranges.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedOwners(Vec<(Owner, u64, SavedLocks)>, Ranges);

impl Owners {
    /// Fails like [`RangeLocks::save`].
    pub(super) async fn save(&self) -> Result<SavedOwners> {
        let State { ranges, leases } = self.state.lock().clone();
        let mut saved = Vec::new();
        for (owner, Lease { locks, descriptor }) in leases {
            saved.push((owner, descriptor, locks.save().await?));
        }
        Ok(SavedOwners(saved, ranges))
    }

    /// Adds the owners of another process.
    pub(super) fn restore(&self, client: &Client, SavedOwners(leases, ranges): SavedOwners) {
        for (owner, descriptor, locks) in leases {
            self.enter(owner, descriptor, || client.locks().restore(locks));
        }
        self.state.lock().ranges.extend(ranges);
    }

    /// Returns the owner's lease. It lasts until [`remove`](Owners::remove), also without ranges.
    pub(super) fn enter(
        &self,
        owner: Owner,
        descriptor: u64,
        new: impl FnOnce() -> RangeLocks,
    ) -> Arc<RangeLocks> {
        let mut state = self.state.lock();
        let lease = state.leases.entry(owner).or_insert_with(|| Lease {
            locks: Arc::new(new()),
            descriptor,
        });
        lease.descriptor = descriptor;
        lease.locks.clone()
    }

    pub(super) fn lease(&self, owner: Owner) -> Option<Arc<RangeLocks>> {
        let state = self.state.lock();
        state.leases.get(&owner).map(|lease| lease.locks.clone())
    }

    /// Returns the leases of all other owners.
    pub(super) fn others(&self, owner: Owner) -> Vec<Arc<RangeLocks>> {
        let state = self.state.lock();
        let others = state.leases.iter().filter(|(other, _)| **other != owner);
        others.map(|(_, lease)| lease.locks.clone()).collect()
    }

    /// Gives an owner another lease for the same ranges, and returns its former one.
    pub(super) fn replace_lease(&self, owner: Owner, locks: RangeLocks) -> Option<Arc<RangeLocks>> {
        let mut state = self.state.lock();
        let lease = state.leases.get_mut(&owner)?;
        Some(std::mem::replace(&mut lease.locks, Arc::new(locks)))
    }

    /// Forgets the owner and its ranges, and returns its lease.
    pub(super) fn remove(&self, owner: Owner) -> Option<Arc<RangeLocks>> {
        let lease = self.state.lock().leases.remove(&owner)?;
        self.unlock(owner, ByteRange::ALL);
        Some(lease.locks)
    }

    /// Returns the owners that have last used this descriptor; `None`: all owners.
    pub(super) fn using(&self, descriptor: Option<u64>) -> Vec<Owner> {
        let state = self.state.lock();
        let leases = state.leases.iter();
        let leases = leases.filter(|(_, it)| descriptor.is_none_or(|one| one == it.descriptor));
        leases.map(|(owner, _)| *owner).collect()
    }

    pub(super) fn blocker(&self, wanted: &Locked) -> Option<Locked> {
        self.state.lock().ranges.blocker(wanted)
    }

    pub(super) fn held_by(&self, owner: Owner) -> Vec<Locked> {
        self.state.lock().ranges.of(owner).copied().collect()
    }

    pub(super) fn count(&self) -> usize {
        self.state.lock().ranges.count()
    }

    /// Records a lock that the cluster has granted. Returns false if the owner was removed while it
    /// waited, because another of its threads has closed the file.
    pub(super) fn granted(&self, lock: Locked, lease: &Arc<RangeLocks>) -> bool {
        let mut state = self.state.lock();
        let current = state.leases.get(&lock.owner);
        let is_current = current.is_some_and(|it| Arc::ptr_eq(&it.locks, lease));
        if is_current {
            state.ranges.lock(lock);
            self.changed.notify_waiters();
        }
        is_current
    }

    /// Locks a range without the cluster, unless another local owner holds a conflicting one.
    pub(super) fn try_lock(&self, lock: Locked) -> bool {
        let mut state = self.state.lock();
        let is_free = state.ranges.blocker(&lock).is_none();
        if is_free {
            state.ranges.lock(lock);
            self.changed.notify_waiters();
        }
        is_free
    }

    pub(super) fn unlock(&self, owner: Owner, range: ByteRange) {
        self.state.lock().ranges.unlock(owner, range);
        self.changed.notify_waiters();
    }

    /// Returns the tokens of the leases with an exclusive range, lost or not.
    pub(super) fn writers_tokens(&self) -> Vec<LockToken> {
        let state = self.state.lock();
        let writes = |owner| (state.ranges.of(owner)).any(|it| it.mode == RangeMode::Exclusive);
        let writers = state.leases.iter().filter(|(owner, _)| writes(**owner));
        writers.filter_map(|(_, it)| it.locks.token()).collect()
    }

    /// Returns the leases that may be reclaimed.
    pub(super) fn expired(&self) -> Vec<Arc<RangeLocks>> {
        let state = self.state.lock();
        let leases = state.leases.values().map(|lease| &lease.locks);
        leases.filter(|it| it.is_expired()).cloned().collect()
    }

    /// Returns whether an owner believes that it holds a lock whose lease has ended.
    pub(super) fn has_lost_lease(&self) -> bool {
        let state = self.state.lock();
        (state.leases.values()).any(|lease| lease.locks.ensure_held().is_err())
    }
}
