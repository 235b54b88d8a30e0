//! One audit file, which is rotated when it is full: `NAME` becomes `NAME.1`, and so on.

use bytes::Bytes;
use dfs_env::{Disk, OpenMode};
use std::io;
use std::path::{Path, PathBuf};

/// The size at which a file is rotated: about 30,000 lines.
pub(super) const FILE_BYTES_MAX: u64 = 8 << 20;
/// The number of rotated files that are kept.
const ROTATED_MAX: u32 = 4;

/// Appends whole lines to `dir/name`, and syncs them.
///
/// The file is opened each time, so an operator may move or remove it at any moment.
pub(super) async fn append(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
    mut text: String,
) -> io::Result<()> {
    let path = dir.join(name);
    match disk.open(&path, OpenMode::Write).await {
        Ok(file) => {
            let len = file.len().await?;
            if len + text.len() as u64 <= FILE_BYTES_MAX {
                // A crash or a full disk may have cut the last line short.
                if len > 0 && file.read_at(len - 1, 1).await? != b"\n"[..] {
                    text.insert(0, '\n');
                }
                return file.write_sync(len, vec![Bytes::from(text)]).await;
            }
            rotate(disk, dir, name).await?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create_dir(dir).await?,
        Err(error) => return Err(error),
    }
    let file = disk.open(&path, OpenMode::CreateNew).await?;
    file.write_sync(0, vec![Bytes::from(text)]).await?;
    disk.sync_dir(dir).await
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
