//! The state that all tasks of one backup share.

use crate::repository::{BlobReader, BlobWriter};
use dfs_client::{Client, Excludes, Exporter, lacks_permission};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, FileInfo, Timestamp, WallTime};
use dfs_env::Env;
use futures::FutureExt;
use futures::future::RemoteHandle;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::{Semaphore, mpsc};

pub(super) struct BackupRun {
    pub(super) env: Env,
    pub(super) client: Client,
    pub(super) exporter: Exporter,
    pub(super) reader: BlobReader,
    pub(super) writer: BlobWriter,
    /// The top of the tree, below `.snap`.
    pub(super) root: DfsPath,
    /// Its path in the live tree when the snapshot was taken, and that time.
    pub(super) live_root: DfsPath,
    pub(super) as_of: WallTime,
    pub(super) excludes: Excludes,
    /// One permit for each directory that is stored while its parent goes on.
    pub(super) dir_jobs: Arc<Semaphore>,
    /// One permit for each large file, or batch of small ones, that is being stored.
    pub(super) file_jobs: Arc<Semaphore>,
    /// One permit for each chunk that is being fetched.
    pub(super) fetches: Semaphore,
    /// One permit for each name whose versions are being stored.
    pub(super) histories: Semaphore,
    pub(super) fetched_bytes: AtomicU64,
    pub(super) events: mpsc::Sender<BackupEvent>,
}

/// What the tasks report to the caller's task.
pub(super) enum BackupEvent {
    /// This many more bytes of files are stored or unchanged.
    Advanced(u64),
    /// The backup lacks settings or old versions of the entry with this path below the top.
    Warning(String, String),
    /// The entry at this path below the root cannot be read.
    Failed(String, Box<Error>),
}

impl BackupRun {
    /// Runs `work` in a task, which dropping the handle cancels.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> RemoteHandle<T> {
        let (task, handle) = work.remote_handle();
        self.env.spawn.spawn("backup", task.boxed());
        handle
    }

    /// Returns the part of `path` below the root, without a leading slash.
    pub(super) fn relative<'p>(&self, path: &'p DfsPath) -> &'p str {
        path.as_str()[self.root.as_str().len()..].trim_start_matches('/')
    }

    /// Returns the live path that an entry of the snapshot had when that was taken.
    pub(super) fn path_then(&self, path: &DfsPath) -> Result<DfsPath> {
        DfsPath::parse(&format!("{}/{}", self.live_root, self.relative(path)))
    }

    /// Returns whether a live version is older than the snapshot, as far as the clocks agree.
    pub(super) fn precedes_snapshot(&self, file: &FileInfo) -> bool {
        self.is_before_snapshot(file.committed())
    }

    /// The same for any time of a shard's leader.
    pub(super) fn is_before_snapshot(&self, time: Timestamp) -> bool {
        time.wall_time() <= self.as_of
    }

    /// Reports something that the backup lacks of the entry at `path`, and that no later one could have.
    pub(super) async fn warn(&self, path: &DfsPath, text: String) {
        let event = BackupEvent::Warning(self.relative(path).to_owned(), text);
        let _ = self.events.send(event).await;
    }

    /// Like [`unless_unreadable`](Self::unless_unreadable), for a read of the live tree. That has gone on
    /// changing, and the snapshot is worth having without it.
    pub(super) async fn unless_history_fails<T>(
        &self,
        path: &DfsPath,
        read: Result<T>,
    ) -> Result<Option<T>> {
        match read {
            Err(error) if error.code == Code::Conflict || lacks_permission(&error) => {
                self.fail(path, error).await;
                Ok(None)
            }
            read => self.unless_unreadable(path, read).await,
        }
    }

    pub(super) async fn advance(&self, bytes: u64) {
        if bytes > 0 {
            // Without a receiver, this task is being cancelled.
            let _ = self.events.send(BackupEvent::Advanced(bytes)).await;
        }
    }

    /// Reports that the backup lacks the entry at `path`, or some of what is below it.
    pub(super) async fn fail(&self, path: &DfsPath, error: Error) {
        let event = BackupEvent::Failed(self.relative(path).to_owned(), Box::new(error));
        let _ = self.events.send(event).await;
    }

    /// Reports a failed read and returns `None` if only this entry is affected: the user may not read
    /// it, or its content is lost or offline. Any other error, and any at the root, ends the backup.
    pub(super) async fn unless_unreadable<T>(
        &self,
        path: &DfsPath,
        read: Result<T>,
    ) -> Result<Option<T>> {
        let error = match read {
            Ok(value) => return Ok(Some(value)),
            Err(error) => error.at(path),
        };
        let is_unreadable =
            lacks_permission(&error) || error.is_unreadable_chunk() || error.code == Code::Corrupt;
        if !is_unreadable || *path == self.root {
            return Err(error);
        }
        self.fail(path, error).await;
        Ok(None)
    }
}
