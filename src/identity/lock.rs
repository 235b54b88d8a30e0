//! The lock that limits a data directory to one process. `node` acquires it before reading anything
//! from the directory.

use dfs_core::error::{Code, Error, Result};
use rustix::fs::FlockOperation;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// An exclusive lock, held until dropped. The kernel releases it when the process exits for any
/// reason.
#[derive(Debug)]
pub struct DirLock {
    file: File,
    path: PathBuf,
}

impl DirLock {
    /// Locks `DIR/lock` and writes the process id into it, for a second process to report.
    ///
    /// # Errors
    /// `locked` if another process holds the lock.
    pub fn acquire(dir: &Path) -> Result<DirLock> {
        let path = dir.join("lock");
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(|e| Error::io("open", &path, &e))?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => return Err(held_by_another(dir, file)),
            Err(e) => return Err(Error::io("lock", &path, &e.into())),
        }
        let pid = format!("{}\n", std::process::id());
        file.set_len(0)
            .and_then(|()| file.rewind())
            .and_then(|()| file.write_all(pid.as_bytes()))
            .map_err(|e| Error::io("write", &path, &e))?;
        Ok(DirLock { file, path })
    }

    /// Checks that `DIR/lock` is still the locked file. If it is not, either another process could
    /// lock the directory, or the directory is gone and the node is writing to unlinked files.
    ///
    /// # Errors
    /// `failed` if the lock file was removed or replaced.
    pub fn ensure_in_place(&self) -> Result<()> {
        let id = |found: std::fs::Metadata| (found.dev(), found.ino());
        let is_ours = match (std::fs::metadata(&self.path), self.file.metadata()) {
            (Ok(found), Ok(held)) => id(found) == id(held),
            (Err(e), _) if e.kind() == io::ErrorKind::NotFound => false,
            // An I/O error proves nothing about the directory, and a write will fail soon anyway.
            _ => true,
        };
        if is_ours {
            return Ok(());
        }
        let dir = self.path.parent().unwrap_or(&self.path);
        Err(
            Error::failed("the data directory was removed, replaced or unmounted under the node")
                .at(dir.display())
                .hint("put it back and start the node again, or join with an empty directory"),
        )
    }
}

fn held_by_another(dir: &Path, file: File) -> Error {
    let mut text = String::new();
    // The pid is best effort: the other process may be writing it now, or run on another machine.
    let _ = file.take(32).read_to_string(&mut text);
    let holder = match text.trim().parse::<u32>() {
        Ok(pid) => format!("in use by another dfs process (pid {pid})"),
        Err(_) => "in use by another dfs process".to_owned(),
    };
    Error::new(Code::Locked, holder)
        .at(dir.display())
        .hint("stop it first, or use another directory with --data")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_acquire_fails_with_the_pid_of_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let held = DirLock::acquire(dir.path()).unwrap();
        // flock is per open file, so a second open in the same process conflicts too.
        let error = DirLock::acquire(dir.path()).unwrap_err();
        assert_eq!(error.code, Code::Locked);
        let pid = format!("in use by another dfs process (pid {})", std::process::id());
        assert!(error.message.contains(&pid), "{error}");
        drop(held);
        DirLock::acquire(dir.path()).unwrap();
    }

    #[test]
    fn removed_or_replaced_directory_is_detected() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("data");
        let aside = root.path().join("aside");
        std::fs::create_dir(&dir).unwrap();
        let held = DirLock::acquire(&dir).unwrap();
        held.ensure_in_place().unwrap();
        std::fs::rename(&dir, &aside).unwrap();
        let error = held.ensure_in_place().unwrap_err();
        assert_eq!(error.path, Some(dir.display().to_string()));
        std::fs::create_dir(&dir).unwrap();
        let other = DirLock::acquire(&dir).unwrap();
        held.ensure_in_place().unwrap_err();
        other.ensure_in_place().unwrap();
    }
}
