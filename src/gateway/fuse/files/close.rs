//! Decides when to commit: at a close, an fsync and the unmount.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dfs_client::ChunkCache;
use dfs_client::Error;
use fuser::Errno;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::file::{Content, Home, OpenFile};
use super::process;
use super::ranges::Owner;
use super::save::save_when_lost;
use super::table::{Descriptor, Files};
use super::timer;
use crate::errno::Result;
use crate::inodes::Inodes;
use crate::kernel::{Caller, Connection};

/// Pause between attempts to commit a closed file.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long a FLUSH waits for `/proc`. A process in `execve` can block that until the FLUSH returns.
const PROC_TIMEOUT: Duration = Duration::from_millis(500);

/// How long an unmount waits for the cluster at most. systemd kills a service after 90 s, and local
/// copies take time too.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(45);

/// How long it waits for the pages of mappings before that. They need the cluster only if the memory for
/// written bytes is full, or a commit of their file is in flight.
const WRITE_BACK_TIMEOUT: Duration = Duration::from_secs(20);

impl Files {
    /// Returns an empty table, and starts its background tasks.
    pub fn new(inodes: Arc<Inodes>, cache: ChunkCache) -> Arc<Files> {
        let files = Arc::new(Files::empty(inodes, cache));
        let timer = Box::pin(timer::run(Arc::downgrade(&files)));
        files.inodes.env.spawn.spawn("commit timer", timer);
        let saver = save_when_lost(files.inodes.client.clone(), Arc::downgrade(&files));
        files.inodes.env.spawn.spawn("lost queue", Box::pin(saver));
        files
    }

    /// Handles one close(), of which a descriptor can have many. Its error reaches the program.
    pub async fn flush(&self, caller: &Caller, fh: u64, lock_owner: u64) -> Result<()> {
        let descriptor = self.descriptor(fh)?;
        let file = &descriptor.file;
        self.keep_pages(&descriptor);
        let mut committed = Ok(());
        if descriptor.can_write {
            let mut content = file.content.lock().await;
            if !self.expects_writes(caller, &descriptor, &content).await {
                file.view.lock().is_new = false;
                file.view.lock().creator = None;
                committed = self.commit_content(file, &mut content).await;
            }
        }
        // POSIX ends a process's locks with any close of the file, and the kernel sends no unlock.
        let owner = Owner::Fcntl(lock_owner);
        if committed.is_err() {
            self.end_lease(file, owner).await;
            return committed;
        }
        self.unlock_all(file, owner).await
    }

    /// Returns whether the file was only truncated, and a process can still write to it. A shell
    /// closes the descriptor of `> file` once before the command writes through its duplicate.
    async fn expects_writes(&self, caller: &Caller, of: &Descriptor, content: &Content) -> bool {
        let (true, Some(name)) = (
            content.handle.is_only_replaced(),
            content.handle.path().name(),
        ) else {
            return false;
        };
        let pids = [of.opener, caller.pid];
        let inodes = [of.file.id.get().0, of.file.inode];
        let is_writing = move |pid| process::is_writing(pid, inodes, name.as_str());
        let asked = (self.inodes.env).run_blocking(move || pids.into_iter().any(is_writing));
        timeout(PROC_TIMEOUT, asked).await.unwrap_or(false)
    }

    /// Makes the file's changes durable on a quorum, and moves it to its newest version. The kernel
    /// has no older page or size when this returns.
    pub async fn fsync(&self, fh: u64) -> Result<()> {
        if let Some(export) = self.inodes.export.as_ref().filter(|_| Caller::is_nfsd()) {
            export.ensure_verifier_is_current()?;
        }
        let descriptor = self.descriptor(fh)?;
        let file = &descriptor.file;
        let mut content = file.content.lock().await;
        file.view.lock().creator = None;
        let base = content.handle.etag();
        self.commit_content(file, &mut content).await?;
        self.sync_queue(file.inode).await?;
        // Look for a newer version only if this call has committed none.
        if content.handle.etag() == base {
            Box::pin(self.follow_for_sync(file, &mut content)).await?;
        }
        descriptor.make_current();
        drop(content);
        if file.view.lock().cached_descriptors > 0 {
            Box::pin(self.refresh_pages(file)).await?;
        }
        if std::mem::take(&mut file.view.lock().is_kernel_behind) {
            self.inodes.notifier.invalidate_attrs(file.inode);
        }
        Ok(())
    }

    /// Ends a descriptor. No program sees the result, so the last one keeps trying to commit.
    pub async fn release(&self, fh: u64) -> Result<()> {
        let descriptor = self.remove_descriptor(fh)?;
        let file = &descriptor.file;
        // The owners of `flock` and open file description locks end here.
        let owners = file.owners.using(Some(fh));
        let releasing = if owners.is_empty() {
            None
        } else {
            Some(file.owners.releasing.read().await)
        };
        let is_last = self.leave(&descriptor);
        for owner in owners {
            // A failed commit is logged, and tried again below or by the timer.
            let _ = self.unlock_all(file, owner).await;
        }
        drop(releasing);
        if descriptor.can_write || is_last {
            self.commit_released(file).await?;
        }
        Ok(())
    }

    /// Lets later opens keep the kernel's pages, if the file has not changed since this one. Only a
    /// FLUSH proves that the kernel has completed the open, and so has dropped older pages.
    fn keep_pages(&self, descriptor: &Descriptor) {
        let view = descriptor.file.view.lock();
        if let Some(etag) = descriptor.opened_at
            && matches!(view.home, Home::File | Home::Snapshot)
            && view.dirty_since.is_none()
            && view.stat.version == etag.version.0
        {
            self.cached_pages.insert(descriptor.file.inode, etag);
        }
    }

    /// Stops counting a descriptor, and returns whether it was the last of its file.
    fn leave(&self, descriptor: &Descriptor) -> bool {
        let mut view = descriptor.file.view.lock();
        view.descriptors -= 1;
        view.cached_descriptors -= usize::from(!descriptor.is_uncached);
        if descriptor.epoch.load(Ordering::Relaxed) != view.epoch {
            view.stale_descriptors = view.stale_descriptors.saturating_sub(1);
        }
        view.descriptors == 0
    }

    /// Commits what a mapping or a failed close has left. Once the file has no descriptor, this
    /// does not return before the content is stored somewhere, or all ways to do so have failed.
    async fn commit_released(&self, file: &OpenFile) -> Result<()> {
        loop {
            let mut content = file.content.lock().await;
            let Err(errno) = self.commit_content(file, &mut content).await else {
                return Ok(());
            };
            let (descriptors, home) = {
                let view = file.view.lock();
                (view.descriptors, view.home)
            };
            let is_abandoned = content.refusal.is_some()
                && content.handle.is_only_replaced()
                && !self.has_writer(file.id.get());
            if is_abandoned && descriptors > 0 && home == Home::File {
                // Only its readers keep the empty content. A later writer would commit it.
                let cause = Error::failed("a save was refused").at(content.handle.path());
                self.divert(file, &mut content, &cause).await;
                return Err(errno);
            }
            let is_ours = descriptors == 0 && (home == Home::File || content.awaits_cluster);
            if !is_ours || !content.is_unsaved || self.given_up.is_cancelled() {
                return Err(errno);
            }
            if errno == Errno::ENOSPC || errno == Errno::EDQUOT {
                // Save the content elsewhere instead of waiting for space, which may never come.
                let cause = Error::failed("the file is closed and the cluster or a quota is full");
                let cause = cause.at(content.handle.path());
                self.divert(file, &mut content, &cause).await;
                if !content.awaits_cluster {
                    return Err(errno);
                }
            }
            drop(content);
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Has the kernel write the changed pages of all mappings back, and drop them. A program that uses a
    /// mapping afterwards needs a READ first. `connection` is awaited at the end.
    ///
    /// # Errors
    /// If pages may be lost.
    pub async fn write_back_mappings(
        &self,
        connection: impl Future<Output = Connection>,
    ) -> dfs_client::Result<()> {
        let write_back = |inode| async move {
            let dropped = self
                .inodes
                .notifier
                .invalidate_pages(inode, 0, Bytes::new());
            let is_written = timeout(WRITE_BACK_TIMEOUT, dropped).await == Ok(Ok(()));
            (!is_written).then_some(inode)
        };
        let inodes = self.mappable_inodes();
        if inodes.is_empty() {
            return Ok(());
        }
        let failed = join_all(inodes.iter().copied().map(write_back)).await;
        // Kernels differ in how they respond to a notification once the connection has ended.
        let failed = match connection.await {
            Connection::Open => failed.into_iter().flatten().collect(),
            Connection::Unmounted => Vec::new(),
            Connection::Aborted => Vec::from_iter(inodes),
        };
        let mut result = Ok(());
        for inode in failed {
            let mut error =
                Error::failed("cannot save what a mapping may have changed since its last msync");
            if let Ok(path) = self.inodes.path(self.inodes.file_id(inode)) {
                error = error.at(&path);
            }
            tracing::error!("{error}");
            result = Err(error);
        }
        result
    }

    /// Commits all files and releases all locks. Saves elsewhere what cannot be committed.
    ///
    /// # Errors
    /// If the changes of any file were not committed.
    pub async fn close_all(&self) -> dfs_client::Result<()> {
        let files = self.all_files();
        let closing = async {
            let closed = join_all(files.iter().map(|file| self.close_at_unmount(file))).await;
            (closed, self.close_queue().await)
        };
        let giving_up = async {
            sleep(self.inodes.options.timeout.min(UNMOUNT_TIMEOUT)).await;
            self.given_up.cancel();
            std::future::pending().await
        };
        let (closed, queue) = tokio::select! {
            closed = closing => closed,
            never = giving_up => never,
        };
        match closed.iter().filter(|is_committed| !**is_committed).count() {
            0 => queue,
            count => {
                let error = Error::failed(format!("cannot commit {count} of the open files"));
                Err(error.hint("the log says where their content was saved"))
            }
        }
    }

    /// Returns false if the file has changes that it cannot commit.
    async fn close_at_unmount(&self, file: &OpenFile) -> bool {
        let mut content = file.content.lock().await;
        let is_dirty = file.view.lock().dirty_since.is_some();
        let is_committed = !is_dirty || self.commit_content(file, &mut content).await.is_ok();
        if !is_committed && file.view.lock().home == Home::File {
            let cause = Error::failed("the mount is ending").at(content.handle.path());
            self.divert(file, &mut content, &cause).await;
        }
        drop(content);
        // The commit of another node id of this file may still need the leases.
        for other in self.files_of(file.id.get()) {
            drop(other.content.lock().await);
        }
        for owner in file.owners.using(None) {
            let ended = self.end_lease(file, owner);
            self.given_up.run_until_cancelled(ended).await;
        }
        is_committed
    }
}
