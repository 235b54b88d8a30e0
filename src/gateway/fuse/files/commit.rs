//! Makes the changes of an open file its next version.

use std::time::Duration;

use dfs_client::limits::REQUEST_TOKENS_MAX;
use dfs_client::types::FileId;
use dfs_client::{Code, Error, Reason};
use fuser::Errno;

use super::file::{Content, Home, OpenFile};
use super::follow::is_transient;
use super::table::Files;
use crate::errno::{self, Result};

/// A truncation to zero that is this recent counts as concurrent with the version that it has
/// missed, and is repeated on it. It has no bytes that a conflict copy could keep.
const CONCURRENT_WITHIN: Duration = Duration::from_secs(1);

/// How often that is tried.
const TRUNCATIONS_MAX: usize = 8;

/// What a commit does if another writer's version is in its way.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnConflict {
    /// Repeats a recent truncation, and saves anything else as a conflict copy.
    Decide,
    /// Keeps the changes for a later commit.
    Wait,
}

impl Files {
    /// Commits the changes that this mount has for a file, as before it is renamed.
    pub async fn commit(&self, id: FileId) -> Result<()> {
        for file in self.files_of(id) {
            let mut content = file.content.lock().await;
            let home = file.view.lock().home;
            if home == Home::File {
                self.commit_content(&file, &mut content).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn commit_file(&self, file: &OpenFile) -> Result<()> {
        let mut content = file.content.lock().await;
        self.commit_content(file, &mut content).await
    }

    /// # Errors
    /// EIO if the content went to a conflict copy, now or earlier. After any other failure the file
    /// keeps its changes for another attempt.
    pub(super) async fn commit_content(
        &self,
        file: &OpenFile,
        content: &mut Content,
    ) -> Result<()> {
        self.commit_or(file, content, OnConflict::Decide).await
    }

    /// Fails like [`Files::commit_content`].
    pub(super) async fn commit_or(
        &self,
        file: &OpenFile,
        content: &mut Content,
        on_conflict: OnConflict,
    ) -> Result<()> {
        self.reclaim(file, content).await?;
        let home = file.view.lock().home;
        // A save whose first write was refused must not leave an empty file.
        if let Some(errno) = content.refusal
            && home == Home::File
            && content.handle.is_only_replaced()
        {
            content.is_unsaved = false;
            self.inodes.changed(file.id.get(), None);
            return Err(errno);
        }
        let error = match home {
            Home::File if content.handle.is_dirty() => {
                file.view.lock().growth = 0;
                let mut sent = Box::pin(self.send(file, content, on_conflict)).await;
                // A lease may have expired while the commit waited for the cluster.
                if sent
                    .as_ref()
                    .is_err_and(|error| error.is(Reason::LeaseLost))
                {
                    self.reclaim(file, content).await?;
                    sent = Box::pin(self.send(file, content, on_conflict)).await;
                }
                file.view.lock().growth = content.growth(content.handle.size());
                match sent {
                    Ok(()) => return Ok(()),
                    Err(error) if on_conflict == OnConflict::Wait && is_outdated(&error) => {
                        return Err(Errno::EAGAIN);
                    }
                    Err(error) => error,
                }
            }
            Home::File | Home::Unlinked | Home::Snapshot => {
                content.mark_committed();
                file.view.lock().dirty_since = None;
                return Ok(());
            }
            Home::Copy => {
                self.save(file, content).await;
                return result_of_copy(content);
            }
        };
        Box::pin(self.handle_failure(file, content, error)).await
    }

    /// Keeps, saves or drops the changes whose commit has failed.
    async fn handle_failure(
        &self,
        file: &OpenFile,
        content: &mut Content,
        error: Error,
    ) -> Result<()> {
        if self.inodes.is_removed(file.id.get()) {
            // The unlink ran at the same time as the open.
            self.mark_unlinked(file);
            return Ok(());
        }
        self.inodes.changed(file.id.get(), None);
        self.allowances.note_failure(&error);
        if is_transient(&error) || error.code == Code::NoSpace {
            file.view.lock().dirty_since = Some(self.clock());
            return Err(errno::report("commit", &error));
        }
        let may_be_gone = error.code == Code::NotFound || error.is(Reason::LeaseLost);
        let is_gone = may_be_gone && self.is_removed(file).await;
        if is_gone {
            self.mark_gone(file);
        }
        if content.is_unsaved {
            content.is_orphan = is_gone;
            content.is_unsaved = !is_gone || content.handle.size() > 0;
            self.divert(file, content, &error).await;
            return result_of_copy(content);
        }
        // Drop the staged attributes. Without content they are not worth a conflict copy.
        content.handle.take_attrs();
        content.mark_committed();
        let mut view = file.view.lock();
        view.dirty_since = None;
        view.expire(self.clock());
        match error.code {
            Code::NotFound => Ok(()),
            _ if is_gone => Ok(()),
            _ => Err(errno::report("commit", &error)),
        }
    }

    /// Ends the commits of a file that this mount has removed.
    pub(super) fn mark_unlinked(&self, file: &OpenFile) {
        // Retire the node id. If the file is undeleted, new opens must not join this one: their
        // writes would be dropped.
        self.inodes.retire(file.inode);
        let mut view = file.view.lock();
        if view.home == Home::File {
            view.home = Home::Unlinked;
            view.dirty_since = None;
        }
    }

    async fn send(
        &self,
        file: &OpenFile,
        content: &mut Content,
        on_conflict: OnConflict,
    ) -> dfs_client::Result<()> {
        // The leases are kept until the commit succeeds. If it fails and the lock is released, a
        // later attempt must not land in the next holder's transaction.
        for token in file.owners.writers_tokens() {
            let is_known = content.tokens.iter().any(|known| known.id == token.id);
            if !is_known && content.tokens.len() < REQUEST_TOKENS_MAX {
                content.tokens.push(token);
            }
        }
        let started = self.clock();
        let dirty_since = file.view.lock().dirty_since;
        let is_recent = dirty_since.is_some_and(|since| started < since + CONCURRENT_WITHIN);
        let is_emptied = content.is_unsaved && content.handle.size() == 0;
        let may_repeat = is_recent && is_emptied && on_conflict == OnConflict::Decide;
        let base = content.handle.etag();
        let mut sent = self.bounded(self.send_once(file, content)).await;
        for _ in 0..TRUNCATIONS_MAX {
            if !(may_repeat && sent.as_ref().is_err_and(is_outdated)) {
                break;
            }
            self.truncate_newest(file, content).await?;
            sent = self.bounded(self.send_once(file, content)).await;
        }
        sent?;

        let has_foreign_bytes = content.handle.take_foreign_changes();
        let exact = {
            let mut view = file.view.lock();
            let generation = view.stat.generation;
            let uncommitted = view.stat.ctime;
            view.dirty_since = None;
            view.load(&content.handle, self.inodes.now());
            // A change of attributes alone does not show whether the version is still the newest.
            let has_new_version = content.handle.etag() != base;
            if has_new_version && !has_foreign_bytes {
                self.inodes.ctimes.lock().commit(uncommitted, &view.stat);
            }
            // An append lands in whatever generation the file has.
            let has_appended = content.appended_from.is_some() && !content.is_replacing;
            if view.stat.generation != generation && has_appended {
                view.leave_generation();
            }
            let is_exact = has_new_version && content.is_unsaved && view.checked.is_some();
            is_exact.then(|| {
                view.confirm(started);
                view.stat.clone()
            })
        };
        content.mark_committed();
        self.inodes.changed(file.id.get(), exact);
        self.inodes.notifier.invalidate_attrs(file.inode);
        if has_foreign_bytes {
            self.note_foreign_bytes(file);
        }
        Ok(())
    }

    /// Commits at the file's current path.
    async fn send_once(&self, file: &OpenFile, content: &mut Content) -> dfs_client::Result<()> {
        let id = file.id.get();
        // In a versioned tree, a write reaches only the name that it goes through.
        if self.inodes.is_linked(id)
            && let Some((dir, name)) = self.writers_place(id)
        {
            self.inodes.prefer_name(id, dir, &name);
        }
        let mut at = self.inodes.follow(id)?;
        loop {
            content.handle.set_path(at.path().clone());
            match content.handle.commit_with(content.tokens.clone()).await {
                Ok(_) => return Ok(()),
                Err(error) => at.retry(error).await?,
            }
        }
    }
}

/// Returns what a program learns of a commit that went to a conflict copy.
fn result_of_copy(content: &Content) -> Result<()> {
    if content.is_orphan && !content.is_unsaved {
        Ok(())
    } else {
        Err(Errno::EIO)
    }
}

fn is_outdated(error: &Error) -> bool {
    matches!(error.reason, Some(Reason::VersionMismatch { .. }))
}
