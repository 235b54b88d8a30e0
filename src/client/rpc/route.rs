//! Finds the shard of a path in the cached routes.

use crate::rpc::component::Rpc;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, GroupId};
use futures::future::BoxFuture;

impl Rpc {
    pub(crate) fn shard_of(&self, path: &DfsPath) -> GroupId {
        self.pool().routes(|routes| routes.shard_of(path))
    }

    /// Returns true if the cached routes contain the shard.
    pub(crate) fn knows_shard(&self, shard: GroupId) -> bool {
        let known = self.pool().routes(|routes| routes.shards());
        known.contains(&shard)
    }

    /// Returns the root of each shard in the cached routes.
    pub(crate) fn shard_roots(&self) -> Vec<(DfsPath, GroupId)> {
        self.pool().routes(|routes| routes.all())
    }

    /// Fetches the routes from a shard's leader, to learn about shards that were split off it.
    pub(crate) fn fetch_routes(&self, shard: GroupId) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.pool().refresh(shard, self.timeout()))
    }

    /// Like [`Rpc::fetch_routes`], but only logs a failure.
    pub(crate) async fn refresh_routes(&self, shard: GroupId) {
        if let Err(error) = self.fetch_routes(shard).await {
            tracing::debug!(%shard, %error, "cannot refresh the routes of a shard");
        }
    }
}
