//! Membership tests with real processes: nodes leave, return, are lost, cloned or replaced.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN, command_in, copy_dir, free_address};
use crate::support::{CommandResult, bytes, command_result, until};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

/// Deadline for a drain, repair or backfill in a small cluster.
const MOVED_WITHIN: Duration = Duration::from_secs(120);

/// Creates inline, packed and large files in the local `tree` and uploads them to `/t`.
fn put_tree(cluster: &Cluster) {
    for (at, len) in [700, 60_000, 90_000, 1_300_000, 3_000_000]
        .into_iter()
        .enumerate()
    {
        cluster.write(&format!("tree/f{at}"), &bytes(at as u64 + 5, len));
    }
    cluster.dfs(&["put", "-q", "-r", "tree", "/t"]).ok();
}

/// Returns whether every chunk from `put_tree` has at least `copies` copies, and as many copies as
/// owners.
fn is_fully_replicated(cluster: &Cluster, copies: usize) -> bool {
    (1..5).all(|at| {
        let path = format!("/t/f{at}");
        let ran = cluster.dfs(&["--json", "ring", "locate", &path]);
        let found: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
        let chunks = found.as_array().cloned().unwrap_or_default();
        let complete = |chunk: &serde_json::Value| {
            let count = |name: &str| chunk[name].as_array().map_or(0, Vec::len);
            count("present") >= copies && count("present") == count("owners")
        };
        !chunks.is_empty() && chunks.iter().all(complete)
    })
}

/// Returns the `state` of a node in `dfs node ls`.
fn state_of(cluster: &Cluster, id: u64) -> String {
    let ran = cluster.dfs(&["--json", "node", "ls"]);
    let nodes: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
    let nodes = nodes.as_array().cloned().unwrap_or_default();
    let node = nodes.into_iter().find(|node| node["node"] == id);
    let state = node.and_then(|node| node["state"].as_str().map(str::to_owned));
    state.unwrap_or_default()
}

/// Returns the address that the cluster has for a node.
fn address_of(cluster: &Cluster, id: u64) -> String {
    let nodes = cluster.dfs_at(0, &["--json", "node", "ls"]).json();
    let node = nodes.as_array().unwrap().iter().find(|n| n["node"] == id);
    node.unwrap()["address"].as_str().unwrap().to_owned()
}

#[test]
fn a_wildcard_listener_advertises_the_address_that_its_peers_see() {
    let mut cluster = Cluster::start(1);
    cluster.write("f", &bytes(1, 200_000));
    cluster.dfs(&["put", "f", "/f"]).ok();
    let wildcard = "0.0.0.0:0";
    let index = cluster.add("n1", wildcard, &[]);
    cluster.first_start(index);
    // After a restart, the node picks its address from the peers that it knows. It gets a new port
    // here.
    for start in 0..2 {
        if start > 0 {
            cluster.members[index].address = wildcard.to_owned();
            cluster.run(index);
        }
        // The peer listens on loopback only, so the address of the default route is not chosen.
        let reported = address_of(&cluster, cluster.members[index].id);
        assert!(reported.starts_with("127.0.0.1:"), "{reported}");
        let log = cluster.log(index);
        assert!(log.contains(&format!("address={reported}")), "{log}");
        let warned = log.matches("--advertise HOST:PORT").count();
        assert_eq!(warned, start + 1, "{log}");
        cluster.members[index].address = reported;
        cluster.until_clean();
        cluster.dfs_at(index, &["get", "-f", "/f", "back"]).ok();
        assert!(std::fs::read(cluster.path("back")).unwrap() == bytes(1, 200_000));
        assert_eq!(cluster.stop(index), 0);
    }
}

#[test]
fn a_different_capacity_at_restart_is_logged_and_ignored() {
    let mut cluster = Cluster::empty(&[]);
    let index = cluster.add("n0", &free_address(), &[]);
    let weight = |cluster: &Cluster| {
        let nodes = cluster.dfs(&["--json", "node", "ls"]).json();
        nodes[0]["weight"].as_u64().unwrap()
    };
    let change = "`dfs node weight 1 20`";
    let mut reported = 0;
    // The capacity flag, the number of new warnings, and the resulting weight. Without the flag
    // there is no warning.
    let starts = [
        ("10GiB", 0, 10),
        ("20GiB", 1, 10),
        ("", 0, 10),
        ("20GiB", 0, 20),
    ];
    for (capacity, new_warnings, known) in starts {
        if known == 20 {
            cluster.dfs(&["node", "weight", "1", "20"]).ok();
        }
        if cluster.is_running(index) {
            assert_eq!(cluster.stop(index), 0);
        }
        let given = ["--capacity", capacity];
        cluster.run_with(index, if capacity.is_empty() { &[] } else { &given });
        reported += new_warnings;
        let log = cluster.log(index);
        assert_eq!(log.matches(change).count(), reported, "{capacity}: {log}");
        assert_eq!(weight(&cluster), known, "{capacity}");
    }
}

#[test]
fn a_drained_and_removed_node_exits_and_cannot_rejoin() {
    let mut cluster = Cluster::start(4);
    put_tree(&cluster);
    // Drain the leader, so that leadership has to move too.
    let leaving = cluster.leader(1);
    let id = cluster.members[leaving].id;
    let number = id.to_string();
    let early = cluster.dfs(&["--json", "node", "remove", &number]).error(4);
    let hint = early["hint"].as_str().unwrap().to_owned();
    assert!(hint.contains("drain"), "{early}");
    cluster.dfs(&["node", "drain", &number]).ok();
    // Drain a second node at once. The first is still in the ring, but must not be counted.
    let next = cluster.members[(leaving + 1) % 4].id.to_string();
    let rejected = cluster.dfs(&["node", "drain", &next]).fails(4);
    assert!(rejected.contains("2 nodes for 3 copies"), "{rejected}");
    until(MOVED_WITHIN, "the node is drained", || {
        state_of(&cluster, id) == "drained"
    });
    cluster.dfs(&["node", "remove", &number]).ok();
    // The removal is idempotent, so a caller that missed the response can retry.
    cluster.dfs(&["node", "remove", &number]).ok();
    cluster.dfs(&["node", "remove", "99"]).fails(3);
    // Until the removed node exits, it must not pass its peers' rejections on to clients as
    // `denied`.
    while cluster.try_exit_status(leaving).is_none() {
        let queried = cluster.dfs_at(leaving, &["--timeout", "1s", "node", "remove", "99"]);
        assert!([3, 6].contains(&queried.status), "{}", queried.stderr);
    }
    assert_eq!(
        cluster.wait_for_exit(leaving),
        5,
        "{}",
        cluster.log(leaving)
    );
    let output = cluster.log(leaving);
    assert!(output.contains("was removed from the cluster"), "{output}");

    let output = cluster.serve_fails(leaving, &[], 5);
    assert!(output.contains("was removed from the cluster"), "{output}");
    assert!(output.contains("join with an empty directory"), "{output}");
    for reader in (0..4).filter(|index| *index != leaving) {
        cluster.assert_same_tree(reader, "tree", "/t");
    }
    cluster.until_health("green", HEALTHY_WITHIN);
    assert!(is_fully_replicated(&cluster, 3));
    cluster.dfs(&["fsck"]).ok();
}

#[test]
fn a_wiped_node_joins_with_a_new_id_and_is_backfilled() {
    let mut cluster = Cluster::start(3);
    put_tree(&cluster);
    let lost = cluster.members[2].id;
    cluster.kill(2);
    std::fs::remove_dir_all(&cluster.members[2].data).unwrap();
    cluster.first_start(2);
    let new = cluster.members[2].id;
    assert!(new > lost, "{new} is not a new node id");
    cluster
        .dfs(&["node", "remove", "--force", &lost.to_string()])
        .ok();
    until(MOVED_WITHIN, "every chunk has three copies", || {
        is_fully_replicated(&cluster, 3)
    });
    cluster.until_health("green", MOVED_WITHIN);
    cluster.assert_same_tree(2, "tree", "/t");
    // The new node is a voter, so the cluster survives the loss of another node.
    cluster.kill(0);
    cluster.write("more", b"more");
    cluster.dfs(&["put", "more", "/more"]).ok();
    cluster.run(0);
    cluster.until_health("green", HEALTHY_WITHIN);
    cluster.dfs(&["fsck"]).ok();
}

#[test]
fn the_first_node_may_be_lost_once_there_are_three_voters() {
    let mut cluster = Cluster::empty(&[]);
    for _ in 0..3 {
        cluster.join();
    }
    until(HEALTHY_WITHIN, "three replicas of each group", || {
        let status = cluster.status();
        let groups = status["shards"].as_array().cloned().unwrap_or_default();
        let complete = |group: &serde_json::Value| group["replicas"].as_array().unwrap().len() == 3;
        groups.len() == 2 && groups.iter().all(complete)
    });
    let lost = cluster.members[0].id;
    cluster.kill(0);
    std::fs::remove_dir_all(&cluster.members[0].data).unwrap();
    // The other nodes can decrypt the CA key, so they can enroll the node again.
    cluster.first_start(0);
    assert!(cluster.members[0].id > lost);
    cluster
        .dfs(&["node", "remove", "--force", &lost.to_string()])
        .ok();
    cluster.until_health("green", MOVED_WITHIN);
}

#[test]
fn an_old_copy_of_a_data_directory_is_rejected() {
    let mut cluster = Cluster::start(3);
    put_tree(&cluster);
    assert_eq!(cluster.stop(2), 0);
    let data = cluster.members[2].data.clone();
    let copy = cluster.path("copy");
    copy_dir(&data, &copy);
    cluster.run(2);
    cluster.write("later", b"later");
    cluster.dfs(&["put", "later", "/later"]).ok();
    assert_eq!(cluster.stop(2), 0);
    std::fs::rename(&data, cluster.path("newest")).unwrap();
    copy_dir(&copy, &data);
    let output = cluster.serve_fails(2, &[], 5);
    assert!(output.contains("copy of its data directory"), "{output}");
    assert!(output.contains("use the newest copy"), "{output}");
    // Repeated restarts, as by a service manager, must not make the old copy look newer.
    for _ in 0..3 {
        let again = cluster.serve_fails(2, &[], 5);
        assert!(again.contains("copy of its data directory"), "{again}");
    }
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(cluster.path("newest"), &data).unwrap();
    cluster.run(2);
    cluster.until_health("green", HEALTHY_WITHIN);
    assert_eq!(cluster.dfs_at(2, &["cat", "/later"]).ok(), "later");
    // Peers may have just seen the node as starting, and back off briefly before they dial it
    // again.
    until(HEALTHY_WITHIN, "fsck is clean", || {
        cluster.dfs(&["fsck"]).status == 0
    });
}

/// Simulates a rack that moved to another network: no node is at the address that the others know.
#[test]
fn nodes_that_all_changed_address_reconnect_through_join() {
    let mut cluster = Cluster::start(3);
    put_tree(&cluster);
    for index in 0..3 {
        cluster.kill(index);
    }
    for member in &mut cluster.members {
        member.address = free_address();
    }
    let first = cluster.members[0].address.clone();
    cluster.run_without_waiting(0);
    for index in [1, 2] {
        cluster.run_with(index, &["--join", &first]);
    }
    cluster.until_health("green", HEALTHY_WITHIN);
    for index in 0..3 {
        cluster.assert_same_tree(index, "tree", "/t");
    }
    // From now on the nodes know each other's new addresses.
    cluster.kill(0);
    cluster.run(0);
    cluster.until_health("green", HEALTHY_WITHIN);
}

#[test]
fn a_clone_of_a_running_node_is_rejected() {
    let mut cluster = Cluster::start(3);
    put_tree(&cluster);
    assert_eq!(cluster.stop(2), 0);
    let data = cluster.members[2].data.clone();
    let clone = cluster.path("clone");
    copy_dir(&data, &clone);
    cluster.run(2);
    let index = cluster.add("clone", &free_address(), &[]);
    let output = cluster.serve_fails(index, &[], 5);
    assert!(output.contains("copy of its data directory"), "{output}");
    // The original is not disturbed.
    assert!(cluster.is_running(2));
    assert_eq!(state_of(&cluster, cluster.members[2].id), "online");
    cluster.assert_same_tree(2, "tree", "/t");
    cluster.until_health("green", HEALTHY_WITHIN);
    cluster.dfs(&["fsck"]).ok();
}

/// Snapshots of all nodes, and so of every leader, are started at once.
#[test]
fn snapshots_of_running_nodes_are_rejected() {
    let mut cluster = Cluster::start(3);
    let clones = [0, 1, 2].map(|index| {
        let name = format!("clone{index}");
        cluster.signal(index, "STOP");
        copy_dir(&cluster.members[index].data, &cluster.path(&name));
        cluster.signal(index, "CONT");
        cluster.add(&name, &free_address(), &[])
    });
    // Only the peers know where this original is now.
    cluster.kill(2);
    cluster.members[2].address = free_address();
    cluster.run(2);
    put_tree(&cluster);
    for clone in clones {
        cluster.run_without_waiting(clone);
    }
    for clone in clones {
        assert_eq!(cluster.wait_for_exit(clone), 5);
        let log = cluster.log(clone);
        assert!(log.contains("copy of its data directory"), "{log}");
    }
    for index in 0..3 {
        assert_eq!(cluster.try_exit_status(index), None);
        cluster.assert_same_tree(index, "tree", "/t");
    }
}

/// A clone replaces an original that does not respond. The original finds out even though its
/// connections stay open. The clone catches up on the data that it lacks.
#[test]
fn a_clone_supersedes_an_original_that_is_paused() {
    let mut cluster = Cluster::start(3);
    put_tree(&cluster);
    cluster.signal(2, "STOP");
    let data = cluster.members[2].data.clone();
    let clone = cluster.path("clone");
    copy_dir(&data, &clone);
    cluster.signal(2, "CONT");
    cluster.write("later", &vec![7; 300_000]);
    for name in 0..20 {
        cluster
            .dfs(&["put", "later", &format!("/later{name}")])
            .ok();
    }
    let index = cluster.add("clone", &free_address(), &[]);
    cluster.signal(2, "STOP");
    cluster.run(index);
    cluster.signal(2, "CONT");
    assert_eq!(cluster.wait_for_exit(2), 5);
    cluster.until_health("green", HEALTHY_WITHIN);
    cluster.assert_same_tree(index, "tree", "/t");
    assert_eq!(
        cluster.dfs_at(index, &["cat", "/later19"]).ok().len(),
        300_000
    );
    cluster.dfs(&["fsck"]).ok();
}

/// A writer and a reader that run while nodes join and leave. Both panic on any error.
struct Workload {
    dir: PathBuf,
    /// Addresses of the current nodes. The read lock is held while a command uses one, so that
    /// nodes are only removed between commands.
    nodes: RwLock<Vec<String>>,
    /// Number of files written: `w/f0` and so on locally, with the same contents in `/w`.
    written: AtomicU64,
    read: AtomicU64,
    stop: AtomicBool,
}

impl Workload {
    /// Runs a command that is given one node's address and discovers the others through it.
    fn dfs(&self, node: &str, args: &[&str]) -> CommandResult {
        let mut command = command_in(&self.dir, args);
        command
            .env("DFS_CLUSTER", node)
            .env("XDG_STATE_HOME", self.dir.join(format!("state-{node}")));
        command_result(command.output().unwrap())
    }

    fn assert_same_file(&self, node: &str, number: u64, back: &str) {
        let local = format!("w/f{number}");
        let remote = format!("/w/f{number}");
        self.dfs(node, &["get", "-q", "-f", &remote, back]).ok();
        let [wanted, found] = [&local, back].map(|file| std::fs::read(self.dir.join(file)));
        assert!(wanted.unwrap() == found.unwrap(), "{remote} at {node}");
    }

    /// Uploads files in a loop and reads each one back through another node.
    fn write(&self) {
        while !self.stop.load(Ordering::SeqCst) {
            let number = self.written.load(Ordering::SeqCst);
            let len = [900, 60_000, 300_000, 1_300_000][number as usize % 4];
            let local = format!("w/f{number}");
            let remote = format!("/w/f{number}");
            std::fs::write(self.dir.join(&local), bytes(number + 100, len)).unwrap();
            let nodes = self.nodes.read().unwrap();
            let [through, other] = [0, 1].map(|next| (number as usize + next) % nodes.len());
            self.dfs(&nodes[through], &["put", "-q", &local, &remote])
                .ok();
            self.assert_same_file(&nodes[other], number, "written-back");
            self.written.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Reads the first files and the newest file in a loop.
    fn read(&self) {
        while !self.stop.load(Ordering::SeqCst) {
            let round = self.read.fetch_add(1, Ordering::SeqCst);
            let written = self.written.load(Ordering::SeqCst);
            let nodes = self.nodes.read().unwrap();
            let node = &nodes[round as usize % nodes.len()];
            if round.is_multiple_of(4) {
                let listed = self.dfs(node, &["ls", "/w"]).ok().lines().count();
                assert!(listed as u64 >= written, "{listed} of {written} at {node}");
            } else {
                self.assert_same_file(
                    node,
                    [round % 4, written - 1][round as usize % 2],
                    "read-back",
                );
            }
        }
    }

    /// Waits until both the writer and the reader have made progress.
    #[track_caller]
    fn wait_for_progress(&self) {
        let counts = || [&self.written, &self.read].map(|count| count.load(Ordering::SeqCst));
        let [written, read] = counts();
        until(
            HEALTHY_WITHIN,
            "the writer and the reader make progress",
            || {
                let now = counts();
                now[0] > written + 1 && now[1] > read + 1
            },
        );
    }
}

/// Any node can serve the request, including one without a replica of the root group.
#[test]
fn a_node_without_a_replica_of_the_root_group_knows_the_users() {
    let cluster = Cluster::start(4);
    let status = cluster.status();
    let root = status["shards"][0]["replicas"].as_array().unwrap();
    let outside = |index: &usize| !root.contains(&cluster.members[*index].id.into());
    let queried = (0..4).find(outside).expect("three of four have a replica");
    let token = cluster.token(&["--user", "bob"]);
    let bob = cluster.path("bob.dfs").display().to_string();
    let to = cluster.members[queried].address.clone();
    cluster
        .dfs(&["--identity", &bob, "login", &to, "--token", &token])
        .ok();
    for (change, removed) in [(&["ls", "/"][..], false), (&["user", "rm", "bob"], true)] {
        cluster.dfs(change).ok();
        // An acknowledged change is visible through every node at once.
        for index in [
            queried,
            (queried + 1) % 4,
            (queried + 2) % 4,
            (queried + 3) % 4,
        ] {
            let users = cluster.dfs_at(index, &["--json", "user", "ls"]).json();
            let users = users.as_array().unwrap();
            let found = users.iter().find(|user| user["name"] == "bob").unwrap();
            assert_eq!(found["revoked"], removed, "through {index}: {found}");
        }
    }
}

#[test]
fn an_interrupted_join_can_be_retried_with_the_same_token() {
    let mut cluster = Cluster::start(1);
    let index = cluster.add("cut", &free_address(), &[]);
    let first = cluster.members[0].address.clone();
    let token = cluster.token(&[]);
    let join = ["--join", &first, "--token", &token];
    // A directory blocks the identity file, so the start fails after the token is spent.
    let obstacle = cluster.members[index].data.join("node.dfs.tmp");
    std::fs::create_dir_all(&obstacle).unwrap();
    cluster.serve_fails(index, &join, 1);
    assert_eq!(state_of(&cluster, 2), "joining");
    assert_eq!(cluster.status()["nodes"].as_array().unwrap().len(), 1);
    std::fs::remove_dir(&obstacle).unwrap();
    cluster.run_with(index, &join);
    assert_eq!(cluster.members[index].id, 2);
}

mod slow {
    use super::*;

    #[test]
    fn reads_and_writes_continue_while_nodes_join_and_leave() {
        let mut cluster = Cluster::start(3);
        put_tree(&cluster);
        cluster.dfs(&["mkdir", "/w"]).ok();
        std::fs::create_dir(cluster.path("w")).unwrap();
        let address = |cluster: &Cluster, index: usize| cluster.members[index].address.clone();
        let work = Arc::new(Workload {
            dir: cluster.dir.clone(),
            nodes: RwLock::new((0..3).map(|index| address(&cluster, index)).collect()),
            written: AtomicU64::new(0),
            read: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        });
        let writer = work.clone();
        let reader = work.clone();
        let writer = std::thread::spawn(move || writer.write());
        until(HEALTHY_WITHIN, "there is something to read", || {
            work.written.load(Ordering::SeqCst) > 4
        });
        let reader = std::thread::spawn(move || reader.read());
        for nodes in [5, 7] {
            while cluster.members.len() < nodes {
                let index = cluster.join();
                work.nodes.write().unwrap().push(address(&cluster, index));
            }
            cluster.until_health("green", MOVED_WITHIN);
            for index in 0..nodes {
                // Some nodes have no replica of the root group and do not know where all of its
                // replicas are.
                cluster.dfs_at(index, &["user", "ls"]).ok();
            }
            work.wait_for_progress();
        }
        // Remove the leader and the oldest other nodes, two at a time.
        let leader = cluster.leader(1);
        let others = (0..7).filter(|index| *index != leader);
        let leave: Vec<usize> = std::iter::once(leader).chain(others).take(4).collect();
        for two in leave.chunks(2) {
            let id = |cluster: &Cluster, index: usize| cluster.members[index].id;
            for index in two {
                let number = id(&cluster, *index).to_string();
                cluster.dfs(&["node", "drain", &number]).ok();
            }
            for index in two {
                until(MOVED_WITHIN, "the node is drained", || {
                    state_of(&cluster, id(&cluster, *index)) == "drained"
                });
                let gone = address(&cluster, *index);
                work.nodes.write().unwrap().retain(|node| *node != gone);
                let number = id(&cluster, *index).to_string();
                cluster.dfs(&["node", "remove", &number]).ok();
                assert_eq!(cluster.wait_for_exit(*index), 5, "{}", cluster.log(*index));
            }
            work.wait_for_progress();
        }
        work.stop.store(true, Ordering::SeqCst);
        for user in [writer, reader] {
            user.join().expect("no error");
        }
        cluster.until_health("green", MOVED_WITHIN);
        until(MOVED_WITHIN, "every chunk has three copies", || {
            is_fully_replicated(&cluster, 3)
        });
        for index in (0..7).filter(|index| !leave.contains(index)) {
            cluster.assert_same_tree(index, "tree", "/t");
            cluster.assert_same_tree(index, "w", "/w");
        }
        cluster.dfs(&["fsck"]).ok();
        eprintln!("written: {:?}, read: {:?}", work.written, work.read);
    }

    #[test]
    fn a_dead_nodes_data_is_re_replicated_to_a_new_node() {
        let mut cluster = Cluster::start(3);
        put_tree(&cluster);
        cluster.join();
        cluster.until_health("green", MOVED_WITHIN);
        let dead = cluster.leader(1);
        cluster.kill(dead);
        // The node counts as offline after 30 s. Then its chunks and replicas are re-created.
        until(MOVED_WITHIN, "three copies without the dead node", || {
            let status = cluster.status();
            let offline =
                status["nodes"].as_array().unwrap().iter().any(|node| {
                    node["state"] == "offline" && node["node"] == cluster.members[dead].id
                });
            let replicas = status["shards"].as_array().unwrap().iter().all(|shard| {
                let replicas = shard["replicas"].as_array().unwrap();
                replicas.len() == 3 && !replicas.contains(&cluster.members[dead].id.into())
            });
            offline && replicas && is_fully_replicated(&cluster, 3)
        });
        let alive: Vec<_> = (0..4).filter(|index| *index != dead).collect();
        for reader in &alive {
            cluster.assert_same_tree(*reader, "tree", "/t");
        }
        cluster.dfs(&["fsck"]).ok();
        // The cluster now tolerates one more failure.
        cluster.kill(alive[0]);
        cluster.assert_same_tree(alive[1], "tree", "/t");
        cluster.run(alive[0]);
        cluster.run(dead);
        cluster.until_health("green", MOVED_WITHIN);
        cluster.dfs(&["fsck"]).ok();
    }
}
