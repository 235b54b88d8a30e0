//! Removes expired snapshots from a home shard, and drops the rows of removed snapshots from the
//! other shards.
//!
//! 1. A shard drops only rows that it has asked about, after a linearizable response of their home
//!    shard, or once the root group has confirmed that this shard is destroyed.
//! 2. It drops none during a recovery, in which a home shard may have forgotten a snapshot.

use crate::replica::group::Group;
use crate::storage::GroupView;
use crate::txn::coordinator::Coordinator;
use crate::txn::step::unexpected_rejection;
use dfs_core::error::Result;
use dfs_core::limits::ENTRY_ITEMS_MAX;
use dfs_core::types::{GroupId, ReadLevel, SnapshotId};
use dfs_shard::schema::snapshot_home::SnapshotTask;
use dfs_shard::state::snapshots::{self, home};
use dfs_shard::txn::call;
use futures::future::BoxFuture;
use std::collections::BTreeMap;

/// Snapshots in one query and in one log entry.
const IDS_PER_QUERY: usize = 256;
/// While a temporary snapshot exists, the leader persists shard time once it is this far ahead of
/// the stored value. A change of leader prolongs the snapshot by the time that is not stored.
const TIME_LAG_MS_MAX: u64 = 3_600_000;

impl Coordinator {
    /// Drops the expired and removed snapshots of a shard that this node leads.
    ///
    /// # Errors
    /// The reason why some could not be dropped. One unreachable home shard does not delay the others.
    pub(crate) fn clean_up_snapshots<'a>(&'a self, shard: &'a Group) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            expire_temporary(shard).await?;
            let rows = |view: &GroupView| snapshots::rows(view);
            let mut by_home: BTreeMap<GroupId, Vec<SnapshotId>> = BTreeMap::new();
            for row in shard.read(ReadLevel::Stale, rows).await? {
                by_home.entry(row.home).or_default().push(row.id);
            }
            by_home.remove(&shard.id);
            let mut result = Ok(());
            for (home, ids) in by_home {
                result = result.and(self.drop_removed(shard, home, &ids).await);
            }
            result
        })
    }

    async fn drop_removed(&self, shard: &Group, home: GroupId, ids: &[SnapshotId]) -> Result<()> {
        for asked in ids.chunks(IDS_PER_QUERY) {
            let removed = match self
                .send_query(home, call::RemovedSnapshots(asked.to_vec()))
                .await
            {
                Ok(removed) => removed.map_err(unexpected_rejection)?,
                Err(_) if self.is_shard_destroyed(home).await? => asked.to_vec(),
                Err(error) => return Err(error),
            };
            // Every node stores the ban before any shard is recovered, so check after the response.
            if !removed.is_empty() && !self.cluster.is_recovering() {
                propose(shard, SnapshotTask::DropRows(removed)).await?;
            }
        }
        Ok(())
    }
}

async fn expire_temporary(shard: &Group) -> Result<()> {
    let first_expiry = |view: &GroupView| {
        let all = home::by_name(view)?;
        Ok(all
            .iter()
            .filter_map(|(_, snapshot)| snapshot.expires)
            .min())
    };
    let Some(expires) = shard.read(ReadLevel::Stale, first_expiry).await? else {
        return Ok(());
    };
    let now = shard.proposer.time();
    if expires <= now || now.since(shard.applied_time()) > TIME_LAG_MS_MAX {
        propose(shard, SnapshotTask::Expire).await?;
    }
    Ok(())
}

async fn propose(shard: &Group, task: SnapshotTask) -> Result<()> {
    let applied = shard
        .proposer
        .propose_step(None, task.into(), ENTRY_ITEMS_MAX / 4);
    applied.await?.map(drop).map_err(|why| why.reason.into())
}
