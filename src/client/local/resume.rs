//! The state file of a resumable download: `.NAME.TAG.dfs-part.state`, next to the part file.
//!
//! ```text
//! 0     header length, u32 le; then the header (`codec` bytes)
//! 8192  one byte per extent; 1: written
//! ```
//! The process that holds the lock on the state file owns it and the part file. The state file is
//! created first and identifies the content; a part file without a valid state file is treated as
//! an unrelated file. Nothing is synced or trusted: a chunk marked as written is hashed again.

use crate::local::entry::{Entry, PART_SUFFIX, STATE_SUFFIX, is_sole};
use crate::local::error::in_use;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ClusterId, DfsPath, ETag};
use rustix::fs::{FileType, OFlags, Stat};
use serde::{Deserialize, Serialize};
use std::fs::{File, TryLockError};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;

const HEADER_BYTES: u64 = 8_192;
/// Attempts to open a state file that another get keeps removing.
const OPEN_ATTEMPTS_MAX: u32 = 8;

/// Identifies the content of a part file. Stored by position: never reorder the fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContentIdentity {
    pub(crate) cluster: ClusterId,
    pub(crate) path: DfsPath,
    pub(crate) etag: ETag,
}

/// An open, locked state file.
pub(super) struct DownloadState {
    file: File,
    entry: Entry,
    /// The header that the file had when it was opened; `None`: the file was empty.
    pub(super) found: Option<ContentIdentity>,
}

impl DownloadState {
    /// Opens or creates the state file of `part`, for a get of `target`. `None`: an unrelated file
    /// has the name, or the file system has no locks.
    ///
    /// # Errors
    /// `conflict` if another process holds the lock.
    pub(super) fn open(part: &Entry, target: &Path) -> Result<Option<DownloadState>> {
        Self::open_with(File::try_lock, part, target)
    }

    fn open_with(
        lock: fn(&File) -> Result<(), TryLockError>,
        part: &Entry,
        target: &Path,
    ) -> Result<Option<DownloadState>> {
        let entry = part.sibling(&[part.name.as_bytes(), STATE_SUFFIX]);
        let is_unrelated = |stat: &Stat| !is_sole(stat, FileType::RegularFile);
        for _ in 0..OPEN_ATTEMPTS_MAX {
            if entry.stat()?.as_ref().is_some_and(is_unrelated) {
                return Ok(None);
            }
            let file = entry.open(OFlags::RDWR | OFlags::CREATE);
            let file = file.map_err(|e| entry.error("make the file", e))?;
            let stat = || rustix::fs::fstat(&file).map_err(|e| entry.error("stat it", e));
            match lock(&file) {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => return Err(in_use(target)),
                Err(TryLockError::Error(error)) => {
                    tracing::debug!(
                        %error,
                        "cannot lock the state file; this get will not be resumable"
                    );
                    if stat()?.st_size == 0 {
                        entry.remove_if(&file);
                    }
                    return Ok(None);
                }
            }
            // The previous lock holder may have finished and removed the file.
            if !entry.is(&file)? {
                continue;
            }
            let stat = stat()?;
            let found = read_header(&file);
            let is_ours = !is_unrelated(&stat) && (found.is_some() || stat.st_size == 0);
            return Ok(is_ours.then_some(DownloadState { file, entry, found }));
        }
        Err(in_use(target))
    }

    /// Writes the header and clears all marks. If interrupted at any point, the file is
    /// either empty or valid.
    pub(super) fn reset(&self, identity: &ContentIdentity) -> Result<()> {
        let bytes = codec::encode(identity);
        let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        if u64::from(len) > HEADER_BYTES - 4 {
            let error = Error::failed("the download state is too large");
            return Err(error.at(self.entry.path().display()));
        }
        let written = (|| {
            let without_marks = self.file.metadata()?.len().min(HEADER_BYTES);
            self.file.set_len(without_marks)?;
            let header = [&len.to_le_bytes()[..], &bytes].concat();
            self.file.write_all_at(&header, 0)
        })();
        written.map_err(|e: std::io::Error| self.entry.error("write", e))
    }

    /// Records that an extent has been written.
    pub(super) fn mark(&self, index: u64) -> Result<()> {
        let Some(at) = HEADER_BYTES.checked_add(index) else {
            return Ok(());
        };
        let written = self.file.write_all_at(&[1], at);
        written.map_err(|e| self.entry.error("write", e))
    }

    /// Returns true if the extent is marked as written.
    pub(super) fn is_marked(&self, index: u64) -> bool {
        let mut mark = [0];
        let read = HEADER_BYTES
            .checked_add(index)
            .map(|at| self.file.read_exact_at(&mut mark, at));
        matches!(read, Some(Ok(()))) && mark == [1]
    }

    /// Removes the state file, which is meaningless without its part file.
    pub(super) fn remove(&self) {
        self.entry.remove_if(&self.file);
    }
}

fn read_header(file: &File) -> Option<ContentIdentity> {
    let mut len = [0; 4];
    file.read_exact_at(&mut len, 0).ok()?;
    let len = u64::from(u32::from_le_bytes(len));
    if len == 0 || len > HEADER_BYTES - 4 {
        return None;
    }
    let mut bytes = vec![0; usize::try_from(len).ok()?];
    file.read_exact_at(&mut bytes, 4).ok()?;
    codec::decode(&bytes).ok()
}

/// Returns true for a resumable part file or its state file. Tree uploads skip these.
pub(crate) fn is_part_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().as_bytes();
    let part = name.strip_suffix(STATE_SUFFIX).unwrap_or(name);
    if !(part.starts_with(b".") && part.ends_with(PART_SUFFIX)) {
        return false;
    }
    let state = Entry::at(path).map(|entry| entry.sibling(&[part, STATE_SUFFIX]));
    let opened = state.ok().and_then(|state| state.open(OFlags::RDONLY).ok());
    opened.is_some_and(|file| read_header(&file).is_some())
}

#[cfg(test)]
impl ContentIdentity {
    pub(super) fn sample(version: u64) -> ContentIdentity {
        ContentIdentity {
            cluster: ClusterId([1; 16]),
            path: DfsPath::parse("/a").expect("a valid path"),
            etag: ETag::parse(&format!("{version}-5")).expect("a valid ETag"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;
    use std::path::PathBuf;

    /// Returns a directory, a part file's entry in it, and the path of its state file.
    fn fixture() -> (tempfile::TempDir, Entry, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let part = Entry::at(&dir.path().join(".f.1.dfs-part")).unwrap();
        let path = dir.path().join(".f.1.dfs-part.state");
        (dir, part, path)
    }

    fn open(part: &Entry) -> Result<Option<DownloadState>> {
        DownloadState::open(part, Path::new("f"))
    }

    #[test]
    fn header_and_marks_persist_and_reset_clears_the_marks() {
        let (_dir, part, path) = fixture();
        let identity = ContentIdentity::sample(1);
        let state = open(&part).unwrap().unwrap();
        assert_eq!(state.found, None);
        state.reset(&identity).unwrap();
        state.mark(2).unwrap();
        drop(state);
        let state = open(&part).unwrap().unwrap();
        assert_eq!(state.found.as_ref(), Some(&identity));
        assert!(state.is_marked(2) && !state.is_marked(1) && !state.is_marked(3));
        assert!(is_part_file(&path) && is_part_file(&part.path()));
        state.reset(&identity).unwrap();
        assert!(!state.is_marked(2));
        state.remove();
        assert!(!path.exists() && !is_part_file(&path));
    }

    #[test]
    fn undecodable_file_is_treated_as_unrelated() {
        let (_dir, part, path) = fixture();
        for bytes in [&b"mine"[..], b"\xff\xff\xff\xff", b"\x03\0\0\0abcdef"] {
            std::fs::write(&path, bytes).unwrap();
            assert!(open(&part).unwrap().is_none());
            assert_eq!(std::fs::read(&path).unwrap(), bytes);
            assert!(!is_part_file(&path));
        }
    }

    #[test]
    fn a_link_to_an_empty_file_is_treated_as_unrelated() {
        let (dir, part, path) = fixture();
        let outside = dir.path().join("outside");
        std::fs::write(&outside, "").unwrap();
        std::os::unix::fs::symlink(&outside, &path).unwrap();
        assert!(open(&part).unwrap().is_none());
        std::fs::remove_file(&path).unwrap();
        std::fs::hard_link(&outside, &path).unwrap();
        assert!(open(&part).unwrap().is_none());
    }

    #[test]
    fn without_locks_there_is_no_state_and_existing_files_are_kept() {
        let (_dir, part, path) = fixture();
        let open = || {
            let none = |_: &File| Err(TryLockError::Error(rustix::io::Errno::NOLCK.into()));
            DownloadState::open_with(none, &part, Path::new("f"))
        };
        assert!(open().unwrap().is_none());
        assert!(!path.exists());
        std::fs::write(&path, b"mine").unwrap();
        assert!(open().unwrap().is_none());
        assert_eq!(std::fs::read(&path).unwrap(), b"mine");
    }

    #[test]
    fn state_file_removed_by_its_owner_is_not_reused() {
        let (_dir, part, path) = fixture();
        let first = open(&part).unwrap().unwrap();
        assert_eq!(open(&part).err().unwrap().code, Code::Conflict);
        // A second get opens the file while the first holds the lock.
        let opened = File::open(&path).unwrap();
        first.remove();
        assert!(!first.entry.is(&opened).unwrap(), "the file was removed");
        drop(first);
        let fresh = open(&part).unwrap().unwrap();
        assert_eq!(fresh.found, None);
        assert!(!fresh.entry.is(&opened).unwrap(), "it is a new file");
    }
}
