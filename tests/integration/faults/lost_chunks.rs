//! Tests of chunks that a single node loses: it reports the loss, and uploading the same data again
//! repairs it. Also tests garbage collection of chunks.

use crate::support::{Node, bytes, until};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Too much for a pack, so the chunk gets a file.
const FILE_BYTES: usize = 4_200_000;

/// Returns the node's only chunk file.
fn chunk_file(node: &Node) -> PathBuf {
    fn find(dir: &Path, found: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                find(&path, found)
            } else {
                found.push(path)
            }
        }
    }
    let mut found = Vec::new();
    find(&node.path("data/chunks"), &mut found);
    assert_eq!(found.len(), 1, "{found:?}");
    found.remove(0)
}

#[test]
fn a_lost_chunk_file_is_reported_and_repaired_by_a_put() {
    let mut node = Node::start();
    node.write("a", &bytes(1, FILE_BYTES));
    node.dfs(&["put", "a", "/a"]).ok();
    assert_eq!(node.dfs(&["--json", "status"]).json()["health"], "yellow");
    assert_eq!(node.stop(), 0);
    std::fs::remove_file(chunk_file(&node)).unwrap();
    node.run();
    until(Duration::from_secs(20), "the status is red", || {
        node.dfs(&["--json", "status"]).json()["health"] == "red"
    });
    let reasons = node.dfs(&["--json", "status"]).json()["reasons"].to_string();
    assert!(
        reasons.contains("chunks that files need are missing on every node that responds (1 copy)"),
        "{reasons}"
    );
    assert_ne!(node.dfs(&["fsck"]).status, 0);
    assert_ne!(node.dfs(&["get", "/a", "back"]).status, 0);
    node.dfs(&["put", "a", "/again"]).ok();
    until(
        Duration::from_secs(20),
        "the status is yellow again",
        || node.dfs(&["--json", "status"]).json()["health"] == "yellow",
    );
    node.dfs(&["get", "-f", "/a", "back"]).ok();
    assert!(std::fs::read(node.path("back")).unwrap() == bytes(1, FILE_BYTES));
    node.dfs(&["fsck"]).ok();
}

/// After a split, both shards see each other's records.
#[test]
fn fsck_names_a_file_of_a_child_shard_once() {
    let mut node = Node::start();
    node.write("a", &bytes(1, FILE_BYTES));
    node.dfs(&["put", "a", "/dir/"]).ok();
    node.dfs(&["shard", "split", "/dir"]).ok();
    assert_eq!(files_without_the_chunk(&mut node), ["/dir/a"]);
}

/// A shard keeps a hidden copy of a directory that has left it, and the file returns beside that.
#[test]
fn fsck_names_the_path_of_a_file_that_has_a_hidden_copy() {
    let mut node = Node::start();
    node.write("a", &bytes(1, FILE_BYTES));
    node.dfs(&["put", "a", "/dir/"]).ok();
    node.dfs(&["mkdir", "/other"]).ok();
    node.dfs(&["shard", "split", "/other"]).ok();
    node.dfs(&["mv", "/dir", "/other/dir"]).ok();
    node.dfs(&["mv", "/other/dir/a", "/a"]).ok();
    let files = files_without_the_chunk(&mut node);
    assert!(files.contains(&"/a".to_owned()), "{files:?}");
}

#[test]
fn fsck_names_a_file_that_only_a_snapshot_holds() {
    let mut node = Node::start();
    node.write("a", &bytes(1, FILE_BYTES));
    node.dfs(&["put", "a", "/dir/"]).ok();
    node.dfs(&["snapshot", "create", "/", "s"]).ok();
    node.dfs(&["rm", "-rf", "--purge", "/dir"]).ok();
    node.dfs(&["gc", "--now"]).ok();
    assert_eq!(files_without_the_chunk(&mut node), ["/.snap/s/dir/a"]);
}

#[test]
fn fsck_checks_a_purged_shard_that_stays_for_a_snapshot() {
    let mut node = Node::start();
    node.write("a", &bytes(1, FILE_BYTES));
    node.dfs(&["put", "a", "/dir/"]).ok();
    node.dfs(&["shard", "split", "/dir"]).ok();
    node.dfs(&["snapshot", "create", "/", "s"]).ok();
    node.dfs(&["rm", "--purge", "/dir/a"]).ok();
    node.dfs(&["rm", "-rf", "--purge", "/dir"]).ok();
    node.dfs(&["gc", "--now"]).ok();
    assert_eq!(node.stop(), 0);
    std::fs::remove_file(chunk_file(&node)).unwrap();
    node.run();
    until(Duration::from_secs(20), "fsck names the file", || {
        let report = node.dfs(&["--json", "fsck", "--quick"]);
        report.stdout.contains(".../dir/a: old version 1")
    });
}

/// Deletes the node's only chunk. Returns the files for which fsck reports that.
fn files_without_the_chunk(node: &mut Node) -> Vec<String> {
    assert_eq!(node.stop(), 0);
    std::fs::remove_file(chunk_file(node)).unwrap();
    node.run();
    let report = node.dfs(&["--json", "fsck", "--quick"]);
    assert_eq!(report.status, 8);
    let report: serde_json::Value = serde_json::from_str(&report.stdout).unwrap();
    let problems = report["problems"].as_array().unwrap().iter();
    (problems.filter_map(|problem| problem.as_str()))
        .filter(|problem| problem.ends_with("is missing"))
        .filter_map(|problem| Some(problem.split_once(": ")?.0.to_owned()))
        .collect()
}

mod slow {
    use super::*;

    /// GC deletes the chunks of removed files and no others. Slow, because a chunk is kept for at least
    /// a minute.
    #[test]
    fn chunks_of_removed_files_go_after_gc_now() {
        let node = Node::start();
        node.write("a", &bytes(1, FILE_BYTES));
        node.write("b", &bytes(2, 100_000));
        node.write("c", &bytes(3, 100_000));
        node.dfs(&["put", "a", "b", "c", "/"]).ok();
        let chunks = || {
            let status = node.dfs(&["--json", "status"]).json();
            status["nodes"][0]["chunks"].as_u64().unwrap()
        };
        assert_eq!(chunks(), 3);
        node.dfs(&["rm", "/a", "/b"]).ok();
        node.dfs(&["gc", "--now"]).ok();
        assert_eq!(chunks(), 3, "the chunks are too new to be deleted");
        until(
            Duration::from_secs(120),
            "the chunks of /a and /b are deleted",
            || chunks() == 1,
        );
        node.dfs(&["get", "/c", "back"]).ok();
        assert!(std::fs::read(node.path("back")).unwrap() == bytes(3, 100_000));
        node.dfs(&["fsck"]).ok();
    }
}
