//! The usage of the quotas that span shards, in memory.
//!
//! - `sums`: the root leader adds up the reports of all shards.
//! - `cache`: each node keeps what it has reported, and the totals that it has received.

pub(super) mod cache;
pub(super) mod sums;
#[cfg(test)]
mod tests;

use dfs_core::types::GroupId;
use dfs_env::worker::RunRequests;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;

/// The part of the `Cluster` component that concerns quotas.
#[derive(Default)]
pub(super) struct UsageState {
    pub cache: Mutex<cache::UsageCache>,
    pub sums: Mutex<sums::UsageSums>,
    /// Held while the leader of a shard logs its updates.
    pub logging: Mutex<BTreeMap<GroupId, Arc<tokio::sync::Mutex<()>>>>,
    /// A request starts the next round of the exchange early.
    pub rounds: RunRequests,
    /// A shard needs its owners counted.
    pub count_wanted: Notify,
    /// A shard may have automatic history under a quota.
    pub review_wanted: Notify,
}
