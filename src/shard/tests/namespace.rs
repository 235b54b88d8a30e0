//! Tests directories, removal, rename, preconditions and id allocation.

mod links;

use crate::read;
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::schema::records::{ChangeRow, IdRange, LoggedChange};
use crate::testing::{TestShard, mkdir, mkdir_all, path, put, remove, rename, undelete};
use dfs_core::error::{Invalid, Reason};
use dfs_core::types::{
    FileId, Inode, Kind, Name, Precondition, Replacement, Revision, Settings, Timestamp,
};
use dfs_proto::{AttrChanges, Effect, EntryRef, Op, Rejection, Removal, Target};

/// Returns a shard with these entries. A path that ends in `/` is a directory; a file holds its own
/// path.
pub(super) fn shard_with(entries: &[&str]) -> TestShard {
    let mut shard = TestShard::default();
    for at in entries {
        if at.ends_with('/') {
            shard.op(mkdir_all(at))
        } else {
            shard.put(at, at, Precondition::Absent)
        };
    }
    shard
}

pub(super) fn remove_if(at: &str, precondition: Precondition) -> Op {
    Op::Remove {
        path: path(at),
        what: Removal::Tree,
        precondition,
        purge: false,
        posix: None,
    }
}

pub(super) fn check(at: &str, precondition: Precondition) -> Op {
    let path = path(at);
    Op::Check {
        path,
        precondition,
        posix: None,
    }
}

fn last_change(shard: &TestShard) -> ChangeRow {
    ChangeRow::decode(&shard.keyspace.0[&keys::change(shard.header().revision)]).unwrap()
}

#[test]
fn mkdir_names_the_ancestor_that_is_in_the_way() {
    let mut shard = shard_with(&["/a/", "/a/f"]);
    shard.rejected_with(mkdir("/a/b/c/d"), Reason::NoSuchAncestor { depth: 2 });
    let depth = 2;
    let kind = Kind::File;
    shard.rejected_with(mkdir("/a/f/g"), Reason::AncestorNotDir { depth, kind });
    shard.rejected_with(
        mkdir_all("/a/f/g/h"),
        Reason::AncestorNotDir { depth, kind },
    );
    let current = shard.etag("/a/f");
    shard.rejected_with(mkdir_all("/a/f"), Reason::FileExists { current });
    shard.rejected_with(mkdir("/a"), Reason::DirExists);
    shard.rejected_with(mkdir("/"), Reason::DirExists);
}

#[test]
fn mkdir_with_parents_creates_only_missing_directories() {
    let mut shard = TestShard::default();
    let private = |at| Op::Mkdir {
        path: path(at),
        parents: true,
        attrs: AttrChanges::mode(0o700),
        posix: None,
    };
    let made = shard.op(private("/a/b/c"));
    let again = shard.op(private("/a/b/c"));
    assert_eq!(
        (made.effect, again.effect),
        (Effect::Changed, Effect::Unchanged)
    );
    assert_eq!(again.etag, made.etag);
    assert_eq!(shard.op(private("/a")).effect, Effect::Unchanged);
    assert_eq!(shard.op(private("/")).etag.id, FileId::ROOT);
    assert_eq!(shard.header().revision, Revision(3));
    let modes = ["/a", "/a/b", "/a/b/c"].map(|at| shard.dir(at).attrs.mode);
    assert_eq!(modes, [0o755, 0o755, 0o700]);
}

#[test]
fn snapshot_directory_name_is_reserved() {
    let mut shard = shard_with(&["/a/"]);
    for op in [
        mkdir("/a/.snap"),
        // Directories created before the rejection are rolled back.
        mkdir_all("/new/dir/.snap/b"),
        put("/.snap", "x", Precondition::Absent),
        rename("/a", "/.snap", Replacement::Never),
    ] {
        shard.rejected_with(op, Reason::ReservedName);
    }
}

#[test]
fn removals_respect_kinds() {
    let mut shard = shard_with(&["/d/e/", "/f"]);
    let not_dir = Reason::NotDir { kind: Kind::File };
    let not_empty = Reason::NotEmpty { entries: 1 };
    shard.rejected_with(remove("/d", Removal::File), Reason::IsDir);
    shard.rejected_with(remove("/f", Removal::EmptyDir), not_dir);
    shard.rejected_with(remove("/d", Removal::EmptyDir), not_empty);
    shard.rejected_with(remove("/d", Removal::FileOrEmptyDir), not_empty);
    shard.rejected_with(remove("/", Removal::Tree), Reason::IsRoot);
    shard.rejected_with(remove("/g", Removal::Tree), Reason::NoSuchEntry);
    let invalid = Reason::Invalid(Invalid::Precondition);
    shard.rejected_with(remove_if("/f", Precondition::Absent), invalid);
    shard.op(remove("/d/e", Removal::FileOrEmptyDir));
    shard.op(remove("/d", Removal::EmptyDir));
    shard.op(remove("/f", Removal::FileOrEmptyDir));
    assert!(shard.names("/").is_empty());
}

#[test]
fn a_removed_tree_is_gone_at_once_and_its_name_is_free() {
    let mut shard = shard_with(&["/a/b/c/", "/a/b/f"]);
    shard.op(remove("/a", Removal::Tree));
    assert_eq!(shard.dir("/").stats, Default::default());
    shard.rejected_with(mkdir("/a/b/x"), Reason::NoSuchAncestor { depth: 1 });
    shard.mkdir("/a");
    assert!(shard.names("/a").is_empty());
    shard.purge_all();
    assert_eq!(shard.names("/"), ["a"]);
}

#[test]
fn removed_tree_is_undeleted_intact_within_the_trash_time() {
    let mut shard = shard_with(&["/a/", "/a/f"]);
    let etag = shard.etag("/a/f");
    shard.op(remove("/a", Removal::Tree));
    shard.mkdir("/a");
    shard.rejected_with(undelete("/a"), Reason::DirExists);
    shard.op(remove("/a", Removal::EmptyDir));
    // The newest deletion of a name is undeleted first, then the one before it.
    shard.op(undelete("/a"));
    assert!(shard.names("/a").is_empty());
    shard.op(rename("/a", "/later", Replacement::Never));
    shard.op(undelete("/a"));
    assert_eq!(shard.etag("/a/f"), etag);
    shard.op(remove("/a", Removal::Tree));
    assert_eq!(trash(&shard), ["a"]);
    shard.time += Settings::default().trash_ms;
    shard.rejected_with(undelete("/a"), Reason::NothingToUndelete);
    assert!(trash(&shard).is_empty());
}

fn trash(shard: &TestShard) -> Vec<String> {
    let rows = read::deleted(&shard.keyspace, &path("/")).unwrap();
    rows.iter().map(|row| row.name.to_string()).collect()
}

#[test]
fn trash_is_listed_oldest_first_without_purged_entries() {
    let mut shard = shard_with(&["/a", "/b", "/c", "/secret"]);
    for at in ["/b", "/c", "/a"] {
        shard.op(remove(at, Removal::File));
    }
    let purged = shard.op(Op::Remove {
        path: path("/secret"),
        what: Removal::File,
        precondition: Precondition::Any,
        purge: true,
        posix: None,
    });
    assert_eq!(purged.effect, Effect::Removed { trash_ms: 0 });
    assert_eq!(trash(&shard), ["b", "c", "a"]);
    shard.rejected_with(undelete("/secret"), Reason::NothingToUndelete);
}

/// One request behaves like several: an entry that is removed again becomes the newest deletion.
#[test]
fn undelete_within_a_request_restores_the_latest_removal() {
    let remove = || remove("/a", Removal::File);
    let back = || undelete("/a");
    let text = |text| put("/a", text, Precondition::Absent);
    let away = |to| rename("/a", to, Replacement::Never);
    let ops = vec![
        text("one"),
        remove(),
        text("two"),
        remove(),
        back(),
        remove(),
        back(),
        away("/two"),
        back(),
        remove(),
        text("three"),
        remove(),
        back(),
        away("/three"),
        back(),
        away("/one"),
        back(),
    ];
    let mut at_once = TestShard::default();
    let mut one_by_one = TestShard::default();
    let request = at_once.request(ops.clone());
    let mut results = at_once.send(request);
    let each: Vec<_> = ops.into_iter().map(|op| one_by_one.try_op(op)).collect();
    assert_eq!(results, each);
    let nothing_left = results.pop().unwrap().unwrap_err();
    assert_eq!(nothing_left.reason, Reason::NothingToUndelete);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    for name in ["one", "two", "three"] {
        assert_eq!(at_once.text(&format!("/{name}")), name);
    }
}

#[test]
fn rename_moves_trees_and_rejects_cycles() {
    let mut shard = shard_with(&["/a/b/", "/c/", "/a/b/f"]);
    let never = |from, to| rename(from, to, Replacement::Never);
    shard.rejected_with(never("/a", "/a/b/a"), Reason::BelowItself);
    shard.rejected_with(never("/", "/c/r"), Reason::IsRoot);
    shard.rejected_with(never("/c", "/"), Reason::IsRoot);
    shard.rejected_with(never("/x", "/y"), Reason::NoSuchEntry);
    shard.rejected_with(never("/a", "/x/y"), Reason::NoSuchAncestor { depth: 1 });
    let onto_parent = rename("/a/b", "/a", Replacement::Posix);
    shard.rejected_with(onto_parent, Reason::NotEmpty { entries: 2 });
    let dir = shard.dir("/a/b");
    let file = shard.file("/a/b/f");
    shard.op(never("/a/b", "/c/d"));
    assert_eq!((shard.dir("/c/d"), shard.file("/c/d/f")), (dir, file));
    let row = last_change(&shard);
    let from = "a/b".into();
    let replaced = None;
    assert_eq!(
        (&*row.path, row.change),
        ("c/d", LoggedChange::Renamed { from, replaced })
    );
    shard.rejected_with(mkdir("/a/b/x"), Reason::NoSuchAncestor { depth: 2 });
    assert_eq!(shard.op(never("/c", "/c")).effect, Effect::Unchanged);
}

#[test]
fn rename_replaces_like_posix_only_on_request() {
    let mut shard = shard_with(&["/d/", "/e/", "/full/x/", "/f", "/g"]);
    let rejection = Rejection {
        reason: Reason::FileExists {
            current: shard.etag("/g"),
        },
        at_target: true,
    };
    assert_eq!(
        shard.try_op(rename("/f", "/g", Replacement::Never)),
        Err(rejection)
    );
    let posix = |from, to| rename(from, to, Replacement::Posix);
    shard.rejected_with(posix("/f", "/d"), Reason::IsDir);
    shard.rejected_with(posix("/d", "/f"), Reason::NotDir { kind: Kind::File });
    shard.rejected_with(posix("/d", "/full"), Reason::NotEmpty { entries: 1 });
    shard.op(posix("/f", "/g"));
    shard.op(posix("/d", "/e"));
    assert_eq!(shard.text("/g"), "/f");
    // A replaced entry counts as removed and can be undeleted.
    shard.op(posix("/g", "/h"));
    shard.op(undelete("/g"));
    assert_eq!(shard.text("/g"), "/g");
}

#[test]
fn rename_replaces_only_the_version_that_its_caller_has_seen() {
    let mut shard = shard_with(&["/new", "/f"]);
    let seen = shard.etag("/f");
    let current = shard.put("/f", "later", Precondition::Matches(seen)).etag;
    let replacing = |to, etag| rename("/new", to, Replacement::Matching(etag));
    shard.rejected_with(replacing("/f", seen), Reason::VersionMismatch { current });
    shard.rejected_with(replacing("/none", seen), Reason::ExpectedFileGone);
    shard.op(replacing("/f", current));
    assert_eq!(shard.text("/f"), "/new");
}

#[test]
fn exchange_swaps_entries_of_any_kinds() {
    let mut shard = shard_with(&["/a/tree/", "/a/tree/x", "/b/c/", "/b/c/file"]);
    let exchange = |from, to| rename(from, to, Replacement::Exchange);
    shard.rejected_with(exchange("/a", "/a/tree/x"), Reason::BelowItself);
    shard.rejected_with(exchange("/a/tree/x", "/a"), Reason::BelowItself);
    shard.rejected_with(exchange("/a", "/none"), Reason::NoSuchEntry);
    let mut tree = shard.dir("/a/tree");
    let mut file = shard.file("/b/c/file");
    shard.op(exchange("/a/tree", "/b/c/file"));
    tree.attrs.ctime = shard.wall();
    file.attrs.ctime = shard.wall();
    file.attr_changes += 1;
    let with = "a/tree".into();
    let other = file.attrs.id;
    assert_eq!(
        last_change(&shard).change,
        LoggedChange::Exchanged { with, other }
    );
    assert_eq!(
        (shard.dir("/b/c/file"), shard.file("/a/tree")),
        (tree, file)
    );
    // Later operations of the same request see the new paths.
    let request = shard.request(vec![mkdir("/a/1"), exchange("/a", "/b"), mkdir("/a/2")]);
    shard.send(request);
    assert_eq!(
        [shard.names("/a"), shard.names("/b")],
        [["2", "c"], ["1", "tree"]]
    );
    assert_eq!(shard.header().deletions, 0);
}

/// Both files are at version 1, so a version number alone would match.
#[test]
fn condition_never_matches_another_file_at_the_same_path() {
    let recreate = vec![
        remove("/f", Removal::File),
        put("/f", "b", Precondition::Absent),
    ];
    let rename_over = vec![rename("/g", "/f", Replacement::Posix)];
    let exchange = vec![rename("/g", "/f", Replacement::Exchange)];
    for replace in [recreate, rename_over, exchange] {
        let mut shard = shard_with(&["/f", "/g", "/h"]);
        let seen = shard.etag("/f");
        let request = shard.atomic(replace);
        shard.send(request);
        let current = shard.etag("/f");
        assert_eq!(current.version, seen.version);
        let matches = Precondition::Matches(seen);
        let is = Precondition::Is(seen.id);
        let chmod = Op::SetAttrs {
            path: path("/f"),
            precondition: matches,
            attrs: AttrChanges::mode(0),
            posix: None,
        };
        for op in [
            put("/f", "c", matches),
            remove_if("/f", matches),
            remove_if("/f", is),
            check("/f", matches),
            rename("/h", "/f", Replacement::Matching(seen)),
            chmod,
        ] {
            shard.rejected_with(op, Reason::Replaced { current });
        }
    }
}

#[test]
fn directory_is_removed_only_if_it_is_the_expected_one() {
    let mut shard = shard_with(&["/d/", "/f"]);
    let seen = Precondition::Is(shard.stat("/d").id());
    let file = Precondition::Matches(shard.etag("/f"));
    shard.rejected_with(remove_if("/d", file), Reason::IsDir);
    shard.op(rename("/d", "/e", Replacement::Never));
    shard.mkdir("/d");
    shard.rejected_with(remove_if("/d", seen), Reason::DirReplaced);
    shard.op(remove_if("/e", seen));
}

#[test]
fn check_tests_a_name_without_changing_anything() {
    let mut shard = shard_with(&["/f"]);
    let before = shard.visible();
    assert_eq!(
        shard.op(check("/f", Precondition::Any)).etag,
        shard.etag("/f")
    );
    shard.op(check("/", Precondition::Any));
    shard.op(check("/none", Precondition::Absent));
    shard.rejected_with(check("/none", Precondition::Any), Reason::NoSuchEntry);
    shard.rejected_with(check("/", Precondition::Absent), Reason::DirExists);
    assert_eq!(shard.visible(), before);
}

#[test]
fn directory_times_follow_its_names_but_not_the_contents_of_its_files() {
    let mut shard = shard_with(&["/d/", "/d/f"]);
    let times = |shard: &TestShard| {
        let attrs = shard.dir("/d").attrs;
        [attrs.mtime, attrs.ctime]
    };
    let created: [Timestamp; 2] = times(&shard);
    shard.time += 5;
    shard.put("/d/f", "x", Precondition::Matches(shard.etag("/d/f")));
    assert_eq!(times(&shard), created);
    shard.op(remove("/d/f", Removal::File));
    assert_eq!(times(&shard), [shard.wall(); 2]);
}

#[test]
fn directory_is_found_by_its_inode_until_it_is_removed() {
    let mut shard = shard_with(&["/a/b/"]);
    let dir = shard.inode("/a/b");
    let path_of = |shard: &TestShard, dir| read::dir_path(&shard.keyspace, dir).unwrap();
    assert_eq!(path_of(&shard, Inode::ROOT), Some(path("/")));
    assert_eq!(path_of(&shard, Inode(999)), None);
    shard.op(rename("/a", "/c", Replacement::Never));
    assert_eq!(path_of(&shard, dir), Some(path("/c/b")));
    shard.op(remove("/c", Removal::Tree));
    shard.op(mkdir_all("/c/b"));
    assert_eq!(path_of(&shard, dir), None);
}

#[test]
fn name_is_not_created_by_inode_at_a_path_that_is_too_long() {
    let half = format!("/{}", "x".repeat(255)).repeat(8);
    let mut shard = shard_with(&[&format!("/a{half}/"), &format!("{half}/")]);
    let dir = shard.inode(&format!("/a{half}"));
    let name = Name::parse("f").unwrap();
    let mut op = put("/f", "x", Precondition::Supersede);
    if let Op::Write(write) = &mut op {
        write.target = Target::Entry(EntryRef { dir, name });
    }
    shard.op(op.clone());
    shard.op(remove(&format!("/a{half}/f"), Removal::Tree));
    shard.purge_all();
    let to = format!("{}y", &half[..half.len() - 1]);
    shard.op(rename("/a", &to, Replacement::Never));
    shard.rejected_with(op, Reason::PathTooLong);
}

#[test]
fn shard_continues_in_its_next_range_of_ids() {
    let mut shard = TestShard::default();
    assert!(shard.header().ids.end >= 1 << 40);
    shard.edit_header(|header| header.ids.end = 3);
    // The rejection is not cached, so the same request succeeds later.
    let request = shard.request(vec![mkdir("/a"), mkdir("/b")]);
    assert_eq!(
        shard.send(request.clone()),
        [Err(Reason::OutOfIds.into()); 2]
    );
    let first = IdRange { next: 10, end: 12 };
    let second = IdRange { next: 20, end: 22 };
    shard.run_task(MaintenanceTask::AddIds(first));
    shard.run_task(MaintenanceTask::AddIds(second));
    let results = shard.send(request).into_iter();
    let ids: Vec<u64> = results.map(|result| result.unwrap().etag.id.0).collect();
    assert_eq!(ids, [2, 10]);
    // A late duplicate must not hand out the same ids again.
    shard.run_task(MaintenanceTask::AddIds(first));
    shard.rejected_with(mkdir_all("/x/y"), Reason::OutOfIds);
    shard.run_task(MaintenanceTask::AddIds(second));
    assert_eq!(shard.op(mkdir_all("/x/y")).etag.id, FileId(20));
}

#[test]
fn lost_record_is_detected_by_the_check() {
    let mut shard = TestShard::default();
    shard.mkdir("/d");
    shard.put("/d/f", "x", Precondition::Absent);
    for key in shard.keyspace.0.keys().cloned().collect::<Vec<_>>() {
        if key[0] == keys::HEADER {
            continue;
        }
        let mut corrupted = shard.keyspace.clone();
        corrupted.0.remove(&key);
        let report = crate::check::check(&corrupted).unwrap();
        assert!(
            !report.problems.is_empty(),
            "the loss of {key:?} was not detected"
        );
    }
}

#[test]
fn split_point_is_the_directory_closest_to_half() {
    let mut shard = TestShard::default();
    let split_point = |shard: &TestShard| {
        let found = read::split_point(&shard.keyspace, u64::MAX).unwrap();
        found.map(|path| path.to_string())
    };
    assert_eq!(split_point(&shard), None);
    shard.put("/file", "x", Precondition::Absent);
    assert_eq!(split_point(&shard), None, "a file cannot be a shard");
    shard.op(mkdir_all("/home/ann/photos"));
    shard.op(mkdir_all("/home/ben"));
    for number in 0..40 {
        shard.put(
            &format!("/home/ann/photos/{number}"),
            "x",
            Precondition::Absent,
        );
        shard.put(&format!("/home/ben/{number}"), "x", Precondition::Absent);
    }
    // 85 entries: all but one below /home, 42 below /home/ann, 41 in its photos, 40 below
    // /home/ben.
    assert_eq!(split_point(&shard).as_deref(), Some("/home/ann"));
    shard.mkdir("/small");
    let files = (0..900).map(|number| put(&format!("/f{number}"), "x", Precondition::Absent));
    let request = shard.atomic(files.collect());
    shard.send(request);
    assert_eq!(split_point(&shard), None, "all directories are too small");
    let found = read::split_point(&shard.keyspace, 500).unwrap().unwrap();
    assert_eq!(
        found.as_str(),
        "/home",
        "it is large enough relative to the limit"
    );
}
