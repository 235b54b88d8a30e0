//! Reads the state of a directory's conversion of cold files.

use crate::caller::Caller;
use crate::meta::component::Meta;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, ReadLevel};
use dfs_proto::ColdDir;
use dfs_shard::read::{self, LookupResult, UserView};
use dfs_store::KeyspaceRead;

impl Meta {
    /// Serves `SpaceRequest::Conversion`.
    ///
    /// # Errors
    /// `denied` for an ordinary user, because the record names files. Otherwise as a lookup.
    pub(crate) async fn conversion(
        &self,
        caller: &Caller,
        path: DfsPath,
    ) -> Result<Option<Box<ColdDir>>> {
        caller.ensure_admin("see the conversion of cold files")?;
        path.ensure_live()?;
        let level = ReadLevel::Linearizable;
        let shard = self.shard_to_read(&path, level)?;
        let user = caller.principal();
        let read = move |view: &dyn KeyspaceRead| match UserView::new(view, &user).lookup(&path)? {
            LookupResult::Dir { record, .. } => {
                Ok(read::cold_dir(path.clone(), &record).map(Box::new))
            }
            LookupResult::File { .. } => Ok(None),
            LookupResult::Junction { .. } => Err(Reason::WrongShard.at(&path)),
        };
        shard.read_names(level, read).await
    }
}
