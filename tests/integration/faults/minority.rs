//! Failures stay local: what nodes serve while some groups have no quorum, and how they reject the
//! rest.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN, free_address};
use crate::support::relay::{Link, Shape};
use crate::support::{CommandResult, bytes, command_result, tree, until};
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;

/// Writes a local tree with inline, embedded and chunked files, which differ by `seed`.
fn write_tree(cluster: &Cluster, name: &str, seed: u64) {
    for (nth, len) in (0..).zip([100, 100_000, 300_000, 400_000, 500_000]) {
        cluster.write(&format!("{name}/sub/{nth}"), &bytes(seed * 10 + nth, len));
    }
}

/// Runs a command through one node, and checks that it has not waited for its timeout.
#[track_caller]
fn run_at(cluster: &Cluster, index: usize, args: &[&str]) -> CommandResult {
    #[allow(clippy::disallowed_methods)] // A test of real processes.
    let started = std::time::Instant::now();
    let ran = cluster.dfs_at(index, &[&["--timeout", "100s"], args].concat());
    assert!(
        started.elapsed() < HEALTHY_WITHIN,
        "{args:?}: {}",
        ran.stderr
    );
    ran
}

/// Returns how messages say that these two nodes are down.
fn are_down(cluster: &Cluster, indexes: [usize; 2]) -> String {
    let mut ids = indexes.map(|index| cluster.members[index].id);
    ids.sort_unstable();
    format!("nodes {} and {} are down", ids[0], ids[1])
}

#[track_caller]
fn assert_no_quorum(cluster: &Cluster, index: usize, args: &[&str], down: [usize; 2]) {
    let error = run_at(cluster, index, &[&["--json"], args].concat()).error(6);
    let expected = format!("no quorum: {}", are_down(cluster, down));
    let message = error["message"].as_str().unwrap();
    assert!(message.contains(&expected), "{args:?}: {error}");
    assert_ne!(error["may_have_happened"], true, "{args:?}: {error}");
}

fn shard<'a>(status: &'a Value, prefix: &str) -> &'a Value {
    let mut shards = status["shards"].as_array().unwrap().iter();
    let found = shards.find(|shard| shard["prefix"] == prefix);
    found.unwrap_or_else(|| panic!("no shard {prefix}: {status}"))
}

/// Returns the indexes of the nodes that have a replica of a group, in order.
fn voters(cluster: &Cluster, prefix: &str) -> Vec<usize> {
    let status = cluster.status();
    let ids = shard(&status, prefix)["replicas"].as_array().unwrap();
    let is_voter = |index: &usize| ids.contains(&json!(cluster.members[*index].id));
    (0..cluster.members.len()).filter(is_voter).collect()
}

/// Returns the voters of the root group, `/` and `/a`, once all of five nodes have one.
fn balanced_voters(cluster: &Cluster) -> [Vec<usize>; 3] {
    let all = || ["(root group)", "/", "/a"].map(|prefix| voters(cluster, prefix));
    until(HEALTHY_WITHIN, "the balancer has used all nodes", || {
        let used = all().concat();
        used.len() == 9 && (0..5).all(|index| used.contains(&index))
    });
    all()
}

fn transfer(cluster: &Cluster, prefix: &str, index: usize) {
    let number = shard(&cluster.status(), prefix)["shard"].to_string();
    let to = cluster.members[index].id.to_string();
    until(HEALTHY_WITHIN, "the leadership is transferred", || {
        let transfer = ["shard", "transfer", &number, "--to", &to];
        cluster.dfs(&transfer).status == 0
    });
}

#[test]
fn the_last_node_serves_stale_reads_and_status_and_rejects_the_rest_even_after_a_restart() {
    let mut cluster = Cluster::start(3);
    write_tree(&cluster, "tree", 1);
    let put = ["put", "-q", "-r", "--ack", "all", "tree", "/t"];
    cluster.dfs(&put).ok();
    cluster.dfs(&["shard", "split", "/t/sub"]).ok();
    cluster.until_clean();
    // The survivor leads one shard and follows the other.
    transfer(&cluster, "/", 0);
    transfer(&cluster, "/t/sub", 1);
    cluster.kill(1);
    cluster.kill(2);
    until(HEALTHY_WITHIN, "the lease has expired", || {
        run_at(&cluster, 0, &["ls", "/"]).status == 6
    });
    for is_restarted in [false, true] {
        let commands = [
            &["ls", "/t/sub"][..],
            &["cat", "/t/sub/0"],
            &["mkdir", "/new"],
            &["mkdir", "--op-id", "job", "/t/sub/new"],
            &["put", "tree/sub/1", "/embedded"],
            &["put", "tree/sub/2", "/t/sub/chunked"],
            &["token", "create"],
            &["node", "ls"],
        ];
        // Each takes a second, so only some are repeated.
        for args in commands
            .into_iter()
            .step_by(if is_restarted { 3 } else { 1 })
        {
            assert_no_quorum(&cluster, 0, args, [1, 2]);
        }
        let stale =
            |args: &[&str]| run_at(&cluster, 0, &[args, &["--read", "stale"]].concat()).ok();
        assert_eq!(stale(&["ls", "/t/sub"]), "0\n1\n2\n3\n4\n");
        stale(&["stat", "/t"]);
        let rescued = format!("rescued-{is_restarted}");
        stale(&["get", "-q", "-r", "/t", &rescued]);
        assert!(tree(&cluster.path(&rescued)) == tree(&cluster.path("tree")));

        let status = run_at(&cluster, 0, &["--json", "status"]).json();
        assert_eq!(status["health"], "red");
        let states = status["nodes"].as_array().unwrap().iter();
        let silent: Vec<bool> = states.map(|node| node["state"] == "silent").collect();
        assert_eq!(silent, [false, true, true], "{status}");
        assert_eq!(shard(&status, "/t/sub")["entries"], 5, "{status}");
        for prefix in ["(root group)", "/", "/t/sub"] {
            let name = prefix.trim_matches(['(', ')']);
            let reason = format!("({name}) has no quorum: {}", are_down(&cluster, [1, 2]));
            assert!(status["reasons"].to_string().contains(&reason), "{status}");
            assert_eq!(shard(&status, prefix)["leader"], Value::Null, "{status}");
        }
        if !is_restarted {
            cluster.kill(0);
            cluster.run(0);
        }
    }
    // Service resumes by itself, and nothing that was rejected has happened.
    cluster.run(2);
    assert_eq!(run_at(&cluster, 0, &["ls", "/"]).ok(), "t/\n");
    cluster.assert_same_tree(0, "tree", "/t");
}

#[test]
fn a_shard_with_a_majority_serves_while_the_root_group_has_none() {
    let mut cluster = Cluster::start_with(5, &[("DFS_MAX_FAILURES", "1")]);
    let token = cluster.token(&["--user", "ann"]);
    let address = cluster.members[0].address.clone();
    let login = ["login", &address, "--token", &token, "--identity", "ann"];
    cluster.dfs(&login).ok();
    cluster.dfs(&["mkdir", "--mode", "777", "/a"]).ok();
    cluster.dfs(&["shard", "split", "/a"]).ok();
    cluster.write("small", b"small");
    cluster.dfs(&["put", "-q", "small", "/small"]).ok();
    let [root, first, a] = balanced_voters(&cluster);
    // The balancer decides whether the shard of `/` can be lost too, and the leader of `/a`.
    let among = |pair: &[usize; 2], nodes: &[usize]| {
        pair.iter().filter(|index| nodes.contains(index)).count()
    };
    let pairs = [[0, 1], [0, 2], [1, 2]].map(|pair| pair.map(|nth| root[nth]));
    let pairs = pairs.into_iter().filter(|pair| among(pair, &a) < 2);
    let lost = pairs.max_by_key(|pair| (among(pair, &first), among(pair, &a)));
    let lost = lost.unwrap();
    let is_first_lost = among(&lost, &first) == 2;
    if let Some(leader) = lost.iter().find(|index| a.contains(index)) {
        transfer(&cluster, "/a", *leader);
    }
    let mut survivors: Vec<usize> = (0..5).filter(|index| !lost.contains(index)).collect();
    // If possible, `entry` has no replica of `/a`, and `other` none of `/`.
    survivors.sort_by_key(|index| (a.contains(index), !first.contains(index)));
    let entry = survivors[0];
    let other = survivors[2];
    cluster.kill(lost[0]);
    cluster.kill(lost[1]);
    // This request may still be forwarded to a lost node, and then has an unknown outcome.
    run_at(&cluster, entry, &["token", "create"]).fails(6);
    for round in 0..2 {
        assert_no_quorum(&cluster, entry, &["token", "create"], lost);
        let as_ann = |args: &[&str]| {
            let mut command = cluster.command_at(entry, &["--identity", "ann", "-q"]);
            command_result(command.args(args).output().unwrap()).ok()
        };
        let local = format!("tree{round}");
        let remote = format!("/a/{round}");
        write_tree(&cluster, &local, round);
        as_ann(&["put", "-r", &local, "/a/new"]);
        as_ann(&["mv", "/a/new", &remote]);
        as_ann(&["put", "--overwrite", "small", "/a/small"]);
        cluster.assert_same_tree(entry, &local, &remote);
        if is_first_lost {
            assert_no_quorum(&cluster, other, &["ls", "/"], lost);
            assert!(as_ann(&["stat", "/a"]).contains("directory"));
            assert_no_quorum(&cluster, entry, &["mv", "/a/small", "/moved"], lost);
        }
        let stale = ["cat", "--read", "stale", "/small"];
        assert_eq!(run_at(&cluster, other, &stale).ok(), "small");
        let status = run_at(&cluster, entry, &["--json", "status"]).json();
        assert_eq!(status["health"], "red");
        assert_eq!(
            shard(&status, "/")["leader"].is_null(),
            is_first_lost,
            "{status}"
        );
        assert_ne!(shard(&status, "/a")["leader"], Value::Null, "{status}");
        if round == 0 {
            survivors.iter().for_each(|index| cluster.kill(*index));
            cluster.run_all(&survivors);
        }
    }
}

#[test]
fn a_shard_without_a_majority_fails_fast_on_every_node_while_the_root_group_has_one() {
    let mut cluster = Cluster::start_with(5, &[("DFS_MAX_FAILURES", "1")]);
    cluster.dfs(&["mkdir", "-p", "/a/d"]).ok();
    cluster.dfs(&["shard", "split", "/a"]).ok();
    let [root, first, a] = balanced_voters(&cluster);
    let (path, mut voters) = if a == root { ("/", first) } else { ("/a", a) };
    voters.sort_by_key(|index| root.contains(index));
    let lost = [voters[0], voters[1]];
    lost.iter().for_each(|index| cluster.kill(*index));
    for index in (0..5).filter(|index| !lost.contains(index)) {
        assert_no_quorum(&cluster, index, &["ls", path], lost);
        assert_no_quorum(&cluster, index, &["chmod", "700", path], lost);
        assert_ne!(
            run_at(&cluster, index, &["ls", "--read", "stale", path]).ok(),
            ""
        );
        run_at(&cluster, index, &["token", "create"]).ok();
    }
    assert_eq!(cluster.status()["health"], "red");
}

#[test]
fn a_stale_get_rescues_the_files_that_are_left_and_names_the_others() {
    let mut cluster = Cluster::start(4);
    for nth in 0..40 {
        cluster.write(&format!("tree/{nth}"), &bytes(nth, 20_000));
    }
    let put = ["put", "-q", "-r", "--ack", "all", "tree", "/t"];
    cluster.dfs(&put).ok();
    cluster.until_clean();
    let last = cluster.leader(1);
    for index in (0..4).filter(|index| *index != last) {
        cluster.kill(index);
    }
    run_at(&cluster, last, &["token", "create"]).fails(6);
    let get = ["get", "-q", "-r", "--read", "stale", "/t", "rescued"];
    let stderr = run_at(&cluster, last, &get).fails(10);
    let rescued = tree(&cluster.path("rescued"));
    let mut found = 0;
    let mut named = 0;
    for (name, content) in tree(&cluster.path("tree")) {
        let line = format!("/t/{}: a part of the file is not available", name.display());
        named += usize::from(stderr.contains(&line));
        found += usize::from(rescued.get(&name) == Some(&content));
    }
    assert!(found > 0 && found + named == 40, "{found}: {stderr}");
}

#[test]
fn a_command_outlasts_a_restart_of_all_nodes() {
    let mut cluster = Cluster::start(3);
    (0..3).for_each(|index| cluster.kill(index));
    let mut mkdir = cluster.command_at(0, &["--timeout", "60s", "mkdir", "/d"]);
    let mkdir = mkdir.stderr(Stdio::piped()).spawn().unwrap();
    cluster.run_all(&[0, 1, 2]);
    command_result(mkdir.wait_with_output().unwrap()).ok();
}

#[test]
fn a_client_that_starts_at_a_partitioned_leader_goes_to_the_majority() {
    let listen = [free_address(), free_address(), free_address()];
    let isolated: SocketAddr = listen[0].parse().unwrap();
    // Clients send from 127.0.0.1, and reach every node.
    let link = Link::between(Shape::default(), move |from, to| {
        from.ip() != Ipv4Addr::LOCALHOST && (from == isolated || to == isolated)
    });
    let mut cluster = Cluster::empty(&[]);
    for address in &listen {
        cluster.join_behind_at(address, &link);
    }
    cluster.until_clean();
    transfer(&cluster, "/", 0);
    link.set(Shape {
        loss: 1.0,
        ..Shape::default()
    });
    let warning = format!("no quorum: {}", are_down(&cluster, [1, 2]));
    let mut count = 0;
    // Commands work both before and after the node has noticed.
    until(HEALTHY_WITHIN, "the node has no quorum", || {
        count += 1;
        run_at(&cluster, 0, &["mkdir", &format!("/{count}")]).ok();
        cluster.log(0).contains(&warning)
    });
    write_tree(&cluster, "tree", 1);
    run_at(&cluster, 0, &["put", "-q", "-r", "tree", "/t"]).ok();
    run_at(&cluster, 0, &["token", "create"]).ok();
    cluster.assert_same_tree(0, "tree", "/t");
    let status = run_at(&cluster, 0, &["--json", "status"]).json();
    assert_eq!(status["health"], "yellow", "{status}");
}
