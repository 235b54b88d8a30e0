//! Tests with three real nodes: a write through one node is visible through all, and any one node
//! may die, freeze or return.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN};
use crate::support::{bytes, until};
use std::time::Duration;

/// Creates a local tree with every kind of file: empty, inline, packed, one chunk file, and several
/// chunks.
fn make_tree(cluster: &Cluster, name: &str, seed: u64, files: u64) {
    for at in 0..files {
        let len = [0, 1, 900, 16 << 10, (16 << 10) + 1, 70_000, 1_200_000][at as usize % 7];
        let dir = format!("{name}/d{}/e{}", at % 3, at % 2);
        cluster.write(&format!("{dir}/f{at}"), &bytes(seed + at, len));
    }
    cluster.write(&format!("{name}/large"), &bytes(seed, (17 << 20) + 3));
}

/// Waits until the cluster is green and asserts that `fsck` finds no problem.
#[track_caller]
fn assert_clean(cluster: &Cluster) {
    cluster.until_health("green", HEALTHY_WITHIN);
    cluster.dfs(&["fsck"]).ok();
}

#[test]
fn a_put_through_one_node_is_visible_through_every_node() {
    let cluster = Cluster::start(3);
    for entry_node in 0..3 {
        let local = format!("tree{entry_node}");
        let remote = format!("/t{entry_node}");
        make_tree(&cluster, &local, 1_000 * (entry_node as u64 + 1), 14);
        cluster
            .dfs_at(entry_node, &["put", "-q", "-r", &local, &remote])
            .ok();
        for reader in 0..3 {
            cluster.assert_same_tree(reader, &local, &remote);
        }
        cluster.write("now", format!("version {entry_node}").as_bytes());
        cluster
            .dfs_at(entry_node, &["put", "--overwrite", "now", "/now"])
            .ok();
        for reader in 0..3 {
            let now = cluster.dfs_at(reader, &["cat", "/now"]).ok();
            assert_eq!(now, format!("version {entry_node}"), "through {reader}");
            let listing = cluster.dfs_at(reader, &["ls", "/"]).ok();
            assert_eq!(listing.lines().count() as u64, 2 + entry_node as u64);
        }
    }
    // With only three nodes, every node holds every chunk.
    until(HEALTHY_WITHIN, "three copies of each chunk", || {
        let nodes = cluster.status()["nodes"].clone();
        let counts: Vec<_> = (0..3).map(|n| nodes[n]["chunks"].as_u64()).collect();
        counts[0] >= Some(3 * (6 + 2)) && counts.iter().all(|count| *count == counts[0])
    });
    assert_clean(&cluster);
    let checked = cluster.dfs(&["--json", "fsck"]).ok();
    let checked: serde_json::Value = serde_json::from_str(&checked).unwrap();
    let nodes = cluster.status()["nodes"].clone();
    for counted in ["chunks", "chunk_bytes"] {
        let copies: u64 = (0..3).map(|n| nodes[n][counted].as_u64().unwrap()).sum();
        assert_eq!(
            checked[counted].as_u64(),
            Some(copies),
            "every copy is counted once"
        );
    }
}

#[test]
fn a_put_continues_when_the_leader_dies() {
    let mut cluster = Cluster::start(3);
    make_tree(&cluster, "tree", 1, 150);
    let leader = cluster.leader(1);
    // The only node that the client was given dies, so the client must discover the others.
    // Its 43 MB take ten seconds at this rate. Its output shows no progress, because it may commit all
    // files together.
    let args = ["put", "-q", "-r", "--bwlimit", "4MiB", "tree", "/stored"];
    let stored = || -> u64 {
        let files = ["chunks", "packs"].map(|dir| cluster.members[leader].files(dir));
        let sizes = files.iter().flatten().filter_map(|it| it.metadata().ok());
        sizes.map(|it| it.len()).sum()
    };
    let before = stored();
    let mut put = cluster.command_at(leader, &args).spawn().unwrap();
    until(HEALTHY_WITHIN, "a chunk is stored", || stored() > before);
    assert!(put.try_wait().unwrap().is_none(), "the put was too short");
    cluster.kill(leader);
    assert_eq!(put.wait().unwrap().code(), Some(0));

    for reader in (0..3).filter(|index| *index != leader) {
        cluster.assert_same_tree(reader, "tree", "/stored");
    }
    cluster.run(leader);
    cluster.assert_same_tree(leader, "tree", "/stored");
    assert_clean(&cluster);
}

#[test]
fn a_paused_leader_serves_no_stale_read_after_it_resumes() {
    let cluster = Cluster::start(3);
    cluster.write("v0", b"before");
    cluster.dfs(&["put", "v0", "/f"]).ok();
    for round in 1..4 {
        let stopped = cluster.leader(1);
        cluster.signal(stopped, "STOP");
        let new = format!("round {round}");
        let other = (stopped + 1) % 3;
        cluster.write("new", new.as_bytes());
        cluster
            .dfs_at(other, &["put", "--overwrite", "new", "/f"])
            .ok();
        assert_eq!(cluster.dfs_at(other, &["cat", "/f"]).ok(), new);
        cluster.signal(stopped, "CONT");
        // Read at once, while the node may still believe that it is the leader.
        let ran = cluster.dfs_at(stopped, &["cat", "/f"]);
        assert_eq!(ran.ok(), new);
    }
    assert_clean(&cluster);
}

/// The node must not fall back to its local replica of the root group.
#[test]
fn a_node_without_a_quorum_does_not_list_users() {
    let cluster = Cluster::start(3);
    let queried = (cluster.leader(0) + 1) % 3;
    let users = cluster.dfs_at(queried, &["user", "ls"]).ok();
    let others = [(queried + 1) % 3, (queried + 2) % 3];
    others
        .iter()
        .for_each(|index| cluster.signal(*index, "STOP"));
    // Send the request at once, before the node has noticed.
    let ran = cluster.dfs_at(queried, &["--timeout", "3s", "user", "ls"]);
    others
        .iter()
        .for_each(|index| cluster.signal(*index, "CONT"));
    ran.fails(6);
    assert_eq!(cluster.dfs_at(queried, &["user", "ls"]).ok(), users);
}

#[test]
fn no_data_is_lost_when_all_nodes_are_killed_at_once() {
    let mut cluster = Cluster::start(3);
    make_tree(&cluster, "tree", 1, 40);
    cluster.dfs(&["put", "-q", "-r", "tree", "/t"]).ok();
    for round in 0..3 {
        let name = format!("/last{round}");
        cluster.write("last", name.as_bytes());
        cluster.dfs(&["put", "last", &name]).ok();
        (0..3).for_each(|index| cluster.kill(index));
        // A different node starts last in each round.
        cluster.run_all(&[round, (round + 1) % 3, (round + 2) % 3]);
        for reader in 0..3 {
            for done in 0..=round {
                let name = format!("/last{done}");
                assert_eq!(cluster.dfs_at(reader, &["cat", &name]).ok(), name);
            }
        }
    }
    cluster.assert_same_tree(1, "tree", "/t");
    assert_clean(&cluster);
}

#[test]
fn a_majority_serves_requests_and_a_minority_rejects_them() {
    let mut cluster = Cluster::start(3);
    cluster.write("a", b"content");
    cluster.dfs(&["put", "a", "/a"]).ok();
    cluster.kill(1);
    assert_eq!(cluster.dfs(&["cat", "/a"]).ok(), "content");
    cluster.dfs(&["put", "a", "/b"]).ok();
    cluster.kill(2);
    // The leader may serve reads until its lease expires, because no other node can be elected
    // before then.
    until(Duration::from_secs(10), "the lease has expired", || {
        let queried = cluster.dfs_at(0, &["--timeout", "3s", "cat", "/a"]);
        queried.status == 6
    });
    for line in [&["cat", "/a"][..], &["put", "a", "/c"], &["ls", "/"]] {
        let error = cluster
            .dfs_at(0, &[&["--json", "--timeout", "3s"], line].concat())
            .error(6);
        assert_eq!(error["code"], "unavailable", "{line:?}: {error}");
    }
    cluster.run(2);
    until(Duration::from_secs(10), "a majority serves again", || {
        cluster.dfs(&["ls", "/"]).status == 0
    });
    // The failed put was either not applied or applied completely.
    let listing = cluster.dfs(&["ls", "/"]).ok();
    assert!(
        matches!(listing.as_str(), "a\nb\n" | "a\nb\nc\n"),
        "{listing}"
    );
    cluster.run(1);
    assert_clean(&cluster);
}

#[test]
fn cluster_wide_commands_name_the_unresponsive_nodes() {
    let mut cluster = Cluster::start(3);
    let verbs = [&["scrub"][..], &["scrub", "--now"], &["repair", "--status"]];
    for verb in verbs {
        let rows = cluster.dfs(&[&["--json"], verb].concat()).json();
        assert_eq!(rows.as_array().unwrap().len(), 3, "{verb:?}: {rows}");
    }
    cluster.kill(2);
    let name = format!("node {}", cluster.members[2].id);
    let incomplete = |cluster: &Cluster| {
        for verb in verbs {
            let ran = cluster.dfs(verb);
            assert_eq!(ran.stdout.lines().count(), 3, "{verb:?}: {ran:?}");
            let stderr = ran.fails(10);
            assert!(stderr.starts_with(&format!("dfs: {name}: ")), "{stderr}");
            let ran = cluster.dfs(&[&["--json"], verb].concat());
            let rows: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
            assert_eq!(rows.as_array().unwrap().len(), 2, "{verb:?}: {rows}");
            let error = ran.error(10);
            assert_eq!(error["path"], name.as_str());
            assert_eq!(error["code"], "unavailable");
        }
        let gc = cluster.dfs(&["gc", "--now"]);
        assert!(gc.stdout.contains("0 deletions left to purge"), "{gc:?}");
        let stderr = gc.fails(10);
        assert!(
            stderr.contains(&format!("collection on {name} ")),
            "{stderr}"
        );
    };
    incomplete(&cluster);
    until(HEALTHY_WITHIN, "the node is offline", || {
        let ran = cluster.dfs(&["--json", "node", "ls"]);
        ran.stdout.contains("\"offline\"")
    });
    incomplete(&cluster);
    cluster.run(2);
    until(HEALTHY_WITHIN, "all nodes respond", || {
        verbs.iter().all(|verb| cluster.dfs(verb).status == 0)
    });
}

#[test]
fn a_node_that_waits_for_a_quorum_exits_on_sigterm() {
    let mut cluster = Cluster::start(3);
    for index in 0..3 {
        cluster.kill(index);
    }
    cluster.run_without_waiting(0);
    until(HEALTHY_WITHIN, "the node waits for the root group", || {
        cluster.log(0).contains("waiting for the root group")
    });
    assert_eq!(cluster.stop(0), 0, "{}", cluster.log(0));
    // The interrupted start did no harm.
    cluster.run_all(&[0, 1, 2]);
    cluster.dfs(&["mkdir", "/d"]).ok();
}

#[test]
fn a_second_sigterm_skips_the_leadership_transfer() {
    let mut cluster = Cluster::start(3);
    let leader_index = cluster.leader(0);
    // Freeze the other nodes, so that none can take over leadership.
    for other in (0..3).filter(|index| *index != leader_index) {
        cluster.signal(other, "STOP");
    }
    cluster.signal(leader_index, "TERM");
    let mut exit_status = None;
    until(HEALTHY_WITHIN, "the node exits", || {
        exit_status = cluster.try_exit_status(leader_index);
        if exit_status.is_none() {
            cluster.signal(leader_index, "TERM");
        }
        exit_status.is_some()
    });
    let log = cluster.log(leader_index);
    assert_eq!(exit_status.unwrap().code(), Some(130), "{log}");
    assert!(
        !log.contains("panicked") && !log.contains("has stopped"),
        "{log}"
    );
}

mod slow {
    use super::*;

    #[test]
    fn nodes_with_several_sockets_replicate_and_restart() {
        let mut cluster = Cluster::start_with(3, &[("DFS_WORKERS", "8")]);
        make_tree(&cluster, "tree", 1, 7);
        let put = |cluster: &Cluster, to| {
            cluster
                .dfs(&["put", "-q", "-r", "--ack", "all", "tree", to])
                .ok();
        };
        put(&cluster, "/before");
        cluster.kill(1);
        cluster.run(1);
        assert_clean(&cluster);
        make_tree(&cluster, "tree", 100, 7);
        put(&cluster, "/after");
        (0..3).for_each(|reader| cluster.assert_same_tree(reader, "tree", "/after"));
    }
}
