//! What a start does with a data directory of another format, and with settings that apply only to
//! a new cluster; and what a first start warns of.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN, KillOnDrop, copy_dir, free_address};
use crate::support::{Node, command_result, until};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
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

#[test]
fn config_check_rejects_what_a_start_rejects_and_touches_nothing() {
    let node = Node::stopped();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let at = taken.local_addr().unwrap();
    let start = format!("[server]\ndata = \"data\"\ns3 = \"{at}\"\n");
    node.write("good.toml", start.as_bytes());
    let same_port = format!("http = \"{at}\"");
    let wildcard = format!("http = \"0.0.0.0:{}\"", at.port());
    for (more, cause) in [
        ("memroy = \"1GiB\"", "unknown key"),
        ("memory = \"1KiB\"", "server.memory"),
        ("tls_cert = \"good.toml\"", "needs both"),
        ("s3_domains = [\"a_b.test\"]", "no host name"),
        (same_port.as_str(), "both listen on"),
        (wildcard.as_str(), "both listen on"),
        (r#"chunks = ["/x/c1", "/x/c1"]"#, "named twice"),
        (r#"chunks = ["/x/c1", "/x/c1/x"]"#, "inside the chunk"),
    ] {
        node.write("bad.toml", format!("{start}{more}").as_bytes());
        let error = node.dfs(&["config", "check", "bad.toml"]).fails(2);
        assert!(error.contains(cause), "{error}");
        let of_start = node.serve_until_exit(&["--config", "bad.toml"]).fails(2);
        assert!(of_start.contains(&error), "{of_start}");
    }
    node.dfs(&["config", "check", "missing.toml"]).fails(3);
    // The named file replaces the configured one.
    let mut check = node.command(&["config", "check", "good.toml"]);
    command_result(check.env("DFS_CONFIG", "bad.toml").output().unwrap()).ok();
    node.dfs(&["config", "check", "--config", "bad.toml"])
        .fails(2);
    assert!(!node.path("data").exists());
}

/// The next steps of the warnings that a first start may log. Most depend on the machine.
const ACTIONS: [&str; 4] = [
    "add nodes until there are three",
    "name a directory on a disk with --data",
    "set a reachable one with --advertise",
    "delete files, or add disks or nodes",
];

#[track_caller]
fn assert_all_warnings_say_what_to_do(log: &str) {
    for line in log.lines().filter(|line| line.contains(" WARN ")) {
        assert!(
            ACTIONS.iter().any(|it| line.contains(it)),
            "{line}\n\n{log}"
        );
    }
}

#[test]
fn a_first_start_with_the_defaults_warns_only_of_what_a_newcomer_can_change() {
    let cluster = Cluster::empty(&[]);
    let path = cluster.path("log");
    let mut serve = cluster.command(&["serve", "--listen", "[::]:0"]);
    // As in a container, no identity can be installed.
    serve.env("XDG_CONFIG_HOME", "/dev/null");
    serve.stdout(Stdio::null());
    serve.stderr(std::fs::File::create(&path).unwrap());
    let _node = KillOnDrop(serve.spawn().unwrap());
    let log = || std::fs::read_to_string(&path).unwrap();
    until(HEALTHY_WITHIN, "the health is logged", || {
        log().contains("health_changed")
    });
    assert!(
        log().contains(" WARN the cluster has one node"),
        "{}",
        log()
    );
    assert_all_warnings_say_what_to_do(&log());
}

mod slow {
    use super::*;

    #[test]
    fn joining_nodes_warn_only_of_what_a_newcomer_can_change() {
        let mut cluster = Cluster::empty(&[]);
        cluster.join();
        until(HEALTHY_WITHIN, "the monitor reports", || {
            cluster.log(0).contains("few_nodes")
        });
        cluster.join();
        cluster.join();
        let logs = || String::from_iter((0..3).map(|node| cluster.log(node)));
        until(HEALTHY_WITHIN, "the cluster has enough nodes", || {
            logs().contains("few_nodes_cleared")
        });
        cluster.until_clean();
        assert_all_warnings_say_what_to_do(&logs());
    }
}
