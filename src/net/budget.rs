//! Hierarchical budgets for shared resources such as frame memory and connections. Taking from a
//! child budget also takes from its parent. Used by `Server`, `Stream` and `Account`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The remaining amount of a resource.
#[derive(Debug)]
pub(crate) struct Budget {
    available: AtomicUsize,
    parent: Option<Arc<Budget>>,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Arc<Budget> {
        Arc::new(Budget {
            available: AtomicUsize::new(limit),
            parent: None,
        })
    }

    /// Creates a child budget with its own limit. The limits of all children may add up to more
    /// than the parent's.
    pub(crate) fn child(self: &Arc<Self>, limit: usize) -> Arc<Budget> {
        Arc::new(Budget {
            available: AtomicUsize::new(limit),
            parent: Some(self.clone()),
        })
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.available.load(Ordering::Relaxed) == 0
    }

    /// Takes an amount from this budget and its ancestors, provided that the reserve remains in
    /// this one.
    fn try_acquire(&self, amount: usize, reserve: usize) -> bool {
        let rest = |left: usize| left.checked_sub(amount).filter(|rest| *rest >= reserve);
        let taken = (self.available).fetch_update(Ordering::Relaxed, Ordering::Relaxed, rest);
        if taken.is_err() {
            return false;
        }
        let fits = (self.parent.as_ref()).is_none_or(|parent| parent.try_acquire(amount, 0));
        if !fits {
            self.available.fetch_add(amount, Ordering::Relaxed);
        }
        fits
    }

    fn release(&self, amount: usize) {
        self.available.fetch_add(amount, Ordering::Relaxed);
        if let Some(parent) = &self.parent {
            parent.release(amount);
        }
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
        let taken = self.budget.try_acquire(more, reserve);
        if taken {
            self.acquired += more;
        }
        taken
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
        let (mut one, mut other) = (Permit::new(many.child(6)), Permit::new(many.child(6)));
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
        let (mut one, mut other) = (Permit::new(all.child(8)), Permit::new(all.clone()));
        assert!(!one.try_acquire_with_reserve(7, 2) && one.try_acquire_with_reserve(6, 2));
        assert!(!one.try_acquire_with_reserve(1, 2) && one.try_acquire(2));
        assert!(!other.try_acquire_with_reserve(1, 2) && other.try_acquire_with_reserve(1, 1));
    }
}
