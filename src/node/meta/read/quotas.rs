//! Handlers for the requests that read quotas.

use crate::caller::Caller;
use crate::meta::component::Meta;
use crate::meta::snapshot_reads::unexpected_answer;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, ReadLevel};
use dfs_proto::quota::{QuotaInfo, QuotaPage};
use dfs_shard::read::UserView;
use dfs_shard::schema::delegations::Depth;
use dfs_shard::txn::range_read::{RangeAnswer, RangeRead};
use dfs_store::KeyspaceRead;
use std::time::Duration;

/// How long a read of users' quotas waits for the newest limits. It works without the root group.
const CATCH_UP_WAIT_MAX: Duration = Duration::from_millis(500);

impl Meta {
    /// Returns the quotas on a path, the nearest first. None applies in a snapshot.
    pub(crate) async fn quotas(&self, caller: &Caller, path: DfsPath) -> Result<Vec<QuotaInfo>> {
        let level = ReadLevel::Linearizable;
        if path.is_snapshot_path() {
            return self.stat(caller, path, level).await.map(|_| Vec::new());
        }
        let shard = self.shard_to_read(&path, level)?;
        let user = caller.principal();
        let access = caller.reads([&path], Depth::Entry);
        let read = move |view: &dyn KeyspaceRead| UserView::new(view, &user).quotas(&path);
        let mut dirs = self.read_committed(&shard, level, access, read).await?;
        if let Some(volume) = &caller.attachment {
            dirs.retain(|dir| dir.path.is_at_or_below(&volume.dir));
        }
        Ok(self.cluster.describe_quotas(shard.id, dirs).await)
    }

    /// Returns a page of the quotas at and below a directory, in its own shard.
    pub(crate) async fn quotas_below(
        &self,
        caller: &Caller,
        path: DfsPath,
        from: Option<Bytes>,
    ) -> Result<QuotaPage> {
        let _permit = caller.acquire_read_permit().await;
        let (shard, RangeAnswer::Quotas(dirs, next)) = self
            .page_below(caller, &path, from, RangeRead::Quotas)
            .await?
        else {
            return Err(unexpected_answer());
        };
        let quotas = self.cluster.describe_quotas(shard, dirs).await;
        Ok(QuotaPage { quotas, next })
    }

    /// Serves `SpaceRequest::UserQuotas`.
    pub(crate) async fn user_quotas(
        &self,
        caller: &Caller,
        user: Option<String>,
    ) -> Result<Vec<QuotaInfo>> {
        if caller.attachment.is_some() {
            return Ok(Vec::new());
        }
        let mut caller = caller.clone();
        caller.admin &= (caller.key.as_ref()).is_none_or(|key| key.scope.prefix.is_root());
        let name = user.or_else(|| (!caller.admin).then(|| caller.user.clone()));
        if name.as_ref() != Some(&caller.user) {
            caller.ensure_admin("see the quota of another user")?;
        }
        // After a failure, the limits are those of the last heartbeat.
        let _ = tokio::time::timeout(CATCH_UP_WAIT_MAX, self.cluster.catch_up_with_root()).await;
        if let Some(name) = &name
            && self.cluster.view().cluster.accounts.user(name).is_none()
        {
            let error = Error::not_found(format!("there is no user {name}"));
            return Err(error.hint("`dfs user ls` lists them"));
        }
        if !self.cluster.user_quotas(name.as_deref()).is_empty() {
            self.cluster.refresh_usage().await;
        }
        let quotas = self.cluster.user_quotas(name.as_deref());
        Ok(quotas.into_iter().map(|(_, quota)| quota).collect())
    }
}
