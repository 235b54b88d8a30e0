//! Finds out what exists at a remote path before a command starts. Used by commands whose target
//! may be a directory.

use crate::args::targets::PathState;
use dfs_client::{Client, OpIds};
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{DfsPath, ReadLevel};
use dfs_proto::EntryInfo;

/// Returns whether `path` is a file, a directory or missing.
///
/// # Errors
/// The errors of the stat request, except `not_found`.
pub async fn probe(client: &Client, path: &DfsPath) -> Result<PathState> {
    match client.stat(path, ReadLevel::Linearizable).await {
        Ok(EntryInfo::File(_)) => Ok(PathState::File),
        Ok(EntryInfo::Dir(_) | EntryInfo::Bare { .. }) => Ok(PathState::Dir),
        Err(e) if e.code == Code::NotFound => Ok(PathState::Missing),
        Err(e) => Err(e.at(path)),
    }
}

/// Creates the directory that a command copies into, unless another process just has. With
/// `parents`, also creates its missing ancestors.
pub async fn make_dir(client: &Client, path: &DfsPath, parents: bool) -> Result<()> {
    match client.mkdir(path, 0o755, parents, &OpIds::Automatic).await {
        Err(error) if error.is(Reason::DirExists) => Ok(()),
        made => made.map(drop),
    }
}
