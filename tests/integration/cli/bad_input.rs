//! Tests of invalid input of every kind. Each checks the exit status, the JSON error code, and that
//! the message says what is wrong and what to do.

use crate::support::{Node, bytes, until};
use std::io::Write;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A command line, its exit status, its JSON error code, and a substring of its message.
type Case<'a> = (&'a [&'a str], i32, &'a str, &'a str);

/// Runs each case twice, with text and with JSON output, and asserts that it is rejected.
#[track_caller]
fn assert_rejected(node: &Node, cases: &[Case<'_>]) {
    for (line, status, code, text) in cases {
        let stderr = node.dfs(line).fails(*status);
        assert!(stderr.starts_with("dfs: "), "{line:?}: {stderr}");
        assert!(stderr.contains(text), "{line:?}: {stderr}");
        assert_eq!(stderr.lines().count(), 1, "{line:?}: {stderr}");
        let error = node.dfs(&[&["--json"], *line].concat()).error(*status);
        assert_eq!(error["code"], *code, "{line:?}: {error}");
        assert_eq!(error["may_have_happened"], false, "{line:?}: {error}");
    }
}

/// Starts a node with `/d/f`, `/f` at version 2, and the local files `f` and `tree/f`.
fn with_files() -> Node {
    let node = Node::start();
    node.write("f", b"content");
    node.write("tree/f", b"content");
    node.dfs(&["mkdir", "/d"]).ok();
    node.dfs(&["put", "f", "/d/f"]).ok();
    node.dfs_with(&["put", "-", "/f"], b"first").ok();
    node.dfs(&["put", "--overwrite", "f", "/f"]).ok();
    node
}

#[test]
fn bad_names_kinds_versions_and_ranges_are_rejected() {
    let node = with_files();
    node.write("there/f/x", b"in the way");
    let versions = node.dfs(&["--json", "versions", "/f"]).json();
    let etag = |at: usize| versions["versions"][at]["etag"].as_str().unwrap();
    let current = etag(0);
    let old = etag(1);
    let long = format!("/{}", "x".repeat(256));
    let deep = "/d".repeat(256);
    assert_rejected(
        &node,
        &[
            (
                &["mkdir", "/no/such"],
                3,
                "not_found",
                "/no/such: the directory /no does not exist",
            ),
            (&["put", "f", "/no/f"], 3, "not_found", "/no does not exist"),
            (&["mkdir", &long], 2, "usage", "longer than 255 bytes"),
            (
                &["mkdir", &deep],
                2,
                "usage",
                "more than 255 directories deep",
            ),
            (&["ls", "/d/../d"], 2, "usage", "`..` are not names"),
            (&["ls", "d"], 2, "usage", "not absolute"),
            (&["ls", ""], 2, "usage", "bad path (empty)"),
            (
                &["mkdir", "/d"],
                4,
                "exists",
                "/d: the directory exists already; use `-p`",
            ),
            (&["mkdir", "/f"], 4, "exists", "choose another name"),
            (&["put", "f", "/f"], 4, "exists", "use --overwrite"),
            (
                &["put", "f", "/f/"],
                4,
                "conflict",
                "not a directory (it is a file)",
            ),
            (&["put", "f", "/f/x"], 4, "conflict", "/f/x: /f is a file"),
            (
                &["put", "f", "tree/f", "/none"],
                3,
                "not_found",
                "no such directory",
            ),
            (&["put", "none", "/x"], 3, "not_found", "none: cannot read"),
            (&["put", "tree", "/x"], 2, "usage", "use put -r"),
            (&["put", "f"], 2, "usage", "<REMOTE>"),
            (&["cat", "/d"], 4, "conflict", "it is a directory"),
            (
                &["get", "/d", "x"],
                4,
                "conflict",
                "use get -r to download a directory",
            ),
            (
                &["get", "/f", "f"],
                4,
                "exists",
                "use --overwrite to replace it",
            ),
            (&["get", "/f", "there"], 4, "conflict", "a local directory"),
            (
                &["get", "/f", "none/x"],
                3,
                "not_found",
                "none/x: the local directory",
            ),
            (
                &["cp", "/d", "/x"],
                4,
                "conflict",
                "use cp -r to copy a directory",
            ),
            (&["rmdir", "/f"], 4, "conflict", "it is a file"),
            (&["rmdir", "/d"], 4, "not_empty", "not empty"),
            (&["rm", "/d"], 4, "not_empty", "use `dfs rm -r`"),
            (&["rm", "/none"], 3, "not_found", "/none: no such file"),
            (&["rm", "-r", "/"], 2, "usage", "the root cannot be removed"),
            (&["mv", "/d", "/d/x"], 2, "usage", "below itself"),
            (&["mv", "/f", "/d/f"], 4, "exists", "use --overwrite"),
            (&["mv", "/d", "/f"], 4, "exists", "/f"),
            (
                &["mv", "--overwrite", "/d", "/f"],
                4,
                "conflict",
                "a directory cannot replace it",
            ),
            (
                &["mv", "/none", "/x"],
                3,
                "not_found",
                "/none: no such file",
            ),
            (
                &["put", "--if-match", old, "f", "/f"],
                4,
                "conflict",
                "another version (version 2, ",
            ),
            (
                &["rm", "--if-match", old, "/f"],
                4,
                "conflict",
                "another version (version 2, ",
            ),
            (
                &["rm", "-r", "--if-match", old, "/f"],
                4,
                "conflict",
                "another version (version 2, ",
            ),
            (
                &["rm", "--if-match", old, "/d"],
                4,
                "conflict",
                "/d: it is a directory (not a file); omit --if-match",
            ),
            (
                &["cat", "--version", "9", "/f"],
                3,
                "not_found",
                "no such version (the current one is 2;",
            ),
            (
                &["get", "/f", "--version", "9", "x"],
                3,
                "not_found",
                "no such version (the current one is 2;",
            ),
            (
                &["restore", "/f", "--version", "9"],
                3,
                "not_found",
                "no such version (the current one is 2;",
            ),
            (
                &["cat", "--range", "7-9", "/f"],
                2,
                "usage",
                "beyond the end of the file",
            ),
            (
                &["cat", "--range", "3-1", "/f"],
                2,
                "usage",
                "ends before it begins",
            ),
            (&["undelete", "/none"], 3, "not_found", "undelete --list"),
            (
                &["op", "status", "none"],
                3,
                "not_found",
                "unknown operation id",
            ),
            (&["chmod", "999", "/f"], 2, "usage", "bad mode `999`"),
            (&["frob"], 2, "usage", "unrecognized subcommand"),
            (&["gc", "--op-id", "x"], 2, "usage", "not implemented"),
            (
                &["put", "--ec", "4+2", "f", "/x"],
                2,
                "usage",
                "dfs policy set",
            ),
            (&["ls", "--frob", "/"], 2, "usage", "unexpected argument"),
            (&["delete", "/f"], 2, "usage", "did you mean `rm`?"),
            (&["help", "push"], 2, "usage", "did you mean `put`?"),
        ],
    );
    let stale = node
        .dfs(&["--json", "put", "f", "/f", "--if-match", old])
        .error(4);
    assert_eq!(stale["current_version"], 2);
    assert_eq!(stale["current_etag"], current);
    assert_eq!(stale["path"], "/f");
    // None of the rejected commands changed anything.
    assert_eq!(node.dfs(&["ls", "-R", "/"]).ok(), "d/\nd/f\nf\n");
    node.dfs(&["fsck"]).ok();
}

#[test]
fn a_missing_verb_is_an_error_that_lists_the_verbs() {
    let node = Node::stopped();
    let overview = node.dfs(&["--help"]).ok();
    assert_eq!(node.dfs(&["help"]).ok(), overview);
    let stderr = node.dfs(&[]).fails(2);
    assert!(stderr.starts_with(&overview), "{stderr}");
    assert!(stderr.contains("dfs: no command given"), "{stderr}");
    let stderr = node.dfs(&["--json", "node"]).fails(2);
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
    let error = node.dfs(&["--json", "download", "/f", "f"]).error(2);
    assert!(error["hint"].as_str().unwrap().contains("`get`"), "{error}");
}

#[test]
fn a_path_that_is_not_utf8_is_named() {
    let node = Node::stopped();
    let output = node
        .command(&["mkdir"])
        .arg(std::ffi::OsString::from_vec(b"/a\xff".to_vec()))
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2));
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(
        stderr.contains("/a\u{fffd}: bad path (not UTF-8)"),
        "{stderr}"
    );
}

#[test]
fn unsupported_files_in_a_tree_are_reported_and_the_rest_is_uploaded() {
    let node = Node::start();
    for name in ["t/a", "t/deep/b", "t/z"] {
        node.write(name, name.as_bytes());
    }
    std::os::unix::fs::symlink("nowhere", node.path("t/deep/dangling")).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(node.path("t/socket")).unwrap();
    node.write("t/bad\u{efff}", b"x");

    let ran = node.dfs(&["put", "-r", "t", "/t"]);
    let stderr = ran.stderr.clone();
    assert_eq!((ran.status, stderr.lines().count()), (10, 1), "{stderr}");
    assert!(stderr.contains("t/bad\u{efff}: bad name"), "{stderr}");
    for part in [
        "3 files, 2 directories, 1 symbolic link, 14B",
        "; not kept: 1 special file; 1 failed",
    ] {
        assert!(ran.stdout.contains(part), "{}", ran.stdout);
    }
    let listed = node.dfs(&["ls", "-R", "/t"]).ok();
    assert_eq!(listed, "a\ndeep/\ndeep/b\ndeep/dangling\nz\n");

    let ran = node.dfs(&["--json", "put", "-r", "t", "/again"]);
    assert_eq!(ran.status, 10);
    let documents = |text: &str| {
        text.lines()
            .map(|l| serde_json::from_str(l).unwrap())
            .collect::<Vec<serde_json::Value>>()
    };
    // The files, the link and the summary.
    assert_eq!(documents(&ran.stdout).len(), 5);
    assert!(
        documents(&ran.stderr)
            .iter()
            .all(|d| d["error"]["code"].is_string())
    );
}

#[test]
fn a_local_file_that_changes_while_it_is_sent_is_not_stored() {
    let node = Node::start();
    let path = node.write("growing", &bytes(1, 40 << 20));
    let done = AtomicBool::new(false);
    let ran = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut file = std::fs::OpenOptions::new()
                .append(true)
                .open(&path)
                .unwrap();
            while !done.load(Ordering::Relaxed) {
                file.write_all(b"more").unwrap();
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        let ran = node.dfs(&["put", "growing", "/growing"]);
        done.store(true, Ordering::Relaxed);
        ran
    });
    let stderr = ran.fails(4);
    assert!(
        stderr.contains("growing: the local file changed while it was read"),
        "{stderr}"
    );
    node.dfs(&["stat", "/growing"]).fails(3);
    node.dfs(&["put", "growing", "/growing"]).ok();
}

#[test]
fn a_node_that_cannot_start_reports_the_cause() {
    let mut node = Node::start();
    let serve = |node: &Node, data: &str, listen: &str| {
        node.serve_until_exit(&["--data", data, "--listen", listen])
    };
    let taken = serve(&node, "other", &node.address).fails(1);
    assert!(
        taken.contains(&format!("{}: cannot listen on UDP", node.address)),
        "{taken}"
    );
    assert!(!node.path("other/log").exists(), "no files were created");
    let locked = serve(&node, "data", "127.0.0.1:0").fails(7);
    assert!(
        locked.contains("data: in use by another dfs process (pid "),
        "{locked}"
    );

    let zero_capacity = node.serve_until_exit(&["--data", "other", "--capacity", "0"]);
    let zero_capacity = zero_capacity.fails(2);
    assert!(
        zero_capacity.contains("bad capacity `0` (zero)"),
        "{zero_capacity}"
    );
    assert!(
        zero_capacity.contains("dfs node weight N 0"),
        "{zero_capacity}"
    );
    node.write("none.toml", b"[server]\ncapacity = \"0GiB\"\n");
    let zero_capacity = node.serve_until_exit(&["--config", "none.toml", "--data", "fresh"]);
    assert!(
        zero_capacity
            .fails(2)
            .contains("server.capacity: bad capacity")
    );
    assert!(!node.path("fresh").exists(), "no files were created");

    node.write("photos/cat.jpg", b"meow");
    let foreign = serve(&node, "photos", "127.0.0.1:0").fails(2);
    assert!(
        foreign.contains("photos: not a data directory (it holds `cat.jpg`)"),
        "{foreign}"
    );
    assert_eq!(std::fs::read(node.path("photos/cat.jpg")).unwrap(), b"meow");
    let file = serve(&node, "photos/cat.jpg", "127.0.0.1:0").fails(2);
    assert!(file.contains("it is not a directory"), "{file}");

    assert_eq!(node.stop(), 0);
    let meta = node.path("data/node");
    let text = std::fs::read_to_string(&meta).unwrap();
    std::fs::write(&meta, "format = 999").unwrap();
    let newer = serve(&node, "data", "127.0.0.1:0").fails(1);
    assert!(
        newer.contains("written by a newer dfs (format 999, this build reads "),
        "{newer}"
    );
    std::fs::remove_file(&meta).unwrap();
    let lost = serve(&node, "data", "127.0.0.1:0").fails(8);
    assert!(
        lost.contains("data/node: missing from the data directory"),
        "{lost}"
    );
    std::fs::write(&meta, text).unwrap();
    node.run();
    node.dfs(&["ls", "/"]).ok();
}

#[test]
fn a_wrong_identity_or_address_is_reported() {
    let node = Node::start();
    let other = Node::start();
    std::fs::copy(other.path("data/admin.dfs"), node.path("other.dfs")).unwrap();
    let junk = node.write("junk.dfs", b"junk");
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(junk, private).unwrap();
    let dead_address = std::net::UdpSocket::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let dead_address = dead_address.to_string();
    assert_rejected(
        &node,
        &[
            (
                &["--identity", "other.dfs", "ls", "/"],
                5,
                "denied",
                "cluster",
            ),
            (
                &["--identity", "none.dfs", "ls", "/"],
                5,
                "denied",
                "none.dfs: no identity",
            ),
            (
                &["--identity", "junk.dfs", "ls", "/"],
                8,
                "corrupt",
                "junk.dfs: malformed file",
            ),
            (
                &["--cluster", "junk:port", "ls", "/"],
                2,
                "usage",
                "write it as HOST or HOST:PORT",
            ),
        ],
    );
    let alone = ["--cluster", &dead_address, "--timeout", "1s", "ls", "/"];
    assert_rejected(&node, &[(&alone, 6, "unavailable", &dead_address)]);

    let without_identity = Node::stopped();
    let stderr = without_identity.dfs(&["ls", "/"]).fails(5);
    assert!(stderr.contains("no identity to connect with"), "{stderr}");
}

#[test]
fn garbage_on_the_port_does_no_harm() {
    let mut node = Node::start();
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut noise = Vec::new();
    for round in 0..400u64 {
        let mut packet = bytes(
            round,
            [0, 1, 7, 20, 100, 1200, 1452, 9000][round as usize % 8],
        );
        // Half of the packets look like a QUIC Initial packet.
        if let (0..=199, [first, a, b, c, d, ..]) = (round, &mut packet[..]) {
            *first = 0xc0 | (*first & 0x3f);
            [*a, *b, *c, *d] = 1u32.to_be_bytes();
        }
        noise.push(packet);
    }
    node.write("f", &bytes(7, 3 << 20));
    for part in noise.chunks(100) {
        for packet in part {
            // Ignore send errors: a full receive buffer does not matter here.
            let _ = socket.send_to(packet, &node.address);
        }
        node.dfs(&["put", "--overwrite", "f", "/f"]).ok();
        node.dfs(&["get", "-f", "/f", "back"]).ok();
        assert!(std::fs::read(node.path("back")).unwrap() == bytes(7, 3 << 20));
    }
    assert_eq!(node.stop(), 0);
    assert!(!node.log().contains("panic"), "{}", node.log());
}

#[test]
fn a_first_start_may_be_killed_at_any_moment() {
    let mut node = Node::stopped();
    for step in 0..10u64 {
        // The delays range from before the first file is written to about when the node is ready.
        node.start_and_kill(Duration::from_millis(step * step * 6));
    }
    node.run();
    node.write("f", b"content");
    node.dfs(&["put", "f", "/f"]).ok();
    assert_eq!(node.dfs(&["cat", "/f"]).ok(), "content");
    node.kill();
    node.run();
    assert_eq!(node.dfs(&["cat", "/f"]).ok(), "content");
    node.dfs(&["fsck"]).ok();
}

/// Returns a stopped node that holds one file of each storage kind and has flushed its metadata.
fn with_content() -> Node {
    let mut node = Node::start();
    node.write("inline", &bytes(1, 500));
    node.write("packed", &bytes(2, 60_000));
    node.write("other", &bytes(3, 60_000));
    node.write("large", &bytes(4, 5 << 20));
    node.dfs(&["put", "inline", "packed", "other", "large", "/"])
        .ok();
    assert_eq!(node.stop(), 0);
    node
}

/// Downloads each file. It must be intact, or fail with exit status 8. Returns the names that
/// failed.
fn unreadable_files(node: &Node) -> Vec<&'static str> {
    let mut failed = Vec::new();
    for name in ["inline", "packed", "other", "large"] {
        let ran = node.dfs(&["get", "-f", &format!("/{name}"), "back"]);
        if ran.status == 0 {
            let same = std::fs::read(node.path("back")).unwrap()
                == std::fs::read(node.path(name)).unwrap();
            assert!(same, "{name} has different contents");
        } else {
            let stderr = ran.fails(8);
            assert!(stderr.contains(&format!("/{name}: ")), "{stderr}");
            assert!(stderr.contains("at byte "), "{stderr}");
            failed.push(name);
        }
    }
    failed
}

/// Corrupts the stopped node's data directory, starts the node, and returns the files that can no
/// longer be read. `fsck` must agree.
fn unreadable_after(node: &mut Node, corrupt: impl FnOnce(&Node)) -> Vec<&'static str> {
    corrupt(node);
    node.run();
    let failed = unreadable_files(node);
    let fsck = node.dfs(&["fsck"]);
    assert_eq!(
        fsck.status,
        if failed.is_empty() { 0 } else { 8 },
        "{fsck:?}"
    );
    node.write("more", b"more");
    node.dfs(&["put", "--overwrite", "more", "/more"]).ok();
    assert_eq!(node.stop(), 0);
    assert!(!node.log().contains("panic"), "{}", node.log());
    failed
}

#[test]
fn a_corrupt_chunk_affects_only_its_own_file() {
    let mut node = with_content();
    let at = |node: &Node, file: &Path, name: &str| {
        let content = std::fs::read(node.path(name)).unwrap();
        crate::support::find(file, &content[..64]).unwrap()
    };
    let failed = unreadable_after(&mut node, |node| {
        let chunk = &node.data_files("chunks")[0];
        crate::support::flip(chunk, at(node, chunk, "large") + (3 << 20), 1);
    });
    assert_eq!(failed, ["large"]);
    // The corruption is detected again after a restart, and a new upload repairs it.
    node.run();
    assert_eq!(unreadable_files(&node), ["large"]);
    node.dfs(&["put", "--overwrite", "large", "/large"]).ok();
    assert_eq!(unreadable_files(&node), [""; 0]);
    assert_eq!(node.stop(), 0);

    let failed = unreadable_after(&mut node, |node| {
        let pack = &node.data_files("packs")[0];
        crate::support::flip(pack, at(node, pack, "packed") + 30_000, 1);
    });
    assert_eq!(failed, ["packed"]);
    let log = node.log();
    let pack = "packs/0000000001.pack";
    assert!(
        log.contains(pack) && log.contains("is corrupt at byte"),
        "{log}"
    );
    let names_request = |line: &str| line.contains("request{id=") && line.contains("is corrupt");
    assert!(log.lines().any(names_request), "{log}");
}

#[test]
fn a_lost_chunk_index_is_rebuilt() {
    let mut node = with_content();
    let failed = unreadable_after(&mut node, |node| {
        std::fs::remove_dir_all(node.path("data/index")).unwrap();
    });
    assert_eq!(failed, [""; 0]);
}

#[test]
fn a_missing_metadata_store_or_log_prevents_startup() {
    let mut node = with_content();
    for (store, named) in [("meta", "metadata of group"), ("log", "log of group")] {
        let here = node.path("data").join(store);
        let away = node.path("away");
        std::fs::rename(&here, &away).unwrap();
        let stderr = node
            .serve_until_exit(&["--data", "data", "--listen", "127.0.0.1:0"])
            .fails(8);
        assert!(
            stderr.contains(named) && stderr.contains("restore"),
            "{stderr}"
        );
        let _ = std::fs::remove_dir_all(&here);
        std::fs::rename(&away, &here).unwrap();
    }
    node.run();
    assert_eq!(unreadable_files(&node), [""; 0]);
}

#[test]
fn a_corrupt_log_entry_is_never_skipped() {
    let mut node = Node::start();
    let marks: Vec<String> = (0..6).map(|n| format!("mark-{n}-of-the-log")).collect();
    for (n, mark) in marks.iter().enumerate() {
        node.write("mark", mark.as_bytes());
        node.dfs(&["put", "mark", &format!("/m{n}")]).ok();
    }
    node.kill();
    let segment = node.data_files("log").into_iter().find(|f| {
        f.extension().is_some_and(|ext| ext == "wal")
            && crate::support::find(f, marks[2].as_bytes()).is_some()
    });
    let segment = segment.expect("the uploaded data is in the log");
    crate::support::flip(
        &segment,
        crate::support::find(&segment, marks[2].as_bytes()).unwrap(),
        4,
    );
    // The entry may or may not have been flushed before the kill. The node either serves the file
    // intact, or fails to start and names the segment and the offset.
    match node.try_run() {
        Ok(()) => {
            for (n, mark) in marks.iter().enumerate() {
                assert_eq!(&node.dfs(&["cat", &format!("/m{n}")]).ok(), mark);
            }
        }
        Err(stderr) => {
            let name = segment.file_name().unwrap().to_string_lossy().into_owned();
            assert!(
                stderr.contains(&name) && stderr.contains("at byte"),
                "{stderr}"
            );
        }
    }
    assert!(!node.log().contains("panicked"), "{}", node.log());
}

#[test]
fn shutdown_during_an_upload_is_clean() {
    let mut node = Node::start();
    node.write("f", &bytes(5, 30 << 20));
    let mut put = node.command(&["--timeout", "2s", "put", "f", "/f"]);
    put.stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null());
    let mut put = put.spawn().unwrap();
    until(Duration::from_secs(20), "the put is in progress", || {
        !node.data_files("chunks").is_empty() || put.try_wait().unwrap().is_some()
    });
    assert_eq!(node.stop(), 0);
    let status = put.wait().unwrap().code();
    assert!(matches!(status, Some(0 | 6)), "{status:?}");
    node.run();
    node.dfs(&["put", "--overwrite", "f", "/f"]).ok();
    node.dfs(&["get", "/f", "back"]).ok();
    assert!(std::fs::read(node.path("back")).unwrap() == bytes(5, 30 << 20));
}

#[test]
fn a_node_stops_when_its_data_directory_is_moved_away() {
    let mut node = Node::start();
    node.write("f", b"kept");
    node.dfs(&["put", "f", "/f"]).ok();
    std::fs::rename(node.path("data"), node.path("aside")).unwrap();
    let why = "data: the data directory was removed, replaced or unmounted";
    until(
        Duration::from_secs(20),
        "the node logs why it stops",
        || node.log().contains(why),
    );
    assert_eq!(node.stop(), 1);
    std::fs::rename(node.path("aside"), node.path("data")).unwrap();
    node.run();
    assert_eq!(node.dfs(&["cat", "/f"]).ok(), "kept");
}
