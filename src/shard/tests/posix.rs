//! The operations of a mount: expected ids, generations, discarded versions and the owner's rights.
//! Each step also checks all records.

use crate::read::{self, UserView};
use crate::testing::{
    TestShard, ann, bob, mkdir, mkdir_all, path, put, remove, rename, set_attrs, write,
};
use crate::tests::content_support::{CHUNK, append, chunks, data, keeping, replace, reserve};
use crate::tests::lease_support::set_range;
use bytes::Bytes;
use dfs_core::error::{Invalid, Reason};
use dfs_core::types::Precondition::{Absent, Any, Is, Supersede};
use dfs_core::types::{ETag, FileId, Generation, Replacement, Special, Timestamp};
use dfs_proto::{AttrChanges, Body, Edit, Effect, Op, PosixAttrs, PosixOptions};
use dfs_proto::{RangeMode, Removal};

fn posix(op: Op) -> Op {
    op.posix(PosixOptions::default())
}

fn in_dir(dir: FileId, op: Op) -> Op {
    op.posix(PosixOptions {
        dir: Some(dir),
        ..PosixOptions::default()
    })
}

fn discarding(etag: ETag, op: Op) -> Op {
    op.posix(PosixOptions {
        discards: Some(etag),
        ..PosixOptions::default()
    })
}

fn add_line(at: &str) -> Op {
    append(at, Bytes::from_static(b"line\n").into())
}

#[test]
fn options_are_rejected_where_no_system_call_has_them() {
    let mut shard = TestShard::default();
    shard.mkdir("/b");
    shard.put("/b/f", "x", Absent);
    let as_object = Replacement::Object {
        bucket_depth: 1,
        source: Any,
        target: Supersede,
    };
    for op in [mkdir_all("/b/d/e"), rename("/b/f", "/b/g", as_object)] {
        shard.rejected_with(posix(op.clone()), Reason::Invalid(Invalid::Payload));
        shard.op(op);
    }
}

#[test]
fn nothing_happens_in_a_directory_that_has_taken_the_name() {
    let mut shard = TestShard::default();
    let dir = shard.mkdir("/d").etag.id;
    let ops = |at: &str| {
        let file = format!("{at}/f");
        let other = format!("{at}/g");
        [
            mkdir(&format!("{at}/sub")),
            put(&file, "x", Absent),
            rename(&file, &other, Replacement::Posix),
            remove(&other, Removal::File),
        ]
    };
    shard.op(rename("/d", "/moved", Replacement::Never));
    for op in ops("/d") {
        shard.rejected_with(in_dir(dir, op), Reason::StalePath);
    }
    shard.mkdir("/d");
    shard.put("/d/g", "other", Absent);
    for op in ops("/d") {
        shard.rejected_with(in_dir(dir, op), Reason::StalePath);
    }
    for op in ops("/moved") {
        shard.op(in_dir(dir, op));
    }
    let missing = in_dir(dir, remove("/moved/g", Removal::File));
    shard.rejected_with(missing, Reason::NoSuchEntry);
}

#[test]
fn a_stale_path_is_reported_before_a_denial_or_a_lost_lease() {
    let mut shard = TestShard::default();
    let id = shard.put("/f", "x", Absent).etag.id;
    let token = shard.hold(set_range(("/f", id), 1, 0..1, Some(RangeMode::Exclusive)));
    let commit = posix(put("/f", "y", shard.current("/f")));
    shard.op(rename("/f", "/g", Replacement::Never));
    let mut other = shard.clone();
    other.user = bob();
    other.put("/f", "private", Absent);
    other.user = ann();
    for mut shard in [shard, other] {
        let rejection = shard.try_with(&token, commit.clone()).unwrap_err();
        assert_eq!(rejection.reason, Reason::StalePath);
    }
}

#[test]
fn the_result_has_the_attributes_that_a_stat_shows() {
    let mut shard = TestShard::default();
    let none = Generation::default();
    for op in [mkdir("/d"), set_attrs("/d", AttrChanges::mode(0o2750))] {
        shard.time += 1;
        let effect = shard.op(posix(op)).effect;
        let attrs = PosixAttrs::new(&shard.dir("/d").attrs, 0, none);
        assert_eq!((effect, attrs.ctime), (Effect::Attrs(attrs), shard.wall()));
    }
    // The last one changes nothing but the ctime.
    let chmod = set_attrs("/d/f", AttrChanges::mode(0o644));
    for op in [put("/d/f", "x", Absent), add_line("/d/f"), chmod] {
        shard.time += 1;
        let effect = shard.op(posix(op)).effect;
        let file = shard.file("/d/f");
        let attrs = PosixAttrs::new(&file.attrs, file.size, file.generation());
        assert_eq!((effect, attrs.ctime), (Effect::Attrs(attrs), shard.wall()));
    }
    shard.time += 1;
    let effect = shard.op(posix(remove("/d/f", Removal::File))).effect;
    assert_eq!(effect, Effect::ChangedAt(shard.dir("/d").attrs.mtime));
}

#[test]
fn only_a_replacement_starts_a_generation() {
    let mut shard = TestShard::default();
    let generation = |shard: &TestShard| shard.file("/f").generation().version.0;
    let keeping = PosixOptions {
        keeps_generation: true,
        ..PosixOptions::default()
    };
    shard.put("/f", "1", Absent);
    shard.op(add_line("/f"));
    shard.op(shard.edit("/f", vec![Edit::Truncate(0)]));
    shard.op(put("/f", "4", shard.current("/f")).posix(keeping));
    assert_eq!(generation(&shard), 1);
    shard.overwrite("/f", "5");
    shard.op(add_line("/f"));
    assert_eq!(generation(&shard), 5);
    shard.op(write("/f", Body::Special(Special::Fifo), shard.current("/f")).posix(keeping));
    assert_eq!(generation(&shard), 7);
    shard.op(put("/f", "8", shard.current("/f")).posix(keeping));
    assert_eq!(generation(&shard), 8);
}

#[test]
fn the_commits_of_two_writers_do_not_push_out_the_history() {
    let mut shard = keeping(3);
    shard.op(replace("/f", data(chunks(0..300)), Absent));
    let edit = |shard: &TestShard, number: u64| {
        let offset = number * 29 * CHUNK;
        let data = data(chunks(1_000 + number..1_001 + number));
        shard.edit("/f", vec![Edit::Write { offset, data }])
    };
    let mut last = [0, 1].map(|number| shard.op(edit(&shard, number)).etag);
    for number in 2..10 {
        let own = &mut last[number as usize % 2];
        *own = shard.op(discarding(*own, edit(&shard, number))).etag;
    }
    assert_eq!(shard.kept_versions("/f"), [11, 10, 1]);
    shard.time += 3_600_000;
    shard.drop_released();
    assert_eq!(shard.extents("/f", Some(1)), chunks(0..300));
    assert!((1_000..1_010).all(|number| shard.refers_to(number)));
}

#[test]
fn a_discarded_version_stays_readable_for_a_while() {
    let mut shard = keeping(3);
    let first = shard.op(replace("/f", data(chunks(0..1)), Absent)).etag;
    let offset = 0;
    let data = data(chunks(1..2));
    let edit = shard.edit("/f", vec![Edit::Write { offset, data }]);
    shard.op(discarding(first, edit));
    shard.drop_released();
    assert_eq!(shard.kept_versions("/f"), [2]);
    assert!(shard.refers_to(0));
    shard.time += 3_600_000;
    shard.drop_released();
    assert!(!shard.refers_to(0));
}

#[test]
fn only_a_recent_version_of_the_caller_that_was_not_replaced_is_discarded() {
    let mut start = keeping(3);
    let empty = start.put("/f", "", Absent).etag;
    start.op(set_attrs("/f", AttrChanges::mode(0o666)));
    let own = put("/f", "own", start.current("/f"));
    let own = start.op(discarding(empty, own)).etag;
    assert_eq!(start.kept_versions("/f"), [2]);

    let id = FileId(own.id.0 + 1);
    for (user, later_ms, op) in [
        (bob(), 0, discarding(own, add_line("/f"))),
        (ann(), 3_600_000, discarding(own, add_line("/f"))),
        (ann(), 0, discarding(own, put("/f", "new", Supersede))),
        (
            ann(),
            0,
            discarding(own, put("/f", "new", start.current("/f"))),
        ),
        (ann(), 0, discarding(ETag { id, ..own }, add_line("/f"))),
        (ann(), 0, discarding(empty, add_line("/f"))),
    ] {
        let mut shard = start.clone();
        shard.user = user;
        shard.time += later_ms;
        shard.op(op.clone());
        assert_eq!(shard.kept_versions("/f"), [3, 2], "{op:?}");
    }
}

#[test]
fn only_the_owner_overrides_the_mode() {
    let mut shard = TestShard::default();
    let id = shard.put("/f", "x", Absent).etag.id;
    shard.op(set_attrs("/f", AttrChanges::mode(0)));
    for op in [add_line("/f"), reserve("/f", 1, Is(id))] {
        shard.rejected_with(op.clone(), Reason::NoWritePermission);
        shard.user = bob();
        shard.rejected_with(posix(op.clone()), Reason::NoWritePermission);
        shard.user = ann();
        shard.op(posix(op));
    }
    let ann = ann();
    let bob = bob();
    let at = path("/f");
    let [owner, other] = [&ann, &bob].map(|user| UserView::new(&shard.keyspace, user));
    assert!(owner.resolve(&at, None).is_err());
    let denied = other.resolve_as_owner(&at, None).unwrap_err();
    assert!(denied.is(Reason::NoReadPermission));
    let resolved = owner.resolve_as_owner(&at, None);
    assert_eq!(resolved, read::resolve(&shard.keyspace, &at, None));
}

#[test]
fn a_writer_may_touch_a_file_but_not_choose_its_time() {
    let mut shard = TestShard::default();
    shard.put("/f", "x", Absent);
    let times = AttrChanges {
        mtime: Some(Timestamp::MIN),
        atime: Some(Timestamp::MIN),
        ..AttrChanges::default()
    };
    let touch = set_attrs("/f", times.clone()).posix(PosixOptions {
        touch: true,
        ..PosixOptions::default()
    });
    shard.user = bob();
    shard.rejected_with(touch.clone(), Reason::NoWritePermission);
    shard.user = ann();
    shard.op(set_attrs("/f", AttrChanges::mode(0o666)));
    shard.user = bob();
    shard.time = 9;
    shard.rejected_with(posix(set_attrs("/f", times)), Reason::NotOwner);
    shard.op(touch);
    assert_eq!(shard.file("/f").attrs.mtime, shard.wall());
}

#[test]
fn the_links_of_a_directory_are_exact_or_unknown() {
    let mut shard = TestShard::default();
    let mut links = Vec::new();
    for at in ["/d", "/d/a", "/d/a/b"] {
        shard.mkdir(at);
        links.push(shard.dir("/d").links());
    }
    assert_eq!(links, [Some(2), Some(3), None]);
}
