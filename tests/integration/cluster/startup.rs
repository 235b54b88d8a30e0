//! What a start does with a data directory of another format, and with settings that apply only to
//! a new cluster.

use crate::support::Node;
use crate::support::cluster::{Cluster, copy_dir, free_address};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The modification time and the content of each file and directory.
type TreeState = BTreeMap<PathBuf, (SystemTime, Vec<u8>)>;

fn state_of(path: &Path) -> TreeState {
    let mut state = TreeState::new();
    let mut content = Vec::new();
    if path.is_dir() {
        for entry in path.read_dir().unwrap() {
            state.extend(state_of(&entry.unwrap().path()));
        }
    } else {
        content = std::fs::read(path).unwrap();
    }
    let modified = path.metadata().unwrap().modified().unwrap();
    state.insert(path.to_owned(), (modified, content));
    state
}

/// `testdata/node-0.31` holds the small files without keys of a demo's node and of a chunk disk.
#[test]
fn every_verb_refuses_the_directories_of_0_31_and_leaves_them_untouched() {
    let node = Node::stopped();
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/node-0.31");
    copy_dir(&fixture, &node.path("old"));
    let before = state_of(&node.path("old"));
    let route = "dfs backup create";
    for (command, status, advice) in [
        ("serve --data old/demo/ash", 1, route),
        ("serve --data old/demo/ash --chunks old/disk", 1, route),
        ("serve --data new --chunks old/disk", 2, "empty directories"),
        ("serve --data new --chunks old/demo/ash", 2, "must be empty"),
        ("serve --data old/disk", 2, "not a data directory"),
        ("demo --data old/demo", 1, route),
        ("doctor --data old/demo/ash", 1, "an older dfs"),
        (
            "login --data old/demo/ash --identity old/admin.dfs",
            1,
            route,
        ),
    ] {
        let args = Vec::from_iter(command.split(' '));
        let result = match args.strip_prefix(&["serve"]) {
            Some(rest) => node.serve_until_exit(&[rest, &["--listen", "127.0.0.1:0"]].concat()),
            None => node.dfs(&args),
        };
        let output = result.stdout + &result.stderr;
        assert_eq!(result.status, status, "{command}: {output}");
        assert!(output.contains(advice), "{command}: {output}");
        assert_eq!(state_of(&node.path("old")), before, "{command}");
    }
}

#[test]
fn settings_become_the_policy_of_the_root_once_and_later_ones_are_reported() {
    let mut cluster = Cluster::empty(&[]);
    let node = cluster.add("data", &free_address(), &[]);
    for (keep_versions, is_ignored) in [(7, false), (7, false), (3, true)] {
        let settings = format!("[server]\nkeep_versions = {keep_versions}\n");
        cluster.write(".config/dfs/config.toml", settings.as_bytes());
        cluster.run(node);
        let log = cluster.log(node);
        assert_eq!(
            log.contains("ignoring the configured keep_versions"),
            is_ignored,
            "{log}"
        );
        assert_eq!(log.contains("dfs policy set /"), is_ignored, "{log}");
        let policy = cluster.dfs(&["--json", "policy", "get", "/"]).json();
        assert_eq!(policy["policy"]["keep_versions"]["value"], 7, "{policy}");
        assert_eq!(cluster.stop(node), 0);
    }
}
