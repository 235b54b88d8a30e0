//! Gives a run of lifecycle rules its document and its time.

use crate::caller::Caller;
use crate::meta::component::Meta;
use dfs_core::config::cluster::Setting;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, ReadLevel};
use dfs_proto::{ClientResponse, EntryInfo, LifecycleInfo};
use dfs_shard::read::UserView;
use dfs_store::KeyspaceRead;

impl Meta {
    /// Serves `Lifecycle`.
    ///
    /// # Errors
    /// `denied` unless the caller owns the bucket; `conflict` if this node's clock may be wrong.
    pub(crate) async fn lifecycle(
        &self,
        caller: &Caller,
        bucket: DfsPath,
    ) -> Result<ClientResponse> {
        bucket.ensure_live()?;
        let level = ReadLevel::Linearizable;
        let shard = self.shard_to_read(&bucket, level)?;
        let user = caller.principal();
        let read = move |view: &dyn KeyspaceRead| {
            let attrs = match UserView::new(view, &user).stat(&bucket)? {
                EntryInfo::Dir(dir) => dir.attrs,
                other => return Err(Reason::NotDir { kind: other.kind() }.at(&bucket)),
            };
            if !user.admin && user.uid != attrs.uid {
                let why = "only the bucket's owner or an administrator runs its lifecycle rules";
                return Err(Error::new(Code::Denied, why).hint("ask the owner"));
            }
            Ok((attrs, UserView::unchecked(view).xattrs(&bucket)?))
        };
        let (attrs, mut xattrs) = shard.read_names(level, read).await?;
        let Some(now) = self.cluster.peers().wall_clock.confirmed() else {
            let why = "lifecycle rules do not run (the clock of the shard's leader does not agree with the majority)";
            return Err(
                Error::new(Code::Conflict, why).hint("correct the clock that `dfs status` names")
            );
        };
        Ok(ClientResponse::Lifecycle(LifecycleInfo {
            bucket: attrs.id,
            owner: attrs.uid,
            document: xattrs.0.remove(LifecycleInfo::XATTR),
            now,
            day_ms: self.cluster.setting(Setting::LifecycleDay),
        }))
    }
}
