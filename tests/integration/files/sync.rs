//! Tests `dfs sync`. Most tests run in both directions.

use crate::files::get_tree::{describe, set_mode, set_mtime, source_tree};
use crate::files::handle::connect;
use crate::support::cluster::HEALTHY_WITHIN;
use crate::support::{CommandResult, Node, bytes, until};
use dfs_client::limits::BATCH_ITEMS_MAX;
use dfs_client::types::DfsPath;
use dfs_client::{Direction, Excludes, Progress, SyncOptions, TreeChange};
use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use serde_json::Value;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::time::{Duration, SystemTime};

fn sync(node: &Node, flags: &[&str], source: &str, target: &str) -> CommandResult {
    node.dfs(&[&["--json", "sync"], flags, &[source, target]].concat())
}

/// Returns the counts of a summary that are not 0, such as `copied=1 deleted=2`.
fn counts(summary: &Value) -> String {
    let names = "copied created_dirs updated deleted conflicts failed".split(' ');
    let names = names.filter(|name| summary[*name] != 0);
    let counts: Vec<_> = names
        .map(|name| format!("{name}={}", summary[name]))
        .collect();
    counts.join(" ")
}

/// Syncs `src` to `/t` and that to `dst`. Checks that each reports `expected`, first in a dry run,
/// and that a second sync finds nothing to do.
#[track_caller]
fn mirror(node: &Node, flags: &[&str], expected: &str) {
    for (source, target) in [("src", "dfs:/t"), ("dfs:/t", "dst")] {
        let dry_run = sync(node, &[flags, &["--dry-run"]].concat(), source, target);
        assert_eq!(counts(&dry_run.json()), expected, "dry run to {target}");
        let real = sync(node, flags, source, target).json();
        assert_eq!(counts(&real), expected, "to {target}");
        let again = sync(node, flags, source, target).json();
        assert_eq!(counts(&again), "", "again to {target}");
        assert_eq!(again["sent_bytes"], 0);
    }
}

#[track_caller]
fn assert_mirrored(node: &Node) {
    assert_eq!(describe(&node.path("src")), describe(&node.path("dst")));
}

fn etag(node: &Node, path: &str) -> String {
    let stat = node.dfs(&["--json", "stat", path]).json();
    stat["etag"].as_str().unwrap().to_owned()
}

#[test]
fn only_what_differs_is_changed() {
    let node = Node::start();
    let src = source_tree(&node);
    mirror(&node, &[], "copied=6 created_dirs=3");
    assert_mirrored(&node);

    let untouched = || {
        let meta = node.path("dst/closed").metadata().unwrap();
        let listing = node.dfs(&["--json", "ls", "-l", "/t"]).ok();
        (meta.ctime(), meta.ctime_nsec(), listing)
    };
    let before = untouched();
    mirror(&node, &["--checksum", "--delete"], "");
    assert_eq!(untouched(), before);

    let version = etag(&node, "/t/closed/large");
    set_mtime(&src.join("closed/large"), 5);
    set_mtime(&src.join("link"), 5);
    set_mode(&src.join("program"), 0o700);
    set_mode(&src.join("empty"), 0o700);
    node.write("src/closed/small", b"other");
    mirror(&node, &[], "copied=1 updated=4");
    assert_mirrored(&node);
    assert_eq!(etag(&node, "/t/closed/large"), version);
}

#[test]
fn checksum_finds_what_size_and_time_hide() {
    let node = Node::start();
    node.write("src/dense", &bytes(1, 400_000));
    // A file with holes has no hash in the cluster.
    let sparse = fs::File::create(node.path("src/sparse")).unwrap();
    sparse.set_len(8 << 20).unwrap();
    let write = |byte: u8| {
        for path in [node.path("src/dense"), node.path("src/sparse")] {
            let file = fs::File::options().write(true).open(&path).unwrap();
            file.write_all_at(&[byte], 7).unwrap();
            set_mtime(&path, 1);
        }
    };
    write(1);
    mirror(&node, &["--checksum"], "copied=2 created_dirs=1");
    write(2);
    mirror(&node, &[], "");
    mirror(&node, &["--checksum"], "copied=2");
    assert_mirrored(&node);
}

#[test]
fn archive_follows_extended_attributes_and_special_files() {
    let node = Node::start();
    let file = node.write("src/d/f", b"f");
    let dir = node.path("src/d");
    rustix::fs::mknodat(CWD, dir.join("fifo"), FileType::Fifo, Mode::from(0o600), 0).unwrap();
    mirror(&node, &[], "copied=1 created_dirs=2");
    for path in [&file, &dir] {
        rustix::fs::setxattr(path, "user.tag", b"red", XattrFlags::empty()).unwrap();
    }
    mirror(&node, &["-a"], "copied=1 updated=2");
    assert_mirrored(&node);
    rustix::fs::removexattr(&file, "user.tag").unwrap();
    set_mode(&file, 0o4755);
    mirror(&node, &["-a"], "updated=1");
    assert_mirrored(&node);
}

#[test]
fn delete_spares_what_is_excluded() {
    let node = Node::start();
    for name in ["stays", "goes", "old/deep/f", "mixed/f", "mixed/f.o"] {
        node.write(&format!("src/{name}"), b"x");
    }
    mirror(&node, &[], "copied=5 created_dirs=4");
    fs::remove_file(node.path("src/goes")).unwrap();
    fs::remove_dir_all(node.path("src/old")).unwrap();
    fs::remove_dir_all(node.path("src/mixed")).unwrap();
    set_mtime(&node.path("src"), 1);
    mirror(&node, &[], "updated=1");
    for (source, target) in [("src", "dfs:/t"), ("dfs:/t", "dst")] {
        let summary = sync(&node, &["--delete", "--exclude", "*.o"], source, target);
        assert_eq!(summary.json()["deleted"], 5);
    }
    assert!(node.path("dst/mixed/f.o").exists());
    mirror(&node, &["--delete"], "deleted=2");
    assert_mirrored(&node);
}

#[test]
fn kinds_replace_each_other_without_following_links() {
    let node = Node::start();
    let src = node.path("src");
    let outside = node.write("outside/f", b"mine");
    for name in ["to-dir", "to-link", "full/f"] {
        node.write(&format!("src/{name}"), b"x");
    }
    fs::create_dir(src.join("empty")).unwrap();
    symlink(node.path("outside"), src.join("link")).unwrap();
    set_mtime(&src, 1);
    mirror(&node, &[], "copied=4 created_dirs=3");

    fs::remove_dir_all(&src).unwrap();
    for name in ["to-dir/f", "link/f", "full", "empty"] {
        node.write(&format!("src/{name}"), b"y");
    }
    symlink("full", src.join("to-link")).unwrap();
    set_mtime(&src, 1);
    for (source, target) in [("src", "dfs:/t"), ("dfs:/t", "dst")] {
        let blocked = sync(&node, &[], source, target);
        let summary = counts(&serde_json::from_str(&blocked.stdout).unwrap());
        assert_eq!(summary, "copied=1 conflicts=4");
        assert!(blocked.fails(10).contains("--delete"));
        let replaced = sync(&node, &["--delete"], source, target).json();
        assert_eq!(counts(&replaced), "copied=4 created_dirs=2 deleted=5");
    }
    assert_mirrored(&node);
    assert_eq!(fs::read(outside).unwrap(), b"mine");
}

#[test]
fn a_directory_of_several_pages_is_merged() {
    let node = Node::start();
    let count = dfs_client::limits::PAGE_ENTRIES_MAX + 10;
    for index in 0..count {
        node.write(&format!("src/{index:05}"), b"");
    }
    set_mtime(&node.path("src"), 1);
    sync(&node, &[], "src", "dfs:/t").ok();
    fs::remove_file(node.path("src/00007")).unwrap();
    node.write(&format!("src/{:05}+", count - 11), b"");
    let summary = sync(&node, &["--delete"], "src", "dfs:/t").json();
    assert_eq!(counts(&summary), "copied=1 updated=1 deleted=1");
    assert_eq!(summary["unchanged"], count - 1);
}

#[test]
fn a_single_file_goes_into_a_directory_or_gets_the_name() {
    let node = Node::start();
    node.write("f", b"content");
    for (source, target) in [("f", "dfs:/d/"), ("f", "dfs:/g"), ("dfs:/d/f", "out/")] {
        let summary = sync(&node, &["--delete"], source, target).json();
        assert_eq!(counts(&summary), "copied=1");
        assert_eq!(summary["sent_bytes"], 7);
    }
    assert_eq!(sync(&node, &[], "f", "dfs:/d").json()["unchanged"], 1);
    assert_eq!(sync(&node, &[], "dfs:/g", "out/f").json()["unchanged"], 1);
    sync(&node, &[], "f", "dfs:/missing/f").fails(3);
    sync(&node, &["--dry-run"], "dfs:/g", "/dev/null").fails(4);
}

#[test]
fn bad_input_changes_nothing_else() {
    let node = Node::start();
    node.write("src/f", b"f");
    mirror(&node, &[], "copied=1 created_dirs=1");
    let table = [
        ("src", "dst", 2),
        ("dfs:/t", "dfs:/u", 2),
        ("src", "dfs:t", 2),
        ("missing", "dfs:/t", 3),
        ("dfs:/missing", "dst", 3),
        ("src", "dfs:/t/f", 4),
        ("dfs:/t", "dst/f", 4),
    ];
    for (source, target, status) in table {
        sync(&node, &["--delete"], source, target).fails(status);
    }
    sync(&node, &["--delete", "--exclude", "./f"], "src", "dfs:/t").fails(2);
    let missing = sync(&node, &[], "missing", "dfs:/t").fails(3);
    assert!(!missing.contains("dfs ls"), "{missing}");
    mirror(&node, &["--delete"], "");

    for side in ["src", "dst"] {
        fs::write(node.path(side).join(OsStr::from_bytes(&[0xff; 86])), b"").unwrap();
    }
    node.write("src/g", b"g");
    assert!(
        sync(&node, &[], "src", "dfs:/t")
            .fails(10)
            .contains("UTF-8")
    );
    node.write("dst/.snap", b"");
    let kept = sync(&node, &["--delete"], "dfs:/t", "dst");
    let summary: Value = serde_json::from_str(&kept.stdout).unwrap();
    assert_eq!(
        [&summary["copied"], &summary["deleted"], &summary["failed"]],
        [1, 0, 2]
    );
    assert!(kept.fails(10).contains("not deleted"));
}

/// Calls a function between the decision about an entry and its change.
struct Interfere<F>(F);

impl<F: Fn(TreeChange, &str) + Send + Sync> Progress for Interfere<F> {
    fn planned(&self, change: TreeChange, path: &str) {
        self.0(change, path);
    }
}

async fn sync_with(node: &Node, direction: Direction, progress: &dyn Progress) -> String {
    let local = node.path(if direction == Direction::Push {
        "src"
    } else {
        "dst"
    });
    let remote = DfsPath::parse("/t").unwrap();
    let options = SyncOptions {
        delete: true,
        excludes: Excludes::parse(&["filler-*".into()]).unwrap(),
        ..SyncOptions::default()
    };
    let client = connect(node).await;
    let report = client
        .files()
        .sync(&local, &remote, direction, &options, progress)
        .await;
    counts(&serde_json::to_value(dfs_json::SyncJson(&report.unwrap())).unwrap())
}

fn await_later_file_times(node: &Node) {
    // File times come from a clock that lags, and the sync rounds its start to milliseconds.
    #[allow(clippy::disallowed_methods)] // compared with the times of real files
    let began = SystemTime::now() + Duration::from_millis(2);
    until(HEALTHY_WITHIN, "file times are after the start", || {
        let probe = fs::metadata(node.write("clock", b"x")).unwrap();
        probe.modified().unwrap() > began
    });
}

/// Adds more excluded files than a sync reads ahead. It then lists `sub` only after it has removed `a`.
fn add_filler(node: &Node, direction: Direction) {
    let local = if direction == Direction::Push {
        "src"
    } else {
        "dst"
    };
    for number in 0..5 * BATCH_ITEMS_MAX {
        node.write(&format!("{local}/filler-{number}"), b"");
    }
    set_mtime(&node.path(local), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_another_writer_changes_meanwhile_is_left_alone() {
    for direction in [Direction::Push, Direction::Pull] {
        let node = Node::start();
        for name in ["small", "large", "chmod", "removed", "dir/f"] {
            node.write(&format!("src/{name}"), b"before");
        }
        set_mtime(&node.path("src"), 1);
        mirror(&node, &[], "copied=5 created_dirs=2");
        for name in ["small", "new", "quiet"] {
            node.write(&format!("src/{name}"), b"ours");
        }
        node.write("src/large", &bytes(1, 600_000));
        set_mode(&node.path("src/chmod"), 0o600);
        fs::remove_file(node.path("src/removed")).unwrap();
        fs::remove_dir_all(node.path("src/dir")).unwrap();
        set_mtime(&node.path("src"), 1);
        if direction == Direction::Pull {
            sync(&node, &["--delete"], "src", "dfs:/t").ok();
        }

        let theirs = ["small", "large", "chmod", "removed", "new", "dir/late"];
        let interfere = Interfere(|_, path: &str| {
            let name = if path == "dir" { "dir/late" } else { path };
            let put = ["put", "--overwrite", "-", &format!("/t/{name}")];
            match direction {
                _ if !theirs.contains(&name) => {}
                Direction::Push => drop(node.dfs_with(&put, b"theirs").ok()),
                Direction::Pull => drop(node.write(&format!("dst/{name}"), b"theirs")),
            }
        });
        let summary = sync_with(&node, direction, &interfere).await;
        assert_eq!(summary, "copied=1 deleted=1 conflicts=6", "{direction:?}");
        for name in theirs {
            let content = match direction {
                Direction::Push => node.dfs(&["cat", &format!("/t/{name}")]).ok(),
                Direction::Pull => fs::read_to_string(node.path("dst").join(name)).unwrap(),
            };
            assert_eq!(content, "theirs", "{direction:?} {name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_that_vanishes_fails_alone_and_deletes_nothing() {
    for direction in [Direction::Push, Direction::Pull] {
        let node = Node::start();
        node.write("src/sub/kept", b"x");
        node.write("src/a", b"x");
        set_mtime(&node.path("src"), 1);
        mirror(&node, &[], "copied=2 created_dirs=2");
        node.write("src/file", b"x");
        node.write("src/other", b"x");
        fs::remove_file(node.path("src/a")).unwrap();
        set_mtime(&node.path("src"), 1);
        if direction == Direction::Pull {
            sync(&node, &["--delete"], "src", "dfs:/t").ok();
        }
        add_filler(&node, direction);
        let interfere = Interfere(|_, path: &str| match direction {
            _ if path != "a" => {}
            Direction::Push => {
                fs::remove_dir_all(node.path("src/sub")).unwrap();
                fs::remove_file(node.path("src/file")).unwrap();
            }
            Direction::Pull => drop(node.dfs(&["rm", "-r", "/t/sub", "/t/file"]).ok()),
        });
        let summary = sync_with(&node, direction, &interfere).await;
        assert_eq!(summary, "copied=1 deleted=1 failed=2", "{direction:?}");
        match direction {
            Direction::Push => drop(etag(&node, "/t/sub/kept")),
            Direction::Pull => assert!(node.path("dst/sub/kept").exists()),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_in_the_tick_in_which_a_file_was_read_is_found_by_the_next_sync() {
    let node = Node::start();
    // A file that has another size than the listed one is uploaded on its own.
    for (name, read, last) in [("f", "bb", "cc"), ("g", "bbb", "ccc")] {
        let file = node.write(&format!("src/{name}"), b"aa");
        let write_in_tick = |text: &str| {
            fs::write(&file, text).unwrap();
            set_mtime(&file, 7);
        };
        let interfere = Interfere(|_, path: &str| {
            if path == name {
                write_in_tick(read);
            }
        });
        sync_with(&node, Direction::Push, &interfere).await;
        write_in_tick(last);
        assert_eq!(sync(&node, &[], "src", "dfs:/t").json()["copied"], 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_that_replaces_a_directory_of_the_source_is_not_followed() {
    let node = Node::start();
    node.write("src/dir/f", b"inside");
    node.write("outside/f", b"secret");
    let interfere = Interfere(|_, path: &str| {
        if path == "dir/f" {
            fs::rename(node.path("src/dir"), node.path("moved")).unwrap();
            symlink("../outside", node.path("src/dir")).unwrap();
        }
    });
    let summary = sync_with(&node, Direction::Push, &interfere).await;
    assert_eq!(summary, "created_dirs=2 conflicts=1");
    assert_eq!(node.dfs(&["ls", "/t/dir"]).ok(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_written_before_its_directory_is_listed_is_left_alone() {
    for direction in [Direction::Push, Direction::Pull] {
        let node = Node::start();
        node.write("src/sub/changed", b"before");
        node.write("src/a", b"x");
        mirror(&node, &[], "copied=2 created_dirs=2");
        fs::remove_file(node.path("src/a")).unwrap();
        if direction == Direction::Pull {
            sync(&node, &["--delete"], "src", "dfs:/t").ok();
        }
        add_filler(&node, direction);
        let interfere = Interfere(|_, path: &str| {
            if path != "a" {
                return;
            }
            await_later_file_times(&node);
            for name in ["sub/changed", "sub/new"] {
                let put = ["put", "--overwrite", "-", &format!("/t/{name}")];
                match direction {
                    Direction::Push => drop(node.dfs_with(&put, b"by another").ok()),
                    Direction::Pull => drop(node.write(&format!("dst/{name}"), b"by another")),
                }
            }
        });
        let summary = sync_with(&node, direction, &interfere).await;
        assert!(summary.ends_with("deleted=1 conflicts=2"), "{summary}");
        let next = sync_with(&node, direction, &Interfere(|_, _: &str| {})).await;
        assert!(
            next.starts_with("copied=1") && next.ends_with("deleted=1"),
            "{next}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_moved_in_before_its_directory_is_listed_is_left_alone() {
    for direction in [Direction::Push, Direction::Pull] {
        let node = Node::start();
        node.write("src/sub/kept", b"x");
        node.write("src/a", b"x");
        mirror(&node, &[], "copied=2 created_dirs=2");
        fs::remove_file(node.path("src/a")).unwrap();
        for name in ["file", "linked", "dir/f"] {
            node.write(&format!("old/{name}"), b"the only copy");
        }
        fs::hard_link(node.path("old/linked"), node.path("old/other")).unwrap();
        match direction {
            Direction::Push => drop(sync(&node, &["-a"], "old", "dfs:/old").ok()),
            Direction::Pull => drop(sync(&node, &["--delete"], "src", "dfs:/t").ok()),
        }
        if direction == Direction::Push {
            // In the cluster, the names of a file stay in one directory.
            node.dfs(&["mv", "/old", "/t/sub/old"]).ok();
            node.dfs(&["mv", "/t/sub/old/file", "/t/sub/old/dir", "/"])
                .ok();
            node.write("src/sub/old/kept", b"x");
        }
        add_filler(&node, direction);
        let interfere = Interfere(|_, path: &str| {
            if path != "a" {
                return;
            }
            await_later_file_times(&node);
            if direction == Direction::Push {
                node.dfs(&["mv", "/file", "/dir", "/t/sub/"]).ok();
                node.dfs(&["mv", "/t/sub/old/linked", "/t/sub/old/moved"])
                    .ok();
                return;
            }
            for name in ["file", "linked", "dir"] {
                let to = node.path("dst/sub").join(name);
                fs::rename(node.path("old").join(name), to).unwrap();
            }
        });
        let summary = sync_with(&node, direction, &interfere).await;
        // Both names of the remote file stay.
        let expected = match direction {
            Direction::Push => "deleted=1 conflicts=4",
            Direction::Pull => "deleted=1 conflicts=3",
        };
        assert!(summary.ends_with(expected), "{direction:?}: {summary}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_one_name_of_a_file_makes_no_conflict_of_another() {
    let node = Node::start();
    node.write("src/sub/kept", b"x");
    mirror(&node, &[], "copied=1 created_dirs=2");
    fs::hard_link(node.write("dst/a", b"x"), node.path("dst/sub/b")).unwrap();
    add_filler(&node, Direction::Pull);
    let delay = Interfere(|_, _: &str| await_later_file_times(&node));
    let summary = sync_with(&node, Direction::Pull, &delay).await;
    assert!(summary.ends_with("deleted=2"), "{summary}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_directory_loses_its_rights_before_it_gets_entries() {
    let node = Node::start();
    node.write("src/private/old", b"x");
    set_mode(&node.path("src/private"), 0o755);
    mirror(&node, &[], "copied=1 created_dirs=2");
    node.write("src/private/new", b"x");
    node.write("src/of-group/new", b"x");
    set_mode(&node.path("src/private"), 0o700);
    set_mode(&node.path("src/of-group"), 0o750);
    sync(&node, &["-a"], "src", "dfs:/t").ok();
    let mode = |dir: &str| node.path("dst").join(dir).metadata().unwrap().mode() & 0o777;
    let seen = std::sync::Mutex::new(Vec::new());
    let observe = Interfere(|_, path: &str| {
        if let Some(dir) = path.strip_suffix("/new") {
            seen.lock().unwrap().push(mode(dir));
        }
    });
    let options = SyncOptions {
        archive: true,
        ..SyncOptions::default()
    };
    let client = connect(&node).await;
    let local = node.path("dst");
    let remote = DfsPath::parse("/t").unwrap();
    let files = client.files();
    let synced = files.sync(&local, &remote, Direction::Pull, &options, &observe);
    synced.await.unwrap();
    assert_eq!(*seen.lock().unwrap(), [0o700, 0o700]);
    assert_eq!(mode("of-group"), 0o750);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_gets_no_new_owner_while_an_old_entry_stays() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("SKIPPED: only root can give local directories away");
        return;
    }
    for direction in [Direction::Push, Direction::Pull] {
        let node = Node::start();
        node.write("src/d/old", b"x");
        let give_to = |uid| std::os::unix::fs::chown(node.path("src/d"), Some(uid), None).unwrap();
        give_to(2_001);
        mirror(&node, &["-a"], "copied=1 created_dirs=2");
        fs::remove_file(node.path("src/d/old")).unwrap();
        give_to(2_002);
        let mut local = node.path("src");
        if direction == Direction::Pull {
            sync(&node, &["-a", "--delete"], "src", "dfs:/t").ok();
            local = node.path("dst");
        }
        let owner = || match direction {
            Direction::Push => node.dfs(&["--json", "stat", "/t/d"]).json()["uid"].as_u64(),
            Direction::Pull => Some(local.join("d").metadata().unwrap().uid().into()),
        };
        let interfere = Interfere(|_, path: &str| {
            let put = ["put", "--overwrite", "-", "/t/d/old"];
            match direction {
                _ if path != "d/old" => {}
                Direction::Push => drop(node.dfs_with(&put, b"private").ok()),
                Direction::Pull => drop(node.write("dst/d/old", b"private")),
            }
        });
        let options = SyncOptions {
            archive: true,
            delete: true,
            ..SyncOptions::default()
        };
        let client = connect(&node).await;
        let remote = DfsPath::parse("/t").unwrap();
        let quiet = Interfere(|_, _: &str| {});
        let runs: [(&dyn Progress, u64); 2] = [(&interfere, 0), (&quiet, 2_002)];
        for (progress, uid) in runs {
            let files = client.files();
            let synced = files.sync(&local, &remote, direction, &options, progress);
            synced.await.unwrap();
            assert_eq!(owner(), Some(uid), "{direction:?}");
        }
    }
}
