//! Tests `dfs serve --replace` with real processes.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN, free_address};
use crate::support::{bytes, tree, until};
use serde_json::Value;

/// Returns a node's row in the JSON list that a command prints; `null` if there is none.
fn row_of(cluster: &Cluster, command: &[&str], id: u64) -> Value {
    let ran = cluster.dfs(&[&["--json"], command].concat());
    let rows: Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
    let mut rows = rows.as_array().into_iter().flatten();
    let found = rows.find(|row| row["node"] == id);
    found.cloned().unwrap_or_default()
}

/// Returns the arguments that join the cluster with a token, followed by these words.
fn joining<'a>(address: &'a str, token: &'a str, words: &'a str) -> Vec<&'a str> {
    let join = ["--join", address, "--token", token].into_iter();
    join.chain(words.split_whitespace()).collect()
}

#[test]
fn a_successor_keeps_the_place_and_the_disks_of_a_dead_node_and_of_no_other() {
    let mut cluster = Cluster::empty(&[("DFS_OFFLINE_AFTER", "4s")]);
    cluster.join();
    cluster.join();
    let address = cluster.members[0].address.clone();
    let old = cluster.add("old", &free_address(), &[]);
    let token = cluster.token(&[]);
    let flags = "--chunks disk --zone c --rack r --capacity 7GiB";
    cluster.run_with(old, &joining(&address, &token, flags));
    cluster.until_clean();
    for (at, len) in [30_000, 300_000, 3_000_000].into_iter().enumerate() {
        cluster.write(&format!("tree/f{at}"), &bytes(at as u64, len));
    }
    let put = ["put", "-q", "-r", "--ack", "all", "tree", "/t"];
    cluster.dfs(&put).ok();

    let mut other = Cluster::empty(&[]);
    other.add("data", &free_address(), &[]);
    let foreign = cluster.path("foreign");
    other.run_with(0, &["--chunks", foreign.to_str().unwrap()]);
    other.kill(0);
    let foreign_files = tree(&foreign);

    // One token and one data directory outlast all these attempts.
    let new = cluster.add("new", &free_address(), &[]);
    let token = cluster.token(&[]);
    for (flags, status, text) in [
        ("--replace 3", 4, "cannot replace node 3: it is running"),
        ("--replace 9", 3, "there is no node 9"),
        ("--replace 1 --chunks foreign", 2, "of another cluster"),
        ("--replace 2 --chunks disk", 2, "belongs to node 3"),
        ("--chunks disk", 2, "--replace 3"),
    ] {
        let error = cluster.serve_fails(new, &joining(&address, &token, flags), status);
        assert!(error.contains(text), "{flags}: {error}");
    }
    assert!(tree(&foreign) == foreign_files);
    cluster.kill(old);
    until(HEALTHY_WITHIN, "the node is offline", || {
        row_of(&cluster, &["node", "ls"], 3)["state"] == "offline"
    });
    let replace = joining(&address, &token, "--replace 3 --chunks disk");
    cluster.run_with(new, &replace);
    cluster.until_clean();
    assert_eq!(row_of(&cluster, &["node", "ls"], 3)["state"], "removed");
    let row = row_of(&cluster, &["node", "ls"], 4);
    let is_inherited = row["zone"] == "c" && row["rack"] == "r" && row["weight"] == 7;
    assert!(is_inherited, "{row}");
    let repair = row_of(&cluster, &["repair"], 4);
    assert!(repair["wanted"] == 3 && repair["copied"] == 0, "{repair}");
    let ring = cluster.dfs(&["--json", "ring", "show"]).json();
    assert_eq!(ring["vacancies"], serde_json::json!([]), "{ring}");

    let second = cluster.add("second", &free_address(), &[]);
    let unused = cluster.token(&[]);
    let error = cluster.serve_fails(second, &joining(&address, &unused, "--replace 3"), 4);
    assert!(error.contains("already replaced by node 4"), "{error}");
    assert_eq!(cluster.stop(new), 0);
    let error = cluster.serve_fails(old, &[], 2);
    assert!(error.contains("to node 4, not to node 3"), "{error}");
    let error = cluster.serve_fails(new, &["--replace", "2"], 2);
    assert!(error.contains("cannot replace node 2"), "{error}");
    // The flags may stay in a unit file.
    cluster.run_with(new, &replace);
    cluster.until_clean();
    cluster.assert_same_tree(new, "tree", "/t");
}
