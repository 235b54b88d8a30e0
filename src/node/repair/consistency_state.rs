//! What the consistency checks of a node share.

use dfs_core::types::GroupId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Replicas that a node hashes at a time. A further one gives no hash, and is asked again later.
const HASHES_MAX: usize = 4;

pub(crate) struct ConsistencyState {
    pub(super) hash_permits: Semaphore,
    /// The groups to compare at once.
    pub(super) requested: Mutex<BTreeSet<GroupId>>,
    /// The group of the local replica that was last stopped, and the monotonic time of that.
    pub(super) last_diverged: Mutex<Option<(GroupId, Duration)>>,
}

impl Default for ConsistencyState {
    fn default() -> Self {
        ConsistencyState {
            hash_permits: Semaphore::new(HASHES_MAX),
            requested: Mutex::default(),
            last_diverged: Mutex::default(),
        }
    }
}
