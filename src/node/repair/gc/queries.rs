//! Sends the queries of garbage collection to the leaders of the shards.

use crate::peers::ensure_result_count;
use crate::repair::all_shards::ShardQueries;
use crate::repair::component::Repair;
use dfs_core::error::Result;
use dfs_core::limits::{HAVE_HASHES_MAX, REQUEST_TIMEOUT};
use dfs_core::types::{ChunkId, GroupId, NodeId};
use dfs_proto::{GC_QUERY_SHARDS_MAX, ShardReferences, call};
use futures::future::{BoxFuture, try_join_all};
use std::collections::BTreeMap;

impl ShardQueries for Repair {
    fn shards_by_leader(&self) -> BTreeMap<NodeId, Vec<GroupId>> {
        let mut led: BTreeMap<NodeId, Vec<GroupId>> = BTreeMap::new();
        let down = self.cluster.peers().down();
        for location in self.cluster.view().groups.iter() {
            if let Some(node) = location.leader.filter(|node| !down.contains(node))
                && location.group != GroupId::ROOT
            {
                led.entry(node).or_default().push(location.group);
            }
        }
        led
    }

    fn query_node(
        &self,
        node: NodeId,
        mut shards: Vec<GroupId>,
        chunks: Vec<ChunkId>,
    ) -> BoxFuture<'_, Result<ShardReferences>> {
        Box::pin(async move {
            if node == self.local.id {
                return Ok(self.check_led_shards(shards, chunks).await);
            }
            shards.truncate(GC_QUERY_SHARDS_MAX);
            let request = call::ReferencedInShards { shards, chunks };
            self.cluster
                .peers()
                .call(node, request, REQUEST_TIMEOUT)
                .await
        })
    }

    fn query_shard(
        &self,
        shard: GroupId,
        chunks: Vec<ChunkId>,
    ) -> BoxFuture<'_, Result<ShardReferences>> {
        Box::pin(async move {
            let referenced = self.query_shard_references(shard, chunks).await?;
            // List the children after the query, to include any that were split off in between.
            let (attached, moved) = self.cluster.child_shards_of(shard).await?;
            let responded = vec![(shard, [attached, moved].concat())];
            Ok(ShardReferences {
                referenced,
                responded,
            })
        })
    }
}

impl Repair {
    /// Returns which of these chunks one shard references.
    async fn query_shard_references(
        &self,
        group: GroupId,
        chunks: Vec<ChunkId>,
    ) -> Result<Vec<bool>> {
        let ask = |part: &[ChunkId]| self.query_reference_batch(group, part.to_vec());
        let responses = try_join_all(chunks.chunks(HAVE_HASHES_MAX).map(ask)).await?;
        Ok(responses.concat())
    }

    /// Sends one request's worth of chunks to a shard, and returns which are referenced.
    async fn query_reference_batch(
        &self,
        group: GroupId,
        chunks: Vec<ChunkId>,
    ) -> Result<Vec<bool>> {
        let asked = chunks.len();
        let leads = self.replicas.leads(group);
        let response = if leads {
            self.check_chunks_referenced(group, chunks).await?
        } else {
            let request = call::Referenced { group, chunks };
            self.cluster
                .call_leader(group, request, REQUEST_TIMEOUT)
                .await?
        };
        ensure_result_count(&response, asked)?;
        Ok(response)
    }
}
