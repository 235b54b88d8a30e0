//! The thread that waits for a request.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use fuser::Errno;
use tokio_util::sync::CancellationToken;

tokio::task_local! {
    static CURRENT: Caller;
}

/// Set if the kernel names callers in another pid namespace than that of this process.
static HAS_FOREIGN_PIDS: AtomicBool = AtomicBool::new(false);

/// The id of a thread in the mount's pid namespace.
pub type Pid = NonZeroU32;

/// The thread that made a request. Clones share its interrupt.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The local user that its file accesses are checked as.
    pub uid: u32,
    /// The local group likewise. The kernel does not send the supplementary groups.
    pub gid: u32,
    /// The id of the thread. `None`: the kernel itself, or any thread outside the mount's pid namespace.
    pub pid: Option<Pid>,
    /// Known only in a request that creates an entry.
    pub umask: u16,
    /// It belongs to the kernel's NFS server, which names files by handle and repeats no call.
    pub is_nfsd: bool,
    interrupt: CancellationToken,
    is_abandoned: Arc<AtomicBool>,
}

impl Caller {
    pub fn new(uid: u32, gid: u32, pid: u32) -> Caller {
        Caller {
            uid,
            gid,
            pid: Pid::new(pid),
            umask: 0,
            is_nfsd: false,
            interrupt: CancellationToken::new(),
            is_abandoned: Arc::default(),
        }
    }

    /// Returns the same caller with the umask that its request names.
    pub fn with_umask(self, umask: u32) -> Caller {
        let umask = umask as u16;
        Caller { umask, ..self }
    }

    /// Returns whether the caller is known to be this thread. Unknown threads are never the same.
    pub fn is(&self, thread: Option<Pid>) -> bool {
        self.pid.is_some() && self.pid == thread
    }

    /// Returns the thread's directory in `/proc`, if it has one there.
    pub fn proc_dir(pid: Option<Pid>) -> Option<PathBuf> {
        // A `/proc` of another pid namespace has other processes under the same numbers.
        static IS_OWN_PROC: LazyLock<bool> = LazyLock::new(|| {
            let own = PathBuf::from(std::process::id().to_string());
            std::fs::read_link("/proc/self").is_ok_and(|shown| shown == own)
        });
        let pid = pid.filter(|_| *IS_OWN_PROC && !HAS_FOREIGN_PIDS.load(Ordering::Relaxed))?;
        Some(format!("/proc/{pid}").into())
    }

    /// Records that the mount was made in another pid namespace, so no caller is found in `/proc`.
    pub fn ignore_proc() {
        HAS_FOREIGN_PIDS.store(true, Ordering::Relaxed);
    }

    /// Returns the same caller, which can also be interrupted by itself.
    pub fn for_attempt(&self) -> Caller {
        Caller {
            interrupt: self.interrupt.child_token(),
            ..self.clone()
        }
    }

    pub fn is_interrupted(&self) -> bool {
        self.interrupt.is_cancelled()
    }

    /// Runs the handler of this caller's request.
    pub fn scope<F: Future>(self, handler: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, handler)
    }

    /// Reads from the caller whose handler is running; `None` in the mount's background work.
    pub fn with_current<T>(read: impl FnOnce(&Caller) -> T) -> Option<T> {
        CURRENT.try_with(read).ok()
    }

    /// Returns whether the running handler serves the NFS server.
    pub fn is_nfsd() -> bool {
        Caller::with_current(|caller| caller.is_nfsd) == Some(true)
    }

    /// Records that the thread has received a signal.
    pub fn interrupt(&self) {
        self.interrupt.cancel();
    }

    /// Records that the thread gets an error instead of the result.
    pub fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::SeqCst);
    }

    /// Call this after a wait and before starting a change. Once a call has failed for its thread,
    /// a change would hit whatever has been done since.
    ///
    /// # Errors
    /// EINTR if the call was abandoned.
    pub fn ensure_waiting(&self) -> Result<(), Errno> {
        if self.is_abandoned.load(Ordering::SeqCst) {
            Err(Errno::EINTR)
        } else {
            Ok(())
        }
    }

    /// Completes once the thread has received any signal.
    pub async fn interrupted(&self) {
        self.interrupt.cancelled().await;
    }

    /// Runs `wait` until it completes, or drops it at any signal. For lock waits, which POSIX lets
    /// every signal interrupt.
    ///
    /// # Errors
    /// EINTR after a signal.
    pub async fn until_signal<T>(&self, wait: impl Future<Output = T>) -> Result<T, Errno> {
        tokio::select! {
            biased;
            value = wait => Ok(value),
            () = self.interrupted() => Err(Errno::EINTR),
        }
    }
}
