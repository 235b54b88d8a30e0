//! Open local directories, and the names in them. No operation on a name follows a link.

use crate::local::cleanup::{Cleanup, ExitGuard};
use crate::local::error::{exists, local_io_error, no_directory, other_kind};
use crate::local::names;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::NAME_BYTES_MAX;
use dfs_core::types::{MODE_BITS, Name, SET_ID_BITS};
use parking_lot::Mutex;
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, RenameFlags, Stat};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) const PART_SUFFIX: &[u8] = b".dfs-part";
pub(super) const STATE_SUFFIX: &[u8] = b".state";
/// Length of the tag in the name of a part file: a dot and 16 hex digits.
const TAG_BYTES: usize = 17;
/// The permission bits that the owner needs to create entries in a directory.
pub(super) const OWNER_RWX: u32 = 0o700;

/// An open local directory.
pub(crate) struct Dir {
    pub(super) file: Arc<File>,
    /// Only for messages.
    pub(super) path: PathBuf,
    /// Restores the mode of a directory that was read-only before we began to write in it.
    pub(super) read_only: Mutex<Option<Cleanup>>,
    /// It is adopted and read-only, so the first change of a name makes it writable.
    unlocks_on_change: AtomicBool,
}

/// A name in an open directory. It need not exist.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(super) dir: Arc<Dir>,
    /// One component.
    pub(super) name: OsString,
    /// The file that was seen here. It may be replaced without `force`, but not
    /// once it has changed.
    pub(super) expected: Option<Fingerprint>,
}

/// What tells one state of a local file from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    /// Device and inode.
    identity: (u64, u64),
    size: i64,
    /// Seconds and nanoseconds.
    mtime: (i64, u64),
    /// Reveals a write that has restored the modification time. `None` for a file with several
    /// names, since removing one of the others changes it too.
    ctime: Option<(i64, u64)>,
}

impl Fingerprint {
    pub(super) fn of(stat: &Stat) -> Fingerprint {
        Fingerprint {
            identity: (stat.st_dev, stat.st_ino),
            size: stat.st_size,
            mtime: (stat.st_mtime, stat.st_mtime_nsec),
            ctime: (stat.st_nlink == 1).then_some((stat.st_ctime, stat.st_ctime_nsec)),
        }
    }

    pub(super) fn matches(self, stat: &Stat) -> bool {
        let now = Fingerprint::of(stat);
        let ctime = self.ctime.and(now.ctime);
        self == Fingerprint { ctime, ..now }
    }
}

/// The result of [`Entry::make_dir`].
pub(crate) struct MadeDir {
    pub(crate) dir: Arc<Dir>,
    pub(crate) is_new: bool,
    /// Whether the directory may be made writable, and should get the stored attributes. Otherwise it is
    /// someone's own directory, and is left as it is.
    pub(crate) is_adopted: bool,
}

impl Dir {
    pub(super) fn new(file: File, path: PathBuf) -> Arc<Dir> {
        Arc::new(Dir {
            file: Arc::new(file),
            path,
            read_only: Mutex::default(),
            unlocks_on_change: AtomicBool::new(false),
        })
    }

    pub(crate) fn entry(self: &Arc<Dir>, name: &Name) -> Entry {
        Entry::new(self.clone(), names::to_local(name.as_str()).into_owned())
    }

    /// Makes a read-only directory writable until it is finished or dropped.
    pub(super) fn unlock(&self, mode: u32) -> rustix::io::Result<()> {
        let mut read_only = self.read_only.lock();
        if read_only.is_some() {
            return Ok(());
        }
        let change = ExitGuard::begin();
        let file = self.file.clone();
        fs::fchmod(&file, Mode::from(mode | OWNER_RWX))?;
        let cleanup = change.undone_by(move || {
            let _ = fs::fchmod(&file, Mode::from(mode));
        });
        *read_only = Some(cleanup);
        Ok(())
    }
}

impl Entry {
    pub(super) fn new(dir: Arc<Dir>, name: OsString) -> Entry {
        let expected = None;
        Entry {
            dir,
            name,
            expected,
        }
    }

    /// Returns the entry that the user means by `path`. Links are followed in all components but
    /// the last.
    ///
    /// # Errors
    /// `not_found` if its directory does not exist.
    pub(crate) fn at(path: &Path) -> Result<Entry> {
        let (parent, name) = match (path.parent(), path.file_name()) {
            (Some(parent), Some(name)) => (parent, name),
            _ => (path, OsStr::new(".")),
        };
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        match fs::open(Path::new(".").join(parent), flags, Mode::empty()) {
            Ok(dir) => Ok(Entry::new(
                Dir::new(dir.into(), parent.to_owned()),
                name.to_owned(),
            )),
            Err(Errno::NOENT) => Err(no_directory(path)),
            Err(e) => Err(local_io_error("open its directory", path, e)),
        }
    }

    /// Returns the path for messages. It must not be used to reach the entry.
    pub(crate) fn path(&self) -> PathBuf {
        if self.name == "." {
            self.dir.path.clone()
        } else {
            self.dir.path.join(&self.name)
        }
    }

    /// Checks that the file is still as it was inspected.
    ///
    /// # Errors
    /// `conflict` if it was changed, replaced or removed.
    pub(crate) fn ensure_unchanged(&self) -> Result<Stat> {
        let is_same = |stat: &Stat| self.expected.is_some_and(|seen| seen.matches(stat));
        self.stat()?
            .filter(is_same)
            .ok_or_else(|| self.changed_error())
    }

    pub(super) fn changed_error(&self) -> Error {
        Error::new(
            Code::Conflict,
            "it changed while the command ran, and was left alone",
        )
        .at(self.path().display())
    }

    /// Returns `None` if the name is free.
    pub(crate) fn stat(&self) -> Result<Option<Stat>> {
        match fs::statat(&self.dir.file, &self.name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Ok(Some(stat)),
            Err(Errno::NOENT) => Ok(None),
            Err(e) => Err(self.error("stat it", e)),
        }
    }

    /// Opens the entry. A file that this creates has mode 0600.
    pub(super) fn open(&self, flags: OFlags) -> rustix::io::Result<File> {
        // Without `NONBLOCK`, opening a FIFO would wait for its other end.
        let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        fs::openat(&self.dir.file, &self.name, flags, Mode::from(0o600)).map(File::from)
    }

    /// Returns whether the name still refers to the open file.
    pub(super) fn is(&self, file: &File) -> Result<bool> {
        let open = fs::fstat(file).map_err(|e| self.error("stat it", e))?;
        let is_same = |named: Stat| (named.st_dev, named.st_ino) == (open.st_dev, open.st_ino);
        Ok(self.stat()?.is_some_and(is_same))
    }

    /// Removes anything but a directory.
    pub(crate) fn remove(&self) -> Result<()> {
        let removed = fs::unlinkat(&self.dir.file, &self.name, AtFlags::empty());
        removed.map_err(|e| self.error("remove it", e))
    }

    /// Removes the name if it still refers to the open file. Ignores failures.
    pub(super) fn remove_if(&self, file: &File) {
        if self.is(file).unwrap_or(false) {
            let _ = self.remove();
        }
    }

    /// Checks that a file may be placed here.
    ///
    /// # Errors
    /// `conflict` if this is a directory; `exists` if it is anything else and `force` is not set.
    pub(crate) fn ensure_replaceable(&self, force: bool) -> Result<()> {
        if self.expected.is_some() {
            return self.ensure_unchanged().map(drop);
        }
        match self.stat()?.as_ref().map(file_type) {
            Some(FileType::Directory) => Err(other_kind(&self.path(), "is a local directory")),
            Some(_) if !force => Err(exists(&self.path())),
            _ => Ok(()),
        }
    }

    /// Lets the owner write this name in an adopted directory. A failure shows in the write.
    pub(crate) fn prepare_change(&self) {
        if self.dir.unlocks_on_change.load(Ordering::Relaxed) {
            self.dir.make_writable();
        }
    }

    /// Creates a directory that will have `mode`, or opens the one that exists. Until it is
    /// finished, its owner may write in it, after [`prepare_change`](Self::prepare_change).
    ///
    /// An existing directory is adopted if it may come from an earlier download: it has that mode,
    /// but for the owner's bits. With `adopt_any`, its mode does not matter.
    ///
    /// # Errors
    /// `conflict` if the name is anything but a directory, even a link to one.
    pub(crate) fn make_dir(&self, mode: u16, adopt_any: bool) -> Result<MadeDir> {
        let writable = |mode: u32| mode & u32::from(MODE_BITS & !SET_ID_BITS) | OWNER_RWX;
        let wanted = writable(mode.into());
        if self.dir.unlocks_on_change.load(Ordering::Relaxed) && self.stat()?.is_none() {
            self.dir.make_writable();
        }
        let is_new = match fs::mkdirat(&self.dir.file, &self.name, Mode::from(wanted)) {
            Ok(()) => true,
            Err(Errno::EXIST) => false,
            Err(e) => return Err(self.error("make the directory", e)),
        };
        let (dir, refusal) = match self.open_dir() {
            Ok(dir) => (dir, None),
            Err(error) => (
                self.open_locked_dir().ok_or_else(|| error.clone())?,
                Some(error),
            ),
        };
        let stat = fs::fstat(&dir.file).map_err(|e| self.error("stat it", e))?;
        let found = stat.st_mode & u32::from(MODE_BITS);
        if is_new && found & !u32::from(SET_ID_BITS) != wanted {
            // Override the umask, as for files, but keep an inherited set-group-id bit.
            let mode = Mode::from(found & u32::from(SET_ID_BITS) | wanted);
            fs::fchmod(&dir.file, mode).map_err(|e| self.error("set the permissions", e))?;
        }
        let user = rustix::process::geteuid();
        let may_change = user.is_root() || user.as_raw() == stat.st_uid;
        let is_adopted = is_new || may_change && (adopt_any || writable(found) == wanted);
        if let Some(error) = refusal.filter(|_| !is_adopted) {
            return Err(error);
        }
        if is_adopted && !is_new && found & OWNER_RWX != OWNER_RWX {
            dir.unlocks_on_change.store(true, Ordering::Relaxed);
            // Without the right to search, not even its files can be compared.
            if found & 0o100 == 0 {
                dir.make_writable();
            }
        }
        Ok(MadeDir {
            dir,
            is_new,
            is_adopted,
        })
    }

    /// Opens the directory that exists here, without changing it.
    pub(crate) fn open_dir(&self) -> Result<Arc<Dir>> {
        match self.open(OFlags::RDONLY | OFlags::DIRECTORY) {
            Ok(file) => Ok(Dir::new(file, self.path())),
            Err(Errno::NOTDIR | Errno::LOOP) => {
                let found = match self.stat()?.as_ref().map(file_type) {
                    Some(FileType::Symlink) => "is a local symbolic link (not a directory)",
                    _ => "is a local file (not a directory)",
                };
                Err(other_kind(&self.path(), found))
            }
            Err(e) => Err(self.error("open the directory", e)),
        }
    }

    /// Returns `.NAME.TAG.dfs-part` in the same directory, truncating NAME if it is too long.
    pub(super) fn part(&self, tag: u64) -> Entry {
        let name = self.name.as_bytes();
        let kept_max = NAME_BYTES_MAX - 1 - TAG_BYTES - PART_SUFFIX.len() - STATE_SUFFIX.len();
        let mut end = name.len().min(kept_max);
        // Truncate at a UTF-8 character boundary, so that the name stays readable.
        while end > 0 && end < name.len() && (name[end] & 0xc0) == 0x80 {
            end -= 1;
        }
        let tag = format!(".{tag:016x}");
        self.sibling(&[b".", &name[..end], tag.as_bytes(), PART_SUFFIX])
    }

    /// Runs `create`, which makes the temporary name with this tag. If a killed process has left that
    /// name, removes it and tries again.
    pub(crate) fn replacing_part<T>(&self, tag: u64, create: impl Fn() -> Result<T>) -> Result<T> {
        match create() {
            Err(error) if error.code == Code::Exists && self.part(tag).remove().is_ok() => create(),
            created => created,
        }
    }

    /// Returns the entry of the same directory whose name consists of these parts.
    pub(super) fn sibling(&self, parts: &[&[u8]]) -> Entry {
        Entry::new(self.dir.clone(), OsString::from_vec(parts.concat()))
    }

    /// Renames this entry to another of the same directory.
    ///
    /// # Errors
    /// `exists` if the target exists and `force` is not set; `conflict` if it was inspected and has
    /// changed since.
    pub(super) fn rename_to(&self, target: &Entry, force: bool) -> Result<()> {
        let dir = &self.dir.file;
        let from = &self.name;
        let to = &target.name;
        if target.expected.is_some() {
            target.ensure_unchanged()?;
        }
        let renamed = if force || target.expected.is_some() {
            fs::renameat(dir, from, dir, to)
        } else {
            match fs::renameat_with(dir, from, dir, to, RenameFlags::NOREPLACE) {
                // The file system lacks `RENAME_NOREPLACE`. link(2) also fails if the name exists.
                Err(Errno::INVAL | Errno::NOSYS) => {
                    self.move_by_link(fs::linkat(dir, from, dir, to, AtFlags::empty()), to)
                }
                renamed => renamed,
            }
        };
        renamed.map_err(|e| match e {
            Errno::EXIST => exists(&target.path()),
            _ => target.error("rename to it", e),
        })
    }

    /// Makes this a further name of the file `first` in the same directory, through a temporary name.
    /// Fails like [`rename_to`](Self::rename_to).
    pub(crate) fn link_to(&self, first: &OsStr, tag: u64) -> Result<()> {
        let dir = &self.dir.file;
        let part = self.part(tag);
        self.prepare_change();
        let change = ExitGuard::begin();
        let linked = fs::linkat(dir, first, dir, &part.name, AtFlags::empty());
        linked.map_err(|e| self.error("link it", e))?;
        let temporary = part.clone();
        let cleanup = change.undone_by(move || drop(temporary.remove()));
        part.rename_to(self, false).map(|()| cleanup.cancel())
    }

    /// Completes a move, given the result of hard-linking this entry to the name `to`.
    fn move_by_link(&self, linked: rustix::io::Result<()>, to: &OsStr) -> rustix::io::Result<()> {
        let dir = &self.dir.file;
        match linked {
            // A crash before this leaves a part file with two links, which is never written again.
            Ok(()) => fs::unlinkat(dir, &self.name, AtFlags::empty()),
            Err(Errno::EXIST) => linked,
            // No hard links either. Only a file created between this check and the rename is lost.
            Err(_) => match fs::statat(dir, to, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => fs::renameat(dir, &self.name, dir, to),
                Err(e) => Err(e),
                Ok(_) => Err(Errno::EXIST),
            },
        }
    }

    pub(super) fn error(&self, verb: &str, source: impl Into<std::io::Error>) -> Error {
        local_io_error(verb, &self.path(), source)
    }
}

pub(super) fn file_type(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

/// Returns whether this is a file of that type with no other name. Only such a file may be changed,
/// because another name may be anywhere.
pub(super) fn is_sole(stat: &Stat, expected: FileType) -> bool {
    file_type(stat) == expected && stat.st_nlink == 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, symlink};

    #[test]
    fn long_names_are_truncated() {
        let entry = |name: &str| Entry::at(Path::new(name)).unwrap();
        assert_eq!(entry("x").part(10).name, ".x.000000000000000a.dfs-part");
        let part = entry(&"ä".repeat(127)).part(1).name.into_string().unwrap();
        assert!(part.len() + STATE_SUFFIX.len() <= NAME_BYTES_MAX);
    }

    #[test]
    fn existing_target_is_kept_without_hard_link_support() {
        let dir = tempfile::tempdir().unwrap();
        let [part, target] = ["part", "f"].map(|name| dir.path().join(name));
        let place = || {
            std::fs::write(&part, b"new").unwrap();
            let part = Entry::at(&part).unwrap();
            part.move_by_link(Err(Errno::NOTSUP), OsStr::new("f"))
        };
        place().unwrap();
        assert!(!part.exists());
        std::fs::write(&target, b"mine").unwrap();
        assert_eq!(place(), Err(Errno::EXIST));
        assert_eq!(std::fs::read(&target).unwrap(), b"mine");
    }

    #[test]
    fn a_link_to_a_directory_is_not_entered() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        symlink(dir.path(), &link).unwrap();
        let made = Entry::at(&link).unwrap().make_dir(0o755, true);
        assert_eq!(made.err().unwrap().code, Code::Conflict);
    }

    #[test]
    fn a_directory_that_is_swapped_for_a_link_redirects_nothing() {
        let root = tempfile::tempdir().unwrap();
        let [inside, moved, outside] = ["in", "moved", "out"].map(|name| root.path().join(name));
        let made = Entry::at(&inside).unwrap().make_dir(0o755, false).unwrap();
        std::fs::create_dir(&outside).unwrap();
        std::fs::rename(&inside, &moved).unwrap();
        symlink(&outside, &inside).unwrap();
        let below = made.dir.entry(&Name::parse("d").unwrap());
        below.make_dir(0o755, false).unwrap();
        assert!(moved.join("d").exists() && !outside.join("d").exists());
    }

    #[test]
    fn a_read_only_directory_is_writable_while_a_name_in_it_is_in_use() {
        let root = tempfile::tempdir().unwrap();
        let closed = root.path().join("closed");
        fs::mkdir(&closed, Mode::from(0o500)).unwrap();
        // Check the mode, because root could write to the directory anyway.
        let mode = || std::fs::metadata(&closed).unwrap().mode() & 0o777;
        let other = Entry::at(&closed).unwrap().make_dir(0o755, false).unwrap();
        assert_eq!((other.is_adopted, mode()), (false, 0o500));
        let made = Entry::at(&closed).unwrap().make_dir(0o500, false).unwrap();
        let entry = made.dir.entry(&Name::parse("f").unwrap());
        drop(made);
        assert_eq!(mode(), 0o500);
        entry.prepare_change();
        assert_eq!(mode(), 0o700);
        drop(entry);
        assert_eq!(mode(), 0o500);
    }
}
