//! Tests of shard splits, merges, moves and cross-shard operations, with real processes.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN, command_in};
use crate::support::{bytes, until};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A shard can be destroyed two minutes after its removal.
const DESTROYED_WITHIN: Duration = Duration::from_secs(200);

/// Creates files of each storage kind and subdirectories in the local `a`, and uploads them to
/// `/a`.
fn put_tree(cluster: &Cluster) {
    for (at, len) in [0, 700, 60_000, 1_300_000].into_iter().enumerate() {
        cluster.write(&format!("a/f{at}"), &bytes(at as u64 + 5, len));
        cluster.write(&format!("a/b/f{at}"), &bytes(at as u64 + 50, len));
    }
    cluster.write("a/b/c/f", b"deep");
    cluster.dfs(&["put", "-q", "-r", "a", "/a"]).ok();
}

/// Returns the prefixes of all shards.
fn shards(cluster: &Cluster) -> Vec<String> {
    let shards = cluster.dfs(&["--json", "shard", "ls"]).json();
    let shards = shards.as_array().unwrap();
    let prefix = |shard: &serde_json::Value| shard["prefix"].as_str().unwrap().to_owned();
    shards.iter().map(prefix).collect()
}

/// No request of the command goes to the leader, not even the first.
#[test]
fn a_stale_recursive_get_is_served_by_any_replica() {
    let cluster = Cluster::start(3);
    cluster.write("a/b/f", b"small");
    cluster.dfs(&["put", "-q", "-r", "a", "/a"]).ok();
    let queried = (cluster.leader(1) + 1) % 3;
    until(HEALTHY_WITHIN, "its replica has the tree", || {
        let found = cluster.dfs_at(queried, &["find", "--read", "stale", "/a"]);
        found.stdout == "/a/b/\n/a/b/f\n"
    });
    let others = [(queried + 1) % 3, (queried + 2) % 3];
    others
        .iter()
        .for_each(|index| cluster.signal(*index, "STOP"));
    // Read at once, while the node still admits clients.
    let get = ["get", "-r", "--read", "stale", "/a", "back"];
    let got = cluster.dfs_at(queried, &[&["--timeout", "5s"], &get[..]].concat());
    others
        .iter()
        .for_each(|index| cluster.signal(*index, "CONT"));
    got.ok();
    assert_eq!(std::fs::read(cluster.path("back/b/f")).unwrap(), b"small");
}

#[test]
fn an_invalid_split_reports_the_cause_and_changes_nothing() {
    let cluster = Cluster::start(1);
    put_tree(&cluster);
    cluster.dfs(&["shard", "split", "/a/b"]).ok();
    for (at, status, why) in [
        ("/", 4, "begins here"),
        ("/a/b", 4, "begins here"),
        ("/a/f1", 4, "is a file"),
        ("/nothing", 3, "no such"),
        ("/a/b/nothing", 3, "no such"),
        ("a", 2, "not absolute"),
    ] {
        let rejected = cluster.dfs(&["shard", "split", at]);
        assert_eq!(rejected.status, status, "{at}: {}", rejected.stderr);
        assert!(rejected.stderr.contains(why), "{at}: {}", rejected.stderr);
    }
    // An invalid operation that spans several shards is rejected entirely.
    for args in [
        &["mv", "/a", "/a/b/a"][..],
        &["rm", "/a/b"],
        &["rmdir", "/a/b"],
        &["rmdir", "/a"],
    ] {
        let rejected = cluster.dfs(args);
        assert!(
            matches!(rejected.status, 2 | 4),
            "{args:?}: {}",
            rejected.stderr
        );
        let reasons = ["below itself", "is a directory", "not empty"];
        assert!(
            reasons.iter().any(|why| rejected.stderr.contains(why)),
            "{args:?}: {}",
            rejected.stderr
        );
    }
    assert_eq!(shards(&cluster), ["/", "/a/b"]);
    cluster.assert_same_tree(0, "a", "/a");
}

#[test]
fn every_node_lists_a_shard_as_soon_as_its_split_is_acknowledged() {
    let cluster = Cluster::start(3);
    for round in 0..6 {
        let path = format!("/d{round}");
        cluster.dfs(&["mkdir", &path]).ok();
        cluster.dfs(&["shard", "split", &path]).ok();
        let listed = cluster.dfs_at(round % 3, &["shard", "ls"]).ok();
        assert!(listed.contains(&path), "{path} is missing:\n{listed}");
    }
}

#[test]
fn leadership_transfers_to_each_node_and_survives_its_death() {
    let mut cluster = Cluster::start(3);
    put_tree(&cluster);
    cluster.dfs(&["shard", "split", "/a"]).ok();
    let group = {
        let shards = cluster.dfs(&["--json", "shard", "ls"]).json();
        let new = shards
            .as_array()
            .unwrap()
            .iter()
            .find(|one| one["prefix"] == "/a");
        new.unwrap()["group"].as_u64().unwrap()
    };
    let number = group.to_string();
    for index in 0..3 {
        let node = cluster.members[index].id.to_string();
        cluster
            .dfs(&["shard", "transfer", &number, "--to", &node])
            .ok();
        until(HEALTHY_WITHIN, "the target node leads", || {
            cluster.leader(group) == index
        });
        cluster.kill(index);
        let name = format!("/a/n{index}");
        cluster.dfs(&["mkdir", &name]).ok();
        cluster.run(index);
    }
    assert_eq!(
        cluster
            .dfs(&["shard", "transfer", &number, "--to", "99"])
            .status,
        3
    );
    assert_eq!(
        cluster
            .dfs(&["shard", "transfer", "99", "--to", "1"])
            .status,
        3
    );
    cluster.until_health("green", HEALTHY_WITHIN);
}

#[test]
fn files_and_trees_are_copied_across_shards() {
    let cluster = Cluster::start(3);
    put_tree(&cluster);
    cluster.dfs(&["mkdir", "/z"]).ok();
    for at in ["/a/b", "/z"] {
        cluster.dfs(&["shard", "split", at]).ok();
    }
    for _ in 0..2 {
        // Repeating the command with the same id makes no second copy.
        cluster
            .dfs(&["cp", "--op-id", "one", "/a/f3", "/z/f3"])
            .ok();
        cluster
            .dfs(&["cp", "--op-id", "two", "/a/f1", "/z/f1"])
            .ok();
    }
    cluster.dfs(&["get", "-q", "/z/f3", "back"]).ok();
    assert!(
        std::fs::read(cluster.path("back")).unwrap()
            == std::fs::read(cluster.path("a/f3")).unwrap()
    );
    assert_eq!(cluster.dfs(&["cp", "/a/f2", "/z/f3"]).status, 4);
    assert_eq!(cluster.dfs(&["cp", "/a/none", "/z/none"]).status, 3);
    cluster.dfs(&["cp", "-r", "/a", "/z/copy"]).ok();
    cluster.assert_same_tree(1, "a", "/z/copy");
    cluster.dfs(&["fsck"]).ok();
}

/// A recursive put continues while its directories are split into shards.
#[test]
fn directories_are_split_while_they_are_written_to() {
    let cluster = Cluster::start(3);
    for dir in 0..6 {
        for file in 0..150 {
            let name = format!("many/d{dir}/f{file}");
            cluster.write(&name, &bytes(dir * 1_000 + file, 900));
        }
    }
    cluster.dfs(&["mkdir", "/many"]).ok();
    let mut put = cluster.command(&["put", "-q", "-r", "many", "/many/here"]);
    put.env("DFS_CLUSTER", &cluster.members[0].address);
    let mut put = put.spawn().unwrap();
    for dir in 0..6 {
        let path = format!("/many/here/d{dir}");
        until(Duration::from_secs(60), "the directory is split", || {
            matches!(cluster.dfs(&["shard", "split", &path]).status, 0 | 4)
        });
    }
    assert!(put.wait().unwrap().success());
    cluster.assert_same_tree(1, "many", "/many/here");
    cluster.until_health("green", HEALTHY_WITHIN);
    cluster.dfs(&["fsck"]).ok();
}

/// Starts a cluster in which `/t/a` and `/t/b` are separate shards.
fn two_shards() -> Cluster {
    let cluster = Cluster::start(1);
    for at in ["/t/a", "/t/b"] {
        cluster.dfs(&["mkdir", "-p", at]).ok();
        cluster.dfs(&["shard", "split", at]).ok();
    }
    until(HEALTHY_WITHIN, "all shards are listed", || {
        shards(&cluster) == ["/", "/t/a", "/t/b"]
    });
    cluster
}

/// Parses one JSON document per line.
fn documents(text: &str) -> Vec<serde_json::Value> {
    let document = |line| serde_json::from_str(line).unwrap();
    text.lines().map(document).collect()
}

#[test]
fn a_command_that_spans_two_shards_has_one_op_id() {
    let cluster = two_shards();
    cluster.write("f", b"text");
    let put = || {
        for at in ["/t/a/f", "/t/b/f"] {
            cluster.dfs(&["put", "-q", "f", at]).ok();
        }
    };
    put();
    let rm = ["--json", "rm", "/t/a/f", "/t/b/f"];
    let done = cluster.dfs(&rm).ok();
    let shown = documents(&done);
    let id = shown[0]["op_id"].as_str().unwrap();
    assert_eq!(shown[1]["op_id"], id);
    let status = cluster.dfs(&["--json", "op", "status", id]).json();
    for (at, one) in shown.iter().enumerate() {
        assert_eq!(status["outcomes"][at]["inode"], one["inode"], "{status}");
    }
    // Repeating the command with its id does not apply it again.
    put();
    let again = [&rm[..], &["--op-id", id]].concat();
    assert_eq!(cluster.dfs(&again).ok(), done);
    assert_eq!(cluster.dfs(&["cat", "/t/a/f", "/t/b/f"]).ok(), "texttext");
}

#[test]
fn files_uploaded_to_two_shards_report_their_requests_op_ids() {
    let cluster = two_shards();
    for file in ["t/a/f", "t/b/f"] {
        cluster.write(file, file.as_bytes());
    }
    let shown = documents(&cluster.dfs(&["--json", "put", "-r", "t", "/"]).ok());
    assert_eq!((shown.len(), &shown[2]["files"]), (3, &2.into()));
    for file in &shown[..2] {
        let path = &file["path"];
        let id = &file["op_id"];
        let there = cluster.dfs(&["--json", "stat", path.as_str().unwrap()]);
        let status = cluster.dfs(&["--json", "op", "status", id.as_str().unwrap()]);
        let there = there.json();
        let status = status.json();
        let outcomes = status["outcomes"].as_array().unwrap();
        let is_it = |outcome: &serde_json::Value| outcome["inode"] == there["inode"];
        assert!(outcomes.iter().any(is_it), "{path}: {status}");
    }
}

/// A merge stores files and directories under new keys.
#[test]
fn commands_repeated_after_a_merge_are_deduplicated() {
    let cluster = Cluster::start(1);
    cluster.write("f", b"content");
    let shard = |what: &str, path: &str| drop(cluster.dfs(&["shard", what, path]).ok());
    let twice = |args: &[&str], between: &dyn Fn()| {
        let args = [args, &["--op-id", args[args.len() - 1]]].concat();
        cluster.dfs(&args).ok();
        between();
        cluster.dfs(&args).ok();
    };
    cluster.dfs(&["mkdir", "-p", "/a/left", "/b", "/c"]).ok();
    shard("split", "/a/left");
    twice(&["mv", "/a/left", "/a/right"], &|| {
        shard("merge", "/a/right");
    });
    twice(&["put", "f", "/b/f"], &|| {
        shard("split", "/b");
        shard("merge", "/b");
    });
    cluster.write("tree/d/f", b"deep");
    twice(&["put", "-r", "tree", "/b/t"], &|| {
        shard("split", "/b");
        shard("merge", "/b");
    });
    shard("split", "/c");
    cluster.write("batch", br#"{"op":"chmod","path":"/c","mode":"700"}"#);
    twice(&["batch", "batch"], &|| shard("merge", "/c"));
    let shown = cluster.dfs(&["ls", "-R", "/"]).ok();
    assert_eq!(shown, "a/\na/right/\nb/\nb/f\nb/t/\nb/t/d/\nb/t/d/f\nc/\n");
    cluster.dfs(&["fsck"]).ok();
}

/// A batch over three shards applies all its operations, or none if one is rejected.
#[test]
fn a_batch_commits_on_all_shards_or_on_none() {
    let cluster = Cluster::start(3);
    cluster.write("old", b"old");
    for at in ["/a", "/b", "/c"] {
        cluster.dfs(&["mkdir", at]).ok();
        cluster
            .dfs(&["put", "-q", "old", &format!("{at}/old")])
            .ok();
        cluster.dfs(&["shard", "split", at]).ok();
    }
    let large = bytes(3, 1_300_000);
    cluster.write("large", &large);
    let etag = cluster.dfs(&["--json", "stat", "/c/old"]).etag();
    let lines = [
        r#"{"op":"mkdir","path":"/a/new"}"#,
        r#"{"op":"put","path":"/a/new/f","data":"1"}"#,
        r#"{"op":"put","path":"/b/large","from":"large"}"#,
        &format!(r#"{{"op":"put","path":"/c/old","data":"new","if_match":"{etag}"}}"#),
        r#"{"op":"mv","from":"/a/old","to":"/b/moved"}"#,
        r#"{"op":"rm","path":"/b/old"}"#,
        r#"{"op":"check","path":"/c/none","if_absent":true}"#,
        r#"{"op":"mkdir","path":"/top"}"#,
    ];
    cluster.write("batch", lines.join("\n").as_bytes());
    let rejected = format!(
        "{}\n{}",
        lines.join("\n"),
        r#"{"op":"rm","path":"/c/nothing"}"#
    );
    cluster.write("rejected", rejected.as_bytes());
    let before = cluster.dfs(&["ls", "-R", "/"]).ok();
    let stderr = cluster.dfs(&["batch", "rejected"]).fails(3);
    assert!(
        stderr.contains("/c/nothing: line 9: no such file"),
        "{stderr}"
    );
    assert_eq!(cluster.dfs(&["ls", "-R", "/"]).ok(), before);
    let done = cluster
        .dfs(&["--json", "batch", "--op-id", "job", "batch"])
        .ok();
    assert_eq!(done.lines().count(), lines.len());
    let shown = cluster.dfs(&["ls", "-R", "/"]).ok();
    let expected = "a/\na/new/\na/new/f\nb/\nb/large\nb/moved\nc/\nc/old\ntop/\n";
    assert_eq!(shown, expected);
    assert_eq!(cluster.dfs(&["cat", "/c/old"]).ok(), "new");
    cluster.dfs(&["get", "-q", "/b/large", "back"]).ok();
    assert!(std::fs::read(cluster.path("back")).unwrap() == large);
    // Repeating the batch with its id does not apply it again.
    assert_eq!(
        cluster
            .dfs(&["--json", "batch", "--op-id", "job", "batch"])
            .ok(),
        done
    );
    assert_eq!(cluster.dfs(&["ls", "-R", "/"]).ok(), expected);
    cluster.dfs(&["fsck"]).ok();
}

#[test]
fn a_large_shard_is_split_automatically() {
    let cluster = Cluster::start_with(3, &[("DFS_SPLIT_ENTRIES", "10")]);
    put_tree(&cluster);
    // Six of the twelve entries are below /a/b.
    until(HEALTHY_WITHIN, "the shard is split", || {
        shards(&cluster) == ["/", "/a/b"]
    });
    (0..3).for_each(|index| cluster.assert_same_tree(index, "a", "/a"));
}

#[test]
fn replicas_move_to_a_new_node_automatically_and_on_request() {
    let mut cluster = Cluster::start(3);
    put_tree(&cluster);
    cluster.dfs(&["shard", "split", "/a"]).ok();
    let fourth = cluster.join();
    let id = cluster.members[fourth].id;
    let new = cluster.members[fourth].id.to_string();
    // Returns the id of every shard, and whether it has a replica on the new node.
    let replicas_on_new_node = |cluster: &Cluster| -> Vec<(u64, bool)> {
        let shards = cluster.dfs(&["--json", "shard", "ls"]).json();
        let has = |shard: &serde_json::Value| {
            let replicas = shard["replicas"].as_array().unwrap();
            let there = replicas.iter().any(|node| node.as_u64() == Some(id));
            (shard["group"].as_u64().unwrap(), there)
        };
        shards.as_array().unwrap().iter().map(has).collect()
    };
    until(HEALTHY_WITHIN, "the new node has a replica", || {
        replicas_on_new_node(&cluster)
            .iter()
            .any(|(_, there)| *there)
    });
    let shards = replicas_on_new_node(&cluster);
    let find = |there| shards.iter().find(|(_, here)| *here == there);
    let there = find(true).unwrap().0.to_string();
    let error = cluster
        .dfs(&["shard", "move", &there, "--to", &new])
        .fails(4);
    assert!(error.contains("has a replica of shard"), "{error}");
    if let Some((other, _)) = find(false) {
        cluster
            .dfs(&["shard", "move", &other.to_string(), "--to", &new])
            .ok();
        let reported = || replicas_on_new_node(&cluster).contains(&(*other, true));
        until(
            HEALTHY_WITHIN,
            "the other shard has a replica on the new node",
            reported,
        );
    }
    cluster.until_health("green", HEALTHY_WITHIN);
    cluster.assert_same_tree(fourth, "a", "/a");
    let rejected = |shard: &str, to: &[&str], status| {
        let args = [&["shard", "move", shard, "--to"], to].concat();
        cluster.dfs(&args).fails(status)
    };
    assert!(rejected("1", &["99"], 3).contains("there is no node 99"));
    assert!(rejected("77", &["1"], 3).contains("there is no shard 77"));
    assert!(rejected("1", &["11", "12", "13", "14"], 2).contains("a shard has 3 replicas"));
    cluster.dfs(&["node", "drain", &new]).ok();
    assert!(rejected("1", &[&new], 4).contains(&format!("node {new}")));
}

#[test]
fn a_large_directory_moves_into_another_shard() {
    let cluster = Cluster::start(3);
    for file in 0..1_200 {
        cluster.write(&format!("many/d{}/f{file}", file % 7), &bytes(file, 20));
    }
    cluster.dfs(&["put", "-q", "-r", "many", "/many"]).ok();
    cluster.dfs(&["mkdir", "/b"]).ok();
    cluster.write("file", b"in the way");
    cluster.dfs(&["put", "-q", "file", "/b/taken"]).ok();
    cluster.dfs(&["shard", "split", "/b"]).ok();
    // A move that the target shard rejects leaves the source unchanged.
    assert_eq!(cluster.dfs(&["mv", "/many", "/b/taken"]).status, 4);
    assert_eq!(cluster.dfs(&["shard", "ls"]).ok().lines().count(), 3);
    cluster.dfs(&["mv", "/many", "/b/all"]).ok();
    cluster.assert_same_tree(2, "many", "/b/all");
    cluster.dfs(&["fsck"]).ok();
}

/// Not every node has a replica of the shard of `/`, so each leader must read the policy from its
/// own shard.
#[test]
fn a_leader_without_the_first_shard_follows_the_policy_of_the_root() {
    let mut cluster = Cluster::start_with(3, &[("DFS_INLINE_SIZE", "64KiB")]);
    cluster.dfs(&["mkdir", "/a"]).ok();
    cluster.dfs(&["shard", "split", "/a"]).ok();
    cluster.join();
    // Returns a shard's id and the nodes that have a replica of it.
    let shard = |prefix: &str| {
        let shards = cluster.dfs(&["--json", "shard", "ls"]).json();
        let mut shards = shards.as_array().unwrap().iter();
        let shard = shards.find(|shard| shard["prefix"] == prefix)?;
        let replicas = shard["replicas"].as_array()?.iter();
        let nodes: Vec<u64> = replicas.filter_map(|node| node.as_u64()).collect();
        Some((shard["group"].as_u64()?, nodes))
    };
    until(
        HEALTHY_WITHIN,
        "a node without the first shard leads",
        || {
            let (Some((_, first)), Some((number, nodes))) = (shard("/"), shard("/a")) else {
                return false;
            };
            let lacks = |member: &crate::support::cluster::Member| !first.contains(&member.id);
            let Some(index) = cluster.members.iter().position(lacks) else {
                return false;
            };
            let node = cluster.members[index].id;
            let verb = if nodes.contains(&node) {
                "transfer"
            } else {
                "move"
            };
            let shard = number.to_string();
            let to = node.to_string();
            let reported = cluster.dfs(&["shard", verb, &shard, "--to", &to]);
            verb == "transfer" && reported.status == 0 && cluster.leader(number) == index
        },
    );
    cluster.write("f", &bytes(1, 20_000));
    cluster.dfs(&["put", "-q", "f", "/a/f"]).ok();
    let chunks = || cluster.dfs(&["--json", "fsck"]).json()["references"].clone();
    assert_eq!(chunks(), 0);

    // A change of the policy of `/` reaches that leader before it is acknowledged.
    let policy = "policy set / --inline-size 1KiB --chunk-size 8KiB --max-versions 1";
    cluster.dfs(&Vec::from_iter(policy.split(' '))).ok();
    let put = cluster.dfs(&["--json", "put", "f", "/a/embedded"]).json();
    assert_eq!(chunks(), 3, "{put}");
    cluster.write("large", &bytes(2, 40 * 8_192));
    let put = cluster
        .dfs(&["--json", "put", "large", "/a/uploaded"])
        .json();
    assert_eq!(put["chunks"], 40);
    for text in ["two", "three", "four"] {
        cluster.write("small", text.as_bytes());
        cluster.dfs(&["put", "--overwrite", "small", "/a/f"]).ok();
    }
    assert_eq!(cluster.dfs(&["versions", "/a/f"]).ok().lines().count(), 2);
    let shown = cluster.dfs(&["policy", "get", "/a"]).ok();
    assert!(shown.contains("8KiB"), "{shown}");
    for index in 0..4 {
        assert_eq!(cluster.dfs_at(index, &["policy", "get", "/a"]).ok(), shown);
    }
}

mod slow {
    use super::*;

    /// A purged shard is destroyed on all nodes, including one that was down.
    #[test]
    fn removed_shards_end_on_all_nodes() {
        let mut cluster = Cluster::start(3);
        put_tree(&cluster);
        cluster.dfs(&["mkdir", "-p", "/z/empty"]).ok();
        for at in ["/a", "/a/b", "/z", "/z/empty"] {
            cluster.dfs(&["shard", "split", at]).ok();
        }
        cluster.dfs(&["rm", "-r", "/z"]).ok();
        cluster.dfs(&["rm", "-r", "/a"]).ok();
        cluster.kill(2);
        cluster.dfs(&["gc", "--now"]).fails(10);
        until(DESTROYED_WITHIN, "the removed shards are destroyed", || {
            shards(&cluster) == ["/"]
        });
        cluster.run_all(&[2]);
        let removed = |index| {
            let log = cluster.log(index);
            log.matches("a replica was removed from this node").count()
        };
        until(HEALTHY_WITHIN, "their replicas are gone", || {
            (0..3).map(removed).collect::<Vec<_>>() == [4, 4, 4]
        });
        assert_eq!(cluster.dfs(&["fsck"]).ok().lines().count(), 1);
    }

    #[test]
    fn renaming_a_directory_renames_its_child_shards() {
        let mut cluster = Cluster::start(3);
        put_tree(&cluster);
        for at in ["/a", "/a/b", "/a/b/c"] {
            cluster.dfs(&["shard", "split", at]).ok();
        }
        cluster.dfs(&["mkdir", "-p", "/x/y", "/a/z"]).ok();
        // Rename the root of a shard, then shards with child shards, then an ancestor of all of them.
        for (from, to, all) in [
            ("/a/b/c", "/a/b/d", "/a"),
            ("/a/b/d", "/a/b/c", "/a"),
            ("/a", "/x/y/a", "/x/y/a"),
            ("/x", "/w", "/w/y/a"),
            ("/w/y/a", "/a", "/a"),
        ] {
            cluster.dfs(&["mv", from, to]).ok();
            let gone = cluster.dfs(&["ls", from]);
            assert_eq!(gone.status, 3, "{from}: {}", gone.stderr);
            if from != "/a/b/c" {
                for index in 0..3 {
                    cluster.dfs(&["rmdir", &format!("{all}/z")]).ok();
                    cluster.assert_same_tree(index, "a", all);
                    cluster.dfs(&["mkdir", &format!("{all}/z")]).ok();
                }
            }
        }
        until(HEALTHY_WITHIN, "all shards are listed", || {
            shards(&cluster) == ["/", "/a", "/a/b", "/a/b/c"]
        });
        for index in 0..3 {
            cluster.kill(index);
        }
        cluster.run_all(&[0, 1, 2]);
        assert_eq!(cluster.dfs(&["ls", "/a/b/c"]).ok(), "f\n");
        assert_eq!(cluster.dfs(&["fsck"]).ok().lines().count(), 1);
    }

    #[test]
    fn a_directory_with_child_shards_can_be_split_and_moved_across_shards() {
        let mut cluster = Cluster::start(3);
        cluster.write("a/c/g/h", b"deeper");
        put_tree(&cluster);
        cluster.dfs(&["mkdir", "/z"]).ok();
        let wait_for_shards = |cluster: &Cluster, at: &[&str]| {
            until(HEALTHY_WITHIN, "all shards are listed", || {
                shards(cluster) == at
            });
        };
        for at in ["/a/b/c", "/a/c/g", "/z", "/a/b"] {
            cluster.dfs(&["shard", "split", at]).ok();
            (0..3).for_each(|index| cluster.assert_same_tree(index, "a", "/a"));
        }
        wait_for_shards(&cluster, &["/", "/a/b", "/a/b/c", "/a/c/g", "/z"]);
        cluster.dfs(&["mv", "/a/b/c", "/a/b/d"]).ok();
        cluster.dfs(&["rm", "-r", "/a/b"]).ok();
        cluster.dfs(&["undelete", "/a/b"]).ok();
        cluster.dfs(&["mv", "/a/b/d", "/a/b/c"]).ok();
        // The move makes `/a` a shard.
        cluster.dfs(&["mv", "/a", "/z/a"]).ok();
        wait_for_shards(
            &cluster,
            &["/", "/z", "/z/a", "/z/a/b", "/z/a/b/c", "/z/a/c/g"],
        );
        for index in 0..3 {
            cluster.kill(index);
        }
        cluster.run_all(&[0, 1, 2]);
        (0..3).for_each(|index| cluster.assert_same_tree(index, "a", "/z/a"));
        assert_eq!(cluster.dfs(&["fsck"]).ok().lines().count(), 1);
    }

    #[test]
    fn shards_and_large_directories_move_in_a_batch() {
        let cluster = Cluster::start(3);
        for file in 0..1_100 {
            cluster.write(&format!("many/d{}/f{file}", file % 7), b"");
        }
        put_tree(&cluster);
        cluster.dfs(&["put", "-q", "-r", "many", "/many"]).ok();
        cluster.dfs(&["mkdir", "/b", "/c"]).ok();
        for at in ["/a", "/a/b", "/b", "/c"] {
            cluster.dfs(&["shard", "split", at]).ok();
        }
        let lines = [
            r#"{"op":"mv","from":"/a","to":"/b/a"}"#,
            r#"{"op":"mv","from":"/many","to":"/c/many"}"#,
            r#"{"op":"put","path":"/c/f","data":"1"}"#,
        ];
        cluster.write("batch", lines.join("\n").as_bytes());
        let rejected = format!("{}\n{}", lines.join("\n"), r#"{"op":"rm","path":"/x"}"#);
        cluster.write("rejected", rejected.as_bytes());
        cluster.dfs(&["batch", "rejected"]).fails(3);
        (0..3).for_each(|index| cluster.assert_same_tree(index, "a", "/a"));
        cluster.dfs(&["batch", "batch"]).ok();
        (0..3).for_each(|index| cluster.assert_same_tree(index, "a", "/b/a"));
        cluster.assert_same_tree(0, "many", "/c/many");
        assert_eq!(cluster.dfs(&["ls", "/"]).ok(), "b/\nc/\n");
        assert_eq!(cluster.dfs(&["ls", "/c"]).ok(), "f\nmany/\n");
        let fsck = cluster.dfs(&["fsck", "/"]).ok();
        assert!(fsck.starts_with("checked"), "{fsck}");
    }

    #[test]
    fn rm_and_undelete_of_a_directory_include_its_child_shards() {
        let cluster = Cluster::start(3);
        put_tree(&cluster);
        cluster.dfs(&["mkdir", "-p", "/z/empty"]).ok();
        for at in ["/a", "/a/b", "/z", "/z/empty"] {
            cluster.dfs(&["shard", "split", at]).ok();
        }
        for at in ["/a/b", "/a"] {
            cluster.dfs(&["rm", "-r", at]).ok();
            assert_eq!(cluster.dfs(&["ls", at]).status, 3);
            assert_eq!(cluster.dfs(&["stat", "/a/b/f1"]).status, 3);
            // The name can be reused at once, and then blocks the undelete.
            cluster.dfs(&["mkdir", "-p", &format!("{at}/new")]).ok();
            assert_eq!(cluster.dfs(&["ls", at]).ok(), "new/\n");
            assert_eq!(cluster.dfs(&["undelete", at]).status, 4);
            cluster.dfs(&["mv", at, "/aside"]).ok();
            cluster.dfs(&["undelete", at]).ok();
            cluster.dfs(&["rm", "-r", "/aside"]).ok();
            for index in 0..3 {
                cluster.assert_same_tree(index, "a", "/a");
            }
        }
        // An empty shard needs no `-r`, and is removed before its parent.
        cluster.dfs(&["rmdir", "/z/empty", "/z"]).ok();
        assert_eq!(cluster.dfs(&["ls", "/"]).ok(), "a/\n");
    }

    #[test]
    fn mv_replaces_a_shard_root_only_if_it_is_empty() {
        let cluster = Cluster::start(3);
        put_tree(&cluster);
        cluster
            .dfs(&["mkdir", "-p", "/b/none", "/none", "/two", "/x/a", "/x/two"])
            .ok();
        cluster.write("none", b"a file");
        cluster.dfs(&["put", "-q", "none", "/x/none"]).ok();
        for at in ["/a", "/b", "/b/none", "/none", "/two"] {
            cluster.dfs(&["shard", "split", at]).ok();
        }
        for (from, to, why) in [
            ("/x/a", "/", "not empty"),
            ("/x/none", "/", "is a directory"),
            ("/x/none", "/b", "is a directory"),
        ] {
            let rejected = cluster.dfs(&["mv", "--overwrite", from, to]);
            assert_eq!(rejected.status, 4, "{from} {to}: {}", rejected.stderr);
            assert!(rejected.stderr.contains(why), "{to}: {}", rejected.stderr);
        }
        cluster.dfs(&["rm", "/x/none"]).ok();
        cluster.dfs(&["mv", "/a", "/x/none"]).ok();
        assert_eq!(cluster.dfs(&["mv", "/x/none", "/"]).status, 4);
        // Replace a shard root from the same parent shard, then across shards.
        cluster.dfs(&["mv", "--overwrite", "/x/none", "/"]).ok();
        (0..3).for_each(|index| cluster.assert_same_tree(index, "a", "/none"));
        cluster.dfs(&["mv", "--overwrite", "/none", "/b"]).ok();
        (0..3).for_each(|index| cluster.assert_same_tree(index, "a", "/b/none"));
        cluster.write(
            "ops",
            br#"{"op":"mv","from":"/x/two","to":"/two","overwrite":true}"#,
        );
        cluster.dfs(&["batch", "ops"]).ok();
        assert_eq!(cluster.dfs(&["ls", "/"]).ok(), "b/\ntwo/\nx/\n");
        let fsck = cluster.dfs(&["fsck", "/"]).ok();
        assert!(fsck.starts_with("checked"), "{fsck}");
    }

    #[test]
    fn a_shard_root_moves_into_another_shard() {
        let cluster = Cluster::start(3);
        put_tree(&cluster);
        cluster.dfs(&["mkdir", "/b", "/c"]).ok();
        cluster.write("file", b"in the way");
        cluster.dfs(&["put", "-q", "file", "/b/taken"]).ok();
        for at in ["/a", "/a/b", "/b"] {
            cluster.dfs(&["shard", "split", at]).ok();
        }
        let wait_for_shards = |at: &[&str]| {
            until(HEALTHY_WITHIN, "all shards are listed", || {
                let mut reported = shards(&cluster);
                reported.retain(|prefix| prefix != "(removed)");
                reported == at
            });
        };
        cluster.dfs(&["mv", "/a", "/b/a"]).ok();
        (0..3).for_each(|index| cluster.assert_same_tree(index, "a", "/b/a"));
        assert_eq!(cluster.dfs(&["stat", "/a"]).status, 3);
        wait_for_shards(&["/", "/b", "/b/a", "/b/a/b"]);
        // Rejected moves: below itself, onto an existing file, and from its former path.
        assert_eq!(cluster.dfs(&["mv", "/b", "/b/a/b/x"]).status, 2);
        cluster.dfs(&["mv", "/b/a", "/c/a"]).ok();
        assert_eq!(cluster.dfs(&["mv", "/c/a", "/b/taken"]).status, 4);
        assert_eq!(cluster.dfs(&["mv", "/b/a", "/c/x"]).status, 3);
        (0..3).for_each(|index| cluster.assert_same_tree(index, "a", "/c/a"));
        cluster.dfs(&["rm", "-r", "/b"]).ok();
        cluster.dfs(&["mv", "--overwrite", "/c/a/b", "/c/b"]).ok();
        wait_for_shards(&["/", "/c/a", "/c/b"]);
        cluster.assert_same_tree(1, "a/b", "/c/b");
        cluster.until_health("green", HEALTHY_WITHIN);
        let fsck = cluster.dfs(&["fsck", "/"]).ok();
        assert!(fsck.starts_with("checked"), "{fsck}");
    }

    #[test]
    fn a_hot_directory_is_split_into_its_own_shard() {
        let cluster = Cluster::start_with(3, &[("DFS_SPLIT_RATE", "2")]);
        put_tree(&cluster);
        cluster.dfs(&["mkdir", "-p", "/cold/d"]).ok();
        until(HEALTHY_WITHIN, "the hot directory is split off", || {
            (0..50).for_each(|_| drop(cluster.dfs(&["stat", "/a/b/f1"]).ok()));
            shards(&cluster) == ["/", "/a/b"]
        });
        cluster.assert_same_tree(0, "a", "/a");
    }

    #[test]
    fn a_shard_merges_back_into_its_parent() {
        let mut cluster = Cluster::start(3);
        for file in 0..1_300 {
            cluster.write(&format!("a/many/d{}/f{file}", file % 7), &bytes(file, 20));
        }
        put_tree(&cluster);
        for at in ["/a", "/a/b"] {
            cluster.dfs(&["shard", "split", at]).ok();
        }
        // Old versions and removed files must survive the merge.
        cluster.write("a/b/c/f", b"newer");
        cluster
            .dfs(&["put", "-q", "--overwrite", "a/b/c/f", "/a/b/c/f"])
            .ok();
        cluster.dfs(&["rm", "/a/b/f1"]).ok();
        for (at, status, why) in [
            ("/a", 4, "other shards are attached to it"),
            ("/", 4, "no parent to merge into"),
            ("/a/b/c", 3, "no shard begins here"),
            ("/a/f1", 3, "no shard begins here"),
            ("/a/nothing", 3, "no such"),
            ("a", 2, "not absolute"),
        ] {
            let rejected = cluster.dfs(&["shard", "merge", at]);
            assert_eq!(rejected.status, status, "{at}: {}", rejected.stderr);
            assert!(rejected.stderr.contains(why), "{at}: {}", rejected.stderr);
        }
        let mut writing = cluster.command(&["put", "-q", "-r", "a/many", "/a/again"]);
        let mut writing = writing.spawn().unwrap();
        cluster.dfs(&["shard", "merge", "/a/b"]).ok();
        assert!(writing.wait().unwrap().success());
        cluster.dfs(&["shard", "merge", "/a"]).ok();
        until(HEALTHY_WITHIN, "all shards are listed", || {
            let mut reported = shards(&cluster);
            reported.retain(|prefix| prefix != "(removed)");
            reported == ["/"]
        });
        cluster.dfs(&["undelete", "/a/b/f1"]).ok();
        cluster.dfs(&["rm", "-r", "/a/again"]).ok();
        (0..3).for_each(|index| cluster.assert_same_tree(index, "a", "/a"));
        (0..3).for_each(|index| cluster.kill(index));
        cluster.run_all(&[0, 1, 2]);
        cluster.assert_same_tree(0, "a", "/a");
        let old = cluster.dfs(&["cat", "--version", "1", "/a/b/c/f"]).ok();
        assert_eq!(old, "deep");
        assert_eq!(cluster.dfs(&["fsck"]).ok().lines().count(), 1);
        // The directory can be split again.
        cluster.dfs(&["shard", "split", "/a/b"]).ok();
        cluster.assert_same_tree(1, "a", "/a");
    }

    #[test]
    fn a_split_leaves_the_tree_unchanged_through_every_node() {
        let mut cluster = Cluster::start(3);
        put_tree(&cluster);
        let du = |cluster: &Cluster| cluster.dfs(&["du", "/", "/a", "/a/b"]).ok();
        let before = du(&cluster);
        let listed = cluster.dfs(&["ls", "-R", "/"]).ok();
        for at in ["/a", "/a/b"] {
            cluster.dfs(&["shard", "split", at]).ok();
            for index in 0..3 {
                cluster.assert_same_tree(index, "a", "/a");
            }
            assert_eq!(du(&cluster), before, "after {at}");
            assert_eq!(cluster.dfs(&["ls", "-R", "/"]).ok(), listed);
        }
        until(HEALTHY_WITHIN, "all shards are listed", || {
            shards(&cluster) == ["/", "/a", "/a/b"]
        });
        // Operate on paths at, above and below the shard boundaries.
        let data = bytes(1, 300_000);
        let other = bytes(2, 300_000);
        cluster.write("new", &data);
        for at in ["/a/new", "/a/b/new", "/new"] {
            cluster.dfs(&["put", "-q", "new", at]).ok();
            assert_eq!(cluster.dfs(&["put", "new", at]).status, 4);
            cluster.write("other", &other);
            cluster.dfs(&["put", "-q", "--overwrite", "other", at]).ok();
            cluster.dfs(&["get", "-q", "-f", at, "back"]).ok();
            assert!(std::fs::read(cluster.path("back")).unwrap() == other);
            let moved = format!("{at}.moved");
            cluster.dfs(&["mv", at, &moved]).ok();
            cluster.dfs(&["rm", &moved]).ok();
            cluster.dfs(&["undelete", &moved]).ok();
            cluster.dfs(&["rm", &moved]).ok();
        }
        cluster.dfs(&["chmod", "700", "/a", "/a/b"]).ok();
        for above in ["/", "/a"] {
            let ls = cluster.dfs(&["ls", "-l", above]).ok();
            assert_eq!(ls.matches("drwx------").count(), 1, "{ls}");
        }
        cluster.dfs(&["mkdir", "-p", "/a/b/x/y", "/z", "/a/b"]).ok();
        cluster.dfs(&["rm", "-r", "/a/b/x", "/z"]).ok();
        // Data in a child shard survives a restart like any other.
        for index in 0..3 {
            cluster.kill(index);
        }
        cluster.run_all(&[0, 1, 2]);
        cluster.assert_same_tree(1, "a", "/a");
        assert_eq!(cluster.dfs(&["fsck"]).ok().lines().count(), 1);
    }

    #[test]
    fn a_batch_over_too_many_shards_is_rejected_unless_already_applied() {
        let cluster = Cluster::start(1);
        let dirs: Vec<String> = (1..=65).map(|at| format!("/d{at}")).collect();
        let batch = |name: &str| {
            let line = |dir| format!("{{\"op\":\"mkdir\",\"path\":\"{dir}/{name}\"}}\n");
            cluster.write(name, dirs.iter().map(line).collect::<String>().as_bytes());
            cluster.dfs(&["batch", "--op-id", name, name])
        };
        for dir in &dirs {
            cluster.dfs(&["mkdir", dir]).ok();
        }
        // The last two share the shard of `/`.
        for dir in &dirs[..63] {
            cluster.dfs(&["shard", "split", dir]).ok();
        }
        batch("early").ok();
        cluster.dfs(&["shard", "split", &dirs[63]]).ok();
        let stderr = batch("late").fails(2);
        assert!(
            stderr.contains("65 shards in one batch") && stderr.contains("split it into several"),
            "{stderr}"
        );
        assert!(!cluster.dfs(&["ls", "-R", "/"]).ok().contains("late"));
        batch("early").ok();
    }

    /// Files move in a circle through three shards while each node is killed in turn. Each file must
    /// exist exactly once.
    #[test]
    fn cross_shard_renames_stay_atomic_while_nodes_die() {
        let mut cluster = Cluster::start(3);
        for at in ["/a", "/b", "/c"] {
            cluster.dfs(&["mkdir", at]).ok();
            cluster.dfs(&["shard", "split", at]).ok();
        }
        let files: Vec<String> = (0..4).map(|number| format!("f{number}")).collect();
        for file in &files {
            cluster.write(file, file.as_bytes());
            cluster
                .dfs(&["put", "-q", file, &format!("/a/{file}")])
                .ok();
        }
        let home = cluster.path("");
        let all: Vec<_> = cluster.members.iter().map(|m| m.address.clone()).collect();
        let all = all.join(",");
        let moving = files.clone().into_iter().map(|file| {
            let home = home.clone();
            let all = all.clone();
            std::thread::spawn(move || {
                let round = ["/a", "/b", "/c"];
                for step in 0..24 {
                    let from = format!("{}/{file}", round[step % 3]);
                    let to = format!("{}/{file}", round[(step + 1) % 3]);
                    let mut mv = command_in(&home, &["mv", &from, &to]);
                    let done = mv.env("DFS_CLUSTER", &all).output().unwrap();
                    let stderr = String::from_utf8_lossy(&done.stderr);
                    assert!(done.status.success(), "{from} to {to}: {stderr}");
                }
            })
        });
        let moving: Vec<_> = moving.collect();
        for index in 0..3 {
            cluster.kill(index);
            cluster.run(index);
            cluster.until_health("green", HEALTHY_WITHIN);
        }
        for one in moving {
            one.join().unwrap();
        }
        let shown = cluster.dfs(&["ls", "-R", "/"]).ok();
        for file in &files {
            assert_eq!(shown.matches(&file[..]).count(), 1, "{shown}");
            assert_eq!(cluster.dfs(&["cat", &format!("/a/{file}")]).ok(), *file);
        }
        cluster.dfs(&["fsck"]).ok();
    }

    #[test]
    fn files_and_small_directories_move_between_shards() {
        let cluster = Cluster::start(3);
        put_tree(&cluster);
        cluster.write("new", &bytes(9, 400_000));
        cluster
            .dfs(&["put", "-q", "--overwrite", "new", "/a/f2"])
            .ok();
        cluster.dfs(&["rm", "/a/b/f1"]).ok();
        for at in ["/a", "/c", "/c/d"] {
            cluster.dfs(&["mkdir", "-p", at]).ok();
        }
        cluster.dfs(&["shard", "split", "/a"]).ok();
        cluster.dfs(&["shard", "split", "/c"]).ok();
        // Each entry moves together with its old versions and removed entries.
        for (from, to) in [("/a/f2", "/c/d/f2"), ("/a/b", "/c/b"), ("/a/f3", "/f3")] {
            cluster.dfs(&["mv", from, to]).ok();
            assert_eq!(cluster.dfs(&["stat", from]).status, 3, "{from}");
        }
        assert_eq!(
            cluster.dfs(&["versions", "/c/d/f2"]).ok().lines().count(),
            2
        );
        cluster.dfs(&["undelete", "/c/b/f1"]).ok();
        cluster.assert_same_tree(0, "a/b", "/c/b");
        cluster.dfs(&["get", "-q", "/f3", "back"]).ok();
        assert!(
            std::fs::read(cluster.path("back")).unwrap()
                == std::fs::read(cluster.path("a/f3")).unwrap()
        );
        // The rules are the same as within a shard: a file is replaced only with `--overwrite`, and
        // never by a directory.
        for (args, status) in [
            (&["mv", "/a/f1", "/f3"][..], 4),
            (&["mv", "/a/f1", "/c/b/c/f/x"], 4),
            (&["mv", "/a/f1", "/c/none/x"], 3),
            (&["mv", "/a/none", "/c/x"], 3),
            (&["mv", "--overwrite", "/c/b", "/a/f1"], 4),
            (&["mv", "--overwrite", "/a/f1", "/f3"], 0),
            (&["mv", "/c/b", "/a/b"], 0),
        ] {
            let done = cluster.dfs(args);
            assert_eq!(done.status, status, "{args:?}: {}", done.stderr);
        }
        cluster.assert_same_tree(2, "a/b", "/a/b");
        cluster.until_health("green", HEALTHY_WITHIN);
        cluster.dfs(&["fsck"]).ok();
    }

    /// Batches write the same counter to two files in two shards while each node is killed in turn. A
    /// reader that alternates between the files must never see the counter decrease.
    #[test]
    fn no_reader_sees_a_partial_batch_while_nodes_die() {
        let mut cluster = Cluster::start(3);
        for at in ["/a", "/b"] {
            cluster.dfs(&["mkdir", at]).ok();
            cluster.dfs(&["shard", "split", at]).ok();
        }
        let put = |number: u64, etags: &[serde_json::Value]| {
            let line = |(at, path): (usize, &str)| {
                let mut op = json!({"op": "put", "path": path, "data": number.to_string()});
                if let Some(etag) = etags.get(at) {
                    op["if_match"] = etag.clone();
                }
                format!("{op}\n")
            };
            ["/a/f", "/b/f"]
                .into_iter()
                .enumerate()
                .map(line)
                .collect::<String>()
        };
        cluster.write("batch", put(1, &[]).as_bytes());
        let mut done = cluster.dfs(&["--json", "batch", "batch"]).ok();
        let home = cluster.path("");
        let stop = Arc::new(AtomicBool::new(false));
        let all: Vec<_> = cluster.members.iter().map(|m| m.address.clone()).collect();
        let all = all.join(",");
        let run = move |args: &[&str]| {
            let mut command = command_in(&home, args);
            let done = command.env("DFS_CLUSTER", &all).output().unwrap();
            let stderr = String::from_utf8_lossy(&done.stderr).into_owned();
            assert!(done.status.success(), "{args:?}: {stderr}");
            String::from_utf8(done.stdout).unwrap()
        };
        let reading = std::thread::spawn({
            let run = run.clone();
            let stop = stop.clone();
            move || {
                let mut newest = 1;
                while !stop.load(Ordering::Relaxed) {
                    for at in ["/a/f", "/b/f"] {
                        let seen: u64 = run(&["cat", at]).parse().unwrap();
                        assert!(seen >= newest, "{at}: {seen} after {newest}");
                        newest = seen;
                    }
                }
            }
        });
        let home = cluster.path("");
        let writing = std::thread::spawn({
            let stop = stop.clone();
            move || {
                let mut number = 1;
                while !stop.load(Ordering::Relaxed) {
                    number += 1;
                    let etags =
                        Vec::from_iter(documents(&done).iter().map(|op| op["etag"].clone()));
                    std::fs::write(home.join("batch"), put(number, &etags)).unwrap();
                    done = run(&["--json", "batch", "batch"]);
                }
                number
            }
        });
        for index in 0..3 {
            cluster.kill(index);
            cluster.run(index);
            cluster.until_health("green", HEALTHY_WITHIN);
        }
        stop.store(true, Ordering::Relaxed);
        reading.join().unwrap();
        let last = writing.join().unwrap().to_string();
        assert_eq!(cluster.dfs(&["cat", "/a/f", "/b/f"]).ok(), last.repeat(2));
        cluster.dfs(&["fsck"]).ok();
    }
}
