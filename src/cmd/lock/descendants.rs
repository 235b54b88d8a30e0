//! Finds, reaps and terminates the descendants of this process.
//!
//! A process group would not do: a command must stay in the terminal's foreground group to read
//! from it, and any process can leave its group. A subreaper (prctl(2)) instead becomes the parent
//! of every orphan below it, so it has descendants exactly as long as it has children.

use dfs_core::error::{Error, Result};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval between checks whether the descendants have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long SIGKILL is repeated. It cannot end a process that is blocked in the kernel, or that
/// belongs to another user.
const KILL_WAIT_MAX: Duration = Duration::from_secs(5);

/// The status of a process that a signal has ended is this plus the signal's number, as in a shell.
const SIGNAL_STATUS_BASE: i32 = 128;

/// Returns the time since the host started, including suspensions. Unlike the clock of an `Env`, it
/// is the same in all processes.
pub fn boot_time() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    Duration::try_from(now).expect("the time since boot is not negative")
}

/// Makes this process the parent of all orphans below it.
pub fn adopt_orphans() -> Result<()> {
    set_child_subreaper(Some(getpid()))
        .map_err(|e| Error::failed(format!("cannot keep track of child processes ({e})")))
}

/// Reaps the children that have ended, and calls `ended` with the id and exit status of each.
/// Returns whether any child is left.
pub fn reap(mut ended: impl FnMut(Pid, u8)) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => {
                let signalled = status.terminating_signal().map(|n| SIGNAL_STATUS_BASE + n);
                let status = status.exit_status().or(signalled);
                ended(pid, status.map_or(1, |status| status as u8));
            }
            Err(Errno::CHILD) => return false,
            Ok(None) | Err(_) => return true,
        }
    }
}

/// Sends SIGTERM to all descendants, and SIGKILL to those that are left at `kill_at`, a
/// [`boot_time`]. Returns whether they have all ended.
pub async fn terminate(kill_at: Duration) -> bool {
    let are_left = || reap(|_, _| {});
    if are_left() && boot_time() < kill_at {
        // A stopped process handles SIGTERM only once it continues.
        signal_all(&[Signal::TERM, Signal::CONT]);
    }
    let give_up_at = kill_at.max(boot_time()) + KILL_WAIT_MAX;
    while are_left() {
        let now = boot_time();
        if now >= give_up_at {
            return false;
        }
        if now >= kill_at {
            // Repeated, because a process may have forked since the last scan.
            signal_all(&[Signal::KILL]);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    true
}

fn signal_all(signals: &[Signal]) {
    let found = descendants_of(getpid().as_raw_pid(), children_by_parent());
    for pid in found.into_iter().filter_map(Pid::from_raw) {
        for signal in signals {
            // The process may have ended. One that survives is noticed by `reap`.
            let _ = kill_process(pid, *signal);
        }
    }
}

fn children_by_parent() -> BTreeMap<i32, Vec<i32>> {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Some(pid) = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok())
            && let Ok(stat) = std::fs::read(entry.path().join("stat"))
            && let Some(parent) = parent_in(&String::from_utf8_lossy(&stat))
        {
            children.entry(parent).or_default().push(pid);
        }
    }
    children
}

/// Parses `PID (NAME) STATE PARENT …` (proc(5)). The name may contain anything.
fn parent_in(stat: &str) -> Option<i32> {
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_whitespace().nth(1)?.parse().ok()
}

/// Returns parents before their children, so that a shell cannot start its next command.
fn descendants_of(top: i32, mut children: BTreeMap<i32, Vec<i32>>) -> Vec<i32> {
    let mut found = children.remove(&top).unwrap_or_default();
    let mut next = 0;
    while let Some(pid) = found.get(next).copied() {
        found.extend(children.remove(&pid).unwrap_or_default());
        next += 1;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_cannot_hide_behind_its_name() {
        assert_eq!(parent_in("7 (a) S 1 (b) R 42 7 7 0"), Some(42));
    }

    #[test]
    fn only_descendants_are_found_and_parents_come_first() {
        let children = [(1, vec![5, 6]), (5, vec![9]), (6, vec![7]), (9, vec![2, 3])];
        assert_eq!(descendants_of(5, children.into()), [9, 2, 3]);
    }
}
