//! Asks all shards which of some chunks they reference, for garbage collection.
//!
//! 1. Each node gets one query for the shards that it leads according to the cached locations.
//! 2. A walk from the shard of `/` follows the children that the responses list, and queries each
//!    shard that has not responded by itself. So the cache only saves requests, and decides nothing.
//!
//! The order of the responses does not matter: whatever moves between two existing shards stays
//! listed in its source for longer than both steps may take.

use crate::peers::ensure_result_count;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkId, GroupId, NodeId};
use dfs_env::Clock;
use dfs_proto::ShardReferences;
use dfs_shard::schema::txn_record::EXPORT_RETENTION_MS;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Nodes queried concurrently. Each query takes about 1 MiB of memory.
const NODE_CONCURRENCY: usize = 64;
/// Single shards queried concurrently.
const SHARD_CONCURRENCY: usize = 16;
/// All shards must respond within this time, or the result is void. A file can move from a shard
/// that is queried late to one that was queried early, and the source keeps its references only for
/// [`EXPORT_RETENTION_MS`].
pub(super) const ALL_SHARDS_QUERY_MAX: Duration = Duration::from_millis(EXPORT_RETENTION_MS / 2);

/// The ways to reach the shards.
pub(super) trait ShardQueries: Sync {
    /// Returns the shards that each node is thought to lead.
    fn shards_by_leader(&self) -> BTreeMap<NodeId, Vec<GroupId>>;

    /// Queries a node, which may leave any of these shards out of its response.
    fn query_node(
        &self,
        node: NodeId,
        shards: Vec<GroupId>,
        chunks: Vec<ChunkId>,
    ) -> BoxFuture<'_, Result<ShardReferences>>;

    /// Queries the leader of one shard.
    fn query_shard(
        &self,
        shard: GroupId,
        chunks: Vec<ChunkId>,
    ) -> BoxFuture<'_, Result<ShardReferences>>;
}

/// The combined responses to a query.
pub(super) struct Responses {
    chunks: Vec<ChunkId>,
    pub referenced: Vec<bool>,
    /// The shards that have responded, with their children.
    pub children: BTreeMap<GroupId, Vec<GroupId>>,
}

impl Responses {
    pub(super) fn new(chunks: Vec<ChunkId>) -> Responses {
        Responses {
            referenced: vec![false; chunks.len()],
            chunks,
            children: BTreeMap::new(),
        }
    }

    /// Returns whether all chunks are kept, whatever the other shards respond.
    fn is_decided(&self) -> bool {
        !self.referenced.contains(&false)
    }

    /// Runs a query for each target, `concurrency` at a time, about the chunks that are not known to
    /// be referenced. Returns the last error, after the other targets have been queried.
    pub(super) async fn collect<'a, T: Send>(
        &mut self,
        targets: Vec<T>,
        concurrency: usize,
        query: impl Fn(T, Vec<ChunkId>) -> BoxFuture<'a, Result<ShardReferences>> + Send,
    ) -> Result<()> {
        let mut targets = targets.into_iter();
        let mut queries = FuturesUnordered::new();
        let mut result = Ok(());
        while !self.is_decided() {
            while queries.len() < concurrency
                && let Some(target) = targets.next()
            {
                let asked =
                    Vec::from_iter((0..self.chunks.len()).filter(|at| !self.referenced[*at]));
                let sent = query(target, asked.iter().map(|at| self.chunks[*at]).collect());
                queries.push(async move { (asked, sent.await) });
            }
            let Some((asked, response)) = queries.next().await else {
                return result;
            };
            result = response.and_then(|it| self.add(&asked, it)).and(result);
        }
        Ok(())
    }

    fn add(&mut self, asked: &[usize], response: ShardReferences) -> Result<()> {
        ensure_result_count(&response.referenced, asked.len())?;
        for (at, is_referenced) in asked.iter().zip(response.referenced) {
            self.referenced[*at] |= is_referenced;
        }
        self.children.extend(response.responded);
        Ok(())
    }
}

/// Returns for each chunk whether any shard references it.
///
/// # Errors
/// A shard has not responded, or not within [`ALL_SHARDS_QUERY_MAX`].
pub(super) async fn query_all_shards(
    shards: &dyn ShardQueries,
    clock: &dyn Clock,
    chunks: Vec<ChunkId>,
) -> Result<Vec<bool>> {
    let began = clock.now();
    let mut responses = Responses::new(chunks);
    let walked = tokio::time::timeout(ALL_SHARDS_QUERY_MAX, walk(shards, &mut responses)).await;
    // The timer alone would accept responses that arrived while this process was stopped.
    let is_late = walked.is_err() || clock.now().saturating_sub(began) > ALL_SHARDS_QUERY_MAX;
    if is_late {
        let why = "the shards were too slow to report their chunk references";
        tracing::warn!(
            responded = responses.children.len(),
            "{why}; no chunks are deleted"
        );
        return Err(Error::new(Code::Busy, why).hint("garbage collection is retried later"));
    }
    walked.unwrap_or(Ok(())).map(|()| responses.referenced)
}

async fn walk(shards: &dyn ShardQueries, responses: &mut Responses) -> Result<()> {
    let leaders = Vec::from_iter(shards.shards_by_leader());
    let query = |(node, led), chunks| shards.query_node(node, led, chunks);
    if let Err(error) = responses.collect(leaders, NODE_CONCURRENCY, query).await {
        tracing::debug!(%error, "a node did not report the chunk references of its shards");
    }
    let mut level = vec![GroupId::FIRST];
    let mut visited = BTreeSet::from([GroupId::FIRST]);
    while !level.is_empty() {
        let mut silent = level.clone();
        silent.retain(|shard| !responses.children.contains_key(shard));
        let query = |shard, chunks| shards.query_shard(shard, chunks);
        responses.collect(silent, SHARD_CONCURRENCY, query).await?;
        let children = level
            .iter()
            .filter_map(|shard| responses.children.get(shard));
        // A shard that has just moved is listed by both parents.
        level = Vec::from_iter(children.flatten().copied().filter(|it| visited.insert(*it)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ChunkHash;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    /// A binary tree of shards on 100 nodes. Only its last shard references a chunk.
    #[derive(Default)]
    struct Tree {
        shards: u64,
        /// The shards from 1 to this one have cached locations.
        located: u64,
        without_quorum: u64,
        delay: Duration,
        requests: AtomicU64,
    }

    fn chunk(byte: u8) -> ChunkId {
        ChunkHash([byte; 32]).into()
    }

    impl ShardQueries for Tree {
        fn shards_by_leader(&self) -> BTreeMap<NodeId, Vec<GroupId>> {
            let led = |node| (node..=self.located).step_by(100).map(GroupId).collect();
            (1..=100).map(|node| (NodeId(node), led(node))).collect()
        }

        fn query_node(
            &self,
            _: NodeId,
            mut shards: Vec<GroupId>,
            chunks: Vec<ChunkId>,
        ) -> BoxFuture<'_, Result<ShardReferences>> {
            Box::pin(async move {
                self.requests.fetch_add(1, Relaxed);
                tokio::time::sleep(self.delay).await;
                shards.retain(|it| it.0 != self.without_quorum);
                let has_last = shards.contains(&GroupId(self.shards));
                let children = |of: u64| (2 * of..=self.shards).take(2).map(GroupId).collect();
                Ok(ShardReferences {
                    referenced: chunks
                        .iter()
                        .map(|it| has_last && *it == chunk(1))
                        .collect(),
                    responded: shards.iter().map(|it| (*it, children(it.0))).collect(),
                })
            })
        }

        fn query_shard(
            &self,
            shard: GroupId,
            chunks: Vec<ChunkId>,
        ) -> BoxFuture<'_, Result<ShardReferences>> {
            if shard.0 == self.without_quorum {
                return Box::pin(async { Err(Error::unavailable("no quorum")) });
            }
            self.query_node(NodeId(1), vec![shard], chunks)
        }
    }

    fn tree(shards: u64, located: u64) -> Tree {
        Tree {
            shards,
            located,
            delay: Duration::from_secs(1),
            ..Tree::default()
        }
    }

    async fn query(tree: &Tree) -> Result<Vec<bool>> {
        let (env, _handles) = dfs_env::sim::env(1);
        query_all_shards(tree, &*env.clock, vec![chunk(1), chunk(2)]).await
    }

    #[tokio::test(start_paused = true)]
    async fn the_most_shards_take_one_request_for_each_node() {
        let tree = tree(100_000, 100_000);
        assert_eq!(query(&tree).await.unwrap(), [true, false]);
        assert_eq!(tree.requests.into_inner(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn every_child_must_respond() {
        assert_eq!(query(&tree(20, 3)).await.unwrap(), [true, false]);
        let without = |shard| Tree {
            without_quorum: shard,
            ..tree(20, 21)
        };
        assert_eq!(
            query(&without(7)).await.unwrap_err().code,
            Code::Unavailable
        );
        assert!(query(&without(21)).await.is_ok(), "a destroyed shard");
    }

    #[tokio::test(start_paused = true)]
    async fn late_responses_are_void() {
        let slow = Tree {
            delay: ALL_SHARDS_QUERY_MAX * 2 / 3,
            ..tree(100, 100)
        };
        assert_eq!(query(&slow).await.unwrap_err().code, Code::Busy);
    }
}
