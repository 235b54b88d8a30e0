//! Starts the local replica of a shard that was just split off, or creates an empty one if this
//! node will never apply the split.

use crate::replica::manager::{AwaitedReplica, Replicas};
use dfs_core::types::{GroupId, ReplicaId};
use dfs_env::worker::{Errors, Worker};
use dfs_shard::read;
use std::sync::Arc;
use std::time::Duration;

/// Delay before a replica that failed to start is tried again.
const START_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for a split to create an awaited replica: a few election timeouts.
const SPLIT_WAIT: Duration = Duration::from_secs(1);

/// The longer wait that applies while this node has not applied everything that its logs held when
/// the replica was first addressed. Waiting pays: a split gives the replica all its records at
/// once, while an empty replica must get them from a single other node.
const LAGGING_SPLIT_WAIT: Duration = Duration::from_secs(60);

/// An awaited replica is forgotten after this long without a message for it.
const AWAITED_TTL: Duration = Duration::from_secs(10);

/// Starts the replicas that splits create.
#[derive(Default)]
pub(crate) struct SplitReplicaWorker;

impl Worker for SplitReplicaWorker {
    type Component = Replicas;
    const NAME: &'static str = "split replicas";

    async fn wait(&mut self, replicas: &Arc<Replicas>) {
        replicas.context.machines.replica_added.notified().await;
    }

    async fn work(&mut self, replicas: &Arc<Replicas>, errors: &Errors) {
        let before: Vec<GroupId> = replicas.all().into_iter().map(|(id, _)| id).collect();
        while let Err(error) = replicas.start_new_replicas().await {
            tracing::error!(%error, "cannot start the replica of a new shard; retrying");
            errors.record(&error);
            tokio::time::sleep(START_RETRY_INTERVAL).await;
        }
        let all = replicas.all().into_iter();
        for (group, _) in all.filter(|(group, _)| before.binary_search(group).is_err()) {
            replicas.campaign_for_new_shard(group);
        }
    }
}

impl Replicas {
    /// Handles a Raft message for a replica that this node does not have.
    ///
    /// Normally, applying the split in the parent shard creates the replica. That never happens if
    /// this node installed a Raft snapshot of the parent from after the split. So after a wait this
    /// creates an uninitialized replica for the others to fill; without it they may lack a quorum.
    pub(crate) fn on_message_for_missing_replica(
        self: &Arc<Self>,
        group: GroupId,
        replica: ReplicaId,
    ) {
        if self.local_replica_id(group).is_some() || self.is_tombstoned(group, replica) {
            return;
        }
        let now = self.env.clock.now();
        {
            let mut awaited = self.awaited_replicas.lock();
            awaited.retain(|_, entry| now.saturating_sub(entry.last_message_at) < AWAITED_TTL);
            let entry = awaited
                .entry((group, replica))
                .or_insert_with(|| AwaitedReplica {
                    since: now,
                    last_message_at: now,
                    last_indexes: Vec::new(),
                });
            entry.last_message_at = now;
            let waited = now.saturating_sub(entry.since);
            if waited < self.peers.with_round_trips(SPLIT_WAIT) {
                // The local logs may still be catching up.
                entry.last_indexes = self.shard_last_indexes();
                return;
            }
            let late = waited < LAGGING_SPLIT_WAIT && !self.has_applied_up_to(&entry.last_indexes);
            if late {
                return;
            }
            awaited.remove(&(group, replica));
        }
        let this = self.clone();
        let creating = async move {
            match this.create(group, replica, None).await {
                Ok(()) => {
                    tracing::info!(
                        %group, %replica,
                        "created an uninitialized replica because no split created it"
                    )
                }
                Err(error) => {
                    tracing::debug!(
                        %group, %replica, %error,
                        "cannot create an uninitialized replica"
                    )
                }
            }
        };
        self.env
            .spawn
            .spawn("create uninitialized replica", Box::pin(creating));
    }

    fn shard_last_indexes(&self) -> Vec<(GroupId, u64)> {
        let all = self.shards().into_iter();
        all.map(|shard| (shard.id, shard.raft.status().last))
            .collect()
    }

    /// Returns whether the local replicas have applied their logs up to these indexes. False while
    /// any replica waits for log repair.
    fn has_applied_up_to(&self, last_indexes: &[(GroupId, u64)]) -> bool {
        let applied = |(group, end): &(GroupId, u64)| {
            let raft = self.raft(*group);
            raft.is_none_or(|raft| raft.applied() >= *end)
        };
        self.awaiting_repair().is_empty() && last_indexes.iter().all(applied)
    }

    /// Campaigns for leadership of a new shard if this node leads its parent, because the clients
    /// are connected here. The other replicas campaign after an election timeout.
    fn campaign_for_new_shard(&self, group: GroupId) {
        let Ok(shard) = self.shard(group) else {
            return;
        };
        let link = shard
            .machine
            .view()
            .and_then(|view| read::parent_link(&view));
        let parent = link.ok().flatten().map(|link| link.parent);
        let parent = parent.and_then(|parent| self.raft(parent));
        if parent.is_some_and(|raft| raft.is_leader()) {
            shard.raft.campaign();
        }
    }
}
