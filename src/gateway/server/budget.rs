//! The memory for what the gateways hold as a whole: a JSON or XML body, or a signed chunk.
//!
//! A request holds its share for as long as its client takes to send. So a share needs an access
//! key, and one user can hold only a part of the budget, with however many keys and connections.

use dfs_client::{Error, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The bytes that one user may hold: two of the largest JSON bodies.
const USER_BYTES: usize = 32 << 20;
/// The bytes that all users of a node may hold.
const NODE_BYTES: usize = 4 * USER_BYTES;
/// How long a request waits for its share.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The budget of a node. Each semaphore has one permit for a byte.
pub(crate) struct Budget {
    node: Arc<Semaphore>,
    /// By uid. An entry lives as long as a quota or a share of its user.
    users: Mutex<BTreeMap<u32, Weak<Semaphore>>>,
}

/// One user's part of the budget.
pub(crate) struct Quota {
    user: Arc<Semaphore>,
    node: Arc<Semaphore>,
}

/// Reserved memory. Dropping it returns the bytes to the budget.
pub struct Share {
    _user: OwnedSemaphorePermit,
    _node: OwnedSemaphorePermit,
}

impl Budget {
    pub(crate) fn new() -> Budget {
        Budget {
            node: Arc::new(Semaphore::new(NODE_BYTES)),
            users: Mutex::default(),
        }
    }

    pub(crate) fn quota(&self, uid: u32) -> Quota {
        let mut users = self.users.lock();
        let user = users.get(&uid).and_then(Weak::upgrade).unwrap_or_else(|| {
            let user = Arc::new(Semaphore::new(USER_BYTES));
            users.retain(|_, user| user.strong_count() > 0);
            users.insert(uid, Arc::downgrade(&user));
            user
        });
        let node = self.node.clone();
        Quota { user, node }
    }
}

impl Quota {
    pub(crate) async fn reserve(&self, bytes: u64) -> Result<Share> {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
        // In this order, what exceeds a quota does not queue in front of other users.
        let waiting = async {
            Some(Share {
                _user: self.user.clone().acquire_many_owned(permits).await.ok()?,
                _node: self.node.clone().acquire_many_owned(permits).await.ok()?,
            })
        };
        let share = tokio::time::timeout(WAIT_MAX, waiting).await;
        share.ok().flatten().ok_or_else(|| {
            Error::unavailable("the node is busy with other large request bodies")
                .hint("nothing was changed; send fewer at once")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_client::Code;
    use futures::FutureExt;

    const QUOTA: u64 = USER_BYTES as u64;

    #[tokio::test(start_paused = true)]
    async fn a_user_who_waits_with_many_keys_delays_no_other() {
        let budget = Budget::new();
        let _held = budget.quota(1).reserve(QUOTA).await.unwrap();
        let keys = Vec::from_iter((0..8).map(|_| budget.quota(1)));
        let mut waiting = Vec::from_iter(keys.iter().map(|key| key.reserve(QUOTA).boxed()));
        for request in &mut waiting {
            assert!(request.now_or_never().is_none());
        }
        let other = budget.quota(2);
        assert!(matches!(other.reserve(QUOTA).now_or_never(), Some(Ok(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn all_users_together_get_no_more_than_the_budget() {
        let (budget, mut held) = (Budget::new(), Vec::new());
        for uid in 0..(NODE_BYTES / USER_BYTES) as u32 {
            held.push(budget.quota(uid).reserve(QUOTA).await.unwrap());
        }
        let late = budget.quota(99);
        let error = late.reserve(1).await.err().unwrap();
        assert_eq!(error.code, Code::Unavailable);
        held.pop();
        assert!(late.reserve(QUOTA).await.is_ok());
    }

    #[test]
    fn a_user_without_keys_or_shares_is_forgotten() {
        let budget = Budget::new();
        drop(budget.quota(1));
        let _kept = budget.quota(2);
        assert_eq!(budget.users.lock().len(), 1);
    }
}
