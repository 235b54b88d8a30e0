//! A node whose disk is full of small files. The disk is a tmpfs in a mount namespace of the node's
//! own, so the test is skipped where the system allows no user namespaces.

use crate::support::cluster::{Cluster, READY_WITHIN};
use crate::support::{Node, bytes, command_result, program, tree, until};
use rustix::fs::FallocateFlags;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

const MIB: u64 = 1 << 20;
/// The free space below which a node accepts no new data.
const LOW_SPACE_BYTES: u64 = 768 * MIB;
const FILE_BYTES: usize = 15 << 10;

/// A one-node cluster on a small disk.
struct SmallDisk {
    home: Cluster,
    node: Child,
    /// The disk's mount point, as seen from outside the namespace.
    disk: PathBuf,
}

impl SmallDisk {
    fn start(flush_after: &str) -> Option<SmallDisk> {
        let home = Cluster::empty(&[]);
        let mount = "mkdir -p disk && mount -t tmpfs -o size=1000m none disk";
        let in_namespace = |script: &str| {
            let mut command = Command::new("unshare");
            command.args(["-rm", "sh", "-c", script]).arg(program());
            let path = std::env::var_os("PATH").unwrap_or_default();
            command.env_clear().env("PATH", path).env("HOME", &home.dir);
            command
                .env("DFS_FLUSH_AFTER", flush_after)
                .current_dir(&home.dir);
            command
        };
        if !in_namespace(mount).status().is_ok_and(|it| it.success()) {
            eprintln!("SKIPPED: cannot mount a tmpfs");
            return None;
        }
        let serve =
            format!("{mount} && exec \"$0\" serve --data disk/n --listen 127.0.0.1:0 2>log");
        let mut node = in_namespace(&serve).stdout(Stdio::piped()).spawn().unwrap();
        let mut stdout = BufReader::new(node.stdout.take().unwrap());
        let mut line = String::new();
        stdout.read_line(&mut line).unwrap();
        assert!(line.starts_with("ready "), "{line:?}");
        let disk = format!("/proc/{}/cwd/disk", node.id()).into();
        Some(SmallDisk { home, node, disk })
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.home.path("log")).unwrap()
    }

    fn status_of(&self, args: &[&str]) -> i32 {
        command_result(self.home.command(args).output().unwrap()).status
    }

    fn database_bytes(&self) -> u64 {
        let data = self.disk.join("n/meta/data.mdb");
        data.metadata().unwrap().blocks() * 512
    }

    /// Lets another file take all but this much of the free space.
    fn leave(&self, free: u64) {
        let other = File::create(self.disk.join("other")).unwrap();
        // The node may still be allocating its next log segment.
        until(READY_WITHIN, "the space is taken", || {
            other.set_len(0).unwrap();
            let available = || rustix::fs::statvfs(&self.disk).map(|it| it.f_bavail * it.f_frsize);
            let taken = available().unwrap() - free;
            let allocated = rustix::fs::fallocate(&other, FallocateFlags::empty(), 0, taken);
            allocated.is_ok() && available() == Ok(free)
        });
    }

    fn put_small_files(&self, count: u64) {
        for number in 0..count {
            self.home
                .write(&format!("tree/{number}"), &bytes(number, FILE_BYTES));
        }
        assert_eq!(self.status_of(&["put", "-r", "tree", "/small"]), 0);
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.node.kill();
        let _ = self.node.wait();
    }
}

#[test]
fn removing_small_files_gives_a_full_node_its_space_back() {
    let Some(node) = SmallDisk::start("1s") else {
        return;
    };
    node.put_small_files(1_024);
    until(READY_WITHIN, "the files are flushed", || {
        node.database_bytes() >= 16 * MIB
    });
    node.leave(LOW_SPACE_BYTES - 4 * MIB);
    let put = ["put", "--overwrite", "tree/0", "/new"];
    until(READY_WITHIN, "the node is full", || {
        node.status_of(&put) == 9
    });
    assert_eq!(node.status_of(&["rm", "-r", "/small"]), 0);
    assert_eq!(node.status_of(&["gc", "--now"]), 0);
    until(READY_WITHIN, "the space is back", || {
        node.database_bytes() < 4 * MIB && node.status_of(&put) == 0
    });
    assert_eq!(node.status_of(&["fsck"]), 0);
}

/// The disk runs out in the middle of one of LMDB's writes.
#[test]
fn a_flush_that_fills_the_disk_is_repeated_once_there_is_space() {
    let Some(mut node) = SmallDisk::start("8s") else {
        return;
    };
    node.put_small_files(8);
    node.leave(16 << 10);
    until(READY_WITHIN, "the flush has failed, or came first", || {
        node.node.try_wait().unwrap().is_some()
            || node.log().contains("cannot commit")
            || node.database_bytes() > 8 * FILE_BYTES as u64
    });
    assert_eq!(node.node.try_wait().unwrap(), None, "{}", node.log());
    std::fs::remove_file(node.disk.join("other")).unwrap();
    until(READY_WITHIN, "the node takes a file", || {
        node.status_of(&["put", "--overwrite", "tree/0", "/new"]) == 0
    });
    assert_eq!(node.status_of(&["fsck"]), 0);
}

#[test]
fn a_restore_and_a_mirror_stop_at_a_full_cluster_and_complete_later() {
    let Some(target) = SmallDisk::start("1s") else {
        return;
    };
    let source = Node::start();
    std::fs::copy(target.disk.join("n/admin.dfs"), source.path("target.dfs")).unwrap();
    let dfs = |line: &str| {
        let mut command = source.command(&Vec::from_iter(line.split(' ')));
        // Each identity file has the address of its cluster.
        command_result(command.env_remove("DFS_CLUSTER").output().unwrap())
    };
    let copies = [
        "mirror --to target.dfs /t /mirrored",
        "--identity target.dfs backup restore repo latest dfs:/restored",
    ];
    let store = |name: &str, len: usize| {
        source.write(&format!("tree/{name}"), &bytes(1, len));
        dfs(&format!("put tree/{name} /t/")).ok();
        dfs("backup create /t repo").ok();
    };
    store("first", 10);
    for line in copies {
        dfs(line).ok();
    }
    store("small", FILE_BYTES);
    store("large", 600_000);

    let probe = || dfs("--identity target.dfs put --overwrite tree/small /probe").status;
    target.leave(LOW_SPACE_BYTES - 4 * MIB);
    until(READY_WITHIN, "the node is full", || probe() == 9);
    for line in copies {
        dfs(line).fails(9);
    }
    let snapshots = dfs("--identity target.dfs ls /mirrored/.snap").ok();
    assert_eq!(snapshots.lines().count(), 1);

    std::fs::remove_file(target.disk.join("other")).unwrap();
    until(READY_WITHIN, "the node has space", || probe() == 0);
    for (line, name) in copies.into_iter().zip(["mirrored", "restored"]) {
        dfs(line).ok();
        dfs(&format!("--identity target.dfs get -r /{name} {name}")).ok();
        assert!(tree(&source.path(name)) == tree(&source.path("tree")));
    }
}
