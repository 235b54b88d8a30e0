//! Tests of nodes with several chunk directories. The test with real file systems needs root and
//! loop devices; without them it prints that it was skipped and passes.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN, free_address};
use crate::support::host::{LoopDisk, can_mount};
use crate::support::{bytes, tree, until};
use std::path::Path;

/// Files in the test tree, each of one chunk.
const FILES: u64 = 30;

fn flags<'a>(dirs: &[&'a str]) -> Vec<&'a str> {
    dirs.iter().flat_map(|dir| ["--chunks", *dir]).collect()
}

/// Starts a new cluster whose first node has these chunk directories.
fn start(nodes: usize, dirs: &[&str]) -> Cluster {
    let mut cluster = Cluster::empty(&[]);
    cluster.add("n0", &free_address(), &[]);
    cluster.run_with(0, &flags(dirs));
    for _ in 1..nodes {
        cluster.join();
    }
    cluster.until_clean();
    cluster
}

/// Puts a tree of packed and large chunks as `/NAME`, and keeps it locally as `NAME`.
fn put_tree(cluster: &Cluster, name: &str, seed: u64) {
    for at in 0..FILES {
        let len = [30_000, 300_000, 30_000, 30_000, 1_100_000][at as usize % 5];
        cluster.write(&format!("{name}/f{at}"), &bytes(seed * FILES + at, len));
    }
    let remote = format!("/{name}");
    cluster.dfs(&["put", "-q", "-r", name, &remote]).ok();
}

fn has_chunks(dir: &Path) -> bool {
    std::fs::read_dir(dir.join("packs")).is_ok_and(|mut packs| packs.next().is_some())
}

fn reasons(cluster: &Cluster) -> String {
    cluster.status()["reasons"].to_string()
}

#[track_caller]
fn until_reported(cluster: &Cluster, text: &str) {
    until(HEALTHY_WITHIN, text, || reasons(cluster).contains(text));
}

#[track_caller]
fn until_not_reported(cluster: &Cluster, text: &str) {
    until(HEALTHY_WITHIN, text, || !reasons(cluster).contains(text));
}

#[track_caller]
fn until_node_has(cluster: &Cluster, index: usize, chunks: u64) {
    until(HEALTHY_WITHIN, "the node has its chunks", || {
        cluster.status()["nodes"][index]["chunks"] == chunks
    });
}

/// Returns the absolute path of a directory of the test, which is created if necessary.
fn absolute(cluster: &Cluster, dir: &str) -> String {
    let path = cluster.path(dir);
    std::fs::create_dir_all(&path).unwrap();
    path.canonicalize().unwrap().display().to_string()
}

/// Returns the state of each disk of the first node, with the last part of its path.
fn disks(cluster: &Cluster) -> Vec<String> {
    let nodes = cluster.dfs(&["--json", "disk", "ls", "1"]).json();
    let describe = |disk: &serde_json::Value| {
        let name = disk["path"].as_str().unwrap().rsplit('/').next().unwrap();
        format!("{name} {}", disk["state"].as_str().unwrap())
    };
    let disks = nodes[0]["disks"].as_array().unwrap();
    disks.iter().map(describe).collect()
}

#[track_caller]
fn until_disks(cluster: &Cluster, expected: &[&str]) {
    until(HEALTHY_WITHIN, &expected.join(", "), || {
        disks(cluster) == expected
    });
}

#[test]
fn disks_are_added_and_drained_on_a_running_node_and_stay_so() {
    let mut cluster = start(1, &[]);
    put_tree(&cluster, "one", 1);
    until_disks(&cluster, &["n0 healthy"]);
    let [data, a, b] = ["n0", "a", "b"].map(|dir| absolute(&cluster, dir));
    let error = cluster.dfs(&["disk", "drain", "1", &data]).fails(4);
    assert!(error.contains("no other disk"), "{error}");
    for dir in [&a, &b, &b] {
        cluster.dfs(&["disk", "add", "1", dir]).ok();
    }
    cluster.dfs(&["disk", "drain", "1", &data, "--wait"]).ok();
    assert!(cluster.members[0].files("chunks").is_empty());
    assert!(cluster.members[0].files("packs").is_empty());
    let done = cluster.dfs(&["disk", "drain", "1", &a, "--wait"]).ok();
    assert!(done.contains("can be unmounted"), "{done}");
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", cluster.pid(0))).unwrap();
    let mut open = descriptors.filter_map(|entry| entry.ok()?.path().read_link().ok());
    assert_eq!(open.find(|path| path.starts_with(&a)), None);
    until_disks(&cluster, &["n0 healthy", "a drained", "b healthy"]);
    assert!(cluster.dfs(&["disk", "ls"]).ok().contains("LAST SCRUB"));

    cluster.kill(0);
    cluster.run_with(0, &[]);
    until_disks(&cluster, &["n0 healthy", "b healthy"]);
    cluster.assert_same_tree(0, "one", "/one");
    until(HEALTHY_WITHIN, "the event is logged", || {
        cluster.dfs(&["events"]).ok().contains("disk_added")
    });

    let other = start(1, &["foreign"]);
    let foreign = absolute(&other, "foreign");
    let before = tree(Path::new(&foreign)).into_keys().collect::<Vec<_>>();
    let error = cluster.dfs(&["disk", "add", "1", &foreign]).fails(2);
    assert!(error.contains("of another cluster"), "{error}");
    assert_eq!(
        Vec::from_iter(tree(Path::new(&foreign)).into_keys()),
        before
    );
    cluster.dfs(&["disk", "add", "1", "relative"]).fails(2);
    cluster.dfs(&["disk", "add", "9", &a]).fails(3);
    let lock = std::fs::File::open(cluster.path("a/lock")).unwrap();
    lock.lock().unwrap();
    cluster.dfs(&["disk", "add", "1", &a]).fails(7);
}

#[test]
fn a_lost_disk_is_copied_again_and_replaced_while_the_node_serves() {
    let mut cluster = start(3, &["a", "b"]);
    put_tree(&cluster, "one", 1);
    until_node_has(&cluster, 0, FILES);
    let a = cluster.path("a");
    let b = cluster.path("b");
    assert!(has_chunks(&a) && has_chunks(&b) && !has_chunks(&cluster.path("n0")));
    let nodes = &cluster.status()["nodes"];
    assert_eq!(nodes[0]["disk_total"], nodes[1]["disk_total"]);

    // An empty mount point remains.
    std::fs::rename(&b, cluster.path("old")).unwrap();
    std::fs::create_dir(&b).unwrap();
    until_reported(&cluster, "/b has failed");
    until_node_has(&cluster, 0, FILES);
    put_tree(&cluster, "two", 2);
    assert_eq!(cluster.try_exit_status(0), None);
    assert_eq!(cluster.status()["health"], "yellow");

    // Neither a restart with the flags nor one without initializes it.
    for dirs in [&["b", "a"][..], &[]] {
        cluster.kill(0);
        cluster.run_with(0, &flags(dirs));
        until_reported(&cluster, "/b has failed (it is not mounted");
        assert_eq!(std::fs::read_dir(&b).unwrap().count(), 0);
    }
    until_disks(&cluster, &["n0 healthy", "a healthy", "b missing"]);
    // Another node passes the request on.
    let path = absolute(&cluster, "b");
    cluster.dfs_at(1, &["disk", "add", "1", &path]).ok();
    cluster.until_health("green", HEALTHY_WITHIN);
    put_tree(&cluster, "three", 3);
    until_node_has(&cluster, 0, 3 * FILES);
    assert!(has_chunks(&b));

    // The old disk returns, with chunks that the node has again.
    assert_eq!(cluster.stop(0), 0);
    cluster.run_with(0, &flags(&["old", "a", "b"]));
    cluster.until_health("green", HEALTHY_WITHIN);
    until_node_has(&cluster, 0, 3 * FILES);
    cluster.assert_same_tree(0, "one", "/one");
    cluster.dfs(&["fsck"]).ok();
}

#[test]
fn an_added_disk_takes_its_share_of_compressed_fragments() {
    let mut cluster = start(3, &["a"]);
    cluster.dfs(&["mkdir", "/t"]).ok();
    cluster
        .dfs(&["policy", "set", "/t", "--ec", "2+1", "--compress"])
        .ok();
    for at in 0..12 {
        // Half of each block is zeros.
        let blocks = (0..64).map(|block| [bytes(64 * at + block, 8_192), vec![0; 8_192]].concat());
        cluster.write(&format!("t/{at}"), &Vec::from_iter(blocks).concat());
    }
    cluster.dfs(&["put", "-q", "-r", "t", "/t"]).ok();
    until_node_has(&cluster, 0, 12);
    let dirs = ["a", "b"].map(|dir| cluster.path(dir));
    let bytes_in = |dir: &Path| tree(dir).values().map(Vec::len).sum::<usize>();
    let before = bytes_in(&dirs[0]);
    assert!(before < 12 << 19, "{before}");

    cluster.kill(0);
    cluster.run_with(0, &flags(&["b", "a"]));
    cluster.assert_same_tree(0, "t", "/t");
    until(HEALTHY_WITHIN, "the chunks have moved", || {
        cluster.log(0).contains("rebalanced the chunk disks")
    });
    // Four to six of the twelve fragments, still compressed. The old disk's pack is not compacted yet.
    let percent = bytes_in(&dirs[1]) * 100 / before;
    assert!((30..55).contains(&percent), "{percent} % of {before}");
    until_node_has(&cluster, 0, 12);
    cluster.until_health("green", HEALTHY_WITHIN);
    // Every read needs the fragments of the first node now.
    cluster.kill(2);
    cluster.assert_same_tree(0, "t", "/t");
}

#[test]
fn other_nodes_take_over_from_a_node_whose_disks_have_all_failed() {
    let mut cluster = start(4, &["a"]);
    put_tree(&cluster, "one", 1);
    std::fs::rename(cluster.path("a"), cluster.path("gone")).unwrap();
    until_reported(&cluster, "has no working chunk disk");
    put_tree(&cluster, "two", 2);
    for index in 1..4 {
        until_node_has(&cluster, index, 2 * FILES);
    }
    cluster.assert_same_tree(0, "one", "/one");
    assert_eq!(cluster.try_exit_status(0), None);
    let path = absolute(&cluster, "a");
    cluster.dfs(&["disk", "add", "1", &path]).ok();
    cluster.until_health("green", HEALTHY_WITHIN);
    assert!(has_chunks(&cluster.path("a")));
}

#[test]
fn a_single_node_keeps_its_chunks_when_disks_are_added_moved_and_removed() {
    let mut cluster = start(1, &[]);
    put_tree(&cluster, "one", 1);
    let restart = |cluster: &mut Cluster, args: &[&str]| {
        cluster.kill(0);
        cluster.run_with(0, args);
        cluster.assert_same_tree(0, "one", "/one");
        until_not_reported(cluster, "are moving from");
        until_node_has(cluster, 0, FILES);
        assert!(!reasons(cluster).contains("failed"), "{}", reasons(cluster));
    };
    restart(&mut cluster, &flags(&["a", "b"]));
    assert!(cluster.members[0].files("chunks").is_empty());
    assert!(cluster.members[0].files("packs").is_empty());

    std::fs::rename(cluster.path("a"), cluster.path("moved")).unwrap();
    let b = cluster.path("b");
    let moved = cluster.path("moved");
    let settings = format!("[server]\nchunks = [{b:?}, {moved:?}]\n");
    cluster.write("disks.toml", settings.as_bytes());
    restart(&mut cluster, &["--config", "disks.toml"]);

    restart(&mut cluster, &flags(&["moved"]));
    std::fs::remove_dir_all(b).unwrap();
    restart(&mut cluster, &[]);
    assert_eq!(cluster.members[0].files("disk-index").len(), 1);
    cluster.dfs(&["fsck"]).ok();
}

#[test]
fn bad_chunk_directories_are_rejected_before_the_node_joins() {
    let mut cluster = start(1, &["a"]);
    let new = cluster.add("n1", &free_address(), &[]);
    std::os::unix::fs::symlink("b", cluster.path("link")).unwrap();
    cluster.write("used/file", b"x");
    let address = cluster.members[0].address.clone();
    let token = cluster.token(&[]);
    let join = |dirs: &[&'static str]| {
        [&["--join", &address, "--token", &token][..], &flags(dirs)].concat()
    };
    for (dirs, text) in [
        (&["b", "./b/"][..], "named twice"),
        (&["b", "link"], "named twice"),
        (&["b", "b/inner"], "inside the chunk directory"),
        (&["b", "a"], "belongs to node 1"),
        (&["n1/log"], "for something else"),
        (&["used"], "must be empty"),
        (&["n0"], "must be empty"),
    ] {
        let error = cluster.serve_fails(new, &join(dirs), 2);
        assert!(error.contains(text), "{dirs:?}: {error}");
    }
    let error = cluster.serve_fails(new, &join(&["used/file"]), 1);
    assert!(error.contains("used/file"), "{error}");
    std::fs::create_dir(cluster.path("b")).unwrap();
    let lock = std::fs::File::create(cluster.path("b/lock")).unwrap();
    lock.lock().unwrap();
    let error = cluster.serve_fails(new, &join(&["b"]), 7);
    assert!(error.contains("in use by another"), "{error}");
    lock.unlock().unwrap();
    assert_eq!(cluster.status()["nodes"].as_array().unwrap().len(), 1);

    // The token is still good.
    cluster.run_with(new, &join(&["b"]));
    cluster.kill(new);
    let error = cluster.serve_fails(new, &flags(&["b", "a"]), 2);
    assert!(error.contains("belongs to node 1, not to node"), "{error}");
}

#[test]
fn a_file_system_that_shuts_down_can_be_unmounted_and_replaced() {
    if !can_mount() {
        eprintln!("SKIPPED: real file systems need root and loop devices");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let [a, b] = ["a", "b"].map(|name| LoopDisk::create(dir.path(), name, 100));
    let paths = [&a, &b].map(|disk| disk.path().display().to_string());
    let mut cluster = start(3, &[&paths[0], &paths[1]]);
    let total = |cluster: &Cluster| cluster.status()["nodes"][0]["disk_total"].as_u64().unwrap();
    let both = total(&cluster);
    assert!((150 << 20..200 << 20).contains(&both), "{both}");
    put_tree(&cluster, "one", 1);
    b.cut_power();
    put_tree(&cluster, "two", 2);
    until_reported(&cluster, "/b has failed");
    until_node_has(&cluster, 0, 2 * FILES);
    assert_eq!(total(&cluster), both / 2);

    // The node has closed its files.
    until(HEALTHY_WITHIN, "the disk can be unmounted", || {
        let unmounted = std::process::Command::new("umount").arg(b.path()).output();
        unmounted.unwrap().status.success()
    });
    drop(b);
    let b = LoopDisk::create(dir.path(), "b", 100);
    cluster.dfs(&["disk", "add", "1", &paths[1]]).ok();
    cluster.until_health("green", HEALTHY_WITHIN);
    assert_eq!((total(&cluster), cluster.try_exit_status(0)), (both, None));
    cluster.dfs(&["fsck"]).ok();
    drop((cluster, a, b));
}
