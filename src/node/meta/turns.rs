//! Lets the costly requests of one user to one shard take turns, so that other users wait for at
//! most one of them. A request counts as costly once the shard has paused or postponed it.

use dfs_core::types::{GroupId, Uid};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// The right to propose a costly request.
pub(super) type Turn = OwnedMutexGuard<()>;

type Queue = Arc<Mutex<()>>;

/// The queue of each user who has costly requests in a shard.
#[derive(Default)]
pub(crate) struct Turns(parking_lot::Mutex<BTreeMap<(GroupId, Uid), Queue>>);

impl Turns {
    /// Waits until the user's earlier turns in this shard have ended.
    pub(super) async fn take(&self, shard: GroupId, user: Uid) -> Turn {
        let queue = {
            let mut queues = self.0.lock();
            queues.retain(|_, queue| Arc::strong_count(queue) > 1);
            queues.entry((shard, user)).or_default().clone()
        };
        queue.lock_owned().await
    }
}
