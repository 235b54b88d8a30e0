//! Reads what a run of lifecycle rules needs.

use crate::client::Objects;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, ReadLevel, RouteKey, VersionId, Xattrs};
use dfs_proto::LifecycleInfo;
use dfs_proto::call::client as call;

impl Objects<'_> {
    /// Returns the attribute with the tags of a version or, with `None`, of a directory. It needs no right
    /// to read content.
    ///
    /// # Errors
    /// As [`Fs::stat`](crate::Fs::stat); `not_found` for a version that is not kept.
    pub async fn tags(self, path: &DfsPath, version: Option<VersionId>) -> Result<Xattrs> {
        let request = |path| call::Tags { path, version };
        let fs = self.client.fs();
        let key = version.map_or(path.into(), |_| RouteKey::entry(path));
        fs.read_at(path, key, ReadLevel::Linearizable, request)
            .await
    }

    /// Returns the lifecycle document of a bucket, and the cluster's time.
    ///
    /// # Errors
    /// As [`Fs::stat`](crate::Fs::stat); `denied` unless the user owns the bucket or is an
    /// administrator; `not_found` without rules; `conflict` if they are suspended, or if the
    /// clock of the shard's leader may be wrong.
    pub async fn lifecycle(self, bucket: &DfsPath) -> Result<LifecycleInfo> {
        let request = |bucket| call::Lifecycle { bucket };
        self.client
            .fs()
            .read_path(bucket, ReadLevel::Linearizable, request)
            .await
    }
}
