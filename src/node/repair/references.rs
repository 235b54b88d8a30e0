//! The shard leader's side of backfill and garbage collection: reports which chunks its shard
//! references.

use crate::repair::component::Repair;
use crate::replica::group::Group;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkHash, ChunkId, Epoch, GroupId, NodeId, ReadLevel};
use dfs_proto::call::ReferencePage;
use dfs_shard::read;
use dfs_shard::state::transactions::prepared_chunks;
use dfs_store::meta::ReadView as StoreView;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of references scanned for one request.
const SCANNED_REFERENCES_MAX: u32 = 20_000;

/// A colocated shard that is not ready within this time is left out of a response and queried
/// separately.
const COLOCATED_READY_TIMEOUT: Duration = Duration::from_secs(2);

impl Repair {
    /// Returns which of the chunks are referenced, as of a log entry proposed for this request.
    ///
    /// A read index is not enough: an entry that references a chunk may have been in the leader's
    /// log for a long time without being committed. Such an entry precedes the barrier entry in
    /// every log, so either this read sees it or it never commits.
    pub(crate) async fn check_chunks_referenced(
        &self,
        group: GroupId,
        chunks: Vec<ChunkId>,
    ) -> Result<Vec<bool>> {
        let shard = self.replicas.shard(group)?;
        shard.proposer.barrier().await?;
        // A recovered group may have forgotten files, or a whole child shard. The operator may
        // still want their chunks.
        let is_held = self.cluster.is_recovering();
        let read = move |view: &StoreView| {
            if is_held {
                return Ok(vec![true; chunks.len()]);
            }
            read::are_referenced(view, &chunks)
        };
        shard.read(ReadLevel::Linearizable, read).await
    }

    /// Lists the fragments of referenced chunks that belong on a node in the given epoch.
    async fn list_assigned_chunks(
        &self,
        group: GroupId,
        requester: NodeId,
        from: ChunkHash,
        limit: u32,
        epoch: Epoch,
    ) -> Result<ReferencePage> {
        let view = self.cluster.view();
        if view.newest_epoch() != epoch {
            return Err(Error::new(
                Code::Busy,
                "this node is at a different ring epoch",
            ));
        }
        if view.offline.contains(&requester) {
            // An offline node is in no acting set: it would get an empty list and consider itself
            // clean.
            let why = format!("this node considers node {requester} offline");
            return Err(Error::new(Code::Busy, why));
        }
        let limit = limit.min(SCANNED_REFERENCES_MAX) as usize;
        let shard = self.replicas.shard(group)?;
        self.chunks.fence_commits(&shard, epoch).await?;
        let read = move |records: &StoreView| {
            let page = read::references(records, from, limit)?;
            let next = page.next;
            let assigned = |(chunk, len)| Some((view.acting_fragment(chunk, requester)?, len));
            let chunks = page.chunks.into_iter().filter_map(assigned);
            Ok(ReferencePage {
                chunks: chunks.collect(),
                next,
                colocated: Vec::new(),
            })
        };
        shard.read(ReadLevel::Linearizable, read).await
    }

    /// Like [`Self::list_assigned_chunks`], but also covers the other shards that this node leads
    /// in the same keyspace, as after a split. One scan of the keyspace finds the references of all
    /// of them; a scan for each of hundreds of shards would take hours.
    pub(crate) async fn list_assigned_colocated(
        &self,
        group: GroupId,
        requester: NodeId,
        from: ChunkHash,
        limit: u32,
        epoch: Epoch,
    ) -> Result<ReferencePage> {
        let others = self.colocated_led_shards(group, epoch).into_iter();
        let ready = join_all(others.map(|shard| self.fence_colocated_shard(shard, epoch))).await;
        // Collect the chunks of prepared transactions before scanning the references. A transaction
        // that commits in between then appears in the references.
        let query = move || {
            let ready = ready.into_iter().flatten();
            let reported = ready.filter_map(|(shard, term)| {
                let awaited = prepared_chunks(&shard.machine.view().ok()?).ok()?;
                Some(((shard.id, term), awaited))
            });
            reported.collect::<Vec<_>>()
        };
        let reported = self.env.run_blocking(query).await;
        let (colocated, awaited): (Vec<_>, Vec<_>) = reported.into_iter().unzip();
        let ReferencePage {
            mut chunks, next, ..
        } = self
            .list_assigned_chunks(group, requester, from, limit, epoch)
            .await?;
        let view = self.cluster.view();
        for (chunk, len) in awaited.into_iter().flatten() {
            let is_here = chunk.hash >= from && next.is_none_or(|next| chunk.hash < next);
            if is_here && let Some(fragment) = view.acting_fragment(chunk, requester) {
                chunks.push((fragment, len));
            }
        }
        chunks.sort_unstable_by_key(|(fragment, _)| *fragment);
        chunks.dedup_by_key(|(fragment, _)| *fragment);
        Ok(ReferencePage {
            chunks,
            next,
            colocated,
        })
    }

    /// Returns the other shards that this node leads in the same keyspace as `group`. Returns none
    /// if it does not lead `group` or has a different epoch.
    fn colocated_led_shards(&self, group: GroupId, epoch: Epoch) -> Vec<Arc<Group>> {
        let leads = self.replicas.leads(group);
        let may_report = leads && self.cluster.view().newest_epoch() == epoch;
        let Some((own, _)) = self
            .storage
            .meta_store()
            .replica(group)
            .filter(|_| may_report)
        else {
            return Vec::new();
        };
        let all = self.storage.meta_store().replicas().into_iter();
        let colocated =
            all.filter(|one| one.keyspaces.tree == own.keyspaces.tree && one.group != group);
        let colocated = colocated.filter_map(|one| self.replicas.local_shard(one.group));
        colocated.filter(|shard| shard.raft.is_leader()).collect()
    }

    /// Waits until a shard has applied every commit from older epochs, and returns it with its
    /// leader term. Returns `None` if this node is not the leader or the wait times out.
    async fn fence_colocated_shard(
        &self,
        shard: Arc<Group>,
        epoch: Epoch,
    ) -> Option<(Arc<Group>, u64)> {
        let term = shard.raft.term();
        let fenced = tokio::time::timeout(
            COLOCATED_READY_TIMEOUT,
            self.chunks.fence_commits(&shard, epoch),
        )
        .await;
        let is_fenced = matches!(fenced, Ok(Ok(())));
        let leads = is_fenced && shard.raft.background_read_barrier().await.is_ok();
        (leads && shard.raft.term() == term).then_some((shard, term))
    }
}
