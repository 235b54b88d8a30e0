//! Limits how many full checks of tree depth run at once.

use dfs_core::types::Uid;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Concurrent full depth checks. Each may occupy a thread for seconds, and reads need threads too.
const DEPTH_CHECKS_MAX: usize = 2;

/// Limits concurrent full depth checks. Every user, including an administrator, runs one at a time,
/// so one user's renames do not queue ahead of other users' renames.
pub(crate) struct DepthCheckLimiter {
    permits: Arc<Semaphore>,
    /// One semaphore for each user who holds or awaits a permit.
    per_user: Mutex<BTreeMap<Uid, Arc<Semaphore>>>,
}

impl Default for DepthCheckLimiter {
    fn default() -> DepthCheckLimiter {
        DepthCheckLimiter {
            permits: Arc::new(Semaphore::new(DEPTH_CHECKS_MAX)),
            per_user: Mutex::default(),
        }
    }
}

impl DepthCheckLimiter {
    /// Waits for the user's permit and a global one. The caller holds both until the check ends.
    pub(crate) async fn acquire(&self, user: Uid) -> [OwnedSemaphorePermit; 2] {
        let user_permit = {
            let mut per_user = self.per_user.lock();
            per_user.retain(|_, user_permit| Arc::strong_count(user_permit) > 1);
            let user_permit = per_user.entry(user);
            user_permit
                .or_insert_with(|| Arc::new(Semaphore::new(1)))
                .clone()
        };
        let user_permit = user_permit.acquire_owned().await.expect("never closed");
        let permit = self.permits.clone().acquire_owned().await;
        [user_permit, permit.expect("never closed")]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn one_user_cannot_take_all_depth_check_permits() {
        let limiter = DepthCheckLimiter::default();
        let [ann, bob, eve] = [1, 2, 3].map(Uid);
        let permit = |user| limiter.acquire(user).now_or_never();
        let bobs = permit(bob).unwrap();
        assert!(permit(bob).is_none());
        let eves = permit(eve).unwrap();
        assert!(permit(ann).is_none());
        drop(bobs);
        assert!(permit(ann).is_some());
        assert!(permit(bob).is_some());
        drop(eves);
        // Users who neither hold nor await a permit are forgotten.
        let _anns = permit(ann).unwrap();
        assert_eq!(limiter.per_user.lock().len(), 1);
    }
}
