//! Tests that a command which is repeated under its operation id gets its first result, whatever
//! has happened to the shard that executed it, and that a fresh id is not affected.

use crate::support::{Node, bytes, until};
use serde_json::Value;
use std::time::Duration;

/// A shard can be destroyed two minutes after its removal.
const DESTROYED_WITHIN: Duration = Duration::from_secs(200);

/// One command of each kind. `@` is a directory of the test, in which `p` and `p/b` are shards.
const COMMANDS: [&str; 14] = [
    "rm @/p/b/gone",
    "rm @/x @/p/b/x @/p/x",
    "mkdir @/p/b/dir",
    "mv @/p/b/from @/to",
    "chmod 600 @/p/b/f",
    "restore --version 1 @/p/b/f",
    "append small @/p/b/f",
    "put small @/p/b",
    "put -p small @/p/b/made/small",
    "put large @/p/b/large",
    "put -r tree @/p/b/tree",
    "cp @/p/b/f @/p/b/copy",
    "concat @/p/b/f @/p/b/f @/p/b/both",
    "batch batch",
];

struct Case<'a> {
    node: &'a Node,
    dir: String,
}

impl Case<'_> {
    /// Creates the tree that `COMMANDS` work on.
    fn start(node: &Node, number: usize) -> Case<'_> {
        let dir = format!("/{number}");
        let batch = format!("{{\"op\":\"mkdir\",\"path\":\"{dir}/p/b/batched\"}}\n");
        node.write("batch", batch.as_bytes());
        let case = Case { node, dir };
        case.run("put -r start @; put --overwrite small @/p/b/f");
        case.run("shard split @/p; shard split @/p/b");
        case
    }

    /// Runs command lines that are separated by `; `, and returns their output.
    #[track_caller]
    fn run(&self, lines: &str) -> String {
        let lines = lines.replace('@', &self.dir);
        let run = |line: &str| self.node.dfs(&Vec::from_iter(line.split(' '))).ok();
        lines.split("; ").map(run).collect()
    }

    /// Runs `COMMANDS`, and returns what identifies their results.
    fn run_commands(&self) -> Vec<Vec<Value>> {
        let mut results = Vec::new();
        for (number, command) in COMMANDS.iter().enumerate() {
            let lines = format!("--json {command} --op-id @-{number}; --json op status @-{number}");
            for line in self.run(&lines).lines() {
                let shown: Value = serde_json::from_str(line).unwrap();
                let fields = ["path", "inode", "etag", "size", "chunks", "outcomes"];
                results.push(fields.map(|field| shown[field].clone()).into());
            }
        }
        results.sort_by_key(|fields: &Vec<Value>| format!("{fields:?}"));
        results
    }

    #[track_caller]
    fn assert_repeats(&self, first: &[Vec<Value>]) {
        let before = self.run("--json ls -l -R @");
        assert_eq!(self.run_commands(), first, "{}", self.dir);
        assert_eq!(self.run("--json ls -l -R @"), before);
        self.run("mkdir -p --op-id @-fresh @/p/b/new; put --op-id @-also small @/p/b/new/f");
    }
}

fn start() -> Node {
    let node = Node::start();
    for name in ["x", "p/x", "p/b/x", "p/b/gone", "p/b/from", "p/b/f"] {
        node.write(&format!("start/{name}"), b"start");
    }
    node.write("small", b"small");
    node.write("tree/d/small", b"small");
    node.write("large", &bytes(1, 300_000));
    node.write("tree/large", &bytes(2, 300_000));
    node
}

fn assert_commands_repeat_after(events: &[&str]) {
    let node = start();
    for (number, event) in events.iter().enumerate() {
        let case = Case::start(&node, number);
        let first = case.run_commands();
        case.run(event);
        case.assert_repeats(&first);
    }
    node.dfs(&["fsck"]).ok();
}

#[test]
fn commands_are_not_executed_again_after_their_shard_was_removed() {
    assert_commands_repeat_after(&[
        "rm -r @/p/b; put -r start @",
        "rm -r --purge @/p",
        "rm -r @/p; undelete @/p; put --overwrite small @/p/b/gone",
    ]);
}

#[test]
fn commands_are_not_executed_again_after_their_shard_has_moved() {
    assert_commands_repeat_after(&[
        "mv @/p @/q; mv @/q/b @/c; put -r start @",
        "put -r start @/o; shard split @/o/p/b; mv --exchange @/p/b @/o/p/b",
        "mv @/p/b @/c; shard merge @/c; shard merge @/p; put -r start/p/b @/p/b; shard split @",
    ]);
}

#[test]
fn a_printed_id_is_not_executed_again() {
    let node = start();
    let case = Case::start(&node, 0);
    let printed = ["rm @/p/b/gone", "rm @/p/b/x @/p/x"].map(|command| {
        let shown = case.run(&format!("--json {command}"));
        let first: Value = serde_json::from_str(shown.lines().next().unwrap()).unwrap();
        let id = first["op_id"].as_str().unwrap();
        (format!("--json {command} --op-id {id}"), shown)
    });
    case.run("rm -r @/p; put -r start/p @/p");
    for (again, shown) in printed {
        assert_eq!(case.run(&again), shown);
    }
    case.run("stat @/p/b/gone @/p/b/x @/p/x");
}

#[test]
fn a_pattern_is_not_applied_to_what_it_matches_later() {
    let node = start();
    let case = Case::start(&node, 0);
    case.run("rm --op-id job @/p/*/gone; put -r start/p/b @/p/c");
    node.dfs(&["rm", "--op-id", "job", "/0/p/*/gone"]).fails(2);
    case.run("stat @/p/c/gone; rm --op-id fresh @/p/*/gone");
}

#[test]
#[ignore = "waits for two minutes: see scripts/torture.sh"]
fn commands_are_not_executed_again_after_their_shard_was_destroyed() {
    let node = start();
    let case = Case::start(&node, 0);
    let first = case.run_commands();
    case.run("mv @/p/b @/c; rm -r @/p @/c; put -r start @");
    until(DESTROYED_WITHIN, "the removed shards are destroyed", || {
        case.run("gc --now");
        let shards = node.dfs(&["--json", "shard", "ls"]).json();
        shards.as_array().unwrap().len() == 1
    });
    case.assert_repeats(&first);
}
