//! Creates a marker file in the directory of each open database when a memory fault (SIGSEGV or
//! SIGBUS) kills the process. Used by `LmdbEngine`.
//!
//! Only LMDB's C code can cause such a fault, by following a corrupt page out of its file. If the
//! marker exists, the next open validates all pages before LMDB uses them.

use std::ffi::{CString, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicPtr, Ordering};

const SIGNALS: [c_int; 2] = [libc::SIGSEGV, libc::SIGBUS];
/// Maximum number of watched databases. A node has two, and one for each chunk disk, which may be
/// draining to as many others. Any beyond the limit get no marker.
const MARKERS_MAX: usize = 8 + 2 * dfs_core::limits::DISKS_MAX;

/// Paths of the marker files; null entries are free.
static MARKERS: [AtomicPtr<c_char>; MARKERS_MAX] =
    [const { AtomicPtr::new(null_mut()) }; MARKERS_MAX];
/// The previously installed handler of each of [`SIGNALS`].
static PREVIOUS_HANDLERS: OnceLock<[libc::sigaction; SIGNALS.len()]> = OnceLock::new();

/// Keeps the marker path of an open database registered until it is dropped.
pub(super) struct FaultWatch {
    /// Index in [`MARKERS`]; `None` if the table was full.
    index: Option<usize>,
    /// Owns the string that the table entry points to.
    _path: CString,
}

/// Makes a memory fault create an empty file at the given path, until the result is dropped.
pub(super) fn watch(marker: &Path) -> FaultWatch {
    let path = CString::new(marker.as_os_str().as_bytes()).unwrap_or_default();
    let try_claim = |slot: &AtomicPtr<c_char>| {
        let new = path.as_ptr().cast_mut();
        let order = (Ordering::AcqRel, Ordering::Relaxed);
        slot.compare_exchange(null_mut(), new, order.0, order.1)
            .is_ok()
    };
    let index = MARKERS.iter().position(try_claim);
    PREVIOUS_HANDLERS.get_or_init(install);
    FaultWatch { index, _path: path }
}

impl Drop for FaultWatch {
    fn drop(&mut self) {
        if let Some(index) = self.index {
            MARKERS[index].store(null_mut(), Ordering::Release);
        }
    }
}

fn install() -> [libc::sigaction; SIGNALS.len()] {
    SIGNALS.map(|signal| {
        // SAFETY: all zeros is a valid `sigaction` (the default action, with an empty mask). Both
        // calls get pointers to live values or null. The handler makes only async-signal-safe
        // calls, on the alternate stack that the standard library sets up for each thread.
        unsafe {
            let mut previous: libc::sigaction = std::mem::zeroed();
            libc::sigaction(signal, std::ptr::null(), &raw mut previous);
            let mut ours: libc::sigaction = std::mem::zeroed();
            let handler: extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) = on_fault;
            ours.sa_sigaction = handler as libc::sighandler_t;
            ours.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            libc::sigaction(signal, &raw const ours, null_mut());
            previous
        }
    })
}

/// Creates the marker files, then restores the previous handler. The faulting access is retried
/// when this returns, so the previous handler sees the fault too.
extern "C" fn on_fault(signal: c_int, _: *mut libc::siginfo_t, _: *mut c_void) {
    for marker in &MARKERS {
        let path = marker.load(Ordering::Acquire);
        if !path.is_null() {
            // SAFETY: open and close are async-signal-safe. The path is a C string that lives until
            // its table entry is set to null. If another thread closes the database at this very
            // moment, the worst outcome is a wrong file name.
            unsafe {
                let flags = libc::O_CREAT | libc::O_WRONLY | libc::O_CLOEXEC;
                let fd = libc::open(path, flags, 0o600);
                if fd >= 0 {
                    libc::close(fd);
                }
            }
        }
    }
    let at = SIGNALS.iter().position(|other| *other == signal);
    // SAFETY: all zeros is the default action, which ends the process.
    let default = unsafe { std::mem::zeroed() };
    let previous = at.and_then(|at| PREVIOUS_HANDLERS.get()?.get(at));
    // SAFETY: `sigaction` is async-signal-safe, and gets a pointer to a live value and null.
    unsafe { libc::sigaction(signal, previous.unwrap_or(&default), null_mut()) };
}

#[cfg(test)]
mod tests {
    use crate::engine::{KvEngine, KvOp};
    use crate::real::lmdb::LmdbEngine;
    use dfs_core::error::Code;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    const DIR: &str = "DFS_TEST_FAULT";
    const MAP_BYTES: usize = 64 << 20;

    /// Sets the value length of every leaf node to 4 GiB, far more than the map size.
    fn corrupt_value_lengths(data: &std::path::Path) {
        let mut bytes = std::fs::read(data).unwrap();
        for page in bytes
            .chunks_mut(4_096)
            .filter(|page| page[10..12] == [2, 0])
        {
            let lower = usize::from(u16::from_le_bytes([page[12], page[13]]));
            for at in (16..lower).step_by(2) {
                let node = usize::from(u16::from_le_bytes([page[at], page[at + 1]]));
                page[node..node + 4].fill(0xff);
            }
        }
        std::fs::write(data, bytes).unwrap();
    }

    #[test]
    fn pages_are_validated_on_open_after_a_memory_fault() {
        let dir = tempfile::tempdir().unwrap();
        let put = |key: u32| KvOp::Put(key.to_be_bytes().to_vec().into(), vec![7; 100].into());
        let engine = LmdbEngine::open(dir.path(), MAP_BYTES).unwrap();
        engine.commit((0..5_000).map(put).collect()).unwrap();
        drop(engine);
        corrupt_value_lengths(&dir.path().join("data.mdb"));
        let child = Command::new(std::env::current_exe().unwrap())
            .args([
                "real::lmdb::fault::tests::reads_everything",
                "--exact",
                "--ignored",
            ])
            .env(DIR, dir.path())
            .output()
            .unwrap();
        let signal = child
            .status
            .signal()
            .expect("the child process is killed by a signal");
        assert!(super::SIGNALS.contains(&signal), "{signal}");
        let opened = LmdbEngine::open(dir.path(), MAP_BYTES);
        assert_eq!(opened.err().map(|error| error.code), Some(Code::Corrupt));
    }

    #[test]
    #[ignore = "crashes on purpose; the test above runs it as a child process"]
    fn reads_everything() {
        let dir = std::env::var(DIR).unwrap();
        let engine = LmdbEngine::open(dir.as_ref(), MAP_BYTES).unwrap();
        let all = engine.begin_read().unwrap();
        let mut sum = 0_u64;
        all.scan(&[], None, &mut |_, value| {
            sum += value.iter().map(|byte| u64::from(*byte)).sum::<u64>();
            true
        })
        .unwrap();
        panic!("reading all values did not crash (byte sum {sum})");
    }
}
