//! Delays the writers of the entries that a request renames to other shards, once a copy has become
//! outdated. Otherwise one busy file would outdate every copy.

use crate::replica::group::Group;
use crate::txn::coordinator::Coordinator;
use dfs_core::error::Result;
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, GroupId, Replacement};
use dfs_proto::Op;
use dfs_shard::schema::command::{Principal, Request};
use dfs_shard::txn::call;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A barrier on entries of one shard. Dropping it releases them.
pub(crate) struct WriteBarrier {
    coordinator: Arc<Coordinator>,
    shard: GroupId,
    id: u64,
}

impl Coordinator {
    /// Returns whether any of these operations must wait for a barrier on this node.
    pub(crate) fn is_behind_barrier(&self, ops: &[Op]) -> bool {
        let now = self.env.clock.now();
        let table = self.barrier_table.lock();
        ops.iter().any(|op| table.delays(op, now))
    }

    /// Sets barriers on the entries that leave their shards in a request, if its user may move them.
    ///
    /// # Errors
    /// `busy` or `unavailable` if a shard does not respond.
    pub(crate) async fn set_write_barriers(
        self: &Arc<Self>,
        shard: &Group,
        request: &Request,
    ) -> Result<Vec<WriteBarrier>> {
        let mut barriers = Vec::new();
        for (owner, paths) in self.outgoing_paths(shard.id, request) {
            let id = self.env.rng.u64();
            barriers.push(WriteBarrier {
                coordinator: self.clone(),
                shard: owner,
                id,
            });
            let user = request.user.clone();
            // Without the barrier the rename may still succeed.
            let _ = self
                .send_query(owner, call::WriteBarrier { id, user, paths })
                .await?;
        }
        Ok(barriers)
    }

    fn outgoing_paths(&self, shard: GroupId, request: &Request) -> BTreeMap<GroupId, Vec<DfsPath>> {
        let plan = self.plan(shard, &request.mutation);
        let mut paths: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for rename in plan.renames.into_iter().take(BATCH_ITEMS_MAX) {
            paths.entry(rename.source).or_default().push(rename.from);
            if rename.replace == Replacement::Exchange {
                paths.entry(rename.target).or_default().push(rename.to);
            }
        }
        paths
    }
}

impl Drop for WriteBarrier {
    fn drop(&mut self) {
        let coordinator = self.coordinator.clone();
        let shard = self.shard;
        let query = call::WriteBarrier {
            id: self.id,
            user: Principal::default(),
            paths: Vec::new(),
        };
        // If this fails, the barrier expires.
        let release = async move { drop(coordinator.send_query(shard, query).await) };
        self.coordinator
            .env
            .spawn
            .spawn("release barrier", Box::pin(release));
    }
}
