//! Pure: the reads of [`UserView`] without permission checks, for the node's own use. Their results
//! must not reach an ordinary user.

use crate::read::content::ResolvedContent;
use crate::read::listing::list::{ListQuery, Listing};
use crate::read::paths::{LookupResult, UserView};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, FileInfo, FileVersion, Policy, Xattrs};
use dfs_proto::{DeletedInfo, EntryInfo};
use dfs_store::KeyspaceRead;

/// See [`UserView::lookup`].
pub fn lookup(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<LookupResult> {
    UserView::unchecked(view).lookup(path)
}

/// See [`UserView::stat`].
pub fn stat(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<EntryInfo> {
    UserView::unchecked(view).stat(path)
}

/// See [`UserView::list`].
pub fn list(view: &dyn KeyspaceRead, path: &DfsPath, query: &ListQuery<'_>) -> Result<Listing> {
    UserView::unchecked(view).list(path, query)
}

/// See [`UserView::deleted`].
pub fn deleted(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<Vec<DeletedInfo>> {
    UserView::unchecked(view).deleted(path)
}

/// See [`UserView::resolve`].
pub fn resolve(
    view: &dyn KeyspaceRead,
    path: &DfsPath,
    version: Option<FileVersion>,
) -> Result<ResolvedContent> {
    UserView::unchecked(view).resolve(path, version)
}

/// See [`UserView::versions`].
pub fn versions(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<Vec<FileInfo>> {
    UserView::unchecked(view).versions(path)
}

/// See [`UserView::xattrs`].
pub fn xattrs(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<Xattrs> {
    UserView::unchecked(view).xattrs(path)
}

/// See [`UserView::policies`].
pub fn policies(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<Vec<(DfsPath, Policy)>> {
    UserView::unchecked(view).policies(path)
}
