//! Evaluates the measurements of one machine and of the client's certificate. Does no I/O.

use super::finding::{Check, Finding, HERE, Level};
use dfs_core::config::units::{human_duration, human_size};
use dfs_core::limits::GIB;
use dfs_core::types::{Encryption, WallTime};
use dfs_env::real::limits::{ADDRESS_SPACE_BYTES_MIN, FILE_BYTES_MIN, OPEN_FILES_MIN};
use dfs_env::real::mounts::VOLATILE;
use dfs_net::SOCKET_BUFFER_BYTES;
use dfs_node::LOW_SPACE_BYTES;
use dfs_proto::{DirectoryFacts, EncryptionFacts, MachineFacts};
use std::time::Duration;

/// With fewer open files, the two gateways accept fewer than 4,096 connections each.
const OPEN_FILES_AMPLE: u64 = OPEN_FILES_MIN + 2 * 4_096;
/// With less, a few large transfers can exhaust the memory.
const MEMORY_BYTES_MIN: u64 = GIB;
/// Every write waits for a sync. A hard disk takes about 10 ms.
const SYNC_WARNING_US: u64 = 25_000;
const SYNC_PROBLEM_US: u64 = 250_000;
/// The same threshold as in `dfs status`.
const USED_WARNING_PERCENT: u64 = 85;
/// An identity is renewed four months before it expires, so less than this means that renewal fails.
const EXPIRY_WARNING: Duration = Duration::from_secs(30 * 24 * 3_600);
/// File systems that lack the locks, shared mappings or ordered syncs that a node needs.
const UNSUITABLE: [&str; 11] = [
    "nfs", "nfs4", "cifs", "smb3", "9p", "vfat", "exfat", "ntfs", "ntfs3", "fuse", "fuseblk",
];
const LOCAL_DISK_HINT: &str = "move the directory to ext4 or XFS on a local disk";

/// Evaluates the validity period of the client's certificate.
pub fn identity(user: &str, (from, until): (WallTime, WallTime), now: WallTime) -> Finding {
    let span = |time: WallTime| Duration::from_millis(time.0.abs_diff(now.0));
    let early = human_duration(span(from));
    let left = human_duration(span(until));
    let (level, state, hint) = if now.0 < from.0 {
        let hint = "this machine's clock is behind; correct it, and turn on NTP";
        (
            Level::Problem,
            format!("becomes valid only in {early}"),
            hint,
        )
    } else if now.0 > until.0 {
        let hint = "check this machine's clock; if it is right, run `dfs login` with a new token";
        (Level::Problem, format!("expired {left} ago"), hint)
    } else {
        let hint =
            "any other command renews it if the file is writable and the cluster has a quorum";
        let level = if span(until) < EXPIRY_WARNING {
            Level::Warning
        } else {
            Level::Ok
        };
        (level, format!("expires in {left}"), hint)
    };
    Check::Identity.finding(level, HERE, format!("the identity of {user} {state}"), hint)
}

/// Evaluates the socket buffers, which matter to clients and nodes.
pub fn buffers(subject: &str, facts: &MachineFacts) -> Option<Finding> {
    let got = facts.socket_buffer_bytes?;
    let wanted = SOCKET_BUFFER_BYTES as u64;
    let got_text = human_size(got);
    let wanted_text = human_size(wanted);
    if got >= wanted {
        return Some(Check::Buffers.ok(subject, format!("the socket buffers hold {got_text}")));
    }
    let message = format!("the socket buffers hold {got_text} instead of {wanted_text}");
    let hint = format!(
        "packets are dropped under load; run `sysctl -w net.core.rmem_max={wanted} \
         net.core.wmem_max={wanted}`, add that to /etc/sysctl.d/, and restart any node there"
    );
    Some(Check::Buffers.finding(Level::Warning, subject, message, &hint))
}

/// Evaluates what matters only to a node: limits, memory and directories.
pub fn for_node(subject: &str, facts: &MachineFacts) -> Vec<Finding> {
    let mut findings = limits(subject, facts);
    findings.extend(facts.memory_bytes.map(|bytes| {
        let level = if bytes < MEMORY_BYTES_MIN {
            Level::Warning
        } else {
            Level::Ok
        };
        let hint = "give a node at least 1GiB, or it may be killed under load";
        Check::Memory.finding(
            level,
            subject,
            format!("{} of memory", human_size(bytes)),
            hint,
        )
    }));
    for (path, directory) in &facts.directories {
        match directory {
            Ok(directory) => {
                findings.extend(file_system(subject, path, directory));
                findings.extend([
                    space(subject, path, directory),
                    sync(subject, path, directory),
                ]);
            }
            Err(error) => findings.push(Check::FileSystem.finding(
                Level::Problem,
                subject,
                format!("{path}: {}", error.message),
                "check that the disk is mounted, and look for its errors in `dmesg`",
            )),
        }
    }
    findings
}

/// Says what encrypts each directory, and warns if that contradicts the setting `encrypted_disks`.
pub fn encryption(subject: &str, facts: &EncryptionFacts) -> Vec<Finding> {
    let hint = "S3 reports all objects as encrypted; unless the hardware or the hypervisor encrypts \
                this disk, replace it with an encrypted one, or run `dfs config rm encrypted_disks`";
    let evaluate = |(path, found): &(String, Encryption)| {
        let message = match found {
            Encryption::DmCrypt => format!("{path} is encrypted by dm-crypt"),
            Encryption::Fscrypt => format!("{path} is encrypted by fscrypt"),
            Encryption::Absent(device) => format!("{path} reaches {device} unencrypted"),
            Encryption::Unknown(why) => format!("cannot tell whether {path} is encrypted ({why})"),
        };
        if facts.is_declared && matches!(found, Encryption::Absent(_)) {
            let message = format!("{message}, but encrypted_disks is yes");
            return Check::Encryption.finding(Level::Warning, subject, message, hint);
        }
        Check::Encryption.ok(subject, message)
    };
    facts.directories.iter().map(evaluate).collect()
}

fn limits(subject: &str, facts: &MachineFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut add = |is_problem: bool, message: String, hint: &str| {
        let level = if is_problem {
            Level::Problem
        } else {
            Level::Warning
        };
        findings.push(Check::Limits.finding(level, subject, message, hint));
    };
    if let Some(files) = facts.open_files.filter(|files| *files < OPEN_FILES_AMPLE) {
        let is_problem = files < OPEN_FILES_MIN;
        let effect = if is_problem {
            "too few for a node"
        } else {
            "which limits S3 and HTTP connections"
        };
        let hint = "start the node with `ulimit -n 65536`, or LimitNOFILE=65536 for systemd";
        add(
            is_problem,
            format!("at most {files} open files, {effect}"),
            hint,
        );
    }
    let address_space = facts.address_space_bytes;
    if let Some(bytes) = address_space.filter(|bytes| *bytes < ADDRESS_SPACE_BYTES_MIN) {
        let message = format!("at most {} of address space", human_size(bytes));
        let hint = "a node maps terabytes, which use no memory; start it with `ulimit -v \
                    unlimited`, or LimitAS=infinity for systemd";
        add(true, message, hint);
    }
    if let Some(bytes) = facts.file_bytes {
        let message = format!("files may not exceed {}", human_size(bytes));
        let hint = "the node stops when its database reaches that size; start it with `ulimit -f \
                    unlimited`, or LimitFSIZE=infinity for systemd";
        add(bytes < FILE_BYTES_MIN, message, hint);
    }
    if findings.is_empty() {
        let message = "open files, address space and file size are sufficient";
        findings.push(Check::Limits.ok(subject, message));
    }
    findings
}

fn file_system(subject: &str, path: &str, facts: &DirectoryFacts) -> Option<Finding> {
    let kind = facts.file_system.as_deref()?;
    // The type of a FUSE mount is `fuse.NAME`.
    let (level, effect) = match kind.split('.').next().unwrap_or(kind) {
        kind if VOLATILE.contains(&kind) => (Level::Problem, ", so a reboot loses it"),
        kind if UNSUITABLE.contains(&kind) => (Level::Problem, ", which can corrupt a database"),
        "overlay" => (Level::Warning, ", so it is lost with its container"),
        _ => (Level::Ok, ""),
    };
    let message = format!("{path} is on {kind}{effect}");
    Some(Check::FileSystem.finding(level, subject, message, LOCAL_DISK_HINT))
}

fn space(subject: &str, path: &str, facts: &DirectoryFacts) -> Finding {
    let total = facts.total_bytes;
    let free = facts.available_bytes;
    let (level, effect) = if free < LOW_SPACE_BYTES {
        (Level::Problem, ", too little to accept data")
    } else if total.saturating_sub(free) > total / 100 * USED_WARNING_PERCENT {
        (Level::Warning, "")
    } else {
        (Level::Ok, "")
    };
    let message = format!(
        "{path} has {} of {} free{effect}",
        human_size(free),
        human_size(total)
    );
    let hint = "free space on the disk or add a node; `dfs df` shows what dfs uses";
    Check::Space.finding(level, subject, message, hint)
}

fn sync(subject: &str, path: &str, facts: &DirectoryFacts) -> Finding {
    match &facts.sync_us {
        Ok(us) => Check::Fsync.finding(
            Level::above(*us, SYNC_WARNING_US, SYNC_PROBLEM_US),
            subject,
            format!("a sync in {path} takes {:.1} ms", *us as f64 / 1e3),
            "every write waits for a sync; use an SSD, and keep other busy programs off the disk",
        ),
        Err(error) => Check::Fsync.finding(
            Level::Problem,
            subject,
            format!("{path}: {}", error.message),
            "make the directory writable for the node's user, and look for disk errors in `dmesg`",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what is not ok on a good machine after a change.
    fn faults(change: impl FnOnce(&mut MachineFacts, &mut DirectoryFacts)) -> Vec<(Check, Level)> {
        let mut directory = DirectoryFacts {
            file_system: Some("xfs".into()),
            total_bytes: 100 * GIB,
            available_bytes: 50 * GIB,
            sync_us: Ok(900),
        };
        let mut facts = MachineFacts {
            socket_buffer_bytes: Some(8 << 20),
            open_files: Some(65_536),
            memory_bytes: Some(4 * GIB),
            ..MachineFacts::default()
        };
        change(&mut facts, &mut directory);
        facts.directories.push(("/d".into(), Ok(directory)));
        let all = for_node("n", &facts)
            .into_iter()
            .chain(buffers("n", &facts));
        let all = all.map(|finding| (finding.check, finding.result));
        all.filter(|(_, level)| *level != Level::Ok).collect()
    }

    #[test]
    fn each_fault_of_a_machine_gives_one_finding() {
        use Check::*;
        use Level::{Problem, Warning};
        assert_eq!(faults(|_, _| {}), []);
        for (found, expected) in [
            (faults(|m, _| m.open_files = Some(1_023)), (Limits, Problem)),
            (faults(|m, _| m.open_files = Some(1_024)), (Limits, Warning)),
            (
                faults(|m, _| m.address_space_bytes = Some(GIB)),
                (Limits, Problem),
            ),
            (faults(|m, _| m.file_bytes = Some(GIB)), (Limits, Warning)),
            (
                faults(|m, _| m.memory_bytes = Some(GIB / 2)),
                (Memory, Warning),
            ),
            (
                faults(|m, _| m.socket_buffer_bytes = Some(212_992)),
                (Buffers, Warning),
            ),
            (faults(|_, d| d.sync_us = Ok(40_000)), (Fsync, Warning)),
            (faults(|_, d| d.sync_us = Ok(400_000)), (Fsync, Problem)),
            (
                faults(|_, d| d.available_bytes = 10 * GIB),
                (Space, Warning),
            ),
            (faults(|_, d| d.available_bytes = GIB / 2), (Space, Problem)),
            (
                faults(|_, d| d.file_system = Some("tmpfs".into())),
                (FileSystem, Problem),
            ),
            (
                faults(|_, d| d.file_system = Some("fuse.sshfs".into())),
                (FileSystem, Problem),
            ),
        ] {
            assert_eq!(found, [expected]);
        }
    }

    #[test]
    fn only_a_plain_disk_that_is_declared_encrypted_gets_a_warning() {
        for (is_declared, found, expected) in [
            (true, Encryption::Absent("sda".into()), Level::Warning),
            (false, Encryption::Absent("sda".into()), Level::Ok),
            (true, Encryption::Unknown("why".into()), Level::Ok),
            (true, Encryption::DmCrypt, Level::Ok),
        ] {
            let directories = vec![("/d".into(), found)];
            let facts = EncryptionFacts {
                is_declared,
                directories,
            };
            assert_eq!(encryption("n", &facts)[0].result, expected);
        }
    }

    #[test]
    fn an_identity_is_good_until_a_month_before_its_end() {
        let day = |day: i64| WallTime(day * 86_400_000);
        let on = |today| identity("ann", (day(10), day(375)), day(today)).result;
        assert_eq!(
            [on(9), on(10), on(340), on(350), on(376)],
            [
                Level::Problem,
                Level::Ok,
                Level::Ok,
                Level::Warning,
                Level::Problem
            ]
        );
    }
}
