//! Tests the redundancy of a policy, and the rewrite of a file.

use crate::testing::{
    TestShard, admin, ann, bob, create_snapshot, path, set_attrs, set_policy, write,
};
use crate::tests::attrs::set_xattr;
use crate::tests::content_support::{CHUNK, chunks, data, keeping, replace, reserve};
use crate::tests::lease_support::set_range;
use dfs_core::error::{Code, Invalid, Reason};
use dfs_core::types::{
    Compression, Extent, ImportedFrom, Policy, Precondition, Redundancy, Timestamp,
};
use dfs_proto::{AttrChanges, Body, Edit, Effect, Op, RangeMode, SourceAttrs};

const CODE: Redundancy = Redundancy { data: 4, parity: 2 };

fn coded() -> Policy {
    Policy {
        redundancy: Some(CODE),
        ..Policy::default()
    }
}

/// Returns a shard that keeps one old version. Ann's `/d/f` had chunk 0, and now has 1 and 2.
fn shard_with_file() -> TestShard {
    let mut shard = keeping(1);
    shard.mkdir("/d");
    shard.op(replace("/d/f", data(chunks(0..1)), Precondition::Absent));
    shard.op(replace("/d/f", data(chunks(1..3)), shard.current("/d/f")));
    shard
}

fn rewrite(extents: Vec<Extent>, precondition: Precondition) -> Op {
    let body = Body::Rewrite {
        data: data(extents),
        compression: Compression::Off,
    };
    write("/d/f", body, precondition)
}

#[test]
fn only_an_administrator_sets_or_resets_a_redundancy() {
    let mut shard = shard_with_file();
    let reset = |set| Op::SetPolicy {
        path: path("/d"),
        set: Box::new(set),
        reset: true,
    };
    shard.rejected_with(set_policy("/d", coded()), Reason::OnlyAdminSetsRedundancy);
    shard.user = admin();
    shard.op(set_policy("/d", coded()));
    shard.user = ann();
    shard.rejected_with(reset(Policy::default()), Reason::OnlyAdminSetsRedundancy);
    shard.op(reset(Policy {
        compression: Some(Compression::Zstd),
        ..coded()
    }));
}

#[test]
fn a_reservation_names_the_redundancy() {
    let mut shard = shard_with_file();
    shard.user = admin();
    shard.op(set_policy("/", coded()));
    let output = shard.op(reserve("/d/new", 1, Precondition::Absent));
    assert!(matches!(
        output.effect,
        Effect::Reserved {
            redundancy: CODE,
            ..
        }
    ));
}

#[test]
fn a_rewrite_keeps_the_attributes_and_erases_only_the_replaced_version() {
    for has_snapshot in [false, true] {
        let mut shard = shard_with_file();
        shard.op(set_xattr("/d/f", "user.a", 3));
        shard.op(set_attrs("/d/f", AttrChanges::mode(0o4555)));
        shard.user = admin();
        if has_snapshot {
            shard.op(create_snapshot("/", "before"));
        }
        let before = shard.file("/d/f");
        shard.time += 1_000;
        for numbers in [3..5, 5..7] {
            shard.op(rewrite(chunks(numbers), shard.current("/d/f")));
        }
        let mut after = shard.file("/d/f");
        assert_eq!(shard.kept_versions("/d/f"), [4, 1]);
        assert_eq!(after.content_etag(), before.etag());
        assert_eq!(after.generation(), before.generation());
        after.version = before.version;
        after.content = before.content.clone();
        after.attrs.extensions = before.attrs.extensions.clone();
        assert_eq!(after, before);

        shard.time += 100 * 3_600_000;
        shard.drop_released();
        let referenced = [0, 1, 3, 5].map(|number| shard.refers_to(number));
        assert_eq!(referenced, [true, has_snapshot, false, true]);
        shard.overwrite("/d/f", "next");
        assert_eq!(shard.file("/d/f").rewrite(), None);
    }
}

#[test]
fn a_rewrite_never_replaces_a_version_that_it_has_not_read() {
    let mut shard = shard_with_file();
    let read = shard.current("/d/f");
    let current = shard.op(replace("/d/f", data(chunks(3..5)), read)).etag;
    shard.rejected_with(
        rewrite(chunks(1..3), read),
        Reason::VersionMismatch { current },
    );
    let invalid = Reason::Invalid(Invalid::Precondition);
    shard.rejected_with(rewrite(chunks(1..3), Precondition::Any), invalid);
    for other in [chunks(3..4), vec![Extent::Hole(2 * CHUNK)]] {
        shard.rejected_with(rewrite(other, shard.current("/d/f")), Reason::HashMismatch);
    }
}

#[test]
fn a_rewrite_gives_an_ordinary_user_no_new_power() {
    let mut shard = shard_with_file();
    let op = |shard: &TestShard| rewrite(chunks(3..5), shard.current("/d/f"));
    for (user, dir_mode, mode, reason) in [
        (bob(), 0o777, 0o666, Reason::OnlyOwnerRewrites),
        (ann(), 0o777, 0o2755, Reason::OnlyOwnerRewrites),
        (ann(), 0o555, 0o444, Reason::NoParentWritePermission),
    ] {
        shard.user = admin();
        shard.op(set_attrs("/d", AttrChanges::mode(dir_mode)));
        shard.op(set_attrs("/d/f", AttrChanges::mode(mode)));
        shard.user = user;
        shard.rejected_with(op(&shard), reason);
    }
    shard.op(set_attrs("/d", AttrChanges::mode(0o755)));
    for user in [ann(), admin()] {
        shard.user = user;
        let etag = shard.op(op(&shard)).etag;
        assert_eq!(shard.file("/d/f").content_etag(), etag);
    }
}

#[test]
fn a_rewrite_does_not_make_the_record_of_an_import_the_claim_of_another_user() {
    let record = ImportedFrom {
        modified: Timestamp::default(),
        etag_hash: 1,
    };
    let time_only = ImportedFrom::time_only(record.modified);
    for (user, expected) in [(admin(), record), (ann(), record), (bob(), time_only)] {
        let mut shard = keeping(1);
        shard.mkdir("/d");
        shard.op(set_attrs("/d", AttrChanges::mode(0o777)));
        shard.op(replace("/d/f", data(chunks(1..3)), Precondition::Absent));
        let source = SourceAttrs {
            imported_from: Some(record),
            ..SourceAttrs::default()
        };
        let changes = AttrChanges {
            uid: Some(user.uid),
            source: Some(Box::new(source)),
            ..AttrChanges::default()
        };
        shard.user = admin();
        shard.op(set_attrs("/d/f", changes));
        shard.user = user;
        shard.op(rewrite(chunks(3..5), shard.current("/d/f")));
        assert_eq!(shard.file("/d/f").attrs.extensions.get(), Some(expected));
    }
}

#[test]
fn a_file_with_an_advisory_lock_is_not_rewritten() {
    let mut shard = shard_with_file();
    let file = ("/d/f", shard.etag("/d/f").id);
    shard.hold(set_range(file, 1, 0..1, Some(RangeMode::Shared)));
    let reason = shard.rejected(rewrite(chunks(3..5), shard.current("/d/f")));
    assert_eq!(reason.code(), Code::Locked);
}

#[test]
fn one_overwrite_that_started_before_a_rewrite_succeeds() {
    for winner in 0..2 {
        let mut shard = shard_with_file();
        let mut read = Vec::new();
        for numbers in [3..5, 5..7] {
            read.push(shard.current("/d/f"));
            shard.op(rewrite(chunks(numbers), shard.current("/d/f")));
        }
        let current = shard.etag("/d/f");
        let edit = write("/d/f", Body::Edit(vec![Edit::Truncate(0)]), read[winner]);
        shard.rejected_with(edit, Reason::VersionMismatch { current });
        let current = shard.put("/d/f", "new", read[winner]).etag;
        for stale in read {
            shard.rejected_with(
                replace("/d/f", data(chunks(0..1)), stale),
                Reason::VersionMismatch { current },
            );
        }
    }
}
