//! Tests of adding, replacing, draining and forgetting the disks of a running node.

use super::{
    DATA, Host, OWNER, assert_warns, consolidate, content, count_on, id, put, put_all, stored,
};
use crate::chunks::disks::change::DiskChange;
use crate::chunks::disks::files::{DiskList, DiskOwner, MARKER, Marker};
use crate::chunks::disks::report::DiskReport;
use crate::chunks::disks::set::ChunkDisks;
use crate::chunks::disks::simulated::SimDisks;
use bytes::Bytes;
use dfs_core::error::{Code, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{ClusterId, Compression, DiskState, NodeId};
use dfs_env::sim::{Fault, FaultError, OpKind, SimDisk};
use dfs_env::{Disk, OpenMode};
use std::path::{Path, PathBuf};
use std::time::Duration;

const ADDED: Result<DiskChange> = Ok(DiskChange::Added {
    shares_data_disk: false,
});

/// Creates the directory on its disk, and adds it.
async fn add(host: &Host, set: &ChunkDisks, dir: &str) -> Result<DiskChange> {
    let _ = host.disks[dir].create_dir(Path::new(dir)).await;
    set.add(Path::new(dir)).await
}

async fn drain(set: &ChunkDisks, dir: &str) -> Result<DiskChange> {
    set.drain(Path::new(dir), false).await
}

/// Returns a disk's report, once the tasks of a closed store have ended.
async fn report(set: &ChunkDisks, dir: &str) -> DiskReport {
    tokio::time::sleep(Duration::from_secs(1)).await;
    set.report_of(Path::new(dir)).await.unwrap().unwrap()
}

fn dirs(set: &ChunkDisks) -> Vec<String> {
    let mut dirs = Vec::from_iter(set.directories().iter().map(|it| it.display().to_string()));
    dirs.sort();
    dirs
}

async fn create_file(disk: &SimDisk, path: &str, text: &'static str) {
    let path = Path::new(path);
    disk.create_dir(path.parent().unwrap()).await.unwrap();
    let file = disk.open(path, OpenMode::CreateNew).await.unwrap();
    file.write_sync(0, vec![Bytes::from(text)]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_old_flags_undo_neither_an_addition_nor_a_drain() {
    let mut host = Host::new();
    let set = host.start(&["/a", "/b"]).await;
    put_all(&set, 40).await;
    assert_eq!(add(&host, &set, "/c").await, ADDED);
    assert_eq!(add(&host, &set, "/c").await, Ok(DiskChange::Unchanged));
    assert_eq!(drain(&set, "/a").await, Ok(DiskChange::DrainStarted));
    assert_eq!(drain(&set, "/a").await, Ok(DiskChange::Unchanged));

    let set = host.start(&["/a", "/b"]).await;
    assert_warns(&set, "moving from /a");
    consolidate(&set).await.unwrap();
    assert_eq!(report(&set, "/a").await.state, DiskState::Drained);
    assert_eq!(drain(&set, "/a").await, Ok(DiskChange::Unchanged));

    // The mount point is empty now.
    host.swap("/a", SimDisk::new(9));
    let set = host.start(&["/a", "/b"]).await;
    assert_eq!(dirs(&set), ["/b", "/c"]);
    assert_eq!((stored(&set, 40).await, set.warnings()), (40, vec![]));
    assert_eq!(host.disks["/a"].mutations(), 0);
}

#[test]
fn only_a_change_of_the_flags_changes_the_list() {
    let paths = |text: &str| Vec::from_iter(text.split_whitespace().map(PathBuf::from));
    let list = DiskList {
        uses_data_dir: false,
        active: paths("/a /added"),
        draining: Vec::new(),
        named: paths("/a /drained"),
    };
    for (flags, active) in [
        ("", "/a /added"),
        ("/drained /a", "/a /added"),
        ("/a /added", "/a /added"),
        ("/drained /new", "/added /new"),
    ] {
        let mut next = list.with_flags(Path::new(DATA), &paths(flags));
        next.active.sort();
        assert_eq!((next.active, next.uses_data_dir), (paths(active), false));
    }
    let last = DiskList {
        active: paths("/a"),
        ..list
    };
    let next = last.with_flags(Path::new(DATA), &paths("/drained"));
    assert_eq!(next.active, paths("/drained"));
}

/// Invariant 6.
#[tokio::test(start_paused = true)]
async fn a_write_that_began_before_a_drain_is_not_left_behind() {
    for (flags, first) in [(&[][..], DATA), (&["/a"], "/a")] {
        let mut host = Host::new();
        let set = host.start(flags).await;
        let len = content(1).len() as u64;
        let mut slow = set.begin(id(1), len, Compression::Off).await.unwrap();
        assert_eq!(add(&host, &set, "/b").await, ADDED);
        drain(&set, first).await.unwrap();
        consolidate(&set).await.unwrap();
        assert_eq!(dirs(&set).len(), 2);
        slow.write(content(1)).await.unwrap();
        slow.finish().await.unwrap();
        consolidate(&set).await.unwrap();
        assert_eq!(dirs(&set), ["/b"]);
        let set = host.start(flags).await;
        assert_eq!(stored(&set, 2).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_is_drained_only_once_its_files_are_closed_and_can_be_added_again() {
    let mut host = Host::new();
    let set = host.start(&["/a"]).await;
    put_all(&set, 4).await;
    let reader = set.open_read(id(1)).await.unwrap();
    add(&host, &set, "/b").await.unwrap();
    drain(&set, "/a").await.unwrap();
    consolidate(&set).await.unwrap();
    assert_eq!(report(&set, "/a").await.state, DiskState::Draining);
    assert_eq!(add(&host, &set, "/a").await.unwrap_err().code, Code::Busy);
    drop(reader);
    assert_eq!(report(&set, "/a").await.state, DiskState::Drained);
    assert_eq!(add(&host, &set, "/a").await, ADDED);
    assert_eq!((set.reports().len(), stored(&set, 4).await), (2, 4));
}

#[tokio::test(start_paused = true)]
async fn a_drain_needs_space_on_another_disk_and_can_be_cancelled() {
    let mut host = Host::new();
    let set = host.start(&["/a"]).await;
    put_all(&set, 40).await;
    assert_eq!(drain(&set, "/a").await.unwrap_err().code, Code::Conflict);
    assert_eq!(drain(&set, "/x").await.unwrap_err().code, Code::NotFound);
    add(&host, &set, "/b").await.unwrap();
    host.disks["/b"].set_limit(Some(set.totals().1 / 2));
    set.check().await;
    assert_eq!(drain(&set, "/a").await.unwrap_err().code, Code::NoSpace);
    host.disks["/b"].set_limit(Some(100 * MIB));
    set.check().await;
    let tried = set.drain(Path::new("/a"), true).await;
    assert_eq!(
        (tried, set.warnings()),
        (Ok(DiskChange::DrainStarted), vec![])
    );

    drain(&set, "/a").await.unwrap();
    assert_eq!(drain(&set, "/b").await.unwrap_err().code, Code::Conflict);
    host.disks["/b"].set_limit(Some(1));
    set.check().await;
    consolidate(&set).await.unwrap_err();
    assert_warns(&set, "are full");
    assert_eq!(add(&host, &set, "/a").await, Ok(DiskChange::DrainCancelled));
    let set = host.start(&["/a"]).await;
    consolidate(&set).await.unwrap();
    assert_eq!(count_on(&set, "/a"), 40);
}

/// Invariant 2.
#[tokio::test(start_paused = true)]
async fn a_missing_disk_is_replaced_or_forgotten_only_on_request() {
    let mut host = Host::new();
    let set = host.start(&["/a", "/b", "/c"]).await;
    put_all(&set, 40).await;
    for dir in ["/b", "/c"] {
        SimDisks::erase(&host.disks[dir], dir).await;
    }
    set.check().await;
    set.check().await;
    assert_eq!(report(&set, "/b").await.state, DiskState::Missing);
    assert_eq!(drain(&set, "/c").await, Ok(DiskChange::Forgotten));
    assert_eq!(drain(&set, "/c").await, Ok(DiskChange::Unchanged));
    assert_warns(&set, "`dfs disk add 1 /b`");

    let changes = set.changes();
    host.fail_all("/b", OpKind::Rename);
    add(&host, &set, "/b").await.unwrap_err();
    assert_eq!(set.changes(), changes);
    host.disks["/b"].clear_faults();
    assert_eq!(add(&host, &set, "/b").await, ADDED);
    assert!(set.changes() > changes);
    put_all(&set, 40).await;
    assert!(count_on(&set, "/b") > 0);
    let set = host.start(&["/a", "/b", "/c"]).await;
    assert_eq!(dirs(&set), ["/a", "/b"]);
    assert_eq!(stored(&set, 40).await, 40);
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_vanishes_during_its_drain_is_missing_and_not_drained() {
    let mut host = Host::new();
    let set = host.start(&["/a", "/b"]).await;
    put_all(&set, 10).await;
    drain(&set, "/a").await.unwrap();
    host.swap("/a", SimDisk::new(9));
    let set = host.start(&["/a", "/b"]).await;
    assert_eq!(report(&set, "/a").await.state, DiskState::Missing);
}

#[tokio::test(start_paused = true)]
async fn a_disk_is_not_drained_while_a_pack_cannot_be_opened() {
    let mut host = Host::new();
    put_all(&*host.start(&["/a"]).await, 10).await;
    host.power_off();
    host.disks["/a"].add_fault(Fault {
        times: u64::MAX,
        ..Fault::once(OpKind::Open, "0000000001.pack")
    });
    let set = host.start(&["/b"]).await;
    consolidate(&set).await.unwrap_err();
    assert_warns(&set, "fsck");
    assert_eq!(report(&set, "/a").await.state, DiskState::Draining);

    let set = host.start(&["/b"]).await;
    consolidate(&set).await.unwrap();
    assert_eq!(report(&set, "/a").await.state, DiskState::Drained);
    assert_eq!(stored(&set, 10).await, 10);
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_had_no_space_to_be_opened_can_be_added_again() {
    let mut host = Host::new();
    let set = host.start(&["/a"]).await;
    host.disks["/b"].add_fault(Fault {
        error: FaultError::NoSpace,
        ..Fault::once(OpKind::CreateDir, "packs")
    });
    add(&host, &set, "/b").await.unwrap_err();
    assert_eq!(add(&host, &set, "/b").await, ADDED);
}

/// Invariant 1: operations of the old store may still be blocked on the disk.
#[tokio::test(start_paused = true)]
async fn a_disk_that_has_failed_counts_its_errors_and_is_not_opened_twice() {
    let mut host = Host::new();
    let set = host.start(&["/a", "/b"]).await;
    put_all(&set, 40).await;
    let files = host.disks["/b"].files();
    let (path, _) = files
        .iter()
        .find(|it| it.0.starts_with("/b/chunks"))
        .unwrap();
    assert!(host.disks["/b"].flip_bit(path, 5, 1));
    for number in 0..40 {
        let _ = set.verify(id(number)).await;
    }
    host.fail_all("/b", OpKind::Open);
    set.check().await;
    let failed = report(&set, "/b").await;
    assert_eq!(
        (failed.state, failed.corrupt_chunks),
        (DiskState::Failed, 1)
    );
    assert!(failed.io_errors > 0 && report(&set, "/a").await.io_errors == 0);
    host.disks["/b"].clear_faults();
    assert_eq!(
        add(&host, &set, "/b").await.unwrap_err().code,
        Code::Conflict
    );
}

#[tokio::test(start_paused = true)]
async fn a_disk_with_a_corrupt_marker_is_added_with_its_chunks() {
    let mut host = Host::new();
    put_all(&*host.start(&["/a"]).await, 10).await;
    host.power_off();
    assert!(host.disks["/a"].flip_bit(Path::new("/a/disk"), 12, 1));
    let set = host.start(&[]).await;
    assert_warns(&set, "the marker is corrupt");
    assert_eq!(drain(&set, "/a").await.unwrap_err().code, Code::Conflict);
    assert_eq!(add(&host, &set, "/a").await, ADDED);
    assert_eq!(stored(&set, 10).await, 10);
}

#[tokio::test(start_paused = true)]
async fn a_bad_directory_is_not_added_and_is_left_alone() {
    let mut host = Host::new();
    let set = host.start(&["/a"]).await;
    let disk = &host.disks[DATA];
    let other_node = DiskOwner {
        node: NodeId(2),
        ..OWNER
    };
    let other_cluster = DiskOwner {
        cluster: ClusterId([2; 16]),
        ..OWNER
    };
    let own = set.disks()[0].marker.unwrap();
    for (dir, owner) in [("/n", other_node), ("/k", other_cluster), ("/copy", OWNER)] {
        let dir = Path::new(dir);
        disk.create_dir(&dir.join("inner")).await.unwrap();
        let marker = Marker { owner, ..own };
        MARKER.write(disk, dir, &marker).await.unwrap();
    }
    create_file(disk, "/used/file", "x").await;
    create_file(disk, "/locks/lock", "of another program").await;
    create_file(disk, "/images/disk", "of another program").await;
    let files = || {
        let mut files = disk.files();
        files.retain(|(path, _)| !path.starts_with(DATA));
        files
    };
    let before = files();
    for (dir, text) in [
        ("relative", "must be absolute"),
        ("/absent", "no such directory"),
        ("/n", "belongs to node 2, not to node 1"),
        ("/k", "of another cluster"),
        ("/k/inner", "inside the chunk directory /k"),
        ("/copy", "the same disk as /a"),
        ("/a/packs", "inside the chunk directory /a"),
        ("/node/log", "for something else"),
        ("/used", "must be empty"),
        ("/locks", "must be empty"),
        ("/images", "the marker is corrupt"),
    ] {
        let error = set.add(Path::new(dir)).await.unwrap_err();
        assert!(error.message.contains(text), "{dir}: {error}");
    }
    assert_eq!((files(), dirs(&set).len()), (before, 1));
}

#[tokio::test(start_paused = true)]
async fn a_power_loss_at_any_point_of_a_change_loses_nothing() {
    for crashing in [DATA, "/a", "/b"] {
        for point in 1.. {
            let mut host = Host::new();
            let set = host.start(&["/a"]).await;
            put_all(&set, 4).await;
            let disk = &host.disks[crashing];
            disk.crash_at(disk.mutations() + point);
            let is_added = add(&host, &set, "/b").await.is_ok();
            if is_added && drain(&set, "/a").await.is_ok() {
                let _ = consolidate(&set).await;
            }
            let has_crashed = disk.is_crashed();

            let set = host.start(&["/a"]).await;
            assert_eq!(stored(&set, 4).await, 4, "{crashing} {point}");
            assert_eq!(set.failed_count(), 0, "{crashing} {point}");
            assert!(!is_added || dirs(&set).contains(&"/b".to_owned()));
            add(&host, &set, "/b").await.unwrap();
            put(&set, 4).await.unwrap();
            if !has_crashed {
                assert_eq!(dirs(&set), ["/b"]);
                break;
            }
        }
    }
}
