//! Erasure coding of middle-sized files, and the conversion of cold ones by the cluster.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN};
use crate::support::{CommandResult, bytes, until};
use serde_json::Value;
use std::collections::BTreeSet;

const KIB: usize = 1 << 10;

fn dfs(cluster: &Cluster, line: &str) -> CommandResult {
    cluster.dfs(&line.split(' ').collect::<Vec<_>>())
}

/// Writes a file of the local directory `tree`, and of the remote one with that name.
fn put(cluster: &Cluster, name: &str, len: usize) {
    let path = format!("tree/{name}");
    cluster.write(&path, &bytes(len as u64, len));
    dfs(cluster, &format!("put {path} /{path}")).ok();
}

/// Returns the distinct redundancies of a file's chunks, separated by spaces.
fn redundancies(cluster: &Cluster, name: &str) -> String {
    let located = dfs(cluster, &format!("--json ring locate /tree/{name}")).json();
    let chunks = located.as_array().unwrap().iter();
    let distinct = BTreeSet::from_iter(chunks.map(|it| it["redundancy"].as_str().unwrap()));
    Vec::from_iter(distinct).join(" ")
}

fn until_run(cluster: &Cluster, what: &str, holds: impl Fn(&Value) -> bool) {
    until(HEALTHY_WITHIN, what, || {
        let output = dfs(cluster, "--json policy get /tree").stdout;
        let document: Value = serde_json::from_str(&output).unwrap_or_default();
        holds(&document["conversion"])
    });
}

#[test]
fn cold_files_are_converted_unless_they_are_locked_or_in_a_snapshot() {
    let cluster = Cluster::start_with(3, &[]);
    dfs(&cluster, "mkdir -p /tree/held /tree/nested /tree/plain").ok();
    dfs(&cluster, "policy set /tree --ec 2+1 --after 30d").ok();
    dfs(&cluster, "policy set /tree/nested --replicas 3").ok();
    dfs(&cluster, "policy set /tree/plain --ec 2+1").ok();
    // Each has a length, and so a content, of its own. Up to 256 KiB it is embedded.
    let files = [
        ("embedded", 200 * KIB, "2x"),
        ("large", 700 * KIB, "2x"),
        ("locked", 300 * KIB, "2x"),
        ("small", 128 * KIB - 1, "2x"),
        ("held/f", 301 * KIB, "2x"),
        ("nested/f", 302 * KIB, "3x"),
        ("plain/embedded", 128 * KIB, "2+1"),
    ];
    for (name, len, redundancy) in files {
        put(&cluster, name, len);
        assert_eq!(redundancies(&cluster, name), redundancy, "{name}");
    }
    dfs(
        &cluster,
        "policy set /tree/plain --ec 2+1 --ec-min-size 1MiB",
    )
    .ok();
    put(&cluster, "plain/below", 900 * KIB);
    assert_eq!(redundancies(&cluster, "plain/below"), "2x");
    assert_eq!(
        dfs(&cluster, "--json policy apply /tree/large").json()["rewritten"],
        0
    );
    dfs(&cluster, "snapshot create /tree/held s").ok();
    let lock = dfs(&cluster, "--json lock --ttl 10m /tree/locked").json();

    dfs(&cluster, "policy set /tree --ec 2+1 --after 1s").ok();
    until_run(&cluster, "two files are converted and two skipped", |run| {
        run["total_converted"] == 2 && run["locked"] == 1 && run["in_snapshots"] == 1
    });
    for (name, _, redundancy) in files {
        let is_converted = ["embedded", "large"].contains(&name);
        let expected = if is_converted { "2+1" } else { redundancy };
        assert_eq!(redundancies(&cluster, name), expected, "{name}");
    }
    let token = lock["token"].as_str().unwrap();
    dfs(&cluster, &format!("unlock /tree/locked --token {token}")).ok();
    dfs(&cluster, "snapshot rm /tree/held s").ok();
    until_run(&cluster, "the skipped files are converted", |run| {
        run["total_converted"] == 4 && run["state"] == "complete" && run["failed"] == 0
    });

    // The files are not cold under this policy.
    dfs(&cluster, "policy set /tree --ec 2+1 --after 30d").ok();
    dfs(&cluster, "policy apply /tree/large").ok();
    assert_eq!(redundancies(&cluster, "large"), "2+1");
    cluster.assert_same_tree(0, "tree", "/tree");
}

mod slow {
    use super::*;

    #[test]
    fn a_conversion_crosses_shards_at_a_full_quota_and_outlives_its_leader() {
        let mut cluster = Cluster::start_with(3, &[("DFS_OFFLINE_AFTER", "60s")]);
        dfs(&cluster, "mkdir -p /tree/a /tree/b").ok();
        dfs(&cluster, "shard split /tree/b").ok();
        dfs(&cluster, "policy set /tree --ec 2+1 --after 30d").ok();
        let names = (0..24).map(|at| format!("{}/{at}", ["a", "b"][at % 2]));
        let names = Vec::from_iter(names);
        let mut total = 0;
        for (at, name) in names.iter().enumerate() {
            put(&cluster, name, 600 * KIB + at);
            total += 600 * KIB + at;
        }
        dfs(&cluster, &format!("quota set /tree --bytes {total}")).ok();
        let times = || {
            let stat = |name| dfs(&cluster, &format!("--json stat /tree/{name}")).json();
            Vec::from_iter(names.iter().map(|name| stat(name)["modified_ns"].clone()))
        };
        let modified = times();
        dfs(&cluster, "config set conversion_rate 1MiB").ok();
        dfs(&cluster, "policy set /tree --ec 2+1 --after 1s").ok();
        let converted = |cluster: &Cluster| {
            let is_coded = |name: &&String| redundancies(cluster, name) == "2+1";
            names.iter().filter(is_coded).count()
        };
        until(HEALTHY_WITHIN, "the run has begun", || {
            converted(&cluster) > 0
        });

        for node in 0..3 {
            dfs(&cluster, &format!("shard transfer 1 --to {}", node + 1)).ok();
            cluster.kill(node);
            cluster.run(node);
            cluster.until_clean();
        }
        dfs(&cluster, "config set conversion_rate 100MiB").ok();
        until(HEALTHY_WITHIN, "all files are converted", || {
            converted(&cluster) == names.len()
        });
        until_run(&cluster, "a run is complete", |run| {
            run["state"] == "complete" && run["failed"] == 0
        });
        for (name, before) in names.iter().zip(modified) {
            let stat = dfs(&cluster, &format!("--json stat /tree/{name}")).json();
            assert_eq!(stat["modified_ns"], before, "{name}");
        }
        cluster.assert_same_tree(0, "tree", "/tree");
        dfs(&cluster, "fsck /").ok();
    }

    #[test]
    fn a_conversion_waits_for_a_node_that_is_down() {
        let mut cluster = Cluster::start_with(3, &[("DFS_OFFLINE_AFTER", "5s")]);
        dfs(&cluster, "mkdir /tree").ok();
        dfs(&cluster, "policy set /tree --ec 2+1 --after 20s").ok();
        cluster.kill(2);
        put(&cluster, "f", 300 * KIB);
        until_run(&cluster, "the run waits", |run| run["state"] == "paused");
        assert_eq!(redundancies(&cluster, "f"), "2x");
        cluster.run(2);
        until_run(&cluster, "the run goes on", |run| {
            run["total_converted"] == 1
        });
        cluster.assert_same_tree(0, "tree", "/tree");
    }
}
