//! Tests that policies and the scopes of keys bind every change. Ann owns the bucket `/b`.

use super::{chmod, edited, link, of_ann, purge};
use crate::read;
use crate::schema::command::Principal;
use crate::testing::{
    TestShard, admin, ann, bob, hard_link, mkdir, mkdir_all, path, put, remove, rename, undelete,
};
use crate::tests::attrs::{chown, set_xattr, xattr};
use crate::tests::content_support::{append, chunks, reserve, stage};
use crate::tests::lease_support::{acquire, lease, release, renew, set_range};
use crate::tests::namespace::check;
use crate::tests::objects::{delete, on_key, put_object};
use bytes::Bytes;
use dfs_access::{KeyActions, LocalUser, Role, Scope, TAGS_XATTR};
use dfs_core::error::{Code, Reason, VersioningReason};
use dfs_core::limits::ATOMIC_BATCH_OPS_MAX;
use dfs_core::types::Precondition::{Absent, Any, Exists, Supersede};
use dfs_core::types::Replacement::{Exchange, Never, Posix};
use dfs_core::types::{ChargedTo, KeyAction, Uid, Xattrs};
use dfs_proto::{
    AttrChanges, Effect, LockScope, ObjectStep, Op, PosixOptions, RangeMode, Removal, Target,
    XattrChange, is_rejected,
};

/// Returns a shard whose user is Bob. Only the bucket's mode and policy restrict that user.
fn bucket(mode: u16, statements: &[&str]) -> TestShard {
    let mut shard = of_ann(&[
        ("/b/", mode),
        ("/b/d/", 0o777),
        ("/b/d/f", 0o666),
        ("/b/g", 0o666),
    ]);
    if !statements.is_empty() {
        shard.install_policy("/b", &ann(), statements);
    }
    shard
}

#[track_caller]
fn assert_denied(shard: &mut TestShard, ops: impl IntoIterator<Item = Op>) {
    for op in ops {
        assert_eq!(shard.rejected(op.clone()).code(), Code::Denied, "{op:?}");
    }
}

fn tags(text: &'static str) -> XattrChange {
    XattrChange::Set {
        name: TAGS_XATTR.into(),
        value: text.into(),
    }
}

fn put_tagged(at: &str, text: &'static str) -> Op {
    edited(put(at, "", Supersede), |it| {
        it.attrs.xattrs = Some(Box::new(tags(text)))
    })
}

fn put_with_mode(at: &str, mode: u16) -> Op {
    edited(put(at, "", Supersede), |it| {
        it.attrs = AttrChanges::mode(mode)
    })
}

fn charged_to(shard: &TestShard, at: &str) -> Option<Uid> {
    shard
        .file(at)
        .attrs
        .extensions
        .get()
        .map(|ChargedTo(uid)| uid)
}

#[test]
fn a_deny_of_put_binds_every_way_to_write() {
    let mut shard = bucket(0o777, &["Deny * s3:PutObject b/d/*"]);
    let file = ("/b/d/f", shard.etag("/b/d/f").id);
    for user in [bob(), ann(), admin()] {
        shard.user = user;
        let ops = [
            put("/b/d/f", "", Supersede),
            append("/b/d/f", Bytes::from("x").into()),
            reserve("/b/d/new", 1, Any),
            put_object("/b/d/f", "", Absent),
            put_object("/b/d/new", "", Exists),
            put_object("/b/d/x/y", "", Absent),
            mkdir("/b/d/new"),
            mkdir_all("/b/d/x/y"),
            link("/b/d/f"),
            hard_link("/b/d/f", "/b/d/new"),
            rename("/b/g", "/b/d/f", Posix),
            rename("/b/d/f", "/b/g", Exchange),
            set_xattr("/b/d/f", "user.a", 1),
            undelete("/b/d/new"),
            lease(acquire("/b/d/f", LockScope::Name, 1)),
            lease(acquire("/b/d", LockScope::Entries, 1)),
            lease(set_range(file, 1, 0..1, Some(RangeMode::Exclusive))),
        ];
        assert_denied(&mut shard, ops);
        shard.overwrite("/b/g", "allowed");
    }
}

#[test]
fn a_deny_of_delete_binds_every_way_to_remove() {
    let mut shard = bucket(0o777, &["Deny * s3:DeleteObject b/d/f*"]);
    for user in [bob(), ann(), admin()] {
        shard.user = user;
        let ops = [
            remove("/b/d/f", Removal::File),
            purge("/b/d/f"),
            link("/b/d/f"),
            rename("/b/d/f", "/b/new", Never),
            rename("/b/d", "/b/new", Never),
            rename("/b/g", "/b/d/f", Posix),
            delete("/b/d/f", Any, None),
            delete("/b/d/free", Any, None),
            delete("/b/d/free/x", Any, None),
            on_key("/b/d/free", ObjectStep::DeleteDirMarker),
            remove("/b", Removal::Tree),
        ];
        assert_denied(&mut shard, ops);
        shard.rejected_with(remove("/b/d", Removal::Tree), Reason::NotOwnerOfTree);
    }
}

#[test]
fn a_grantee_is_the_author_and_pays_but_does_not_own() {
    let mut shard = bucket(0o700, &["Allow bob s3:PutObject b/*"]);
    for (at, mode) in [("/b/new", 0o755), ("/b/g", 0o666)] {
        shard.op(put_with_mode(at, 0o6777));
        assert_eq!(shard.owner_and_mode(at), (1_000, 1_000, mode));
        assert_eq!(shard.file(at).author, bob().uid);
        assert_eq!(charged_to(&shard, at), Some(bob().uid));
        let ops = [
            chmod(at, 0o777),
            remove(at, Removal::File),
            put_tagged(at, "a=1"),
        ];
        assert_denied(&mut shard, ops);
    }
    let guess = edited(put("/b/g", "", shard.current("/b/g")), |it| {
        it.skip_if_equal = true
    });
    let effect = shard.op(guess).effect;
    assert!(matches!(effect, Effect::Written { new_version, .. } if new_version));
    shard.op_as(ann(), put("/b/g", "own", Supersede));
    shard.op_as(admin(), chown("/b/new", Some(7), None));
    assert_eq!(
        ["/b/g", "/b/new"].map(|at| charged_to(&shard, at)),
        [None; 2]
    );
}

#[test]
fn a_grantee_must_copy_what_leaves_the_bucket() {
    let mut shard = bucket(0o755, &["Allow bob s3:* b/*"]);
    shard.op_as(admin(), mkdir("/out"));
    shard.op_as(admin(), chmod("/out", 0o777));
    shard.op(put_with_mode("/b/new", 0o600));
    let must_copy = VersioningReason::MustCopy.into();
    shard.rejected_with(rename("/b/new", "/out/new", Never), must_copy);
    shard.op(rename("/b/new", "/b/newer", Never));
    shard.op(rename("/b/d/f", "/out/f", Never));
}

#[test]
fn a_grant_or_a_key_for_a_prefix_creates_its_ancestors_and_sees_nothing_else() {
    let mut key = admin();
    key.scope = Some(Scope {
        prefix: path("/b/x/y"),
        actions: KeyActions::default().with(KeyAction::Write),
        policy: None,
    });
    for user in [bob(), key] {
        let mut shard = bucket(0o700, &["Allow bob s3:PutObject b/x/y/*"]);
        shard.user = user;
        for at in ["/b/g", "/b/none", "/b/g/f", "/b/x/z/f"] {
            let ops = [check(at, Any), mkdir_all(at), put_object(at, "", Absent)];
            assert_denied(&mut shard, ops);
        }
        shard.clone().op(mkdir_all("/b/x/y/z"));
        shard.op(put_object("/b/x/y/f", "", Absent));
        shard.op(put_with_mode("/b/x/y/f", 0o777));
        assert_eq!(shard.file("/b/x/y/f").attrs.mode, 0o644);

        // Replacing a hidden directory is no removal.
        shard.op(put_object("/b/x/y/d/f", "", Absent));
        shard.op_as(ann(), delete("/b/x/y/d/f", Any, None));
        shard.op(put_object("/b/x/y/d", "", Absent));
    }
}

#[test]
fn the_first_writer_of_a_prefix_cannot_close_it() {
    let mut shard = bucket(0o777, &[]);
    shard.op(put_object("/b/x/f", "", Absent));
    assert_eq!(shard.owner_and_mode("/b/x"), (1_000, 1_000, 0o777));
    shard.rejected_with(chmod("/b/x", 0o700), Reason::NotOwner);
}

#[test]
fn a_shared_mount_acts_for_its_local_user() {
    let mut shard = bucket(0o777, &[]);
    let Principal { user, name, .. } = bob();
    shard.user = admin();
    shard.user.role = Role::SharedMount(Box::new(LocalUser { user, name }));
    shard.put("/b/new", "", Absent);
    let file = shard.file("/b/new");
    assert_eq!([file.attrs.uid, file.author], [bob().uid; 2]);
    assert_denied(&mut shard, [purge("/b/g"), remove("/b/d", Removal::Tree)]);
}

#[test]
fn a_replacement_clears_tags_and_an_edit_needs_the_right_to_keep_them() {
    let mut start = bucket(0o777, &["Deny bob s3:*ObjectTagging b/*"]);
    start.op_as(ann(), xattr("/b/g", tags("reviewed=yes")));
    let has_tags_after = |user, op| {
        let mut shard = start.clone();
        shard.op_as(user, op);
        read::xattrs(&shard.keyspace, &path("/b/g"))
            .unwrap()
            .0
            .contains_key(TAGS_XATTR)
    };
    let whole = || put("/b/g", "/b/g", Supersede);
    for op in [
        whole(),
        whole().posix(PosixOptions::default()),
        edited(whole(), |it| it.skip_if_equal = true),
        put_object("/b/g", "", Supersede),
    ] {
        assert!(!has_tags_after(bob(), op));
    }
    let in_place = PosixOptions {
        keeps_generation: true,
        ..PosixOptions::default()
    };
    for op in [
        append("/b/g", Bytes::from("x").into()),
        whole().posix(in_place),
        put_tagged("/b/g", "reviewed=yes"),
    ] {
        assert!(has_tags_after(ann(), op.clone()));
        assert_denied(&mut start.clone(), [op]);
    }
    let changes = [
        tags("a=1"),
        XattrChange::Remove(TAGS_XATTR.into()),
        XattrChange::Replace(Xattrs::default()),
    ];
    assert_denied(&mut start, changes.map(|change| xattr("/b/g", change)));
    start.op(set_xattr("/b/g", "user.other", 1));
}

#[test]
fn the_commit_of_an_upload_meets_the_conditions_and_the_policy_of_its_time() {
    let allow = r#"Allow bob s3:Put* b/* {"StringEquals":{"s3:RequestObjectTag/a":"1"}}"#;
    let mut shard = bucket(0o700, &[allow]);
    let upload = shard.start_upload("/b/new", 1);
    shard.op(stage(&upload, 0, chunks(0..1)));
    let commit = |op| edited(op, |it| it.target = Target::Entry(upload.entry.clone()));
    let wrong = [put("/b/new", "", Absent), put_tagged("/b/new", "a=2")];
    assert_denied(&mut shard, wrong.map(commit));
    let right = commit(put_tagged("/b/new", "a=1"));
    shard.clone().op(right.clone());
    shard.install_policy("/b", &ann(), &["Allow bob s3:GetObject b/*"]);
    assert_denied(&mut shard, [right, stage(&upload, 0, chunks(0..1))]);
    shard.op(Op::Abort(upload));
    assert_eq!(shard.dir("/b").stats.uploads, 0);
}

#[test]
fn a_denied_user_releases_a_lock_but_does_not_renew_it() {
    let mut shard = bucket(0o777, &[]);
    let file = ("/b/d/f", shard.etag("/b/d/f").id);
    let tokens = [
        acquire("/b/g", LockScope::Name, 1),
        acquire("/b/d", LockScope::Entries, 2),
        set_range(file, 3, 0..1, Some(RangeMode::Exclusive)),
    ]
    .map(|op| shard.hold(op));
    shard.install_policy("/b", &ann(), &["Deny bob s3:PutObject b/*"]);
    for token in &tokens {
        assert_denied(&mut shard, [renew(token)]);
        shard.op(release(token));
    }
}

#[test]
fn the_largest_batch_fits_under_an_ordinary_policy_and_fails_cleanly_under_the_costliest() {
    let ordinary = "Deny * s3:* b/private/*".to_owned();
    // All together take almost as many steps as one evaluation may.
    let costly = format!("Deny * s3:* b/*{}z*", "?".repeat(60));
    for (deny, name, fits) in [
        (ordinary, "f".into(), true),
        (costly, "f".repeat(150), false),
    ] {
        let mut statements = vec![deny.as_str(); 19];
        statements.push("Allow bob s3:PutObject b/*");
        let mut shard = bucket(0o700, &statements);
        let create = |at| put(&format!("/b/{name}{at}"), "", Absent);
        shard.op(create(0));
        let before = shard.visible();
        let request = shard.atomic((1..=ATOMIC_BATCH_OPS_MAX).map(create).collect());
        let results = shard.send(request);
        if fits {
            assert!(results.iter().all(Result::is_ok));
        } else {
            assert!(results.iter().any(|it| is_rejected(it, Reason::OverBudget)));
            assert_eq!(shard.visible(), before);
        }
    }
}
