//! Hierarchical budgets for shared resources such as frame memory and connections. Taking from a
//! child budget also takes from its parent. Used by `Server`, `Stream` and `Account`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// The remaining amount of a resource.
#[derive(Debug)]
pub(crate) struct Budget {
    available: AtomicUsize,
    parent: Option<Arc<Budget>>,
    /// Each release wakes one waiter, which wakes the next if it succeeds. Waking
    /// all would let a peer with many waiting streams make each release costly.
    released: Notify,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Arc<Budget> {
        Arc::new(Budget {
            available: AtomicUsize::new(limit),
            parent: None,
            released: Notify::new(),
        })
    }

    /// Creates a child budget with its own limit. The limits of all children may add up to more
    /// than the parent's.
    pub(crate) fn child(self: &Arc<Self>, limit: usize) -> Arc<Budget> {
        Arc::new(Budget {
            available: AtomicUsize::new(limit),
            parent: Some(self.clone()),
            released: Notify::new(),
        })
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.available.load(Ordering::Relaxed) == 0
    }

    /// Takes an amount from this budget and its ancestors, provided that the reserve remains in
    /// this one. Fails with the budget that has too little.
    fn try_acquire(&self, amount: usize, reserve: usize) -> Result<(), &Budget> {
        let rest = |left: usize| left.checked_sub(amount).filter(|rest| *rest >= reserve);
        let taken = (self.available).try_update(Ordering::Relaxed, Ordering::Relaxed, rest);
        if taken.is_err() {
            return Err(self);
        }
        if let Some(parent) = &self.parent
            && let Err(exhausted) = parent.try_acquire(amount, 0)
        {
            self.available.fetch_add(amount, Ordering::Relaxed);
            // Another thread may have found this budget exhausted meanwhile.
            self.released.notify_one();
            return Err(exhausted);
        }
        Ok(())
    }

    /// Like `try_acquire`, but waits for releases until it succeeds.
    async fn acquire(&self, amount: usize, reserve: usize) {
        let mut woken_by = None;
        while let Err(exhausted) = self.try_acquire(amount, reserve) {
            exhausted.released.notified().await;
            woken_by = Some(exhausted);
        }
        if let Some(budget) = woken_by {
            budget.released.notify_one();
        }
    }

    fn release(&self, amount: usize) {
        self.available.fetch_add(amount, Ordering::Relaxed);
        if let Some(parent) = &self.parent {
            parent.release(amount);
        }
        self.released.notify_one();
    }
}

/// An amount taken from a budget and returned on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    budget: Arc<Budget>,
    acquired: usize,
}

impl Permit {
    /// Creates an empty permit.
    pub(crate) fn new(budget: Arc<Budget>) -> Permit {
        Permit {
            budget,
            acquired: 0,
        }
    }

    pub(crate) fn acquired(&self) -> usize {
        self.acquired
    }

    /// Returns everything to the budget.
    pub(crate) fn release_all(&mut self) {
        self.budget.release(std::mem::take(&mut self.acquired));
    }

    /// Takes `more` from the budget. Returns false and takes nothing if too little is available.
    pub(crate) fn try_acquire(&mut self, more: usize) -> bool {
        self.try_acquire_with_reserve(more, 0)
    }

    /// Like `try_acquire`, but only if the reserve remains available afterwards.
    pub(crate) fn try_acquire_with_reserve(&mut self, more: usize, reserve: usize) -> bool {
        let taken = self.budget.try_acquire(more, reserve).is_ok();
        if taken {
            self.acquired += more;
        }
        taken
    }

    /// Like `try_acquire_with_reserve`, but waits up to `wait` for other permits to be returned.
    pub(crate) async fn acquire(&mut self, more: usize, reserve: usize, wait: Duration) -> bool {
        let taken = self.try_acquire_with_reserve(more, reserve);
        if taken || wait.is_zero() {
            return taken;
        }
        // Boxed: few callers wait, but every stream would reserve the memory for it.
        let waited = Box::pin(timeout(wait, self.budget.acquire(more, reserve))).await;
        if waited.is_err() {
            // The last release may have woken a waiter that needs more than this one.
            return self.try_acquire_with_reserve(more, reserve);
        }
        self.acquired += more;
        true
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget.release(self.acquired);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn child_budget_has_its_own_limit_and_draws_from_its_parent() {
        let all = Budget::new(10);
        let many = all.child(8);
        let mut one = Permit::new(many.child(6));
        let mut other = Permit::new(many.child(6));
        assert!(one.try_acquire(4) && one.try_acquire(2) && !one.try_acquire(1));
        assert_eq!(one.acquired(), 6);
        assert!(!other.try_acquire(3) && other.try_acquire(2) && !other.try_acquire(1));
        assert!(many.is_exhausted());
        let mut last = Permit::new(all.child(10));
        assert!(!last.try_acquire(3) && last.try_acquire(2) && all.is_exhausted());
        drop(one);
        // Failed attempts leak nothing.
        assert!(other.try_acquire(4) && !other.try_acquire(1));
        drop((other, last));
        assert!(Permit::new(all).try_acquire(10));
    }

    #[test]
    fn reserve_is_never_acquired() {
        let all = Budget::new(10);
        let mut one = Permit::new(all.child(8));
        let mut other = Permit::new(all.clone());
        assert!(!one.try_acquire_with_reserve(7, 2) && one.try_acquire_with_reserve(6, 2));
        assert!(!one.try_acquire_with_reserve(1, 2) && one.try_acquire(2));
        assert!(!other.try_acquire_with_reserve(1, 2) && other.try_acquire_with_reserve(1, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_release_in_another_child_wakes_all_waiters_that_fit() {
        const WAIT: Duration = Duration::from_secs(1);
        let all = Budget::new(10);
        let mut holder = Permit::new(all.child(10));
        assert!(holder.try_acquire(10));
        let mut permits = [(); 3].map(|()| Permit::new(all.child(10)));
        let began = tokio::time::Instant::now();
        let waiters = permits.iter_mut().map(|permit| async move {
            let is_acquired = permit.acquire(4, 0, WAIT).await;
            (is_acquired, began.elapsed() < WAIT)
        });
        let waiters = futures::future::join_all(waiters);
        let (results, ()) = futures::future::join(waiters, async { drop(holder) }).await;
        assert_eq!(results, [(true, true), (true, true), (false, false)]);
    }
}
