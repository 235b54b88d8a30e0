//! Recognises the files that an earlier download placed, so that a tree needs no resume state.

use crate::local::attributes::{Attributes, Inode};
use crate::local::entry::{Entry, is_sole};
use crate::local::special::type_and_device;
use crate::transfer::report::NotKept;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, Content, FileInfo, Special, Timestamp};
use rustix::fs::{self, FileType, OFlags, Stat};
use std::fs::File;

/// What a local file must have to count as a copy.
pub(crate) struct ExpectedFile<'a> {
    /// Bytes of a regular file.
    pub(crate) size: u64,
    pub(crate) mtime: Timestamp,
    /// Checks the content of a regular file that has the size.
    pub(crate) has_content: &'a dyn Fn(&File) -> bool,
    /// `None`: a regular file.
    pub(crate) special: Option<&'a Special>,
}

impl Entry {
    /// If this is a copy of `file`, gives it the attributes and returns what it could not get.
    ///
    /// A copy has the file's type, size, modification time and content, and no other name. A
    /// regular file without a hash is compared by the others alone, as rsync does, unless `strict` is
    /// set: then it has no copies.
    pub(crate) fn keep_copy(
        &self,
        file: &FileInfo,
        attributes: &Attributes,
        strict: bool,
    ) -> Result<Option<NotKept>> {
        let mtime = file.attrs.mtime;
        let has_content = |open: &File| match file.hash() {
            Some(hash) => hash_of(open).is_ok_and(|found| found == hash),
            None => {
                !strict
                    && fs::fstat(open)
                        .is_ok_and(|stat| stat.st_mtime_nsec == u64::from(mtime.nanos()))
            }
        };
        let expected = ExpectedFile {
            size: file.size,
            mtime,
            has_content: &has_content,
            special: match &file.content {
                Content::Special(special) => Some(special),
                _ => None,
            },
        };
        self.keep_if(&expected, attributes)
    }

    /// Like [`keep_copy`](Self::keep_copy), for a caller that checks the content itself.
    pub(crate) fn keep_if(
        &self,
        file: &ExpectedFile<'_>,
        attributes: &Attributes,
    ) -> Result<Option<NotKept>> {
        let Some(stat) = self.stat_if_modified_at(file.mtime)? else {
            return Ok(None);
        };
        if let Some(special) = file.special {
            let (file_type, _) = type_and_device(special);
            let keep = || self.set_special_attributes(file_type, attributes);
            return self.is_special(&stat, special).then(keep).transpose();
        }
        let Some(open) = self.open_regular(&stat, file.size).filter(file.has_content) else {
            return Ok(None);
        };
        let applied = attributes.apply(Inode::Open(&open), 0).map(Some);
        applied.map_err(|e| self.error("set the attributes", e))
    }

    /// Returns whether [`keep_if`](Self::keep_if) would keep this file, and changes nothing.
    pub(crate) fn is_copy(&self, file: &ExpectedFile<'_>) -> Result<bool> {
        let stat = self.stat_if_modified_at(file.mtime)?;
        Ok(stat.is_some_and(|stat| match file.special {
            Some(special) => self.is_special(&stat, special),
            None => self
                .open_regular(&stat, file.size)
                .is_some_and(|open| (file.has_content)(&open)),
        }))
    }

    fn stat_if_modified_at(&self, mtime: Timestamp) -> Result<Option<Stat>> {
        // Many file systems store less than nanoseconds.
        Ok(self.stat()?.filter(|stat| stat.st_mtime == mtime.seconds()))
    }

    fn is_special(&self, stat: &Stat, special: &Special) -> bool {
        let (file_type, device) = type_and_device(special);
        is_sole(stat, file_type)
            && match special {
                Special::Symlink(target) => fs::readlinkat(&self.dir.file, &self.name, [])
                    .is_ok_and(|found| found.as_bytes() == target),
                _ => stat.st_rdev == device,
            }
    }

    /// Checks before opening, because a device must not be opened, and after, because the name may
    /// have been replaced.
    fn open_regular(&self, stat: &Stat, size: u64) -> Option<File> {
        let fits =
            |stat: &Stat| is_sole(stat, FileType::RegularFile) && stat.st_size as u64 == size;
        let open = fits(stat).then(|| self.open(OFlags::RDONLY).ok())??;
        fits(&fs::fstat(&open).ok()?).then_some(open)
    }
}

/// Hashes a file from its current position on.
pub(super) fn hash_of(file: &File) -> std::io::Result<ChunkHash> {
    let hash = blake3::Hasher::new().update_reader(file)?.finalize();
    Ok(ChunkHash(*hash.as_bytes()))
}
