//! UNLINK, RMDIR and RENAME: the requests that take a name from an entry.
//!
//! `files` must know which file loses its name, so each request expects the files that the kernel has
//! seen. If another client has changed a name meanwhile, the request acts on what has the name now.

use super::state::Namespace;
use crate::errno::{self, Result};
use crate::kernel::Caller;
use dfs_client::limits::SNAPSHOTS_NAME;
use dfs_client::types::{DfsPath, FileId, Name, Precondition, Replacement, Timestamp};
use dfs_client::{
    Code, CopyRename, Effect, MovedFile, Op, OpIds, OpOutput, PosixOptions, Reason, Removal,
    VersioningReason,
};
use fuser::{Errno, RenameFlags};
use std::ffi::OsStr;

/// Attempts of one call. Each further one needs another client to have changed a name in between.
const ATTEMPTS_MAX: usize = 16;

/// A name in a directory, and the file that it must refer to; `None`: any.
struct Expected {
    dir: FileId,
    name: Name,
    id: Option<FileId>,
    /// The file has other names too.
    is_linked: bool,
}

impl Expected {
    fn place(&self) -> (FileId, &Name) {
        (self.dir, &self.name)
    }

    /// Returns the file, if this is its only name.
    fn sole_id(&self) -> Option<FileId> {
        self.id.filter(|_| !self.is_linked)
    }
}

impl Namespace {
    /// Moves a file to the trash.
    pub async fn unlink(&self, caller: &Caller, parent: u64, name: &OsStr) -> Result<()> {
        self.remove("unlink", caller, parent, name, Removal::File)
            .await
    }

    /// Moves an empty directory to the trash.
    pub async fn rmdir(&self, caller: &Caller, parent: u64, name: &OsStr) -> Result<()> {
        self.remove("rmdir", caller, parent, name, Removal::EmptyDir)
            .await
    }

    async fn remove(
        &self,
        call: &str,
        caller: &Caller,
        parent: u64,
        name: &OsStr,
        what: Removal,
    ) -> Result<()> {
        let mut entry = self.expected(call, parent, name).await?;
        for attempt in 0..ATTEMPTS_MAX {
            caller.ensure_waiting()?;
            let dir = self.inodes.path_by_name(entry.dir);
            dir.map_err(|error| errno::report(call, &error))?;
            let request = async {
                // Pause this mount's renames during a retry. A thread that keeps renaming an
                // ancestor could otherwise make every attempt fail.
                let _paused = match attempt {
                    0 => None,
                    _ => self.inodes.pause_renames().await,
                };
                let op = Op::Remove {
                    path: self.path(&entry)?,
                    what,
                    precondition: Precondition::Any,
                    purge: false,
                    posix: None,
                };
                let op = op.posix(PosixOptions {
                    dir: Some(entry.dir),
                    entry: entry.id,
                    ..PosixOptions::default()
                });
                let output = self.inodes.acting().fs().change_shared(op).await?;
                let survives = has_survivor(&output).unwrap_or(entry.is_linked);
                if survives {
                    self.unlinked(&entry, output.etag.id);
                } else {
                    let time = changed_at(&output);
                    (self.inodes).removed(entry.dir, &entry.name, output.etag.id, time);
                }
                Ok(())
            };
            let Err(error) = self.removing(entry.id, request).await else {
                return Ok(());
            };
            self.inodes.expire_name(entry.dir, &entry.name);
            if !error.is(Reason::StalePath) {
                return Err(errno::report(call, &error));
            }
            self.expect_again(call, &mut entry).await?;
        }
        Err(Errno::ESTALE)
    }

    /// Renames an entry, or exchanges two.
    pub async fn rename(
        &self,
        caller: &Caller,
        parent: u64,
        name: &OsStr,
        new_parent: u64,
        new_name: &OsStr,
        flags: RenameFlags,
    ) -> Result<()> {
        let replace = match flags {
            _ if flags.is_empty() => Replacement::Posix,
            RenameFlags::RENAME_NOREPLACE => Replacement::Never,
            RenameFlags::RENAME_EXCHANGE => Replacement::Exchange,
            _ => return Err(Errno::EINVAL),
        };
        let mut from = self.expected("rename", parent, name).await?;
        let mut to = self.expected("rename", new_parent, new_name).await?;
        // The kernel has not checked whether the caller may replace a file that has appeared since.
        let must_stay_free =
            replace == Replacement::Posix && to.id.is_none() && self.checks_each_entry(to.dir);
        let replace = if must_stay_free {
            Replacement::Never
        } else {
            replace
        };
        for attempt in 0..ATTEMPTS_MAX {
            let dirs = [from.dir, to.dir].map(|dir| self.inodes.path_by_name(dir));
            if let Some(error) = dirs.into_iter().find_map(|path| path.err()) {
                return Err(errno::report("rename", &error));
            }
            let exchanged = to.id.filter(|_| replace == Replacement::Exchange);
            // Commit first, so that a file does not get its final name before its content.
            for id in from.id.into_iter().chain(exchanged) {
                self.files.commit(id).await?;
            }
            caller.ensure_waiting()?;
            let replaced = to
                .id
                .filter(|id| from.id != Some(*id))
                .filter(|_| replace == Replacement::Posix);
            let request = async {
                match self.send_rename(&from, &to, replace, attempt).await {
                    Err(error) if error.is(VersioningReason::MustCopy.into()) => {
                        if let Some(id) = from.id.filter(|_| from.is_linked)
                            && !self.may_copy(id).await
                        {
                            return Err(error);
                        }
                        let copy = self.send_copy(&from, &to, replace);
                        Box::pin(self.files.copying(from.sole_id(), copy)).await
                    }
                    renamed => renamed,
                }
            };
            let Err(error) = self.removing(replaced, request).await else {
                return Ok(());
            };
            self.inodes.expire_name(from.dir, &from.name);
            self.inodes.expire_name(to.dir, &to.name);
            if must_stay_free && error.code == Code::Exists {
                return Err(Errno::ESTALE);
            } else if !error.is(Reason::StalePath) {
                return Err(errno::report("rename", &error));
            }
            self.expect_again("rename", &mut from).await?;
            self.expect_again("rename", &mut to).await?;
        }
        Err(Errno::ESTALE)
    }

    async fn send_rename(
        &self,
        from: &Expected,
        to: &Expected,
        replace: Replacement,
        attempt: usize,
    ) -> dfs_client::Result<()> {
        let inodes = &self.inodes;
        let paused = match attempt {
            0 => None,
            _ => inodes.pause_renames().await,
        };
        let _renaming = match paused {
            Some(_) => None,
            None => Some(inodes.renaming().await),
        };
        let op = Op::Rename {
            from: self.path(from)?,
            to: self.path(to)?,
            replace,
            posix: None,
        };
        let options = rename_options(from, to, replace);
        let output = inodes
            .acting()
            .fs()
            .change_shared(op.posix(options))
            .await?;
        let survives = has_survivor(&output).unwrap_or(to.is_linked);
        let other = self.displaced_by_rename(to, replace, survives);
        inodes.renamed(
            from.place(),
            output.etag.id,
            to.place(),
            other,
            replace == Replacement::Exchange,
            changed_at(&output),
        );
        for id in other.into_iter().chain([output.etag.id]) {
            self.files.attrs_changed(id);
        }
        Ok(())
    }

    /// Moves a file where versioning or its other names forbid a rename.
    async fn send_copy(
        &self,
        from: &Expected,
        to: &Expected,
        replace: Replacement,
    ) -> dfs_client::Result<MovedFile> {
        let inodes = &self.inodes;
        let _renaming = inodes.renaming().await;
        let options = rename_options(from, to, replace);
        let rename = CopyRename {
            from: &self.path(from)?,
            to: &self.path(to)?,
            replace,
            posix: Some(options),
            ids: &OpIds::Automatic,
            index: 0,
        };
        let moved = inodes.acting().fs().rename_by_copy(rename).await?;
        let copy = moved.copy.done.etag.id;
        if from.is_linked {
            self.unlinked(from, moved.source.id);
            inodes.separated(moved.source.id, to.dir, &to.name);
        } else {
            self.files.transfer(moved.source.id, copy);
        }
        let other = self.displaced_by_rename(to, replace, to.is_linked);
        inodes.renamed(from.place(), copy, to.place(), other, false, None);
        if self.is_exported() {
            // The kernel moves the source's inode to this name.
            inodes.expire_in_kernel([(to.dir, to.name.clone())]);
        }
        Ok(moved)
    }

    /// Returns the file that a rename has exchanged or removed. If it has only taken one of several
    /// names, records that instead.
    fn displaced_by_rename(
        &self,
        to: &Expected,
        replace: Replacement,
        survives: bool,
    ) -> Option<FileId> {
        let id = to.id.filter(|_| replace != Replacement::Never)?;
        if survives && replace != Replacement::Exchange {
            self.unlinked(to, id);
            return None;
        }
        Some(id)
    }

    /// Records that the file `id` has lost one of several names.
    fn unlinked(&self, entry: &Expected, id: FileId) {
        self.inodes.unlinked(entry.dir, &entry.name, id);
        self.files.attrs_changed(id);
    }

    fn path(&self, entry: &Expected) -> dfs_client::Result<DfsPath> {
        let dir = self.inodes.path(entry.dir)?;
        (dir.join(&entry.name)).map_err(|_| Reason::PathTooLong.at(&dir))
    }

    /// Runs a request that takes a name of the file `id`.
    async fn removing(
        &self,
        id: Option<FileId>,
        request: impl Future<Output = dfs_client::Result<()>> + Send,
    ) -> dfs_client::Result<()> {
        match id {
            Some(id) => self.files.removing(id, request).await,
            None => request.await,
        }
    }

    /// Returns a name with the file that the kernel has seen there.
    async fn expected(&self, call: &str, parent: u64, name: &OsStr) -> Result<Expected> {
        let dir = self.inodes.id_to_change(parent)?;
        if name == SNAPSHOTS_NAME {
            return Err(Errno::EROFS);
        }
        let name = errno::name(name)?;
        let id = self.inodes.child(dir, &name).await;
        let id = id.map_err(|error| errno::report(call, &error))?;
        let mut is_linked = false;
        // The reply to a rename by copy or across shards does not say whether other names remain.
        if id.is_some_and(|id| self.inodes.is_linked(id) || self.files.has_writer(id)) {
            let found = Box::pin(self.inodes.fetch_entry(dir, &name)).await;
            let found = found.map_err(|error| errno::report(call, &error))?;
            is_linked = found.is_some_and(|found| found.known.stat.is_linked());
        }
        Ok(Expected {
            dir,
            name,
            id,
            is_linked,
        })
    }

    /// Reads a name again after a mismatch, which also finds its directory if that has moved.
    async fn expect_again(&self, call: &str, entry: &mut Expected) -> Result<()> {
        let found = self.inodes.fetch_entry(entry.dir, &entry.name).await;
        let found = found.map_err(|error| errno::report(call, &error))?;
        entry.is_linked = found.as_ref().is_some_and(|it| it.known.stat.is_linked());
        let id = found.map(|found| found.known.stat.id);
        if id != entry.id {
            if self.checks_each_entry(entry.dir) {
                return Err(Errno::ESTALE);
            }
            // Require the id only of an open file. Otherwise the call could starve while others
            // keep replacing the name.
            entry.id = id.filter(|id| entry.is_linked || self.files.is_open(*id));
        }
        Ok(())
    }

    fn checks_each_entry(&self, dir: FileId) -> bool {
        let dir = self.inodes.cached(dir).map(|known| known.stat);
        self.inodes.ids.checks_each_entry(dir.as_ref())
    }
}

fn rename_options(from: &Expected, to: &Expected, replace: Replacement) -> PosixOptions {
    PosixOptions {
        dir: Some(from.dir),
        entry: from.id,
        to_dir: Some(to.dir),
        to_entry: to.id.filter(|_| replace != Replacement::Never),
        ..PosixOptions::default()
    }
}

fn changed_at(output: &OpOutput) -> Option<Timestamp> {
    match output.effect {
        Effect::ChangedAt(time) => Some(time),
        _ => None,
    }
}

/// Returns whether the file that was removed or replaced has other names, if the reply tells.
fn has_survivor(output: &OpOutput) -> Option<bool> {
    match output.effect {
        Effect::Attrs(_) => Some(true),
        Effect::ChangedAt(_) => Some(false),
        _ => None,
    }
}
