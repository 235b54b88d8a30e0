//! Serves the reads of a name's versions and delete markers.

use crate::caller::Caller;
use crate::meta::component::Meta;
use dfs_core::error::{Error, Result};
use dfs_core::limits::FRAME_BYTES_MAX;
use dfs_core::types::{Content, DfsPath, FileInfo, ReadLevel, RouteKey, Special, VersionId};
use dfs_proto::{ClientResponse, EntryInfo};
use dfs_shard::read::UserView;
use dfs_shard::read::as_of::SnapshotQuery;
use dfs_shard::schema::delegations::Depth;
use dfs_store::KeyspaceRead;

/// Bytes of link targets in one list of versions: 1,152 of the longest. The rest of the frame has
/// 470 bytes for each of `HISTORY_VERSIONS_MAX` versions.
const LINK_TARGETS_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;

impl Meta {
    /// Returns all versions and delete markers of a name.
    pub(crate) async fn versions(
        &self,
        caller: &Caller,
        path: DfsPath,
        level: ReadLevel,
    ) -> Result<ClientResponse> {
        if path.is_snapshot_path() {
            let query = SnapshotQuery::Resolve {
                version: None,
                as_owner: false,
            };
            return self.read_snapshot(caller, path, query, level).await;
        }
        // Versions stay with their name, even if the root of another shard takes it.
        let shard = self.shard_to_read(RouteKey::entry(&path), level)?;
        let _permit = caller.acquire_read_permit().await;
        let user = caller.principal();
        let access = caller.reads([&path], Depth::Entry);
        let read = move |view: &dyn KeyspaceRead| UserView::new(view, &user).versions(&path);
        let mut versions = self.read_committed(&shard, level, access, read).await?;
        fit_in_frame(&mut versions);
        Ok(ClientResponse::Versions(versions))
    }

    /// Returns one version or delete marker of a name; `None`: the latest.
    pub(crate) async fn stat_version(
        &self,
        caller: &Caller,
        path: DfsPath,
        version: Option<VersionId>,
        level: ReadLevel,
    ) -> Result<ClientResponse> {
        if path.is_snapshot_path() {
            let error = Error::usage("a snapshot has no version ids, retentions or legal holds");
            return Err(error.at(&path).hint("use the path outside `.snap`"));
        }
        let shard = self.shard_to_read(RouteKey::entry(&path), level)?;
        shard.load.record_entries(1, |_| Some(&path));
        let user = caller.principal();
        let access = caller.reads([&path], Depth::Entry);
        let read =
            move |view: &dyn KeyspaceRead| UserView::new(view, &user).stat_version(&path, version);
        let file = self.read_committed(&shard, level, access, read).await?;
        Ok(ClientResponse::Stat(EntryInfo::File(file)))
    }
}

/// Empties the link targets of the oldest versions beyond the limit. A read of one version has its
/// target.
fn fit_in_frame(newest_first: &mut [FileInfo]) {
    let mut bytes = 0;
    for file in newest_first {
        if let Content::Special(Special::Symlink(target)) = &mut file.content {
            bytes += target.len();
            if bytes > LINK_TARGETS_BYTES_MAX {
                target.clear();
            }
        }
    }
}
