//! A regular file while it is written: a part file next to the target, renamed to the target when
//! complete.
//!
//! A resumable download uses `.NAME.TAG.dfs-part` with a deterministic TAG and keeps a state file
//! next to it. Any other download uses a random TAG and removes its part file on failure. An
//! existing file is modified only if a state file identifies it as a part file.

use crate::local::attributes::{Attributes, Inode};
use crate::local::cleanup::{Cleanup, ExitGuard};
use crate::local::entry::{Entry, is_sole};
use crate::local::error::replaced_error;
use crate::local::existing::hash_of;
use crate::local::resume::{ContentIdentity, DownloadState};
use crate::local::writer::SerialWriter;
use crate::transfer::report::NotKept;
use dfs_core::error::{Code, Result};
use dfs_core::types::ChunkHash;
use rustix::fs::{self, FileType, OFlags};
use std::fs::File;
use std::io::Seek;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

/// statfs(2) types of file systems that may report a full disk only on sync or close: NFS, three
/// variants of SMB, and FUSE.
const DELAYED_ENOSPC_FS_TYPES: [u32; 5] = [0x6969, 0x517b, 0xff53_4d42, 0xfe53_4d42, 0x6573_5546];

/// A local file being written.
pub(crate) struct PartFile {
    pub(crate) file: Arc<SerialWriter>,
    target: Entry,
    part: Entry,
    lifetime: Lifetime,
}

/// What becomes of a part file that is not finished.
enum Lifetime {
    /// It stays for a later run.
    Resumable(DownloadState),
    /// It is removed.
    Temporary(Cleanup),
}

impl PartFile {
    /// Creates an empty part file with the tag `random`.
    pub(crate) fn temporary(target: &Entry, random: u64) -> Result<PartFile> {
        let part = target.part(random);
        let change = ExitGuard::begin();
        let file = Arc::new(SerialWriter::new(create(&part)?, target.path()));
        let entry = part.clone();
        let open = file.clone();
        Ok(PartFile {
            file,
            target: target.clone(),
            part,
            lifetime: Lifetime::Temporary(change.undone_by(move || entry.remove_if(&open))),
        })
    }

    /// Opens the part file of an earlier download of this content, or creates an empty one that a
    /// later download will find. `None`: an unrelated file has its name, or the file system has no
    /// locks.
    ///
    /// # Errors
    /// `conflict` if another process is downloading to the same part file.
    pub(crate) fn resumable(target: &Entry, identity: &ContentIdentity) -> Result<Option<Self>> {
        let part = target.part(tag_of(target, identity));
        let Some(state) = DownloadState::open(&part, &target.path())? else {
            return Ok(None);
        };
        let resumed = (state.found.as_ref() == Some(identity)).then(|| reopen(&part));
        let file = resumed.flatten().map(Ok).unwrap_or_else(|| {
            if state.found.is_some() {
                let _ = part.remove();
            }
            state.reset(identity)?;
            create(&part)
        });
        match file.inspect_err(|_| state.remove()) {
            Ok(file) => Ok(Some(PartFile {
                file: Arc::new(SerialWriter::new(file, target.path())),
                target: target.clone(),
                part,
                lifetime: Lifetime::Resumable(state),
            })),
            Err(error) if error.code == Code::Exists => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sets the size. What is never written stays a hole.
    pub(crate) fn set_len(&self, size: u64) -> Result<()> {
        let resized = self.file.set_len(size).inspect_err(|_| self.discard());
        resized.map_err(|e| self.file.write_error(e))
    }

    /// Records that the extent with this index has been written.
    pub(crate) fn mark(&self, index: u64) -> Result<()> {
        match &self.lifetime {
            Lifetime::Resumable(state) => state.mark(index),
            Lifetime::Temporary(_) => Ok(()),
        }
    }

    /// Returns whether a later run can continue the file.
    pub(crate) fn is_resumable(&self) -> bool {
        matches!(self.lifetime, Lifetime::Resumable(_))
    }

    /// Returns whether an earlier run may have written some extents.
    pub(crate) fn is_resumed(&self) -> bool {
        matches!(&self.lifetime, Lifetime::Resumable(state) if state.found.is_some())
    }

    /// Returns whether the extent with this index is marked. Its bytes must still be verified.
    pub(crate) fn is_marked(&self, index: u64) -> bool {
        matches!(&self.lifetime, Lifetime::Resumable(state) if state.is_marked(index))
    }

    /// Reads the entire file back and returns its hash.
    pub(crate) fn hash(&self) -> Result<ChunkHash> {
        let mut file: &File = &self.file;
        let hash = file.rewind().and_then(|()| hash_of(file));
        hash.map_err(|e| self.part.error("read it", e))
    }

    /// Removes the part file even if it is resumable.
    pub(crate) fn discard(&self) {
        self.part.remove_if(&self.file);
        if let Lifetime::Resumable(state) = &self.lifetime {
            state.remove();
        }
    }

    /// Sets the attributes and renames the completed part file to its target.
    ///
    /// # Errors
    /// `exists` if the target was created meanwhile and `force` is not set; `conflict` if another
    /// process has replaced the part file.
    pub(crate) fn finish(self, attributes: &Attributes, force: bool) -> Result<NotKept> {
        self.finish_with(sync_if_enospc_is_delayed, attributes, force)
    }

    fn finish_with(
        self,
        sync: fn(&File) -> std::io::Result<()>,
        attributes: &Attributes,
        force: bool,
    ) -> Result<NotKept> {
        sync(&self.file).map_err(|e| self.file.write_error(e))?;
        if !self.part.is(&self.file)? {
            // Remove the state file, which must not describe the replacement.
            self.discard();
            return Err(replaced_error(&self.part.path()));
        }
        let applied = attributes.apply(Inode::Open(&self.file), 0);
        let not_kept = applied.map_err(|e| self.target.error("set the attributes", e))?;
        self.part.rename_to(&self.target, force)?;
        match self.lifetime {
            Lifetime::Resumable(state) => state.remove(),
            Lifetime::Temporary(cleanup) => cleanup.cancel(),
        }
        Ok(not_kept)
    }
}

/// Fails if the name exists.
fn create(part: &Entry) -> Result<File> {
    let made = part.open(OFlags::RDWR | OFlags::CREATE | OFlags::EXCL);
    made.map_err(|e| part.error("make the file", e))
}

/// Opens the part file of an earlier run. Returns `None` if it is gone or must not be written: it
/// is no regular file, is also linked to the target, or has a final mode that denies it. After any
/// other error the download also starts over, and [`create`] reports what persists.
fn reopen(part: &Entry) -> Option<File> {
    let may_write = |stat| is_sole(&stat, FileType::RegularFile);
    let open = || part.open(OFlags::RDWR).ok();
    let file = may_write(part.stat().ok()??).then(open)??;
    may_write(fs::fstat(&file).ok()?).then_some(file)
}

/// Syncs the file on file systems that report a full disk only then.
fn sync_if_enospc_is_delayed(file: &File) -> std::io::Result<()> {
    use std::io::ErrorKind::{InvalidInput, Unsupported};
    let fs_type = fs::fstatfs(file).map_or(0, |fs_type| fs_type.f_type as u32);
    match DELAYED_ENOSPC_FS_TYPES
        .contains(&fs_type)
        .then(|| file.sync_data())
    {
        // A FUSE file system may not support sync.
        Some(Err(e)) if !matches!(e.kind(), InvalidInput | Unsupported) => Err(e),
        _ => Ok(()),
    }
}

/// Returns a tag that is the same for every download of a remote path to a target, regardless of
/// the content.
fn tag_of(target: &Entry, identity: &ContentIdentity) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&identity.cluster.0);
    for part in [identity.path.as_str().as_bytes(), target.name.as_bytes()] {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    let mut tag = [0; 8];
    hasher.finalize_xof().fill(&mut tag);
    u64::from_le_bytes(tag)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, symlink};
    use std::path::{Path, PathBuf};

    /// A directory with the target `f`.
    struct Fixture {
        dir: tempfile::TempDir,
        path: PathBuf,
        target: Entry,
    }

    impl Fixture {
        fn new() -> Fixture {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("f");
            let target = Entry::at(&path).unwrap();
            Fixture { dir, path, target }
        }

        fn resumable(&self, version: u64) -> Result<Option<PartFile>> {
            PartFile::resumable(&self.target, &ContentIdentity::sample(version))
        }

        /// Opens a resumable part file and writes to its start.
        fn write(&self, version: u64, bytes: &[u8]) -> PartFile {
            let part = self.resumable(version).unwrap().unwrap();
            part.file.write_all_at(bytes, 0).unwrap();
            part
        }

        fn part_path(&self) -> PathBuf {
            let tag = tag_of(&self.target, &ContentIdentity::sample(1));
            self.target.part(tag).path()
        }

        fn names(&self) -> usize {
            std::fs::read_dir(self.dir.path()).unwrap().count()
        }
    }

    fn finish(part: PartFile, force: bool) -> Result<NotKept> {
        part.finish(&Attributes::sample(0o640), force)
    }

    fn read(path: &Path) -> String {
        std::fs::read_to_string(path).unwrap()
    }

    #[test]
    fn resumes_only_the_same_content() {
        let local = Fixture::new();
        local.write(1, b"first").mark(1).unwrap();
        let part = local.write(1, b"");
        assert!(part.is_resumed() && part.is_marked(1) && !part.is_marked(0));
        assert_eq!(part.hash().unwrap(), ChunkHash::of(b"first"));
        drop(part);
        let part = local.write(2, b"2nd");
        assert!(!part.is_marked(1), "another version");
        finish(part, false).unwrap();
        assert_eq!((local.names(), read(&local.path)), (1, "2nd".into()));
        assert_eq!(local.path.metadata().unwrap().mode() & 0o777, 0o640);
    }

    #[test]
    fn part_file_that_is_a_link_is_not_written() {
        let links: [fn(PathBuf, PathBuf) -> _; 2] = [std::fs::hard_link, symlink];
        for link in links {
            let local = Fixture::new();
            drop(local.write(1, b"first"));
            std::fs::rename(local.part_path(), &local.path).unwrap();
            link(local.path.clone(), local.part_path()).unwrap();
            let second = local.write(1, b"other");
            assert_eq!(read(&local.path), "first");
            finish(second, true).unwrap();
            assert_eq!((local.names(), read(&local.path)), (1, "other".into()));
        }
    }

    #[test]
    fn target_is_not_replaced_if_the_sync_finds_the_disk_full() {
        let local = Fixture::new();
        std::fs::write(&local.path, b"mine").unwrap();
        let full = |_: &File| Err(rustix::io::Errno::NOSPC.into());
        let part = local.write(1, b"new");
        let finished = part.finish_with(full, &Attributes::sample(0o644), true);
        let error = finished.unwrap_err().at("/remote");
        assert_eq!(error.code, Code::NoSpace);
        assert_eq!(error.path.as_deref(), local.path.to_str());
        assert!(error.hint.unwrap().contains("local disk"));
        assert_eq!(read(&local.path), "mine");
    }

    #[test]
    fn concurrent_downloads_do_not_mix() {
        let local = Fixture::new();
        let first = local.write(1, b"");
        assert_eq!(local.resumable(1).err().unwrap().code, Code::Conflict);
        first.discard();

        let first = PartFile::temporary(&local.target, 1).unwrap();
        let second = PartFile::temporary(&local.target, 2).unwrap();
        first.file.write_all_at(b"one", 0).unwrap();
        second.file.write_all_at(b"two", 0).unwrap();
        finish(first, false).unwrap();
        assert_eq!(finish(second, false).unwrap_err().code, Code::Exists);
        assert_eq!((local.names(), read(&local.path)), (1, "one".into()));
    }

    #[test]
    fn user_file_is_never_mistaken_for_a_part_file() {
        let local = Fixture::new();
        let part = local.part_path();
        for path in [part.with_added_extension("state"), part] {
            std::fs::write(&path, b"my own").unwrap();
            assert!(local.resumable(1).unwrap().is_none());
            assert_eq!((local.names(), read(&path)), (1, "my own".into()));
            std::fs::remove_file(path).unwrap();
        }
    }

    #[test]
    fn replaced_part_file_is_not_renamed_to_the_target() {
        let local = Fixture::new();
        let part = local.write(1, b"first");
        std::fs::remove_file(local.part_path()).unwrap();
        std::fs::write(local.part_path(), "another").unwrap();
        assert_eq!(finish(part, true).unwrap_err().code, Code::Conflict);
        assert!(!local.path.exists());
        assert!(local.resumable(1).unwrap().is_none());
        assert_eq!(read(&local.part_path()), "another");
    }

    #[test]
    fn only_resumable_part_files_are_left_behind() {
        let local = Fixture::new();
        drop(PartFile::temporary(&local.target, 1).unwrap());
        assert_eq!(local.names(), 0);
        drop(local.write(1, b""));
        assert_eq!(local.names(), 2);
        local.write(1, b"").discard();
        assert_eq!(local.names(), 0);
    }
}
