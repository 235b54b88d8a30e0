//! `DiskAccess`: what chunk disks need from the host beyond `Env`. Implemented by `node` for real
//! directories, and by `SimDisks`.

use dfs_core::error::Result;
use dfs_env::{Disk, KvEngine};
use futures::future::BoxFuture;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Operations in flight on one chunk disk. As many as the data directory has threads.
pub const DISK_OPERATIONS_MAX: usize = 16;

/// Keeps other processes off a directory until it is dropped.
pub type DiskLock = Box<dyn Send + Sync>;

/// Access to the chunk directories of a host.
pub trait DiskAccess: Send + Sync + 'static {
    /// Returns the file system of a directory, with [`DISK_OPERATIONS_MAX`] threads of its own, so
    /// that a hung disk blocks no other.
    fn disk(&self, dir: &Path) -> Arc<dyn Disk>;

    /// Locks an existing directory.
    ///
    /// # Errors
    /// `locked` if another process holds the lock; I/O errors.
    fn lock<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<DiskLock>>;

    /// Returns a directory's absolute path, without symbolic links. It need not exist.
    fn resolve<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<PathBuf>> {
        Box::pin(std::future::ready(Ok(dir.to_owned())))
    }

    /// Checks a directory before its first use.
    ///
    /// # Errors
    /// The host is configured to mount a file system there, and has not.
    fn ensure_mounted(&self, _dir: &Path) -> Result<()> {
        Ok(())
    }

    /// Returns a number that is equal for directories on the same file system.
    fn file_system(&self, dir: &Path) -> u64;

    /// Opens or creates the KV engine of an index. Blocks.
    fn open_index(&self, path: &Path) -> Result<Arc<dyn KvEngine>>;

    /// Deletes an index. Blocks.
    fn remove_index(&self, path: &Path) -> Result<()>;
}
