//! Reads the states of all shards of a divided directory.

use crate::txn::coordinator::Coordinator;
use crate::txn::finish::join_bounded;
use crate::txn::step::must_retry;
use dfs_core::error::Result;
use dfs_core::types::GroupId;
use dfs_shard::schema::cross_shard::Blocker;
use dfs_shard::schema::steps::RangeState;
use dfs_shard::txn::call;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::time::Duration;

/// Ranges that one read asks at a time.
const CONCURRENT_RANGES_MAX: usize = 32;
/// How long a rejection waits for the number in its message.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

impl Coordinator {
    /// Raises the numbers of an `Obstacle::NotEmpty`, each of which is from the first shard that has
    /// refused, to the entries of all ranges. A number stays if a range does not respond soon.
    pub(super) async fn count_all_ranges(&self, not_empty: &mut BTreeMap<GroupId, Blocker>) {
        let read = |shard| async move {
            let state = self.send_query(shard, call::RangeState(None)).await?;
            state.map_err(must_retry)
        };
        let mut counts = Vec::new();
        for (top, blocker) in not_empty {
            let Blocker::Entries(entries) = blocker else {
                continue;
            };
            counts.push(async move {
                let states = read_range_states(*top, read).await.unwrap_or_default();
                let total: u64 = states.iter().map(|it| it.root.shown_stats().entries).sum();
                *entries = total.max(*entries);
            });
        }
        let _ = tokio::time::timeout(COUNT_TIMEOUT, join_bounded(counts)).await;
    }
}

/// Returns the states of a directory's shard and of all its ranges, from the top down.
pub(crate) async fn read_range_states<F: Future<Output = Result<Option<RangeState>>>>(
    top: GroupId,
    read: impl Fn(GroupId) -> F,
) -> Result<Vec<RangeState>> {
    let mut all = Vec::new();
    let mut pending = vec![top];
    while !pending.is_empty() {
        let reads = stream::iter(pending).map(&read);
        let states: Vec<_> = reads.buffered(CONCURRENT_RANGES_MAX).try_collect().await?;
        let known = all.len();
        all.extend(states.into_iter().flatten());
        pending = children_of(&all[known..]);
    }
    Ok(all)
}

/// Returns the ranges that were split off these shards.
pub(crate) fn children_of(states: &[RangeState]) -> Vec<GroupId> {
    states
        .iter()
        .flat_map(|it| &it.children)
        .map(|(shard, _)| *shard)
        .collect()
}
