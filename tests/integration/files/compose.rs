//! Tests of the verbs that build files from others, with real processes: `append`, `concat`, `cp`,
//! `restore` and `batch`. Each runs with a shard boundary between source and target.

use crate::support::{CommandResult, Node, bytes, tree};
use serde_json::{Value, json};

const MIB: usize = 1 << 20;

/// Starts a node with the directory `/from`, and `/to` in a shard of its own.
fn two_shards() -> Node {
    let node = Node::start();
    node.dfs(&["mkdir", "/from", "/to"]).ok();
    node.dfs(&["shard", "split", "/to"]).ok();
    node
}

fn put(node: &Node, to: &str, data: &[u8]) -> Value {
    node.dfs_with(&["--json", "put", "--overwrite", "-", to], data)
        .json()
}

fn content(node: &Node, of: &str) -> Vec<u8> {
    node.dfs(&["get", "-f", of, "content"]).ok();
    std::fs::read(node.path("content")).unwrap()
}

fn stat(node: &Node, of: &str) -> Value {
    node.dfs(&["--json", "stat", of]).json()
}

fn batch(node: &Node, flags: &[&str], ops: &[Value]) -> CommandResult {
    let lines: String = ops.iter().map(|op| format!("{op}\n")).collect();
    node.dfs_with(
        &[&["--json", "batch", "-"], flags].concat(),
        lines.as_bytes(),
    )
}

#[test]
fn concurrent_appends_all_land_once_and_entirely() {
    let node = Node::start();
    let record = |writer: u8| {
        vec![
            writer;
            if writer.is_multiple_of(2) {
                100
            } else {
                300_000
            }
        ]
    };
    std::thread::scope(|scope| {
        for writer in 0..6 {
            let node = &node;
            scope.spawn(move || {
                let id = format!("writer-{writer}");
                for flags in [&[][..], &["--op-id", &id], &["--op-id", &id]] {
                    let args = [&["append", "-", "/log"], flags].concat();
                    node.dfs_with(&args, &record(writer)).ok();
                }
            });
        }
    });
    let log = content(&node, "/log");
    let mut writers = Vec::new();
    let mut rest = &log[..];
    while let Some(&writer) = rest.first() {
        rest = rest
            .strip_prefix(&record(writer)[..])
            .expect("a record is entire");
        writers.push(writer);
    }
    writers.sort_unstable();
    assert_eq!(writers, [0, 0, 1, 1, 2, 2, 3, 3, 4, 4, 5, 5]);
    node.dfs_with(&["append", "--op-id", "writer-0", "-", "/log"], b"other")
        .fails(2);
    node.dfs(&["ln", "-s", "log", "/link"]).ok();
    node.dfs_with(&["append", "-", "/link"], b"x").fails(4);
}

#[test]
fn concat_joins_ten_thousand_sources_or_changes_nothing() {
    let node = two_shards();
    let parts = [bytes(1, 100), bytes(2, 100), Vec::new(), bytes(3, 20_000)];
    for (index, part) in parts.iter().enumerate() {
        put(&node, &format!("/from/{index}"), part);
    }
    let sources = ["/from/0", "/from/1", "/from/2", "/from/3"].repeat(2_500);
    // The largest request there is, in an unoptimised build.
    let verb = ["--json", "--timeout=5m", "concat"];
    let concat = |more: &[&str]| node.dfs(&[&verb, &sources[..], more].concat());
    let joined = concat(&["/to/all"]).json();
    assert_eq!(joined["reused_bytes"], 2_500 * 20_000);
    assert_eq!(joined["size"], 2_500 * 20_200);
    node.dfs(&["get", "--range", "50459600-", "/to/all", "end"])
        .ok();
    assert!(std::fs::read(node.path("end")).unwrap() == parts.concat().repeat(2));

    concat(&["/from/0", "/to/more"]).fails(2);
    node.dfs(&["concat", "/from/0", "/to/all"]).fails(4);
    node.dfs(&["concat", "--overwrite", "/to/all", "/from/none", "/to/all"])
        .fails(3);
    node.dfs(&["concat", "/from/0", "/from", "/to/more"])
        .fails(4);
    assert_eq!(stat(&node, "/to/all")["etag"], joined["etag"]);
    node.dfs(&["concat", "/from/*", "/to/once"]).ok();
    assert!(content(&node, "/to/once") == parts.concat());
    node.dfs(&["fsck"]).ok();
}

#[test]
fn a_tree_is_copied_to_another_shard_by_reference() {
    let node = two_shards();
    for index in 0..600 {
        node.write(
            &format!("t/{}/{index}", index % 7),
            &bytes(index, index as usize),
        );
    }
    node.write("t/large", &bytes(1, 2 * MIB));
    node.dfs(&["put", "-r", "t", "/from/t"]).ok();
    node.dfs(&["ln", "-s", "large", "/from/t/link"]).ok();
    node.dfs(&["chmod", "750", "/from/t/large", "/from/t/0"])
        .ok();
    node.dfs(&["chown", "77:88", "/from/t/large", "/from/t/0"])
        .ok();
    for path in ["/from/t/large", "/from/t/0"] {
        node.dfs(&["xattr", "set", path, "user.k", "v"]).ok();
    }
    let copied = node.dfs(&["--json", "cp", "-r", "/from/t", "/to/"]).ok();
    let summary: Value = serde_json::from_str(copied.lines().last().unwrap()).unwrap();
    assert_eq!(
        (&summary["files"], &summary["symlinks"]),
        (&json!(601), &json!(1))
    );
    assert_eq!(summary["reused_bytes"], 2 * MIB);
    assert_eq!(summary["not_kept"]["owners"], 2);
    node.dfs(&["cp", "-r", "/from/t", "/to/"]).fails(4);
    node.dfs(&["cp", "-r", "/from/t", "/from/t/0/"]).fails(2);
    node.dfs(&["cp", "-r", "-a", "/from/t", "/to/all"]).ok();
    for name in ["large", "0"] {
        let [from, plain, all] = ["/from/t", "/to/t", "/to/all"].map(|dir| format!("{dir}/{name}"));
        assert_eq!(
            node.dfs(&["xattr", "get", &plain, "user.k"])
                .ok()
                .trim_end(),
            "v"
        );
        let [from, plain, all] = [from, plain, all].map(|path| stat(&node, &path));
        for (field, is_always_kept) in [("mode", true), ("owner", false), ("modified", false)] {
            assert_eq!(all[field], from[field], "{name} {field}");
            assert_eq!(
                plain[field] == from[field],
                is_always_kept,
                "{name} {field}"
            );
        }
    }

    // The copies keep their chunks alive on their own.
    node.dfs(&["rm", "-r", "--purge", "/from/t"]).ok();
    node.dfs(&["gc", "--now"]).ok();
    node.dfs(&["get", "-r", "/to/t", "back"]).ok();
    std::os::unix::fs::symlink("large", node.path("t/link")).unwrap();
    assert!(tree(&node.path("back")) == tree(&node.path("t")));
    node.dfs(&["fsck"]).ok();
}

#[test]
fn a_batch_copies_across_shards_and_sees_its_earlier_lines() {
    let node = two_shards();
    let old = bytes(1, MIB);
    let large = bytes(2, MIB);
    node.write("large", &large);
    let etag = put(&node, "/from/f", &old)["etag"].clone();
    for (path, text) in [
        ("/from/a", "a"),
        ("/to/b", "b"),
        ("/from/m", "m"),
        ("/to/r", "1"),
        ("/to/r", "2"),
    ] {
        put(&node, path, text.as_bytes());
    }
    let ops = [
        json!({"op": "cp", "from": "/from/f", "to": "/to/backup"}),
        json!({"op": "put", "path": "/from/f", "from": "large", "if_match": etag}),
        json!({"op": "cp", "from": "/from/f", "to": "/to/new"}),
        json!({"op": "mv", "from": "/from/m", "to": "/to/m"}),
        json!({"op": "cp", "from": "/to/m", "to": "/from/m2"}),
        json!({"op": "exchange", "from": "/from/a", "to": "/to/b"}),
        json!({"op": "append", "path": "/to/log", "data": "done"}),
        json!({"op": "symlink", "path": "/to/current", "target": "new"}),
        json!({"op": "restore", "path": "/to/r", "version": 1}),
    ];
    let failing = json!({"op": "check", "path": "/none"});
    let error = batch(&node, &[], &[&ops[..], &[failing]].concat()).fails(3);
    assert!(error.contains("line 10"), "{error}");
    assert_eq!(node.dfs(&["ls", "/to"]).ok(), "b\nr\n");

    let first = batch(&node, &["--op-id", "release"], &ops).ok();
    assert_eq!(first.lines().count(), ops.len());
    assert_eq!(batch(&node, &["--op-id", "release"], &ops).ok(), first);
    batch(&node, &["--op-id", "release"], &ops[1..]).fails(2);
    assert!(content(&node, "/to/backup") == old && content(&node, "/to/new") == large);
    let texts = node
        .dfs(&["cat", "/from/a", "/to/b", "/from/m2", "/to/log", "/to/r"])
        .ok();
    assert_eq!(texts, "bamdone1");
    assert_eq!(stat(&node, "/to/current")["kind"], "symlink");
    let outdated = json!({"op": "rm", "path": "/from/f", "if_version": 2});
    assert!(batch(&node, &[], &[outdated]).fails(2).contains("if_match"));
    node.dfs(&["fsck"]).ok();
}

#[test]
fn purge_of_a_file_in_the_trash_says_how_to_erase_it() {
    let node = Node::start();
    node.write("secret", b"secret");
    node.dfs(&["put", "secret", "/secret"]).ok();
    node.dfs(&["rm", "/secret"]).ok();
    let error = node.dfs(&["rm", "--purge", "/secret"]).fails(3);
    assert!(
        error.contains("`dfs undelete` it and then purge"),
        "{error}"
    );
    node.dfs(&["undelete", "/secret"]).ok();
    node.dfs(&["rm", "--purge", "/secret"]).ok();
    node.dfs(&["undelete", "/secret"]).fails(3);
}
