//! Asks `/proc` whether a process still has a file open. FLUSH does not say whether it is the last.

use dfs_client::names;
use dfs_client::procfs;
use std::fs;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::kernel::{Caller, Pid};

/// Descriptors of one process that are examined. Shells and `dd` use the lowest ones.
const DESCRIPTORS_MAX: usize = 256;

/// Returns whether the process has a file with this inode number and name open for writing. Returns
/// false if that cannot be found out. Sends no request to a FUSE file system, and may block while the
/// process is in `execve`.
pub(super) fn is_writing(pid: Option<Pid>, inodes: [u64; 2], name: &str) -> bool {
    Caller::proc_dir(pid).is_some_and(|process| is_writing_in(&process, inodes, name))
}

fn is_writing_in(process: &Path, inodes: [u64; 2], name: &str) -> bool {
    let Ok(descriptors) = fs::read_dir(process.join("fdinfo")) else {
        return false;
    };
    descriptors.take(DESCRIPTORS_MAX).flatten().any(|entry| {
        let link = process.join("fd").join(entry.file_name());
        // Compare the name too, because other file systems have the same inode numbers.
        fs::read_link(&link).is_ok_and(|path| path.ends_with(names::to_local(name)))
            && fs::read_to_string(entry.path()).is_ok_and(|info| can_write(&info))
            && cached_inode(&link).is_some_and(|inode| inodes.contains(&inode))
    })
}

/// Returns whether the text of an `fdinfo` file is that of a descriptor that is open for writing.
fn can_write(info: &str) -> bool {
    let flags = procfs::number(info, "flags:", 8).and_then(|flags| i32::try_from(flags).ok());
    flags.is_some_and(|flags| flags & libc::O_ACCMODE != libc::O_RDONLY)
}

/// Returns an inode number from the kernel's cache; a GETATTR would wait for the FLUSH that asks.
/// FUSE honours the flag from Linux 4.16 on, whereas `fdinfo` has the number only from 5.14 on.
fn cached_inode(path: &Path) -> Option<u64> {
    let found = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::INO);
    found.ok().map(|found| found.stx_ino)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, symlink};

    #[test]
    fn a_writer_is_found_in_the_proc_of_linux_5_4() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name| dir.path().join(name);
        fs::create_dir(at("fd")).unwrap();
        fs::create_dir(at("fdinfo")).unwrap();
        fs::write(at("log"), "").unwrap();
        symlink(at("log"), at("fd/1")).unwrap();
        let inode = fs::metadata(at("log")).unwrap().ino();
        for (flags, writes) in [("0100001", true), ("02100002", true), ("0100000", false)] {
            let info = format!("pos:\t0\nflags:\t{flags}\nmnt_id:\t31\n");
            fs::write(at("fdinfo/1"), info).unwrap();
            assert_eq!(is_writing_in(dir.path(), [0, inode], "log"), writes);
            assert!(!is_writing_in(dir.path(), [0, inode + 1], "log"));
            assert!(!is_writing_in(dir.path(), [0, inode], "other"));
        }
    }
}
