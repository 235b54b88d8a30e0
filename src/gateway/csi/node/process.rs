//! Starts, finds and stops the `dfs mount` process of a volume. It is no child of the plugin, and is known
//! by its standard error, which is the volume's log. A pod can imitate its arguments, but not that.

use super::host;
use super::volume::{Volume, VolumeFiles};
use crate::status::{Reply, cannot};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tonic::{Code, Status};

/// Threads of a mount's runtime. The default of one for each processor costs an idle volume memory.
const WORKER_THREADS: &str = "2";
/// What the rescue copies of a volume may take on the host. A pod can cause them at will.
const CONFLICTS_SIZE: &str = "1GiB";
const REATTACH: &str = "its certificate is not valid, as after a missed rotation of the CA; delete its \
    pods on this host, and create them again once its VolumeAttachment is gone";
/// How much of the log of a failed start is read.
const ERROR_BYTES_MAX: u64 = 4_096;

const STOP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Polls for the end of a process: 90 s, which is less than kubelet waits for a call.
const STOP_POLLS_MAX: u32 = 4_500;

/// The program that serves mounts.
pub(super) struct Program {
    pub path: PathBuf,
    pub hash: String,
    pub is_on_host: bool,
}

impl Program {
    /// Mounts a volume at its staging path, or takes its running mount over. Returns when it is ready.
    pub fn mount(&self, files: &VolumeFiles, volume: &Volume, is_takeover: bool) -> Reply<()> {
        let mut options = File::options();
        let log = options
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&files.log);
        let log = log.map_err(cannot("open", &files.log))?;
        let log_start = log.metadata().map_or(0, |it| it.len());
        let mut command = Command::new(&self.path);
        // The host's own settings may name another cluster.
        command.args([
            "mount",
            "--daemon",
            "--allow-other",
            "--config",
            "/dev/null",
        ]);
        command.args(volume.access.flags());
        command.args(is_takeover.then_some("--takeover"));
        command.arg("--identity").arg(&files.identity);
        command.arg("--log-file").arg(&files.log);
        command.arg("--conflicts-dir").arg(&files.conflicts);
        command.args(["--conflicts-size", CONFLICTS_SIZE]);
        command.arg("--").arg(&volume.id).arg(&volume.staging);
        command
            .env_clear()
            .env("HOME", &files.dir)
            .env("TOKIO_WORKER_THREADS", WORKER_THREADS);
        command.envs(std::env::var_os("DFS_LOG").map(|filter| ("DFS_LOG", filter)));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .process_group(0);
        if self.is_on_host {
            host::leave_container(&mut command, &files.name)?;
        }
        let status = command.status().map_err(cannot("start", &self.path))?;
        // These are the exit statuses of every dfs command.
        let code = match status.code() {
            Some(0) => return Ok(()),
            Some(3) => Code::NotFound,
            Some(4) => Code::FailedPrecondition,
            Some(5) => Code::PermissionDenied,
            Some(6) => Code::Unavailable,
            _ => Code::Internal,
        };
        let why = logged_since(&files.log, log_start).unwrap_or_default();
        let mut why = why.trim().to_owned();
        if code == Code::PermissionDenied {
            why = format!("{REATTACH}. The mount has logged: {why}");
        }
        let message = format!("{}: cannot mount ({status}): {why}", volume.id);
        Err(Status::new(code, message))
    }
}

/// Returns a process that serves a volume, or is about to.
pub(super) fn find(files: &VolumeFiles, volume: &Volume) -> Option<i32> {
    let last = volume.pid.filter(|pid| writes_to(*pid, &files.log));
    last.or_else(|| search(&files.log).next())
}

/// Asks the processes of a volume to unmount it and to commit its open files. A second request would
/// make them give those up.
pub(super) fn ask_to_stop(files: &VolumeFiles) {
    for pid in search(&files.log).filter_map(Pid::from_raw) {
        // It may have ended meanwhile.
        let _ = kill_process(pid, Signal::TERM);
    }
}

/// Waits for a change of a volume's process. Returns false if that takes too long.
pub(super) fn wait_until(condition: impl Fn() -> bool) -> bool {
    for _ in 0..STOP_POLLS_MAX {
        if condition() {
            return true;
        }
        std::thread::sleep(STOP_POLL_INTERVAL);
    }
    false
}

/// Returns the processes that have this log.
pub(super) fn search(log: &Path) -> impl Iterator<Item = i32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(move |pid| writes_to(*pid, log))
}

fn writes_to(pid: i32, log: &Path) -> bool {
    // The arguments come first, because the standard error of another process may be on a hung file system.
    let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let id = |path: &Path| path.metadata().map(|it| (it.dev(), it.ino())).ok();
    arguments
        .split(|&byte| byte == 0)
        .any(|it| it == log.as_os_str().as_bytes())
        && id(log).is_some_and(|log| id(Path::new(&format!("/proc/{pid}/fd/2"))) == Some(log))
}

fn logged_since(log: &Path, start: u64) -> std::io::Result<String> {
    let mut file = File::open(log)?;
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(ERROR_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
