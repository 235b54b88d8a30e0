//! Keeps LMDB's lock file in memory. Used by `LmdbEngine`.
//!
//! Every read transaction writes to a mapping of that file. On a frozen or hung file system such a
//! write blocks, even if all records are cached, and soon no thread is left to report the fault. Only
//! one process uses an environment, so the file need not be on disk. LMDB takes no separate path for
//! it, so a symbolic link leads to an anonymous file while the environment is being opened.

use rustix::fs::{MemfdFlags, memfd_create};
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

const LOCK_FILE: &str = "lock.mdb";

/// The link to the anonymous file. It is removed on drop; LMDB keeps the file open.
pub(super) struct LockFileLink {
    path: PathBuf,
    _file: OwnedFd,
}

impl LockFileLink {
    /// Replaces the lock file of the environment in `dir`. Returns `None` if the system does not
    /// allow the link, for example without `/proc`. LMDB then creates an ordinary file.
    ///
    /// # Errors
    /// The old file cannot be removed.
    pub fn create(dir: &Path) -> io::Result<Option<LockFileLink>> {
        let path = dir.join(LOCK_FILE);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let linked = link_to_memory(&path);
        if let Err(error) = &linked {
            tracing::debug!(%error, "cannot keep the database's lock file in memory");
        }
        Ok(linked.ok().map(|_file| LockFileLink { path, _file }))
    }
}

impl Drop for LockFileLink {
    fn drop(&mut self) {
        // Otherwise the next open removes it.
        let _ = fs::remove_file(&self.path);
    }
}

fn link_to_memory(path: &Path) -> io::Result<OwnedFd> {
    let file = memfd_create(LOCK_FILE, MemfdFlags::CLOEXEC)?;
    let target = format!("/proc/self/fd/{}", file.as_raw_fd());
    fs::File::options().read(true).write(true).open(&target)?;
    symlink(target, path)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::real::lmdb::LmdbEngine;

    #[test]
    fn no_file_on_disk_is_mapped_for_writing_and_an_old_link_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let other = dir.path().join("other");
        fs::write(&other, "intact").unwrap();
        symlink(&other, dir.path().join(LOCK_FILE)).unwrap();
        let _engine = LmdbEngine::open(dir.path(), 1 << 20).unwrap();
        let maps = fs::read_to_string("/proc/self/maps").unwrap();
        let name = dir.path().file_name().unwrap().to_str().unwrap();
        let mapped = maps.lines().filter(|line| line.contains(name));
        let modes: Vec<_> = mapped.filter_map(|line| line.split(' ').nth(1)).collect();
        assert_eq!(modes, ["r--s"]);
        assert_eq!(fs::read(other).unwrap(), b"intact");
        assert!(!dir.path().join(LOCK_FILE).is_symlink());
    }
}
