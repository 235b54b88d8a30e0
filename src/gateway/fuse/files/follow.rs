//! Moves an open file to newer versions.

use std::time::Duration;

use dfs_client::types::{DfsPath, FileId, Kind, ReadLevel};
use dfs_client::{Code, EntryInfo, Error, FileHandle, Follow, Reason, Refreshed, snapshot_of};

use super::file::{Content, Home, OpenFile, View, modified_at};
use super::table::{Descriptor, Files};
use crate::attr::Stat;
use crate::errno::{self, Result};
use crate::inodes::MAX_AGE;

/// Returns whether the same request may succeed later, and nothing is lost by waiting for that.
pub(super) fn is_transient(error: &Error) -> bool {
    let is_down = matches!(error.code, Code::Unavailable | Code::Busy | Code::NotStored);
    is_down || error.may_have_happened
}

impl Files {
    /// Returns the attributes of the version that a handle has just opened or created.
    pub(super) fn stat_of(&self, handle: &FileHandle) -> dfs_client::Result<Stat> {
        let path = handle.path();
        let missing = || Error::failed("the cluster did not send the file's attributes").at(path);
        let file = handle.info().ok_or_else(missing)?;
        let mut stat = Stat::of_file(file);
        stat.id = self
            .inodes
            .local_id(path, snapshot_of(&file.attrs), stat.id);
        Ok(stat)
    }

    /// Returns for how long the kernel may use what the view shows.
    pub(super) fn ttl(&self, view: &View) -> Duration {
        match view.checked {
            _ if self.inodes.options.strict => Duration::ZERO,
            _ if view.home == Home::Snapshot => MAX_AGE,
            Some(checked) => (checked + MAX_AGE).saturating_sub(self.clock()),
            None => Duration::ZERO,
        }
    }

    /// Opens the newest version at a path, also of a file that the identity may only write.
    pub(super) async fn open_at(&self, path: &DfsPath) -> dfs_client::Result<FileHandle> {
        let client = &self.inodes.client;
        let options = &self.handle_options;
        let mut opened = client.files().open(path, options).await;
        if let Some(acting) = opened
            .as_ref()
            .err()
            .and_then(|it| self.inodes.acting_after(it))
        {
            opened = acting.files().open(path, options).await;
        }
        let denied = match opened {
            Err(error)
                if matches!(
                    error.reason,
                    Some(
                        Reason::NoReadPermission
                            | Reason::NoSearchPermission { .. }
                            | Reason::Access(_)
                    )
                ) =>
            {
                error
            }
            opened => return opened,
        };
        let file = match Box::pin(client.fs().stat(path, ReadLevel::Linearizable)).await? {
            EntryInfo::File(file) if file.kind() == Kind::File => file,
            _ => return Err(denied),
        };
        let stat = Stat::of_file(&file);
        let may_write = self.inodes.check(&stat, Some(path.clone()), libc::W_OK);
        may_write.await.map_err(|_| denied)?;
        Ok(client.files().open_known(path, file, options))
    }

    /// Opens the newest version of a file, wherever that is now.
    pub(super) async fn open_by_id(&self, id: FileId) -> dfs_client::Result<FileHandle> {
        let open = |path: DfsPath| async move {
            let handle = self.open_at(&path).await?;
            if self.stat_of(&handle)?.id == id {
                Ok(handle)
            } else {
                Err(Reason::StalePath.at(&path))
            }
        };
        self.bounded(self.inodes.with_path(id, open)).await
    }

    /// Makes sure that the stored content can be read. The handle resolves a version that it has
    /// committed only when it needs it, and the file may have been renamed or changed by then.
    pub(super) async fn resolve(
        &self,
        file: &OpenFile,
        content: &mut Content,
    ) -> dfs_client::Result<()> {
        let can_follow = file.view.lock().can_follow();
        match self.bounded(content.handle.pin()).await {
            Err(error) if can_follow && is_unresolved(&error) => {
                self.follow_edits(file, content).await?;
                self.bounded(content.handle.pin()).await
            }
            pinned => pinned,
        }
    }

    /// Follows the file within its generation, unless that was done recently enough.
    pub(super) async fn follow_if_due(&self, file: &OpenFile) -> Result<()> {
        self.follow_unless(file, |view| !self.ttl(view).is_zero())
            .await
    }

    /// Follows the file before its first write since a commit. A change that another client has
    /// synced before this write would otherwise count as a conflict.
    pub(super) async fn follow_for_write(&self, file: &OpenFile) -> Result<()> {
        if file.view.lock().dirty_since.is_some() {
            return Ok(());
        }
        // A locked file was already moved to its newest version when the lock was taken.
        let is_locked = !file.owners.writers_tokens().is_empty();
        let is_recent = |view: &View| {
            let is_alone = is_locked || view.creator.is_some();
            view.dirty_since.is_some() || (is_alone && !self.ttl(view).is_zero())
        };
        self.follow_unless(file, is_recent).await
    }

    /// Follows the file before a change whose effect depends on its size. Such a change may seem to
    /// have no effect, and then no commit would find that another client has changed the size.
    pub(super) async fn follow_for_resize(&self, file: &OpenFile) -> Result<()> {
        self.follow_unless(file, |_| false).await
    }

    async fn follow_unless(
        &self,
        file: &OpenFile,
        is_recent: impl Fn(&View) -> bool,
    ) -> Result<()> {
        let arrived = self.clock();
        let is_due = || {
            let view = file.view.lock();
            view.can_follow() && !is_recent(&view) && view.checked < Some(arrived)
        };
        if !is_due() {
            return Ok(());
        }
        let mut content = file.content.lock().await;
        // A holder whose lock is lost must not see what the next holder is writing.
        if !is_due() || file.owners.has_lost_lease() {
            return Ok(());
        }
        let started = self.clock();
        match self.follow_edits(file, &mut content).await {
            Err(error) if is_transient(&error) => return Err(errno::report("refresh", &error)),
            // As in POSIX, a descriptor keeps working after its file is removed or made unreadable.
            Err(error) => tracing::debug!(%error, "an open file keeps its version"),
            Ok(()) => return Ok(()),
        }
        file.view.lock().confirm(started);
        Ok(())
    }

    /// Moves the file to its newest version of any generation, for a descriptor that has just got a
    /// lock. The kernel has no older page or size when this returns.
    pub(super) async fn follow_for_lock(&self, descriptor: &Descriptor) -> Result<()> {
        let file = &descriptor.file;
        let mut content = file.content.lock().await;
        self.reclaim(file, &mut content).await?;
        let (generation, can_follow) = {
            let view = file.view.lock();
            (view.stat.generation, view.can_follow())
        };
        let followed = if !can_follow {
            Ok(Refreshed::Unchanged)
        } else if content.handle.is_only_replaced() {
            let truncated = self.truncate_newest(file, &mut content).await;
            truncated.map(|()| Refreshed::Unchanged)
        } else {
            self.follow(file, &mut content, Follow::AnyGeneration).await
        };
        match followed {
            // Another thread has written meanwhile, and its commit will be a conflict.
            Ok(Refreshed::Kept) => return Err(fuser::Errno::ESTALE),
            Ok(Refreshed::Unchanged | Refreshed::Moved) => {}
            Err(error) if error.code == Code::NotFound => self.mark_gone(file),
            Err(error) => return Err(errno::report("lock", &error)),
        }
        {
            let mut view = file.view.lock();
            if view.stat.generation != generation && !content.handle.is_only_replaced() {
                view.leave_generation();
            }
        }
        descriptor.make_current();
        drop(content);
        self.refresh_pages(file).await
    }

    /// Moves a file without changes to its newest version of any generation. The caller sees to the
    /// kernel's pages.
    pub(super) async fn follow_for_sync(
        &self,
        file: &OpenFile,
        content: &mut Content,
    ) -> Result<()> {
        let can_follow = file.view.lock().can_follow();
        if !can_follow || file.owners.has_lost_lease() {
            return Ok(());
        }
        let generation = content.handle.generation();
        match self.follow(file, content, Follow::AnyGeneration).await {
            Err(error) if is_transient(&error) => return Err(errno::report("fsync", &error)),
            Err(error) => tracing::debug!(%error, "an open file keeps its version"),
            Ok(_) => {}
        }
        if content.handle.generation() != generation {
            file.view.lock().leave_generation();
        }
        Ok(())
    }

    /// Repeats a truncation to zero on the newest version. The content must be empty.
    pub(super) async fn truncate_newest(
        &self,
        file: &OpenFile,
        content: &mut Content,
    ) -> dfs_client::Result<()> {
        let mut newest = self.open_by_id(file.id.get()).await?;
        if newest.etag() != content.handle.etag() {
            newest.replace().await?;
            newest.set_attrs(content.handle.staged_attrs().clone());
            newest.set_attrs(modified_at(self.inodes.now()));
            newest.allow_mappings();
            content.handle = newest;
            content.is_replacing = true;
            file.view.lock().load(&content.handle, self.inodes.now());
        }
        Ok(())
    }

    /// Follows the file within its generation, without waiting for the kernel.
    pub(super) async fn follow_edits(
        &self,
        file: &OpenFile,
        content: &mut Content,
    ) -> dfs_client::Result<()> {
        Box::pin(self.follow(file, content, Follow::SameGeneration)).await?;
        Ok(())
    }

    async fn follow(
        &self,
        file: &OpenFile,
        content: &mut Content,
        how: Follow,
    ) -> dfs_client::Result<Refreshed> {
        let started = self.clock();
        let cache_started = self.inodes.start();
        let newest = match self.open_by_id(file.id.get()).await {
            Err(error) if error.code == Code::NotFound => {
                self.mark_gone(file);
                return Err(error);
            }
            opened => opened?,
        };
        self.inodes.learn(cache_started, self.stat_of(&newest)?);
        self.adopt(file, content, newest, how, started).await
    }

    /// Moves the file to the version of `newest`, which was asked for at `started`. If the file must
    /// keep its version, retires its node id. After `Follow::AnyGeneration`, the caller sees to the
    /// kernel's pages.
    ///
    /// A file that another mount has rewritten with `O_TRUNC` moves if it has a reader, but its
    /// descriptors become stale. That also counts as `Kept`, because no new descriptor may share their pages.
    pub(super) async fn adopt(
        &self,
        file: &OpenFile,
        content: &mut Content,
        newest: FileHandle,
        how: Follow,
        started: Duration,
    ) -> dfs_client::Result<Refreshed> {
        content.handle.set_path(newest.path().clone());
        let generation = content.handle.generation();
        let versions = newest.info().zip(content.handle.info());
        let is_truncated = how == Follow::SameGeneration
            && !content.handle.is_dirty()
            && versions.is_some_and(|(newest, own)| newest.is_truncation_of(own))
            && self.has_reader(file.inode);
        let allowed = if is_truncated {
            Follow::AnyGeneration
        } else {
            how
        };
        let reopen = async { Box::pin(self.open_by_id(file.id.get())).await };
        let followed = content.handle.follow(newest, allowed, reopen);
        let mut refreshed = self.bounded(followed).await?;
        let has_moved = content.handle.take_foreign_changes() || refreshed == Refreshed::Moved;
        if has_moved {
            self.cached_pages.remove(&file.inode);
        }
        {
            let mut view = file.view.lock();
            let before = view.stat.clone();
            view.is_gone = false;
            view.confirm(started);
            view.load(&content.handle, self.inodes.now());
            // The change time of a dirty file is only an estimate.
            if content.handle.is_dirty() && !has_moved {
                let stored = content.handle.info().map(|info| info.attrs.ctime);
                view.stat.ctime = before.ctime.max(stored.unwrap_or_default());
            }
            view.is_kernel_behind |= view.stat != before;
            view.moves += u64::from(has_moved);
            if is_truncated && content.handle.generation() != generation {
                view.leave_generation();
                self.invalidate_later(file.inode, &mut view);
                refreshed = Refreshed::Kept;
            } else if has_moved && how == Follow::SameGeneration && view.stat.size == before.size {
                // The kernel drops the pages itself when it sees another size.
                self.invalidate_later(file.inode, &mut view);
            }
        }
        if refreshed == Refreshed::Kept {
            self.inodes.retire(file.inode);
        }
        Ok(refreshed)
    }
}

/// Returns whether a read has failed because the handle could not find its version.
pub(super) fn is_unresolved(error: &Error) -> bool {
    error.is(Reason::StalePath) || error.is(Reason::VersionExpired)
}
