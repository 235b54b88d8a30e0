//! Erasure-coded files on real nodes that are killed, erased or corrupt.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN, command_in, copy_dir};
use crate::support::{bytes, command_result, flip, program, until};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const MIB: usize = 1 << 20;
/// Time to rebuild two nodes in a debug build.
const REBUILT_WITHIN: Duration = Duration::from_secs(300);

/// Starts a cluster whose directory `/coded` has this code.
fn coded_cluster(nodes: usize, code: &str) -> Cluster {
    let cluster = Cluster::start_with(nodes, &[("DFS_OFFLINE_AFTER", "5s")]);
    cluster.dfs(&["mkdir", "/coded"]).ok();
    cluster.dfs(&["policy", "set", "/coded", "--ec", code]).ok();
    cluster
}

/// Writes a local tree with zeros, and with sizes around the smallest chunk that has k fragments.
fn write_boundary_files(cluster: &Cluster, k: usize) {
    let smallest = k * MIB / 16;
    for len in [smallest - 1, smallest, smallest + 1, 24 * smallest - 1] {
        cluster.write(&format!("tree/{len}"), &bytes(len as u64, len));
    }
    cluster.write("tree/zeros", &vec![0; 8 * smallest]);
}

fn until_fsck_is_clean(cluster: &Cluster) {
    cluster.until_health("green", REBUILT_WITHIN);
    until(HEALTHY_WITHIN, "fsck is clean", || {
        cluster.dfs(&["fsck"]).status == 0
    });
}

/// Sets a flag when it is dropped, so that a failed assertion stops the load too.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Adds a file to the local and the remote tree, and reads an earlier one. Neither may fail.
fn put_and_read(dir: &Path, address: &str, number: u64) {
    let dfs = |args: &[&str]| {
        let output = command_in(dir, args).env("DFS_CLUSTER", address).output();
        command_result(output.unwrap()).ok();
    };
    let name = format!("tree/load{number}");
    let len = (2 + number as usize % 2) * MIB + 7;
    std::fs::write(dir.join(&name), bytes(number, len)).unwrap();
    dfs(&["put", &name, &format!("/coded/{name}")]);
    let earlier = format!("tree/load{}", number / 2);
    dfs(&["get", "-f", &format!("/coded/{earlier}"), "read"]);
    assert!(std::fs::read(dir.join("read")).unwrap() == std::fs::read(dir.join(earlier)).unwrap());
}

/// Kills and erases nodes while a client writes and reads.
fn erase_under_load(cluster: &mut Cluster, victims: &[usize]) {
    let dir = cluster.dir.clone();
    let survivor = (0..).find(|index| !victims.contains(index)).unwrap();
    let address = cluster.members[survivor].address.clone();
    let stop = AtomicBool::new(false);
    let done = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        let load = scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                put_and_read(&dir, &address, done.load(Ordering::Relaxed));
                done.fetch_add(1, Ordering::Relaxed);
            }
        });
        let wait_for_load = || {
            let wanted = done.load(Ordering::Relaxed) + 2;
            until(HEALTHY_WITHIN, "the client makes progress", || {
                load.is_finished() || done.load(Ordering::Relaxed) >= wanted
            });
        };
        wait_for_load();
        victims.iter().for_each(|index| cluster.kill(*index));
        for index in victims {
            std::fs::remove_dir_all(&cluster.members[*index].data).unwrap();
        }
        wait_for_load();
    });
}

/// Stores the local tree, erases and replaces `victims`, and then loses as many other nodes.
fn survive_erasure(cluster: &mut Cluster, victims: &[usize]) {
    cluster.dfs(&["put", "-qr", "tree", "/coded/tree"]).ok();
    until_fsck_is_clean(cluster);
    erase_under_load(cluster, victims);
    cluster.assert_same_tree(0, "tree", "/coded/tree");
    for index in victims {
        cluster.join();
        let id = cluster.members[*index].id.to_string();
        // The join changes the voters, and a removal is refused during a joint configuration.
        until(HEALTHY_WITHIN, "the erased node is removed", || {
            cluster.dfs(&["node", "remove", "--force", &id]).status == 0
        });
    }
    until_fsck_is_clean(cluster);
    // Now the tree can be read only with the rebuilt fragments.
    for index in victims {
        cluster.kill(index + victims.len());
    }
    cluster.assert_same_tree(0, "tree", "/coded/tree");
}

/// One node is down, and a fragment on another is corrupt.
#[test]
fn a_file_with_too_few_fragments_is_named_and_returns_with_a_node() {
    let mut cluster = coded_cluster(3, "2+1");
    cluster.write("tree/file", &bytes(1, 3 * MIB));
    cluster
        .dfs(&["put", "-qr", "--ack", "all", "tree", "/coded/tree"])
        .ok();
    let packs = cluster.members[1].files("packs");
    assert_eq!(packs.len(), 1, "{packs:?}");
    let pack = std::fs::read(&packs[0]).unwrap();
    // The pack starts with 64 KiB of tombstone slots.
    assert!(pack.len() < (64 << 10) + 3 * MIB / 2 * 101 / 100);
    let intact = &pack[pack.len() - 3 * MIB / 2..];
    cluster.kill(2);
    flip(&packs[0], MIB as u64, 1);

    let get = cluster.dfs(&["get", "/coded/tree/file", "back"]);
    assert!(
        get.status != 0 && get.stderr.contains("/coded/tree/file"),
        "{}",
        get.stderr
    );
    assert!(!cluster.path("back").exists());
    cluster.until_health("red", HEALTHY_WITHIN);
    let fsck = cluster.dfs(&["--json", "fsck", "--quick"]);
    assert!(
        fsck.stdout.contains("/coded/tree/file"),
        "{}{}",
        fsck.stdout,
        fsck.stderr
    );

    cluster.run(2);
    cluster.assert_same_tree(0, "tree", "/coded/tree");
    until_fsck_is_clean(&cluster);
    assert!(std::fs::read(&packs[0]).unwrap().ends_with(intact));
}

mod slow {
    use super::*;

    #[test]
    fn four_plus_two_on_seven_nodes_survives_two_erased_nodes() {
        let mut cluster = coded_cluster(7, "4+2");
        write_boundary_files(&cluster, 4);
        write_real_files(&cluster);
        survive_erasure(&mut cluster, &[1, 2]);
    }

    /// Adds the sources and the binary of dfs to the local tree.
    fn write_real_files(cluster: &Cluster) {
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        copy_dir(&sources, &cluster.path("tree/src"));
        let binary = std::fs::read(program()).unwrap();
        cluster.write("tree/dfs", &binary[..binary.len().min(40 * MIB)]);
    }

    /// Returns three nodes that have a voter of every group, starting with the leaders.
    fn three_voters(cluster: &Cluster) -> Vec<usize> {
        let status = cluster.status();
        let shards = status["shards"].as_array().unwrap();
        let id = |index: usize| serde_json::Value::from(cluster.members[index].id);
        let votes_everywhere = |index: &usize| {
            let mut voters = shards.iter().map(|it| it["replicas"].as_array().unwrap());
            voters.all(|nodes| nodes.contains(&id(*index)))
        };
        let mut nodes = Vec::from_iter((0..cluster.members.len()).filter(votes_everywhere));
        nodes.sort_by_key(|index| shards.iter().all(|it| it["leader"] != id(*index)));
        nodes[..3].to_vec()
    }

    #[test]
    fn six_plus_three_on_nine_nodes_survives_three_erased_at_once() {
        let mut cluster = coded_cluster(9, "6+3");
        cluster.dfs(&["config", "set", "max_failures", "3"]).ok();
        write_boundary_files(&cluster, 6);
        write_real_files(&cluster);
        cluster.dfs(&["put", "-qr", "tree", "/coded/tree"]).ok();
        until(REBUILT_WITHIN, "three failures are tolerated", || {
            let status = cluster.dfs(&["--json", "status"]);
            status.status == 0 && status.json()["failures_tolerated"] == 3
        });
        let victims = three_voters(&cluster);
        erase_under_load(&mut cluster, &victims);

        // The local tree now includes every file of the load that was acknowledged.
        let survivor = (0..9).rfind(|index| !victims.contains(index)).unwrap();
        cluster.assert_same_tree(survivor, "tree", "/coded/tree");
        for len in [100, 100_000, 4 * MIB] {
            cluster.write(&format!("after/{len}"), &bytes(len as u64, len));
        }
        for remote in ["/after", "/coded/after"] {
            cluster.dfs(&["put", "-qr", "after", remote]).ok();
            cluster.assert_same_tree(survivor, "after", remote);
        }
    }

    #[test]
    fn two_plus_one_survives_an_erased_node() {
        let mut cluster = coded_cluster(3, "2+1");
        write_boundary_files(&cluster, 2);
        survive_erasure(&mut cluster, &[1]);
    }
}
