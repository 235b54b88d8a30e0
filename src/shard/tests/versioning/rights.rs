//! Who may read and erase old versions, and which default retention applies.

use super::support::{
    LAYOUTS, PERIOD, erase, hold, purge, put_locked, retaining, set_versioning, tree,
};
use crate::read::UserView;
use crate::testing::{
    TestShard, admin, ann, bob, mkdir, path, put, remove, rename, undelete, write,
};
use crate::tests::access::chmod;
use crate::tests::attrs::chown;
use crate::tests::shards::shard_set::ShardSet;
use dfs_access::{LocalUser, Principal, Role, Superseded};
use dfs_core::error::{AccessReason, Reason, VersioningReason as V};
use dfs_core::types::Precondition::Supersede;
use dfs_core::types::Replacement::Never;
use dfs_core::types::RetentionMode::{Compliance, Governance};
use dfs_core::types::Versioning::{Enabled, Locked, Suspended};
use dfs_core::types::{DefaultRetention, FileVersion, RouteKey, Special, VersionId, Versioning};
use dfs_proto::{Body, NewLock, Removal};

const F: &str = "/b/d/f";

fn reads_first_version(set: &ShardSet, user: &Principal, at: &str) -> bool {
    let at = path(at);
    let state = set.state(set.owner(RouteKey::entry(&at)));
    let opened = UserView::new(&state, user).resolve(&at, Some(FileVersion(1)));
    opened
        .inspect(|it| assert!(!it.file.attrs.extensions.contains::<Superseded>()))
        .is_ok()
}

#[test]
fn publishing_a_file_does_not_publish_what_it_held_in_private() {
    for shards in LAYOUTS {
        let mut set = tree(Enabled, shards);
        set.op(chmod("/b/d", 0o700));
        set.add_version(F, "secret");
        set.add_version(F, "public");
        set.op(chmod("/b/d", 0o755));
        assert!(!reads_first_version(&set, &bob(), F));
        set.op(rename(F, "/b/f", Never));
        assert!(!reads_first_version(&set, &bob(), "/b/f"));
        assert!(reads_first_version(&set, &ann(), "/b/f"));

        set.client.user = admin();
        set.op(chown("/b", Some(bob().uid.0), None));
        set.client.user = bob();
        let newest = VersionId::Number(FileVersion(2));
        set.rejects(
            erase("/b/f", newest, false),
            AccessReason::WouldReopenVersion,
        );
        set.op(purge("/b/f"));
    }
}

#[test]
fn erasing_newer_versions_does_not_undo_a_chmod() {
    for order in [[2, 3, 4], [3, 2, 4], [4, 3, 2]] {
        let mut set = tree(Enabled, &[]);
        set.add_version(F, "1");
        set.add_version(F, "2");
        set.op(chmod(F, 0o600));
        set.op(remove(F, Removal::File));
        set.add_version(F, "4");
        for number in order {
            set.op(erase(F, VersionId::Number(FileVersion(number)), false));
            assert!(!reads_first_version(&set, &bob(), F), "{order:?}");
        }
        assert_eq!(set.tags(F), "1");
    }
}

#[test]
fn a_symbolic_link_does_not_undo_a_chmod() {
    let mut set = tree(Enabled, &[]);
    set.add_version(F, "1");
    set.add_version(F, "2");
    set.op(chmod(F, 0o600));
    set.op(write(
        F,
        Body::Special(Special::Symlink("x".into())),
        Supersede,
    ));
    assert!(!reads_first_version(&set, &bob(), F));
}

#[test]
fn the_owner_of_a_directory_does_not_erase_the_versions_in_it() {
    for shards in [&[][..], &["/b/own"], &["/b/own/sub"]] {
        let mut set = tree(Enabled, &[]);
        set.client.user = bob();
        set.op(mkdir("/b/own"));
        set.op(mkdir("/b/own/sub"));
        set.op(chmod("/b/own/sub", 0o777));
        set.client.user = ann();
        let at = "/b/own/sub/f";
        let id = set.add_version(at, "1");
        for root in shards {
            set.split(root).unwrap();
        }
        set.client.user = bob();
        set.rejects(erase(at, id, false), V::OnlyOwnerErases);
        set.op(remove(at, Removal::File));
        set.op(undelete(at));
        set.op(remove(at, Removal::File));
        let pending = set.prepare(vec![purge("/b/own")], true);
        let result = pending.and_then(|pending| set.complete(&pending).remove(0));
        assert_eq!(result.unwrap_err().reason, Reason::NotOwnerOfTree);
    }
}

#[test]
fn a_later_setting_above_a_tree_gives_no_rights_in_it() {
    for state in [Suspended, Enabled, Locked(None)] {
        let mut set = tree(Enabled, &[]);
        set.add_version(F, "1");
        set.client.user = admin();
        set.op(chmod("/", 0o777));
        set.client.user = bob();
        set.op(mkdir("/own"));
        set.op(rename("/b", "/own/b", Never));
        set.op(set_versioning("/own", state));
        set.rejects(purge("/own/b/d/f"), V::OnlyOwnerErases);
        set.rejects(rename("/own/b/d", "/own/d", Never), V::MustCopy);
        set.rejects(purge("/own"), Reason::NotOwnerOfTree);
    }
}

#[test]
fn a_shared_mount_has_the_rights_of_its_local_user() {
    let mut set = tree(Enabled, &[]);
    set.add_version(F, "1");
    let Principal { user, name, .. } = bob();
    set.client.user = Principal {
        role: Role::SharedMount(Box::new(LocalUser { user, name })),
        ..admin()
    };
    set.rejects(rename(F, "/b/f", Never), V::MustCopy);
    set.op(chmod(F, 0o600));
    set.rejects(rename(F, "/b/f", Never), Reason::NoReadPermission);
}

#[test]
fn a_deny_on_erasing_keeps_the_null_version_and_the_tree() {
    let mut shard = TestShard::default();
    shard.mkdir("/b");
    shard.mkdir("/b/d");
    shard.op(set_versioning("/b/d", Suspended));
    shard.install_policy("/b", &ann(), &["Deny * s3:DeleteObjectVersion b/*"]);
    shard.op(put(F, "1", Supersede));
    shard.op(put(F, "2", Supersede));
    assert_eq!(shard.kept_versions(F), [2, 1]);
    shard.rejected_with(remove("/b/d", Removal::Tree), Reason::NotOwnerOfTree);
}

#[test]
fn only_an_administrator_releases_the_hold_of_an_administrator() {
    let mut set = tree(Locked(None), &[]);
    let id = set.add_version(F, "1");
    for user in [admin(), ann()] {
        set.client.user = user;
        set.op(hold(F, id, true));
    }
    set.rejects(hold(F, id, false), AccessReason::HeldByAdmin);
    set.client.user = admin();
    set.op(hold(F, id, false));
}

#[test]
fn object_lock_needs_its_group() {
    let mut set = tree(Enabled, &[]);
    set.client.user.is_in_lock_group = false;
    set.rejects(
        set_versioning("/b", Locked(None)),
        AccessReason::NotInLockGroup,
    );
}

#[test]
fn nested_defaults_are_rejected_if_neither_is_stricter() {
    let stricter = retaining(Compliance);
    let longer = Locked(Some(DefaultRetention {
        mode: Governance,
        duration_ms: 2 * PERIOD,
        in_years: false,
    }));
    for (one, other) in [(stricter, longer), (longer, stricter)] {
        assert_eq!(Versioning::inherited(Some(one), Some(other)), Some(one));
        for shards in LAYOUTS {
            for (first, second) in [("/b", "/b/d"), ("/b/d", "/b")] {
                let mut set = tree(Enabled, shards);
                set.op(set_versioning(first, one));
                set.rejects(set_versioning(second, other), V::DefaultsConflict);
            }
        }
    }
}

#[test]
fn a_directory_keeps_a_default_that_it_has_also_inherited() {
    let mut set = tree(retaining(Compliance), &[]);
    set.op(set_versioning("/b/d", retaining(Compliance)));
    set.op(set_versioning("/b", Locked(None)));
    set.add_version(F, "1");
    assert!(set.stat_version(F, None).unwrap().retention().is_some());
}

#[test]
fn a_retention_that_is_a_moment_shorter_than_the_default_is_raised_to_it() {
    let mut set = tree(retaining(Governance), &[]);
    set.client.user = bob();
    let default = set.retention(Governance, PERIOD);
    let lock = NewLock {
        retention: Some(set.retention(Governance, PERIOD - 50)),
        legal_hold: false,
    };
    set.op(put_locked(F, "1", lock));
    let file = set.stat_version(F, None).unwrap();
    assert!(file.retention().unwrap().until >= default.until);
}
