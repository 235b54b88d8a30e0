//! Tests how POSIX ACLs are set, inherited and kept. An integration test compares the verdicts with Linux.

use crate::testing::{TestShard, ann, bob, mkdir_all, path, put, set_attrs, write};
use crate::tests::attrs::set_xattr;
use crate::tests::namespace::shard_with;
use crate::tests::objects::put_object;
use dfs_access::AclKind::{Access, Default};
use dfs_access::{Acl, AclChange, AclEdit, AclKind, AclTag, Acls};
use dfs_core::error::{AclReason, Reason};
use dfs_core::types::Precondition::{Absent, Supersede};
use dfs_core::types::Special;
use dfs_proto::{AttrChanges, Body, Op};

/// Returns the operation that gives Bob these rights in one ACL.
pub(in crate::tests) fn give_bob(at: &str, kind: AclKind, rights: u16) -> Op {
    let edit = AclEdit::new(false, [(AclTag::User(bob().uid), Some(rights))]);
    let mut changes = AttrChanges::default();
    *changes.acls.insert(Box::default()).get_mut(kind) = AclChange::Edit(edit.unwrap());
    set_attrs(at, changes)
}

/// Returns the mode, and Bob's rights in the access ACL and in the default ACL.
fn state(shard: &TestShard, at: &str) -> (u16, Option<u16>, Option<u16>) {
    let attrs = shard.stat(at).attrs().unwrap().clone();
    let acls = Acls::of(&attrs);
    let rights = |acl: Option<Acl>| acl?.rights(AclTag::User(bob().uid));
    (attrs.mode, rights(acls.access), rights(acls.default))
}

#[test]
fn only_the_owner_sets_an_acl_and_new_versions_keep_it() {
    let mut shard = shard_with(&["/b/", "/b/f"]);
    shard.op(give_bob("/b/f", Access, 6));
    shard.user = bob();
    shard.rejected_with(give_bob("/b/f", Access, 7), Reason::NotOwner);
    let mut overwrite = put("/b/f", "bob", Supersede);
    if let Op::Write(write) = &mut overwrite {
        write.attrs.set_acls(Acls::default());
    }
    shard.op(overwrite);
    shard.user = ann();
    shard.op(put_object("/b/f", "ann", Supersede));
    assert_eq!(state(&shard, "/b/f"), (0o664, Some(6), None));

    shard.op(write(
        "/b/f",
        Body::Special(Special::Symlink("x".into())),
        Supersede,
    ));
    assert_eq!(state(&shard, "/b/f"), (0o777, None, None));
    shard.rejected_with(give_bob("/b/f", Access, 6), AclReason::OnLink.into());
}

#[test]
fn an_invalid_acl_is_rejected() {
    let mut shard = shard_with(&["/f"]);
    let mut complete = AttrChanges::default();
    complete.set_acls(Acls {
        access: Some(Acl::of_mode(0o644, None)),
        default: None,
    });
    for (op, why) in [
        (set_attrs("/f", complete), AclReason::Malformed),
        (give_bob("/f", Access, 8), AclReason::Malformed),
        (give_bob("/f", Default, 7), AclReason::DefaultOnFile),
        (set_xattr("/f", Access.xattr(), 1), AclReason::AsXattr),
    ] {
        shard.rejected_with(op, why.into());
    }
}

#[test]
fn a_default_acl_replaces_the_umask_and_the_default_modes() {
    let mut shard = shard_with(&["/b/"]);
    let mkdir = |at| Op::Mkdir {
        path: path(at),
        parents: false,
        attrs: AttrChanges {
            umask: 0o077,
            ..AttrChanges::mode(0o757)
        },
        posix: None,
    };
    shard.op(mkdir("/b/before"));
    shard.op(give_bob("/b", Default, 7));
    shard.op(mkdir("/b/after"));
    shard.op(mkdir_all("/b/d/e"));
    shard.op(put("/b/d/e/f", "text", Absent));
    assert_eq!(state(&shard, "/b/before"), (0o700, None, None));
    assert_eq!(state(&shard, "/b/after"), (0o755, Some(7), Some(7)));
    assert_eq!(state(&shard, "/b/d/e"), (0o775, Some(7), Some(7)));
    assert_eq!(state(&shard, "/b/d/e/f"), (0o664, Some(7), None));
}

#[test]
fn an_implicit_directory_copies_the_acls_and_an_object_inherits() {
    let mut shard = shard_with(&["/b/"]);
    shard.op(give_bob("/b", Access, 7));
    shard.op(put_object("/b/f", "text", Supersede));
    // The mask of the bucket does not let its group write.
    assert_eq!(state(&shard, "/b/f"), (0o644, None, None));
    shard.op(give_bob("/b", Default, 6));
    shard.op(put_object("/b/d/f", "text", Supersede));
    assert_eq!(state(&shard, "/b/d"), (0o775, Some(7), Some(6)));
    assert_eq!(state(&shard, "/b/d/f"), (0o664, Some(6), None));
}
