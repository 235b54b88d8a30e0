//! Locks, from the command line and through the client library.

use crate::files::handle::connect;
use crate::support::cluster::Cluster;
use crate::support::{CommandResult, Node, command_result, program, until};
use dfs_client::types::{DfsPath, ReadLevel};
use dfs_client::{ByteRange, HandleOptions, Held, RangeMode, Reason};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Generous, because test machines are busy.
const WITHIN: Duration = Duration::from_secs(60);

/// A script that starts a child which ignores SIGTERM and leaves the session. It writes its own pid
/// to the file `$0` and the child's to `$0.child`.
const STUBBORN: &str = r#"setsid sh -c 'trap "" TERM; echo $$ > $0.child; exec sleep 120' $0 &
    until [ -s $0.child ]; do sleep 0.05; done; echo $$ > $0; wait"#;

/// A `dfs` process in the background, which logs to a file. Killed on drop.
struct Background {
    child: Child,
    log: PathBuf,
}

impl Background {
    fn start(mut command: Command, log: PathBuf) -> Background {
        let file = std::fs::File::create(&log).unwrap();
        command.env("DFS", program()).stdout(Stdio::null());
        let child = command.stderr(file).spawn().unwrap();
        Background { child, log }
    }

    fn signal(&self, name: &str) {
        signal(&self.child.id().to_string(), name);
    }

    /// Returns how many polls for a lock the process has completed. It must run with `-vv`.
    fn polls(&self) -> usize {
        text(&self.log).matches("waiting in the queue").count()
    }

    #[track_caller]
    fn until_polled(&self, before: usize) {
        until(WITHIN, "a waiter is in the queue", || self.polls() > before);
    }

    #[track_caller]
    fn finish(&mut self) -> CommandResult {
        let mut status = None;
        until(WITHIN, "a background command ends", || {
            status = self.child.try_wait().unwrap();
            status.is_some()
        });
        CommandResult {
            status: status.unwrap().code().unwrap_or(-1),
            stdout: String::new(),
            stderr: text(&self.log),
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn text(file: &Path) -> String {
    std::fs::read_to_string(file).unwrap_or_default()
}

fn signal(pid: &str, name: &str) {
    let kill = Command::new("kill")
        .args([&format!("-{name}"), pid])
        .status();
    assert!(kill.unwrap().success());
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs `dfs LINE`, whose words are separated by single spaces.
fn dfs(node: &Node, line: &str) -> CommandResult {
    node.dfs(&words(line))
}

/// Returns the token that `dfs LINE` prints.
#[track_caller]
fn token(node: &Node, line: &str) -> String {
    dfs(node, line).ok().trim().to_owned()
}

/// Returns `dfs LINE -- sh -c SCRIPT NAME`. The script finds the binary in `$DFS`.
fn with_script(node: &Node, line: &str, script: &str, name: &str) -> Command {
    let mut command = node.command(&words(line));
    command
        .args(["--", "sh", "-c", script, name])
        .env("DFS", program());
    command
}

fn run_script(node: &Node, line: &str, script: &str) -> CommandResult {
    command_result(with_script(node, line, script, "script").output().unwrap())
}

/// Starts `STUBBORN` under `dfs LINE`, and returns the pids of the script and its child.
#[track_caller]
fn start_stubborn(node: &Node, line: &str, name: &str) -> (Background, [String; 2]) {
    let command = with_script(node, line, STUBBORN, name);
    let holder = Background::start(command, node.path(&format!("{name}.log")));
    let pid = |file: &str| text(&node.path(file)).trim().to_owned();
    until(WITHIN, "the command starts", || !pid(name).is_empty());
    (holder, [pid(name), pid(&format!("{name}.child"))])
}

/// Returns a field of `/proc/PID/stat` after the name: 0 is the state, 1 the parent.
fn process_field(pid: &str, index: usize) -> Option<String> {
    let stat = text(Path::new(&format!("/proc/{pid}/stat")));
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    fields.nth(index).map(str::to_owned)
}

fn have_ended(pids: &[String]) -> bool {
    let has_ended = |pid: &String| process_field(pid, 0).is_none_or(|state| state == "Z");
    pids.iter().all(has_ended)
}

/// Logs a user in. The identity file has the user's name.
fn log_in(node: &Node, name: &str) {
    let token = token(node, &format!("token create --user {name}"));
    let login = format!("login {} --token {token} --identity {name}", node.address);
    dfs(node, &login).ok();
}

#[test]
fn every_changing_verb_needs_the_token_and_accepts_it() {
    let node = Node::start();
    node.write("f", b"text");
    node.write("tree/g", b"other");
    node.write("ops", br#"{"op":"mkdir","path":"/d/batched"}"#);
    for line in ["mkdir /d /d/sub", "put f /d/f", "put f /free"] {
        dfs(&node, line).ok();
    }
    let lock = dfs(&node, "--json lock /d").json();
    let token = lock["token"].as_str().unwrap();
    dfs(&node, "lock /d/f").fails(7);
    dfs(&node, "put f /d/sub/f").ok();
    for line in [
        "put --overwrite tree/g /d/f",
        "append f /d/f",
        "restore /d/f --version 1",
        "cp /free /d/copy",
        "concat /free /free /d/both",
        "mv /d/copy /d/moved",
        "chmod 600 /d/f",
        "chown 7 /d/f",
        "xattr set /d/f user.a b",
        "xattr rm /d/f user.a",
        "policy set /d --keep-versions 3",
        "ln -s f /d/link",
        "mkdir /d/new",
        "rmdir /d/new",
        "rm /d/f",
        "undelete /d/f",
        "batch ops",
        "sync f dfs:/d/synced",
    ] {
        let status = dfs(&node, line).status;
        assert!(
            status == 7 || line.starts_with("sync") && status == 10,
            "{line}: {status}"
        );
        dfs(&node, &format!("{line} --lock-token {token}")).ok();
    }
    let stat = dfs(&node, "--json stat /d").json();
    assert_eq!(stat["lock"]["holder"], "admin");
    assert_eq!(stat["lock"]["fence"], lock["fence"]);
    assert!(stat["lock"]["expires"].is_string() && lock["expires"].is_string());
    let shown = format!("{stat}{}", dfs(&node, "stat /d /d/f").ok());
    assert_eq!(
        shown.matches("locked: by admin, fence ").count(),
        2,
        "{shown}"
    );
    for one in token.split(',') {
        assert!(!shown.contains(one.split('-').nth(1).unwrap()), "{shown}");
    }
    dfs(&node, &format!("unlock /d --token {token}")).ok();
    assert!(dfs(&node, "--json stat /d").json()["lock"].is_null());
    dfs(&node, "rm /d/f").ok();
}

#[test]
fn bad_tokens_and_ttls_get_clear_errors() {
    let node = Node::start();
    node.write("f", b"text");
    dfs(&node, "mkdir --mode 777 /d").ok();
    dfs(&node, "chmod 755 /").ok();
    log_in(&node, "bob");
    let fails = |line: &str, status, why: &str| {
        let error = dfs(&node, line).fails(status);
        assert!(error.contains(why), "{line}: {error}");
    };
    for ttl in ["0s", "8760h"] {
        fails(&format!("lock /d/f --ttl {ttl}"), 2, "between 1s and 24h");
    }
    fails("lock /none/f", 3, "/none");
    fails("--identity bob lock /f", 5, "permission denied");
    fails("put f /d/f --lock-token frob", 2, "not a lock token");
    fails("unlock /d/f --force", 3, "no such lock");

    let held = token(&node, "lock /d/f");
    fails("lock /d/f --wait 100ms", 7, "locked by");
    fails("stat /d/f", 3, "locked by admin");
    fails("--identity bob unlock /d/f --force", 5, "administrator");
    fails(
        &format!("put f /d/g --lock-token {held}"),
        7,
        "another path",
    );
    fails(&format!("unlock /d/g --token {held}"), 3, "another path");
    let rejected = |user: &str, token: &str| {
        fails(
            &format!("{user}put f /d/f --lock-token {token}"),
            7,
            "not valid",
        );
        fails(&format!("{user}lock /d/f --renew {token}"), 7, "not valid");
        fails(
            &format!("{user}unlock /d/f --token {token}"),
            3,
            "no such lock",
        );
    };
    rejected("--identity bob ", &held);
    rejected("", &format!("9{held}"));
    assert_eq!(token(&node, &format!("lock /d/f --renew {held}")), held);
    dfs(&node, &format!("unlock /d/f --token {held}")).ok();
    rejected("", &held);

    // The shard is idle while this lease runs out.
    let expired = token(&node, "lock /d/f --ttl 1s");
    until(WITHIN, "the lock expires", || {
        !dfs(&node, "stat /d/f").fails(3).contains("locked")
    });
    rejected("", &expired);

    // Bob may not write to `/`, and so locks only the entries.
    token(&node, "--identity bob lock /d");
    fails("lock /d", 7, "locked by");
    dfs(&node, "unlock /d --force").ok();
    let early = token(&node, "lock /e");
    dfs(&node, &format!("mkdir --mode 777 /e --lock-token {early}")).ok();
    fails("--identity bob lock /e", 7, "locked by");

    // The error names a lock that keeps a directory in place, also one in a child shard.
    for line in ["mkdir -p /p/q/r", "shard split /p/q"] {
        dfs(&node, line).ok();
    }
    token(&node, "lock /p/q/r/x");
    for line in ["rm -r /p", "mv /p /moved", "rmdir /p/q/r"] {
        fails(line, 7, "/p/q/r/x is locked by admin");
    }
}

fn a_frozen_holder_cannot_commit_after_another_has_locked_and_written(node: &Node) {
    node.write("theirs", b"theirs");
    let first = dfs(node, "--json lock /f --ttl 5s").json();
    let stale = first["token"].as_str().unwrap();
    let mut append = node.command(&["append", "-", "/f", "--lock-token", stale]);
    append.stdin(Stdio::piped());
    let mut frozen = Background::start(append, node.path("frozen.log"));
    // More than a pipe holds, so the writer has started. An append has no other precondition.
    let mut input = frozen.child.stdin.take().unwrap();
    input.write_all(&[7; 200_000]).unwrap();
    frozen.signal("STOP");
    drop(input);

    let second = dfs(node, "--json lock /f --wait 60s").json();
    assert!(second["fence"].as_u64().unwrap() > first["fence"].as_u64().unwrap());
    let fresh = second["token"].as_str().unwrap();
    dfs(node, &format!("put theirs /f --lock-token {fresh}")).ok();
    dfs(node, &format!("unlock /f --token {fresh}")).ok();
    frozen.signal("CONT");
    frozen.finish().fails(7);
    assert_eq!(dfs(node, "cat /f").ok(), "theirs");
}

fn a_command_gets_the_lock_and_its_status_and_signals_are_passed_on(node: &Node) {
    node.write("f", b"text");
    let script = r#"set -e; echo $DFS_LOCK_FENCE; $DFS -q put f /a; $DFS -q put f /unrelated
        $DFS lock /b -- sh -c '$DFS -q append f /a && $DFS -q put f /b'
        DFS_LOCK_TOKEN= $DFS rm /a || exit $((40 + $?))"#;
    let ran = run_script(node, "lock /a", script);
    assert!(
        ran.stdout.lines().next().unwrap().parse::<u64>().is_ok(),
        "{ran:?}"
    );
    ran.fails(47);
    assert_eq!(dfs(node, "cat /a").ok(), "texttext");
    run_script(node, "lock /a", "kill -KILL $$").fails(137);
    let missing = dfs(node, "lock /a -- ./missing").fails(127);
    assert!(missing.contains("cannot run ./missing"), "{missing}");
    run_script(node, "lock /a", "$DFS unlock /a --force").fails(7);

    let (mut holder, pids) = start_stubborn(node, "lock /a --ttl 10s", "signalled");
    holder.signal("USR1");
    holder.finish().fails(128 + libc::SIGUSR1);
    assert!(have_ended(&pids));
    dfs(node, "lock /a").ok();
}

fn a_command_never_outlives_its_lease(node: &Node) {
    let start = |name| start_stubborn(node, &format!("lock /{name} --ttl 6s"), name);
    let [killed, mut stopped, orphaned] = ["k", "s", "o"].map(start);
    killed.0.signal("KILL");
    stopped.0.signal("STOP");
    // As Ctrl-Z does, which also reaches the supervisor.
    signal(&process_field(&stopped.1[0], 1).unwrap(), "TSTP");
    signal(&process_field(&orphaned.1[0], 1).unwrap(), "KILL");
    for (name, pids) in [("o", &orphaned.1), ("k", &killed.1), ("s", &stopped.1)] {
        dfs(node, &format!("lock /{name} --wait 60s")).ok();
        assert!(have_ended(pids), "{name}");
    }
    stopped.0.signal("CONT");
    assert!(stopped.0.finish().fails(7).contains("was terminated"));
}

/// The cases wait for leases to end, so they run side by side.
#[test]
fn holders_stop_when_their_leases_end() {
    let mut node = Node::start();
    let (mut cut_off, pids) = start_stubborn(&node, "lock /c --ttl 6s", "c");
    let cases: [fn(&Node); 4] = [
        a_frozen_holder_cannot_commit_after_another_has_locked_and_written,
        a_command_gets_the_lock_and_its_status_and_signals_are_passed_on,
        a_command_never_outlives_its_lease,
        a_removed_user_stops_holding_and_waiting,
    ];
    std::thread::scope(|scope| {
        for case in cases {
            let node = &node;
            scope.spawn(move || case(node));
        }
    });
    // This one has been renewed for longer than its TTL by now.
    assert!(!have_ended(&pids[..1]));
    dfs(&node, "lock /c").fails(7);
    node.kill();
    assert!(cut_off.finish().fails(7).contains("renewed in time"));
    assert!(have_ended(&pids));
}

fn a_removed_user_stops_holding_and_waiting(node: &Node) {
    dfs(node, "mkdir --mode 777 /d").ok();
    log_in(node, "bob");
    let (mut holder, pids) = start_stubborn(node, "--identity bob lock /d/f --ttl 6s", "held");
    dfs(node, "lock /d/g").ok();
    let waiter = node.command(&words("--identity bob -vv lock /d/g --wait 1h"));
    let mut waiter = Background::start(waiter, node.path("waiter.log"));
    waiter.until_polled(0);
    dfs(node, "user rm bob").ok();
    waiter.finish().fails(5);
    holder.finish().fails(7);
    assert!(have_ended(&pids));
    dfs(node, "lock /d/f --wait 60s").ok();
}

fn path(text: &str) -> DfsPath {
    DfsPath::parse(text).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn range_locks_queue_follow_their_file_and_fence_a_commit() {
    use RangeMode::{Exclusive, Shared};
    let node = Node::start();
    node.write("f", b"text");
    for line in ["mkdir /a /b", "shard split /b", "put f /a/f"] {
        dfs(&node, line).ok();
    }
    let client = connect(&node).await;
    let file = path("/a/f");
    let id = client
        .fs()
        .stat(&file, ReadLevel::Linearizable)
        .await
        .unwrap()
        .id();
    let [reader, writer, newcomer] = [(); 3].map(|()| client.locks().ranges(&file, id, WITHIN));
    let range = |start, end| ByteRange { start, end };
    reader.try_lock(range(0, 10), Shared).await.unwrap();
    assert_eq!(writer.query(range(10, 20), Exclusive).await.unwrap(), None);
    let blocker = writer.query(range(5, 20), Exclusive).await.unwrap();
    assert_eq!(blocker.unwrap().held, Held::Range(range(0, 10), Shared));

    let waiting = writer.lock(range(5, 20), Exclusive, tokio::time::sleep(WITHIN));
    let meanwhile = async {
        // No lease conflicts with the newcomer, so it fails only once the writer is in the queue.
        while newcomer.try_lock(range(0, 6), Shared).await.is_ok() {
            newcomer.unlock_all().await.unwrap();
        }
        reader.try_lock(range(0, 12), Exclusive).await.unwrap();
        reader.unlock(range(5, 12)).await.unwrap();
    };
    let both = tokio::time::timeout(WITHIN, futures::future::join(waiting, meanwhile));
    both.await.unwrap().0.unwrap();

    let mut handle = client
        .files()
        .open(&file, &HandleOptions::default())
        .await
        .unwrap();
    for line in ["mv /a/f /a/g", "mv /a/g /b/h"] {
        dfs(&node, line).ok();
    }
    // Its polls name the old path, which must not end the wait.
    let give_up = tokio::time::sleep(Duration::from_millis(300));
    let error = reader.lock(range(0, 6), Shared, give_up).await.unwrap_err();
    assert!(
        matches!(error.reason, Some(Reason::RangeLocked { .. })),
        "{error}"
    );
    reader.unlock_all().await.unwrap();
    handle.set_path(path("/b/h"));
    handle.append(b" more").await.unwrap();
    handle.commit_under(&writer).await.unwrap();

    dfs(&node, "unlock /b/h --force").ok();
    handle.append(b" late").await.unwrap();
    assert!(
        handle
            .commit_under(&writer)
            .await
            .unwrap_err()
            .is(Reason::LeaseLost)
    );
    assert!(writer.unlock(range(5, 6)).await.is_err() && writer.ensure_held().is_err());
    assert_eq!(dfs(&node, "cat /b/h").ok(), "text more");
}

mod slow {
    use super::*;

    #[test]
    fn a_lock_and_the_order_of_its_waiters_survive_a_split_a_merge_and_a_failover() {
        let mut cluster = Cluster::start(3);
        cluster.write("f", b"text");
        cluster.dfs(&["mkdir", "/d"]).ok();
        let lock = cluster.dfs(&words("--json lock /d/f --ttl 1h")).json();
        let token = lock["token"].as_str().unwrap();
        let mut waiters = ["first", "dead", "second", "interrupted", "third"].map(|name| {
            let mut command = cluster.command_at(0, &words("-vv lock /d/f --wait 1h -- sh -c"));
            command.args(["echo $0 $DFS_LOCK_FENCE >> order", name]);
            let waiter = Background::start(command, cluster.path(name));
            waiter.until_polled(0);
            waiter
        });
        let is_still_locked = |cluster: &Cluster| {
            cluster.dfs(&words("append f /d/f")).fails(7);
            cluster
                .dfs(&["append", "f", "/d/f", "--lock-token", token])
                .ok();
        };
        for change in ["shard split /d", "shard merge /d"] {
            cluster.dfs(&words(change)).ok();
            is_still_locked(&cluster);
        }
        let killed = cluster.leader(1);
        cluster.kill(killed);
        is_still_locked(&cluster);
        // A poll that needs no retry tells the new leader exactly how long each has waited.
        for (waiter, before) in waiters
            .iter()
            .zip(waiters.each_ref().map(Background::polls))
        {
            waiter.until_polled(before);
        }

        // It is told of the holder's lease, not of that of the waiter ahead, which would last 60 s.
        let error = cluster.dfs(&words("lock /d/f --wait 2s")).fails(7);
        assert!(!error.contains("ends in 60 s"), "{error}");

        waiters[1].signal("KILL");
        waiters[3].signal("INT");
        waiters[3].finish().fails(130);
        cluster.dfs(&["unlock", "/d/f", "--token", token]).ok();
        for index in [0, 2, 4] {
            waiters[index].finish().ok();
        }
        let order = text(&cluster.path("order"));
        let lines = order.lines().map(|line| line.split_once(' ').unwrap());
        let (names, fences): (Vec<_>, Vec<_>) = lines.unzip();
        assert_eq!(names, ["first", "second", "third"]);
        let fences = fences.iter().map(|fence| fence.parse().unwrap());
        let fences = Vec::from_iter(lock["fence"].as_u64().into_iter().chain(fences));
        assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");

        // A waiter that starts without a quorum goes on waiting.
        let second = (killed + 1) % 3;
        let survivor = (killed + 2) % 3;
        cluster.kill(second);
        let command = cluster.command_at(survivor, &words("-vv lock /d/f --wait 1h"));
        let mut waiter = Background::start(command, cluster.path("late"));
        until(WITHIN, "a poll fails", || {
            text(&waiter.log).contains("cannot reach the queue")
        });
        cluster.run(second);
        waiter.finish().ok();
    }
}
