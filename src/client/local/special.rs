//! Creates symbolic links and special files.

use crate::local::attributes::{Attributes, Inode};
use crate::local::cleanup::ExitGuard;
use crate::local::entry::{Entry, is_sole};
use crate::local::error::replaced_error;
use crate::transfer::report::NotKept;
use dfs_core::error::Result;
use dfs_core::types::Special;
use rustix::fs::{self, Dev, FileType, Mode, OFlags};
use rustix::io::Errno;

impl Entry {
    /// Places a link or special file here, through a temporary name with the tag `random`. Returns
    /// `None` if this process may not create devices, or the file system cannot hold special files.
    ///
    /// # Errors
    /// `exists` if the name exists and `force` is not set.
    pub(crate) fn place_special(
        &self,
        special: &Special,
        attributes: &Attributes,
        force: bool,
        random: u64,
    ) -> Result<Option<NotKept>> {
        let part = self.part(random);
        let change = ExitGuard::begin();
        let dir = &part.dir.file;
        let (file_type, device) = type_and_device(special);
        let made = match special {
            Special::Symlink(target) => fs::symlinkat(&target[..], dir, &part.name),
            _ => fs::mknodat(dir, &part.name, file_type, Mode::from(0o600), device),
        };
        match made {
            Err(Errno::PERM | Errno::NOTSUP) if file_type != FileType::Symlink => return Ok(None),
            made => made.map_err(|e| self.error("make it", e))?,
        }
        let temporary = part.clone();
        let cleanup = change.undone_by(move || drop(temporary.remove()));
        let not_kept = part.set_special_attributes(file_type, attributes)?;
        part.rename_to(self, force)?;
        cleanup.cancel();
        Ok(Some(not_kept))
    }

    /// Sets the attributes of a file of this type, without opening it.
    pub(super) fn set_special_attributes(
        &self,
        file_type: FileType,
        attributes: &Attributes,
    ) -> Result<NotKept> {
        let failed = |e| self.error("set the attributes", e);
        let file = self.open(OFlags::PATH).map_err(failed)?;
        if !is_sole(&fs::fstat(&file).map_err(failed)?, file_type) {
            return Err(replaced_error(&self.path()));
        }
        let inode = Inode::Special {
            entry: self,
            file: &file,
            is_link: file_type == FileType::Symlink,
        };
        attributes.apply(inode, 0).map_err(failed)
    }
}

pub(super) fn type_and_device(special: &Special) -> (FileType, Dev) {
    match special {
        Special::Symlink(_) => (FileType::Symlink, 0),
        Special::Fifo => (FileType::Fifo, 0),
        Special::Socket => (FileType::Socket, 0),
        Special::CharDevice(id) => (FileType::CharacterDevice, fs::makedev(id.major, id.minor)),
        Special::BlockDevice(id) => (FileType::BlockDevice, fs::makedev(id.major, id.minor)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;
    use std::os::unix::fs::{FileTypeExt, MetadataExt};

    #[test]
    fn attributes_go_to_the_link_and_not_to_its_target() {
        let dir = tempfile::tempdir().unwrap();
        let [file, name] = ["file", "name"].map(|name| dir.path().join(name));
        std::fs::write(&file, "mine").unwrap();
        let state = |meta: std::fs::Metadata| (meta.mode(), meta.mtime());
        let before = state(file.metadata().unwrap());
        let entry = Entry::at(&name).unwrap();
        let attributes = Attributes::sample(0o751);
        let link = Special::Symlink("file".into());
        entry.place_special(&link, &attributes, false, 1).unwrap();
        assert_eq!(name.symlink_metadata().unwrap().mtime(), -86_400);

        let place_fifo = |force| entry.place_special(&Special::Fifo, &attributes, force, 1);
        assert_eq!(place_fifo(false).unwrap_err().code, Code::Exists);
        place_fifo(true).unwrap();
        let fifo = name.symlink_metadata().unwrap();
        assert!(fifo.file_type().is_fifo());
        assert_eq!((fifo.mode() & 0o7777, fifo.mtime()), (0o751, -86_400));
        assert_eq!(state(file.metadata().unwrap()), before);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
