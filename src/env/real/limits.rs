//! The operating system's limits on this process. `cmd` checks them before it starts a runtime, so
//! that a limit is reported with its remedy, and not as a panic or a signal in the middle of work.

#![allow(unsafe_code, reason = "ignores a signal")]

use crate::real::procfs;
use dfs_core::config::units::exact_size;
use dfs_core::error::{Error, Result};
use dfs_core::limits::MIB;
use parking_lot::RwLock;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::path::{Path, PathBuf};

/// Open files that a node needs: 256 each for chunk writers, chunks and packs, and the rest for the
/// log, the databases and Raft snapshots.
pub const OPEN_FILES_MIN: u64 = 1_024;
/// Threads that a node needs besides one per processor. Its pools can work with one thread each,
/// and use more if they get them.
const EXTRA_THREADS_MIN: usize = 16;
/// The size of the largest file that every node writes, the reserve.
pub const FILE_BYTES_MIN: u64 = 256 * MIB;
/// The address space that a node needs. Its databases map terabytes, which use no memory.
pub const ADDRESS_SPACE_BYTES_MIN: u64 = 2 * crate::real::lmdb::META_MAP_BYTES as u64;

/// The limits of a process. `None`: unlimited, or for the memory, unknown.
pub struct Limits {
    pub open_files: Option<u64>,
    pub address_space_bytes: Option<u64>,
    pub file_bytes: Option<u64>,
    /// The machine's memory, or the limit of the control group if that is lower.
    pub memory_bytes: Option<u64>,
}

/// Returns the limits that apply to this process now.
pub fn current() -> Limits {
    Limits {
        open_files: getrlimit(Resource::Nofile).current,
        address_space_bytes: getrlimit(Resource::As).current,
        file_bytes: getrlimit(Resource::Fsize).current,
        memory_bytes: memory_bytes(),
    }
}

fn memory_bytes() -> Option<u64> {
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let total_kib = procfs::number(&read("/proc/meminfo".as_ref()), "MemTotal:", 10);
    let total = total_kib.and_then(|kib| kib.checked_mul(1_024));
    let files = memory_limit_files(&read("/proc/self/cgroup".as_ref()));
    let limits = files
        .iter()
        .filter_map(|file| read(file).trim().parse::<u64>().ok());
    limits.chain(total).min()
}

/// Returns the files with the limits of all enclosing control groups, given the text of
/// `/proc/self/cgroup`. Distributions with Linux 5.4 have the memory controller in cgroup v1.
fn memory_limit_files(groups: &str) -> Vec<PathBuf> {
    let v1 = groups.lines().find_map(|line| line.split_once(":memory:/"));
    let v2 = groups.lines().find_map(|line| line.strip_prefix("0::/"));
    let (root, own, name) = match v1 {
        Some((_, own)) => ("/sys/fs/cgroup/memory", own, "memory.limit_in_bytes"),
        None => ("/sys/fs/cgroup", v2.unwrap_or(""), "memory.max"),
    };
    let file = |group| Path::new(root).join(group).join(name);
    Path::new(own).ancestors().map(file).collect()
}

/// Prepares the process of a client.
///
/// # Errors
/// `failed` if it cannot start a thread.
pub fn prepare_client() -> Result<()> {
    ignore_file_size_signal();
    ensure_threads(1)
}

/// Prepares the process of a node, and raises its limit on open files as far as it may.
///
/// # Errors
/// `failed`, with the remedy, if a limit is too low for a node.
pub fn prepare_server() -> Result<()> {
    ignore_file_size_signal();
    raise_open_files()?;
    check_file_size()?;
    let processors = std::thread::available_parallelism().map_or(2, usize::from);
    ensure_threads(processors + EXTRA_THREADS_MIN)
}

/// Returns how many files the process may open beyond those that a node needs.
pub fn spare_open_files() -> u64 {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    limit.saturating_sub(OPEN_FILES_MIN)
}

/// Makes a write beyond the limit on file size fail, instead of killing the process.
fn ignore_file_size_signal() {
    // SAFETY: ignoring a signal installs no handler.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}

/// Raises the limit on open files as far as the process may.
///
/// # Errors
/// `failed`, with the remedy, if it is still too low for a node.
pub fn raise_open_files() -> Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    // If this fails, the current limit may still suffice.
    let _ = setrlimit(Resource::Nofile, Rlimit { current, maximum });
    match getrlimit(Resource::Nofile).current {
        Some(limit) if limit < OPEN_FILES_MIN => Err(Error::failed(format!(
            "the limit on open files is {limit}, and a node needs at least {OPEN_FILES_MIN}"
        ))
        .hint("raise it with `ulimit -n 65536`, or LimitNOFILE=65536 for systemd")),
        _ => Ok(()),
    }
}

fn check_file_size() -> Result<()> {
    let Some(limit) = getrlimit(Resource::Fsize).current else {
        return Ok(());
    };
    let limit_text = format!("the limit on file size is {}", exact_size(limit));
    let remedy = "lift it with `ulimit -f unlimited`, or LimitFSIZE=infinity for systemd";
    if limit < FILE_BYTES_MIN {
        return Err(Error::failed(format!("{limit_text}, too low for a node")).hint(remedy));
    }
    tracing::warn!("{limit_text}, and the node stops when its database reaches it; {remedy}");
    Ok(())
}

/// Checks that this many threads can run at once, by starting them. Several limits apply, and not
/// all of them can be queried.
fn ensure_threads(count: usize) -> Result<()> {
    let gate = RwLock::new(());
    std::thread::scope(|scope| {
        let closed = gate.write();
        let start = |_| std::thread::Builder::new().spawn_scoped(scope, || drop(gate.read()));
        let started: std::io::Result<Vec<_>> = (0..count).map(start).collect();
        drop(closed);
        // Unlike the end of the scope, a join waits until the thread has exited.
        started.map(|threads| threads.into_iter().for_each(|thread| drop(thread.join())))
    })
    .map_err(|e| {
        Error::failed(format!("cannot start threads ({e})")).hint(
            "raise the limit on processes (`ulimit -u`, or TasksMax= and LimitNPROC= for systemd) \
             or on address space (`ulimit -v`, or LimitAS=)",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_limits_are_found_in_both_versions_of_control_groups() {
        let at = |file| Path::new("/sys/fs/cgroup").join(file);
        let v2 = ["a/memory.max", "memory.max"];
        assert_eq!(memory_limit_files("0::/a\n"), v2.map(at));
        let v1 = [
            "memory/b/memory.limit_in_bytes",
            "memory/memory.limit_in_bytes",
        ];
        assert_eq!(memory_limit_files("5:memory:/b\n0::/a\n"), v1.map(at));
    }
}
