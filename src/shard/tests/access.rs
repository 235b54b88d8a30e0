//! Tests the permission checks of changes within one shard. Ann and Bob share the group 50.

pub(super) mod acls;
mod policies;
mod shared_dirs;

use super::attrs::{chown, set_xattr};
use super::content_support::{append, chunks, data, reserve, stage};
use super::namespace::{check, remove_if, shard_with};
use crate::read;
use crate::read::UserView;
use crate::schema::command::Principal;
use crate::testing::{
    TestShard, admin, ann, bob, mkdir, mkdir_all, path, put, remove, rename, set_attrs, set_policy,
    undelete, write,
};
use dfs_core::error::Reason;
use dfs_core::types::Precondition::{Absent, Any, Is, Matches, MatchesS3, Supersede};
use dfs_core::types::Replacement::{Exchange, Matching, Never, Posix};
use dfs_core::types::{FileId, Gid, Policy, S3Checksum, Special, Timestamp, Uid};
use dfs_proto::{AttrChanges, Body, Effect, Op, Removal, Target};

pub(super) fn chmod(at: &str, mode: u16) -> Op {
    set_attrs(at, AttrChanges::mode(mode))
}

pub(super) fn purge(at: &str) -> Op {
    Op::Remove {
        path: path(at),
        what: Removal::Tree,
        precondition: Any,
        purge: true,
        posix: None,
    }
}

fn link(at: &str) -> Op {
    write(at, Body::Special(Special::Symlink("x".into())), Supersede)
}

fn edited(mut op: Op, edit: impl FnOnce(&mut dfs_proto::Write)) -> Op {
    if let Op::Write(write) = &mut op {
        edit(write);
    }
    op
}

/// Returns a shard in which Ann owns these entries, and Bob is the user.
fn of_ann(entries: &[(&str, u16)]) -> TestShard {
    let mut shard = shard_with(&Vec::from_iter(entries.iter().map(|(at, _)| *at)));
    for (at, mode) in entries.iter().rev() {
        shard.op(chmod(at.trim_end_matches('/'), *mode));
    }
    shard.user = bob();
    shard
}

impl TestShard {
    #[track_caller]
    fn op_as(&mut self, user: Principal, op: Op) {
        let before = std::mem::replace(&mut self.user, user);
        self.op(op);
        self.user = before;
    }

    fn owner_and_mode(&self, at: &str) -> (u32, u32, u16) {
        let attrs = self.stat(at).attrs().unwrap().clone();
        (attrs.uid.0, attrs.gid.0, attrs.mode)
    }
}

#[test]
fn no_operation_tells_what_is_in_a_directory_that_may_not_be_searched() {
    let mut shard = of_ann(&[
        ("/p/", 0o766),
        ("/p/d/", 0o777),
        ("/p/f", 0o666),
        ("/g", 0o666),
    ]);
    for at in ["/p/d", "/p/f", "/p/none", "/p/d/x", "/p/f/x", "/p/none/x/y"] {
        for op in [
            mkdir(at),
            mkdir_all(at),
            put(at, "", Supersede),
            reserve(at, 1, Any),
            remove(at, Removal::Tree),
            rename(at, "/new", Never),
            rename(at, at, Never),
            rename("/g", at, Posix),
            chmod(at, 0o777),
            set_policy(at, Policy::default()),
            undelete(at),
            check(at, Any),
            check(at, Absent),
        ] {
            let reason = shard.rejected(op.clone());
            assert_eq!(reason, Reason::NoSearchPermission { depth: 1 }, "{op:?}");
        }
    }
}

#[test]
fn only_the_first_class_that_fits_counts() {
    let mut shard = of_ann(&[("/d/", 0o077)]);
    shard.op(mkdir("/d/other"));
    shard.op_as(ann(), chown("/d", None, Some(50)));
    shard.op(mkdir("/d/group"));
    shard.op_as(ann(), chmod("/d", 0o057));
    shard.rejected_with(mkdir("/d/x"), Reason::NoParentWritePermission);
    shard.op_as(admin(), mkdir("/d/admin"));
    shard.user = ann();
    shard.rejected_with(mkdir("/d/x"), Reason::NoSearchPermission { depth: 1 });
}

/// One write batch applies the requests of all users, and caches the paths that they resolve.
#[test]
fn cached_path_serves_neither_another_user_nor_an_older_mode() {
    let mut shard = of_ann(&[("/p/", 0o700), ("/p/d/", 0o777)]);
    let steps = [
        (ann(), mkdir("/p/d/1"), true),
        (bob(), mkdir("/p/d/2"), false),
        (ann(), chmod("/p", 0o711), true),
        (bob(), mkdir("/p/d/3"), true),
        (admin(), chown("/p", None, Some(50)), true),
        (ann(), chmod("/p", 0o701), true),
        (bob(), mkdir("/p/d/4"), false),
    ];
    let mut requests = Vec::new();
    for (user, op, _) in steps.clone() {
        shard.user = user;
        requests.push(shard.request(vec![op]));
    }
    let results = shard.command(&shard.proposal(requests, Vec::new()));
    let accepted = results.requests.iter().map(|results| results[0].is_ok());
    assert_eq!(Vec::from_iter(accepted), steps.map(|step| step.2));

    // The same holds within one request.
    shard.user = ann();
    let request = shard.request(vec![mkdir("/p/5"), chmod("/p", 0o500), mkdir("/p/6")]);
    let ops = vec![mkdir("/p/d/5"), chmod("/p", 0o600), mkdir("/p/d/6")];
    let requests = vec![request, shard.request(ops)];
    let applied = shard.command(&shard.proposal(requests, Vec::new()));
    for results in &applied.requests {
        let accepted = results.iter().map(|result| result.is_ok());
        assert_eq!(Vec::from_iter(accepted), [true, true, false]);
    }
}

#[test]
fn names_need_a_writable_directory_and_content_a_writable_file() {
    let mut shard = of_ann(&[
        ("/d/", 0o755),
        ("/d/rw", 0o666),
        ("/d/ro", 0o644),
        ("/ro", 0o644),
    ]);
    for op in [
        mkdir("/d/new"),
        mkdir_all("/d/new/sub"),
        put("/d/new", "", Absent),
        reserve("/d/new", 1, Absent),
        remove("/d/rw", Removal::File),
        rename("/d/rw", "/new", Never),
        rename("/ro", "/d/new", Never),
        rename("/ro", "/d/rw", Posix),
        rename("/ro", "/d/rw", Exchange),
        link("/d/rw"),
        undelete("/d/new"),
    ] {
        shard.rejected_with(op, Reason::NoParentWritePermission);
    }
    for op in [
        put("/ro", "", Supersede),
        append("/ro", data(chunks(0..1))),
        reserve("/ro", 1, Supersede),
        reserve("/d/ro", 1, Any),
    ] {
        shard.rejected_with(op, Reason::NoWritePermission);
    }
    shard.rejected_with(mkdir("/d"), Reason::DirExists);
    shard.overwrite("/d/rw", "bob");
    // A move by a copy removes the file and creates another, after its upload.
    shard.op(reserve("/ro", 1, Any));
    shard.op(remove("/ro", Removal::File));
}

#[test]
fn sticky_directory_protects_entries_from_all_but_their_owner_and_its_own() {
    let mut shard = of_ann(&[("/t/", 0o1777), ("/t/f", 0o666), ("/t/d/", 0o777)]);
    shard.put("/t/own", "", Absent);
    for op in [
        remove("/t/f", Removal::File),
        remove("/t/d", Removal::EmptyDir),
        rename("/t/f", "/t/new", Never),
        rename("/t/own", "/t/f", Posix),
        rename("/t/own", "/t/d", Exchange),
        link("/t/f"),
    ] {
        shard.rejected_with(op, Reason::StickyDir);
    }
    shard.op(rename("/t/own", "/t/new", Never));
    shard.op_as(ann(), remove("/t/new", Removal::File));
}

#[test]
fn directory_needs_write_permission_only_to_get_another_parent() {
    let mut shard = of_ann(&[("/a/", 0o777), ("/a/d/", 0o755), ("/f", 0o644)]);
    shard.op(rename("/a/d", "/a/e", Never));
    shard.rejected_with(rename("/a/e", "/e", Never), Reason::NoWritePermission);
    shard.rejected_with(rename("/f", "/a/e", Exchange), Reason::NoWritePermission);
    shard.op(rename("/f", "/a/f", Never));
    shard.op(rename("/a/f", "/a/e", Exchange));
}

#[test]
fn new_entries_get_the_group_of_a_set_group_id_directory() {
    let mut shard = of_ann(&[("/s/", 0o2777)]);
    shard.op(mkdir_all("/s/a/b"));
    shard.put("/s/a/b/f", "", Absent);
    shard.op(Op::Mkdir {
        path: path("/s/private"),
        parents: false,
        attrs: AttrChanges::mode(0o700),
        posix: None,
    });
    let made = ["/s/a/b", "/s/a/b/f", "/s/private"].map(|at| shard.owner_and_mode(at));
    assert_eq!(made, [0o2755, 0o644, 0o2700].map(|it| (1_001, 1_000, it)));
    // Bob is not in that group, and must not make a program run as it.
    shard.op(chmod("/s/a/b/f", 0o6755));
    assert_eq!(shard.file("/s/a/b/f").attrs.mode, 0o4755);
}

#[test]
fn only_the_owner_sets_mode_group_and_times_even_to_what_they_are() {
    let mut shard = of_ann(&[("/f", 0o666), ("/d/", 0o777)]);
    let touch = AttrChanges {
        mtime: Some(Timestamp::default()),
        ..AttrChanges::default()
    };
    for (at, mode) in [("/f", 0o666), ("/d", 0o777)] {
        for op in [
            chmod(at, mode),
            chown(at, Some(1_000), None),
            chown(at, None, Some(50)),
            set_attrs(at, touch.clone()),
        ] {
            shard.rejected_with(op.clone(), Reason::NotOwner);
            shard.op_as(ann(), op);
        }
    }
}

#[test]
fn extended_attributes_need_write_permission() {
    let mut shard = of_ann(&[("/rw", 0o666), ("/ro", 0o444), ("/t/", 0o1777)]);
    shard.op_as(ann(), link("/l"));
    shard.op(set_xattr("/rw", "user.a", 1));
    shard.rejected_with(set_xattr("/t", "user.a", 1), Reason::NotOwner);
    shard.rejected_with(set_xattr("/l", "a", 1), Reason::NotOwner);
    shard.user = ann();
    shard.rejected_with(set_xattr("/ro", "user.a", 1), Reason::NoWritePermission);
    shard.rejected_with(set_xattr("/l", "user.a", 1), Reason::NoUserXattrs);
}

#[test]
fn write_to_a_file_of_another_user_keeps_its_owner_and_mode() {
    let mut shard = of_ann(&[("/f", 0o6777)]);
    let attrs = AttrChanges {
        uid: Some(Uid(1_001)),
        gid: Some(Gid(1_001)),
        mtime: Some(Timestamp::default()),
        ..AttrChanges::mode(0o4700)
    };
    shard.op(edited(put("/f", "", Supersede), |it| it.attrs = attrs));
    assert_eq!(shard.owner_and_mode("/f"), (1_000, 1_000, 0o777));
    let file = shard.file("/f");
    assert_eq!(file.attrs.mtime, Timestamp::default());
    assert_eq!(file.author, Uid(1_001));
}

/// A link has mode 0777, which must not let all users redirect it.
#[test]
fn replacing_a_link_is_removing_it_and_creating_another() {
    let mut shard = of_ann(&[("/d/", 0o755), ("/f", 0o600)]);
    shard.op_as(ann(), link("/d/l"));
    for op in [link("/d/l"), put("/d/l", "", Supersede)] {
        shard.rejected_with(op, Reason::NoParentWritePermission);
    }
    shard.op_as(ann(), set_xattr("/f", "user.secret", 1));
    shard.op(link("/f"));
    assert_eq!(shard.owner_and_mode("/f"), (1_001, 1_001, 0o777));
    assert_eq!(shard.file("/f").attrs.xattrs, None);
    let versions = read::versions(&shard.keyspace, &path("/f")).unwrap();
    assert_eq!(versions[1].attrs.uid, Uid(1_000));
}

#[test]
fn etag_of_a_private_file_is_neither_shown_nor_confirmed() {
    let mut shard = of_ann(&[("/f", 0o600), ("/g", 0o644)]);
    let etag = shard.etag("/f");
    let other = shard.etag("/g");
    for op in [
        mkdir("/f"),
        put("/f", "", Absent),
        reserve("/f", 1, Absent),
        rename("/g", "/f", Never),
        undelete("/f"),
        check("/f", Absent),
    ] {
        shard.rejected_with(op, Reason::NameTaken);
    }
    for op in [
        check("/f", Matches(etag)),
        check("/f", Matches(other)),
        check("/f", Is(FileId(0))),
        remove_if("/f", Matches(other)),
        rename("/g", "/f", Matching(other)),
        rename("/f", "/f", Matching(other)),
    ] {
        shard.rejected_with(op, Reason::NoReadPermission);
    }
    for op in [
        check("/f", Is(etag.id)),
        set_attrs("/f", AttrChanges::default()),
        rename("/f", "/h", Never),
        remove("/h", Removal::File),
        undelete("/h"),
    ] {
        let shown = shard.op(op).etag;
        assert_eq!((shown.id, shown.version.0), (etag.id, 0));
    }
}

#[test]
fn user_who_may_only_write_cannot_test_a_guess_of_the_content() {
    let mut shard = of_ann(&[("/f", 0o622), ("/g", 0o666)]);
    let md5 = [0; 16];
    let parts = 0;
    let guess = check("/f", MatchesS3(S3Checksum { md5, parts }));
    shard.rejected_with(guess, Reason::NoReadPermission);
    for (at, is_new) in [("/f", true), ("/g", false)] {
        let same = edited(put(at, at, Supersede), |it| it.skip_if_equal = true);
        let Effect::Written { new_version, .. } = shard.op(same).effect else {
            panic!("not written");
        };
        assert_eq!(new_version, is_new, "{at}");
    }
}

#[test]
fn upload_is_checked_again_at_its_commit() {
    let mut shard = of_ann(&[("/p/", 0o755), ("/p/d/", 0o777)]);
    let upload = shard.start_upload("/p/d/f", 1);
    let target = Target::Entry(upload.entry.clone());
    let commit = edited(put("/p/d/f", "", Absent), |it| it.target = target);
    shard.op_as(ann(), chmod("/p/d", 0o755));
    shard.rejected_with(commit.clone(), Reason::NoParentWritePermission);
    shard.op_as(ann(), chmod("/p/d", 0o777));
    shard.op_as(ann(), chmod("/p", 0o700));
    for op in [commit, stage(&upload, 0, chunks(0..1))] {
        shard.rejected_with(op, Reason::NoSearchPermission { depth: 1 });
    }
    shard.op(Op::Abort(upload));
    assert_eq!(shard.dir("/p").stats.uploads, 0);
}

#[test]
fn tree_goes_in_one_step_only_for_the_owner_of_all_its_directories() {
    let mut shard = of_ann(&[("/t/", 0o777), ("/t/a/", 0o777), ("/t/ro/", 0o555)]);
    shard.put("/t/a/file", "", Absent);
    shard.op(mkdir_all("/t/a/bob/sub"));
    let tree = remove("/t", Removal::Tree);
    shard.rejected_with(tree.clone(), Reason::NotOwnerOfTree);
    shard.user = ann();
    shard.rejected_with(tree.clone(), Reason::NotOwnerOfTree);
    shard.clone().op_as(admin(), tree.clone());
    shard.op(remove_if("/t/ro", Any));
    shard.op_as(bob(), remove("/t/a/bob/sub", Removal::Tree));
    shard.op(remove("/t/a/bob", Removal::Tree));
    shard.op(chmod("/t/a", 0o500));
    shard.op(tree);
}

#[test]
fn owner_or_remover_undeletes_and_owner_of_entry_or_directory_purges() {
    let mut shard = of_ann(&[("/f", 0o666), ("/d/", 0o777)]);
    shard.rejected_with(purge("/f"), Reason::OnlyOwnerPurges);
    for user in [ann(), bob(), admin()] {
        shard.op(remove("/f", Removal::File));
        shard.op_as(user, undelete("/f"));
    }
    shard.op_as(ann(), remove("/f", Removal::File));
    shard.rejected_with(undelete("/f"), Reason::NotOwnerOrRemover);
    for user in [ann(), bob()] {
        shard.put("/d/bob", "", Absent);
        shard.op_as(user, purge("/d/bob"));
    }
}

#[test]
fn earlier_walks_change_no_result() {
    let mut shard = TestShard::default();
    for op in [
        mkdir_all("/a/b/c/d"),
        mkdir_all("/a/bb/c"),
        chmod("/a/b", 0o700),
    ] {
        shard.op_as(admin(), op);
    }
    let paths = "/ /a /x /a/b /a/bb /a/b/c /a/bb/c /a/b/c/d /a/bb/c/x /a/x/y/z";
    let user = bob();
    let shared = UserView::new(&shard.keyspace, &user);
    for first in paths.split(' ') {
        for at in paths
            .split(' ')
            .flat_map(|second| [first, second])
            .map(path)
        {
            let fresh = UserView::new(&shard.keyspace, &user);
            assert_eq!(shared.lookup(&at), fresh.lookup(&at), "{at} after {first}");
        }
    }
}
