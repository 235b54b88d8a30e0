//! Executes operations as system calls, under the ids of a user.
//!
//! Linux keeps ids for each thread. The C library's functions change those of all threads, so this
//! file makes the system calls itself, and other tests are not affected.

use super::model::{
    Call, Entry, Failure, Kind, LINK_TARGET, SOME_TIME, User, Verdict, digest_of_acls,
};
use dfs_client::access::{Acl, AclKind};
use dfs_client::types::Replacement;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// The id that `setresuid` and `setresgid` leave as it is.
const UNCHANGED: libc::uid_t = libc::uid_t::MAX;
/// A directory beside the trees, in which all users may write.
const OPEN_DIR: &str = "open";

/// Makes `dir` the working directory of this thread, with a umask of 0.
///
/// # Errors
/// The thread cannot act as other users, or the file system has no extended attributes or ACLs.
pub fn enter(dir: &Path) -> io::Result<()> {
    // SAFETY: two system calls without pointers.
    unsafe {
        check(libc::unshare(libc::CLONE_FS).into())?;
        libc::umask(0);
    }
    std::env::set_current_dir(dir)?;
    fs::set_permissions(".", Permissions::from_mode(0o755))?;
    execute(".", &Call::SetAcl(AclKind::Default, None))?;
    execute(OPEN_DIR, &Call::Mkdir(0o777))?;
    for name in ["user.probe", "trusted.probe"] {
        execute(".", &Call::SetXattr(name, String::new()))?;
    }
    set_ids(1 << 30, &[1 << 30])?;
    set_ids(0, &[0])
}

fn check(result: libc::c_long) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}

/// An effective uid other than 0 also clears the thread's capabilities.
fn set_ids(uid: u32, gids: &[u32]) -> io::Result<()> {
    // SAFETY: `setgroups` reads `gids`, whose length it is given; the others take no pointers.
    unsafe {
        check(libc::syscall(libc::SYS_setresuid, UNCHANGED, 0, UNCHANGED))?;
        check(libc::syscall(
            libc::SYS_setgroups,
            gids.len(),
            gids.as_ptr(),
        ))?;
        check(libc::syscall(
            libc::SYS_setresgid,
            UNCHANGED,
            gids[0],
            UNCHANGED,
        ))?;
        check(libc::syscall(
            libc::SYS_setresuid,
            UNCHANGED,
            uid,
            UNCHANGED,
        ))?;
    }
    Ok(())
}

/// Executes an operation as `user`, on a path below the working directory.
pub fn run(user: &User, path: &str, call: &Call) -> Verdict {
    set_ids(user.uid, &user.gids).unwrap();
    let result = execute(path, call);
    set_ids(0, &[0]).unwrap();
    result.map_err(|error| match error.raw_os_error().unwrap() {
        libc::EACCES | libc::EPERM => Failure::Denied,
        libc::ENOENT | libc::ENODATA => Failure::NotFound,
        libc::EEXIST => Failure::Exists,
        libc::ENOTEMPTY => Failure::NotEmpty,
        libc::ENOTDIR | libc::EISDIR => Failure::WrongKind,
        libc::EINVAL => Failure::Invalid,
        _ => panic!("{path}: {call:?}: {error}"),
    })
}

/// Returns why `user` cannot move an entry to a directory that is open to all. Changes nothing.
pub fn try_move(user: &User, path: &str) -> Option<Failure> {
    let to = format!("{OPEN_DIR}/moved");
    let moved = run(user, path, &Call::Rename(to.clone(), Replacement::Never));
    moved.map(|_| fs::rename(to, path).unwrap()).err()
}

fn execute(path: &str, call: &Call) -> io::Result<String> {
    let write = |options: &mut OpenOptions, text: &str| {
        // Without O_CREAT for a file that exists, because of the sysctl `fs.protected_regular`.
        let options = options.create(fs::symlink_metadata(path).is_err());
        // SAFETY: a system call without pointers.
        let set_umask = |mask| unsafe { libc::umask(mask) };
        set_umask(0o022);
        let file = options.mode(0o666).open(path);
        set_umask(0);
        file?.write_all(text.as_bytes())
    };
    let mut open = OpenOptions::new();
    let done = match call {
        Call::Stat => return Ok(format!("{:?}", lstat(path)?)),
        Call::List => return Ok(names(path)?.join(" ")),
        Call::Read => return fs::read_to_string(path),
        Call::Create(mode) => {
            let open = open.write(true).create_new(true).mode((*mode).into());
            open.open(path).map(drop)
        }
        Call::Overwrite(text) => write(open.write(true).truncate(true), text),
        Call::Append(text) => write(open.append(true), text),
        Call::Mkdir(mode) => DirBuilder::new().mode((*mode).into()).create(path),
        Call::Symlink => std::os::unix::fs::symlink(LINK_TARGET, path),
        Call::Unlink => fs::remove_file(path),
        Call::Rmdir => fs::remove_dir(path),
        Call::Chmod(mode) => fs::set_permissions(path, Permissions::from_mode((*mode).into())),
        Call::Chown(uid, gid) => std::os::unix::fs::lchown(path, *uid, *gid),
        _ => return execute_raw(path, call),
    };
    done.map(|()| String::new())
}

/// Executes the operations that the standard library lacks.
fn execute_raw(path: &str, call: &Call) -> io::Result<String> {
    let c = |text: &str| CString::new(text).unwrap();
    let path = c(path);
    let here = libc::AT_FDCWD;
    let mut buffer = [0u8; 64];
    let path = path.as_ptr();
    // SAFETY: each string ends in NUL and outlives its call, and each buffer has the given length.
    let result = unsafe {
        match call {
            Call::Rename(to, replace) => {
                let to = c(to);
                let call = libc::SYS_renameat2;
                let flags = match replace {
                    Replacement::Never => libc::RENAME_NOREPLACE,
                    Replacement::Exchange => libc::RENAME_EXCHANGE,
                    _ => 0,
                };
                libc::syscall(call, here, path, here, to.as_ptr(), flags)
            }
            Call::Utimes => {
                let time = libc::timespec {
                    tv_sec: SOME_TIME,
                    tv_nsec: 0,
                };
                let times = [time; 2];
                libc::utimensat(here, path, times.as_ptr(), libc::AT_SYMLINK_NOFOLLOW).into()
            }
            Call::GetXattr(name) => {
                let name = c(name);
                let into = buffer.as_mut_ptr().cast();
                libc::lgetxattr(path, name.as_ptr(), into, buffer.len()) as libc::c_long
            }
            Call::SetXattr(name, value) => {
                let name = c(name);
                libc::lsetxattr(path, name.as_ptr(), value.as_ptr().cast(), value.len(), 0).into()
            }
            Call::RemoveXattr(name) => {
                let name = c(name);
                libc::lremovexattr(path, name.as_ptr()).into()
            }
            Call::SetAcl(kind, acl) => {
                let name = c(kind.xattr());
                match acl.as_ref().map(Acl::to_xattr) {
                    Some(value) => {
                        libc::lsetxattr(path, name.as_ptr(), value.as_ptr().cast(), value.len(), 0)
                            .into()
                    }
                    None => libc::lremovexattr(path, name.as_ptr()).into(),
                }
            }
            _ => unreachable!("the standard library has {call:?}"),
        }
    };
    Ok(String::from_utf8_lossy(&buffer[..check(result)?]).into_owned())
}

fn names(dir: &str) -> io::Result<Vec<String>> {
    let name = |entry: fs::DirEntry| entry.file_name().into_string().unwrap();
    let names = fs::read_dir(dir)?.map(|entry| entry.map(name));
    let mut names: Vec<String> = names.collect::<io::Result<_>>()?;
    names.sort();
    Ok(names)
}

fn acl(path: &str, kind: AclKind) -> Option<Vec<u8>> {
    let [path, name] = [path, kind.xattr()].map(|text| CString::new(text).unwrap());
    let mut value = [0u8; 1_024];
    // SAFETY: both strings end in NUL, and the buffer has the given length.
    let len = unsafe {
        libc::lgetxattr(
            path.as_ptr(),
            name.as_ptr(),
            value.as_mut_ptr().cast(),
            value.len(),
        )
    };
    Some(value[..usize::try_from(len).ok()?].to_vec())
}

pub fn lstat(path: &str) -> io::Result<Entry> {
    let found = fs::symlink_metadata(path)?;
    let (kind, size) = match (found.is_dir(), found.is_symlink()) {
        (true, _) => (Kind::Dir, 0),
        (_, true) => (Kind::Symlink, found.len()),
        _ => (Kind::File, found.len()),
    };
    Ok(Entry {
        kind,
        uid: found.uid(),
        gid: found.gid(),
        mode: (found.mode() & 0o7777) as u16,
        size,
        acls: digest_of_acls(AclKind::ALL.map(|kind| acl(path, kind))),
    })
}

/// Returns everything below a directory.
pub fn tree(top: &str) -> BTreeMap<String, Entry> {
    let mut tree = BTreeMap::new();
    let mut dirs = vec![top.to_owned()];
    while let Some(dir) = dirs.pop() {
        for name in names(&dir).unwrap() {
            let path = format!("{dir}/{name}");
            let entry = lstat(&path).unwrap();
            dirs.extend((entry.kind == Kind::Dir).then(|| path.clone()));
            tree.insert(path, entry);
        }
    }
    tree
}
