//! One audit file, which is rotated when it is full: `NAME` becomes `NAME.1`, and so on.

use bytes::Bytes;
use dfs_env::{Disk, OpenMode};
use std::io;
use std::path::{Path, PathBuf};

/// The size at which a file is rotated: about 30,000 lines.
pub(super) const FILE_BYTES_MAX: u64 = 8 << 20;
/// The number of rotated files that are kept.
const ROTATED_MAX: u32 = 4;

/// Appends whole lines to `dir/name`, and syncs them. After a failure, the same lines may be tried again.
///
/// The file is opened each time, so an operator may move or remove it at any moment.
pub(super) async fn append(disk: &dyn Disk, dir: &Path, name: &str, text: Bytes) -> io::Result<()> {
    let path = dir.join(name);
    let mut file = match disk.open(&path, OpenMode::Write).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            disk.create_dir(dir).await?;
            disk.open(&path, OpenMode::CreateNew).await?
        }
        file => file?,
    };
    let mut len = file.len().await?;
    if len > 0 && len + text.len() as u64 > FILE_BYTES_MAX {
        rotate(disk, dir, name).await?;
        file = disk.open(&path, OpenMode::CreateNew).await?;
        len = 0;
    }
    let mut parts = vec![text];
    if len == 0 {
        disk.sync_dir(dir).await?;
    } else if file.read_at(len - 1, 1).await? != b"\n"[..] {
        // A crash has cut the last line short.
        parts.insert(0, Bytes::from_static(b"\n"));
    }
    let written = file.write_sync(len, parts).await;
    if written.is_err() {
        // Otherwise the retries would repeat lines, and rotate older ones away.
        file.set_len(len).await?;
    }
    written
}

/// Renames the oldest file first, so that a crash in between leaves a gap and loses nothing more.
async fn rotate(disk: &dyn Disk, dir: &Path, name: &str) -> io::Result<()> {
    let path = |number: u32| -> PathBuf {
        match number {
            0 => dir.join(name),
            _ => dir.join(format!("{name}.{number}")),
        }
    };
    for number in (0..ROTATED_MAX).rev() {
        if disk.exists(&path(number)).await? {
            disk.rename(&path(number), &path(number + 1)).await?;
        }
    }
    Ok(())
}
