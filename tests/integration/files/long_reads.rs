//! Tests that a read which has started finishes, whatever happens to the file meanwhile.

use crate::support::{Node, bytes, until};
use std::io::Read;
use std::process::{Child, Stdio};
use std::time::Duration;

/// More chunks than one page lists, and than a read fetches ahead.
const CHUNKS: usize = 400;
const CHUNK_BYTES: usize = 64 << 10;
/// Deadline for collecting a dropped version, which is kept for a minute after `gc --now`.
const COLLECTED_WITHIN: Duration = Duration::from_secs(240);

/// Returns a node with small chunks, and the content of its local file `big`.
fn start() -> (Node, Vec<u8>) {
    let node = Node::start();
    let data = bytes(1, CHUNKS * CHUNK_BYTES);
    node.write("big", &data);
    let policy = "policy set / --chunk-size 64KiB --keep-versions 1 --keep-for 0s";
    node.dfs(&Vec::from_iter(policy.split(' '))).ok();
    (node, data)
}

/// A `dfs cat` whose first byte has been read.
struct StalledCat(Child);

impl StalledCat {
    fn start(node: &Node, path: &str) -> StalledCat {
        let mut command = node.command(&["cat", path]);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        StalledCat(child)
    }

    #[track_caller]
    fn finishes_with(self, data: &[u8]) {
        let output = self.0.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(0));
        assert!(output.stdout == data[1..]);
    }
}

fn stored_chunks(node: &Node) -> usize {
    let status = node.dfs(&["--json", "status"]).json();
    status["nodes"][0]["chunks"].as_u64().unwrap() as usize
}

#[test]
fn a_snapshot_that_is_removed_lets_a_file_finish_and_fails_a_walk() {
    let (node, data) = start();
    node.dfs(&["put", "big", "/f"]).ok();
    // More output than a pipe holds, from more directories than a walk reads ahead.
    let dirs = Vec::from_iter((0..1_500).map(|number| format!("/{number:0250}")));
    let mkdir = std::iter::once("mkdir").chain(dirs.iter().map(String::as_str));
    node.dfs(&Vec::from_iter(mkdir)).ok();
    node.dfs(&["snapshot", "create", "/", "s"]).ok();
    node.dfs(&["rm", "--purge", "/f"]).ok();
    node.dfs(&["gc", "--now"]).ok();
    let cat = StalledCat::start(&node, "/.snap/s/f");
    let [after_removal, after_reuse] = [(); 2].map(|()| {
        let mut find = node.command(&["find", "/.snap/s"]);
        let mut find = find.stdout(Stdio::piped()).spawn().unwrap();
        find.stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut [0; 1_000])
            .unwrap();
        find
    });
    let status = |find: Child| find.wait_with_output().unwrap().status.code();
    node.dfs(&["snapshot", "rm", "--yes", "/", "s"]).ok();
    node.dfs(&["gc", "--now"]).ok();
    cat.finishes_with(&data);
    assert_eq!(status(after_removal), Some(3));
    node.dfs(&["snapshot", "create", "/", "s"]).ok();
    assert_eq!(status(after_reuse), Some(3));
}

mod slow {
    use super::*;

    #[test]
    fn a_read_outlasts_retention_and_garbage_collection() {
        let (node, data) = start();
        node.dfs(&["put", "big", "/f"]).ok();
        let cat = StalledCat::start(&node, "/f");
        for seed in 2..13 {
            node.write("small", &bytes(seed, CHUNK_BYTES));
            node.dfs(&["put", "--overwrite", "small", "/f"]).ok();
        }
        // Once this chunk is gone, so would be those of the read, if it had no pin.
        node.write("control", &bytes(99, CHUNK_BYTES));
        node.dfs(&["put", "control", "/control"]).ok();
        node.dfs(&["rm", "--purge", "/control"]).ok();
        let reaches = |what: &str, holds: fn(usize) -> bool| {
            until(COLLECTED_WITHIN, what, || {
                node.dfs(&["gc", "--now"]).ok();
                holds(stored_chunks(&node))
            });
        };
        reaches("all chunks are counted", |chunks| chunks == CHUNKS + 12);
        reaches("the control is collected", |chunks| chunks < CHUNKS + 12);
        cat.finishes_with(&data);
        reaches("the released version is collected", |chunks| chunks <= 2);
    }

    #[test]
    fn a_read_finishes_whatever_happens_to_the_name() {
        let (node, data) = start();
        node.dfs(&["mkdir", "/other"]).ok();
        node.dfs(&["shard", "split", "/other"]).ok();
        let changes: [&[&str]; 6] = [
            &["mv @/f @/g"],
            &["rm @/f"],
            &["rm --purge @/f", "gc --now"],
            &["mv @/f /other/"],
            &["shard split @", "rm -r @"],
            &["shard split @", "mv @/f @/g", "shard merge @"],
        ];
        for (number, commands) in changes.into_iter().enumerate() {
            let dir = format!("/{number}");
            let path = format!("/{number}/f");
            node.dfs(&["mkdir", &dir]).ok();
            node.dfs(&["put", "big", &path]).ok();
            let cat = StalledCat::start(&node, &path);
            for command in commands {
                let command = command.replace('@', &dir);
                node.dfs(&Vec::from_iter(command.split(' '))).ok();
            }
            cat.finishes_with(&data);
        }
    }
}
