//! The ids of users and groups, from `dfs user create` or a first login to the owner of a file.

use crate::support::cluster::Cluster;
use serde_json::json;

const FIRST_AUTOMATIC: u32 = 1 << 30;

/// Logs a user in through the first node. The identity file has the user's name.
fn log_in(cluster: &Cluster, name: &str) {
    let token = cluster.token(&["--user", name]);
    let address = &cluster.members[0].address;
    cluster
        .dfs(&["login", address, "--token", &token, "--identity", name])
        .ok();
}

#[test]
fn a_new_user_owns_files_under_its_ids_and_no_id_is_reused() {
    let cluster = Cluster::start(1);
    let add = [
        "user", "add", "ann", "--uid", "1000", "--group", "staff", "--group", "dev",
    ];
    cluster.dfs(&add).ok();
    log_in(&cluster, "ann");
    cluster.dfs(&["chmod", "1777", "/"]).ok();
    cluster.dfs(&["--identity", "ann", "mkdir", "/ann"]).ok();
    let listed = cluster.dfs(&["--json", "ls", "-l", "/"]).json();
    let dir = &listed["entries"][0];
    assert_eq!(
        (&dir["owner"], &dir["group"]),
        (&json!("ann"), &json!("staff"))
    );
    cluster
        .dfs(&["--identity", "ann", "user", "add", "eve"])
        .fails(5);

    log_in(&cluster, "bob");
    for name in ["ann", "bob"] {
        cluster.dfs(&["user", "rm", name]).ok();
    }
    cluster
        .dfs(&["user", "add", "cat", "--uid", "1000"])
        .fails(4);
    cluster.dfs(&["user", "add", "no name"]).fails(2);
    cluster.dfs(&["user", "add", "cat"]).ok();
    let users = cluster.dfs(&["--json", "user", "ls"]).json();
    let uids: Vec<_> = users
        .as_array()
        .unwrap()
        .iter()
        .map(|user| &user["uid"])
        .collect();
    assert_eq!(
        json!(uids),
        json!([0, 1_000, FIRST_AUTOMATIC, FIRST_AUTOMATIC + 1])
    );
    assert_eq!(users[1]["groups"], json!(["dev"]));
}

/// The fourth node has no replica of the root group, and would hear of a user only with its next
/// heartbeat, up to a second later.
#[test]
fn a_user_who_has_just_logged_in_is_served_by_every_node() {
    let cluster = Cluster::start(4);
    for node in 0..4 {
        let name = format!("user{node}");
        log_in(&cluster, &name);
        let stat = ["--identity", &name, "-vv", "stat", "/"];
        let ran = cluster.dfs_at(node, &stat);
        assert!(!ran.stderr.contains("does not know user"), "{}", ran.stderr);
        ran.ok();
    }
}
