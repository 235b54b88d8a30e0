//! Identifies the process that holds a lock, so that another one can prove that it has ended.

use dfs_core::types::WallTime;
use dfs_env::real::procfs;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

/// What this machine knows about the holder of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    Running,
    Ended,
    /// It is on another machine, or in another container.
    Unknown,
}

/// A process. The first three fields are hashes, and 0 if they are not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ProcessIdentity {
    /// The machine id and the host name.
    pub machine: u64,
    /// The kernel's boot id.
    pub boot: u64,
    /// The boot id and the namespaces in which the next two fields are valid.
    pub namespace: u64,
    pub pid: u64,
    /// When it started, in clock ticks since the boot. Pids are reused.
    pub start_ticks: u64,
}

impl ProcessIdentity {
    /// Identifies this process.
    pub fn current() -> ProcessIdentity {
        let pid = u64::from(std::process::id());
        let boot_id = read("/proc/sys/kernel/random/boot_id");
        let start_ticks = state_and_start(pid).map(|(_, ticks)| ticks);
        // `/proc` may be that of another pid namespace.
        let has_own_proc = link("/proc/self") == pid.to_string() && start_ticks.is_some();
        let namespaces = link("/proc/self/ns/pid") + &link("/proc/self/ns/time");
        ProcessIdentity {
            machine: hash(&[&read("/etc/machine-id"), &host_name()]),
            boot: hash(&[&boot_id]),
            namespace: if has_own_proc {
                hash(&[&boot_id, &namespaces])
            } else {
                0
            },
            pid,
            start_ticks: start_ticks.unwrap_or(0),
        }
    }

    /// Returns whether the process, which ran at `seen`, still runs.
    pub fn liveness(&self, seen: WallTime) -> Liveness {
        let here = ProcessIdentity::current();
        if here.namespace != 0 && self.namespace == here.namespace {
            return self.local_liveness();
        }
        let is_known = ![here.machine, here.boot, self.boot].contains(&0);
        // The time guards against a clone of this machine that has kept its id and name.
        let boot_seconds = procfs::number(&read("/proc/stat"), "btime", 10).unwrap_or(0);
        let is_earlier_boot = self.boot != here.boot && seen.0 / 1_000 < boot_seconds as i64;
        if is_known && self.machine == here.machine && is_earlier_boot {
            return Liveness::Ended;
        }
        Liveness::Unknown
    }

    fn local_liveness(&self) -> Liveness {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        match state_and_start(self.pid) {
            Some((state, ticks)) if state != "Z" && ticks == self.start_ticks => Liveness::Running,
            Some(_) => Liveness::Ended,
            // `/proc` may hide the processes of other users.
            None if pid.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH)) => {
                Liveness::Ended
            }
            None => Liveness::Unknown,
        }
    }
}

/// Returns the host name, reduced to the characters that any file name may have.
pub(super) fn host_name() -> String {
    let mut name = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    name.retain(|c| c.is_ascii_alphanumeric() || c == '-' || c == '.');
    name
}

/// Returns fields 3 and 22 of proc_pid_stat(5).
fn state_and_start(pid: u64) -> Option<(String, u64)> {
    let stat = read(&format!("/proc/{pid}/stat"));
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    Some((fields.next()?.to_owned(), fields.nth(18)?.parse().ok()?))
}

fn hash(texts: &[&str]) -> u64 {
    if texts.iter().any(|text| text.trim().is_empty()) {
        return 0;
    }
    let hash = blake3::derive_key("dfs backup 1 lock holder", texts.concat().as_bytes());
    u64::from_le_bytes(*hash.first_chunk().expect("a hash has 32 bytes"))
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn link(path: &str) -> String {
    std::fs::read_link(path)
        .unwrap_or_default()
        .display()
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_has_ended_only_if_this_machine_can_prove_it() {
        let here = ProcessIdentity::current();
        let liveness = |change: fn(&mut ProcessIdentity), seen: i64| {
            let mut process = here;
            change(&mut process);
            process.liveness(WallTime(seen))
        };
        assert_eq!(liveness(|_| (), 0), Liveness::Running);
        assert_eq!(liveness(|it| it.start_ticks += 1, 0), Liveness::Ended);
        assert_eq!(liveness(|it| it.pid = 1 << 30, 0), Liveness::Ended);
        assert_eq!(liveness(|it| it.namespace ^= 1, 0), Liveness::Unknown);
        assert_eq!(
            liveness(|it| *it = ProcessIdentity::default(), 0),
            Liveness::Unknown
        );
        let other_boot = |it: &mut ProcessIdentity| {
            it.boot ^= 1;
            it.namespace ^= 1;
        };
        assert_eq!(liveness(other_boot, i64::MAX), Liveness::Unknown);
        assert_eq!(
            liveness(other_boot, 0) == Liveness::Ended,
            here.machine != 0
        );
    }
}
