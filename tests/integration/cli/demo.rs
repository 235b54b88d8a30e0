//! `dfs demo`: what `ready` promises, what it leaves alone, and how it ends.

use crate::support::cluster::READY_WITHIN;
use crate::support::{Node, command_result, tree, until};
use serde_json::Value;
use std::net::UdpSocket;
use std::path::Path;
use std::process::Child;

/// A running `dfs --json demo`, which is killed on drop.
struct Demo<'a> {
    user: &'a Node,
    child: Child,
    ready: Value,
}

impl<'a> Demo<'a> {
    /// Starts a demo for a user whose settings would break its nodes.
    fn start(user: &'a Node, args: &[&str]) -> Demo<'a> {
        std::fs::create_dir_all(user.path("tmp")).unwrap();
        user.write(
            ".config/dfs/config.toml",
            b"[server]\nadvertise = \"192.0.2.1:1\"\n",
        );
        let mut command = user.command(&[&["--json", "demo"], args].concat());
        command.env("TMPDIR", user.path("tmp"));
        command.env("XDG_CONFIG_HOME", user.path(".config"));
        command.env("DFS_TLS_CERT", "missing.pem");
        command.stdout(std::fs::File::create(user.path("out")).unwrap());
        let mut demo = Demo {
            user,
            child: command.spawn().unwrap(),
            ready: Value::Null,
        };
        demo.ready = demo.line(0);
        demo
    }

    /// Waits for a line of the output.
    fn line(&mut self, number: usize) -> Value {
        let mut line = None;
        until(READY_WITHIN, "the demo prints a line", || {
            assert_eq!(self.child.try_wait().unwrap(), None, "the demo has ended");
            let text = std::fs::read_to_string(self.user.path("out")).unwrap();
            line = text.lines().nth(number).and_then(|it| it.parse().ok());
            line.is_some()
        });
        line.unwrap()
    }

    fn dfs(&self, args: &[&str]) -> String {
        let mut command = self.user.command(args);
        command.env("DFS_IDENTITY", self.ready["identity"].as_str().unwrap());
        command.env("DFS_CLUSTER", self.ready["cluster"].as_str().unwrap());
        command_result(command.output().unwrap()).ok()
    }

    fn pids(&self) -> Vec<u64> {
        let nodes = self.ready["nodes"].as_array().unwrap().iter();
        nodes.map(|node| node["pid"].as_u64().unwrap()).collect()
    }

    fn end(&mut self, signal: i32) -> Option<i32> {
        send(self.child.id().into(), signal);
        self.child.wait().unwrap().code()
    }
}

impl Drop for Demo<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn send(pid: u64, signal: i32) {
    // SAFETY: the call touches no memory.
    assert_eq!(unsafe { libc::kill(pid as i32, signal) }, 0);
}

/// A process that has ended has no command line, even before it is reaped.
fn is_running(pid: u64) -> bool {
    std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty())
}

#[test]
fn a_ready_demo_survives_its_first_node_restarts_it_and_leaves_nothing_behind() {
    let user = Node::stopped();
    let mut demo = Demo::start(&user, &["--restart-after", "1s"]);
    let mut pids = demo.pids();
    assert_eq!(pids.len(), 3);
    send(pids[0], libc::SIGKILL);
    // Stopped meanwhile, so that a restart cannot come to the rescue.
    send(demo.child.id().into(), libc::SIGSTOP);
    demo.dfs(&["mkdir", "/new"]);
    send(demo.child.id().into(), libc::SIGCONT);
    assert!(
        demo.dfs(&["cat", "--version", "1", "/docs/plan.md"])
            .starts_with("# Plan")
    );
    assert_eq!(demo.line(1)["event"], "down");
    let back = demo.line(2);
    assert_eq!(back["event"], "up");
    pids.push(back["node"]["pid"].as_u64().unwrap());

    assert_eq!(demo.end(libc::SIGINT), Some(0));
    assert!(!pids.into_iter().any(is_running));
    assert_eq!(std::fs::read_dir(user.path("tmp")).unwrap().count(), 0);
    assert_eq!(
        tree(&user.path(".config")).len(),
        1,
        "an identity was installed"
    );
}

#[test]
fn a_demo_with_a_directory_keeps_its_files_and_its_key() {
    let user = Node::stopped();
    let mut first = Demo::start(&user, &["--data", "my demo", "--nodes", "1"]);
    first.dfs(&["mkdir", "/kept"]);
    let error = user.dfs(&["demo", "--data", "my demo"]).fails(7);
    assert!(error.contains("another demo is running"), "{error}");
    assert_eq!(first.end(libc::SIGTERM), Some(0));

    let second = Demo::start(&user, &["--data", "my demo"]);
    second.dfs(&["stat", "/kept"]);
    assert_eq!(second.pids().len(), 1);
    assert_eq!(second.ready["secret_key"], first.ready["secret_key"]);
}

#[test]
fn a_node_restarts_on_another_port_if_another_cluster_has_taken_its_own() {
    let user = Node::stopped();
    // Keep the demo off its usual port, for which the other tests compete.
    let usual = "127.0.0.1:7541";
    let mut demo = loop {
        let _held = UdpSocket::bind(usual);
        let demo = Demo::start(&user, &["--nodes", "1", "--restart-after", "1s"]);
        if demo.ready["cluster"] != usual {
            break demo;
        }
    };
    let address = demo.ready["cluster"].as_str().unwrap().to_owned();
    send(demo.child.id().into(), libc::SIGSTOP);
    send(demo.pids()[0], libc::SIGKILL);
    until(READY_WITHIN, "the node's port is free", || {
        UdpSocket::bind(&address).is_ok()
    });
    let _other = Node::listening(&address);
    send(demo.child.id().into(), libc::SIGCONT);
    assert_eq!(demo.line(1)["event"], "down");
    let back = demo.line(2);
    assert_eq!(back["event"], "up");
    demo.ready["cluster"] = back["node"]["listen"].clone();
    demo.dfs(&["stat", "/docs/plan.md"]);
}

#[test]
fn a_killed_demo_takes_its_nodes_along_and_the_next_one_removes_its_data() {
    let user = Node::stopped();
    let mut killed = Demo::start(&user, &["--nodes", "1"]);
    killed.end(libc::SIGKILL);
    until(READY_WITHIN, "the node ends", || {
        !is_running(killed.pids()[0])
    });
    let data = Path::new(killed.ready["data"].as_str().unwrap());
    assert!(data.exists());
    let _next = Demo::start(&user, &["--nodes", "1"]);
    assert!(!data.exists());
}

#[test]
fn a_demo_rejects_a_foreign_directory_and_an_absurd_size() {
    let user = Node::stopped();
    user.write("photos/cat.jpg", b"cat");
    let error = user.dfs(&["demo", "--data", "photos"]).fails(2);
    assert!(error.contains("it holds `cat.jpg`"), "{error}");
    assert_eq!(tree(&user.path("photos")).len(), 1);
    for nodes in ["0", "100"] {
        let error = user.dfs(&["demo", "--nodes", nodes]).fails(2);
        assert!(error.contains("1..=9"), "{error}");
    }
}
