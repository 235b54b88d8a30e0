//! Tests of a cluster of five nodes, any two of which may fail, and of the setting `max_failures`.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN, free_address};
use crate::support::{bytes, until};
use serde_json::Value;

/// Small chunks give every set of owners some. No node goes offline during a test, so writes must
/// succeed by handoff alone.
const SETTINGS: [(&str, &str); 2] = [("DFS_CHUNK_SIZE", "64KiB"), ("DFS_OFFLINE_AFTER", "10m")];

/// Writes a local tree with an inline file, embedded files and a file of 40 chunks, and puts it.
fn put_tree(cluster: &Cluster, name: &str, seed: u64) {
    cluster.write(&format!("{name}/inline"), &bytes(seed, 100));
    for file in 1..=10 {
        cluster.write(
            &format!("{name}/embedded{file}"),
            &bytes(seed + file, 20_000),
        );
    }
    cluster.write(&format!("{name}/large"), &bytes(seed + 11, 40 << 16));
    cluster
        .dfs(&["put", "-q", "-r", name, &format!("/{name}")])
        .ok();
}

fn status_or_null(cluster: &Cluster) -> Value {
    serde_json::from_str(&cluster.dfs(&["--json", "status"]).stdout).unwrap_or_default()
}

#[track_caller]
fn until_tolerates(cluster: &Cluster, failures: u64) {
    until(
        HEALTHY_WITHIN,
        &format!("{failures} failures are tolerated"),
        || status_or_null(cluster)["failures_tolerated"] == failures,
    );
}

#[track_caller]
fn until_voters(cluster: &Cluster, voters: usize) {
    until(
        HEALTHY_WITHIN,
        &format!("all groups have {voters} voters"),
        || {
            let has_voters = |shard: &Value| shard["replicas"].as_array().unwrap().len() == voters;
            let status = status_or_null(cluster);
            (status["shards"].as_array()).is_some_and(|shards| shards.iter().all(has_voters))
        },
    );
}

fn join_in_zone(cluster: &mut Cluster, zone: &str) -> usize {
    let name = format!("n{}", cluster.members.len());
    let index = cluster.add(&name, &free_address(), &[("DFS_ZONE", zone)]);
    cluster.first_start(index);
    index
}

/// Kills two nodes, and checks that the tree `old` is intact and that all kinds of write succeed.
fn assert_survives(cluster: &mut Cluster, pair: [usize; 2]) {
    pair.into_iter().for_each(|index| cluster.kill(index));
    put_tree(cluster, "new", 100);
    // A copy sends no content, so the nodes must make the third copies among themselves.
    cluster.dfs(&["cp", "-q", "-r", "/old", "/copy"]).ok();
    let survivor = (0..5).find(|index| !pair.contains(index)).unwrap();
    for (local, remote) in [("old", "/old"), ("old", "/copy"), ("new", "/new")] {
        cluster.assert_same_tree(survivor, local, remote);
    }
    until_tolerates(cluster, 0);
}

#[test]
fn max_failures_applies_once_all_nodes_have_it() {
    let mut cluster = Cluster::start_with(5, &[("DFS_MAX_FAILURES", "1")]);
    until_voters(&cluster, 3);
    let notes = cluster.status()["notes"].to_string();
    assert!(notes.contains("`max_failures` is 1"), "{notes}");
    let index = cluster.add("n5", &free_address(), &[("DFS_MAX_FAILURES", "2")]);
    cluster.first_start(index);
    until_voters(&cluster, 5);

    let error = cluster
        .dfs(&["config", "set", "max_failures", "3"])
        .fails(4);
    assert!(error.contains("needs 7 nodes"), "{error}");
    assert!(redundancy_of_root(&cluster)["from"].is_null());
    let setting = cluster.dfs(&["config", "get", "max_failures"]).ok();
    assert!(!setting.contains("cluster"), "{setting}");
}

fn redundancy_of_root(cluster: &Cluster) -> Value {
    cluster.dfs(&["--json", "policy", "get", "/"]).json()["policy"]["redundancy"].clone()
}

mod slow {
    use super::*;

    #[test]
    fn seven_nodes_go_to_three_failures_and_back() {
        let mut cluster = Cluster::start_with(7, &SETTINGS);
        let dfs = |cluster: &Cluster, line: &str| cluster.dfs(&Vec::from_iter(line.split(' ')));
        let stored_as = |cluster: &Cluster, path: &str| {
            dfs(cluster, &format!("--json ring locate {path}")).json()[0]["redundancy"].clone()
        };
        put_tree(&cluster, "old", 0);
        dfs(&cluster, "mkdir /scratch").ok();
        dfs(&cluster, "policy set /scratch --replicas 3").ok();

        let done = dfs(&cluster, "config set max_failures 3").ok();
        let is_named = |text: &str| text.contains("/scratch (3x)") && text.contains("policy apply");
        assert!(is_named(&done) || done.contains("failures yet"), "{done}");
        until_voters(&cluster, 7);
        until(HEALTHY_WITHIN, "the status names what is weaker", || {
            is_named(&status_or_null(&cluster)["notes"].to_string())
        });
        until_tolerates(&cluster, 2);
        dfs(&cluster, "policy set /old --ec 4+2").fails(4);
        dfs(&cluster, "policy set -n /old --ec 4+2").fails(4);
        dfs(
            &cluster,
            "policy set -n /old --ec 4+2 --allow-lower-tolerance",
        )
        .ok();
        dfs(&cluster, "policy set / --reset").ok();
        assert_eq!(redundancy_of_root(&cluster)["value"], "4x");

        put_tree(&cluster, "new", 100);
        dfs(&cluster, "cp -q -r /old /copy").ok();
        dfs(&cluster, "policy apply /old").ok();
        for tree in ["/old", "/new", "/copy"] {
            for file in ["embedded1", "large"] {
                assert_eq!(stored_as(&cluster, &format!("{tree}/{file}")), "4x");
            }
        }
        (0..3).for_each(|index| cluster.kill(index));
        for (local, remote) in [("old", "/old"), ("old", "/copy"), ("new", "/new")] {
            cluster.assert_same_tree(3, local, remote);
        }
        cluster.run_all(&[0, 1, 2]);

        dfs(&cluster, "config rm max_failures").ok();
        assert!(redundancy_of_root(&cluster)["from"].is_null());
        until_voters(&cluster, 5);
        put_tree(&cluster, "last", 200);
        assert_eq!(stored_as(&cluster, "/last/large"), "3x");
    }

    #[test]
    fn each_of_the_ten_pairs_may_be_lost() {
        for first in 0..5 {
            for second in first + 1..5 {
                eprintln!("losing {first} and {second}");
                let mut cluster = Cluster::start_with(5, &SETTINGS);
                put_tree(&cluster, "old", 0);
                assert_survives(&mut cluster, [first, second]);
            }
        }
    }

    #[test]
    fn a_zone_of_three_may_be_lost_and_replaced() {
        let mut cluster = Cluster::empty(&SETTINGS);
        for zone in ["a", "a", "b", "b", "c"] {
            join_in_zone(&mut cluster, zone);
        }
        cluster.until_clean();
        put_tree(&cluster, "old", 0);
        assert_survives(&mut cluster, [0, 1]);

        for index in [0, 1] {
            let id = cluster.members[index].id.to_string();
            until(HEALTHY_WITHIN, "the lost node is removed", || {
                cluster.dfs(&["node", "remove", &id, "--force"]).status == 0
            });
        }
        until_voters(&cluster, 3);
        for _ in 0..2 {
            join_in_zone(&mut cluster, "a");
        }
        cluster.until_clean();
        until_tolerates(&cluster, 2);
        cluster.dfs(&["fsck"]).ok();
    }

    /// With two acknowledged copies, the chunks of the node that was down and the two that are lost
    /// would be on no node.
    #[test]
    fn what_was_acknowledged_while_an_owner_was_down_survives_two_other_losses() {
        let mut cluster = Cluster::start_with(5, &SETTINGS);
        cluster.kill(4);
        put_tree(&cluster, "old", 0);
        until_tolerates(&cluster, 1);
        cluster.kill(0);
        cluster.kill(1);

        // Three of five are down: nothing can be changed.
        cluster
            .dfs(&["--timeout", "2s", "mkdir", "/refused"])
            .fails(6);

        cluster.run(4);
        until(HEALTHY_WITHIN, "writes resume", || {
            cluster.dfs(&["mkdir", "-p", "/resumed"]).status == 0
        });
        cluster.assert_same_tree(4, "old", "/old");
    }

    #[test]
    fn groups_keep_three_voters_if_a_zone_would_have_three_of_five() {
        let mut cluster = Cluster::empty(&SETTINGS);
        for zone in ["a", "a", "a", "b", "c"] {
            join_in_zone(&mut cluster, zone);
        }
        cluster.until_clean();
        until_voters(&cluster, 3);
        until_tolerates(&cluster, 1);
        let notes = cluster.status()["notes"].to_string();
        assert!(
            notes.contains("three of five would be in one zone"),
            "{notes}"
        );
        put_tree(&cluster, "old", 0);
        (0..3).for_each(|index| cluster.kill(index));
        put_tree(&cluster, "new", 100);
        cluster.assert_same_tree(3, "old", "/old");
    }

    #[test]
    fn the_leader_and_another_node_may_fail_together() {
        let mut cluster = Cluster::start_with(5, &SETTINGS);
        put_tree(&cluster, "old", 0);
        cluster.dfs(&["shard", "split", "/old"]).ok();
        until_voters(&cluster, 5);
        until_tolerates(&cluster, 2);
        let text = cluster.dfs(&["status"]).ok();
        assert!(text.contains("note: all nodes are on loopback"), "{text}");
        let leader = cluster.leader(0);
        assert_survives(&mut cluster, [leader, (leader + 1) % 5]);
    }
}
