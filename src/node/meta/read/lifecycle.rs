//! Gives a run of lifecycle rules its document, its time and the tags of objects.

use crate::caller::Caller;
use crate::meta::component::Meta;
use dfs_access::{Bucket, DocumentKind, Principal};
use dfs_core::config::cluster::Setting;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{Attrs, DfsPath, ReadLevel, RouteKey, VersionId};
use dfs_proto::{ClientResponse, LifecycleInfo};
use dfs_shard::read::{LookupResult, UserView};
use dfs_shard::schema::delegations::Depth;
use dfs_store::KeyspaceRead;

impl Meta {
    /// Serves `Tags`.
    pub(crate) async fn tags(
        &self,
        caller: &Caller,
        path: DfsPath,
        version: Option<VersionId>,
    ) -> Result<ClientResponse> {
        path.ensure_live()?;
        let level = ReadLevel::Linearizable;
        let key = version.map_or((&path).into(), |_| RouteKey::entry(&path));
        let shard = self.shard_to_read(key, level)?;
        let user = caller.principal();
        let access = caller.reads([&path], Depth::Entry);
        let read = move |view: &dyn KeyspaceRead| UserView::new(view, &user).tags(&path, version);
        let tags = self.read_committed(&shard, level, access, read).await?;
        Ok(ClientResponse::Xattrs(tags))
    }

    /// Serves `Lifecycle`.
    ///
    /// # Errors
    /// `not_found` without rules; `denied` unless the caller may run them; `conflict` if they are
    /// suspended, or this node's clock may be wrong.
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
            rules_of(view, &user, &bucket).map_err(|error| error.at(&bucket))
        };
        let (attrs, rules) = shard.read_names(level, read).await?;
        let Some(now) = self.cluster.peers().wall_clock.confirmed() else {
            let why = "lifecycle rules do not run (the clock of the shard's leader does not agree with the majority)";
            return Err(
                Error::new(Code::Conflict, why).hint("correct the clock that `dfs status` names")
            );
        };
        Ok(ClientResponse::Lifecycle(LifecycleInfo {
            bucket: attrs.id,
            rules,
            record: attrs.extensions.get(),
            now,
            day_ms: self.cluster.setting(Setting::LifecycleDay),
        }))
    }
}

/// Returns the stored attributes of a bucket, and the text of its rules.
fn rules_of(view: &dyn KeyspaceRead, user: &Principal, path: &DfsPath) -> Result<(Attrs, String)> {
    let record = match UserView::new(view, user).lookup(path)? {
        LookupResult::Dir { record, .. } => record,
        LookupResult::File { file, .. } => return Err(Reason::NotDir { kind: file.kind() }.into()),
        LookupResult::Junction { .. } => return Err(Reason::WrongShard.into()),
    };
    let settings = &record.settings;
    let (Some(documents), Some(rules)) = (
        &settings.documents,
        settings.document(DocumentKind::Lifecycle),
    ) else {
        let error = Error::not_found("the bucket has no lifecycle rules");
        return Err(error.hint("set them through S3 or in the console"));
    };
    let bucket = Bucket::new(path.depth(), record.attrs.uid, documents);
    if !bucket.may_run_lifecycle(user) {
        let why = "only the bucket's owner or an administrator runs its lifecycle rules";
        return Err(Error::new(Code::Denied, why).hint("ask the owner"));
    }
    if bucket
        .author(DocumentKind::Lifecycle, path.as_str())
        .is_none()
    {
        let why = "the lifecycle rules do not apply (the bucket has another owner or name now)";
        return Err(Error::new(Code::Conflict, why).hint("set them again, or delete them"));
    }
    Ok((record.attrs, rules.text.clone()))
}
