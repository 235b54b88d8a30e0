//! Starts and joins that must be refused or reported: unreachable addresses, limits of the
//! operating system, and defaults with consequences.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN, free_address};
use crate::support::relay::{Link, Shape};
use crate::support::{Node, command_result, until};
use std::net::UdpSocket;
use std::process::Command;

/// Returns the state of every node that has ever redeemed a token.
fn states(cluster: &Cluster) -> Vec<String> {
    let ran = cluster.dfs_at(0, &["--json", "node", "ls"]);
    let nodes: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
    let nodes = nodes.as_array().into_iter().flatten();
    nodes
        .map(|it| it["state"].as_str().unwrap().to_owned())
        .collect()
}

/// Returns a socket that never responds, and its address.
fn black_hole() -> (UdpSocket, String) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

/// Returns the command in a shell that first sets a limit.
fn limited(command: &Command, ulimit: &str) -> Command {
    let mut shell = Command::new("sh");
    let script = format!("ulimit {ulimit} && exec timeout 60 \"$0\" \"$@\"");
    shell.args(["-c", &script]).arg(command.get_program());
    let set = command.get_envs().filter_map(|(key, to)| Some((key, to?)));
    shell.args(command.get_args()).env_clear().envs(set);
    shell
}

#[test]
fn a_join_that_cannot_work_is_refused_before_its_token_is_spent() {
    let mut cluster = Cluster::start(1);
    let index = cluster.add("second", &free_address(), &[]);
    let first = cluster.members[0].address.clone();
    let token = cluster.token(&[]);
    let join = ["--join", &first, "--token", &token];
    for (ulimit, remedy) in [
        ("-n 200", "ulimit -n"),
        ("-f 1000", "ulimit -f"),
        ("-v 64000000", "ulimit -v"),
    ] {
        let mut serve = limited(cluster.serve(index).args(join), ulimit);
        let error = command_result(serve.output().unwrap()).fails(1);
        assert!(error.contains(remedy), "{error}");
    }
    let (_socket, nowhere) = black_hole();
    let error = cluster.serve_fails(index, &[&join[..], &["--advertise", &nowhere]].concat(), 1);
    assert!(
        error.contains(&format!("reach this node at {nowhere}")),
        "{error}"
    );
    assert_eq!(states(&cluster).len(), 1);
    // A service manager starts the node without the flags.
    let error = cluster.serve_fails(index, &[], 2);
    assert!(error.contains("tried to join a cluster"), "{error}");
    cluster.run_with(index, &join);
    assert_eq!(cluster.members[index].id, 2);
}

#[test]
fn a_node_that_restarts_at_an_unreachable_address_is_not_healthy() {
    let mut cluster = Cluster::start(3);
    let (_socket, nowhere) = black_hole();
    assert_eq!(cluster.stop(2), 0);
    cluster.run_with(2, &["--advertise", &nowhere]);
    let reason = format!("node 3 is running, but cannot be reached at {nowhere}");
    until(
        HEALTHY_WITHIN,
        "the status and the log name the address",
        || {
            cluster.dfs_at(0, &["status"]).stdout.contains(&reason)
                && (cluster.log(2)).contains(&format!("cannot reach this node at {nowhere}"))
        },
    );
    assert_eq!(states(&cluster), ["online", "online", "unreachable"]);
    assert!(cluster.log(2).contains("the address of this node changes"));
    assert_eq!(cluster.stop(2), 0);
    cluster.run(2);
    cluster.until_health("green", HEALTHY_WITHIN);
}

#[test]
fn a_new_cluster_and_a_new_zone_are_reported_and_the_zone_is_kept() {
    let mut cluster = Cluster::empty(&[]);
    let node = cluster.add("n0", &free_address(), &[]);
    for args in [&["--zone", "a"][..], &["--zone", "b"], &[]] {
        cluster.run_with(node, args);
        let zone = args.last().unwrap_or(&"b");
        assert_eq!(cluster.status()["nodes"][0]["zone"], *zone);
        assert_eq!(cluster.stop(node), 0);
    }
    let log = cluster.log(node);
    for once in [
        "creating a new cluster",
        "zone of this node changes from `a` to `b`",
    ] {
        assert_eq!(log.matches(once).count(), 1, "{log}");
    }
}

#[test]
fn the_wildcard_serves_both_versions_of_ip() {
    let node = Node::listening("[::]:0");
    let (_, port) = node.address.rsplit_once(':').unwrap();
    let has_ipv6 = UdpSocket::bind("[::1]:0").is_ok();
    for host in ["127.0.0.1"].into_iter().chain(has_ipv6.then_some("[::1]")) {
        let address = format!("{host}:{port}");
        node.dfs(&["--cluster", &address, "ls", "/"]).ok();
    }
}

mod slow {
    use super::*;

    /// The leader can still dial out, so it would keep its quorum.
    #[test]
    fn a_leader_that_becomes_unreachable_hands_over() {
        let mut cluster = Cluster::empty(&[]);
        let link = Link::new(Shape::megabits(1_000));
        cluster.join_behind(&link);
        cluster.join();
        cluster.join();
        cluster.until_clean();
        link.set(Shape {
            loss: 1.0,
            ..Shape::megabits(1_000)
        });
        let reason = format!("cannot be reached at {}", cluster.members[0].address);
        until(2 * HEALTHY_WITHIN, "the status names the address", || {
            cluster.dfs_at(1, &["status"]).stdout.contains(&reason)
        });
        cluster.dfs_at(1, &["mkdir", "/d"]).ok();
    }
}
