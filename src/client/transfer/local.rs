//! Reads local files for transfers: opens each once, reads by offset, and detects concurrent
//! modification. Blocking; called from the blocking pool.

use crate::transfer::sparse::DataRuns;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::ChunkHash;
use std::fs::{File, Metadata};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Bytes read at a time to hash a file.
const READ_BYTES: usize = 1 << 20;
/// A file of up to this size is not searched for holes. That saves two system calls for most files.
const UNSCANNED_BYTES_MAX: u64 = 64 << 10;

/// The metadata that distinguishes one state of a local file from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Fingerprint {
    size: u64,
    /// Modification time, as seconds and nanoseconds.
    modified: (i64, i64),
    /// Device and inode.
    identity: (u64, u64),
}

impl Fingerprint {
    fn of(meta: &Metadata) -> Self {
        Fingerprint {
            size: meta.len(),
            modified: (meta.mtime(), meta.mtime_nsec()),
            identity: (meta.dev(), meta.ino()),
        }
    }
}

/// An open regular file.
#[derive(Debug)]
pub(crate) struct LocalFile {
    pub(crate) path: PathBuf,
    /// As of when the file was opened.
    pub(crate) meta: Metadata,
    pub(crate) data: DataRuns,
    file: File,
}

/// The result of opening a local path.
pub(crate) enum LocalSource {
    Regular(LocalFile),
    /// A pipe or device, which can only be read sequentially.
    Stream(File),
    /// A file that has content but reports size 0 (`/proc`, some FUSE file systems), with its
    /// metadata. Must also be read sequentially.
    Unsized(File, Metadata),
}

impl LocalFile {
    /// Opens a local path and determines how it can be read.
    ///
    /// # Errors
    /// `usage` for a directory; otherwise the operating system's error, such as `not_found` or
    /// `denied`.
    pub(crate) fn open(path: &Path) -> Result<LocalSource> {
        LocalFile::open_with_flags(path, 0)
    }

    /// Opens what a walk has seen as a regular file. If it was replaced since, this neither waits
    /// for the writer of a FIFO nor, unless `follow` is set, reads through a link.
    ///
    /// # Errors
    /// `conflict` if it is no longer a regular file; otherwise as for [`open`](Self::open).
    pub(crate) fn open_walked(path: &Path, follow: bool) -> Result<LocalSource> {
        let no_follow = if follow { 0 } else { libc::O_NOFOLLOW };
        match LocalFile::open_with_flags(path, libc::O_NONBLOCK | no_follow) {
            Ok(LocalSource::Stream(_)) => Err(changed_error(path)),
            Err(error) if error.code == Code::Usage => Err(changed_error(path)),
            opened => opened,
        }
    }

    fn open_with_flags(path: &Path, flags: i32) -> Result<LocalSource> {
        let file = File::options().read(true).custom_flags(flags).open(path);
        let file = file.map_err(|e| Error::io("open it", path, &e))?;
        let stat = || {
            let meta = file.metadata();
            meta.map_err(|e| Error::io("stat it", path, &e))
        };
        let mut meta = stat()?;
        if meta.is_dir() {
            return Err(Error::usage("is a local directory")
                .at(path.display())
                .hint("use -r to put a whole tree"));
        }
        if !meta.is_file() {
            return Ok(LocalSource::Stream(file));
        }
        if meta.len() == 0 {
            let has_content = match file.read_at(&mut [0], 0) {
                Err(e) if e.kind() == std::io::ErrorKind::NotSeekable => true,
                read => read.map_err(|e| Error::io("read it", path, &e))? > 0,
            };
            // Stat again: another process may have just written to the file.
            meta = stat()?;
            if has_content && meta.len() == 0 {
                return Ok(LocalSource::Unsized(file, meta));
            }
        }
        Ok(LocalSource::Regular(LocalFile {
            path: path.to_owned(),
            data: if meta.len() > UNSCANNED_BYTES_MAX {
                DataRuns::scan(&file, meta.len())
            } else {
                DataRuns::dense(meta.len())
            },
            meta,
            file,
        }))
    }

    /// Returns the size in bytes at the time of opening.
    pub(crate) fn size(&self) -> u64 {
        self.meta.len()
    }

    /// Returns whether the file has holes that are worth keeping.
    pub(crate) fn has_holes(&self) -> bool {
        self.data.bytes() < self.size()
    }

    /// Fills `out` with the bytes at `offset`.
    ///
    /// # Errors
    /// `conflict` if the file has shrunk; `failed` if it is unchanged but shorter than its reported
    /// size (`/sys` reports 4096 for every file).
    pub(crate) fn read_exact_at(&self, out: &mut [u8], offset: u64) -> Result<()> {
        match self.file.read_exact_at(out, offset) {
            Ok(()) => Ok(()),
            Err(e) if e.kind() == std::io::ErrorKind::UnexpectedEof => {
                self.check_unchanged()?;
                Err(short_file_error(&self.path, self.size()))
            }
            Err(e) => Err(Error::io("read it", &self.path, &e)),
        }
    }

    /// Reads a small file completely, and fails if it has changed since it was opened.
    pub(crate) fn read_all(&self) -> Result<Bytes> {
        let len = usize::try_from(self.size()).map_err(|_| changed_error(&self.path))?;
        let mut bytes = vec![0; len];
        self.read_exact_at(&mut bytes, 0)?;
        self.check_unchanged()?;
        Ok(bytes.into())
    }

    /// Returns the BLAKE3 hash of the file, except that the positions of holes are hashed instead of
    /// their zeros. Fails if the file has changed since it was opened.
    pub(crate) fn hash_without_holes(&self) -> Result<ChunkHash> {
        let mut hasher = blake3::Hasher::new();
        if self.has_holes() {
            let bounds = self.data.runs.iter().flat_map(|run| [run.start, run.end]);
            for bound in bounds.chain([self.size()]) {
                hasher.update(&bound.to_le_bytes());
            }
        }
        let mut buffer = vec![0; READ_BYTES];
        for run in &self.data.runs {
            for at in run.clone().step_by(READ_BYTES) {
                let part = &mut buffer[..(run.end - at).min(READ_BYTES as u64) as usize];
                self.read_exact_at(part, at)?;
                hasher.update(part);
            }
        }
        self.check_unchanged()?;
        Ok(ChunkHash(*hasher.finalize().as_bytes()))
    }

    /// Checks that the file has not changed since it was opened.
    ///
    /// # Errors
    /// `conflict` if the file was modified, replaced or removed.
    pub(crate) fn check_unchanged(&self) -> Result<()> {
        let now = std::fs::metadata(&self.path);
        match now {
            Ok(meta) if Fingerprint::of(&meta) == Fingerprint::of(&self.meta) => Ok(()),
            _ => Err(changed_error(&self.path)),
        }
    }
}

pub(crate) fn changed_error(path: &Path) -> Error {
    Error::new(Code::Conflict, "the local file changed while it was read")
        .at(path.display())
        .hint("nothing was stored; put it again when no process is writing to it")
}

fn short_file_error(path: &Path, size: u64) -> Error {
    let what = format!("the local file is shorter than its reported size ({size} bytes)");
    Error::failed(what).at(path.display()).hint(
        "nothing was stored; to put the readable content, pipe it to standard input and use \
             `-`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &Path) -> LocalFile {
        match LocalFile::open(path).unwrap() {
            LocalSource::Regular(file) => file,
            LocalSource::Stream(_) | LocalSource::Unsized(..) => panic!("regular"),
        }
    }

    #[test]
    fn zero_size_file_with_content_is_opened_as_unsized() {
        let opened = LocalFile::open(Path::new("/proc/version")).unwrap();
        assert!(matches!(opened, LocalSource::Unsized(..)));
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        std::fs::write(&path, b"").unwrap();
        assert_eq!(open(&path).read_all().unwrap(), "");
    }

    #[test]
    fn file_shorter_than_its_size_is_not_reported_as_changed() {
        let dir = tempfile::tempdir().unwrap();
        let short = dir.path().join("short");
        let path = dir.path().join("f");
        std::fs::write(&short, b"0123").unwrap();
        std::fs::write(&path, b"0123456789").unwrap();
        let file = LocalFile {
            file: File::open(&short).unwrap(),
            ..open(&path)
        };
        let error = file.read_all().unwrap_err();
        assert_eq!(error.code, Code::Failed);
        assert!(error.message.contains("10 bytes"), "{error}");
    }

    #[test]
    fn modified_or_replaced_file_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        std::fs::write(&path, b"0123456789").unwrap();
        let file = open(&path);
        assert_eq!(file.read_all().unwrap(), "0123456789");
        let hash = ChunkHash::of(b"0123456789");
        assert_eq!(file.hash_without_holes().unwrap(), hash);

        std::fs::write(&path, b"01234").unwrap();
        assert_eq!(
            file.read_exact_at(&mut [0; 10], 0).unwrap_err().code,
            Code::Conflict
        );
        assert_eq!(file.check_unchanged().unwrap_err().code, Code::Conflict);

        let file = open(&path);
        std::fs::write(dir.path().join("g"), b"01234").unwrap();
        std::fs::rename(dir.path().join("g"), &path).unwrap();
        assert_eq!(file.check_unchanged().unwrap_err().code, Code::Conflict);
    }

    #[test]
    fn walked_file_that_became_a_link_or_a_fifo_is_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        let fifo = dir.path().join("fifo");
        std::os::unix::fs::symlink("/etc/passwd", &link).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, &fifo, 0o600.into()).unwrap();
        assert!(LocalFile::open_walked(&link, true).is_ok());
        assert!(LocalFile::open_walked(&link, false).is_err());
        let error = LocalFile::open_walked(&fifo, false).err().unwrap();
        assert_eq!(error.code, Code::Conflict);
    }

    #[test]
    fn opening_a_directory_or_a_missing_file_fails() {
        let dir = tempfile::tempdir().unwrap();
        let error = LocalFile::open(dir.path()).err().unwrap();
        assert_eq!(error.code, Code::Usage);
        let error = LocalFile::open(&dir.path().join("none")).err().unwrap();
        assert_eq!(error.code, Code::NotFound);
        assert!(error.path.unwrap().ends_with("none"));
    }
}
