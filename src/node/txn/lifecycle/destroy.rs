//! Destroys a shard once the deleted directory that it was attached under has been purged. The
//! parent shard's leader asks the root group to destroy it, and each node learns from its heartbeat
//! responses which replicas to remove.
//!
//! 1. A shard is destroyed in one command with all its descendants, so that none is left
//!    unreachable.
//! 2. A shard is destroyed no earlier than [`EXPORT_RETENTION_MS`] after its removal. It keeps
//!    references to files that it exported for that long, and a scan over all shards must find them
//!    in at least one shard.
//! 3. Its pages are kept like released ones: for the release delay, and while a reader has a pin in
//!    it or in one of its descendants.
//! 4. The first shard adopts its session slots beforehand, so that a repeated request still finds
//!    its reply. A shard that has evicted slots is kept until their marks expire.
//! 5. It stays while it or a descendant has a snapshot row. Its live tree is purged instead.

use crate::replica::group::Group;
use crate::storage::GroupView;
use crate::txn::coordinator::Coordinator;
use dfs_core::error::Result;
use dfs_core::limits::{RELEASE_DELAY_MIN_MS, RELEASE_DELAY_MS};
use dfs_core::types::{GroupId, ReadLevel, ShardTime};
use dfs_root::{RootCommand, RootOutput};
use dfs_shard::read;
use dfs_shard::schema::command::MaintenanceTask;
use dfs_shard::schema::snapshot_home::SnapshotTask;
use dfs_shard::schema::steps::TxnStep;
use dfs_shard::schema::txn_record::EXPORT_RETENTION_MS;
use dfs_shard::state::junctions::is_child_reconciled;
use dfs_shard::txn::call;
use std::time::Duration;

/// Interval between the attempts to destroy a shard that stays for snapshots, perhaps for years.
const KEPT_SHARD_INTERVAL: Duration = Duration::from_secs(60);

impl Coordinator {
    /// Destroys the purged child shards of a shard that this node leads. Returns true if there were
    /// none.
    ///
    /// # Errors
    /// The reason why one cannot be destroyed now. The caller retries.
    pub(crate) async fn destroy_purged_children(&self, shard: &Group) -> Result<bool> {
        let query = |view: &GroupView| {
            let early = read::header(view)?.release_early_before;
            let purged = read::shards_to_destroy(view)?.into_iter();
            let with_state = purged.map(|(child, removed)| {
                Ok((
                    child,
                    kept_until(removed, early),
                    is_child_reconciled(view, child)?,
                ))
            });
            with_state.collect::<Result<Vec<_>>>()
        };
        let destroyed = shard.read(ReadLevel::Stale, query).await?;
        let now = shard.proposer.time();
        let mut failed = None;
        for (child, kept_until, is_reconciled) in &destroyed {
            if *is_reconciled
                && now > *kept_until
                && let Err(error) = self.destroy_child_shard(shard, *child).await
            {
                failed = Some(error);
            }
        }
        // One failure does not stop the other shards from being destroyed.
        match failed {
            Some(error) => Err(error),
            None => Ok(destroyed.is_empty()),
        }
    }

    async fn destroy_child_shard(&self, shard: &Group, child: GroupId) -> Result<()> {
        if !self.destroy_shard_tree(child).await? {
            return Ok(());
        }
        shard
            .proposer
            .propose_maintenance(MaintenanceTask::ForgetChild(child))
            .await?;
        tracing::info!(shard = %child, "destroyed a removed shard");
        Ok(())
    }

    /// Returns whether the root group has destroyed a shard.
    pub(crate) async fn is_shard_destroyed(&self, shard: GroupId) -> Result<bool> {
        let command = RootCommand::IsShardDestroyed(shard);
        Ok(self.cluster.root_command(command).await? == RootOutput::Destroyed(true))
    }

    /// Destroys a shard with all its descendants (rule 1). Returns false if one must be kept.
    async fn destroy_shard_tree(&self, shard: GroupId) -> Result<bool> {
        let now = self.env.clock.now();
        self.kept_shards.lock().retain(|_, until| now < *until);
        if self.kept_shards.lock().contains_key(&shard) {
            return Ok(false);
        }
        if self.is_shard_destroyed(shard).await? {
            return Ok(true);
        }
        let mut all = vec![shard];
        let mut visited = 0;
        while let Some(child) = all.get(visited).copied() {
            if self.send_query(child, call::HasPins).await? != Ok(false) {
                self.purge_if_kept_for_snapshots(shard, child).await?;
                return Ok(false);
            }
            all.extend(self.cluster.child_shards_of(child).await?.0);
            visited += 1;
        }
        for shard in &all {
            if !self.hand_over_slots(*shard).await? {
                return Ok(false);
            }
        }
        let destroy = RootCommand::DestroyShards(all);
        self.cluster.root_command(destroy).await.map(|_| true)
    }

    /// Purges part of a shard's live tree if `blocker`, which is that shard or a descendant, has
    /// snapshot rows (rule 5). That purges its junctions too, so its own leader then destroys or keeps
    /// its children.
    async fn purge_if_kept_for_snapshots(&self, shard: GroupId, blocker: GroupId) -> Result<()> {
        if self.cluster.is_recovering() || !self.snapshot_state(blocker).await?.has_rows {
            return Ok(());
        }
        if self.snapshot_state(shard).await?.is_empty {
            let until = self.env.clock.now() + KEPT_SHARD_INTERVAL;
            self.kept_shards.lock().insert(shard, until);
            return Ok(());
        }
        let purged = self.send_txn_step(shard, SnapshotTask::PurgeLiveTree.into());
        purged.await?.map(drop).map_err(|why| why.reason.into())
    }

    /// Has the first shard adopt the session slots of a removed one (rule 4). Returns false if that
    /// is not possible yet.
    async fn hand_over_slots(&self, shard: GroupId) -> Result<bool> {
        let mut from = None;
        loop {
            let response = self.send_query(shard, call::LastSlots { from }).await?;
            let Ok((slots, next)) = response else {
                return Ok(false);
            };
            let adopt = TxnStep::AdoptSlots(Box::new(slots));
            if self.send_txn_step(GroupId::FIRST, adopt).await?.is_err() {
                return Ok(false);
            }
            from = next;
            if from.is_none() {
                return Ok(true);
            }
        }
    }
}

/// Returns until when a shard that was `removed` is kept in any case (rules 2 and 3). `early` is the
/// time of the last `dfs gc --now`.
fn kept_until(removed: ShardTime, early: ShardTime) -> ShardTime {
    let delay_ms = if removed < early {
        RELEASE_DELAY_MIN_MS
    } else {
        RELEASE_DELAY_MS
    };
    removed.plus_ms(delay_ms.max(EXPORT_RETENTION_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gc_now_shortens_the_delay_only_of_shards_that_were_removed_before() {
        let kept_ms = |early| kept_until(ShardTime(10), ShardTime(early)).since(ShardTime(10));
        assert_eq!(kept_ms(9), RELEASE_DELAY_MS);
        assert_eq!(kept_ms(11), EXPORT_RETENTION_MS);
    }
}
