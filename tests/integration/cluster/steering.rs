//! Tests of node names, dry runs, `ok-to-stop`, `drain --wait` and `dfs config`.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN, free_address};
use crate::support::{CommandResult, bytes, until};
use serde_json::{Value, json};

fn dfs(cluster: &Cluster, line: &str) -> CommandResult {
    cluster.dfs(&Vec::from_iter(line.split(' ')))
}

/// Starts a cluster with a node for each name and zone.
fn start(nodes: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::empty(&[("DFS_CHUNK_SIZE", "16KiB")]);
    for (at, (name, zone)) in nodes.iter().enumerate() {
        let env = [("DFS_NAME", *name), ("DFS_ZONE", *zone)];
        let index = cluster.add(&format!("n{at}"), &free_address(), &env);
        cluster.first_start(index);
    }
    cluster
}

fn state_of(cluster: &Cluster, index: usize) -> Value {
    let listed = dfs(cluster, "--json node ls").stdout;
    serde_json::from_str::<Value>(&listed).unwrap_or_default()[index]["state"].clone()
}

fn until_ok_to_stop(cluster: &Cluster, nodes: &str) {
    until(HEALTHY_WITHIN, "the nodes can stop", || {
        dfs(cluster, &format!("node ok-to-stop {nodes}")).status == 0
    });
}

#[test]
fn settings_take_effect_without_a_restart_and_dry_runs_change_nothing() {
    let mut cluster = Cluster::empty(&[("DFS_SPLIT_ENTRIES", "0")]);
    let index = cluster.add("n0", &free_address(), &[]);
    cluster.first_start(index);
    let values = |cluster: &Cluster, key: &str| {
        dfs(cluster, &format!("--json config get {key}")).json()["settings"][0]["values"].clone()
    };
    let own = json!([{"value": 0, "origin": "node", "nodes": [1]}]);
    assert_eq!(values(&cluster, "split_entries"), own);
    for (line, words) in [
        ("ofline_after 1m", "did you mean `offline_after`?"),
        ("offline_after 1ms", "from 5s to 30m"),
        ("scan_pause 1001", "from 0 to 1000"),
        ("lease_reads no", "a setting of each node"),
        ("split_entries 100", "lower merge_entries first"),
    ] {
        let error = dfs(&cluster, &format!("config set {line}")).fails(2);
        assert!(error.contains(words), "{error}");
    }
    dfs(&cluster, "config set merge_entries 10").ok();
    dfs(&cluster, "config set split_entries 100 --dry-run").ok();
    assert_eq!(values(&cluster, "split_entries"), own);

    for file in 0..150 {
        cluster.write(&format!("t/{}/{file}", file % 3), b"x");
    }
    dfs(&cluster, "put -q -r t /t").ok();
    let plan = dfs(&cluster, "rm -r --purge --dry-run /t").ok();
    assert!(plan.contains("erase /t (154 entries, 150B)"), "{plan}");
    let plan = dfs(&cluster, "policy set /t --max-versions 0 --dry-run").ok();
    assert!(plan.contains("max-versions from 1000 to 0"), "{plan}");
    assert!(!dfs(&cluster, "policy get /t").ok().contains("/t"));
    dfs(&cluster, "config set split_entries 100").ok();
    until(HEALTHY_WITHIN, "the shard is split", || {
        dfs(&cluster, "--json shard ls").json()[1].is_object()
    });

    dfs(&cluster, "config set keep_versions 3").ok();
    dfs(&cluster, "config set grace 0").ok();
    dfs(&cluster, "rm /t/0/0").ok();
    dfs(&cluster, "undelete /t/0/0").fails(3);
    dfs(&cluster, "config rm grace").ok();
    assert_eq!(values(&cluster, "grace")[0]["origin"], "default");
    assert_eq!(values(&cluster, "keep_versions")[0]["value"], 3);

    // A name and the settings outlast a restart.
    assert_eq!(cluster.stop(index), 0);
    cluster.run_with(index, &["--name", "first"]);
    assert_eq!(cluster.stop(index), 0);
    cluster.run(index);
    assert_eq!(dfs(&cluster, "--json node ls").json()[0]["name"], "first");
    assert_eq!(values(&cluster, "split_entries")[0]["origin"], "cluster");
    dfs(&cluster, "config rm split_entries").ok();
    assert_eq!(values(&cluster, "split_entries"), own);
    // Stopping the node has flushed its audit log.
    let audit = cluster.members[index].data.join("audit/admin.log");
    let audit = std::fs::read_to_string(audit).unwrap();
    assert!(audit.contains(r#""key":"merge_entries""#), "{audit}");
    assert!(audit.contains(r#""keep_versions":3"#), "{audit}");
}

mod slow {
    use super::*;

    #[test]
    fn an_operator_checks_a_stop_drains_by_name_and_shortens_the_offline_time() {
        let mut cluster = start(&[("twin", "a"), ("twin", "b"), ("<i>", "c"), ("old", "c")]);
        cluster.write("f", &bytes(1, 2 << 20));
        dfs(&cluster, "put -q f /f").ok();
        assert_eq!(dfs(&cluster, "--json node ls").json()[2]["name"], "<i>");
        let ambiguous = dfs(&cluster, "node drain twin").fails(2);
        assert!(ambiguous.contains("nodes 1, 2"), "{ambiguous}");
        dfs(&cluster, "node drain none").fails(3);
        dfs(&cluster, "node ok-to-stop --zone x").fails(3);

        until_ok_to_stop(&cluster, "--zone c");
        let two = dfs(&cluster, "node ok-to-stop 1 2");
        assert_eq!(two.status, 6);
        assert!(two.stdout.contains("would have 1 of 3 voters"), "{two:?}");

        // The other node of its zone takes all of its chunks.
        let plan = dfs(&cluster, "--json node drain old --dry-run").json();
        let receivers = &plan["moves"]["receivers"];
        assert_eq!(receivers.as_array().unwrap().len(), 1, "{plan}");
        assert_eq!(receivers[0]["node"], 3, "{plan}");
        let moved = plan["moves"]["bytes"].as_u64().unwrap();
        assert!((1 << 19..2 << 20).contains(&moved), "{plan}");
        assert_eq!(state_of(&cluster, 3), "online");
        dfs(&cluster, "node drain old --wait").ok();
        dfs(&cluster, "node rm old").ok();
        cluster.kill(3);
        dfs(&cluster, "node drain 3 --dry-run").fails(4);

        // The answer is no at once, long before the root leader misses the heartbeats.
        until_ok_to_stop(&cluster, "1");
        let dead = (cluster.leader(0) + 1) % 3;
        let other = format!("node ok-to-stop {}", (dead + 1) % 3 + 1);
        cluster.kill(dead);
        let refused = dfs(&cluster, &other);
        assert_eq!(refused.status, 6, "{refused:?}");
        assert!(refused.stdout.contains("is down already"), "{refused:?}");

        dfs(&cluster, "config set offline_after 5s").ok();
        let mut silent_ms = 0;
        until(HEALTHY_WITHIN, "the node is offline", || {
            let node = dfs(&cluster, "--json node ls").json()[dead].clone();
            silent_ms = node["silent_ms"].as_u64().unwrap_or(0);
            node["state"] == "offline"
        });
        assert!(silent_ms < 30_000, "the default applied");
    }
}
