//! Tests of what `dfs get` and `dfs cat` make of links, attributes and holes, also in trees that try
//! to lead them astray.

use crate::support::{Node, bytes, flip, tree};
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};
use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

pub fn set_mode(path: &Path, mode: u32) {
    std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

pub fn set_mtime(path: &Path, tv_sec: i64) {
    let time = Timespec {
        tv_sec,
        tv_nsec: 123_456_789,
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
}

/// Describes `root` and everything below it, without following links.
pub fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut all = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let meta = path.symlink_metadata().unwrap();
        if meta.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        }
        let content = meta.is_file().then(|| std::fs::read(&path).unwrap());
        let mut xattr = [0; 8];
        let _ = rustix::fs::lgetxattr(&path, "user.tag", &mut xattr);
        let text = format!(
            "{:o} {:?} {:?} {:?} {:?} {xattr:?}",
            meta.mode(),
            (meta.uid(), meta.gid()),
            (meta.mtime(), meta.mtime_nsec()),
            path.read_link().ok(),
            content.map(|bytes| blake3::hash(&bytes)),
        );
        all.insert(path.strip_prefix(root).unwrap().to_owned(), text);
    }
    all
}

/// Makes a tree `src` of all that a plain get keeps.
pub fn source_tree(node: &Node) -> PathBuf {
    let src = node.path("src");
    node.write("src/closed/small", b"small");
    node.write("src/closed/large", &bytes(1, 1_500_000));
    node.write("src/program", b"#!/bin/sh");
    node.write("src/nothing", b"");
    std::fs::create_dir(src.join("empty")).unwrap();
    symlink("closed/small", src.join("link")).unwrap();
    symlink("/no/such/file", src.join("dangling")).unwrap();
    let modes = [("program", 0o751), ("empty", 0o1777), ("closed", 0o555)];
    for (name, mode) in modes {
        set_mode(&src.join(name), mode);
    }
    for (name, seconds) in [("program", -86_400), ("link", -1), ("closed", 7), ("", 9)] {
        set_mtime(&src.join(name), seconds);
    }
    src
}

/// Otherwise only root could remove the test's directory.
fn open_up(node: &Node, trees: &[&str]) {
    for tree in trees {
        set_mode(&node.path(tree).join("closed"), 0o755);
    }
}

/// Runs a get that must succeed, and returns the last line of its JSON output.
fn summary(node: &Node, args: &[&str]) -> serde_json::Value {
    let output = node.dfs(&[&["--json", "get"], args].concat()).ok();
    serde_json::from_str(output.lines().last().unwrap()).unwrap()
}

#[test]
fn a_tree_keeps_its_links_times_and_modes_however_often_it_is_fetched() {
    let node = Node::start();
    let src = source_tree(&node);
    node.dfs(&["put", "-r", "src", "/src"]).ok();
    for flags in ["-r", "-r", "-rf"] {
        node.dfs(&["get", flags, "/src", "out"]).ok();
        assert_eq!(describe(&node.path("out")), describe(&src));
    }
    for _ in 0..2 {
        node.dfs(&["get", "-r", "/src", "new/dir/"]).ok();
        assert_eq!(describe(&node.path("new/dir/src")), describe(&src));
    }
    let excludes = ["--exclude", "closed/", "--exclude", "*in*"];
    summary(&node, &[&excludes[..], &["-r", "/src", "part"]].concat());
    let names: Vec<_> = describe(&node.path("part")).into_keys().collect();
    assert_eq!(names, ["", "empty", "program"].map(PathBuf::from));
    open_up(&node, &["src", "out", "new/dir/src"]);
}

#[test]
fn only_archive_mode_keeps_everything_and_the_rest_is_counted() {
    let node = Node::start();
    let src = source_tree(&node);
    let program = src.join("program");
    let mode = Mode::from(0o640);
    rustix::fs::mknodat(CWD, src.join("fifo"), FileType::Fifo, mode, 0).unwrap();
    // Only root can, and only some file systems have such attributes.
    let _ = std::os::unix::fs::lchown(&program, Some(1_234), Some(5_678));
    let _ = std::os::unix::fs::lchown(src.join("link"), Some(1_234), None);
    let tag = |path| rustix::fs::setxattr(path, "user.tag", b"v", XattrFlags::empty());
    let tagged = [&program, &src].map(tag).iter().flatten().count();
    set_mode(&program, 0o6755);
    node.dfs(&["put", "-r", "-a", "src", "/src"]).ok();

    let lost = &summary(&node, &["-ra", "/src", "all"])["not_kept"];
    assert!(lost.as_object().unwrap().values().all(|count| count == 0));
    assert_eq!(describe(&node.path("all")), describe(&src));

    // Forced, it also removes the attributes that the source does not have.
    if tagged == 2 {
        node.dfs(&["xattr", "rm", "/src/program", "user.tag"]).ok();
        summary(&node, &["-raf", "/src", "all"]);
        let left = rustix::fs::getxattr(node.path("all/program"), "user.tag", &mut [0; 8]);
        assert_eq!(left, Err(rustix::io::Errno::NODATA));
        node.dfs(&["xattr", "set", "/src/program", "user.tag", "v"])
            .ok();
    }

    let lost = &summary(&node, &["-r", "/src", "plain"])["not_kept"];
    assert_eq!(lost["special_files"], 1);
    assert_eq!(lost["set_id_bits"], 1);
    assert_eq!(lost["xattrs"], tagged);
    let copy = node.path("plain/program").metadata().unwrap();
    assert_eq!(copy.mode() & 0o7777, 0o755);
    assert!(node.dfs(&["get", "/src/fifo"]).fails(4).contains("FIFO"));
    assert!(node.dfs(&["cat", "/src/fifo"]).fails(4).contains("FIFO"));
    open_up(&node, &["src", "all", "plain"]);
}

#[test]
fn nothing_is_written_through_a_link() {
    let node = Node::start();
    let secret = node.write("outside/secret", b"mine");
    let outside = node.path("outside");
    // The first version of the tree plants links, and the second has entries of the same names.
    std::fs::create_dir(node.path("first")).unwrap();
    symlink(&outside, node.path("first/dir")).unwrap();
    symlink(&secret, node.path("first/file")).unwrap();
    symlink("../outside/new", node.path("first/dangling")).unwrap();
    for name in ["dir/secret", "dir/new", "file", "dangling", "hard"] {
        node.write(&format!("second/{name}"), &bytes(1, 300_000));
    }
    node.dfs(&["put", "-r", "first", "second", "/"]).ok();
    node.dfs(&["get", "-r", "/first", "out"]).ok();
    std::fs::hard_link(&secret, node.path("out/hard")).unwrap();
    let before = describe(&outside);

    for flags in ["-r", "-rfa"] {
        let errors = node.dfs(&["get", flags, "/second", "out"]).fails(10);
        assert!(errors.contains("out/dir: is a local symbolic link"));
        assert_eq!(describe(&outside), before);
    }
    for name in ["out/file", "out/dangling", "out/hard"] {
        assert_eq!(node.path(name).symlink_metadata().unwrap().len(), 300_000);
    }
    // The target itself is such a link.
    node.dfs(&["get", "/first/dir"]).ok();
    node.dfs(&["get", "-rf", "/second/dir"]).fails(4);
    node.dfs(&["get", "-rf", "/second/dir", "dir"]).fails(4);
    node.dfs(&["get", "-f", "/second/file", "dir"]).fails(4);
    assert_eq!(describe(&outside), before);
}

#[test]
fn a_file_never_replaces_a_directory_or_the_reverse() {
    let node = Node::start();
    for name in ["src/a", "src/b/f", "src/c", "out/a/f", "out/b"] {
        node.write(name, name.as_bytes());
    }
    node.dfs(&["put", "-r", "src", "/src"]).ok();
    let mut expected = tree(&node.path("out"));
    expected.insert("c".into(), b"src/c".into());
    node.dfs(&["get", "-rf", "/src", "out"]).fails(10);
    assert_eq!(tree(&node.path("out")), expected);
}

#[test]
fn links_are_followed_within_the_cluster_and_loops_are_reported() {
    let node = Node::start();
    node.write("src/dir/f", b"content");
    let links = [
        ("relative", "../src/./dir/f"),
        ("absolute", "/src/dir"),
        ("chain", "absolute/../relative"),
        ("itself", "itself"),
        ("dir/up", ".."),
        ("local", "/etc/passwd"),
    ];
    for (name, target) in links {
        symlink(target, node.path("src").join(name)).unwrap();
    }
    node.dfs(&["put", "-r", "src", "/src"]).ok();
    let error = node.dfs(&["cat", "/src/chain"]).fails(4);
    assert!(error.contains("absolute/../relative") && error.contains("-L"));
    assert_eq!(node.dfs(&["cat", "-L", "/src/chain"]).ok(), "content");
    assert!(node.dfs(&["get", "/src/chain"]).ok().contains("link"));
    assert!(node.path("chain").is_symlink());

    let errors = node.dfs(&["get", "-rL", "/src", "out"]).fails(10);
    assert_eq!(errors.matches("a loop").count(), 3, "{errors}");
    assert!(errors.contains("/src/local: cannot follow"), "{errors}");
    let files = ["absolute/f", "chain", "dir/f", "relative"];
    let files = files.map(|name| (name.into(), b"content".into()));
    assert_eq!(tree(&node.path("out")), files.into());
}

#[test]
fn holes_stay_holes_and_read_as_zeros() {
    const MIDDLE: u64 = 50 << 30;
    let node = Node::start();
    let sparse = File::create(node.path("sparse")).unwrap();
    let data = bytes(1, 1 << 20);
    sparse.set_len(2 * MIDDLE).unwrap();
    sparse.write_all_at(&data, MIDDLE).unwrap();
    node.dfs(&["put", "sparse", "/sparse"]).ok();
    let report = summary(&node, &["/sparse", "copy"]);
    assert!(report["fetched_bytes"].as_u64().unwrap() <= 32 << 20);
    let copy = File::open(node.path("copy")).unwrap();
    let mut read = vec![1; data.len()];
    copy.read_exact_at(&mut read, MIDDLE).unwrap();
    let meta = copy.metadata().unwrap();
    assert!(read == data && meta.len() == 2 * MIDDLE && meta.blocks() * 512 <= 32 << 20);

    let range = format!("{}-{}", MIDDLE - 1_000_000, MIDDLE + 9);
    let mut cat = node.command(&["cat", "--range", &range, "/sparse"]);
    assert!(cat.output().unwrap().stdout == [&vec![0; 1_000_000], &data[..10]].concat());
}

#[test]
fn a_corrupt_range_is_never_returned() {
    let node = Node::start();
    let data = bytes(1, 3_000_000);
    node.write("f", &data);
    node.dfs(&["put", "f", "/f"]).ok();
    let pack = &node.data_files("packs")[0];
    let start = crate::support::find(pack, &data[..64]).unwrap();
    flip(pack, start + 2_000_000, 1);
    let cat = |range| {
        let mut command = node.command(&["cat", "--range", range, "/f"]);
        command.output().unwrap()
    };
    assert!(cat("100000-999999").stdout == data[100_000..1_000_000]);
    // These bytes are intact, but their group is not.
    let failed = cat("2000010-2000019");
    assert_eq!((failed.status.code(), failed.stdout.len()), (Some(8), 0));
    node.dfs(&["get", "--range", "1-2000000", "/f", "g"])
        .fails(8);
    assert!(!node.path("g").exists());
}
