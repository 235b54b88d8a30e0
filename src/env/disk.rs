//! The node's file system interface: asynchronous, addressed by offset, with explicit syncs.
//!
//! Guarantees, in production and in simulation:
//! 1. Written bytes are readable at once. They survive a power loss only after `sync` (or
//!    `write_sync`) has returned.
//! 2. A create, rename or remove survives a power loss only after `sync_dir` of its directory has
//!    returned. Until then a crash may leave either state.
//! 3. After a failed sync, the state of the unsynced bytes is unknown and stays so. The caller must
//!    stop using the store.

use bytes::Bytes;
use futures::future::BoxFuture;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Alignment for direct I/O in bytes: the block size of disks and the page size of most systems.
/// [`DiskFile::write_behind`] may bypass the page cache if the offset, the buffer addresses and the
/// lengths are all multiples of it.
pub const WRITE_ALIGN: usize = 4_096;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Must exist; for reading.
    Read,
    /// Must exist; for reading and writing.
    Write,
    /// Must not exist; for reading and writing.
    CreateNew,
}

/// Size of the file system that holds a path, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub total: u64,
    /// Bytes that this process may still write.
    pub available: u64,
}

/// One open file. Cheap to share; offsets are explicit, so calls may overlap.
#[allow(clippy::len_without_is_empty)] // No caller needs `is_empty`.
pub trait DiskFile: Send + Sync {
    /// Reads up to `len` bytes at `offset`; fewer only at the end of the file.
    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>>;
    /// Like `read_at`, for bytes that will not be read again soon. They do not stay in the page cache.
    /// If the file system has direct I/O, they do not come from it either.
    fn read_once(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        self.read_at(offset, len)
    }
    /// Starts to read a range into the page cache, in one run that no other read-ahead on this disk
    /// interrupts. Only a hint: the reads of the range report any error.
    fn read_ahead(&self, range: Range<u64>) -> BoxFuture<'_, ()> {
        let _ = range;
        Box::pin(async {})
    }
    /// Writes all parts consecutively, starting at `offset`.
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>>;
    /// Like `write_at`, but hints that writeback may start now, which shortens a later `sync`.
    /// Gives no more durability than `write_at`.
    fn write_behind(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        self.write_at(offset, parts)
    }
    /// Does `write_at` and then `sync`, as one I/O job.
    fn write_sync(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>>;
    /// Like `write_sync`, for chunks: it never delays the log, and long aligned parts may bypass the
    /// page cache.
    fn write_bulk_sync(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        self.write_sync(offset, parts)
    }
    /// Hints that a range will not be read again soon, so its clean pages may leave the page cache.
    /// Does not block.
    fn drop_cache(&self, from: u64, to: u64) {
        let _ = (from, to);
    }
    /// Makes all bytes written so far durable (fdatasync).
    fn sync(&self) -> BoxFuture<'_, io::Result<()>>;
    /// Returns the file's length in bytes.
    fn len(&self) -> BoxFuture<'_, io::Result<u64>>;
    /// Truncates the file or extends it with zeros.
    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>>;
    /// Writes zeros over a range so that later writes there allocate nothing.
    fn zero(&self, offset: u64, len: u64) -> BoxFuture<'_, io::Result<()>>;
    /// Allocates `len` more bytes after `end`, the current end of the file. They read as zeros, and
    /// are not written if the file system supports fallocate.
    fn allocate(&self, end: u64, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.zero(end, len)
    }
}

/// A node's file system.
pub trait Disk: Send + Sync + 'static {
    /// Opens or creates a file.
    fn open<'a>(
        &'a self,
        path: &'a Path,
        mode: OpenMode,
    ) -> BoxFuture<'a, io::Result<Arc<dyn DiskFile>>>;
    /// Replaces `to` if it exists.
    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFuture<'a, io::Result<()>>;
    /// Removes a file.
    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>>;
    /// Creates the directory and its parents, unless they exist. The new directories are durable on
    /// return.
    fn create_dir<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>>;
    /// Returns the sorted entry names of a directory, without the directory's path.
    fn list<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Vec<PathBuf>>>;
    /// Makes the entries of a directory durable.
    fn sync_dir<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>>;
    /// Returns the size and free space of the file system that holds `path`.
    fn space<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Space>>;
    /// Returns whether a file or directory exists.
    fn exists<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<bool>>;
    /// Returns whether each request to the disk of a directory costs milliseconds, as on a hard disk;
    /// false if that is unknown. It may measure the disk, so call it before the disk is busy.
    fn seeks<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, bool> {
        let _ = dir;
        Box::pin(async { false })
    }
}
