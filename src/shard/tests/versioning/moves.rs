//! What a rename or link must not gain under the documents of the bucket `/b`.

use super::support::set_versioning;
use crate::read::UserView;
use crate::testing::{TestShard, ann, bob, hard_link, path, remove, rename, set_attrs, set_policy};
use crate::tests::access::chmod;
use dfs_access::{DocumentKind, KeyActions, Scope, TAGS_XATTR};
use dfs_core::error::AccessReason::{MoveWouldOpen, OnlyAdminMovesBuckets};
use dfs_core::error::Code;
use dfs_core::error::VersioningReason::MustCopy;
use dfs_core::types::Precondition::Supersede;
use dfs_core::types::Replacement::{Exchange, Never};
use dfs_core::types::{FileVersion, Policy, Versioning};
use dfs_proto::{AttrChanges, Op, Removal, XattrChange};

/// Erases the old versions below `t/`.
pub const LIFECYCLE: &str = r#"{"Rules":[{"Status":"Enabled","Prefix":"t/","NoncurrentVersionExpiration":{"NoncurrentDays":1}}]}"#;

/// Returns directories in which all may write, each with Ann's file `f` of this mode. Bob is the user.
fn shared(mode: u16, statements: &[&str]) -> TestShard {
    let mut shard = TestShard::default();
    for dir in ["/b", "/b/d", "/b/p", "/out", "/out/d"] {
        shard.mkdir(dir);
        shard.op(chmod(dir, 0o777));
        shard.put(&format!("{dir}/f"), "1", Supersede);
        shard.op(chmod(&format!("{dir}/f"), mode));
    }
    shard.install_policy("/b", &ann(), statements);
    shard.user = bob();
    shard
}

#[test]
fn only_a_reader_moves_a_file_to_below_an_allow() {
    let allow = ["Allow * s3:GetObject b/p/*"];
    for from in ["/b/f", "/b/d", "/out/f", "/out/d"] {
        shared(0o644, &allow).op(rename(from, "/b/p/x", Never));
        let mut shard = shared(0o600, &allow);
        shard.rejected_with(rename(from, "/b/p/x", Never), MoveWouldOpen.into());
        shard.rejected(rename(from, "/b/p/f", Exchange));
        shard.rejected(rename("/b/p/f", from, Exchange));
        shard.op(rename(from, "/b/x", Never));
    }
}

#[test]
fn the_trash_of_a_directory_moves_with_it() {
    let mut shard = shared(0o600, &["Allow * s3:GetObject b/p/*"]);
    shard.op(remove("/b/d/f", Removal::File));
    shard.rejected_with(rename("/b/d", "/b/p/d", Never), MustCopy.into());
}

#[test]
fn no_new_name_avoids_a_deny() {
    let mut shard = shared(0o666, &["Deny bob s3:GetObject b/d/f"]);
    for op in [
        rename("/b/d/f", "/b/d/g", Never),
        rename("/b/d/f", "/out/g", Never),
        rename("/b/d", "/b/e", Never),
    ] {
        assert_eq!(shard.rejected(op).code(), Code::Denied);
    }
    shard.rejected(hard_link("/b/d/f", "/b/d/g"));
    shard.user = ann();
    shard.rejected_with(rename("/b", "/out/b", Never), OnlyAdminMovesBuckets.into());
}

#[test]
fn a_grant_to_delete_takes_no_file_out_of_a_closed_directory() {
    let allows = [
        "Allow bob s3:DeleteObject b/*",
        "Allow bob s3:PutObject b/*",
    ];
    let mut shard = shared(0o644, &allows);
    shard.user = ann();
    shard.op(chmod("/b", 0o700));
    shard.user = bob();
    shard.rejected_with(rename("/b/f", "/out/g", Never), MoveWouldOpen.into());
    shard.op(rename("/b/d", "/b/p/d", Never));
}

#[test]
fn a_writer_moves_no_history_to_below_a_lifecycle_rule() {
    let mut shard = shared(0o666, &["Allow * s3:GetObject b/*"]);
    shard.install_document("/b", &ann(), DocumentKind::Lifecycle, LIFECYCLE);
    shard.user = ann();
    shard.op(set_versioning("/b", Versioning::Enabled));
    shard.user = bob();
    shard.rejected_with(rename("/b/d", "/b/t", Never), MustCopy.into());
    shard.op(rename("/b/d", "/b/e", Never));
    shard.user = ann();
    shard.op(rename("/b/e", "/b/t", Never));
}

#[test]
fn a_move_brings_no_tags_that_the_user_could_not_set() {
    let mut shard = shared(0o666, &["Deny bob s3:PutObjectTagging b/*"]);
    let tags = XattrChange::Set {
        name: TAGS_XATTR.into(),
        value: "reviewed=yes".into(),
    };
    let changes = AttrChanges {
        xattrs: Some(Box::new(tags)),
        ..AttrChanges::default()
    };
    shard.op(set_attrs("/out/d/f", changes));
    for from in ["/out/d", "/out/d/f"] {
        assert_eq!(
            shard.rejected(rename(from, "/b/x", Never)).code(),
            Code::Denied
        );
    }
    shard.put("/out/d/f", "without tags", Supersede);
    shard.rejected_with(rename("/out/d/f", "/b/x", Never), MustCopy.into());
    shard.op(rename("/out/f", "/b/x", Never));
}

#[test]
fn rights_over_old_versions_do_not_follow_a_rename() {
    for (mode, statement) in [
        (0o600, "Allow bob s3:Get* b/p/*"),
        (0o644, "Deny bob s3:GetObject b/d/*"),
    ] {
        let mut shard = shared(mode, &[statement]);
        shard.user = ann();
        shard.put("/b/d/f", "2", Supersede);
        shard.op(rename("/b/d/f", "/b/p/g", Never));
        shard.put("/b/p/g", "3", Supersede);
        let user = bob();
        let seen = UserView::new(&shard.keyspace, &user);
        let readable = (1..=3).filter(|it| {
            seen.resolve(&path("/b/p/g"), Some(FileVersion(*it)))
                .is_ok()
        });
        assert_eq!(Vec::from_iter(readable), [2, 3], "{statement}");
    }
}

#[test]
fn no_directory_takes_a_file_around_a_deny_of_erasing() {
    let mut shard = shared(0o666, &["Deny bob s3:DeleteObjectVersion b/*f"]);
    shard.mkdir("/out/own");
    shard.mkdir("/out/own/inner");
    shard.op(set_policy(
        "/out/own/inner",
        Policy {
            trash_ms: Some(0),
            ..Policy::default()
        },
    ));
    shard.rejected_with(rename("/out/own", "/b/own", Never), MustCopy.into());

    shard.mkdir("/b/own");
    shard.put("/b/own/f", "1", Supersede);
    shard.op(remove("/b/own/f", Removal::File));
    let mut op = remove("/b/own", Removal::Tree);
    if let Op::Remove { purge, .. } = &mut op {
        *purge = true;
    }
    assert_eq!(shard.rejected(op).code(), Code::Denied);
}

#[test]
fn a_key_without_settings_removes_no_versioned_tree() {
    let mut shard = TestShard::default();
    shard.mkdir("/v");
    shard.op(set_versioning("/v", Versioning::Enabled));
    let prefix = path("/v");
    let actions = KeyActions::default_for(&prefix, false);
    shard.user.scope = Some(Scope {
        prefix,
        actions,
        policy: None,
    });
    assert_eq!(
        shard.rejected(remove("/v", Removal::EmptyDir)).code(),
        Code::Denied
    );
}
