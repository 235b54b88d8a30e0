//! Puts, deletes, markers, renames and buckets within one shard.

use super::{
    bucket, checksum, delete, on_key, put_marker, put_object, rename_object, reserve_object,
};
use crate::read;
use crate::testing::{
    TestShard, admin, ann, bob, mkdir, path, remove, set_attrs, set_policy, undelete, write,
};
use crate::tests::content_support::keeping;
use crate::tests::lease_support::acquire;
use dfs_core::error::{Code, Invalid, Reason};
use dfs_core::types::DirOrigin::{Implicit, Marker, Plain};
use dfs_core::types::Precondition::{
    Absent, Any, Exists, Is, MarkerUnchanged, Matches, MatchesS3, Supersede,
};
use dfs_core::types::{Gid, ImportedFrom, Kind, OverwriteRule, Policy, Special, Timestamp, Xattrs};
use dfs_proto::ObjectStep::{DeleteBucket, DeleteDirMarker, MakeImplicit, PutDirMarker};
use dfs_proto::{AttrChanges, Body, Effect, LockScope, Op, Removal, SourceAttrs, XattrChange};

fn link(at: &str) -> Op {
    write(at, Body::Special(Special::Symlink("x".into())), Absent)
}

#[test]
fn a_put_creates_its_ancestors_but_never_its_bucket() {
    let mut shard = TestShard::default();
    let missing = Reason::NoSuchAncestor { depth: 1 };
    for op in [
        put_object("/b/d/f", "x", Supersede),
        reserve_object("/b/d/f"),
        put_marker("/b/d", Supersede),
        delete("/b/d/f", Any, None),
        on_key("/b/d", DeleteDirMarker),
    ] {
        shard.rejected_with(op, missing);
    }
    shard.rejected_with(
        put_object("/b", "x", Supersede),
        Reason::Invalid(Invalid::Key),
    );
    shard.mkdir("/b");
    shard.op(put_object("/b/d/e/f", "text", Absent));
    assert_eq!(shard.text("/b/d/e/f"), "text");
    assert_eq!(
        shard.file("/b/d/e/f").attrs.extensions.get(),
        Some(checksum("text"))
    );
    assert_eq!(
        read::xattrs(&shard.keyspace, &path("/b/d/e/f")).unwrap().0["user.text"],
        "text"
    );
    assert_eq!(
        ["/b", "/b/d", "/b/d/e"].map(|at| shard.origin(at).unwrap()),
        [Plain, Implicit, Implicit]
    );
    assert_eq!(shard.dir("/b").stats.visible_entries(), 1);
}

#[test]
fn a_rejected_put_leaves_no_ancestors() {
    let mut shard = bucket();
    shard.rejected_with(
        put_object("/b/d/e/f", "x", Exists),
        Reason::ExpectedFileGone,
    );
    shard.rejected_with(put_object("/b/d/.snap", "x", Absent), Reason::ReservedName);
    // The directories that were rolled back are not remembered within the request either.
    let ops = vec![
        put_object("/b/d/f", "x", Exists),
        put_object("/b/d/f", "y", Absent),
    ];
    let request = shard.request(ops);
    assert!(matches!(shard.send(request)[..], [Err(_), Ok(_)]));
    assert_eq!(shard.text("/b/d/f"), "y");
}

#[test]
fn conditions_are_decided_at_the_commit() {
    let mut shard = bucket();
    let current = shard.op(put_object("/b/f", "1", Absent)).etag;
    shard.rejected_with(
        put_object("/b/f", "2", Absent),
        Reason::FileExists { current },
    );
    let other = MatchesS3(checksum("0"));
    let mismatch = Reason::VersionMismatch { current };
    shard.rejected_with(put_object("/b/f", "2", other), mismatch);
    shard.rejected_with(delete("/b/f", other, None), mismatch);
    shard.rejected_with(rename_object("/b/f", "/b/d/g", other, Absent), mismatch);
    shard.rejected_with(put_object("/b/f", "2", Any), Reason::PreconditionRequired);
    shard.op(put_object("/b/f", "2", MatchesS3(checksum("1"))));
    shard.op(put_object("/b/f", "3", Exists));
    let differs = |text| dfs_core::types::Precondition::DiffersFromS3(checksum(text));
    let current = shard.op(put_object("/b/g", "1", differs("1"))).etag;
    let mismatch = Reason::VersionMismatch { current };
    shard.rejected_with(put_object("/b/g", "2", differs("1")), mismatch);
    shard.rejected_with(delete("/b/g", Absent, None), Reason::FileExists { current });
    shard.op(put_object("/b/g", "2", differs("0")));
    shard.op(delete("/b/f", MatchesS3(checksum("3")), None));
    shard.op(undelete("/b/f"));
    assert_eq!(shard.kept_versions("/b/f"), [3, 2, 1]);
}

#[test]
fn attributes_that_were_read_are_not_written_over_newer_ones() {
    let tag = |at: &str| {
        let xattrs = Some(Box::new(XattrChange::Set {
            name: "user.s3.new".into(),
            value: "1".into(),
        }));
        let changes = AttrChanges {
            xattrs,
            ..AttrChanges::default()
        };
        set_attrs(at, changes)
    };
    let mut shard = bucket();
    let current = shard.op(put_object("/b/f", "1", Absent)).etag;
    let seen = shard.file("/b/f").unchanged();
    shard.op(tag("/b/f"));
    let mismatch = Reason::VersionMismatch { current };
    shard.rejected_with(put_object("/b/f", "1", seen), mismatch);
    let seen = shard.file("/b/f").unchanged();
    shard.op(put_object("/b/f", "1", seen));

    shard.op(put_marker("/b/d", Absent));
    let seen = MarkerUnchanged(shard.dir("/b/d").attrs.xattrs);
    shard.op(tag("/b/d"));
    shard.rejected_with(put_marker("/b/d", seen), Reason::DirReplaced);
    let seen = MarkerUnchanged(shard.dir("/b/d").attrs.xattrs);
    shard.op(put_marker("/b/d", seen));
    shard.rejected_with(put_marker("/b/e", seen), Reason::ExpectedFileGone);
}

#[test]
fn a_version_that_was_replaced_unseen_is_kept() {
    for precondition in [Supersede, Exists] {
        let mut shard = keeping(0);
        shard.mkdir("/b");
        shard.op(put_object("/b/f", "1", Absent));
        shard.op(put_object("/b/f", "2", precondition));
        assert_eq!(shard.kept_versions("/b/f"), [2, 1]);
        let conditional = Policy {
            overwrite: Some(OverwriteRule::Conditional),
            ..Policy::default()
        };
        shard.op(set_policy("/b", conditional));
        shard.op(put_object("/b/g", "3", Supersede));
        for op in [
            put_object("/b/f", "3", precondition),
            rename_object("/b/g", "/b/f", Any, precondition),
        ] {
            shard.rejected_with(op, Reason::PreconditionRequired);
        }
    }
}

#[test]
fn an_object_replaces_only_a_directory_that_holds_nothing_visible() {
    let occupants = [
        put_object("/b/d/e/f", "x", Absent),
        put_marker("/b/d/e/m", Absent),
        put_marker("/b/d", Absent),
        mkdir("/b/d/e/plain"),
        link("/b/d/e/link"),
        reserve_object("/b/d/e/large"),
    ];
    let replacements = || {
        let rename = rename_object("/b/source", "/b/d", Any, Absent);
        [
            put_object("/b/d", "new", Absent),
            reserve_object("/b/d"),
            rename,
        ]
    };
    let mut hidden = bucket();
    hidden.op(put_object("/b/source", "new", Absent));
    hidden.leave_hidden("/b/d/e/old");
    for occupant in occupants {
        let mut shard = hidden.clone();
        shard.op(occupant);
        for op in replacements() {
            shard.rejected_with(op, Reason::IsDir);
        }
    }
    let mut locked = hidden.clone();
    locked.hold(acquire("/b/d/e/name", LockScope::Name, 1));
    locked.rejected_with(put_object("/b/d", "new", Absent), Reason::IsDir);
    for op in replacements() {
        let mut shard = hidden.clone();
        shard.op(op);
        assert_eq!(shard.origin("/b/d"), None);
    }
    // What was deleted in it can still be restored.
    hidden.op(put_object("/b/d", "new", Absent));
    hidden.op(rename_object("/b/d", "/b/away", Any, Absent));
    hidden.op(undelete("/b/d"));
    hidden.op(undelete("/b/d/e/old"));
}

#[test]
fn deleting_what_is_no_object_succeeds_and_does_nothing() {
    let mut shard = bucket();
    shard.op(put_object("/b/d/f", "x", Absent));
    shard.op(put_marker("/b/empty", Absent));
    shard.op(link("/b/link"));
    let before = shard.visible();
    for at in [
        "/b/d",
        "/b/empty",
        "/b/link",
        "/b/none",
        "/b/none/f",
        "/b/d/f/below",
    ] {
        for precondition in [Any, Exists] {
            assert_eq!(
                shard.op(delete(at, precondition, None)).effect,
                Effect::Unchanged
            );
        }
    }
    for at in ["/b/d", "/b/d/f", "/b/none", "/b/none/d"] {
        assert_eq!(
            shard.op(on_key(at, DeleteDirMarker)).effect,
            Effect::Unchanged
        );
    }
    assert_eq!(shard.visible(), before);
}

#[test]
fn deleting_a_marker_never_removes_what_is_below() {
    let mut shard = bucket();
    shard.op(put_object("/b/d/f", "x", Absent));
    shard.rejected_with(put_marker("/b/d", Exists), Reason::ExpectedFileGone);
    shard.op(put_marker("/b/d", Absent));
    shard.rejected_with(put_marker("/b/d", Absent), Reason::DirExists);
    assert_eq!(
        shard.op(put_marker("/b/d", Supersede)).effect,
        Effect::Unchanged
    );
    shard.rejected_with(
        put_marker("/b/d/f", Supersede),
        Reason::NotDir { kind: Kind::File },
    );
    assert_eq!(shard.origin("/b/d"), Some(Marker));
    shard.op(on_key("/b/d", DeleteDirMarker));
    assert_eq!(shard.origin("/b/d"), Some(Implicit));
    assert_eq!(shard.text("/b/d/f"), "x");

    shard.op(put_marker("/b/x/y/z", Supersede));
    shard.op(on_key("/b/x/y/z", DeleteDirMarker));
    assert_eq!(shard.names("/b"), ["d"]);
}

#[test]
fn a_bucket_is_deleted_only_without_keys() {
    let mut shard = bucket();
    shard.leave_hidden("/b/d/e/f");
    shard.op(reserve_object("/b/d/large"));
    for key in [
        put_object("/b/d/e/g", "x", Absent),
        put_marker("/b/d/e", Absent),
    ] {
        let mut shard = shard.clone();
        shard.op(key);
        shard.rejected_with(on_key("/b", DeleteBucket), Reason::NotEmpty { entries: 1 });
    }
    shard.op(on_key("/b", DeleteBucket));
    shard.rejected_with(on_key("/b", DeleteBucket), Reason::NoSuchEntry);
    shard.put("/b", "a file", Absent);
    shard.rejected_with(
        on_key("/b", DeleteBucket),
        Reason::NotDir { kind: Kind::File },
    );
}

#[test]
fn a_rename_checks_both_keys() {
    let mut shard = bucket();
    let etag = shard.op(put_object("/b/d/f", "1", Absent)).etag;
    let current = shard.op(put_object("/b/g", "2", Absent)).etag;
    shard.rejected_with(
        rename_object("/b/d", "/b/x", Any, Absent),
        Reason::NoSuchEntry,
    );
    shard.rejected_with(rename_object("/b/d/f", "/b/d", Any, Absent), Reason::IsDir);
    shard.rejected_with(
        rename_object("/b/d/f", "/b/x/y", Any, Exists),
        Reason::ExpectedFileGone,
    );
    for from in ["/b/d/f", "/b/g"] {
        shard.rejected_with(
            rename_object(from, "/b/g", Any, Absent),
            Reason::FileExists { current },
        );
    }
    shard.op(rename_object("/b/d/f", "/b/x/y", Matches(etag), Absent));
    shard.op(rename_object(
        "/b/x/y",
        "/b/g",
        Exists,
        MatchesS3(checksum("2")),
    ));
    assert_eq!(shard.etag("/b/g"), etag);
    assert_eq!(shard.dir("/b").stats.visible_entries(), 1);
}

#[test]
fn the_mode_of_a_bucket_decides_for_its_keys() {
    let mut shard = bucket();
    shard.op(put_object("/b/d/f", "ann", Absent));
    shard.op(put_marker("/b/m", Absent));
    shard.user = bob();
    for op in [
        put_object("/b/d/f", "bob", Supersede),
        put_object("/b/new/f", "bob", Supersede),
        delete("/b/d/f", Any, None),
        put_marker("/b/d", Supersede),
        on_key("/b/m", DeleteDirMarker),
        rename_object("/b/d/f", "/b/g", Any, Absent),
    ] {
        assert_eq!(shard.rejected(op).code(), Code::Denied);
    }
    shard.user = ann();
    let shared = AttrChanges {
        gid: Some(Gid(50)),
        ..AttrChanges::mode(0o2770)
    };
    shard.op(set_attrs("/b", shared));
    shard.op(put_object("/b/s/t/f", "ann", Absent));
    assert_eq!(shard.dir("/b/s/t").attrs.mode, 0o2775);
    assert_eq!(shard.file("/b/s/t/f").attrs.mode, 0o664);
    shard.user = bob();
    shard.op(put_object("/b/s/t/f", "bob", Supersede));
    // Erasing a version bypasses the trash.
    let erase = delete("/b/s/t/f", Any, Some(shard.etag("/b/s/t/f")));
    shard.rejected_with(erase, Reason::OnlyOwnerPurges);
    shard.op(delete("/b/s/t/f", Any, None));

    shard.user = ann();
    shard.op(set_attrs("/b", AttrChanges::mode(0o700)));
    shard.user = bob();
    // Success would tell that the key does not exist.
    let hidden = Reason::NoSearchPermission { depth: 1 };
    shard.rejected_with(delete("/b/none/f", Any, None), hidden);
}

#[test]
fn a_sticky_bucket_protects_the_objects_of_each_user() {
    let mut shard = bucket();
    shard.op(set_attrs("/b", AttrChanges::mode(0o1777)));
    for key in ["/b/f", "/b/d/f"] {
        shard.user = ann();
        shard.op(put_object(key, "ann", Absent));
        shard.user = bob();
        shard.rejected_with(put_object(key, "bob", Supersede), Reason::NoWritePermission);
        shard.rejected_with(delete(key, Any, None), Reason::StickyDir);
    }
    shard.op(put_object("/b/d/g", "bob", Absent));
}

#[test]
fn locks_stop_every_change_of_a_key() {
    let mut shard = bucket();
    shard.op(put_object("/b/f", "x", Absent));
    shard.op(put_object("/b/other/f", "x", Absent));
    let token = shard.hold(acquire("/b", LockScope::Entries, 1));
    for op in [
        put_object("/b/f", "y", Supersede),
        put_object("/b/new/deep/f", "y", Supersede),
        reserve_object("/b/new/f"),
        put_marker("/b/new", Supersede),
        put_marker("/b/new/deep", Supersede),
        delete("/b/f", Any, None),
        rename_object("/b/other/f", "/b/new/f", Any, Absent),
    ] {
        assert_eq!(shard.rejected(op.clone()).code(), Code::Locked, "{op:?}");
        shard.clone().try_with(&token, op).unwrap();
    }
    assert_eq!(
        shard.rejected(on_key("/b", DeleteBucket)),
        Reason::LockedBelow
    );
}

#[test]
fn objects_are_not_part_of_a_batch() {
    let mut shard = bucket();
    shard.put("/b/f", "x", Absent);
    let batch = shard.atomic(vec![
        remove("/b/f", Removal::File),
        put_object("/b/g", "x", Absent),
    ]);
    assert_eq!(
        shard.send(batch)[0],
        Err(Reason::Invalid(Invalid::ObjectInBatch).into())
    );
}

#[test]
fn only_its_author_or_an_administrator_adds_the_record_of_a_source_to_a_version() {
    let record = ImportedFrom {
        modified: Timestamp::default(),
        etag_hash: 1,
    };
    let add_record = AttrChanges {
        source: Some(Box::new(SourceAttrs {
            imported_from: Some(record),
            ..SourceAttrs::default()
        })),
        ..AttrChanges::default()
    };
    let give_to_bob = AttrChanges {
        uid: Some(bob().uid),
        ..AttrChanges::default()
    };
    for (author, user, is_added) in [
        (ann(), bob(), false),
        (bob(), bob(), true),
        (ann(), admin(), true),
    ] {
        let mut shard = bucket();
        shard.op(set_attrs("/b", AttrChanges::mode(0o777)));
        shard.user = author;
        shard.put("/b/f", "text", Absent);
        shard.user = admin();
        shard.op(set_attrs("/b/f", give_to_bob.clone()));
        shard.user = user;
        shard.op(set_attrs("/b/f", add_record.clone()));
        let fields = shard.file("/b/f").attrs.extensions;
        assert_eq!(fields.contains::<ImportedFrom>(), is_added);
    }
}

#[test]
fn a_marker_with_an_id_goes_only_to_that_directory() {
    let mut shard = bucket();
    let own = Is(shard.mkdir("/b/d").etag.id);
    shard.mkdir("/b/other");
    for at in ["/b/other", "/b/missing"] {
        shard.rejected_with(put_marker(at, own), Reason::DirReplaced);
    }
    assert_eq!(shard.op(put_marker("/b/d", own)).effect, Effect::Changed);
}

#[test]
fn only_the_directory_with_the_id_is_made_implicit() {
    let mut shard = bucket();
    let own = Some(shard.mkdir("/b/d").etag.id);
    shard.op(put_marker("/b/other", Absent));
    shard.rejected_with(on_key("/b/other", MakeImplicit(own)), Reason::DirReplaced);
    shard.op(on_key("/b/d", MakeImplicit(own)));
    assert_eq!(shard.names("/b"), ["other"]);
}

#[test]
fn a_marker_replaces_only_the_s3_attributes_of_its_directory() {
    let mut shard = bucket();
    let one = |name: &str| Xattrs([(name.to_owned(), "1".into())].into());
    let put_with = |name| {
        on_key(
            "/b/d",
            PutDirMarker {
                precondition: Supersede,
                xattrs: one(name),
                acl: None,
            },
        )
    };
    let names = |shard: &TestShard| {
        let xattrs = read::xattrs(&shard.keyspace, &path("/b/d")).unwrap();
        Vec::from_iter(xattrs.0.into_keys())
    };
    shard.op(put_with("user.s3.meta.a"));
    shard.op(put_object("/b/d/k", "", Absent));
    let own = XattrChange::Set {
        name: "user.own".into(),
        value: "1".into(),
    };
    let changes = AttrChanges {
        xattrs: Some(Box::new(own)),
        ..AttrChanges::default()
    };
    shard.op(set_attrs("/b/d", changes));
    assert_eq!(names(&shard), ["user.own", "user.s3.meta.a"]);
    for clear in [
        put_marker("/b/d", Supersede),
        on_key("/b/d", DeleteDirMarker),
    ] {
        shard.op(put_with("user.mime_type"));
        assert_eq!(names(&shard), ["user.mime_type", "user.own"]);
        shard.op(clear);
        assert_eq!(names(&shard), ["user.own"]);
    }
}
