//! Reads what a run of lifecycle rules starts from.

use crate::client::Objects;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, ReadLevel};
use dfs_proto::LifecycleInfo;
use dfs_proto::call::client as call;

impl Objects<'_> {
    /// Returns the lifecycle document of a bucket, and the cluster's time.
    ///
    /// # Errors
    /// As [`Fs::stat`](crate::Fs::stat); `denied` unless the user owns the bucket or is an
    /// administrator; `conflict` if the clock of the shard's leader may be wrong.
    pub async fn lifecycle(self, bucket: &DfsPath) -> Result<LifecycleInfo> {
        let request = |bucket| call::Lifecycle { bucket };
        self.client
            .fs()
            .read_path(bucket, ReadLevel::Linearizable, request)
            .await
    }
}
