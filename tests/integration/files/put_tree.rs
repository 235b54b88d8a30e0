//! Tests of `dfs put` with real processes: what a tree keeps, where it goes, and how an upload
//! survives interruptions and renames.

use crate::support::{CommandResult, Node, bytes, command_result, until};
use serde_json::{Value, json};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::time::Duration;

const MIB: usize = 1 << 20;

/// Runs a shell script in the node's home directory, and returns its output.
#[track_caller]
fn sh(node: &Node, script: &str) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(node.path(""));
    command_result(shell.output().unwrap()).ok()
}

/// Describes each entry of a local tree with all that `-a` keeps, except extended attributes.
fn describe(node: &Node, dir: &str) -> String {
    let format = "%p %y %m %U:%G %T@ %l\\n";
    sh(
        node,
        &format!("cd {dir}; find . -printf '{format}' | sort; find . -type f | sort | xargs cksum"),
    )
}

/// Runs `dfs --json put -r ARGS`, asserts its exit status, and returns the summary.
#[track_caller]
fn put_tree(node: &Node, args: &[&str], status: i32) -> Value {
    let result = node.dfs(&[&["--json", "put", "-r"], args].concat());
    assert_eq!(result.status, status, "{result:?}");
    serde_json::from_str(result.stdout.lines().last().unwrap()).unwrap()
}

fn files(node: &Node, below: &str) -> String {
    node.dfs(&["find", below, "--type", "f"]).ok()
}

const ODD_TREE: &str = "
    mkdir -p t/empty t/sub; cd t
    echo old > old; touch -d '1960-01-02 03:04:05.123456789' old
    echo '#!/bin/sh' > setuid; chmod 4755 setuid
    head -c 2000000 /dev/urandom > sub/large; ln sub/large sub/twin
    ln -s ../../outside sub/out; ln -s self self; ln -s \"$(printf 'b\\377d')\" bytes
    mkfifo fifo
    chmod 1777 empty; chmod 500 sub; touch -d '2001-01-01 00:00:00.5' sub empty .";

#[test]
fn a_tree_survives_a_round_trip_and_what_is_not_kept_is_counted() {
    let node = Node::start();
    sh(&node, ODD_TREE);
    let flags = rustix::fs::XattrFlags::empty();
    let has_xattrs = rustix::fs::setxattr(node.path("t/old"), "user.k", b"v", flags).is_ok();

    let plain = put_tree(&node, &["t", "/plain"], 0);
    let counts = ["files", "dirs", "symlinks"].map(|field| plain[field].clone());
    assert_eq!(counts, [4, 3, 3]);
    assert_eq!(
        plain["reused_bytes"], 2_000_000,
        "the second link is not sent"
    );
    let lost = ["hard_links", "special_files", "set_id_bits", "xattrs"];
    let lost = lost.map(|field| plain["not_kept"][field].clone());
    assert_eq!(lost, [1, 1, 1, u64::from(has_xattrs)]);
    let text = node.dfs(&["put", "-r", "t", "/text"]).ok();
    assert!(
        text.contains("not kept: 1 hard link, 1 special file"),
        "{text}"
    );

    put_tree(&node, &["-a", "t", "/all"], 0);
    node.dfs(&["get", "-r", "-a", "/all", "back"]).ok();
    assert_eq!(describe(&node, "back"), describe(&node, "t"));
    if has_xattrs {
        let value = node.dfs(&["xattr", "get", "/all/old", "user.k"]).ok();
        assert_eq!(value.trim_end(), "v");
    }
    sh(&node, "chmod 700 t/sub back/sub");
}

#[test]
fn a_user_keeps_no_foreign_owner_and_no_set_id_bit_with_it() {
    let node = Node::start();
    let token = node.dfs(&["token", "create", "--user", "ann"]).ok();
    let login = [
        "login",
        &node.address,
        "--token",
        token.trim(),
        "--identity",
        "ann",
    ];
    node.dfs(&login).ok();
    node.dfs(&["chmod", "1777", "/"]).ok();
    sh(&node, "mkdir t; echo x > t/f; chmod 4755 t/f");
    let summary = put_tree(&node, &["--identity", "ann", "-a", "t", "/t"], 0);
    let lost = &summary["not_kept"];
    assert_eq!(
        (&lost["owners"], &lost["set_id_bits"]),
        (&json!(2), &json!(1))
    );
    assert_eq!(node.dfs(&["--json", "stat", "/t/f"]).json()["owner"], "ann");
}

#[test]
fn the_same_command_twice_names_the_same_paths_and_makes_no_versions() {
    let node = Node::start();
    node.write("site/index", b"old");
    node.write("site/large", &bytes(1, MIB));
    for (target, dir) in [("/into/", "/into/site"), ("/as", "/as")] {
        for status in [0, 4] {
            put_tree(&node, &["site", target], status);
        }
        put_tree(&node, &["--overwrite", "site", target], 0);
        assert_eq!(files(&node, target), format!("{dir}/index\n{dir}/large\n"));
        for name in ["index", "large"] {
            let stat = node
                .dfs(&["--json", "stat", &format!("{dir}/{name}")])
                .json();
            assert_eq!(stat["version"], 1);
        }
    }
    assert!(
        node.dfs(&["put", "site/index", "/a/b/"])
            .fails(3)
            .contains("-p")
    );
    node.dfs(&["put", "-p", "site/index", "/a/b/"]).ok();
    node.dfs(&["put", "-p", "site/index", "/a/c/f"]).ok();
    assert_eq!(files(&node, "/a"), "/a/b/index\n/a/c/f\n");
}

#[test]
fn an_etag_does_not_match_a_file_that_replaced_its_own() {
    let node = Node::start();
    for len in [3, MIB] {
        let put = |flags: &[&str], seed| -> CommandResult {
            node.dfs_with(
                &[&["--json", "put", "-", "/f"], flags].concat(),
                &bytes(seed, len),
            )
        };
        let etag = |result: CommandResult| result.json()["etag"].as_str().unwrap().to_owned();
        let removed = etag(put(&[], 1));
        node.dfs(&["rm", "/f"]).ok();
        let current = etag(put(&[], 2));
        put(&["--if-match", &removed], 3).fails(4);
        put(&["--if-match", "1"], 3).fails(2);
        assert!(
            put(&["--if-version", "1"], 3)
                .fails(2)
                .contains("--if-match")
        );
        assert_eq!(put(&["--if-match", &current], 3).json()["version"], 2);
        node.dfs(&["rm", "/f"]).ok();
    }
}

#[test]
fn bad_entries_fail_alone() {
    let node = Node::start();
    sh(
        &node,
        "mkdir -p old/was-dir; echo 1 > old/was-dir/f; echo 2 > old/was-file",
    );
    put_tree(&node, &["old", "/t"], 0);
    sh(
        &node,
        "mkdir -p t/was-file; cd t; touch good was-dir was-file/f \"$(printf 'b\\356\\277\\277d')\"",
    );
    for flags in [&[][..], &["--overwrite"]] {
        let summary = put_tree(&node, &[flags, &["t", "/t"]].concat(), 10);
        assert_eq!(
            (&summary["files"], &summary["failed"]),
            (&json!(1), &json!(3))
        );
        assert_eq!(files(&node, "/t"), "/t/good\n/t/was-dir/f\n/t/was-file\n");
        assert_eq!(
            node.dfs(&["cat", "/t/was-dir/f", "/t/was-file"]).ok(),
            "1\n2\n"
        );
    }
}

#[test]
fn links_are_followed_and_entries_excluded_on_request() {
    let node = Node::start();
    sh(
        &node,
        "mkdir -p t/d/build t/build; cd t; touch a.o d/b.o d/c d/build/e build/f; ln -s d l",
    );
    let flags = ["-L", "--exclude", "*.o", "--exclude", "/build/", "t"];
    put_tree(&node, &[&flags[..], &["/t"]].concat(), 0);
    assert_eq!(
        files(&node, "/t"),
        "/t/d/build/e\n/t/d/c\n/t/l/build/e\n/t/l/c\n"
    );
    sh(&node, "ln -s . t/loop");
    let errors = node.dfs(&["put", "-r", "-L", "t", "/u"]).fails(10);
    assert!(errors.contains("t/loop: the link forms a loop"), "{errors}");
}

#[test]
fn holes_are_neither_read_nor_stored() {
    let node = Node::start();
    let sparse = File::create(node.path("sparse")).unwrap();
    let data = bytes(1, MIB);
    sparse.set_len(100 << 30).unwrap();
    sparse.write_all_at(&data, 50 << 30).unwrap();
    let put = node.dfs(&["--json", "put", "sparse", "/sparse"]).json();
    assert_eq!(
        (&put["size"], &put["hash"]),
        (&json!(100u64 << 30), &Value::Null)
    );
    assert_eq!(put["sent_bytes"], MIB);
    let start: u64 = (50 << 30) - 5;
    let range = format!("{start}-{}", start + MIB as u64 + 9);
    node.dfs(&["get", "--range", &range, "/sparse", "part"])
        .ok();
    assert!(std::fs::read(node.path("part")).unwrap() == [&[0; 5], &data[..], &[0; 5]].concat());
}

#[test]
fn a_killed_put_resumes_without_any_local_state() {
    let node = Node::start();
    node.dfs(&["policy", "set", "/", "--chunk-size", "1MiB"])
        .ok();
    let data = bytes(1, 40 * MIB);
    let mut command = node.command(&["put", "-", "/f"]);
    let mut killed = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut pipe = killed.stdin.take().unwrap();
    pipe.write_all(&data[..20 * MIB]).unwrap();
    let staged = || node.dfs(&["--json", "fsck"]).json()["references"] == 20;
    until(
        Duration::from_secs(60),
        "half of the file is staged",
        staged,
    );
    killed.kill().unwrap();
    killed.wait().unwrap();

    node.write("f", &data);
    let put = node.dfs(&["--json", "put", "f", "/f"]).json();
    assert_eq!(put["sent_bytes"], 20 * MIB);
    node.dfs(&["get", "/f", "back"]).ok();
    assert!(std::fs::read(node.path("back")).unwrap() == data);
}

#[test]
fn a_piped_put_follows_its_directory_through_renames_and_splits() {
    let node = Node::start();
    node.dfs(&["policy", "set", "/", "--chunk-size", "256KiB"])
        .ok();
    node.dfs(&["mkdir", "-p", "/a/dir", "/other"]).ok();
    node.dfs(&["shard", "split", "/other"]).ok();
    let data = bytes(1, 8 * MIB);
    let mut command = node.command(&["put", "-", "/a/dir/f"]);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut put = command.spawn().unwrap();
    let mut pipe = put.stdin.take().unwrap();
    let changes: [&[&str]; 4] = [
        &["mv", "/a", "/b"],
        &["mv", "/b", "/other/c"],
        &["shard", "split", "/other/c/dir"],
        &["mv", "/other", "/last"],
    ];
    // The pipe holds less than one part, so the upload has started when a write returns.
    for (part, change) in data.chunks(2 * MIB).zip(changes) {
        pipe.write_all(part).unwrap();
        node.dfs(change).ok();
    }
    drop(pipe);
    command_result(put.wait_with_output().unwrap()).ok();
    assert_eq!(files(&node, "/"), "/last/c/dir/f\n");
    node.dfs(&["get", "/last/c/dir/f", "back"]).ok();
    assert!(std::fs::read(node.path("back")).unwrap() == data);
    node.dfs(&["fsck"]).ok();
}
