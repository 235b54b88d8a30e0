//! The local directory of a mount: whether it can be used, and how to detach from it.

use super::mount_table::{Mounted, mounted_at};
use crate::options::MountOptions;
use dfs_client::{Code, Env, Error, Result};
use rustix::fs::Access;
use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const DEVICE: &str = "/dev/fuse";
const MOUNT_TABLE: &str = "/proc/self/mountinfo";

/// The type of a dfs mount in the mount table.
const FILE_SYSTEM_TYPE: &str = "fuse.dfs";

/// How long the checks wait for a file system at or above the mount point.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// A local directory that is free to mount on.
#[derive(Clone, Debug)]
pub struct MountPoint(PathBuf);

impl MountPoint {
    /// Checks that `path` can be mounted on. Detaches a dfs mount there whose process has died.
    ///
    /// # Errors
    /// `not_found` if the directory is missing; `exists` if a FUSE file system is mounted on it; `usage`
    /// if it is no directory or contains the state or cache directory; `not_empty` if the mount would hide
    /// entries; `failed` or `denied` without FUSE.
    pub async fn prepare(env: &Env, path: &Path, options: &MountOptions) -> Result<MountPoint> {
        let given = path.to_owned();
        let options = options.clone();
        within_timeout(env, path, move || {
            check_device()?;
            let point = MountPoint(canonical(&given)?);
            point.make_free()?;
            point.check_directory(&options)?;
            if !options.allow_non_empty {
                point.check_empty()?;
            }
            Ok(point)
        })
        .await
    }

    /// Returns `path` if it has a dfs mount whose process is running. Fails like [`prepare`](Self::prepare).
    pub(super) async fn served(
        env: &Env,
        path: &Path,
        options: &MountOptions,
    ) -> Result<Option<MountPoint>> {
        let given = path.to_owned();
        let options = options.clone();
        within_timeout(env, path, move || {
            let point = MountPoint(canonical(&given)?);
            if point
                .mounted()?
                .is_none_or(|it| it.kind != FILE_SYSTEM_TYPE)
                || point.is_dead()
            {
                return Ok(None);
            }
            point.check_directory(&options)?;
            Ok(Some(point))
        })
        .await
    }

    /// Returns the absolute path, without symbolic links.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the uppermost file system on the directory.
    pub(super) fn mounted(&self) -> Result<Option<Mounted>> {
        let table = std::fs::read(MOUNT_TABLE).map_err(|e| Error::io("read", MOUNT_TABLE, &e))?;
        Ok(mounted_at(&table, &self.0))
    }

    /// Returns whether a FUSE file system on the directory has lost its process. Waits for a live one.
    pub(super) fn is_dead(&self) -> bool {
        rustix::fs::statfs(&self.0).err() == Some(Errno::NOTCONN)
    }

    /// Removes the uppermost file system from the directory, even if it is in use.
    pub(super) fn detach(&self) -> Result<()> {
        let flags = UnmountFlags::DETACH | UnmountFlags::NOFOLLOW;
        let detached = match rustix::mount::unmount(&self.0, flags) {
            Err(Errno::PERM) => self.detach_as_user(),
            other => other.map_err(io::Error::from),
        };
        detached.map_err(|e| Error::io("unmount", &self.0, &e))
    }

    fn detach_as_user(&self) -> io::Result<()> {
        let mut helper = Command::new("fusermount3");
        let output = helper.args(["-u", "-z", "--"]).arg(&self.0).output()?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            Ok(())
        } else {
            Err(io::Error::other(complaint.trim()))
        }
    }

    /// Other types may stay below the mount: autofs and the volumes of a container are meant to.
    fn make_free(&self) -> Result<()> {
        while let Some(Mounted { kind, .. }) = self.mounted()?
            && kind.split('.').next() == Some("fuse")
        {
            if kind != FILE_SYSTEM_TYPE || !self.is_dead() {
                let error = Error::new(Code::Exists, format!("already mounted ({kind})"));
                let hint = "unmount it with `fusermount3 -u`, choose another directory, or replace \
                            the process of a dfs mount with --takeover";
                return Err(error.at(self.0.display()).hint(hint));
            }
            self.detach()?;
            let path = self.0.display();
            tracing::warn!("{path}: detached a mount whose process had died");
        }
        Ok(())
    }

    /// A program that writes there while nothing is mounted gets no error, and a mount would hide its files.
    fn check_empty(&self) -> Result<()> {
        // Mounting needs no permission to list the directory.
        let first = self
            .0
            .read_dir()
            .ok()
            .and_then(|mut entries| entries.next()?.ok());
        let Some(entry) = first else {
            return Ok(());
        };
        let name = entry.file_name();
        let why = format!(
            "the mount point has local entries, such as `{}`",
            name.display()
        );
        let hint =
            "they are not in the cluster: move them away, or hide them with --allow-non-empty";
        Err(Error::new(Code::NotEmpty, why)
            .at(self.0.display())
            .hint(hint))
    }

    fn check_directory(&self, options: &MountOptions) -> Result<()> {
        let metadata = self.0.metadata().map_err(|e| cannot_use(&self.0, &e))?;
        if !metadata.is_dir() {
            return Err(Error::usage("the mount point is not a directory").at(self.0.display()));
        }
        // These directories need not exist yet.
        let existing = |dir: &Path| dir.ancestors().find_map(|it| it.canonicalize().ok());
        let is_covered = |dir: &&Path| existing(dir).is_some_and(|it| it.starts_with(&self.0));
        if let Some(dir) = options.cache_dir.as_deref().filter(is_covered) {
            let error = Error::usage("the mount would cover its cache directory").at(dir.display());
            return Err(error.hint("choose a --cache-dir outside the mount point"));
        }
        if let Some(dir) = options.export_dir.as_deref().filter(is_covered) {
            let error = Error::usage("the mount would cover its index").at(dir.display());
            return Err(error.hint("set XDG_STATE_HOME to a directory outside the mount point"));
        }
        match options.rescue_dirs.own().filter(is_covered) {
            None => Ok(()),
            Some(dir) => Err(Error::usage(format!(
                "the mount would cover {}, where it saves writes that the cluster does not accept",
                dir.display()
            ))
            .at(self.0.display())
            .hint("choose a --conflicts-dir outside the mount point")),
        }
    }
}

/// Runs checks of `path` that may block.
async fn within_timeout<T: Send + 'static>(
    env: &Env,
    path: &Path,
    checks: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let checked = tokio::time::timeout(CHECK_TIMEOUT, env.run_blocking(checks)).await;
    checked.unwrap_or_else(|_| {
        let error = Error::failed("a file system that is mounted there does not respond");
        let hint = "end it with `umount -f`, or write 1 to /sys/fs/fuse/connections/MINOR/abort \
                    (`findmnt -o TARGET,MAJ:MIN` shows the number)";
        Err(error.at(path.display()).hint(hint))
    })
}

fn check_device() -> Result<()> {
    let Err(errno) = rustix::fs::access(DEVICE, Access::READ_OK | Access::WRITE_OK) else {
        return Ok(());
    };
    let cause = format!("cannot use FUSE ({})", io::Error::from(errno));
    let error = match errno {
        Errno::ACCESS => Error::new(Code::Denied, cause).hint("its usual mode is 666"),
        _ => Error::failed(cause).hint(
            "run `modprobe fuse`; start a container with `--device /dev/fuse --cap-add SYS_ADMIN`",
        ),
    };
    Err(error.at(DEVICE))
}

fn canonical(path: &Path) -> Result<PathBuf> {
    // Strip a trailing slash, with which resolving the path would ask a dead mount for its
    // attributes.
    let path = PathBuf::from_iter(path.components());
    path.canonicalize().map_err(|e| cannot_use(&path, &e))
}

fn cannot_use(path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => Error::not_found("the mount point does not exist")
            .at(path.display())
            .hint("create it with `mkdir -p`"),
        _ => Error::io("use the mount point", path, error),
    }
}
