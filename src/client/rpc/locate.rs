//! Asks the cluster for the owners of chunks. Concurrent lookups share a request, and
//! `state::locations` caches their results.

use crate::api::error::exactly;
use crate::rpc::call::Destination;
use crate::rpc::component::Rpc;
use crate::state::locations::Owners;
use dfs_core::error::Result;
use dfs_core::types::{ChunkId, GroupId};
use dfs_proto::call::client as call;
use std::sync::Arc;

impl Rpc {
    /// Returns the owners of a chunk in order of preference. Without `refresh` they may be outdated:
    /// those in the cache, or the only node that this client knows.
    pub(crate) async fn owners_of(&self, chunk: ChunkId, refresh: bool) -> Result<Owners> {
        if !refresh && let Some(only) = self.pool().only_node() {
            return Ok(Arc::new(vec![only]));
        }
        let env = self.env();
        if !refresh && let Some(owners) = self.state.owners.cached(&chunk, env.clock.now()) {
            return Ok(owners);
        }
        let rpc = self.clone();
        let send = move |chunks| rpc.clone().look_up_owners(chunks);
        let lookups = &self.state.owners.lookups;
        lookups
            .call(env, GroupId::ROOT, size_of::<ChunkId>(), chunk, send)
            .await
    }

    async fn look_up_owners(self, chunks: Vec<ChunkId>) -> Result<Vec<Result<Owners>>> {
        let request = call::Owners {
            chunks: chunks.clone(),
        };
        let (owners, nodes) = self.call(Destination::Any, request).await?;
        let owners = exactly(chunks.len(), owners)?;
        self.pool().learn_nodes(&nodes);
        let now = self.env().clock.now();
        let record = |(chunk, owners)| Ok(self.state.owners.record(chunk, owners, now));
        Ok(chunks.into_iter().zip(owners).map(record).collect())
    }
}
