//! Finds out what exists at a remote path before a command starts. Used by commands whose target
//! may be a directory.

use crate::args::targets::{PathState, Plan};
use crate::output::error::{Failure, Outcome};
use dfs_client::{Client, OpIds, OpState};
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{DfsPath, Kind, Name};
use dfs_proto::EntryInfo;

/// Returns whether `path` is a file, a directory or missing.
///
/// # Errors
/// The errors of the stat request, except `not_found`.
pub async fn probe(client: &Client, path: &DfsPath) -> Result<PathState> {
    match client.fs().stat_without_ranges(path).await {
        Ok(EntryInfo::File(_)) => Ok(PathState::File),
        Ok(EntryInfo::Dir(_) | EntryInfo::Bare { .. }) => Ok(PathState::Dir),
        Err(e) if e.code == Code::NotFound => Ok(PathState::Missing),
        Err(e) => Err(e.at(path)),
    }
}

/// Fails as the creation of `path` would if its directory is missing. For dry runs.
pub async fn ensure_parent(client: &Client, path: &DfsPath) -> Result<()> {
    let Some(parent) = path.parent() else {
        return Ok(());
    };
    let depth = parent.depth() as u16;
    match probe(client, &parent).await? {
        PathState::Missing => Err(Reason::NoSuchAncestor { depth }.at(path)),
        _ => Ok(()),
    }
}

/// Like [`probe`], but faster and possibly outdated. `None`: the node cannot tell.
pub async fn guess(client: &Client, path: &DfsPath) -> Option<PathState> {
    match client.fs().guess_kind(path).await {
        Ok(Kind::Dir) => Some(PathState::Dir),
        Ok(_) => Some(PathState::File),
        Err(e) => (e.code == Code::NotFound).then_some(PathState::Missing),
    }
}

/// Returns the plan for a target in the state `found`. If there is none, but an earlier run under
/// the same id had one, returns that: the target was a directory then.
pub async fn plan_for(
    client: &Client,
    ids: &OpIds,
    to: &DfsPath,
    found: PathState,
    plan: impl Fn(PathState) -> Result<Plan<DfsPath>>,
) -> Result<Plan<DfsPath>> {
    match plan(found) {
        Err(_) if has_run(client, ids, to).await? => plan(PathState::Dir),
        planned => planned,
    }
}

async fn has_run(client: &Client, ids: &OpIds, at: &DfsPath) -> Result<bool> {
    Ok(client
        .ops()
        .status_at(ids, std::slice::from_ref(at))
        .await?
        != OpState::Unknown)
}

/// Creates the directory that a command copies into, unless another process just has, or an earlier
/// run under the same id. With `parents`, also creates its missing ancestors.
pub async fn make_dir(client: &Client, ids: &OpIds, path: &DfsPath, parents: bool) -> Result<()> {
    if has_run(client, ids, path).await? {
        return Ok(());
    }
    match client
        .fs()
        .mkdir(path, None, parents, &OpIds::Automatic)
        .await
    {
        Err(error) if error.is(Reason::DirExists) => Ok(()),
        made => made.map(drop),
    }
}

/// Writes a command's only file to `path`, which is the target `to` or the file's `name` in it. An
/// earlier run under the same id may have found the target in another state, and so have written
/// the other of the two. Its result is reported then.
pub async fn write_or_replay(
    path: &DfsPath,
    to: &DfsPath,
    name: Option<Name>,
    write: impl AsyncFn(&DfsPath) -> Outcome,
) -> Outcome {
    match (write(path).await, name) {
        (Err(Failure::Error(error)), Some(name)) if error.is(Reason::OpIdReused) => {
            let other = if path == to { &to.join(&name)? } else { to };
            write(other).await.map_err(|_| error.into())
        }
        (written, _) => written,
    }
}
