//! The client's metadata reads. Each is retried on other nodes until its deadline.

use crate::client::Client;
use crate::error::unexpected_response;
use crate::options::ListOptions;
use crate::report::Page;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, DirTag, FileInfo, FileVersion, Name, Policy, ReadLevel, Xattrs};
use dfs_proto::{ClientRequest, ClientResponse, DeletedInfo, EntryInfo, Resolved};

impl Client {
    /// Returns the attributes of the entry at `path`, read at the consistency `level`. Symbolic
    /// links are not followed. A directory's recursive stats exclude its child shards; see
    /// [`Client::with_child_shards`].
    ///
    /// # Errors
    /// `not_found` if the path does not exist; `conflict` if an ancestor is not a directory;
    /// `unavailable` if no suitable replica responds within the client's timeout.
    pub async fn stat(&self, path: &DfsPath, level: ReadLevel) -> Result<EntryInfo> {
        let request = |path, level| ClientRequest::Stat { path, level };
        match self.read_path(path, level, request).await? {
            ClientResponse::Stat(info) => Ok(info),
            _ => Err(unexpected_response("attributes").at(path)),
        }
    }

    /// Like [`Client::stat`] for many paths. Returns one result per path, in order. Paths in
    /// different shards, or beyond `limits::BATCH_ITEMS_MAX`, are read by separate requests, each
    /// at its own point in time.
    ///
    /// # Errors
    /// Only the failure of a whole request, such as `unavailable`.
    pub async fn stat_many(
        &self,
        paths: &[DfsPath],
        level: ReadLevel,
    ) -> Result<Vec<Result<EntryInfo>>> {
        let read = |indices: Vec<usize>| async move {
            let (to, level) = self.read_destination(&paths[indices[0]], level);
            let paths = indices.iter().map(|index| paths[*index].clone()).collect();
            let request = ClientRequest::StatMany { paths, level };
            match self.call(to, &request).await? {
                ClientResponse::StatMany(infos) => Ok(infos),
                _ => Err(unexpected_response("attributes")),
            }
        };
        self.read_by_shard(&Vec::from_iter(paths), read).await
    }

    /// Fetches one page of at most `limit` entries that follow the name `after`. Only the attribute
    /// flag and the read level of `options` are used. Returns `None` if the directory still has the
    /// tag `known`. Fails like [`Client::stat`], and with `conflict` if `path` is not a directory.
    pub async fn list_page(
        &self,
        path: &DfsPath,
        after: Option<&Name>,
        limit: u32,
        known: Option<DirTag>,
        options: &ListOptions,
    ) -> Result<Option<Page>> {
        let request = |path, level| ClientRequest::List {
            path,
            after: after.cloned(),
            limit,
            attrs: options.attrs,
            known,
            level,
        };
        match self.read_path(path, options.level, request).await? {
            ClientResponse::NotModified if known.is_some() => Ok(None),
            ClientResponse::List {
                dir,
                mut entries,
                more,
            } => {
                if options.attrs {
                    self.fill_child_shard_attrs(path, &mut entries, options.level)
                        .await?;
                }
                Ok(Some(Page { dir, entries, more }))
            }
            _ => Err(unexpected_response("a listing").at(path)),
        }
    }

    /// Returns the versions of a file, newest first, including the current one. Fails like
    /// [`Client::stat`], and with `conflict` for a directory.
    pub async fn versions(&self, path: &DfsPath, level: ReadLevel) -> Result<Vec<FileInfo>> {
        let request = |path, level| ClientRequest::Versions { path, level };
        match self.read_path(path, level, request).await? {
            ClientResponse::Versions(versions) => Ok(versions),
            _ => Err(unexpected_response("versions").at(path)),
        }
    }

    /// Returns the deleted entries of a directory that can still be restored. Fails like
    /// [`Client::stat`].
    pub async fn deleted(&self, path: &DfsPath, level: ReadLevel) -> Result<Vec<DeletedInfo>> {
        let request = |path, level| ClientRequest::Deleted { path, level };
        match self.read_path(path, level, request).await? {
            ClientResponse::Deleted(infos) => Ok(infos),
            _ => Err(unexpected_response("deleted names").at(path)),
        }
    }

    /// Returns all extended attributes of an entry. Fails like [`Client::stat`].
    pub async fn xattrs(&self, path: &DfsPath, level: ReadLevel) -> Result<Xattrs> {
        let request = |path, level| ClientRequest::Xattrs { path, level };
        match self.read_path(path, level, request).await? {
            ClientResponse::Xattrs(xattrs) => Ok(xattrs),
            _ => Err(unexpected_response("extended attributes").at(path)),
        }
    }

    /// Returns the directories from `/` down to `path` that set a field of the policy, each with
    /// the fields that it sets. Of those that set a field, the last one decides. Fails like
    /// [`Client::stat`].
    pub async fn policies(
        &self,
        path: &DfsPath,
        level: ReadLevel,
    ) -> Result<Vec<(DfsPath, Policy)>> {
        let request = |path, level| ClientRequest::Policy { path, level };
        match self.read_path(path, level, request).await? {
            ClientResponse::Policy(policies) => Ok(policies),
            _ => Err(unexpected_response("policies").at(path)),
        }
    }

    /// Opens a version of a file (`None`: the current one) for reading.
    pub(crate) async fn resolve(
        &self,
        path: &DfsPath,
        version: Option<FileVersion>,
        level: ReadLevel,
    ) -> Result<Resolved> {
        let mut results = self.resolve_many(&[(path.clone(), version)], level).await?;
        results.pop().expect("there is one result per file")
    }

    /// Like [`Client::resolve`] for many files, in the manner of [`Client::stat_many`]. Each result
    /// may hold a page of extents or an inline file, so the caller bounds the number of files.
    pub(crate) async fn resolve_many(
        &self,
        files: &[(DfsPath, Option<FileVersion>)],
        level: ReadLevel,
    ) -> Result<Vec<Result<Resolved>>> {
        let read = |indices: Vec<usize>| async move {
            let (to, level) = self.read_destination(&files[indices[0]].0, level);
            let files = indices.iter().map(|index| files[*index].clone()).collect();
            let request = ClientRequest::Resolve { files, level };
            let ClientResponse::Resolved(results) = self.call(to, &request).await? else {
                return Err(unexpected_response("a file's content"));
            };
            for resolved in results.iter().flatten() {
                self.core.pool.learn_nodes(&resolved.first.nodes);
            }
            Ok(results)
        };
        let paths: Vec<&DfsPath> = files.iter().map(|(path, _)| path).collect();
        self.read_by_shard(&paths, read).await
    }

    /// Sends a read of one path to a replica that can serve it at this level.
    async fn read_path(
        &self,
        path: &DfsPath,
        level: ReadLevel,
        request: impl FnOnce(DfsPath, ReadLevel) -> ClientRequest,
    ) -> Result<ClientResponse> {
        let (to, level) = self.read_destination(path, level);
        let response = self.call(to, &request(path.clone(), level)).await;
        response.map_err(|error| error.at(path))
    }
}
