//! The rules of versioned trees without Object Lock.

use super::support::*;
use crate::read::{self, UserView};
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::schema::steps::RecoveryStep;
use crate::testing::*;
use crate::tests::access::chmod;
use crate::tests::content_support::{append, chunks, data, replace};
use crate::tests::lease_support::{acquire, lease};
use crate::tests::objects::{delete, on_key, rename_object};
use crate::tests::read_access::renew;
use crate::tests::shards::shard_set::FIRST;
use dfs_core::error::{Code, Reason, VersioningReason as V};
use dfs_core::types::Precondition::{Absent, Any, Matches, Supersede};
use dfs_core::types::Replacement::{Exchange, Never, Posix};
use dfs_core::types::Versioning::{Enabled, Locked, Suspended};
use dfs_core::types::{FileVersion, Kind, RetentionMode, Special, VersionId};
use dfs_proto::{
    Body, Effect, ExpiryState, LockScope, ObjectStep, Op, Removal, ScanEntry, ScanMode,
    ScanRequest, VersionStep,
};

const F: &str = "/b/d/f";

#[test]
fn garbage_collection_keeps_markers_and_their_versions() {
    for shards in LAYOUTS {
        let mut set = tree(Enabled, shards);
        set.add_version(F, "1");
        set.op(remove(F, Removal::File));
        assert!(!set.has(set.at(F), F));
        set.client.time += 1 << 40;
        set.collect_everything();
        assert_eq!(set.tags(F), "1-");
        set.op(undelete(F));
        assert_eq!(set.tags(F), "1");
    }
}

#[test]
fn versions_do_not_expire_even_while_suspended() {
    let mut set = tree(Enabled, &["/b/d"]);
    for text in ["1", "2", "3", "4", "5"] {
        set.add_version(F, text);
    }
    set.op(set_versioning("/b", Suspended));
    set.add_version(F, "6");
    set.add_version(F, "7");
    set.collect_everything();
    assert_eq!(set.tags(F), "123457");
}

#[test]
fn only_a_delete_through_s3_replaces_the_null_version() {
    let mut set = tree(Enabled, &[]);
    set.add_version(F, "1");
    set.op(set_versioning("/b", Suspended));
    set.add_version(F, "2");
    set.op(remove(F, Removal::File));
    assert_eq!(set.tags(F), "12-");
    set.op(delete(F, Any, None));
    assert_eq!(set.tags(F), "1--");
    for _ in 0..2 {
        set.op(erase(F, VersionId::Null, false));
        assert_eq!(set.tags(F), "1-");
    }
}

#[test]
fn the_setting_applies_at_once_and_cannot_be_unset_or_overridden() {
    let mut set = tree(Enabled, &["/b/d"]);
    let ops = vec![
        mkdir("/c"),
        put("/c/f", "", Absent),
        set_versioning("/c", Enabled),
        remove("/c/f", Removal::File),
    ];
    let pending = set.prepare(ops, true).unwrap();
    set.complete(&pending);
    assert_eq!(set.tags("/c/f"), "?-");

    set.op(Op::SetPolicy {
        path: path("/b"),
        set: Box::default(),
        reset: true,
    });
    set.rejects(set_versioning("/b/d", Suspended), V::SetByAncestor);
    set.op(set_versioning("/b/d", Locked(None)));
    set.op(set_versioning("/b/d", Enabled));
    set.op(set_versioning("/b", Suspended));
    set.rejects(set_versioning("/b/d", Suspended), V::ObjectLockIsPermanent);
    set.add_version(F, "1");
    set.add_version(F, "2");
    assert_eq!(set.tags(F), "12");
}

#[test]
fn a_file_after_a_marker_continues_the_numbers_with_a_new_id() {
    let mut set = tree(Enabled, &[]);
    let old = set.op(put(F, "1", Absent)).etag;
    set.op(remove(F, Removal::File));
    let current = set.op(put(F, "2", Absent)).etag;
    assert_eq!(current.version, FileVersion(3));
    set.rejects(put(F, "3", Matches(old)), Reason::Replaced { current });
}

#[test]
fn a_rename_never_replaces_versions() {
    for shards in LAYOUTS {
        let mut set = tree(Enabled, shards);
        set.add_version(F, "1");
        set.add_version("/b/g", "2");
        set.add_version("/b/g", "3");
        for _ in 0..2 {
            set.rejects(rename("/b/g", F, Posix), V::MustCopy);
            set.rejects(rename_object("/b/g", F, Any, Supersede), V::MustCopy);
            set.op(delete(F, Any, None));
        }
        set.op(mkdir(F));
        set.rejects(rename("/b/g", F, Exchange), V::MustCopy);
        set.rejects(rename(F, "/b/g", Exchange), V::MustCopy);
        set.op(rename("/b/g", "/b/d/g", Never));
        assert_eq!([set.tags(F), set.tags("/b/d/g")], ["1--", "23"]);
    }
}

#[test]
fn a_rename_never_crosses_the_boundary_of_a_tree() {
    for shards in LAYOUTS {
        let mut set = tree(Enabled, shards);
        set.add_version(F, "1");
        set.op(mkdir("/out"));
        set.op(put("/out/f", "", Absent));
        for (from, to) in [
            (F, "/f"),
            ("/b/d", "/d"),
            ("/out/f", "/b/d/g"),
            ("/out", "/b/d/out"),
        ] {
            set.rejects(rename(from, to, Never), V::MustCopy);
        }
        set.rejects(rename("/out/f", F, Exchange), V::MustCopy);
        set.op(rename("/b", "/out/b", Never));
        set.op(remove("/out/b/d/f", Removal::File));
        assert_eq!(set.tags("/out/b/d/f"), "1-");
    }
}

#[test]
fn the_root_of_a_shard_with_markers_is_not_empty() {
    for (shards, is_divided) in [(LAYOUTS[2], false), (LAYOUTS[3], false), (LAYOUTS[0], true)] {
        let mut set = tree(Enabled, shards);
        set.add_version(F, "1");
        set.rejects(remove("/b/d", Removal::Tree), V::HasVersions);
        set.op(remove(F, Removal::File));
        if is_divided {
            set.split_range(F).unwrap();
            set.merge_range(F).unwrap();
            set.split_range(F).unwrap();
        }
        set.op(mkdir("/b/e"));
        for op in [
            remove("/b/d", Removal::EmptyDir),
            remove("/b/d", Removal::Tree),
            rename("/b/e", "/b/d", Posix),
        ] {
            set.rejects(op, V::CannotHide);
        }
        set.op(purge(F));
        set.op(remove("/b/d", Removal::EmptyDir));
        set.check();
    }
}

#[test]
fn markers_keep_their_implicit_directory_and_their_bucket() {
    let mut set = tree(Enabled, &[]);
    set.op(remove("/b/d", Removal::EmptyDir));
    set.op(delete("/b/x/y/f", Any, None));
    let dirs = set.tree.0.keys().filter(|key| key[0] == keys::DIRS);
    set.run_task(FIRST, MaintenanceTask::PruneDirs(dirs.cloned().collect()));
    assert!(set.has(FIRST, "/b/x/y"));
    set.rejects(
        on_key("/b", ObjectStep::DeleteBucket),
        Reason::NotEmpty { entries: 1 },
    );
    assert_eq!(set.tags("/b/x/y/f"), "-");
}

#[test]
fn a_marker_creates_no_directory_at_a_locked_name() {
    let mut set = tree(Enabled, &[]);
    set.op(lease(acquire("/b/x", LockScope::Name, 1)));
    let why = set.try_op(delete("/b/x/f", Any, None)).unwrap_err();
    assert_eq!(why.reason.code(), Code::Locked);
}

#[test]
fn a_marker_is_not_erased_while_a_directory_has_its_name() {
    let mut set = tree(Enabled, &[]);
    set.add_version(F, "1");
    let marker = VersionId::ETag(set.op(delete(F, Any, None)).etag);
    set.op(mkdir(F));
    set.rejects(erase(F, marker, false), Reason::DirExists);
    set.op(remove(F, Removal::EmptyDir));
    set.op(erase(F, marker, false));
    assert_eq!(set.tags(F), "1");
}

#[test]
fn creating_a_removed_name_again_gives_no_right_to_its_versions() {
    let mut set = tree(Enabled, &[]);
    let first = set.add_version(F, "1");
    set.add_version("/b/private", "1");
    set.op(chmod("/b/private", 0o600));
    set.client.user = bob();
    set.op(remove(F, Removal::File));
    set.add_version(F, "2");
    set.rejects(purge(F), V::OnlyOwnerErases);
    set.rejects(erase(F, first, false), V::OnlyOwnerErases);
    set.op(mkdir("/b/own"));
    set.rejects(rename(F, "/b/own/f", Never), V::MustCopy);
    set.op(remove("/b/private", Removal::File));
    set.op(put("/b/private", "", Absent));
    let read =
        UserView::new(&set.state(FIRST), &bob()).resolve(&path("/b/private"), Some(FileVersion(1)));
    assert!(read.is_err_and(|error| error.is(Reason::NoReadPermission)));
}

#[test]
fn expiry_applies_only_to_the_state_that_was_evaluated() {
    let mut set = tree(Enabled, &[]);
    let expire = |id, state, attr_changes| {
        on_version(
            F,
            id,
            VersionStep::Expire {
                state,
                attr_changes,
            },
        )
    };
    let behind = |number, newer_noncurrent_min| ExpiryState::Noncurrent {
        newer: FileVersion(number),
        newer_noncurrent_min,
    };
    let first = set.add_version(F, "1");
    let second = set.add_version(F, "2");
    let third = set.add_version(F, "3");
    set.op(erase(F, second, false));
    set.op(tag(F, third, Some("x")));
    for outdated in [
        expire(first, ExpiryState::Current, 0),
        expire(first, behind(2, 0), 0),
        expire(first, behind(3, 1), 0),
        expire(third, ExpiryState::Current, 0),
    ] {
        assert_eq!(set.op(outdated).effect, Effect::Unchanged);
    }
    let marker = VersionId::ETag(set.op(expire(third, ExpiryState::Current, 1)).etag);
    set.op(expire(marker, ExpiryState::LoneMarker, 0));
    assert_eq!(set.tags(F), "1x-");
    set.op(expire(first, behind(3, 1), 0));
    set.op(expire(third, behind(4, 0), 1));
    set.op(expire(marker, ExpiryState::LoneMarker, 0));
    assert_eq!(set.tags(F), "");
}

#[test]
fn tagging_a_version_leaves_those_that_shared_its_attributes() {
    for (number, expected) in [(1, "xaaa"), (2, "axaa"), (3, "aaxa"), (4, "aaax")] {
        let mut set = tree(Enabled, &[]);
        set.add_version(F, "a");
        for _ in 0..3 {
            set.op(append(F, data(chunks(0..1))));
        }
        let id = VersionId::Number(FileVersion(number));
        set.op(tag(F, id, Some("x")));
        assert_eq!(set.tags(F), expected);
        set.op(erase(F, id, false));
        assert_eq!(set.tags(F), "aaa");
        set.op(purge(F));
        set.collect_everything();
        set.check();
    }
}

#[test]
fn only_an_administrator_rewrites_and_the_version_keeps_its_id() {
    for state in [Enabled, Suspended] {
        let mut set = tree(state, &[]);
        let etag = set.op(replace(F, data(chunks(0..1)), Absent)).etag;
        let id = set.stat_version(F, None).unwrap().version_id();
        set.rejects(rewrite(F, etag, chunks(0..1)), V::OnlyAdminRewrites);
        set.client.user = admin();
        for _ in 0..2 {
            set.op(rewrite(F, etag, chunks(0..1)));
        }
        set.op(remove(F, Removal::File));
        let found = set.stat_version(F, Some(id)).unwrap();
        assert_eq!((found.version_id(), found.version), (id, FileVersion(3)));
        assert_eq!(set.tags(F), "?-");
    }
}

#[test]
fn a_read_ticket_is_renewed_behind_a_marker_and_a_new_file() {
    let mut shard = TestShard::default();
    shard.mkdir("/b");
    shard.op(set_versioning("/b", Enabled));
    shard.op(replace("/b/f", data(chunks(0..2)), Absent));
    shard.op(remove("/b/f", Removal::File));
    let opened =
        UserView::new(&shard.keyspace, &bob()).resolve(&path("/b/f"), Some(FileVersion(1)));
    let file = renew(&shard, &opened.unwrap().open.unwrap()).unwrap();
    shard.put("/b/f", "new", Absent);
    let file = renew(&shard, &file).unwrap();
    // Only the mode of its own file counts.
    shard.op(chmod("/b/f", 0o600));
    let file = renew(&shard, &file).unwrap();
    shard.op(chmod("/b", 0o700));
    assert_eq!(renew(&shard, &file), Err(Reason::ReadRevoked));
}

#[test]
fn a_shard_in_lost_and_found_keeps_its_setting() {
    let mut set = tree(Locked(None), &["/b/d"]);
    for text in ["1", "2", "3", "4"] {
        set.add_version(F, text);
    }
    let shard = set.at("/b/d");
    let child = set.survey(shard);
    set.recover(FIRST, RecoveryStep::Detach(shard));
    set.recover(
        FIRST,
        RecoveryStep::Adopt {
            shard,
            root: child.root,
            id: child.id,
        },
    );
    let to = set.survey(FIRST).junctions.remove(0).link;
    set.recover(
        shard,
        RecoveryStep::Relink {
            from: child.link,
            to,
        },
    );
    set.collect_everything();
    let at = format!("/lost+found/shard-{shard}/f");
    assert_eq!(set.tags(&at), "1234");
    let settings = read::settings_at(&set.state(shard), &path(&at)).unwrap();
    assert_eq!(settings.versioning, Some(Locked(None)));
}

#[test]
fn a_salvaged_directory_with_markers_stays_versioned() {
    let mut set = tree(Enabled, &["/b/d"]);
    let id = set.op(mkdir("/b/e")).etag.id;
    set.add_version("/b/e/f", "1");
    set.op(remove("/b/e/f", Removal::File));
    set.op(rename("/b/e", "/b/d/e", Never));
    assert_eq!(set.tags("/b/d/e/f"), "1-");
    let (_, key) = set.survey(FIRST).exports.remove(0);
    set.recover(FIRST, RecoveryStep::SalvageExport(key));
    set.client.user = admin();
    let at = format!("/lost+found/inode-{id}/f");
    set.op(put(&at, "", Absent));
    assert_eq!(set.tags(&at), "1-?");
}

#[test]
fn a_salvaged_file_can_be_written_after_its_null_version_has_expired() {
    let mut set = tree(Suspended, &["/b/d"]);
    let id = set.op(put("/b/f", "", Absent)).etag.id;
    set.op(set_versioning("/b", Enabled));
    for text in ["2", "3", "4"] {
        set.add_version("/b/f", text);
    }
    set.op(rename("/b/f", F, Never));
    let (_, key) = set.survey(FIRST).exports.remove(0);
    set.recover(FIRST, RecoveryStep::SalvageExport(key));
    set.run_maintenance(false);
    set.client.user = admin();
    set.op(set_versioning("/lost+found", Suspended));
    let at = format!("/lost+found/inode-{id}");
    set.op(put(&at, "", Supersede));
    assert_eq!(set.tags(&at), "2344");
}

#[test]
fn a_symbolic_link_does_not_hide_older_versions_from_a_listing() {
    let mut set = tree(Enabled, &[]);
    set.add_version(F, "1");
    set.op(write(
        F,
        Body::Special(Special::Symlink("x".into())),
        Supersede,
    ));
    let request = ScanRequest::new(&path("/b"), "d/f", "", "");
    let mode = ScanMode::Versions { before: None };
    let page = UserView::unchecked(&set.state(FIRST))
        .scan_as(&request, mode)
        .unwrap();
    let listed = page.items.into_iter().map(|item| match item.entry {
        ScanEntry::Version { file, is_latest } => (file.kind(), is_latest),
        other => panic!("{other:?}"),
    });
    assert!(listed.eq([(Kind::DeleteMarker, true), (Kind::File, false)]));
}

#[test]
fn a_weaker_default_retention_above_leaves_that_of_a_subdirectory() {
    let mut set = tree(Locked(None), &[]);
    let strict = retaining(RetentionMode::Compliance);
    set.op(set_versioning("/b/d", strict));
    set.op(set_versioning("/b", retaining(RetentionMode::Governance)));
    let settings = read::settings_at(&set.state(FIRST), &path(F)).unwrap();
    assert_eq!(settings.versioning, Some(strict));
}

#[test]
fn a_later_file_neither_opens_nor_closes_the_versions_of_its_name() {
    let mut set = tree(Enabled, &[]);
    for mode in [0o600, 0o644, 0o600, 0o644, 0o600] {
        set.add_version(F, "1");
        set.add_version(F, "2");
        set.op(chmod(F, mode));
        set.op(remove(F, Removal::File));
    }
    let state = set.state(FIRST);
    let user = bob();
    let seen = UserView::new(&state, &user);
    let readable = (1..=15).filter(|it| seen.resolve(&path(F), Some(FileVersion(*it))).is_ok());
    assert_eq!(Vec::from_iter(readable), [4, 5, 10, 11]);
    // Each has its own id, so that a delete cannot hit another.
    let request = ScanRequest::new(&path("/b"), "d/f", "", "");
    let page = seen
        .scan_as(&request, ScanMode::Versions { before: None })
        .unwrap();
    assert_eq!(page.items.len(), 15);
}

#[test]
fn a_suspended_tree_keeps_the_null_version_of_another_user() {
    let mut set = tree(Suspended, &[]);
    set.add_version(F, "1");
    set.client.user = bob();
    set.op(delete(F, Any, None));
    set.add_version(F, "2");
    set.add_version(F, "3");
    assert_eq!(set.tags(F), "13");
}

#[test]
fn a_change_of_an_old_version_outdates_the_copy_of_a_rename() {
    let mut set = tree(Enabled, &[]);
    let first = set.add_version(F, "1");
    set.add_version(F, "2");
    let before = read::lookup(&set.state(FIRST), &path(F)).unwrap();
    set.op(tag(F, first, Some("x")));
    assert_ne!(read::lookup(&set.state(FIRST), &path(F)).unwrap(), before);
}

#[test]
fn deleting_the_key_of_a_directory_keeps_its_default_retention() {
    let mut set = tree(Enabled, &[]);
    let first = set.add_version(F, "1");
    set.op(set_versioning("/b/d", retaining(RetentionMode::Compliance)));
    set.op(on_key("/b/d", ObjectStep::DeleteDirMarker));
    set.op(erase(F, first, false));
    let dirs = set
        .records(FIRST)
        .0
        .into_keys()
        .filter(|key| key[0] == keys::DIRS)
        .collect();
    set.run_task(FIRST, MaintenanceTask::PruneDirs(dirs));
    set.add_version(F, "2");
    assert!(set.stat_version(F, None).unwrap().retention().is_some());
}
