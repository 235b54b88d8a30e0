//! A command acts only on the cluster that it was told to use. Each test has two clusters, and
//! names one while it holds the credentials of the other.

use crate::support::cluster::{Cluster, free_address};
use crate::support::command_result;

/// Returns a cluster with a directory `/data`, whose address its user's client has cached, and a
/// second cluster.
fn two_clusters() -> (Cluster, Cluster) {
    let own = Cluster::start(1);
    command_result(own.command(&["mkdir", "/data"]).output().unwrap()).ok();
    let state = std::fs::read_dir(own.path(".local/state/dfs")).unwrap();
    let mut names = state.map(|entry| entry.unwrap().file_name());
    assert!(names.any(|name| name.to_string_lossy().starts_with("nodes-")));
    (own, Cluster::start(1))
}

#[test]
fn a_client_does_not_fall_back_from_the_named_nodes_to_its_own_cluster() {
    let (own, other) = two_clusters();
    for (address, status) in [(other.members[0].address.clone(), 5), (free_address(), 6)] {
        own.write(
            "named.toml",
            format!("[client]\ncluster = \"{address}\"\n").as_bytes(),
        );
        let remove = || own.command(&["--timeout", "1s", "rm", "-r", "/data"]);
        let mut commands = [remove(), remove(), remove()];
        commands[0].args(["--cluster", &address]);
        commands[1].env("DFS_CLUSTER", &address);
        commands[2].args(["--config", "named.toml"]);
        for mut command in commands {
            let error = command_result(command.output().unwrap()).fails(status);
            assert!(error.contains(&address), "{error}");
            assert_eq!(error.contains("another cluster"), status == 5, "{error}");
            own.dfs(&["stat", "/data"]).ok();
        }
    }
}

#[test]
fn a_token_is_redeemed_only_in_its_own_cluster() {
    let (mut own, other) = two_clusters();
    let address = &other.members[0].address;
    let identity = std::fs::read(own.path(".config/dfs/identity.dfs")).unwrap();
    let token = own.token(&["--user", "ann"]);
    own.dfs(&["login", address, "--token", &token]).fails(5);
    assert_eq!(
        std::fs::read(own.path(".config/dfs/identity.dfs")).unwrap(),
        identity
    );

    let token = own.token(&[]);
    let new = own.add("new", &free_address(), &[]);
    own.serve_fails(new, &["--join", address, "--token", &token], 5);
    for cluster in [&own, &other] {
        for what in ["user", "node"] {
            let listed = cluster.dfs(&["--json", what, "ls"]).json();
            assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");
        }
    }
}

#[test]
fn a_node_that_is_told_to_join_another_cluster_does_not_serve_its_own() {
    let (mut own, other) = two_clusters();
    assert_eq!(own.stop(0), 0);
    let address = &other.members[0].address;
    let token = other.token(&[]);
    for args in [
        &["--join", address][..],
        &["--join", address, "--token", &token],
    ] {
        let error = own.serve_fails(0, args, 2);
        assert!(error.contains("another cluster"), "{error}");
    }
    // The named nodes may be down, as when all nodes restart.
    own.run_with(0, &["--join", &free_address()]);
    own.dfs(&["stat", "/data"]).ok();
}
