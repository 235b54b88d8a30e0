//! Reads what a local directory holds, and changes an entry only if it is still as it was read.
//!
//! POSIX has no conditional rename or unlink. So the check is a separate call right before the
//! change, and misses a write that lands between the two.

use crate::local::attributes::{Attributes, proc_path};
use crate::local::cleanup::Change;
use crate::local::entry::{Dir, Entry, Fingerprint, OWNER_RWX, file_type};
use crate::local::error::local_io_error;
use crate::local::existing::hash_of;
use crate::transfer::report::NotKept;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, Device, Gid, Kind, MODE_BITS, Special, Timestamp, Uid};
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

/// statfs(2) types that round times down, with the step in nanoseconds: FAT, exFAT, two drivers of
/// NTFS and two variants of SMB.
const TIME_STEPS: [(u32, u32); 6] = [
    (0x4d44, 2_000_000_000),
    (0x2011_bab0, 10_000_000),
    (0x5346_544e, 100),
    (0x7366_746e, 100),
    (0xff53_4d42, 100),
    (0xfe53_4d42, 100),
];

/// What [`Entry::inspect`] has found.
pub(crate) struct Found {
    pub(crate) kind: Kind,
    pub(crate) special: Option<Special>,
    pub(crate) size: u64,
    pub(crate) mtime: Timestamp,
    pub(crate) mode: u16,
    pub(crate) owner: (Uid, Gid),
    /// It is not a directory, and has hard links.
    pub(crate) has_other_names: bool,
}

impl Dir {
    /// Returns all names in byte order, which is the order of a listing in the cluster.
    pub(crate) fn names(&self) -> Result<Vec<OsString>> {
        let failed = |e| local_io_error("list it", &self.path, e);
        let mut names = Vec::new();
        for entry in fs::Dir::read_from(&self.file).map_err(failed)? {
            match entry.map_err(failed)?.file_name().to_bytes() {
                b"." | b".." => {}
                name => names.push(OsStr::from_bytes(name).to_owned()),
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    /// Returns the entry for one of its [`names`](Dir::names), or for a `Name`.
    pub(crate) fn child(self: &Arc<Dir>, name: OsString) -> Entry {
        Entry::new(self.clone(), name)
    }

    /// Lets the owner write in a read-only directory, until it is finished or dropped. A failure
    /// shows in the writes.
    pub(crate) fn make_writable(&self) {
        if let Ok(stat) = fs::fstat(&self.file)
            && stat.st_mode & OWNER_RWX != OWNER_RWX
        {
            let _ = self.unlock(stat.st_mode & u32::from(MODE_BITS));
        }
    }
}

impl Entry {
    /// Returns what is here; `None` if the name is free. Unless that is a directory, this entry may
    /// from now on replace, change or remove it for as long as it stays the same.
    pub(crate) fn inspect(&mut self) -> Result<Option<Found>> {
        let Some(stat) = self.stat()? else {
            return Ok(None);
        };
        let special = self.special(&stat)?;
        let is_dir = file_type(&stat) == FileType::Directory;
        let plain_kind = if is_dir { Kind::Dir } else { Kind::File };
        self.expected = (!is_dir).then(|| Fingerprint::of(&stat));
        Ok(Some(Found {
            kind: special.as_ref().map_or(plain_kind, Special::kind),
            special,
            size: stat.st_size as u64,
            mtime: Timestamp::new(stat.st_mtime, stat.st_mtime_nsec as u32).unwrap_or_default(),
            mode: stat.st_mode as u16 & MODE_BITS,
            owner: (Uid(stat.st_uid), Gid(stat.st_gid)),
            has_other_names: !is_dir && stat.st_nlink > 1,
        }))
    }

    /// Returns whether the name refers to the file with this metadata.
    pub(crate) fn holds(&self, meta: &Metadata) -> Result<bool> {
        let is_same = |stat: Stat| (stat.st_dev, stat.st_ino) == (meta.dev(), meta.ino());
        Ok(self.stat()?.is_some_and(is_same))
    }

    /// Opens a directory whose owner may not list it, and lets the owner in until it is finished or
    /// dropped. `None` if that is not the obstacle, or if this process cannot remove it.
    pub(crate) fn open_locked_dir(&self) -> Option<Arc<Dir>> {
        let file = self.open(OFlags::PATH | OFlags::DIRECTORY).ok()?;
        let mode = fs::fstat(&file).ok()?.st_mode & u32::from(MODE_BITS);
        if mode & OWNER_RWX == OWNER_RWX {
            return None;
        }
        let change = Change::begin();
        fs::chmod(proc_path(&file), Mode::from(mode | OWNER_RWX)).ok()?;
        let restore = change.undone_by(move || {
            let _ = fs::chmod(proc_path(&file), Mode::from(mode));
        });
        let dir = self.open_dir().ok()?;
        *dir.read_only.lock() = Some(restore);
        Some(dir)
    }

    fn special(&self, stat: &Stat) -> Result<Option<Special>> {
        let device = Device {
            major: fs::major(stat.st_rdev),
            minor: fs::minor(stat.st_rdev),
        };
        Ok(Some(match file_type(stat) {
            FileType::RegularFile | FileType::Directory => return Ok(None),
            FileType::Symlink => {
                let target = fs::readlinkat(&self.dir.file, &self.name, []);
                let target = target.map_err(|e| self.error("read the link", e))?;
                Special::Symlink(target.into_bytes().into())
            }
            FileType::Fifo => Special::Fifo,
            FileType::CharacterDevice => Special::CharDevice(device),
            FileType::BlockDevice => Special::BlockDevice(device),
            FileType::Socket | FileType::Unknown => Special::Socket,
        }))
    }

    /// Returns the precision of times in this entry's directory, in nanoseconds. 1 unless its file
    /// system is known to be coarser.
    pub(crate) fn time_step_ns(&self) -> u32 {
        let fs_type = fs::fstatfs(&self.dir.file).map_or(0, |found| found.f_type as u32);
        let known = TIME_STEPS.iter().find(|(known, _)| *known == fs_type);
        known.map_or(1, |(_, step)| *step)
    }

    /// Returns the hash of the regular file that was inspected.
    pub(crate) fn hash(&self) -> Result<ChunkHash> {
        let file = self.open(OFlags::RDONLY);
        let file = file.map_err(|e| self.error("open it", e))?;
        self.ensure_unchanged()?;
        hash_of(&file).map_err(|e| self.error("read it", e))
    }

    /// Sets the attributes of the file that was inspected, which must have no other name.
    pub(crate) fn set_attributes(&self, attributes: &Attributes) -> Result<NotKept> {
        let stat = self.ensure_unchanged()?;
        self.set_special_attributes(file_type(&stat), attributes)
    }

    /// Removes what was inspected: a file if it is unchanged, a directory if it is empty. Succeeds
    /// if it is gone already.
    pub(crate) fn remove_inspected(&self) -> Result<()> {
        if self.stat()?.is_none() {
            return Ok(());
        }
        if self.expected.is_some() {
            return self.ensure_unchanged().and_then(|_| self.remove());
        }
        match fs::unlinkat(&self.dir.file, &self.name, AtFlags::REMOVEDIR) {
            Err(Errno::NOTEMPTY | Errno::EXIST | Errno::NOTDIR) => Err(self.changed_error()),
            removed => removed.map_err(|e| self.error("remove the directory", e)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locked_directory_is_open_only_while_it_is_held() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("dir");
        fs::mkdir(&path, Mode::empty()).unwrap();
        let mode = || path.metadata().unwrap().mode() & 0o777;
        let dir = Entry::at(&path).unwrap().open_locked_dir().unwrap();
        assert_eq!((mode(), dir.names().unwrap().len()), (0o700, 0));
        drop(dir);
        assert_eq!(mode(), 0);

        let link = parent.path().join("link");
        fs::symlink(&path, &link).unwrap();
        assert!(Entry::at(&link).unwrap().open_locked_dir().is_none());
        fs::rmdir(&path).unwrap();
    }
}
