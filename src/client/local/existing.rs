//! Recognises the files that an earlier download placed, so that a tree needs no resume state.

use crate::local::attributes::{Attributes, Inode};
use crate::local::entry::{Entry, Fingerprint, file_type};
use crate::local::special::type_and_device;
use crate::transfer::report::NotKept;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, Content, FileInfo, Special};
use rustix::fs::{self, FileType, OFlags, Stat};
use std::fs::File;

impl Entry {
    /// If this is a copy of `file`, gives it the attributes and returns what it could not get.
    ///
    /// A copy has the file's type, size, modification time and content. A regular file without a
    /// hash is compared by the others alone, as rsync does, unless `strict` is set: then it has no
    /// copies. It has no other name, unless it `may_have_links`. Then it must have the mode already,
    /// and is not changed, because another name may be anywhere.
    pub(crate) fn keep_copy(
        &self,
        file: &FileInfo,
        attributes: &Attributes,
        strict: bool,
        may_have_links: bool,
    ) -> Result<Option<NotKept>> {
        let mtime = file.attrs.mtime;
        // Many file systems store less than nanoseconds.
        let Some(stat) = self.stat()?.filter(|it| it.st_mtime == mtime.seconds()) else {
            return Ok(None);
        };
        let is_linked = stat.st_nlink > 1;
        if is_linked && !(may_have_links && attributes.has_mode(stat.st_mode)) {
            return Ok(None);
        }
        let unchanged = is_linked.then(NotKept::default);
        if let Content::Special(special) = &file.content {
            let (file_type, _) = type_and_device(special);
            let keep =
                || unchanged.map_or_else(|| self.set_special_attributes(file_type, attributes), Ok);
            return self.is_special(&stat, special).then(keep).transpose();
        }
        let has_content = |open: &File| match file.hash() {
            Some(hash) => hash_of(open).is_ok_and(|found| found == hash),
            None => !strict && stat.st_mtime_nsec == u64::from(mtime.nanos()),
        };
        let Some(open) = self.open_regular(&stat, file.size).filter(has_content) else {
            return Ok(None);
        };
        let applied = unchanged.map_or_else(|| attributes.apply(Inode::Open(&open), 0), Ok);
        applied
            .map(Some)
            .map_err(|e| self.error("set the attributes", e))
    }

    fn is_special(&self, stat: &Stat, special: &Special) -> bool {
        let (expected, device) = type_and_device(special);
        file_type(stat) == expected
            && match special {
                Special::Symlink(target) => fs::readlinkat(&self.dir.file, &self.name, [])
                    .is_ok_and(|found| found.as_bytes() == target),
                _ => stat.st_rdev == device,
            }
    }

    /// Checks before opening, because a device must not be opened, and after, because the name may
    /// have been replaced.
    fn open_regular(&self, stat: &Stat, size: u64) -> Option<File> {
        let fits = file_type(stat) == FileType::RegularFile && stat.st_size as u64 == size;
        let open = fits.then(|| self.open(OFlags::RDONLY).ok())??;
        let now = fs::fstat(&open).ok()?;
        (Fingerprint::of(&now) == Fingerprint::of(stat)).then_some(open)
    }
}

/// Hashes a file from its current position on.
pub(super) fn hash_of(file: &File) -> std::io::Result<ChunkHash> {
    let hash = blake3::Hasher::new().update_reader(file)?.finalize();
    Ok(ChunkHash(*hash.as_bytes()))
}
