//! Asks the shards who may do what.

use crate::client::Fs;
use crate::fs::find::Search;
use dfs_access::Action;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, ReadLevel};
use dfs_proto::call::client as call;
use dfs_proto::{AccessFor, AccessReport, Filter, FindPosition, FindRequest};

impl Fs<'_> {
    /// Returns the verdicts on `actions` at a path, which need not exist. Without actions, returns those
    /// on all that suit the entry. On a directory, `Create` is about a new name in it.
    ///
    /// # Errors
    /// `denied` unless `who` is the caller, or the caller is an administrator or owns the entry;
    /// `not_found` for an unknown user.
    pub async fn access(
        self,
        path: &DfsPath,
        actions: &[Action],
        who: AccessFor,
    ) -> Result<AccessReport> {
        let actions = actions.to_vec();
        let request = |path| call::Access { path, actions, who };
        self.read_path(path, ReadLevel::Linearizable, request).await
    }

    /// Starts a search for what anyone can read or list at and below a path. Each match has its
    /// [`PublicActions`](crate::PublicActions). One of a deleted file is its delete marker.
    ///
    /// # Errors
    /// `usage` for a path in a snapshot.
    pub fn find_public(self, path: &DfsPath, from: FindPosition) -> Result<Search> {
        if path.is_snapshot_path() {
            let error = Error::usage("nothing in a snapshot is public").at(path);
            return Err(error.hint("use the path outside `.snap`"));
        }
        let request = FindRequest {
            from,
            public: true,
            ..FindRequest::new(path.clone(), Filter::default())
        };
        self.find(request, ReadLevel::Linearizable)
    }
}
