//! `dfs status` tells the truth about lost data and about a node that dies.

use crate::support::cluster::Cluster;
use crate::support::{bytes, flip, until};
use serde_json::{Value, json};
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(60);

#[track_caller]
fn until_lost(cluster: &Cluster, health: &str, files: Value) {
    until(WITHIN, &format!("{health} with {files}"), || {
        let status = cluster.status();
        status["health"] == health && status["lost_files"] == files
    });
}

#[test]
fn after_the_root_leader_dies_only_it_is_down_and_it_leads_nothing() {
    let mut cluster = Cluster::start(3);
    let dead = cluster.leader(0);
    cluster.kill(dead);
    until(WITHIN, "all groups have new leaders", || {
        let status = cluster.status();
        for (index, node) in status["nodes"].as_array().unwrap().iter().enumerate() {
            let is_silent = node["state"] == "silent";
            assert!(!is_silent || index == dead, "{status}");
            assert!(!is_silent || node["leaders"] == 0, "{status}");
            assert_eq!(node["disk_total"].is_null(), is_silent, "{status}");
        }
        status["health"] == "yellow" && status["nodes"][dead]["state"] == "silent"
    });
    for index in [(dead + 1) % 3, (dead + 2) % 3] {
        cluster.kill(index);
    }
    let check = ["--timeout", "1s", "status", "--check"];
    cluster.dfs_at(dead, &check).fails(6);
}

mod slow {
    use super::*;

    #[test]
    fn lost_data_is_red_and_named_until_its_file_is_replaced() {
        let mut cluster = Cluster::start(3);
        cluster.write("a", &bytes(1, 4_200_000));
        cluster.write("b", b"other");
        cluster.dfs(&["put", "--ack", "all", "a", "/secret/"]).ok();
        // The leaders of both shards list the chunk, which must count once.
        cluster.dfs(&["shard", "split", "/secret"]).ok();
        let other = cluster.members[(cluster.leader(1) + 1) % 3].id.to_string();
        until(WITHIN, "the shards have different leaders", || {
            let transfer = ["shard", "transfer", "2", "--to", &other];
            cluster.dfs(&transfer).status == 0
        });
        // Far into the chunk, where a node finds the corruption only while it sends the chunk.
        for file in cluster.members.iter().flat_map(|it| it.files("chunks")) {
            flip(&file, 1_500_000, 1);
        }
        let checked = cluster.dfs(&["fsck"]);
        assert_eq!(checked.status, 8);
        let named = "/secret/a: version 1: chunk ";
        assert!(checked.stdout.contains(named), "{}", checked.stdout);
        let lost = |state: &str| json!([{"path": "/secret/a", "version": 1, "state": state}]);
        until_lost(&cluster, "red", lost("current"));
        let text = cluster.dfs(&["status", "--check"]);
        assert_eq!(text.status, 6);
        assert!(text.stdout.contains("lost: /secret/a (version 1)"));
        until(WITHIN, "each node counts one chunk", || {
            let nodes = cluster.dfs(&["--json", "repair"]).json();
            let is_right = |node: &Value| node["wanted"] == 1 && node["lost"] == 1;
            nodes.as_array().unwrap().iter().all(is_right)
        });

        let token = cluster.token(&["--user", "ann"]);
        let address = &cluster.members[0].address;
        let login = ["login", address, "--token", &token, "--identity", "ann"];
        cluster.dfs(&login).ok();
        let seen = cluster.dfs(&["--identity", "ann", "--json", "status"]).ok();
        assert!(
            seen.contains("data_lost") && !seen.contains("/secret/a"),
            "{seen}"
        );

        cluster.dfs(&["put", "--overwrite", "b", "/secret/a"]).ok();
        until_lost(&cluster, "yellow", lost("old"));
        assert_eq!(cluster.dfs(&["status", "--check"]).status, 1);
        cluster.dfs(&["rm", "-r", "/secret/a"]).ok();
        until_lost(&cluster, "yellow", lost("removed"));
        cluster.dfs(&["put", "--ack", "all", "a", "/again"]).ok();
        cluster.until_health("green", WITHIN);

        // Messages about a shard name its directory.
        cluster.kill(1);
        cluster.kill(2);
        let status_of = |flags: &[&str]| cluster.dfs_at(0, &[flags, &["status"]].concat()).stdout;
        until(WITHIN, "no quorum is reported", || {
            status_of(&[])
                .contains("as a result: root unavailable; no quorum (root group, /, /secret)")
        });
        let seen = status_of(&["--identity", "ann"]);
        assert!(
            seen.contains("no quorum") && !seen.contains("/secret"),
            "{seen}"
        );
    }
}
