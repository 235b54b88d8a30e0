//! Writes the chunks of a download to one local file, and limits its use of the page cache.

use crate::local::error::local_io_error;
use dfs_core::error::Error;
use dfs_env::real::{begin_writeback, drop_cache};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// How many of the most recently written bytes of a file stay in the page cache.
const CACHED_BYTES_MAX: u64 = 64 << 20;

/// A file whose writes are serialized, because concurrent writers would spin on the kernel's inode
/// lock. Written ranges are evicted from the page cache, as far as the disk keeps up, so that a
/// large file does not fill it.
pub(crate) struct SerialWriter {
    file: File,
    /// The file's final path.
    target: PathBuf,
    write_lock: Mutex<()>,
    cached: Mutex<CachedRanges>,
}

/// The recently written ranges that are still in the page cache, oldest first.
#[derive(Default)]
struct CachedRanges {
    ranges: VecDeque<(u64, u64)>,
    bytes: u64,
}

impl SerialWriter {
    pub(super) fn new(file: File, target: PathBuf) -> SerialWriter {
        SerialWriter {
            file,
            target,
            write_lock: Mutex::default(),
            cached: Mutex::default(),
        }
    }

    /// Returns the error for a failed write to this file.
    pub(crate) fn write_error(&self, source: std::io::Error) -> Error {
        local_io_error("write the local file", &self.target, source)
    }

    pub(crate) fn write_all_at(&self, bytes: &[u8], offset: u64) -> std::io::Result<()> {
        let _guard = self.write_lock.lock();
        self.file.write_all_at(bytes, offset)
    }

    /// Starts writeback of a completed range and evicts older ranges from the page cache.
    pub(crate) fn finish_range(&self, from: u64, to: u64) {
        begin_writeback(&self.file, from, to);
        let mut cached = self.cached.lock();
        cached.ranges.push_back((from, to));
        cached.bytes += to - from;
        while cached.bytes > CACHED_BYTES_MAX
            && let Some((from, to)) = cached.ranges.pop_front()
        {
            cached.bytes -= to - from;
            drop_cache(&self.file, from, to);
        }
    }
}

impl std::ops::Deref for SerialWriter {
    type Target = File;

    fn deref(&self) -> &File {
        &self.file
    }
}
