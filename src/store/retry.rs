//! Retries failed reads and opens, because disk errors can be transient. Used by the log and the
//! chunk store, mostly at startup, where data that is given up may stay unused until the next
//! restart.

use bytes::Bytes;
use dfs_env::{Disk, DiskFile, OpenMode};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Attempts to read a range or open a file before it counts as corrupt.
pub(crate) const READ_ATTEMPTS: u64 = 4;
/// Pause between attempts. All pauses together take less than a second.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// After this many files have exhausted their retries, each further file gets one attempt, so that
/// a badly corrupted disk does not delay startup for hours.
const FAILED_FILES_MAX: usize = 64;

/// Returns true if an open failed because of the state on disk, rather than a condition of this
/// process or a temporary one.
pub(crate) fn is_corruption(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EIO | libc::EUCLEAN | libc::EBADMSG)
    )
}

/// Reads part of a file, retrying for up to a second.
///
/// # Errors
/// The error of the last attempt.
pub(crate) async fn read_with_retries(
    file: &dyn DiskFile,
    at: u64,
    len: usize,
) -> io::Result<Bytes> {
    for _ in 1..READ_ATTEMPTS {
        if let Ok(bytes) = file.read_at(at, len).await {
            return Ok(bytes);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    file.read_at(at, len).await
}

/// Opens a file, retrying for up to a second while the error indicates corruption. The last
/// argument is the number of files that have already failed.
///
/// # Errors
/// The error of the last attempt.
pub(crate) async fn open_with_retries(
    disk: &dyn Disk,
    path: &Path,
    mode: OpenMode,
    failed_files: usize,
) -> io::Result<Arc<dyn DiskFile>> {
    let tries = if failed_files < FAILED_FILES_MAX {
        READ_ATTEMPTS
    } else {
        1
    };
    for _ in 1..tries {
        match disk.open(path, mode).await {
            Err(e) if is_corruption(&e) => tokio::time::sleep(RETRY_PAUSE).await,
            other => return other,
        }
    }
    disk.open(path, mode).await
}
