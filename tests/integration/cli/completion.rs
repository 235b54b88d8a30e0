//! Presses Tab in a real bash.

use crate::support::{Node, program};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// Types each line after `dfs`, and returns its words as bash would pass them, joined by `|`.
fn type_into_bash(node: &Node, lines: &[String]) -> Vec<String> {
    let mut keys =
        "source <(dfs completions bash)\nshow() { local IFS='|'; echo \"$*\"; }\n".to_owned();
    for line in lines {
        // Ctrl-A goes to the start of the line.
        keys += &format!("dfs {line}\x01show \n");
    }
    let path = format!("{}:/usr/bin:/bin", program().parent().unwrap().display());
    let mut bash = Command::new("bash");
    bash.args(["--norc", "-i"]).current_dir(node.path(""));
    bash.env_clear().env("PATH", path).env("TERM", "xterm");
    // A home without an identity, so that only the flags can lead to the cluster.
    bash.env("HOME", node.path("data"));
    bash.stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    // SAFETY: the call touches no memory. It keeps bash away from the terminal of the tests.
    unsafe {
        bash.pre_exec(|| {
            libc::setsid();
            Ok(())
        });
    }
    let mut child = bash.spawn().unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(keys.as_bytes())
        .unwrap();
    let output = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
    output.lines().map(String::from).collect()
}

#[test]
fn tab_completes_remote_and_local_paths_and_evaluates_no_name() {
    let mut node = Node::start();
    let evil = "/odd $(touch ran) `touch ran`;'\"*!x";
    node.dfs(&["mkdir", "-p", "/data/set", "/line\nbreak"]).ok();
    node.dfs_with(&["put", "-", evil], b"").ok();
    node.write("local file", b"");
    // The first 500 names share more than all of them do.
    let many = (0..600).map(|n| format!("/many/{}{n:03}", if n < 550 { "aa" } else { "ab" }));
    let many = Vec::from_iter(many);
    let many = many.iter().map(String::as_str);
    node.dfs(&Vec::from_iter(["mkdir", "-p"].into_iter().chain(many)))
        .ok();
    node.dfs(&["snapshot", "create", "/", "first"]).ok();

    let cases = [
        ("ls /da\t\t", "ls|/data/set/".to_owned()),
        ("cat /o\t", format!("cat|{evil}")),
        ("cat /odd\\ \t", format!("cat|{evil}")),
        ("cat \"/o\t\"", "cat|/o".into()),
        ("ls /.snap/f\tda\t", "ls|/.snap/first/data/".into()),
        ("ls /li\t", "ls|/li".into()),
        ("ls /many/a\t", "ls|/many/a".into()),
        ("ls /many/ab599\t", "ls|/many/ab599/".into()),
        ("put loc\t-r /da\t", "put|local file|-r|/data/".into()),
        ("ls dfs:/da\t", "ls|dfs:/data/".into()),
        ("put loc\tdfs:///da\t", "put|local file|dfs:///data/".into()),
        ("ls dfs://da\t", "ls|dfs://da".into()),
        ("put /et\t", "put|/etc/".into()),
        ("get /da\t loc\t", "get|/data/|local file".into()),
        ("sync loc\tdfs:/da\t", "sync|local file|dfs:/data/".into()),
        (
            "key create --prefix=/da\t",
            "key|create|--prefix=/data/".into(),
        ),
        ("undel\t--li\t", "undelete|--list".into()),
    ];
    // The generous timeout is for a busy machine.
    let flags = "--timeout 60s --identity ~/admin.dfs";
    let lines = Vec::from_iter(cases.iter().map(|(keys, _)| format!("{flags} {keys}")));
    let typed = type_into_bash(&node, &lines);
    let typed = typed
        .iter()
        .map(|line| line.split_once("admin.dfs|").unwrap().1);
    assert_eq!(Vec::from_iter(typed), cases.map(|(_, words)| words));
    assert!(!node.path("ran").exists());

    node.kill();
    let typed = type_into_bash(&node, &["--identity=data/admin.dfs ls /da\t".into()]);
    assert_eq!(typed, ["dfs|--identity=data/admin.dfs|ls|/da"]);
}
