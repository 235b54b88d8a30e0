//! Reads and changes the attributes of files that may be open, for the handlers in `namespace`.

use std::time::Duration;

use dfs_client::AttrChanges;
use dfs_client::types::{FileId, Kind};
use fuser::OpenFlags;

use super::file::{Content, Home, OpenFile, View};
use super::follow::is_transient;
use super::io::ContentChange;
use super::table::Files;
use crate::attr::Stat;
use crate::errno::Result;
use crate::inodes::Known;
use crate::kernel::{Caller, SetAttr};

/// The set-user-id and set-group-id bits.
const SET_ID: u16 = 0o6000;

/// How a change of attributes reaches the cluster while its file is open.
enum Route {
    /// Not at all, because it has no effect.
    Unsent,
    /// With the next commit.
    Deferred,
    /// With a commit that starts now.
    InCommit,
    /// By itself, after a commit of the earlier writes.
    AfterCommit,
    /// By itself. The writes stay uncommitted, so their failure cannot affect it.
    Alone,
}

impl Files {
    /// Takes note of what a lookup has found, before its node id is chosen. A new generation gets a
    /// new node id while the old one is open.
    pub async fn saw(&self, stat: &Stat) {
        for file in self.files_of(stat.id) {
            if stat.kind != Kind::File {
                // Retire the node id. The kernel would fail all descriptors of an inode that
                // changes its type.
                self.inodes.retire(file.inode);
                continue;
            }
            let own = {
                let mut view = file.view.lock();
                // While the file is dirty, the version may be that of its own commit. 0 is unknown.
                if view.dirty_since.is_some() || [0, view.stat.version].contains(&stat.version) {
                    continue;
                }
                view.expire(self.clock());
                view.stat.clone()
            };
            if stat.generation == own.generation {
                continue;
            }
            if stat.version > own.version {
                self.inodes.retire(file.inode);
            } else if self.inodes.inode_of(stat.id) == file.inode {
                // Either the lookup is outdated, or the open version was deleted. A failure is
                // logged, and the view stays expired.
                let _ = Box::pin(self.follow_if_due(&file)).await;
            }
        }
    }

    /// Replaces the attributes of an inode with those of its open file, if it has one.
    pub async fn amend(&self, inode: u64, known: &mut Known) {
        if let Some(file) = self.file(known.stat.id, inode) {
            let open = self.known_for_reply(&file).await;
            let ttl = open.ttl.min(known.ttl);
            // A new name makes no new version, so the open file may not have noticed it.
            let nlink = known.stat.nlink;
            *known = Known { ttl, ..open };
            if known.stat.nlink > 0 {
                known.stat.nlink = nlink;
            }
        }
    }

    /// Returns the attributes of an inode if it is open. `fh` is given before a read from the cache.
    pub async fn getattr(&self, inode: u64, fh: Option<u64>) -> Option<Result<Known>> {
        let file = self.file(self.inodes.file_id(inode), inode)?;
        let known = async {
            self.follow_if_due(&file).await?;
            if let Some(fh) = fh {
                let descriptor = self.descriptor(fh)?;
                if !descriptor.is_direct {
                    descriptor.ensure_current()?;
                }
            }
            let known = self.known_for_reply(&file).await;
            let view = file.view.lock();
            if view.dirty_since.is_some() {
                self.inodes.ctimes.lock().show_uncommitted(&known.stat);
            }
            Ok(known)
        };
        Some(known.await)
    }

    /// Returns the attributes once the kernel has no page that is older, or ends before their size.
    async fn known_for_reply(&self, file: &OpenFile) -> Known {
        let known = self.known(file);
        let (has_short_page, invalidation) = match &*file.view.lock() {
            view if view.cached_descriptors == 0 => return known,
            view => (view.has_grown, view.invalidation.clone()),
        };
        if let Some(invalidation) = invalidation {
            invalidation.cancelled().await;
        }
        if has_short_page {
            // The failure is logged, and the kernel drops the pages when it sees the size.
            let _ = Box::pin(self.refresh_pages(file)).await;
        }
        known
    }

    fn known(&self, file: &OpenFile) -> Known {
        let view = file.view.lock();
        let mut stat = view.stat.clone();
        if view.home == Home::Unlinked || view.is_gone {
            stat.nlink = 0;
        }
        // A stale descriptor must ask before each read, or it would get another's pages.
        let ttl = match view.stale_descriptors {
            0 => self.ttl(&view),
            _ => Duration::ZERO,
        };
        Known { stat, ttl }
    }

    /// Changes the size, or attributes that join a commit of an open file. Returns `None` if the
    /// caller must send the changes itself; no commit of earlier writes will undo them.
    pub async fn setattr(
        &self,
        caller: &Caller,
        inode: u64,
        request: &SetAttr,
        changes: &AttrChanges,
    ) -> Option<Result<Known>> {
        if let Some(size) = request.size {
            return Some(match request.handle {
                Some(fh) => {
                    let followed = async {
                        self.follow_for_resize(&self.descriptor(fh)?.file).await?;
                        self.truncate_open(caller, fh, size).await
                    };
                    followed.await
                }
                None => Box::pin(self.truncate(caller, inode, size)).await,
            });
        }
        let file = self.file(self.inodes.file_id(inode), inode)?;
        let mut content = file.content.lock().await;
        if let Err(errno) = caller.ensure_waiting() {
            return Some(Err(errno));
        }
        self.inodes.ctimes.lock().change_attrs(file.id.get());
        let route = self.route(caller, &file.view.lock(), changes);
        match route {
            Route::Unsent => {}
            Route::Alone => return None,
            Route::AfterCommit => {
                let committed = self.commit_content(&file, &mut content).await;
                return committed.err().map(Err);
            }
            Route::InCommit => {
                if let Err(errno) = self.commit_attrs(&file, &mut content, changes).await {
                    return Some(Err(errno));
                }
            }
            Route::Deferred => {
                let mut changes = changes.clone();
                if file.view.lock().home == Home::File {
                    // Drop the owner and the group. They equal the present ones, and staging them
                    // could undo a later chown.
                    changes.uid = None;
                    changes.gid = None;
                }
                self.stage(&file, &mut content, changes);
            }
        }
        drop(content);
        Some(Ok(self.known_for_reply(&file).await))
    }

    /// A change holds when its call returns. Only the creator of a file may defer one, and only
    /// if that changes no permission, so that `tar x` needs a single commit after each create.
    fn route(&self, caller: &Caller, view: &View, changes: &AttrChanges) -> Route {
        if view.home != Home::File {
            return Route::Deferred;
        }
        let ids = &self.inodes.ids;
        let stat = &view.stat;
        // Change a set-id file only after the commit, because a commit clears those bits.
        if (stat.mode | changes.mode.set) & SET_ID != 0 {
            return Route::AfterCommit;
        }
        let sets_mode = changes.mode.set | changes.mode.clear != 0 || changes.acls.is_some();
        let sets_times = changes.mtime.is_some() || changes.atime.is_some();
        let keeps_owner = changes.uid.is_none_or(|uid| uid == stat.uid)
            && changes.gid.is_none_or(|gid| gid == stat.gid);
        // A Deny of the change would also fail the content that is committed with it.
        let is_allowed = (ids.is_admin() || ids.is_owner(stat) && keeps_owner)
            && !self.inodes.is_under_policy(stat);
        let is_known = !self.ttl(view).is_zero();
        // Under root, SQLite gives each new journal the owner of its database.
        let is_untouched = view.is_new && stat.size == 0 && view.dirty_since.is_none();
        if is_untouched && is_allowed && is_known && keeps_owner && !sets_mode && !sets_times {
            return Route::Unsent;
        }
        if !caller.is(view.creator) || !is_allowed {
            // Commit before granting access, so that new readers do not get the content that the
            // writes have replaced.
            let grants_access =
                !keeps_owner || changes.acls.is_some() || changes.mode.set & !stat.mode != 0;
            return if sets_times || grants_access {
                Route::AfterCommit
            } else {
                Route::Alone
            };
        }
        let is_commit_coming = sets_times || view.dirty_since.is_some();
        if is_commit_coming && keeps_owner && !sets_mode && is_known {
            Route::Deferred
        } else {
            Route::InCommit
        }
    }

    /// Commits the file together with these changes. If that fails, no later commit repeats them.
    async fn commit_attrs(
        &self,
        file: &OpenFile,
        content: &mut Content,
        changes: &AttrChanges,
    ) -> Result<()> {
        let earlier = content.handle.staged_attrs().clone();
        self.stage(file, content, changes.clone());
        let committed = self.commit_content(file, content).await;
        let mut view = file.view.lock();
        if committed.is_err() && view.home == Home::File && content.handle.is_dirty() {
            content.handle.take_attrs();
            content.handle.set_attrs(earlier);
            view.expire(self.clock());
        }
        committed
    }

    async fn truncate_open(&self, caller: &Caller, fh: u64, size: u64) -> Result<Known> {
        let descriptor = self.descriptor(fh)?;
        let file = &descriptor.file;
        let mut content = file.content.lock().await;
        descriptor.ensure_current()?;
        caller.ensure_waiting()?;
        content.handle.set_role(descriptor.role);
        (self.change(file, &mut content, ContentChange::Resize(size))).await?;
        self.write_through(&descriptor, &mut content).await?;
        Ok(self.known(file))
    }

    /// Truncates by name, through a descriptor of its own. The kernel retries it like an open.
    async fn truncate(&self, caller: &Caller, inode: u64, size: u64) -> Result<Known> {
        let opened = self.open(caller, inode, OpenFlags(libc::O_WRONLY)).await?;
        let fh = opened.handle;
        let truncated = async {
            self.truncate_open(caller, fh, size).await?;
            self.commit_file(&self.descriptor(fh)?.file).await?;
            Ok(self.known(&self.descriptor(fh)?.file))
        };
        let truncated = truncated.await;
        if truncated.is_err() {
            self.forget_truncation(fh).await;
        }
        // Unlike an OPEN, this may have moved to a newer version without the kernel dropping pages.
        if let Ok(descriptor) = self.descriptor(fh) {
            self.note_foreign_bytes(&descriptor.file);
        }
        let released = self.release(fh).await;
        truncated.and_then(|known| released.map(|()| known))
    }

    /// Keeps the release from repeating a truncation whose caller is about to get an error.
    async fn forget_truncation(&self, fh: u64) {
        if let Ok(descriptor) = self.descriptor(fh) {
            let mut content = descriptor.file.content.lock().await;
            if descriptor.file.view.lock().descriptors == 1 {
                content.is_unsaved &= !content.handle.dirty_ranges().is_empty();
            }
        }
    }

    /// Takes note that this mount has changed a file's attributes in the cluster.
    pub fn attrs_changed(&self, id: FileId) {
        for file in self.files_of(id) {
            file.view.lock().expire(self.clock());
        }
    }

    /// Runs the request that unlinks or replaces a file. Its descriptors keep working afterwards.
    pub async fn removing<T>(
        &self,
        id: FileId,
        request: impl Future<Output = dfs_client::Result<T>>,
    ) -> dfs_client::Result<T> {
        let files = self.files_of(id);
        // Held until the response, because a commit in between would save a conflict copy.
        let mut contents = Vec::new();
        for file in &files {
            let mut content = file.content.lock().await;
            let is_needed = {
                let view = file.view.lock();
                view.home == Home::File && view.descriptors > 0
            };
            if is_needed {
                match self.resolve(file, &mut content).await {
                    Err(error) if is_transient(&error) => return Err(error),
                    Err(error) => tracing::debug!(%error, "cannot pin a file before its removal"),
                    Ok(()) => {}
                }
            }
            contents.push(content);
        }
        let removed = if files.is_empty() {
            request.await?
        } else {
            self.bounded(request).await?
        };
        // Otherwise it has other names.
        if self.inodes.is_removed(id) {
            files.iter().for_each(|file| self.mark_unlinked(file));
        }
        Ok(removed)
    }
}
