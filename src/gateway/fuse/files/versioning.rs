//! Open files in versioned trees: they follow the copy that replaces a rename, and cannot be
//! written below a default retention.

use std::sync::Arc;
use std::time::Duration;

use dfs_client::types::FileId;
use dfs_client::{MovedFile, Reason, VersioningReason};

use super::file::{Content, Home, OpenFile};
use super::follow::is_transient;
use super::table::Files;
use crate::errno::{self, Result};

/// How long an open may miss a new default retention. The shard rejects its commit in any case.
const WRITABLE_FOR: Duration = Duration::from_secs(10);

impl Files {
    /// Fails with EROFS below a default retention. Many programs would ignore that error at the close.
    pub(super) async fn ensure_writable(&self, file: &OpenFile) -> Result<()> {
        let Some((dir, _)) = self.inodes.place(file.id.get()) else {
            return Ok(());
        };
        let now = self.clock();
        let is_known = self
            .writable_dirs
            .get(&dir)
            .is_some_and(|at| now < at + WRITABLE_FOR);
        if is_known || file.view.lock().is_new {
            return Ok(());
        }
        let Ok(path) = self.inodes.path(dir) else {
            return Ok(());
        };
        match self
            .bounded(self.inodes.client.versioning().state(&path))
            .await
        {
            Ok(Some(state)) if state.default_retention().is_some() => {
                let error = Reason::from(VersioningReason::ReadOnlyMount).at(&path);
                return Err(errno::report("open", &error));
            }
            Ok(_) => self.writable_dirs.insert(dir, now),
            Err(error) => tracing::debug!(%error, "cannot read the policy of a directory"),
        }
        Ok(())
    }

    /// Runs the request that moves the file `id` by a copy and [transfers](Files::transfer) its node
    /// ids. Its descriptors then continue on the copy, with their changes and their locks.
    pub async fn copying(
        &self,
        id: Option<FileId>,
        request: impl Future<Output = dfs_client::Result<MovedFile>>,
    ) -> dfs_client::Result<()> {
        let files = id.map_or_else(Vec::new, |id| self.files_of(id));
        // Held until the end, because a commit in between would save a conflict copy.
        let mut contents = Vec::new();
        for file in &files {
            let mut content = file.content.lock().await;
            if file.view.lock().can_follow() {
                let followed = self.follow_edits(file, &mut content).await;
                match followed.and(self.resolve(file, &mut content).await) {
                    Err(error) if is_transient(&error) => return Err(error),
                    Err(error) => tracing::debug!(%error, "an open file keeps its version"),
                    Ok(()) => {}
                }
            }
            contents.push(content);
        }
        let moved = self.bounded(request).await?;
        for (file, content) in files.iter().zip(&mut contents) {
            self.continue_on_copy(file, content, &moved);
        }
        // All node ids of a file share its locks.
        if let Some(file) = files.first()
            && self.lock_again(file).await
        {
            contents
                .iter_mut()
                .for_each(|content| content.tokens.clear());
        }
        drop(contents);
        let copy = moved.copy.done.etag.id;
        for late in self.files_of(copy) {
            if !files.iter().any(|file| Arc::ptr_eq(file, &late)) {
                self.continue_on_copy(&late, &mut *late.content.lock().await, &moved);
            }
        }
        self.inodes
            .notifier
            .invalidate_attrs(self.inodes.inode_of(copy));
        Ok(())
    }

    fn continue_on_copy(&self, file: &OpenFile, content: &mut Content, moved: &MovedFile) {
        let is_on_source = content
            .handle
            .etag()
            .is_some_and(|etag| etag.id == moved.source.id);
        if !is_on_source || file.view.lock().home != Home::File {
            return;
        }
        if content.handle.continue_on_copy(moved) {
            if let Ok(path) = self.inodes.path(file.id.get()) {
                content.handle.set_path(path);
            }
            let mut view = file.view.lock();
            view.load(&content.handle, self.inodes.now());
            view.expire(self.clock());
        } else {
            // It shows a version that another writer has replaced, so its changes are a conflict.
            self.inodes.retire(file.inode);
            file.view.lock().is_gone = true;
        }
    }
}
