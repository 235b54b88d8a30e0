//! [`Export`]: the state of a mount that the kernel's NFS server exports.

use super::index::PathIndex;
use super::searches::Searches;
use crate::kernel::{Caller, Pid};
use dfs_client::{Env, Error, procfs};
use fuser::Errno;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Threads whose kind is remembered, and for how long. Linux gives a pid to another thread only after it
/// has used all others.
const THREADS_MAX: usize = 4_096;
const THREAD_KNOWN_FOR: Duration = Duration::from_secs(1);
/// How long the server may take to change its write verifier after a failed commit.
const VERIFIER_CHANGE_MAX: Duration = Duration::from_secs(1);
/// How long an unmount waits for the local disk to take the last paths.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// While this is 1, the server grants NFSv4 delegations.
const LEASES_SETTING: &str = "/proc/sys/fs/leases-enable";
/// The name of the host's pid namespace: `PROC_PID_INIT_INO` of Linux.
const HOST_PID_NAMESPACE: &str = "pid:[4026531836]";

/// What an exported mount keeps for the NFS server.
pub struct Export {
    pub index: PathIndex,
    pub searches: Searches,
    env: Env,
    /// Whether each thread is the server's, and when that was read.
    threads: Cache<Option<Pid>, (bool, Duration)>,
    /// Until when the server's commits fail; `None`: from the next one on.
    verifier_outdated_until: Mutex<Option<Duration>>,
}

impl Export {
    /// Takes the local directory of the index. An earlier process may have lost uncommitted bytes, so the
    /// write verifier starts as outdated.
    ///
    /// # Errors
    /// `usage` if the threads of the server could not be told from programs.
    pub fn new(env: &Env, index_dir: PathBuf) -> Result<Export, Error> {
        let namespace = std::fs::read_link("/proc/self/ns/pid");
        if !namespace.is_ok_and(|it| it == Path::new(HOST_PID_NAMESPACE)) {
            let error = Error::usage("--export needs the pid namespace of the host, and its /proc");
            return Err(error.hint("mount outside the container, or start that with `--pid host`"));
        }
        if std::fs::read(LEASES_SETTING).is_ok_and(|value| value.starts_with(b"1")) {
            tracing::warn!(
                "NFSv4 clients with a delegation would miss changes from other machines; run \
                 `sysctl fs.leases-enable=0`"
            );
        }
        Ok(Export {
            index: PathIndex::new(env.clone(), index_dir),
            searches: Searches::default(),
            env: env.clone(),
            threads: Cache::new(THREADS_MAX),
            verifier_outdated_until: Mutex::new(None),
        })
    }

    /// Returns whether a thread belongs to the NFS server.
    pub fn is_nfsd(&self, thread: Option<Pid>) -> bool {
        let now = self.env.clock.now();
        let known = self.threads.get(&thread);
        if let Some((is_nfsd, _)) = known.filter(|(_, at)| now < *at + THREAD_KNOWN_FOR) {
            return is_nfsd;
        }
        // Not `stat`, which waits for an `execve` that may be waiting for this very request.
        let status =
            Caller::proc_dir(thread).and_then(|dir| std::fs::read(dir.join("status")).ok());
        let is_nfsd = status.is_some_and(|it| describes_nfsd(&String::from_utf8_lossy(&it)));
        self.threads.insert(thread, (is_nfsd, now));
        is_nfsd
    }

    /// Records that bytes are lost which the server may have acknowledged as unstable.
    pub fn outdate_verifier(&self) {
        *self.verifier_outdated_until.lock() = None;
    }

    /// Call it before a commit of the server.
    ///
    /// # Errors
    /// ETIMEDOUT while the write verifier is outdated. The server then takes a new one, and tells its
    /// client to try again. Each client that sees the new one sends its uncommitted bytes again.
    pub fn ensure_verifier_is_current(&self) -> Result<(), Errno> {
        let now = self.env.clock.now();
        let mut until = self.verifier_outdated_until.lock();
        if now < *until.get_or_insert(now + VERIFIER_CHANGE_MAX) {
            return Err(Errno::ETIMEDOUT);
        }
        Ok(())
    }

    /// Stores the paths that are still in memory.
    pub async fn close(&self) {
        // Without them, the next process needs a scan.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.index.flush()).await;
    }
}

/// Returns whether the text of `/proc/PID/status` is that of a kernel thread of the NFS server. A program
/// can choose its name, but not its parent.
fn describes_nfsd(status: &str) -> bool {
    const KTHREADD: u64 = 2;
    let name = status.lines().next();
    matches!(name, Some("Name:\tnfsd" | "Name:\tlockd"))
        && procfs::number(status, "PPid:", 10) == Some(KTHREADD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_program_can_pass_for_the_server() {
        let status =
            |name: &str, parent: u32| format!("Name:\t{name}\nPid:\t71\nPPid:\t{parent}\n");
        assert!(describes_nfsd(&status("nfsd", 2)));
        assert!(!describes_nfsd(&status("nfsd", 20)));
        assert!(!describes_nfsd(&status("loop0", 2)));
    }
}
