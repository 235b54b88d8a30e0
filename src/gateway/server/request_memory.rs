//! Divides the memory pool's `request` share among users. The share covers what a gateway holds as a
//! whole: a JSON or XML body, or a signed chunk.
//!
//! A request holds its memory for as long as its client takes to send. So one user can hold only a
//! part of the share, with however many keys and connections.

use dfs_client::{Error, MemoryPermit, MemoryShare, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// A user may hold a quarter of the share, but at least the largest JSON body.
const USER_BYTES_MIN: u64 = 16 << 20;
/// How long a request waits for memory.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The share, and the part of each user.
pub(crate) struct RequestMemory {
    share: MemoryShare,
    /// By uid. An entry is kept while a key or a permit refers to it.
    users: Mutex<BTreeMap<u32, MemoryShare>>,
}

impl RequestMemory {
    pub(crate) fn new(share: MemoryShare) -> RequestMemory {
        let users = Mutex::default();
        RequestMemory { share, users }
    }

    /// Returns the part of the share that all keys of a user have in common.
    pub(crate) fn of_user(&self, uid: u32) -> MemoryShare {
        let mut users = self.users.lock();
        users.retain(|_, part| part.is_referenced());
        let bytes = USER_BYTES_MIN.max(self.share.limit_bytes() / 4);
        let part = users
            .entry(uid)
            .or_insert_with(|| self.share.limited_to(bytes));
        part.clone()
    }
}

/// Waits up to `WAIT_MAX` for `bytes` of a user's part.
pub(crate) async fn reserve(part: &MemoryShare, bytes: u64) -> Result<MemoryPermit> {
    let permit = tokio::time::timeout(WAIT_MAX, part.acquire(bytes)).await;
    permit.map_err(|_| {
        Error::unavailable("the node is busy with other large request bodies")
            .hint("nothing was changed; send fewer at once")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_client::{Code, MemoryPool};
    use futures::FutureExt;

    fn memory(bytes: u64) -> RequestMemory {
        RequestMemory::new(MemoryPool::default().add_share("request", bytes))
    }

    #[test]
    fn a_user_who_waits_with_many_keys_delays_no_other() {
        // The share of a node with the least memory.
        let memory = memory(32 << 20);
        let keys = Vec::from_iter((0..8).map(|_| memory.of_user(1)));
        let _held = keys[0].acquire(USER_BYTES_MIN).now_or_never().unwrap();
        let mut waiting = Vec::from_iter(keys.iter().map(|key| key.acquire(1).boxed()));
        for request in &mut waiting {
            assert!(request.now_or_never().is_none());
        }
        let other = memory.of_user(2);
        assert!(other.acquire(USER_BYTES_MIN).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn all_users_together_get_no_more_than_the_share() {
        let memory = memory(128 << 20);
        let mut held = Vec::new();
        for uid in 0..4 {
            held.push(reserve(&memory.of_user(uid), 32 << 20).await.unwrap());
        }
        let late = memory.of_user(99);
        let error = reserve(&late, 1).await.err().unwrap();
        assert_eq!(error.code, Code::Unavailable);
        held.pop();
        assert!(reserve(&late, 32 << 20).await.is_ok());
    }

    #[test]
    fn a_user_without_keys_or_permits_is_forgotten() {
        let memory = memory(128 << 20);
        drop(memory.of_user(1));
        let _permit = memory.of_user(2).acquire(1).now_or_never();
        let _key = memory.of_user(3);
        assert!(memory.users.lock().keys().eq(&[2, 3]));
    }
}
