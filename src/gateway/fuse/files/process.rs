//! Asks `/proc` whether a process still has a file open. FLUSH does not say whether it is the last.

use std::fs;

/// Descriptors of one process that are examined. Shells and `dd` use the lowest ones.
const DESCRIPTORS_MAX: usize = 256;

/// Returns whether the process has a file with this inode number and name open for writing. Returns
/// false if that cannot be found out. Sends no request to any file system but `/proc`, and may block
/// while the process is in `execve`.
pub(super) fn is_writing(pid: u32, inodes: [u64; 2], name: &str) -> bool {
    let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fdinfo")) else {
        return false;
    };
    descriptors.take(DESCRIPTORS_MAX).flatten().any(|entry| {
        let info = fs::read_to_string(entry.path());
        let link = format!("/proc/{pid}/fd/{}", entry.file_name().display());
        // Other file systems have the same inode numbers, hence the name.
        info.is_ok_and(|info| written_inode(&info).is_some_and(|inode| inodes.contains(&inode)))
            && fs::read_link(link).is_ok_and(|path| path.ends_with(name))
    })
}

/// Returns the inode number in the text of an `fdinfo` file, if the descriptor is open for writing.
/// Linux has it from 5.14 on.
fn written_inode(info: &str) -> Option<u64> {
    let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
    let flags = i32::from_str_radix(field("flags:")?.trim(), 8).ok()?;
    let inode = field("ino:")?.trim().parse().ok()?;
    (flags & libc::O_ACCMODE != libc::O_RDONLY).then_some(inode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_descriptor_that_can_write_counts() {
        let info = |flags| format!("pos:\t0\nflags:\t{flags}\nmnt_id:\t31\nino:\t77\n");
        assert_eq!(written_inode(&info("0100001")), Some(77));
        assert_eq!(written_inode(&info("02100002")), Some(77));
        assert_eq!(written_inode(&info("0100000")), None);
        assert_eq!(written_inode("pos:\t0\nflags:\t01\n"), None);
    }
}
