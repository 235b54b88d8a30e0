//! Tests of nodes on hosts with a bad disk, a wrong clock or no default route. The disk and route
//! tests need root. The clock tests need a C compiler and a dynamically linked binary (a debug
//! build). If a requirement is missing, the test prints that it was skipped and passes.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN, free_address};
use crate::support::host::{LoopDisk, can_mount};
use crate::support::{bytes, command_result, until};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Enough for a node's reserve and logs, and slightly more than the free space that it requires.
const DISK_MIB: u64 = 2_500;

const TEN_YEARS_DAYS: i64 = 3_652;

fn health(cluster: &Cluster) -> String {
    let ran = cluster.dfs(&["--json", "status"]);
    let status: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
    format!("{} {}", status["health"], status["reasons"])
}

/// Fills the file system until only `leave_mib` MiB are free.
fn fill(disk: &LoopDisk, leave_mib: u64) {
    let filler = disk.path().join("filler");
    let df = crate::support::host::run(
        "stat",
        &["-f", "-c", "%a %S", &disk.path().display().to_string()],
    );
    let numbers: Vec<u64> = (df.split_whitespace())
        .map(|n| n.parse().unwrap())
        .collect();
    let len = (numbers[0] * numbers[1]).saturating_sub(leave_mib << 20);
    let len = len.to_string();
    let filler = filler.display().to_string();
    crate::support::host::run("fallocate", &["-l", &len, &filler]);
}

/// Keeps a file system frozen until it is dropped. A process that waits for it cannot be killed.
struct Frozen(String);

impl Frozen {
    fn new(disk: &LoopDisk) -> Frozen {
        let path = disk.path().display().to_string();
        crate::support::host::run("fsfreeze", &["--freeze", &path]);
        Frozen(path)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        crate::support::host::run("fsfreeze", &["--unfreeze", &self.0]);
    }
}

/// Unlike a simulated disk, a real one also blocks threads and writes to mapped files.
#[test]
fn a_leader_on_a_frozen_file_system_names_its_disk_and_recovers() {
    if !can_mount() {
        eprintln!("SKIPPED: a hung disk needs root and loop devices");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let disk = LoopDisk::create(dir.path(), "frozen", DISK_MIB);
    let mut cluster = Cluster::empty(&[]);
    cluster.join();
    cluster.join();
    let hung = cluster.add("n2", &crate::support::cluster::free_address(), &[]);
    cluster.members[hung].data = disk.path().join("data");
    cluster.first_start(hung);
    cluster.until_clean();
    for group in ["0", "1"] {
        until(HEALTHY_WITHIN, "node 3 leads", || {
            cluster
                .dfs(&["shard", "transfer", group, "--to", "3"])
                .status
                == 0
        });
    }
    cluster.write("file", &bytes(1, 3_000_000));

    let frozen = Frozen::new(&disk);
    cluster.dfs_at(hung, &["put", "file", "/file"]).ok();
    cluster.dfs_at(hung, &["get", "/file", "copy"]).ok();
    until(
        HEALTHY_WITHIN,
        "the node itself names its disk first",
        || {
            let status = cluster.dfs_at(hung, &["status"]).stdout;
            status.contains("is yellow\n  [disk_hung] node 3: the disk of ")
        },
    );
    drop(frozen);
    cluster.until_health("green", HEALTHY_WITHIN);
}

/// Builds an `LD_PRELOAD` library that shifts the wall clock by `days`. Returns `None` if it cannot
/// be built or used.
fn clock_skew_library(dir: &Path, days: i64) -> Option<String> {
    let source = dir.join("clock.c");
    let text = format!(
        "#define _GNU_SOURCE\n#include <time.h>\n#include <unistd.h>\n#include <sys/syscall.h>\n\
        int clock_gettime(clockid_t id, struct timespec *t) {{\n\
        int r = syscall(SYS_clock_gettime, id, t);\n\
        if (r == 0 && id == CLOCK_REALTIME) t->tv_sec += {days}L * 86400;\n\
        return r; }}\n"
    );
    std::fs::write(&source, text).unwrap();
    let library = dir.join("clock.so").display().to_string();
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", "-o", &library])
        .arg(&source)
        .status();
    let links = Command::new("ldd")
        .arg(crate::support::program())
        .output()
        .ok()?;
    let dynamic = String::from_utf8_lossy(&links.stdout).contains("libc.so");
    (compiled.is_ok_and(|compiled| compiled.success()) && dynamic).then_some(library)
}

#[test]
fn a_node_serves_with_a_clock_ten_years_ahead() {
    check_clock_skew(TEN_YEARS_DAYS);
}

#[test]
fn a_node_serves_with_a_clock_ten_years_behind() {
    check_clock_skew(-TEN_YEARS_DAYS);
}

/// Restarts the leader with a clock that is off by `days`, and later with the correct clock.
fn check_clock_skew(days: i64) {
    let dir = tempfile::tempdir().unwrap();
    let Some(library) = clock_skew_library(dir.path(), days) else {
        eprintln!("SKIPPED: a wrong clock needs cc and a program that is linked dynamically");
        return;
    };
    let mut cluster = Cluster::start(3);
    cluster.write("tree/f", &bytes(1, 1_500_000));
    cluster.write("tree/g", &bytes(2, 900));
    cluster.dfs(&["put", "-q", "-r", "tree", "/before"]).ok();
    let skewed = cluster.leader(1);
    let others: Vec<_> = (0..3).filter(|index| *index != skewed).collect();
    cluster.kill(skewed);
    let address = cluster.members[skewed].address.clone();
    let data = format!("n{skewed}");
    let restarted = cluster.add(&data, &address, &[("LD_PRELOAD", &library)]);
    cluster.run(restarted);
    cluster
        .dfs_at(restarted, &["put", "-q", "-r", "tree", "/during"])
        .ok();
    cluster.assert_same_tree(others[1], "tree", "/during");
    // A login on the machine with the wrong clock yields a valid certificate.
    let mut login = cluster.command(&["--identity", "new.dfs", "login", "--data", &data]);
    command_result(login.env("LD_PRELOAD", &library).output().unwrap()).ok();
    cluster.dfs(&["--identity", "new.dfs", "ls", "/"]).ok();
    // By a client's clock that is so far ahead, the nodes' certificates have expired.
    let mut user = cluster.command_at(others[0], &["--timeout", "5s", "ls", "/"]);
    let output = user.env("LD_PRELOAD", &library).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if days > 0 {
        assert!(matches!(output.status.code(), Some(5 | 6)), "{stderr}");
        assert!(stderr.contains("clock"), "{stderr}");
    } else {
        assert!(output.status.success(), "{stderr}");
    }
    cluster.kill(restarted);
    cluster.run(skewed);
    cluster.until_health("green", HEALTHY_WITHIN);
    cluster.assert_same_tree(skewed, "tree", "/during");
    cluster.dfs(&["fsck"]).ok();
}

#[test]
fn a_cluster_that_was_created_with_a_wrong_clock_works_once_it_is_corrected() {
    for days in [TEN_YEARS_DAYS, -5 * TEN_YEARS_DAYS] {
        let dir = tempfile::tempdir().unwrap();
        let Some(library) = clock_skew_library(dir.path(), days) else {
            eprintln!("SKIPPED: a wrong clock needs cc and a program that is linked dynamically");
            return;
        };
        let mut cluster = Cluster::empty(&[]);
        let address = free_address();
        let wrong = cluster.add("n0", &address, &[("LD_PRELOAD", &library)]);
        cluster.run(wrong);
        cluster.kill(wrong);
        let corrected = cluster.add("n0", &address, &[]);
        cluster.run(corrected);
        cluster.dfs(&["mkdir", "/after"]).ok();
        cluster
            .dfs(&["--identity", "new.dfs", "login", "--data", "n0"])
            .ok();
        cluster.dfs(&["--identity", "new.dfs", "ls", "/after"]).ok();
        let health = health(&cluster);
        assert!(!health.contains("certificate"), "{health}");
    }
}

/// A client renews its certificate before it expires, through any node.
#[test]
fn any_command_renews_a_certificate_that_expires_soon() {
    let dir = tempfile::tempdir().unwrap();
    // By the client's clock, the certificate expires in two months.
    let Some(library) = clock_skew_library(dir.path(), 300) else {
        eprintln!("SKIPPED: a wrong clock needs cc and a program that is linked dynamically");
        return;
    };
    let cluster = Cluster::start(2);
    let token = cluster.token(&["--user", "bob"]);
    let bob = cluster.path("bob.dfs").display().to_string();
    let to = cluster.members[0].address.clone();
    cluster
        .dfs(&["--identity", &bob, "login", &to, "--token", &token])
        .ok();
    for index in 0..2 {
        let before = std::fs::read(&bob).unwrap();
        until(HEALTHY_WITHIN, "the certificate is renewed", || {
            let mut ls = cluster.command_at(index, &["--identity", &bob, "ls", "/"]);
            let output = ls.env("LD_PRELOAD", &library).output().unwrap();
            assert!(output.status.success(), "through {index}: {output:?}");
            std::fs::read(&bob).unwrap() != before
        });
    }
    cluster.dfs(&["--identity", &bob, "ls", "/"]).ok();
}

/// Two hosts without a default route. The first also has a network that the second cannot reach.
const NO_DEFAULT_ROUTE: &str = r#"
    mount -t tmpfs none /run
    ip netns add other
    ip link add private up type veth peer name unused
    ip link add storage up type veth peer name storage netns other
    ip link set lo up
    ip address add 10.1.0.1/24 dev private
    ip address add 10.9.0.1/24 dev storage
    ip -n other address add 10.9.0.2/24 dev storage
    ip -n other link set storage up
    ready() { until grep -qs ^ready "$1"; do sleep 0.05; done; }
    join() {
        nsenter --net=/run/netns/other "$DFS" serve --data n2 --join 10.9.0.1 --token "$token"
    }

    "$DFS" serve --data n1 --advertise 127.0.0.1:7440 >loopback &
    ready loopback
    token=$("$DFS" token create -q)
    join 2>&1 | grep 'node 1 advertises 127.0.0.1:7440'
    kill $! && wait $!

    "$DFS" serve --data n1 >first &
    ready first
    "$DFS" token create 2>&1 | grep 10.1.0.1:7440
    join >second &
    ready second
    "$DFS" node ls | grep 10.9.0.1:7440
"#;

#[test]
fn a_first_node_without_a_default_route_advertises_what_its_joiner_can_reach() {
    let dir = tempfile::tempdir().unwrap();
    let in_namespaces = |script: &str| {
        let mut command = Command::new("timeout");
        command
            .args(["-s", "KILL", "120", "unshare", "--net", "--pid"])
            .args(["--mount-proc", "--kill-child", "bash", "-euxc", script])
            .current_dir(dir.path())
            .env_clear()
            .env("HOME", dir.path())
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("DFS", crate::support::program());
        command_result(command.output().unwrap())
    };
    if in_namespaces("ip link add type veth").status != 0 {
        eprintln!("SKIPPED: network namespaces need root and `ip`");
        return;
    }
    in_namespaces(NO_DEFAULT_ROUTE).ok();
}

mod slow {
    use super::*;

    #[test]
    fn a_full_node_rejects_data_and_the_others_take_over() {
        if !can_mount() {
            eprintln!("SKIPPED: a full disk needs root and loop devices");
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let disk = LoopDisk::create(dir.path(), "small", DISK_MIB);
        let mut cluster = Cluster::empty(&[]);
        cluster.join();
        cluster.join();
        let full = cluster.add("n2", &free_address(), &[]);
        cluster.members[full].data = disk.path().join("data");
        cluster.first_start(full);
        cluster.until_clean();
        for at in 0..6u64 {
            cluster.write(
                &format!("tree/f{at}"),
                &bytes(at, [900, 90_000, 1_500_000][at as usize % 3]),
            );
        }
        cluster.dfs(&["put", "-q", "-r", "tree", "/before"]).ok();
        cluster.until_health("green", HEALTHY_WITHIN);

        // Make the full node the leader, the case in which it could reject writes for the entire
        // cluster.
        until(HEALTHY_WITHIN, "the node with the small disk leads", || {
            let leader = cluster.leader(1);
            if leader != full {
                cluster.stop(leader);
                cluster.run(leader);
                cluster.until_health("green", HEALTHY_WITHIN);
            }
            cluster.leader(1) == full
        });
        // First too little space for new data, then almost none.
        for (leave_mib, name) in [(500, "low"), (1, "none")] {
            let _ = std::fs::remove_file(disk.path().join("filler"));
            fill(&disk, leave_mib);
            until(HEALTHY_WITHIN, "the status reports the full disk", || {
                health(&cluster).contains("accepts no new data")
            });
            // A full disk is not corruption.
            let found = cluster.dfs(&["fsck"]);
            assert!(!found.stdout.contains("accepts no new data"), "{found:?}");
            let remote = format!("/{name}");
            for entry_node in 0..3 {
                let to = format!("{remote}{entry_node}");
                cluster
                    .dfs_at(entry_node, &["put", "-q", "-r", "tree", &to])
                    .ok();
                cluster.assert_same_tree((entry_node + 1) % 3, "tree", &to);
            }
            cluster.dfs(&["rm", "-r", &format!("{remote}0")]).ok();
            cluster
                .dfs_at(full, &["rm", "-r", &format!("{remote}1")])
                .ok();
            cluster.assert_same_tree(0, "tree", "/before");
        }
        assert_eq!(cluster.try_exit_status(full), None);
        std::fs::remove_file(disk.path().join("filler")).unwrap();
        cluster.until_health("green", Duration::from_secs(120));
        for reader in 0..3 {
            cluster.assert_same_tree(reader, "tree", "/before");
            cluster.assert_same_tree(reader, "tree", "/none2");
        }
        cluster.dfs(&["fsck"]).ok();
        drop(cluster);
    }
}
