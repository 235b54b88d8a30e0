//! Finds an entry by its id and a path that it once had, by asking the leaders of the shards that a
//! [`Search`] names.

use crate::caller::Caller;
use crate::meta::component::Meta;
use crate::txn::step::unexpected_rejection;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, FileId};
use dfs_proto::{ClientResponse, Located};
use dfs_shard::read::Search;
use dfs_shard::schema::delegations::Depth;
use dfs_shard::txn::call;

impl Meta {
    /// Returns where an entry is now.
    ///
    /// # Errors
    /// `busy` or `unavailable` if one of the shards cannot respond now.
    pub(crate) async fn locate_entry(
        &self,
        caller: &Caller,
        id: FileId,
        last_known: DfsPath,
    ) -> Result<ClientResponse> {
        // A search would find the live entry, which has the same id.
        if last_known.is_snapshot_path() {
            return Ok(ClientResponse::Located(Located::Unknown));
        }
        let _permit = caller.acquire_read_permit().await;
        // The holder of a write delegation may have queued a rename or a removal of the entry.
        self.recall_for(caller, &last_known).await?;
        let mut located = self.search(caller, id, last_known.clone()).await?;
        if let Located::At(path) = &located
            && self.recall_for(caller, path).await?
        {
            located = self.search(caller, id, last_known).await?;
        }
        Ok(ClientResponse::Located(located))
    }

    async fn recall_for(&self, caller: &Caller, path: &DfsPath) -> Result<bool> {
        let shard = self.cluster.shard_id_for_path(path);
        self.coordinator
            .recall(shard, caller.reads([path], Depth::Entry))
            .await
    }

    async fn search(&self, caller: &Caller, id: FileId, last_known: DfsPath) -> Result<Located> {
        let mut search = Search::new(id, last_known);
        while let Some(probe) = search.next_probe() {
            let by_path = || self.cluster.shard_id_for_path(probe.path());
            let shard = probe.shard().unwrap_or_else(by_path);
            let user = caller.principal();
            let query = call::Locate { user, probe };
            let probed = self.coordinator.send_query(shard, query).await?;
            search.record(probed.map_err(unexpected_rejection)?);
        }
        Ok(search.finish())
    }
}
