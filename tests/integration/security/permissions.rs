//! What ordinary users may change, through the command line and across shards.

use crate::support::{CommandResult, Node, until};
use std::process::Command;
use std::time::Duration;

/// A node with the users ann and bob, who share the group staff.
struct Shared(Node);

impl Shared {
    fn start() -> Shared {
        let shared = Shared(Node::start());
        for name in ["ann", "bob"] {
            shared.admin(&format!("user create {name} --group staff --home"));
            let token = shared.admin(&format!("token create --user {name}"));
            let login = format!("login {} --token {token}", shared.0.address);
            shared.run(name, &login).ok();
        }
        shared
    }

    #[track_caller]
    fn admin(&self, line: &str) -> String {
        self.0.dfs(&Vec::from_iter(line.split_whitespace())).ok()
    }

    fn run(&self, user: &str, line: &str) -> CommandResult {
        let words = ["--identity", user].into_iter();
        self.0
            .dfs(&Vec::from_iter(words.chain(line.split_whitespace())))
    }

    #[track_caller]
    fn ok(&self, user: &str, lines: &[&str]) {
        for line in lines {
            self.run(user, line).ok();
        }
    }

    #[track_caller]
    fn denied(&self, user: &str, line: &str, why: &str) {
        let stderr = self.run(user, line).fails(5);
        assert!(stderr.contains(why), "{line}: {stderr}");
    }

    fn field(&self, path: &str, name: &str) -> serde_json::Value {
        self.0.dfs(&["--json", "stat", path]).json()[name].clone()
    }

    #[track_caller]
    fn sh(&self, script: &str) {
        let mut shell = Command::new("sh");
        let status = shell.args(["-ec", script]).current_dir(self.0.path("."));
        assert!(status.status().unwrap().success(), "{script}");
    }
}

#[test]
fn permissions_hold_across_shards() {
    let dfs = Shared::start();
    dfs.0.write("f", b"text");
    dfs.admin("mkdir --mode 1777 /tmp");
    let made = ["mkdir -p /tmp/ann/big /tmp/ann/open", "put f /tmp/ann/f"];
    dfs.ok("ann", &made);
    dfs.ok("ann", &["chmod 777 /tmp/ann/open"]);
    for root in ["/tmp/ann", "/tmp/ann/open", "/home/bob"] {
        dfs.admin(&format!("shard split {root}"));
    }
    let shards = || dfs.admin("shard ls").lines().count();
    let before = shards();

    // The source, the target, and the root of a child shard each deny.
    dfs.denied("bob", "mv /tmp/ann/f /home/bob/f", "its directory");
    dfs.denied("bob", "mv /tmp/ann /tmp/bob", "sticky");
    dfs.denied("bob", "rm -r /tmp/ann", "sticky");
    dfs.denied("ann", "mv -T /tmp/ann /home/bob/ann", "permission denied");
    dfs.denied("bob", "mv -T /tmp /home/bob/tmp", "its directory");
    assert_eq!(shards(), before);

    // Each operation of a request has its own verdict.
    dfs.ok("bob", &["mkdir /tmp/own", "put f /tmp/ann/open/f"]);
    dfs.run("bob", "rm -r /tmp/ann /tmp/own").fails(10);
    assert_eq!(dfs.admin("ls /tmp"), "ann/\n");

    dfs.ok("ann", &["chmod 700 /tmp/ann"]);
    dfs.denied("bob", "put f /tmp/ann/open/g", "permission denied");
    dfs.denied(
        "bob",
        "mkdir /tmp/ann/open/g",
        "search the directory /tmp/ann",
    );
    dfs.ok("ann", &["mv /tmp/ann /home/ann/a", "chmod 755 /home/ann/a"]);

    // Bob's directory stops the removal in one step, and all else goes.
    dfs.admin("chmod 755 /home/ann");
    dfs.ok("bob", &["mkdir -p /home/ann/a/open/bob/sub"]);
    let stderr = dfs.run("ann", "rm -r /home/ann/a").fails(10);
    assert!(stderr.contains("/a/open/bob/sub: permission"), "{stderr}");
    assert_eq!(dfs.admin("ls /home/ann/a"), "open/\n");
    assert_eq!(dfs.admin("ls /home/ann/a/open"), "bob/\n");
    dfs.ok("bob", &["chmod 777 /home/ann/a/open/bob"]);
    let remove = "rm -r --op-id job /home/ann/a";
    dfs.ok("ann", &[remove, "mkdir -p /home/ann/a/new", remove]);
    assert_eq!(dfs.admin("ls /home/ann/a"), "new/\n");
    dfs.admin("fsck");
}

#[test]
fn a_user_copies_read_only_trees_and_shares_a_directory() {
    let dfs = Shared::start();
    dfs.sh(
        "mkdir -p t/sub/deep; echo 1 > t/sub/f; chmod 444 t/sub/f; chmod 555 t/sub/deep t/sub t",
    );
    let copies = [
        "put -r t /home/ann/put",
        "cp -r /home/ann/put /home/ann/cp",
        "sync t dfs:/home/ann/sync",
    ];
    dfs.ok("ann", &copies);
    dfs.sh("chmod -R u+w t; echo 22 > t/sub/f; mkdir t/sub/new; chmod -R a-w t");
    dfs.ok("ann", &["sync t dfs:/home/ann/sync"]);
    assert_eq!(dfs.admin("cat /home/ann/sync/sub/f"), "22\n");
    // Like cp, put does not overwrite a read-only file; but it adds to a read-only directory.
    dfs.run("ann", "put -r --overwrite t /home/ann/put")
        .fails(10);
    assert_eq!(dfs.admin("ls /home/ann/put/sub"), "deep/\nf\nnew/\n");
    for copy in ["put", "cp", "sync"] {
        for (below, mode) in [("", "0555"), ("/sub", "0555"), ("/sub/f", "0444")] {
            let path = format!("/home/ann/{copy}{below}");
            assert_eq!(dfs.field(&path, "mode"), mode, "{path}");
        }
    }
    dfs.ok("ann", &["rm -r /home/ann/put"]);

    dfs.sh("chmod -R u+w t");
    dfs.admin("mkdir --mode 2775 /team");
    dfs.admin("chown :staff /team");
    dfs.ok("ann", &["sync t dfs:/team", "chmod -R g+w /team/sub"]);
    dfs.sh("echo 333 > t/sub/f");
    dfs.ok("bob", &["put -r --overwrite t /team"]);
    assert_eq!(dfs.admin("cat /team/sub/f"), "333\n");
    let kept = ["owner", "group", "mode"].map(|name| dfs.field("/team/sub/f", name));
    assert_eq!(kept, ["ann", "staff", "0664"]);
    assert_eq!(dfs.field("/team", "mode"), "2775");
    dfs.denied("bob", "chmod 666 /team/sub/f", "only its owner");
    dfs.denied("bob", "rm --purge /team/sub/f", "may purge");
}

#[test]
fn a_link_of_another_user_in_a_sticky_directory_is_not_followed() {
    let dfs = Shared::start();
    dfs.0.write("f", b"secret");
    dfs.admin("mkdir --mode 1777 /tmp");
    dfs.admin("ln -s /home/ann/f /tmp/admin");
    dfs.ok(
        "bob",
        &[
            "ln -s /home/ann/f /tmp/bob",
            "ln -s /home/ann/f /home/bob/l",
        ],
    );
    dfs.ok("ann", &["put f /home/ann/f", "ln -s /home/ann/f /tmp/ann"]);
    dfs.ok(
        "ann",
        &[
            "get -L /tmp/ann 1",
            "get -L /tmp/admin 2",
            "get -L /home/bob/l 3",
        ],
    );
    dfs.denied("ann", "get -L /tmp/bob 4", "the link is not followed");
}

#[test]
fn the_shards_of_a_user_are_limited_and_their_paths_are_escaped() {
    let dfs = Shared::start();
    let as_ann = |args: &[&str]| dfs.0.dfs(&[&["--identity", "ann"], args].concat());
    let hostile = "/home/ann/\x1b[2J\u{9b}\nforged";
    dfs.admin("config set user_shards 1");
    dfs.ok("ann", &["mkdir /home/ann/to"]);
    dfs.admin("shard split /home/ann/to");
    // A directory with a shard below it moves only as a shard.
    for dir in [hostile, "/home/ann/second"] {
        let below = format!("{dir}/s");
        as_ann(&["mkdir", "-p", &below]).ok();
        dfs.0.dfs(&["shard", "split", &below]).ok();
    }
    as_ann(&["mv", hostile, "/home/ann/to/"]).ok();
    let second = "mv /home/ann/second /home/ann/to/";
    let refused = dfs.run("ann", second).stderr;
    assert!(refused.contains("`user_shards` is 1"), "{refused}");
    dfs.admin(second);

    let moved = hostile.replace("/ann/", "/ann/to/");
    let explained = dfs.0.dfs(&["explain", &moved]).ok();
    assert!(!explained.contains("\nforged"), "{explained}");
    for text in [dfs.admin("shard ls"), dfs.0.log()] {
        assert!(text.contains(r"\u{1b}[2J\u{9b}\nforged"), "{text}");
        assert!(!text.contains(['\x1b', '\u{9b}']), "{text}");
    }
}

#[test]
fn owners_manage_snapshots_but_not_those_of_administrators() {
    let within = Duration::from_secs(60);
    let dfs = Shared::start();
    dfs.0.write("f", b"text");
    dfs.admin("mkdir --mode 777 /open /open/top");
    dfs.ok("ann", &["mkdir -p /open/top/ann/d", "put f /open/top/f"]);
    let dir = "/open/top/ann/d";
    dfs.denied("bob", &format!("snapshot create {dir}"), "owner");
    let create = format!("snapshot create --op-id first {dir}");
    let first = dfs.run("ann", &create).ok();
    dfs.denied("bob", &format!("snapshot rm --all {dir}"), "owner");

    // This removal has to go entry by entry, and must fail before it removes any.
    let stderr = dfs.run("ann", "rm -r /open/top").fails(4);
    assert!(stderr.contains(&format!("{dir} has snapshots")), "{stderr}");
    dfs.admin("stat /open/top/f");

    // A recursive listing shows only what a walk would find.
    assert!(dfs.run("bob", "snapshot ls -r /").ok().contains(dir));
    dfs.ok("ann", &["chmod 711 /open/top/ann"]);
    assert!(!dfs.run("bob", "snapshot ls -r /").ok().contains(dir));

    let set = format!("snapshot schedule set {dir} --every 1s --keep");
    dfs.admin(&format!("{set} 2"));
    dfs.denied("ann", &format!("{set} 1"), "administrator");
    let names = || dfs.admin(&format!("ls {dir}/.snap"));
    let mut seen = std::collections::BTreeSet::new();
    until(within, "the schedule has made three snapshots", || {
        seen.extend(names().lines().map(str::to_owned));
        seen.len() > 3
    });
    let listed = dfs.run("ann", "--json snapshot schedule ls -r /").json();
    assert_eq!(listed["schedules"][0]["path"], dir);
    assert_eq!(listed["schedules"][0]["every_ms"], 1_000);
    dfs.admin(&format!("snapshot schedule rm {dir}"));
    // Seconds later, a repetition still reports the name that the first run got.
    assert_eq!(dfs.run("ann", &create).ok(), first);
    assert_eq!(names().lines().count(), 3);
    dfs.run("ann", &format!("snapshot rm --all {dir}"))
        .fails(10);
    let left = Vec::from_iter(names().lines().map(|name| name.starts_with("auto-1s-")));
    assert_eq!(left, [true, true]);

    until(within, "the age is exported", || {
        dfs.admin("status --metrics")
            .contains(&format!("path=\"{dir}\""))
    });
    let metrics = dfs.run("bob", "status --metrics").ok();
    assert!(metrics.contains("dfs_snapshot_age_seconds{") && !metrics.contains(dir));
    until(within, "the owner's removal is audited", || {
        let logs = dfs.0.data_files("audit").into_iter();
        let text: String = logs
            .map(|log| std::fs::read_to_string(log).unwrap())
            .collect();
        text.lines()
            .any(|line| line.contains("\"snapshot rm\"") && line.contains("\"ok\""))
    });
}
