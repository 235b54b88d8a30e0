//! End-to-end tests against a single real node: uploads, downloads, namespace operations, versions
//! and signals.

use crate::support::{Node, bytes, tree, until};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

#[test]
fn a_tree_round_trips_through_put_and_get() {
    let node = Node::start();
    for at in 0..40u64 {
        let dir = format!("tree/d{}/e{}", at % 5, at % 3);
        // Sizes range from empty through inline and packed to several chunks.
        let len = [0, 1, 100, 4096, 16 << 10, (16 << 10) + 1, 200_000][at as usize % 7];
        node.write(&format!("{dir}/f{at}"), &bytes(at, len));
    }
    node.write("tree/large", &bytes(99, (33 << 20) + 7));
    node.dfs(&["put", "-r", "tree", "/stored"]).ok();
    node.dfs(&["get", "-r", "/stored", "back"]).ok();
    assert_eq!(tree(&node.path("tree")), tree(&node.path("back")));

    let listing = node.dfs(&["ls", "/stored"]).ok();
    assert_eq!(listing, "d0/\nd1/\nd2/\nd3/\nd4/\nlarge\n");
    assert_eq!(node.dfs(&["cat", "/stored/large"]).status, 0);
    // Existing files are not overwritten.
    node.dfs(&["put", "-r", "tree/d0", "/stored/"]).fails(4);
    node.dfs(&["fsck"]).ok();

    let status = node.dfs(&["--json", "status", "--workers"]).json();
    let workers = status["workers"].as_array().unwrap();
    let has_run = |name: &str| {
        workers
            .iter()
            .any(|one| one["name"] == name && one["runs"].as_u64() > Some(0))
    };
    assert!(has_run("keyspace gc"), "{status}");
    let backfill = workers.iter().find(|one| one["name"] == "backfill");
    assert!(backfill.unwrap()["queue_length"].is_u64(), "{status}");
}

#[test]
fn put_from_a_pipe_and_ranged_get_return_the_same_bytes() {
    let node = Node::start();
    let content = bytes(7, 20_000_000);
    let stored = node
        .dfs_with(&["--json", "put", "-", "/piped"], &content)
        .json();
    let stored = if stored.is_array() {
        stored[0].clone()
    } else {
        stored
    };
    assert_eq!(stored["size"], 20_000_000);
    assert_eq!(stored["version"], 1);
    assert_eq!(stored["hash"], blake3::hash(&content).to_hex().to_string());
    node.dfs(&["get", "/piped", "back"]).ok();
    assert!(std::fs::read(node.path("back")).unwrap() == content);
    node.dfs(&["get", "--range", "16777000-16777999", "/piped", "part"])
        .ok();
    assert!(std::fs::read(node.path("part")).unwrap() == content[16_777_000..16_778_000]);
}

#[test]
fn a_put_never_overwrites_a_version_it_has_not_seen() {
    let node = Node::start();
    node.write("a", b"one");
    node.write("b", b"two");
    let first = node.dfs(&["--json", "put", "a", "/f"]).etag();
    let rejected = node.dfs(&["--json", "put", "b", "/f"]).error(4);
    assert_eq!(
        (&rejected["code"], &rejected["current_version"]),
        (&"exists".into(), &1.into())
    );
    let second = node
        .dfs(&["--json", "put", "--overwrite", "b", "/f"])
        .etag();
    let stale = node
        .dfs(&["--json", "put", "--if-match", &first, "a", "/f"])
        .error(4);
    assert_eq!(
        (&stale["code"], &stale["current_version"]),
        (&"conflict".into(), &2.into())
    );
    node.dfs(&["put", "--if-match", &second, "a", "/f"]).ok();
    assert_eq!(node.dfs(&["cat", "/f"]).ok(), "one");

    let versions = node.dfs(&["--json", "versions", "/f"]).ok();
    assert!(versions.contains("\"version\":3"), "{versions}");
    assert_eq!(node.dfs(&["cat", "--version", "2", "/f"]).ok(), "two");
    node.dfs(&["get", "--version", "1", "/f", "old"]).ok();
    assert_eq!(std::fs::read(node.path("old")).unwrap(), b"one");
    node.dfs(&["restore", "/f", "--version", "2"]).ok();
    assert_eq!(node.dfs(&["cat", "/f"]).ok(), "two");
    assert_eq!(node.dfs(&["--json", "stat", "/f"]).json()["version"], 4);
}

#[test]
fn entries_can_be_moved_copied_and_removed() {
    let node = Node::start();
    node.write("a", b"content");
    node.dfs(&["mkdir", "-p", "/x/y/z"]).ok();
    node.dfs(&["put", "a", "/x/y/"]).ok();
    node.dfs(&["mv", "/x/y", "/moved"]).ok();
    assert_eq!(node.dfs(&["ls", "/moved"]).ok(), "a\nz/\n");
    assert_eq!(node.dfs(&["ls", "/x"]).ok(), "");
    node.dfs(&["cp", "/moved/a", "/copy"]).ok();
    assert_eq!(node.dfs(&["cat", "/copy"]).ok(), "content");
    node.dfs(&["cp", "-r", "/moved", "/tree"]).ok();
    assert_eq!(node.dfs(&["cat", "/tree/a"]).ok(), "content");
    node.dfs(&["mv", "/moved", "/moved/z/inside"]).fails(2);
    node.dfs(&["rm", "/moved"]).fails(4);
    node.dfs(&["rm", "-r", "/moved"]).ok();
    node.dfs(&["stat", "/moved/a"]).fails(3);
    node.dfs(&["mkdir", "/moved"]).ok();
    assert_eq!(node.dfs(&["ls", "/moved"]).ok(), "");
    node.dfs(&["rmdir", "/moved"]).ok();
    node.dfs(&["rm", "/copy"]).ok();
    assert_eq!(node.dfs(&["--json", "du", "/"]).status, 0);
    node.dfs(&["fsck"]).ok();
}

#[test]
fn all_data_survives_a_restart() {
    let mut node = Node::start();
    node.write("a", &bytes(1, 3_000_000));
    node.write("b", b"small");
    node.dfs(&["mkdir", "/d"]).ok();
    node.dfs(&["put", "a", "b", "/d/"]).ok();
    let before = node.dfs(&["--json", "ls", "/d"]).ok();
    assert_eq!(node.stop(), 0);
    node.run();
    assert_eq!(node.dfs(&["--json", "ls", "/d"]).ok(), before);
    node.kill();
    node.run();
    assert_eq!(node.dfs(&["--json", "ls", "/d"]).ok(), before);
    node.dfs(&["get", "/d/a", "back"]).ok();
    assert!(std::fs::read(node.path("back")).unwrap() == bytes(1, 3_000_000));
    node.dfs(&["fsck"]).ok();
}

#[test]
fn a_second_process_on_the_data_directory_is_rejected() {
    let node = Node::start();
    let second = node
        .command(&["serve", "--data", "data", "--listen", "127.0.0.1:0"])
        .output();
    let second = second.unwrap();
    assert_eq!(second.status.code(), Some(7));
    assert!(
        String::from_utf8_lossy(&second.stderr).contains("in use"),
        "{second:?}"
    );
}

/// An interrupted recursive put prints the id to resume with. A recursive get resumes without one.
#[test]
fn interrupted_recursive_transfers_resume() {
    let node = Node::start();
    node.write("tree/d/f", b"content");
    node.write("tree/large", &bytes(3, 200 << 20));
    let interrupted = |args: &[&str], has_started: &dyn Fn() -> bool| {
        let mut child = node
            .command(args)
            .stdout(std::process::Stdio::piped())
            .stderr(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let within = std::time::Duration::from_secs(60);
        until(within, "the transfer is in progress", || {
            has_started() || child.try_wait().unwrap().is_some()
        });
        let pid = child.id().to_string();
        let reported = std::process::Command::new("kill")
            .args(["-INT", &pid])
            .status();
        assert!(reported.unwrap().success());
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(130), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let exists = || node.dfs(&["stat", "/put"]).status == 0;
    let stderr = interrupted(&["put", "-r", "tree", "/put"], &exists);
    let mut words = stderr
        .split_whitespace()
        .skip_while(|word| *word != "--op-id");
    let id = words.nth(1).unwrap_or_else(|| panic!("{stderr}"));
    node.dfs(&["op", "status", id]).fails(10);
    node.dfs(&["put", "-r", "tree", "/put", "--op-id", id]).ok();
    assert_eq!(node.dfs(&["ls", "-R", "/put"]).ok(), "d/\nd/f\nlarge\n");

    let exists = || node.path("out").exists();
    interrupted(&["get", "-r", "/put", "out"], &exists);
    node.dfs(&["get", "-r", "/put", "out"]).ok();
    assert!(tree(&node.path("tree")) == tree(&node.path("out")));
    // Only a trailing slash copies into the target.
    node.dfs(&["rm", "/put/large"]).ok();
    node.dfs(&["get", "-r", "/put", "out/"]).ok();
    assert_eq!(std::fs::read(node.path("out/put/d/f")).unwrap(), b"content");
}

/// A caller that repeats a command with the same id does not know whether it was applied.
#[test]
fn recursive_put_cp_and_mv_are_idempotent_with_an_op_id() {
    let node = Node::start();
    node.write("tree/d/f", b"content");
    let tree = ["d", "d/f"].map(|name| format!("/put/{name}"));
    for _ in 0..2 {
        node.dfs(&["put", "-r", "tree", "/put", "--op-id", "one"])
            .ok();
        let found = node.dfs(&["find", "/put"]).ok();
        assert!(tree.iter().all(|path| found.contains(path)), "{found}");
        assert!(!found.contains("/put/tree"), "{found}");
    }
    for _ in 0..2 {
        node.dfs(&["cp", "-r", "/put", "/copied", "--op-id", "two"])
            .ok();
        assert_eq!(node.dfs(&["ls", "/copied"]).ok(), "d/\n");
    }
    for target in ["/moved", "/moved", "/moved/"] {
        node.dfs(&["mv", "/copied", target, "--op-id", "three"])
            .ok();
        assert_eq!(node.dfs(&["ls", "/moved"]).ok(), "d/\n");
    }
    // Under another id, the command names the same paths, and finds the file there.
    node.dfs(&["put", "-r", "tree", "/put", "--op-id", "four"])
        .fails(4);
    assert_eq!(node.dfs(&["ls", "/put"]).ok(), "d/\n");
    node.dfs(&["fsck"]).ok();
}

#[test]
fn a_copy_resumes_with_its_op_id_after_the_source_changed() {
    let node = Node::start();
    node.write("tree/d/f", b"content");
    node.write("new", b"other");
    node.dfs(&["put", "-r", "tree", "/from"]).ok();
    node.dfs(&["mkdir", "/shard"]).ok();
    node.dfs(&["shard", "split", "/shard"]).ok();
    let targets = [("/to", "one"), ("/shard/to", "two")];
    let copy = |(to, id)| node.dfs(&["cp", "-r", "/from", to, "--op-id", id]);
    for target in targets {
        copy(target).ok();
    }
    node.dfs(&["put", "new", "/from/a"]).ok();
    for target in targets {
        copy(target).ok();
        assert_eq!(node.dfs(&["ls", "-R", target.0]).ok(), "a\nd/\nd/f\n");
    }
    // An unrelated file at the target does not count as copied.
    node.dfs(&["put", "new", "/from/b"]).ok();
    node.dfs(&["put", "tree/d/f", "/to/b"]).ok();
    let stderr = copy(targets[0]).fails(10);
    assert!(
        stderr.contains("/to/b") && !stderr.contains("/to/a"),
        "{stderr}"
    );
}

#[test]
fn a_repeated_put_with_the_same_op_id_reports_the_same_result() {
    let node = Node::start();
    node.write("f", &bytes(4, 20_000_000));
    let put = || node.dfs(&["--json", "put", "f", "/f", "--op-id", "one"]);
    let first = put().json();
    let again = put().json();
    assert_eq!(first["chunks"], 2);
    for field in ["version", "size", "hash", "chunks"] {
        assert_eq!(again[field], first[field], "{field}");
    }
    assert_eq!(again["sent_bytes"], 0);
}

/// Uses a generated id, like the one that an interrupted command prints.
#[test]
fn a_put_of_files_and_trees_can_be_repeated_with_its_generated_id() {
    let node = Node::start();
    node.write("tree/f", b"content");
    node.write("file", b"content");
    node.dfs(&["mkdir", "/to"]).ok();
    let put = ["--json", "put", "-r", "tree", "file", "/to/"];
    let done = node.dfs(&put).ok();
    let file = done.lines().find(|line| line.contains("\"/to/file\""));
    let file: serde_json::Value = serde_json::from_str(file.unwrap()).unwrap();
    let id = file["op_id"].as_str().unwrap().strip_suffix(".1");
    let id = id.expect("the command's id followed by the file's index");
    for _ in 0..2 {
        node.dfs(&[&put[..], &["--op-id", id]].concat()).ok();
    }
    assert_eq!(node.dfs(&["ls", "-R", "/to"]).ok(), "file\ntree/\ntree/f\n");
}

/// `dfs op status` never reports an applied command as unknown, however many requests it took.
#[test]
fn op_status_finds_multi_request_commands() {
    let node = Node::start();
    let status = |id: &str| node.dfs(&["op", "status", id]);
    let known = |line: &[&str]| {
        let id = line.join(" ").replace(['/', ' '], "_");
        status(&id).fails(3);
        node.dfs(&[line, &["--op-id", &id]].concat()).ok();
        assert_eq!(status(&id).ok(), "done: all requests\n", "{line:?}");
    };
    node.write("tree/f", b"content");
    node.write("tree/d/g", &bytes(3, 100_000));
    known(&["put", "-r", "tree", "/put"]);
    known(&["put", "-r", "tree", "tree/d", "/put/d/"]);
    known(&["put", "tree/f", "tree/d/g", "/"]);
    known(&["cp", "-r", "/put", "/copied"]);
    node.dfs(&["mkdir", "/some", "/others", "/half"]).ok();
    known(&["cp", "-r", "/put/d", "/put/f", "/some/"]);
    known(&["cp", "/f", "/g", "/others"]);
    let many: Vec<String> = (0..600).map(|at| format!("/many{at}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    node.dfs(&[&["mkdir", "--op-id", "many"], &many[..]].concat())
        .ok();
    assert_eq!(status("many").ok(), "done: all requests\n");
    for part in ["many.0", "many.1"] {
        assert!(status(part).ok().starts_with("done\n"));
    }
    let found = node.dfs(&["--json", "op", "status", "many"]).json();
    assert_eq!(found["state"], "applied");
    assert_eq!(found["outcomes"].as_array().unwrap().len(), 0);

    // A command fails halfway, and repeating it does the rest.
    let half = ["put", "tree/f", "later", "/half", "--op-id", "half"];
    node.dfs(&half).fails(10);
    let stderr = status("half").fails(10);
    assert!(
        stderr.contains("is not known to have completed"),
        "{stderr}"
    );
    assert!(stderr.contains("--op-id half again"), "{stderr}");
    let ran = node.dfs(&["--json", "op", "status", "half"]);
    assert!(ran.stdout.contains(r#""state":"begun""#), "{}", ran.stdout);
    assert_eq!(ran.error(10)["code"], "partial");
    assert!(status("half.0").ok().starts_with("done: version 1"));
    node.write("later", b"later");
    node.dfs(&half).ok();
    assert_eq!(status("half").ok(), "done: all requests\n");

    // A single request reports its result. A request that never arrived is unknown.
    let etag = node
        .dfs(&["--json", "put", "tree/f", "/one", "--op-id", "one"])
        .etag();
    assert_eq!(
        status("one").ok(),
        format!("done: version 1, ETag {etag}\n")
    );
    node.dfs(&["put", "missing", "/none", "--op-id", "none"])
        .fails(3);
    status("none").fails(3);
}

/// Every stop signal gives the same exit status and leaves no partial file that cannot be resumed.
#[test]
fn an_interrupted_get_removes_its_partial_file() {
    let node = Node::start();
    // The file has one chunk, so a partial download cannot be resumed.
    node.write("large", &bytes(1, 15 << 20));
    node.dfs(&["put", "large", "/large"]).ok();
    for signal in ["-TERM", "-INT"] {
        let mut status = None;
        // A get may finish before the signal arrives. Retry until one is interrupted.
        until(
            Duration::from_secs(60),
            "a get is interrupted halfway",
            || {
                let _ = std::fs::remove_file(node.path("back"));
                let mut get = node
                    .command(&["--json", "get", "/large", "back"])
                    .stderr(Stdio::piped())
                    .spawn()
                    .unwrap();
                until(Duration::from_secs(60), "the get writes", || {
                    partial_files(&node) > 0 || get.try_wait().unwrap().is_some()
                });
                let pid = get.id().to_string();
                let sent = Command::new("kill").args([signal, &pid]).status();
                let ended = get.wait_with_output().unwrap();
                status = ended.status.code();
                sent.unwrap().success() && status != Some(0)
            },
        );
        assert_eq!(status, Some(130), "{signal}");
        assert_eq!(partial_files(&node), 0, "{signal}");
    }
}

/// A command that is blocked on its output cannot handle the signal itself.
#[test]
fn a_listing_blocked_on_its_output_exits_on_a_signal() {
    use std::io::Read;
    let node = Node::start();
    // The text output exceeds the pipe capacity but not the output buffer. The JSON output exceeds
    // both.
    let names: Vec<String> = (0..500).map(|at| format!("/{at:0>200}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    node.dfs(&[&["mkdir"], &names[..]].concat()).ok();
    for (signal, line) in [
        ("-TERM", &["ls", "/"][..]),
        ("-INT", &["--json", "ls", "/"]),
    ] {
        let mut listing = node
            .command(line)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // After its first byte is read, the command is blocked.
        let mut unread = listing.stdout.take().unwrap();
        unread.read_exact(&mut [0]).unwrap();
        let pid = listing.id().to_string();
        let sent = Command::new("kill").args([signal, &pid]).status();
        assert!(sent.unwrap().success());
        until(Duration::from_secs(60), "the listing ends", || {
            listing.try_wait().unwrap().is_some()
        });
        let stderr = crate::support::command_result(listing.wait_with_output().unwrap()).fails(130);
        assert!(stderr.contains("interrupted"), "{stderr}");
    }
}

/// Standard output and standard error share one pipe, as with `2>&1`.
#[test]
fn a_command_exits_on_a_signal_when_stderr_is_blocked_too() {
    use std::io::Read;
    let node = Node::start();
    node.write("large", &bytes(1, 15 << 20));
    node.dfs(&["put", "large", "/large"]).ok();
    let (mut unread, pipe) = std::io::pipe().unwrap();
    let mut cat = node
        .command(&["cat", "/large"])
        .stdout(pipe.try_clone().unwrap())
        .stderr(pipe)
        .spawn()
        .unwrap();
    unread.read_exact(&mut [0]).unwrap();
    send_signal(&cat, "-TERM");
    until(Duration::from_secs(60), "the command ends", || {
        cat.try_wait().unwrap().is_some()
    });
    assert_eq!(cat.wait().unwrap().code(), Some(130));
}

#[test]
fn an_interrupted_command_flushes_its_results() {
    use std::io::{BufRead, BufReader};
    let node = Node::start();
    node.write("file", b"content");
    // The FIFO has no writer, so the second upload blocks forever.
    let made = Command::new("mkfifo").arg(node.path("pipe")).status();
    assert!(made.unwrap().success());
    node.dfs(&["mkdir", "/to"]).ok();
    let mut put = node
        .command(&["--json", "-v", "put", "file", "pipe", "/to"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The `-v` note for a file is printed just before its result.
    let mut stderr = BufReader::new(put.stderr.take().unwrap()).lines();
    assert!(stderr.any(|line| line.unwrap().contains("/to/file: operation")));
    send_signal(&put, "-INT");
    let shown = crate::support::command_result(put.wait_with_output().unwrap());
    assert_eq!(shown.status, 130);
    let result: serde_json::Value = serde_json::from_str(&shown.stdout).unwrap();
    assert_eq!(result["path"], "/to/file");
}

/// While the command is blocked on its output, downloads in flight make no progress.
#[test]
fn an_interrupted_blocked_recursive_get_leaves_no_partial_files() {
    use std::io::Read;
    let node = Node::start();
    // Each file has one chunk, and the results exceed the pipe capacity plus the output buffer.
    for at in 0..600 {
        node.write(&format!("tree/{at:0>200}"), &bytes(at, 20_000));
    }
    node.dfs(&["put", "-q", "-r", "tree", "/tree"]).ok();
    let mut get = node
        .command(&["--json", "get", "-r", "/tree", "out"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut unread = get.stdout.take().unwrap();
    unread.read_exact(&mut [0]).unwrap();
    send_signal(&get, "-INT");
    until(Duration::from_secs(60), "the get ends", || {
        get.try_wait().unwrap().is_some()
    });
    crate::support::command_result(get.wait_with_output().unwrap()).fails(130);
    let names = std::fs::read_dir(node.path("out")).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let parts: Vec<_> = names.filter(|name| name.starts_with('.')).collect();
    assert!(parts.is_empty(), "{parts:?}");
}

/// An earlier get made the directory read-only. This get makes it writable and is interrupted
/// before it restores the mode.
#[test]
fn an_interrupted_get_restores_the_mode_of_a_read_only_directory() {
    use std::io::Read;
    use std::os::unix::fs::PermissionsExt;
    let node = Node::start();
    for at in 0..600 {
        node.write(&format!("source/{at:0>200}"), &bytes(at, 20_000));
    }
    node.dfs(&["put", "-q", "-r", "source", "/tree"]).ok();
    node.dfs(&["chmod", "0500", "/tree"]).ok();
    node.dfs(&["get", "-q", "-r", "/tree", "."]).ok();
    let tree = node.path("tree");
    let bits = || std::fs::metadata(&tree).unwrap().permissions().mode() & 0o777;
    assert_eq!(bits(), 0o500);
    // The directory becomes writable only for files that differ.
    for file in std::fs::read_dir(&tree).unwrap() {
        std::fs::write(file.unwrap().path(), b"changed").unwrap();
    }
    let mut get = node
        .command(&["--json", "get", "-r", "-f", "/tree", "."])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut unread = get.stdout.take().unwrap();
    unread.read_exact(&mut [0]).unwrap();
    assert_eq!(bits(), 0o700);
    send_signal(&get, "-INT");
    until(Duration::from_secs(60), "the get ends", || {
        get.try_wait().unwrap().is_some()
    });
    crate::support::command_result(get.wait_with_output().unwrap()).fails(130);
    assert_eq!(bits(), 0o500);
    // Otherwise only root could remove the directory.
    std::fs::set_permissions(&tree, std::fs::Permissions::from_mode(0o700)).unwrap();
}

/// An upload keeps its progress in the cluster, and needs no local file.
#[test]
fn a_put_succeeds_when_the_local_disk_is_full() {
    let node = Node::start();
    node.write("large", &bytes(1, 40 << 20));
    let put = node.command(&["put", "large", "/large"]);
    let limited = "trap '' XFSZ; ulimit -f 0; exec \"$0\" \"$@\"";
    let mut shell = Command::new("sh");
    shell.args(["-c", limited]).arg(put.get_program());
    shell.args(put.get_args()).current_dir(node.home.path());
    let set = put.get_envs().filter_map(|(key, to)| Some((key, to?)));
    let ran = crate::support::command_result(shell.env_clear().envs(set).output().unwrap());
    assert_eq!((ran.status, &*ran.stderr), (0, ""));
}

#[test]
fn an_interrupted_benchmark_removes_its_files() {
    let node = Node::start();
    let scratch = node.path("scratch");
    let large = || {
        let dirs = std::fs::read_dir(&scratch).into_iter().flatten();
        let mut large = dirs.map(|dir| dir.unwrap().path().join("large"));
        large.any(|file| file.exists())
    };
    for (what, size) in [("meta", "1KiB"), ("data", "64MiB")] {
        let bench = node
            .command(&["bench", what, "--size", size, "--scratch", "scratch"])
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        until(
            Duration::from_secs(60),
            "the benchmark is running",
            || match what {
                "meta" => !node.dfs(&["find", "/", "--name", "f*"]).ok().is_empty(),
                _ => large(),
            },
        );
        let pid = bench.id().to_string();
        let sent = Command::new("kill").args(["-INT", &pid]).status();
        assert!(sent.unwrap().success());
        let ended = bench.wait_with_output().unwrap();
        assert_eq!(ended.status.code(), Some(130), "{ended:?}");
        assert_eq!(node.dfs(&["ls", "/"]).ok(), "");
        let left = std::fs::read_dir(&scratch).map_or(0, Iterator::count);
        assert_eq!(left, 0, "local files");
    }
}

#[test]
fn a_login_makes_its_cluster_the_default() {
    let home = Node::start();
    let other = Node::start();
    other.dfs(&["mkdir", "/other"]).ok();
    let create = ["-q", "token", "create", "--client", "--user", "bob"];
    let token = other.dfs(&create).ok();
    let with_no_setting = |args: &[&str]| {
        let mut command = home.command(args);
        crate::support::command_result(command.env_remove("DFS_CLUSTER").output().unwrap())
    };
    let login = ["--json", "login", &other.address, "--token", token.trim()];
    // An unwritable identity path must not spend the token.
    home.write("file", b"");
    let nowhere = [&["--identity", "file/me.dfs"][..], &login].concat();
    assert_ne!(with_no_setting(&nowhere).status, 0);

    let done = with_no_setting(&login).json();
    assert_eq!(done["user"], "bob");
    assert_eq!(with_no_setting(&["ls", "/"]).ok(), "other/\n");
    let kept = done["kept"].as_str().unwrap();
    assert_eq!(with_no_setting(&["--identity", kept, "ls", "/"]).ok(), "");
}

#[test]
fn a_login_fails_after_its_timeout() {
    let node = Node::start();
    let create = ["-q", "token", "create", "--client", "--user", "bob"];
    let token = node.dfs(&create).ok();
    // This socket never responds.
    let unresponsive = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let at = unresponsive.local_addr().unwrap().to_string();
    let mut login = node
        .command(&["--timeout", "1s", "login", &at, "--token", token.trim()])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    until(Duration::from_secs(60), "the login gives up", || {
        login.try_wait().unwrap().is_some()
    });
    let stderr = crate::support::command_result(login.wait_with_output().unwrap()).fails(6);
    assert!(
        stderr.contains("no node accepted the join request"),
        "{stderr}"
    );
}

#[test]
fn a_world_readable_private_key_causes_a_warning() {
    use std::os::unix::fs::PermissionsExt;
    let node = Node::start();
    let identity = node.path(".config/dfs/identity.dfs");
    assert_eq!(node.dfs(&["ls", "/"]).stderr, "");
    std::fs::set_permissions(&identity, std::fs::Permissions::from_mode(0o644)).unwrap();
    let warned = node.dfs(&["ls", "/"]);
    assert_eq!(warned.status, 0);
    assert!(warned.stderr.contains("other users may read"), "{warned:?}");
    assert_eq!(node.dfs(&["-q", "ls", "/"]).stderr, "");
}

#[test]
fn a_client_token_without_a_user_is_for_its_creator() {
    let node = Node::start();
    let token = node.dfs(&["-q", "token", "create", "--client"]).ok();
    let login = ["--json", "--identity", "me.dfs", "login", &node.address];
    let login = [&login[..], &["--token", token.trim()]].concat();
    assert_eq!(node.dfs(&login).json()["user"], "admin");
    // The new identity has the same rights as the token's creator.
    node.dfs(&["--identity", "me.dfs", "token", "create"]).ok();
    let users = node.dfs(&["--json", "user", "ls"]).json();
    assert_eq!(users[0]["admin"], true, "{users}");
}

/// Returns this machine's address on its default route, if it has one.
fn own_ip() -> Option<String> {
    let socket = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
    // Connecting a UDP socket selects the route and sends nothing.
    let own = socket.connect("192.0.2.1:9");
    let own = own.and_then(|()| socket.local_addr());
    own.ok().map(|own| own.ip().to_string())
}

#[test]
fn a_wildcard_listener_advertises_a_reachable_address() {
    let node = Node::listening("0.0.0.0:0");
    let (_, port) = node.address.rsplit_once(':').unwrap();
    let nodes = node.dfs(&["--json", "node", "ls"]).json();
    let reported = nodes[0]["address"].as_str().unwrap();
    if let Some(ip) = own_ip() {
        assert_eq!(reported, format!("{ip}:{port}"));
    }
    let create = ["token", "create", "--client", "--user", "bob"];
    let created = node.dfs(&create);
    let stderr = created.stderr.clone();
    let token = created.ok();
    let (_, line) = stderr
        .trim()
        .split_once(" dfs ")
        .expect("the command to run");
    assert!(line.starts_with(&format!("login {reported} ")), "{stderr}");
    let log = node.log();
    assert!(log.contains(&format!("address={reported}")), "{log}");
    let warned = log.contains("--advertise HOST:PORT");
    assert_eq!(warned, reported.starts_with("127."), "{log}");

    // With the captured token, the printed command works and needs no other address.
    let line = line.replace("TOKEN", token.trim());
    let run = |words: &[&str]| {
        let mut command = node.command(words);
        crate::support::command_result(command.env_remove("DFS_CLUSTER").output().unwrap())
    };
    let words: Vec<&str> = line.split_whitespace().collect();
    run(&[&["--identity", "bob.dfs"], &words[..]].concat()).ok();
    run(&["--identity", "bob.dfs", "ls", "/"]).ok();
    // The local user's identity uses loopback, so it works on whatever network the machine is.
    let own = std::fs::read_to_string(node.path(".config/dfs/identity.dfs")).unwrap();
    assert!(own.contains(&format!("\"127.0.0.1:{port}\"")), "{reported}");
    run(&["ls", "/"]).ok();
}

fn send_signal(child: &Child, signal: &str) {
    let pid = child.id().to_string();
    let sent = Command::new("kill").args([signal, &pid]).status();
    assert!(sent.unwrap().success());
}

/// Counts the temporary files next to the target of a get.
fn partial_files(node: &Node) -> usize {
    let names = std::fs::read_dir(node.home.path()).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names
        .filter(|name| name.contains("back") && name != "back")
        .count()
}
