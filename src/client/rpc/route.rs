//! Finds the shard of a path in the cached routes.

use crate::client::Client;
use dfs_core::types::{DfsPath, GroupId};

impl Client {
    pub(crate) fn shard_of(&self, path: &DfsPath) -> GroupId {
        self.core.pool.routes(|routes| routes.shard_of(path))
    }

    /// Returns true if the cached routes contain the shard.
    pub(crate) fn knows_shard(&self, shard: GroupId) -> bool {
        let known = self.core.pool.routes(|routes| routes.shards());
        known.contains(&shard)
    }

    /// Refreshes the routes from a shard's leader, to learn about shards that were split off it.
    pub(crate) async fn refresh_routes(&self, shard: GroupId) {
        if let Err(error) = self.core.pool.refresh(shard, self.core.timeout).await {
            tracing::debug!(%shard, %error, "cannot refresh the routes of a shard");
        }
    }
}
