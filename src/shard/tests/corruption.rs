//! Tests that fsck detects each kind of corruption by its specific check, even if all checksums
//! match.

use crate::check::check;
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::schema::records::{
    Deleted, DirRecord, Entry, IdRange, Page, Reference, Upload, decode, encode,
};
use crate::schema::versioning::VersionStats;
use crate::state::dir_delta::{DirDelta, attrs_hash};
use crate::state::subtree::{DIR_ROWS, DirRow, TABLES, is_content};
use crate::testing::{TestShard, mkdir, path, remove, set_attrs};
use crate::tests::content_support::{CHUNK, append, chunks, data, hash, stage};
use bytes::Bytes;
use dfs_core::types::{
    BlobId, Content, Extent, FileInfo, FileVersion, Inode, Name, Pages, PinId, Precondition,
    RecursiveStats, Revision, Timestamp, Uid,
};
use dfs_proto::{AttrChanges, Op, Removal, XattrChange};
use dfs_store::record::record_hash;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Builds a valid shard with every kind of record.
fn valid_shard() -> TestShard {
    let mut shard = TestShard::default();
    for at in ["/d", "/d/sub", "/e", "/gone"] {
        shard.mkdir(at);
    }
    for at in ["/d/f", "/d/sub/g", "/gone/h"] {
        shard.put(at, "one", Precondition::Absent);
        for text in ["two", "three", "four"] {
            shard.overwrite(at, text);
        }
    }
    shard.put("/d/empty", "", Precondition::Absent);
    shard.op(append("/d/big", data(chunks(0..1))));
    shard.op(append("/d/indexed", data(chunks(1..3))));
    shard.op(append("/d/indexed", data(chunks(3..4))));
    let name = "user.a".to_owned();
    let value = "1".into();
    let xattr = AttrChanges {
        xattrs: Some(Box::new(XattrChange::Set { name, value })),
        ..AttrChanges::default()
    };
    shard.op(set_attrs("/d/sub", xattr));
    let [kept, aborted] = [1, 2].map(|id| shard.start_upload("/d/up", id));
    shard.op(stage(&kept, 0, chunks(10..11)));
    shard.op(stage(&aborted, 0, chunks(11..12)));
    shard.op(Op::Abort(aborted));
    shard.op(remove("/gone", Removal::Tree));
    shard.run_task(MaintenanceTask::Pin {
        inode: shard.inode("/d/big"),
        version: FileVersion(1),
        pin: PinId([1; 16]),
        user: Uid(1),
        release: false,
    });
    shard
}

fn name(text: &str) -> Name {
    Name::parse(text).unwrap()
}

fn entry_key(shard: &TestShard, at: &str) -> Bytes {
    let parent = path(at).parent().unwrap();
    let name = path(at).name().unwrap();
    keys::entry(shard.inode(parent.as_str()), &name)
}

/// Returns a copy of the shard with one record changed.
fn changed<T: Serialize + DeserializeOwned>(
    shard: &TestShard,
    key: Bytes,
    change: impl FnOnce(&mut T),
) -> TestShard {
    let mut record = decode(&shard.keyspace.0[&key]).unwrap();
    change(&mut record);
    let mut shard = shard.clone();
    shard.keyspace.0.insert(key, encode(&record));
    shard
}

fn changed_file(shard: &TestShard, at: &str, change: impl FnOnce(&mut FileInfo)) -> TestShard {
    changed(shard, entry_key(shard, at), |entry| match entry {
        Entry::File { file, .. } => change(file),
        _ => panic!("{at} is not a file"),
    })
}

fn without(shard: &TestShard, key: &Bytes) -> TestShard {
    let mut shard = shard.clone();
    shard.keyspace.0.remove(key).unwrap();
    shard
}

fn inline_blob(shard: &TestShard, at: &str) -> BlobId {
    match shard.file(at).content {
        Content::Inline(id) => id,
        other => panic!("{at} is not inline: {other:?}"),
    }
}

/// Recomputes the recursive stats and checksums of a directory and its subtree.
fn recompute(shard: &mut TestShard, inode: Inode) -> DirDelta {
    let mut record: DirRecord = decode(&shard.keyspace.0[&keys::dir(inode)]).unwrap();
    (record.stats, record.checksum) = Default::default();
    record.attrs.extensions.take::<VersionStats>();
    let mut delta = DirDelta::checksum(attrs_hash(inode, &mut record));
    let mut rows = shard.keyspace.0.clone();
    rows.retain(|key, _| DIR_ROWS.contains(&key[0]) && keys::inode_of(key).unwrap() == inode);
    let mut below = |entry: &Entry| match entry {
        Entry::Dir { inode, .. } => recompute(shard, *inode),
        leaf => DirDelta::of_leaf(leaf),
    };
    for (key, value) in rows {
        delta = delta.plus(DirDelta::checksum(record_hash(&key, &value)));
        match DirRow::decode(&key, &value).unwrap() {
            DirRow::Entry(entry) => delta = delta.plus(below(&entry)),
            DirRow::Deleted(row) => {
                delta = delta.plus(DirDelta::checksum(below(&row.entry).checksum));
            }
            DirRow::Upload(row) => delta = delta.plus(DirDelta::of_upload(&row)),
        }
    }
    delta.add_to(&mut record);
    shard.keyspace.0.insert(keys::dir(inode), encode(&record));
    DirDelta::of_dir(&record)
}

/// Recomputes all checksums and counters, then runs the check.
fn problems(mut shard: TestShard) -> Vec<String> {
    recompute(&mut shard, Inode::ROOT);
    let all = shard.keyspace.0.iter();
    let contents = all.filter(|(key, _)| TABLES.contains(&key[0]) && is_content(key));
    let hashes = contents.map(|(key, value)| record_hash(key, value));
    let counters = (
        hashes.fold(0, u64::wrapping_add),
        shard.keys(keys::DELETED).len() as u64,
    );
    shard.edit_header(|header| (header.content_checksum, header.deletions) = counters);
    check(&shard.keyspace).unwrap().problems
}

/// Asserts that the check reports exactly these problems, in this order.
#[track_caller]
fn assert_problems(shard: TestShard, expected: &[&str]) {
    let problems = problems(shard);
    let fits = problems
        .iter()
        .zip(expected)
        .all(|(is, part)| is.contains(part));
    assert!(fits && problems.len() == expected.len(), "{problems:#?}");
}

#[track_caller]
fn assert_among_problems(shard: TestShard, expected: &[&str]) {
    let problems = problems(shard);
    let is_found = |part: &&str| problems.iter().any(|is| is.contains(part));
    assert!(expected.iter().all(is_found), "{problems:#?}");
}

#[test]
fn valid_state_has_no_problems() {
    assert_problems(valid_shard(), &[]);
}

#[test]
fn loss_of_any_record_is_reported() {
    let mut shard = valid_shard();
    shard.add_snapshot_records();
    for table in TABLES.into_iter().chain([keys::PINS]) {
        assert!(!shard.keys(table).is_empty(), "table {table}");
        for key in shard.keys(table) {
            let report = check(&without(&shard, &key).keyspace).unwrap();
            assert!(!report.problems.is_empty(), "{key:?}");
        }
    }
}

#[test]
fn unreachable_directory_is_reported() {
    let shard = valid_shard();
    let lost = format!("records of directory {} are unreachable", shard.inode("/e"));
    assert_problems(without(&shard, &entry_key(&shard, "/e")), &[&lost]);
}

#[test]
fn detached_directory_cycle_is_reported() {
    let shard = valid_shard();
    let top = shard.inode("/d");
    let sub = shard.inode("/d/sub");
    let mut cyclic = changed(&shard, keys::dir(top), |dir: &mut DirRecord| {
        dir.parent = sub
    });
    let link = cyclic.keyspace.0.remove(&entry_key(&shard, "/d")).unwrap();
    cyclic.keyspace.0.insert(keys::entry(sub, &name("d")), link);
    let [top, sub] = [top, sub].map(|dir| format!("records of directory {dir} are unreachable"));
    assert_among_problems(cyclic, &[&top, &sub]);
}

#[test]
fn records_of_a_missing_owner_are_reported() {
    let shard = valid_shard();
    let inode = shard.inode("/d/f");
    let blob = inline_blob(&shard, "/d/f");
    let versions = format!("old versions of file {inode} are unreachable");
    let blob = format!("records of blob {blob} are unreachable");
    assert_among_problems(
        without(&shard, &entry_key(&shard, "/d/f")),
        &[&versions, &blob],
    );
    let big = entry_key(&shard, "/d/big");
    let upload = shard.keys(keys::UPLOADS).remove(0);
    for owner in [big, upload, shard.keys(keys::RELEASED).remove(0)] {
        assert_problems(
            without(&shard, &owner),
            &["records of page", "references of page"],
        );
    }
}

#[test]
fn missing_records_of_a_file_are_reported() {
    let shard = valid_shard();
    let xattrs = shard.dir("/d/sub").attrs.xattrs.unwrap();
    for blob in [inline_blob(&shard, "/d/f"), xattrs] {
        let missing = format!("blob {blob} is missing");
        assert_problems(without(&shard, &keys::blob(blob)), &[&missing]);
    }
    let page = shard.page_ids("/d/big")[0];
    let reference = keys::reference(&hash(0).into(), page);
    let missing = format!("references of page {page} are missing");
    assert_problems(without(&shard, &reference), &[&missing]);
    let orphan = format!("references of page {page} are unreachable");
    let missing = format!("page {page} is missing");
    assert_problems(without(&shard, &keys::page(page)), &[&missing, &orphan]);
}

#[test]
fn gap_in_versions_is_reported() {
    let shard = valid_shard();
    let inode = shard.inode("/d/f");
    let missing = format!("version 2 of file {inode} is missing");
    let key = keys::version(inode, FileVersion(2));
    assert_problems(without(&shard, &key), &[&missing, "are unreachable"]);
}

#[test]
fn totals_that_differ_from_the_content_are_reported() {
    let shard = valid_shard();
    for at in ["/d/big", "/d/indexed", "/d/f", "/d/empty"] {
        let size = shard.file(at).size;
        let expected = format!("has {} bytes, but its content adds up to {size}", size + 1);
        assert_problems(
            changed_file(&shard, at, |file| file.size += 1),
            &[&expected],
        );
    }
    let more_holes = |file: &mut FileInfo| match &mut file.content {
        Content::Paged(Pages::One(page)) => page.hole_bytes += 1,
        Content::Paged(Pages::Index { hole_bytes, .. }) => *hole_bytes += 1,
        _ => panic!("not paged"),
    };
    assert_problems(
        changed_file(&shard, "/d/big", more_holes),
        &["wrong totals for page"],
    );
    let index = changed_file(&shard, "/d/indexed", more_holes);
    assert_problems(index, &["does not match its index"]);
    let key = shard.keys(keys::UPLOADS).remove(0);
    let upload = changed(&shard, key, |upload: &mut Upload| upload.size = 1);
    assert_problems(
        upload,
        &[&format!("has 1 bytes, but its content adds up to {CHUNK}")],
    );
}

#[test]
fn invalid_page_and_wrong_reference_are_reported() {
    let shard = valid_shard();
    let page = shard.page_ids("/d/big")[0];
    let empty_hole = |page: &mut Page| page.extents.push((Extent::Hole(0), Uid(0)));
    let invalid = changed(&shard, keys::page(page), empty_hole);
    assert_problems(invalid, &["has an invalid extent", "wrong totals"]);
    let key = keys::reference(&hash(0).into(), page);
    let forged = changed(&shard, key, |row: &mut Reference| {
        row.known_to = Some(Uid(5))
    });
    assert_problems(forged, &["references of some page differ"]);
}

#[test]
fn subdirectories_beyond_the_read_ahead_are_checked() {
    let mut shard = TestShard::default();
    let paths = (0..150).flat_map(|at| [format!("/{at}"), format!("/{at}/below")]);
    let request = shard.request(paths.map(|at| mkdir(&at)).collect());
    shard.send(request);
    assert_eq!(check(&shard.keyspace).unwrap().dirs, 301);
    let lost = shard.inode("/99/below");
    let found = check(&without(&shard, &keys::dir(lost)).keyspace)
        .unwrap()
        .problems;
    let missing = format!("the record of directory {lost} is missing");
    assert!(found.contains(&missing), "{found:#?}");
}

#[test]
fn wrong_stats_and_checksums_are_reported_at_any_depth() {
    let shard = valid_shard();
    let fields: [fn(&mut DirRecord) -> &mut u64; 10] = [
        |dir| &mut dir.stats.entries,
        |dir| &mut dir.stats.bytes,
        |dir| &mut dir.stats.junctions,
        |dir| &mut dir.stats.files,
        |dir| &mut dir.stats.dirs,
        |dir| &mut dir.stats.owner_sum,
        |dir| &mut dir.stats.uploads,
        |dir| &mut dir.stats.leases,
        |dir| &mut dir.stats.implicit_dirs,
        |dir| &mut dir.checksum,
    ];
    assert_eq!(
        size_of::<RecursiveStats>(),
        (fields.len() - 1) * size_of::<u64>()
    );
    for inode in ["/d", "/d/sub", "/e"].map(|at| shard.inode(at)) {
        for field in fields {
            let wrong = changed(&shard, keys::dir(inode), |dir| *field(dir) ^= 1);
            let found = check(&wrong.keyspace).unwrap().problems;
            // The parent directory mismatches as well.
            assert_eq!(found.len(), 2, "{found:#?}");
            assert!(
                found[0].contains(&format!("directory {inode}")),
                "{found:#?}"
            );
        }
    }
}

#[test]
fn bounds_that_do_not_cover_a_subtree_are_reported() {
    let shard = valid_shard();
    let changes: [fn(&mut DirRecord); 3] = [
        |dir| dir.newest.mtime = Timestamp::default(),
        |dir| dir.newest.revision = Revision(1),
        |dir| dir.newest.revision = Revision(1_000),
    ];
    for (change, expected) in changes.into_iter().zip(["newer", "newer", "future"]) {
        let wrong = changed(&shard, keys::dir(Inode::ROOT), change);
        let found = check(&wrong.keyspace).unwrap().problems;
        assert!(
            found.len() == 1 && found[0].contains(expected),
            "{found:#?}"
        );
    }
}

#[test]
fn id_that_would_be_allocated_again_is_reported() {
    let mut shard = valid_shard();
    let page = shard.page_ids("/d/big")[0];
    shard.edit_header(|header| {
        let next = page.0;
        let end = page.0 + 1;
        header.next_ids = Some(IdRange { next, end });
    });
    assert_problems(shard, &[&format!("id {page} is in use")]);
}

#[test]
fn file_linked_twice_is_reported() {
    let mut shard = valid_shard();
    // An empty file has no content record that the walk would reach twice.
    let file = shard.keyspace.0[&entry_key(&shard, "/d/empty")].clone();
    let twice = format!("inode {} is linked in two places", shard.inode("/d/empty"));
    shard.keyspace.0.insert(entry_key(&shard, "/e/again"), file);
    assert_problems(shard, &["longer path", &twice]);
}

#[test]
fn directory_linked_twice_is_reported() {
    let mut shard = valid_shard();
    let parent = shard.inode("/d");
    let sub = shard.inode("/d/sub");
    let link = shard.keyspace.0[&entry_key(&shard, "/d/sub")].clone();
    shard.keyspace.0.insert(entry_key(&shard, "/e/sub"), link);
    let misplaced = format!("directory {sub} records parent {parent}");
    let twice = format!("inode {sub} is linked in two places");
    assert_problems(shard, &["longer path", &misplaced, &twice]);
}

#[test]
fn directory_both_linked_and_deleted_is_reported() {
    let mut shard = valid_shard();
    let mut row: Deleted = decode(&shard.keyspace.0[&shard.keys(keys::DELETED)[0]]).unwrap();
    row.entry = decode(&shard.keyspace.0[&entry_key(&shard, "/e")]).unwrap();
    let key = keys::deleted(Inode::ROOT, &name("e"), 0);
    shard.keyspace.0.insert(key, encode(&row));
    let twice = format!("inode {} is linked in two places", shard.inode("/e"));
    assert_among_problems(shard, &[&twice]);
}

#[test]
fn content_with_two_owners_is_reported() {
    let shard = valid_shard();
    for (at, table) in [("/d/f", "blob"), ("/d/big", "page")] {
        let owner = shard.file(at);
        let twice = changed_file(&shard, "/d/empty", |file| {
            file.size = owner.size;
            file.content = owner.content;
        });
        assert_among_problems(twice, &[&format!("records of {table}"), "have two owners"]);
    }
}

#[test]
fn path_beyond_the_recorded_bounds_is_detected() {
    let shard = valid_shard();
    let changes: [fn(&mut DirRecord); 2] = [|dir| dir.reach.depth -= 1, |dir| dir.reach.bytes -= 1];
    for at in ["/", "/d/sub"] {
        for change in changes {
            let wrong = changed(&shard, keys::dir(shard.inode(at)), change);
            let found = check(&wrong.keyspace).unwrap().problems;
            assert!(
                found.len() == 1 && found[0].contains("longer path"),
                "{found:#?}"
            );
        }
    }
}
