//! The queues of lock waiters on this node. They are lost with a leadership; the waiters then ask
//! the next leader.

pub(crate) mod queue;

use dfs_core::error::{Reason, Result};
use dfs_core::types::{GroupId, Uid};
use dfs_proto::{ByteRange, LeaseOp, LeaseTarget, RangeMode};
use parking_lot::Mutex;
use queue::{Claim, Contender, Queue};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The queue of each shard that has waiters. All times are those of the node's monotonic clock.
#[derive(Default)]
pub(crate) struct LockWaiters(Mutex<BTreeMap<GroupId, Queue<Arc<Notify>>>>);

impl LockWaiters {
    /// See [`Queue::enter`].
    pub(crate) fn enter(
        &self,
        shard: GroupId,
        contender: &Contender,
        waited_ms: u64,
        now: Duration,
        expires: Duration,
    ) -> Result<Arc<Notify>> {
        let mut queues = self.0.lock();
        let queue = queues.entry(shard).or_default();
        queue.enter(contender, waited_ms, now, expires).cloned()
    }

    /// If another waiter comes first, returns the rejection that names it as the holder, and when it
    /// leaves the queue unless it asks again.
    pub(crate) fn ahead_of(
        &self,
        shard: GroupId,
        contender: &Contender,
        now: Duration,
    ) -> Option<(Reason, Duration)> {
        let queues = self.0.lock();
        let waiter = queues.get(&shard)?.ahead_of(contender, now)?;
        let Contender { user, ttl_ms, .. } = waiter.contender;
        Some((contender.claim.rejection(user, ttl_ms), waiter.expires))
    }

    /// Removes a waiter, and wakes those behind it.
    pub(crate) fn leave(&self, shard: GroupId, contender: &Contender) {
        if let Some(queue) = self.0.lock().get_mut(&shard) {
            queue.leave(contender);
            wake(queue, &contender.claim);
        }
    }

    /// Updates the queue after a shard has executed an operation: a waiter that got its lock leaves,
    /// and those whose lock may be free wake. Any other change reaches them with their next poll.
    pub(crate) fn note_executed(&self, shard: GroupId, user: Uid, op: &LeaseOp) {
        let mut queues = self.0.lock();
        let Some(queue) = queues.get_mut(&shard) else {
            return;
        };
        if let Some(contender) = Contender::new(user, op) {
            queue.leave(&contender);
        }
        let ranges = |file| Claim::Range(file, ByteRange::ALL, RangeMode::Exclusive);
        let claim = match op {
            LeaseOp::Acquire { path, scope, .. } | LeaseOp::ForceRelease { path, scope } => {
                Claim::lock(path, *scope)
            }
            LeaseOp::SetRange { file, .. } => ranges(*file),
            LeaseOp::Release(token) | LeaseOp::Shrink { token, .. } => match token.target {
                LeaseTarget::Lock { scope, .. } => Claim::lock(&token.path, scope),
                LeaseTarget::Ranges(file) => ranges(file),
            },
            LeaseOp::Renew { .. } | LeaseOp::Check(_) => return,
        };
        wake(queue, &claim);
    }

    /// Drops the waiters that have stopped asking, and returns the shards that have others.
    pub(crate) fn expire(&self, now: Duration) -> Vec<GroupId> {
        let mut queues = self.0.lock();
        queues.retain(|_, queue| queue.expire(now));
        queues.keys().copied().collect()
    }
}

/// A waiter that is between two polls keeps the notification for its next one.
fn wake(queue: &Queue<Arc<Notify>>, claim: &Claim) {
    queue.affected_by(claim).for_each(|one| one.notify_one());
}
