//! Handlers for client requests that read the namespace.

use crate::meta::component::Meta;
use crate::replica::handle::Group;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{DfsPath, DirTag, Name, ReadLevel};
use dfs_proto::ClientResponse;
use dfs_shard::read::{ListQuery, Listing};
use dfs_store::KeyspaceRead;
use std::sync::Arc;

impl Meta {
    /// Returns the local replica that serves a read of a path.
    ///
    /// # Errors
    /// `redirect` if there is none; `Reason::NoQuorum` unless the read may be stale.
    pub(super) fn shard_to_read(&self, path: &DfsPath, level: ReadLevel) -> Result<Arc<Group>> {
        let shard = self.replicas.shard_of(path)?;
        let is_stale = matches!(level, ReadLevel::Stale | ReadLevel::Since(_));
        if !is_stale && let Err(error) = self.cluster.ensure_quorum(shard.id) {
            // A child shard without a local replica may own the path, and have a quorum.
            return Err(match self.cluster.shard_id_for_path(path) == shard.id {
                true => error,
                false => Reason::WrongShard.at(path),
            });
        }
        Ok(shard)
    }

    /// Returns the entry at a path.
    pub(crate) async fn stat(&self, path: DfsPath, level: ReadLevel) -> Result<ClientResponse> {
        let shard = self.shard_to_read(&path, level)?;
        shard.load.record(1, |_| path.parent());
        let entry = shard
            .read_names(level, move |view| dfs_shard::read::stat(view, &path))
            .await?;
        Ok(ClientResponse::Stat(entry))
    }

    /// Returns the entry or the error for each path. The shard of the first path serves them all.
    pub(crate) async fn stat_many(
        &self,
        paths: Vec<DfsPath>,
        level: ReadLevel,
    ) -> Result<ClientResponse> {
        let shard = match paths.first() {
            Some(first) => self.shard_to_read(first, level)?,
            None => return Ok(ClientResponse::StatMany(Vec::new())),
        };
        (shard.load).record(paths.len() as u64, |at| paths[at as usize].parent());
        let read = move |view: &dyn KeyspaceRead| {
            paths
                .iter()
                .map(|path| match dfs_shard::read::stat(view, path) {
                    Err(error) if matches!(error.code, Code::Corrupt | Code::Busy) => Err(error),
                    response => Ok(response),
                })
                .collect()
        };
        Ok(ClientResponse::StatMany(
            shard.read_names(level, read).await?,
        ))
    }

    /// Returns one page of a directory, unless it still has the `known` tag.
    pub(crate) async fn list(
        &self,
        path: DfsPath,
        after: Option<Name>,
        limit: u32,
        attrs: bool,
        known: Option<DirTag>,
        level: ReadLevel,
    ) -> Result<ClientResponse> {
        let shard = self.shard_to_read(&path, level)?;
        shard.load.record(1, |_| Some(path.clone()));
        let read = move |view: &dyn KeyspaceRead| {
            let query = ListQuery {
                after: after.as_ref(),
                limit: limit as usize,
                attrs,
                known,
            };
            dfs_shard::read::list(view, &path, &query)
        };
        Ok(match shard.read_names(level, read).await? {
            Listing::NotModified => ClientResponse::NotModified,
            Listing::Page { dir, entries, more } => ClientResponse::List {
                dir,
                entries,
                more,
                time: self.env.clock.wall(),
            },
        })
    }

    /// Returns the extended attributes of a file or directory.
    pub(crate) async fn xattrs(&self, path: DfsPath, level: ReadLevel) -> Result<ClientResponse> {
        let found = self.read_at(path, level, dfs_shard::read::xattrs);
        found.await.map(ClientResponse::Xattrs)
    }

    /// Returns the policies that apply to a path.
    pub(crate) async fn policy(&self, path: DfsPath, level: ReadLevel) -> Result<ClientResponse> {
        let found = self.read_at(path, level, dfs_shard::read::policies);
        found.await.map(ClientResponse::Policy)
    }

    /// Returns the retained versions of a file.
    pub(crate) async fn versions(&self, path: DfsPath, level: ReadLevel) -> Result<ClientResponse> {
        let found = self.read_at(path, level, dfs_shard::read::versions);
        found.await.map(ClientResponse::Versions)
    }

    /// Returns the deletions at a path that can still be restored.
    pub(crate) async fn deleted(&self, path: DfsPath, level: ReadLevel) -> Result<ClientResponse> {
        let found = self.read_at(path, level, dfs_shard::read::deleted);
        found.await.map(ClientResponse::Deleted)
    }

    /// Runs a query on the shard that owns its path.
    async fn read_at<T: Send + 'static>(
        &self,
        path: DfsPath,
        level: ReadLevel,
        query: fn(&dyn KeyspaceRead, &DfsPath) -> Result<T>,
    ) -> Result<T> {
        let shard = self.shard_to_read(&path, level)?;
        let read = move |view: &dyn KeyspaceRead| query(view, &path);
        shard.read_names(level, read).await
    }
}
