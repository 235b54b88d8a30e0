//! A local file without a name, for written bytes that the cluster has refused to take. They would
//! otherwise hold the memory that all other writers need.

use crate::transfer::memory::{MemoryPermit, MemoryShare};
use bytes::Bytes;
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::Arc;

/// Each range starts at a multiple of this, so that freeing it frees all its blocks.
const ALIGN_BYTES: u64 = 4_096;

/// The file, which is created at its first use.
pub(super) struct Overflow {
    dir: PathBuf,
    space: MemoryShare,
    /// With the offset of the next range. None is used twice.
    file: Mutex<Option<(Arc<File>, u64)>>,
}

/// The bytes of one buffer in that file. Dropping it frees them.
pub(super) struct OverflowRange {
    file: Arc<File>,
    offset: u64,
    space: MemoryPermit,
}

impl Overflow {
    pub(super) fn new(dir: PathBuf, bytes_max: u64) -> Overflow {
        Overflow {
            dir,
            space: MemoryShare::new(bytes_max),
            file: Mutex::default(),
        }
    }

    /// Stores bytes. Blocking.
    pub(super) fn store(&self, bytes: &[u8]) -> io::Result<OverflowRange> {
        let len = (bytes.len() as u64).next_multiple_of(ALIGN_BYTES);
        let space = self.space.try_acquire(len);
        let space = space.ok_or(io::ErrorKind::QuotaExceeded)?;
        let mut open = self.file.lock();
        let (file, end) = match &mut *open {
            Some(open) => open,
            None => {
                (DirBuilder::new().recursive(true).mode(0o700)).create(&self.dir)?;
                let mut options = File::options();
                let options = options.read(true).write(true).mode(0o600);
                let file = options.custom_flags(libc::O_TMPFILE).open(&self.dir)?;
                open.insert((Arc::new(file), 0))
            }
        };
        // The bytes may have to be copied to a file with a name.
        let disk = fstatvfs(&**file)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < 2 * self.space.stats().used_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let range = OverflowRange {
            file: file.clone(),
            offset: *end,
            space,
        };
        *end += len;
        drop(open);
        range.file.write_all_at(bytes, range.offset)?;
        Ok(range)
    }
}

impl OverflowRange {
    /// Returns `len` bytes from `at` on. Blocking.
    pub(super) fn read(&self, at: u64, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes, self.offset + at)?;
        Ok(bytes.into())
    }
}

impl Drop for OverflowRange {
    fn drop(&mut self) {
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        // Where this fails, the space is freed when the process ends.
        let _ = fallocate(&*self.file, punch, self.offset, self.space.bytes());
    }
}
