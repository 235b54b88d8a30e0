//! Binds the mount of a volume to its targets, and removes mounts.

#![allow(unsafe_code, reason = "rustix lacks mount_setattr")]

use super::mount_table::{Mount, MountTable};
use super::volume::Target;
use crate::status::{Reply, cannot};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags, move_mount, open_tree, unmount};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use tonic::Status;

/// Puts the mount `source` on top of whatever is at `point`. It has its flags before it is visible.
pub(super) fn bind(source: &Mount, point: &Path, target: Target) -> Reply<()> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_SYMLINK_NOFOLLOW;
    let tree = open_tree(CWD, &source.point, flags).map_err(cannot("bind", &source.point))?;
    // If the mount has ended meanwhile, this is a directory of the host.
    let found = statx(
        &tree,
        "",
        AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC,
        StatxFlags::empty(),
    );
    let found = found.map_err(cannot("inspect", &source.point))?;
    if format!("{}:{}", found.stx_dev_major, found.stx_dev_minor) != source.device {
        return Err(Status::unavailable(
            "the mount of the volume has just ended",
        ));
    }
    restrict(&tree, target).map_err(cannot("set the flags of the mount", point))?;
    let moved = move_mount(
        &tree,
        "",
        CWD,
        point,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    );
    moved.map_err(cannot("mount", point))
}

/// Also takes the mount out of its peer group. A mount at one target would otherwise appear at all.
fn restrict(tree: &OwnedFd, target: Target) -> io::Result<()> {
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_NOSUID
            | libc::MOUNT_ATTR_NODEV
            | flag(target.is_read_only, libc::MOUNT_ATTR_RDONLY)
            | flag(target.no_exec, libc::MOUNT_ATTR_NOEXEC),
        attr_clr: 0,
        propagation: rustix::mount::MountPropagationFlags::PRIVATE.bits().into(),
        userns_fd: 0,
    };
    // SAFETY: the descriptor is open, the path is a C string, and the size is that of `attributes`.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            &raw const attributes,
            size_of_val(&attributes),
        )
    };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Removes the uppermost mount at `point`, even if it is in use.
pub(super) fn detach(point: &Path) -> Reply<()> {
    unmount(point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).map_err(cannot("unmount", point))
}

/// Removes all mounts of a volume at `point`.
///
/// # Errors
/// FAILED_PRECONDITION if anything else is mounted on top.
pub(super) fn detach_all(point: &Path, volume_id: &str) -> Reply<()> {
    let table = MountTable::own()?;
    if table
        .stack(point)
        .next()
        .is_some_and(|it| !it.is_of(volume_id))
    {
        let why = format!("{}: another file system is mounted there", point.display());
        return Err(Status::failed_precondition(why));
    }
    let mut own = table.stack(point).take_while(|it| it.is_of(volume_id));
    own.try_for_each(|_| detach(point))
}
