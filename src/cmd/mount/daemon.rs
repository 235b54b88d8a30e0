//! `dfs mount --daemon`. A process with threads cannot fork, so the command runs itself again, and
//! exits when that child is ready or has failed. Until then the child shares its terminal.

#![allow(
    unsafe_code,
    reason = "replaces standard error, and changes inherited descriptors"
)]

use crate::output::error::{Failure, Outcome};
use crate::support::context::env_var;
use dfs_core::config::state_dir;
use dfs_core::error::{Error, Result};
use rustix::fs::fstatfs;
use rustix::io::{FdFlags, fcntl_setfd};
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Set in the environment of the child.
const CHILD_VARIABLE: &str = "DFS_MOUNT_DAEMON";

/// The log in the state directory, unless `--log-file` is given.
const LOG_NAME: &str = "mount.log";

/// The type of a FUSE file system in statfs(2).
const FUSE_SUPER_MAGIC: u32 = 0x6573_5546;

pub fn is_child() -> bool {
    env_var(CHILD_VARIABLE).is_some()
}

/// Runs the command line `args` in the background, and passes on its ready line unless `quiet`.
/// mount(8) prints nothing on success.
///
/// # Errors
/// The exit status of a child that has failed. It has printed its error.
pub fn start(args: &[OsString], quiet: bool) -> Outcome {
    if std::process::id() == 1 {
        let why = "a daemon would be killed when process 1 of its container exits";
        return Err(Error::usage(why).hint("leave out --daemon").into());
    }
    let failed = |e: io::Error| Error::failed(format!("cannot start the daemon ({e})"));
    let mut command = Command::new(std::env::current_exe().map_err(failed)?);
    command.args(&args[1..]).env(CHILD_VARIABLE, "1");
    // systemd runs mount(8) without it, and the state directory is below it.
    if env_var("HOME").is_none() && rustix::process::getuid().is_root() {
        command.env("HOME", "/root");
    }
    withhold_mounted_files();
    let command = command.stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let mut output = BufReader::new(child.stdout.take().expect("standard output is a pipe"));
    let mut line = Vec::new();
    output.read_until(b'\n', &mut line).map_err(failed)?;
    if line.is_empty() {
        let status = child.wait().map_err(failed)?;
        return Err(match status.code().map(u8::try_from) {
            Some(Ok(code)) if code != 0 => Failure::Command(code, None),
            _ => Error::failed(format!("the daemon ended before it was ready ({status})")).into(),
        });
    }
    if quiet {
        Ok(())
    } else {
        io::stdout().write_all(&line).map_err(Failure::output)
    }
}

/// Keeps the child from inheriting descriptors on FUSE mounts. After a takeover from a shell that has a
/// file of the mount open, the daemon would keep its own mount busy for ever.
fn withhold_mounted_files() {
    let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten();
    let numbers = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    for number in numbers.filter(|number| *number > libc::STDERR_FILENO) {
        // SAFETY: it is listed as open, and this process has no other thread that could close it.
        let descriptor = unsafe { BorrowedFd::borrow_raw(number) };
        if fstatfs(descriptor).is_ok_and(|it| it.f_type as u32 == FUSE_SUPER_MAGIC) {
            // A failure leaves the descriptor inherited, which harms no data.
            let _ = fcntl_setfd(descriptor, FdFlags::CLOEXEC);
        }
    }
}

/// Opens the log of the daemon, by default in the state directory.
pub fn open_log(named: Option<PathBuf>) -> Result<File> {
    let path = match (named, state_dir(&env_var)) {
        (Some(path), _) => path,
        (None, Some(dir)) => {
            std::fs::create_dir_all(&dir).map_err(|e| Error::io("create", &dir, &e))?;
            dir.join(LOG_NAME)
        }
        (None, None) => {
            let error = Error::usage("no place for the log (HOME is not set)");
            return Err(error.hint("name one with --log-file"));
        }
    };
    let mut options = OpenOptions::new();
    let log = options.append(true).create(true).mode(0o600).open(&path);
    log.map_err(|e| Error::io("open the log", &path, &e))
}

/// Makes the child independent of its terminal and its working directory, and sends standard error to
/// `log`.
pub fn leave_terminal(log: &File) {
    let leave = || -> io::Result<()> {
        // SAFETY: both descriptors are open, and standard error stays open.
        if unsafe { libc::dup2(log.as_raw_fd(), libc::STDERR_FILENO) } < 0 {
            return Err(io::Error::last_os_error());
        }
        rustix::process::setsid()?;
        std::env::set_current_dir("/")
    };
    if let Err(error) = leave() {
        tracing::warn!(%error, "the mount may end with its terminal");
    }
}
