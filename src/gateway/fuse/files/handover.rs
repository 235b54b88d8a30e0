//! Passes the open files, their descriptors and their locks to another process. Both must have the same
//! clock.
//!
//! Changed pages of a mapping stay in the kernel, which writes them to the new process.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dfs_client::types::{ETag, FileId, Name};
use dfs_client::{Error, HandleRestorer, HandleSaver, LockToken, RequestedRole, Result};
use dfs_client::{SavedHandle, SavedLosses, SavedSources};
use fuser::Errno;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::commit::OnConflict;
use super::file::{Content, Home, OpenFile, View, Writer};
use super::owners::SavedOwners;
use super::retries::SavedRetry;
use super::table::{Descriptor, Files};
use crate::kernel::Pid;

/// [`Files`] on their way to another process.
#[derive(Serialize, Deserialize)]
pub struct SavedFiles {
    files: Vec<SavedFile>,
    sources: SavedSources,
    last_descriptor: u64,
    retries: Vec<SavedRetry>,
    losses: SavedLosses,
}

#[derive(Serialize, Deserialize)]
struct SavedFile {
    inode: u64,
    id: FileId,
    /// `None`: they were saved with an earlier node id of the file.
    owners: Option<SavedOwners>,
    handle: SavedHandle,
    content: SavedContent,
    view: View,
    descriptors: Vec<SavedDescriptor>,
}

/// The fields are those of [`Content`].
#[derive(Serialize, Deserialize)]
struct SavedContent {
    is_unsaved: bool,
    is_replacing: bool,
    refusal: Option<i32>,
    appended_from: Option<u64>,
    tokens: Vec<LockToken>,
    is_on_copy: bool,
    is_orphan: bool,
    local_copy: Option<OsString>,
    writer: Option<Writer>,
}

/// The kernel's handle, and the fields of its [`Descriptor`].
#[derive(Serialize, Deserialize)]
struct SavedDescriptor {
    number: u64,
    can_write: bool,
    can_map: bool,
    role: RequestedRole,
    is_uncached: bool,
    is_direct: bool,
    writes_through: bool,
    place: Option<(FileId, Name)>,
    opener: Option<Pid>,
    opened_at: Option<ETag>,
    epoch: u64,
}

impl Files {
    /// Commits the changes that the timer would commit later, while requests are still served.
    ///
    /// # Errors
    /// The cluster has not taken those of a file.
    pub async fn commit_early(self: &Arc<Self>) -> Result<()> {
        let dirty = self.all_files().into_iter();
        let dirty = dirty.filter(|file| file.view.lock().dirty_since.is_some());
        // Tasks, because a commit must not be dropped halfway.
        let commits = dirty.map(|file| {
            let (done, result) = oneshot::channel();
            let files = self.clone();
            let commit = async move { drop(done.send(files.commit_one_early(&file).await)) };
            self.inodes.env.spawn.spawn("commit", Box::pin(commit));
            async { (result.await).unwrap_or_else(|_| Err(Error::failed("the mount is ending"))) }
        });
        try_join_all(commits).await.map(drop)
    }

    async fn commit_one_early(&self, file: &OpenFile) -> Result<()> {
        let mut content = file.content.lock().await;
        // A truncation alone may be waiting for a write or a lock.
        if content.handle.is_only_replaced() {
            return Ok(());
        }
        let committed = self.commit_or(file, &mut content, OnConflict::Wait).await;
        let view = file.view.lock();
        match committed {
            // A conflict is left to the next fsync or close.
            Err(errno) if errno != Errno::EAGAIN && view.home == Home::File => {
                let cause = std::io::Error::from_raw_os_error(errno.code());
                let error = Error::failed(format!("cannot commit this open file ({cause})"));
                let hint = "the old process serves on; remove the cause, and try again";
                Err(error.at(content.handle.path()).hint(hint))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether no file is being committed, saved or read.
    pub fn is_idle(&self) -> bool {
        let files = self.all_files();
        self.saving_queue.try_lock().is_ok()
            && files.iter().all(|file| file.content.try_lock().is_ok())
    }

    /// No request may be in flight, and the timer must be paused. Changes nothing.
    pub async fn save_all(&self) -> Result<SavedFiles> {
        let Files {
            inodes: _,
            handle_options: _,
            retries,
            allowances: _,
            // The kernel then drops the pages of a file at its next open.
            cached_pages: _,
            writable_dirs: _,
            given_up: _,
            saving_queue: _,
            timer_paused_until: _,
            slots: _,
            descriptors,
            last_descriptor,
        } = self;
        // In this order, because lost changes are taken under the lock.
        let losses = self.inodes.client.delegations().save_losses();
        let losses = losses.filter(|_| self.saving_queue.try_lock().is_ok());
        let losses = losses.ok_or_else(|| Error::unavailable("lost changes are being saved"))?;
        let mut by_inode: BTreeMap<u64, Vec<SavedDescriptor>> = BTreeMap::new();
        for (number, descriptor) in descriptors.lock().iter() {
            let saved = by_inode.entry(descriptor.file.inode).or_default();
            saved.push(save_descriptor(*number, descriptor));
        }
        let mut saver = HandleSaver::default();
        let mut files = Vec::new();
        let mut previous = None;
        // Without a request in flight, each of them has a descriptor.
        for file in self.all_files() {
            let OpenFile {
                inode,
                id,
                owners,
                content,
                view,
                refreshing: _,
                is_timed: _,
                _held,
            } = &*file;
            let earlier = previous.replace(owners.clone());
            let owners = if earlier.is_some_and(|it| Arc::ptr_eq(&it, owners)) {
                None
            } else {
                Some(owners.save().await?)
            };
            let content = content.lock().await;
            let handle = saver.save(&content.handle).await?;
            files.push(SavedFile {
                inode: *inode,
                id: id.get(),
                owners,
                handle,
                content: save_content(&content),
                view: view.lock().clone(),
                descriptors: by_inode.remove(inode).unwrap_or_default(),
            });
        }
        Ok(SavedFiles {
            files,
            sources: saver.finish().await,
            last_descriptor: last_descriptor.load(Ordering::Relaxed),
            retries: retries.save(),
            losses,
        })
    }

    /// Fills a table that has served no request, after the inodes were restored. The timer must be paused.
    /// If the other process goes on after all, this table must not be dropped: that would release its locks.
    pub async fn restore_all(&self, saved: SavedFiles) -> Result<HandleRestorer> {
        let client = &self.inodes.client;
        if saved.losses.are_unreported() && !self.inodes.options.write_behind {
            let error =
                Error::usage("the running mount must still report changes that it has lost");
            return Err(error.hint("keep --write-behind, or unmount it"));
        }
        let mut restorer = HandleRestorer::new(client, &self.handle_options, saved.sources)?;
        for file in saved.files {
            let handle = restorer.restore(file.handle).await?;
            let reserved = self.reserve(file.id, file.inode);
            let (open, _) = self.install(&reserved, handle, &file.view.stat, self.clock());
            // The restored inodes count the hold of this file already.
            self.inodes.forget(file.inode, 1);
            *open.view.lock() = file.view;
            restore_content(&mut *open.content.lock().await, file.content);
            for descriptor in file.descriptors {
                self.restore_descriptor(&open, descriptor);
            }
            if let Some(owners) = file.owners {
                open.owners.restore(client, owners);
            }
        }
        (self.last_descriptor).store(saved.last_descriptor, Ordering::Relaxed);
        self.retries.restore(saved.retries);
        client.delegations().restore_losses(saved.losses);
        Ok(restorer)
    }

    fn restore_descriptor(&self, file: &Arc<OpenFile>, saved: SavedDescriptor) {
        let descriptor = Arc::new(Descriptor {
            file: file.clone(),
            can_write: saved.can_write,
            can_map: saved.can_map,
            role: saved.role,
            is_uncached: saved.is_uncached,
            is_direct: saved.is_direct,
            writes_through: saved.writes_through,
            place: saved.place,
            opener: saved.opener,
            opened_at: saved.opened_at,
            epoch: saved.epoch.into(),
            _use: self.reserve(file.id.get(), file.inode),
        });
        self.descriptors.lock().insert(saved.number, descriptor);
    }
}

fn save_content(content: &Content) -> SavedContent {
    let Content {
        handle: _,
        is_unsaved,
        is_replacing,
        refusal,
        appended_from,
        tokens,
        is_on_copy,
        is_orphan,
        // The next attempt to save it sets this again.
        awaits_cluster: _,
        local_copy,
        writer,
    } = content;
    SavedContent {
        is_unsaved: *is_unsaved,
        is_replacing: *is_replacing,
        refusal: refusal.map(Errno::code),
        appended_from: *appended_from,
        tokens: tokens.clone(),
        is_on_copy: *is_on_copy,
        is_orphan: *is_orphan,
        local_copy: local_copy.clone().map(OsString::from),
        writer: *writer,
    }
}

fn restore_content(content: &mut Content, saved: SavedContent) {
    content.is_unsaved = saved.is_unsaved;
    content.is_replacing = saved.is_replacing;
    content.refusal = saved.refusal.map(Errno::from_i32);
    content.appended_from = saved.appended_from;
    content.tokens = saved.tokens;
    content.is_on_copy = saved.is_on_copy;
    content.is_orphan = saved.is_orphan;
    content.local_copy = saved.local_copy.map(Into::into);
    content.writer = saved.writer;
}

fn save_descriptor(number: u64, descriptor: &Descriptor) -> SavedDescriptor {
    let Descriptor {
        file: _,
        can_write,
        can_map,
        role,
        is_uncached,
        is_direct,
        writes_through,
        place,
        opener,
        opened_at,
        epoch,
        _use,
    } = descriptor;
    SavedDescriptor {
        number,
        can_write: *can_write,
        can_map: *can_map,
        role: *role,
        is_uncached: *is_uncached,
        is_direct: *is_direct,
        writes_through: *writes_through,
        place: place.clone(),
        opener: *opener,
        opened_at: *opened_at,
        epoch: epoch.load(Ordering::Relaxed),
    }
}
