//! The shard leader's side of backfill and garbage collection: reports which chunks its shard
//! references.

use crate::cluster::view::ClusterState;
use crate::repair::all_shards::Responses;
use crate::repair::component::Repair;
use crate::repair::shared_pages::{PageKey, ScannedPage};
use crate::repair::topology::ScanTopology;
use crate::replica::group::Group;
use crate::storage::GroupView;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkHash, ChunkId, Epoch, GroupId, NodeId, ReadLevel};
use dfs_proto::ShardReferences;
use dfs_proto::call::{ListAssigned, ReferencePage};
use dfs_shard::read;
use dfs_shard::state::transactions::prepared_chunks;
use futures::{FutureExt, StreamExt, stream};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Maximum number of references scanned for one request.
const SCANNED_REFERENCES_MAX: u32 = 20_000;

/// A response takes no further page after this time.
const JOINED_PAGES_WITHIN: Duration = Duration::from_secs(1);

/// A colocated shard that is not ready within this time is left out of a response and queried
/// separately.
const COLOCATED_READY_TIMEOUT: Duration = Duration::from_secs(2);

/// Shards that one request wakes at a time. Their barriers share the syncs of the log.
const SHARD_CONCURRENCY: usize = 32;
/// Time for one shard in a query of several, and for all of them. The rest is queried separately.
const LED_SHARD_TIMEOUT: Duration = Duration::from_secs(5);
const LED_SHARDS_TIMEOUT: Duration = Duration::from_secs(25);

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
        let read = move |view: &GroupView| {
            if is_held {
                return Ok(vec![true; chunks.len()]);
            }
            read::are_referenced(view, &chunks)
        };
        shard.read(ReadLevel::Linearizable, read).await
    }

    /// Like [`Self::check_chunks_referenced`] for several shards, and also lists their children.
    /// Leaves out those that this node does not lead, or that fail.
    pub(crate) async fn check_led_shards(
        &self,
        shards: Vec<GroupId>,
        chunks: Vec<ChunkId>,
    ) -> ShardReferences {
        let query = |shard, chunks| {
            let checked = async move {
                let referenced = self.check_chunks_referenced(shard, chunks).await?;
                let (attached, moved) = self.cluster.child_shards_as_leader(shard).await?;
                let responded = vec![(shard, [attached, moved].concat())];
                Ok(ShardReferences {
                    referenced,
                    responded,
                })
            };
            let late = |_| Error::unavailable("the shard did not respond");
            async move { timeout(LED_SHARD_TIMEOUT, checked).await.map_err(late)? }.boxed()
        };
        let mut responses = Responses::new(chunks);
        // The requester gets the error of a shard when it queries that one.
        let _ = timeout(
            LED_SHARDS_TIMEOUT,
            responses.collect(shards, SHARD_CONCURRENCY, query),
        )
        .await;
        ShardReferences {
            referenced: responses.referenced,
            responded: responses.children.into_iter().collect(),
        }
    }

    /// Lists the fragments of referenced chunks that belong on a node in the given epoch. In a large
    /// cluster a page has few of them, so the response joins pages.
    pub(crate) async fn list_assigned(
        &self,
        requester: NodeId,
        request: ListAssigned,
    ) -> Result<ReferencePage> {
        let ListAssigned {
            group,
            from,
            limit,
            epoch,
            age_ms,
        } = request;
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
        let arrived = self.env.clock.now();
        let page_from = async |from| {
            let key = PageKey {
                group,
                from,
                limit,
                view: view.cluster.version,
                topology: ScanTopology::of(&view),
            };
            let scan = Box::pin(self.scan_page(view.clone(), group, from, limit));
            let now = self.env.clock.now();
            let age = Duration::from_millis(age_ms) + now.saturating_sub(arrived);
            self.shared_pages.get(key, requester, now, age, scan).await
        };
        let mut joined = page_from(from).await?;
        while let Some(next) = joined.next
            && joined.chunks.len() < limit.min(SCANNED_REFERENCES_MAX) as usize / 2
            && self.env.clock.now() < arrived + JOINED_PAGES_WITHIN
        {
            let mut page = page_from(next).await?;
            joined.chunks.append(&mut page.chunks);
            joined.next = page.next;
            let still_covered = BTreeSet::from_iter(page.colocated);
            joined.colocated.retain(|it| still_covered.contains(it));
        }
        Ok(joined)
    }

    /// Scans one page of a shard's references. It also covers the other shards that this node leads
    /// in the same keyspace, as after a split. One scan of the keyspace finds the references of all
    /// of them; a scan for each of hundreds of shards would take hours.
    async fn scan_page(
        &self,
        view: Arc<ClusterState>,
        group: GroupId,
        from: ChunkHash,
        limit: u32,
    ) -> Result<ScannedPage> {
        let epoch = view.newest_epoch();
        let mut others = self.colocated_led_shards(group, epoch);
        // Those that a backfill visits next come first, in case the time does not suffice for all.
        others.sort_by_key(|other| group.0.wrapping_sub(other.id.0));
        let fences = Vec::from_iter(
            others
                .into_iter()
                .map(|it| self.fence_colocated_shard(it, epoch)),
        );
        let ready = stream::iter(fences).buffer_unordered(SHARD_CONCURRENCY);
        let ready: Vec<_> = ready
            .take_until(sleep(COLOCATED_READY_TIMEOUT))
            .collect()
            .await;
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
        let limit = limit.min(SCANNED_REFERENCES_MAX) as usize;
        let shard = self.replicas.shard(group)?;
        self.chunks.fence_commits(&shard, epoch).await?;
        let read = move |records: &GroupView| {
            let page = read::references(records, from, limit)?;
            let next = page.next;
            let awaited = awaited.into_iter().flatten().filter(|(chunk, _)| {
                chunk.hash >= from && next.is_none_or(|next| chunk.hash < next)
            });
            let mut fragments = Vec::new();
            for (chunk, len) in page.chunks.into_iter().chain(awaited) {
                let acting_set = view.acting_set(chunk).into_iter();
                fragments.extend(acting_set.map(|(node, fragment)| (node, fragment, len)));
            }
            fragments.sort_unstable();
            fragments.dedup_by_key(|(node, fragment, _)| (*node, *fragment));
            Ok(ScannedPage {
                fragments,
                next,
                colocated,
            })
        };
        shard.read_in_background(read).await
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
    /// leader term. Returns `None` if this node is not the leader.
    async fn fence_colocated_shard(
        &self,
        shard: Arc<Group>,
        epoch: Epoch,
    ) -> Option<(Arc<Group>, u64)> {
        let term = shard.raft.term();
        let is_fenced = self.chunks.fence_commits(&shard, epoch).await.is_ok();
        let leads = is_fenced && shard.raft.background_read_barrier().await.is_ok();
        (leads && shard.raft.term() == term).then_some((shard, term))
    }
}
