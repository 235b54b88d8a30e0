//! Lists the snapshots and schedules of a directory or a tree. Only the root of a shard has any, so
//! the listing of a tree visits its shards and not its directories.

use crate::api::error::is_gone_or_hidden;
use crate::client::Snapshots;
use crate::rpc::call::Destination;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{DfsPath, Name};
use dfs_proto::call::client as call;
use dfs_proto::{DirSnapshots, ShardRootsPage, SnapshotInfo};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use std::collections::BTreeMap;

/// Shards that the listing of a tree asks at once.
const CONCURRENT_SHARDS_MAX: usize = 16;

impl<'a> Snapshots<'a> {
    /// Returns the snapshots and schedules of a directory. The read is linearizable.
    ///
    /// # Errors
    /// `not_found`; `denied` unless the user may list the directory; `conflict` if it is not a
    /// directory; `unavailable`.
    pub fn list(self, dir: &'a DfsPath) -> BoxFuture<'a, Result<DirSnapshots>> {
        Box::pin(async move {
            let request = call::Snapshots { path: dir.clone() };
            let listed = self.rpc.call(Destination::Path(dir.into()), request).await;
            listed.map_err(|error| error.at(dir))
        })
    }

    /// Returns the snapshot of this name.
    ///
    /// # Errors
    /// [`Reason::NoSuchSnapshot`]; those of [`Snapshots::list`].
    pub async fn get(self, dir: &DfsPath, name: &Name) -> Result<SnapshotInfo> {
        let path = dir.snapshot(name)?;
        let mut snapshots = self.list(dir).await?.snapshots.into_iter();
        let found = snapshots.find(|snapshot| snapshot.name == *name);
        found.ok_or_else(|| Reason::NoSuchSnapshot.at(path))
    }

    /// Returns each directory at or below `top` that has snapshots, schedules or recorded copies.
    /// Leaves out what the user could not find by listing. The shards are read separately, so a
    /// directory that is renamed meanwhile may be missed. Fails like [`Snapshots::list`].
    pub fn list_tree(
        self,
        top: &'a DfsPath,
    ) -> BoxFuture<'a, Result<BTreeMap<DfsPath, DirSnapshots>>> {
        Box::pin(async move {
            let mut failures = Vec::new();
            let dirs = self.list_available(top, &mut failures).await?;
            failures.into_iter().next().map_or(Ok(dirs), Err)
        })
    }

    /// Like [`Snapshots::list_tree`], but goes on if a shard below `top` fails. Its error is added to
    /// `failures`, and the shards below it are left out too.
    pub fn list_available(
        self,
        top: &'a DfsPath,
        failures: &'a mut Vec<Error>,
    ) -> BoxFuture<'a, Result<BTreeMap<DfsPath, DirSnapshots>>> {
        Box::pin(async move {
            let mut dirs = BTreeMap::new();
            let mut pending = vec![top.clone()];
            while !pending.is_empty() {
                let visit = |dir: DfsPath| async move { (self.visit(&dir).await, dir) };
                let visits = stream::iter(std::mem::take(&mut pending)).map(visit);
                let mut visits = visits.buffered(CONCURRENT_SHARDS_MAX);
                while let Some((visited, dir)) = visits.next().await {
                    let (listing, below) = match visited {
                        Err(error) if dir != *top && is_gone_or_hidden(&error) => continue,
                        Err(error) if dir != *top => {
                            failures.push(error.at(&dir));
                            continue;
                        }
                        visited => visited?,
                    };
                    pending.extend(below.roots);
                    dirs.extend(below.monitored);
                    if listing != DirSnapshots::default() {
                        dirs.insert(dir, listing);
                    }
                }
            }
            Ok(dirs)
        })
    }

    /// Checks that no snapshot or schedule prevents the removal of a tree.
    ///
    /// # Errors
    /// [`Reason::HasSnapshots`], naming the first directory that has some; those of
    /// [`Snapshots::list`].
    #[doc(hidden)]
    pub async fn ensure_none_in(self, top: &DfsPath) -> Result<()> {
        for (dir, listing) in self.list_tree(top).await? {
            let (what, verb) = if !listing.schedules.is_empty() {
                ("a snapshot schedule", "schedule rm")
            } else if !listing.snapshots.is_empty() {
                ("snapshots", "rm --all")
            } else {
                continue;
            };
            return Err(Error {
                message: format!("the directory {dir} has {what}"),
                hint: Some(format!("run `dfs snapshot {verb}` on it first")),
                ..Reason::HasSnapshots.at(top)
            });
        }
        Ok(())
    }

    /// Returns the listing of a directory, and what its shard has below it.
    async fn visit(self, dir: &DfsPath) -> Result<(DirSnapshots, ShardRootsPage)> {
        let listing = self.list(dir).await?;
        Ok((listing, self.client.fs().roots_and_monitored(dir).await?))
    }
}
