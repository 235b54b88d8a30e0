//! Runs requests at the path of a file, and finds the file again when that path is stale.
//!
//! The kernel names files by node id, and the cluster by path. Every request therefore states the ids
//! that it expects on its path, or its reply is checked for them. [`Follow::retry`] handles a mismatch.

use super::cache::MAX_AGE;
use super::snapshots::is_in_snapshots;
use super::state::Inodes;
use crate::kernel::Caller;
use dfs_client::types::{DfsPath, FileId, Name, ReadLevel};
use dfs_client::{Code, Error, Located, Reason, Result, lacks_permission};
use std::time::Duration;
use tokio::sync::{RwLockReadGuard, RwLockWriteGuard};

/// Attempts of one request. Each further one needs another rename to have intervened.
const ATTEMPTS_MAX: u32 = 32;
/// How long a search waits for the mount's own renames, one of which may be stuck in another shard.
const RENAMES_WAIT_MAX: Duration = Duration::from_secs(1);

/// The path of a file during the attempts of one request.
pub struct Follow<'a> {
    inodes: &'a Inodes,
    id: FileId,
    path: DfsPath,
    attempts: u32,
}

impl Follow<'_> {
    /// Returns the path for the next attempt.
    pub fn path(&self) -> &DfsPath {
        &self.path
    }

    /// Prepares another attempt, if `error` came from a stale path.
    ///
    /// # Errors
    /// `error` if it has another cause; `NoSuchEntry` if the file was removed; `OpenFileLost` if it
    /// cannot be found below the mounted directory; `NoSuchSnapshot` if its snapshot was removed.
    pub async fn retry(&mut self, error: Error) -> Result<()> {
        // These may concern the file itself, or another one that has taken the path.
        let is_ambiguous = lacks_permission(&error) || is_other_kind(&error);
        if !is_ambiguous && !is_stale(&error) {
            return Err(error);
        }
        self.attempts += 1;
        if self.attempts >= ATTEMPTS_MAX {
            return Err(lost(&self.path, "it keeps being renamed"));
        }
        let inodes = self.inodes;
        let id = self.id;
        let mut _renames = inodes.pause_renames().await;
        let needs_search = inodes.path(id)? == self.path;
        if needs_search && let Some(snapshot) = self.path.split_snapshot() {
            let has_moved = Box::pin(self.follow_snapshots_of(&snapshot.dir)).await?;
            if !has_moved && is_ambiguous {
                return Err(error);
            }
            // Try once more before giving up, in case the directory was renamed and is back.
            if !has_moved && self.attempts > 1 {
                return Err(Reason::NoSuchSnapshot.at(&self.path));
            }
        } else if needs_search {
            let mut located = Box::pin(inodes.client.fs().locate(id, &self.path)).await?;
            let is_unsure = matches!(located, Located::Unknown | Located::AncestorRemoved);
            if is_unsure && !is_ambiguous && Caller::is_nfsd() {
                // Renames go on during a scan.
                _renames = None;
                located = Box::pin(inodes.locate_by_hints(id)).await?;
                _renames = inodes.pause_renames().await;
            }
            match located {
                Located::At(path) if path != self.path => drop(inodes.attach(id, &path).await?),
                Located::At(_) | Located::Unknown if is_ambiguous => return Err(error),
                // The file was renamed and is back at this path, so try again.
                Located::At(_) => {}
                Located::Unknown => return Err(lost(&self.path, "its new path is not known")),
                Located::Removed | Located::AncestorRemoved => {
                    return Err(Reason::NoSuchEntry.at(&self.path));
                }
            }
        }
        self.path = inodes.path(id)?;
        Ok(())
    }

    /// Finds the directory whose `.snap` holds the file, and returns whether it has left `dir`. Nothing
    /// moves within a snapshot, so only this part of the path can change.
    async fn follow_snapshots_of(&self, dir: &DfsPath) -> Result<bool> {
        let inodes = self.inodes;
        let ancestor = inodes.state.lock().table.live_ancestor(self.id);
        let id = ancestor.unwrap_or(inodes.live_root);
        let path = match inodes.client.fs().locate(id, dir).await? {
            Located::At(path) if path != *dir => path,
            _ => return Ok(false),
        };
        if is_in_snapshots(inodes.root) {
            inodes.state.lock().table.move_root_below(&path)?;
        } else {
            inodes.attach(id, &path).await?;
        }
        Ok(true)
    }
}

/// Keeps an inode in the table that [`Inodes::attach`] has put there.
pub(super) struct Attached<'a>(&'a Inodes, FileId);

impl Drop for Attached<'_> {
    fn drop(&mut self) {
        self.0.state.lock().table.release(self.1, 1);
    }
}

impl Inodes {
    /// Starts a request on a file. Fails like [`path`](Self::path).
    pub fn follow(&self, id: FileId) -> Result<Follow<'_>> {
        Ok(Follow {
            inodes: self,
            id,
            path: self.path(id)?,
            attempts: 0,
        })
    }

    /// Moves the inode of `id` and its ancestors to `path`. Returns `None` if the file has moved on.
    ///
    /// # Errors
    /// `OpenFileLost` if the path is outside the mounted directory.
    pub(super) async fn attach(&self, id: FileId, path: &DfsPath) -> Result<Option<Attached<'_>>> {
        let ancestors = std::iter::successors(Some(path.clone()), DfsPath::parent);
        // A volume may not look above its directory, and the table needs no ids from there.
        let hidden = (self.volume.as_ref()).map_or(0, |dir| dir.depth().saturating_sub(1));
        let mut paths = Vec::from_iter(ancestors.filter(|above| above.depth() > hidden));
        paths.reverse();
        let infos = self.client.fs().stat_many(&paths, ReadLevel::Linearizable);
        let infos = Box::pin(infos).await?.into_iter();
        let above = std::iter::repeat_n(Ok(FileId::ROOT), hidden);
        let ids: Result<Vec<FileId>> = above.chain(infos.map(|info| Ok(info?.id()))).collect();
        match ids {
            Ok(ids) if ids.last() == Some(&id) => {
                let until = self.start() + MAX_AGE;
                let left = self.state.lock().table.attach(path, &ids, until);
                let left = left.ok_or_else(|| lost(path, "it has left the mounted directory"))?;
                self.expire_in_kernel(left);
                self.record_path(id);
                Ok(Some(Attached(self, id)))
            }
            Err(error) if !is_stale(&error) => Err(error),
            _ => Ok(None),
        }
    }

    /// Runs `request` at the path of a file, wherever it is by now. The request must fail if it finds
    /// another file there. Fails like [`Follow::retry`].
    pub async fn with_path<T, F: Future<Output = Result<T>>>(
        &self,
        id: FileId,
        mut request: impl FnMut(DfsPath) -> F,
    ) -> Result<T> {
        let mut at = self.follow(id)?;
        loop {
            let error = match request(at.path.clone()).await {
                Ok(output) => return Ok(output),
                Err(error) => error,
            };
            at.retry(error).await?;
        }
    }

    /// Like [`with_path`](Self::with_path), for a system call that may have reached the file by its
    /// name. If the file is gone and another has that name, the error is `StalePath`, so that the kernel
    /// looks the name up again: a name that is replaced atomically must never seem free.
    pub async fn with_entry<T, F: Future<Output = Result<T>>>(
        &self,
        id: FileId,
        request: impl FnMut(DfsPath) -> F,
    ) -> Result<T> {
        match self.with_path(id, request).await {
            Err(error) if error.is(Reason::NoSuchEntry) => {}
            result => return result,
        }
        let path = self.path(id).map_err(|_| Reason::StalePath)?;
        match Box::pin(self.client.fs().stat(&path, ReadLevel::Linearizable)).await {
            _ if id == self.root => Err(Error::not_found("the mounted directory was removed")
                .at(&path)
                .because(Reason::DirRemoved)
                .hint("undelete it, or unmount")),
            Err(error) if error.code == Code::NotFound && !Caller::is_nfsd() => Err(error),
            _ => Err(Reason::StalePath.at(&path)),
        }
    }

    /// Runs `request`, which creates `name` in `dir`, at that path. The request must fail with
    /// `StalePath` in another directory. Fails like [`with_entry`](Self::with_entry) and
    /// [`path_by_name`](Self::path_by_name).
    pub async fn in_dir<T, F: Future<Output = Result<T>>>(
        &self,
        dir: FileId,
        name: &Name,
        mut request: impl FnMut(DfsPath) -> F,
    ) -> Result<T> {
        let attempt = |_| {
            let path = self.child_path(dir, name);
            let running = path.map(&mut request);
            async move {
                match running {
                    Ok(running) => match running.await {
                        Err(error) if error.is(Reason::StalePath) => Err(error),
                        result => Ok(result),
                    },
                    Err(error) => Ok(Err(error)),
                }
            }
        };
        self.with_entry(dir, attempt).await?
    }

    /// Like [`path`](Self::path), for a system call that resolves a path and must act on what that path
    /// names now.
    ///
    /// # Errors
    /// Also `StalePath`, once after the file or an ancestor was found to have moved. The kernel then
    /// resolves the path again. If it starts at a descriptor or at the working directory, it arrives at
    /// the same inode, and the second call succeeds. The NFS server resolves no path.
    pub fn path_by_name(&self, id: FileId) -> Result<DfsPath> {
        self.locked(|state, now| {
            let path = state.table.path(id)?;
            if !Caller::is_nfsd() && state.table.take_displaced(id, now) {
                Err(Reason::StalePath.at(&path))
            } else {
                Ok(path)
            }
        })
    }

    /// Like [`path_by_name`](Self::path_by_name), for a name in a directory.
    pub fn child_path(&self, dir: FileId, name: &Name) -> Result<DfsPath> {
        let dir = self.path_by_name(dir)?;
        dir.join(name).map_err(|_| Reason::PathTooLong.at(&dir))
    }

    /// Returns a guard to hold from before a rename takes its paths until it has been recorded.
    pub async fn renaming(&self) -> RwLockReadGuard<'_, ()> {
        self.renames.read().await
    }

    /// Waits for the mount's renames, and holds back further ones. `None`: they take too long.
    pub async fn pause_renames(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        let paused = tokio::time::timeout(RENAMES_WAIT_MAX, self.renames.write());
        paused.await.ok()
    }
}

fn lost(path: &DfsPath, why: &str) -> Error {
    let message = format!("it was renamed elsewhere and cannot be followed ({why})");
    Error::new(Code::Conflict, message)
        .at(path)
        .because(Reason::OpenFileLost)
        .hint("open, enter or mount it again under its new path")
}

/// Returns whether an error shows that the expected file was not at the path of the request.
pub(super) fn is_stale(error: &Error) -> bool {
    use Reason as R;
    matches!(
        error.reason,
        Some(
            R::StalePath
                | R::NoSuchEntry
                | R::NoSuchAncestor { .. }
                | R::AncestorNotDir { .. }
                | R::ExpectedFileGone
                | R::Replaced { .. }
                | R::DirReplaced
                | R::DirRemoved
                | R::NoSuchSnapshot
        )
    ) || is_other_kind(error)
}

fn is_other_kind(error: &Error) -> bool {
    use Reason as R;
    matches!(
        error.reason,
        Some(R::IsDir | R::NotDir { .. } | R::NotRegularFile { .. })
    )
}
