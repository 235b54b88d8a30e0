//! Tests that one user cannot mislead or block another.

use crate::read;
use crate::schema::command::MaintenanceTask;
use crate::schema::cross_shard::ChildTrash;
use crate::schema::keys;
use crate::schema::records::SubtreeFields;
use crate::testing::{
    TestShard, ann, bob, mkdir, mkdir_all, path, put, remove, rename, set_policy, undelete,
};
use crate::tests::access::{chmod, purge};
use crate::tests::attrs::{set_xattr, xattr};
use crate::tests::content_support::{data, replace};
use crate::tests::lease_support::{acquire, lease};
use crate::tests::namespace::shard_with;
use crate::tests::objects::{on_key, put_object};
use dfs_core::codec::golden;
use dfs_core::error::Reason;
use dfs_core::limits::{FILE_BYTES_MAX, GRACE_MS_DEFAULT};
use dfs_core::types::Precondition::{Absent, Supersede};
use dfs_core::types::Replacement::{Never, Posix};
use dfs_core::types::{Extensions, Extent, GroupId, Policy, ShardTime, Xattrs};
use dfs_proto::{Effect, EntryRef, LockScope, ObjectStep, Op, Removal, Target, XattrChange};

const ACL: &str = "system.cifs_acl";
const MONTH_MS: u64 = 30 * GRACE_MS_DEFAULT;

#[test]
fn only_the_owner_changes_an_acl_or_the_settings_of_a_bucket() {
    let mut shard = shard_with(&["/b/", "/b/f"]);
    for at in ["/b", "/b/f"] {
        shard.op(chmod(at, 0o777));
        shard.op(set_xattr(at, ACL, 1));
    }
    shard.user = bob();
    for op in [
        set_xattr("/b", "system.nfs4_acl", 2),
        set_xattr("/b", "user.s3.location", 2),
        set_xattr("/b/f", ACL, 2),
        xattr("/b/f", XattrChange::Remove(ACL.into())),
    ] {
        shard.rejected_with(op, Reason::NotOwner);
    }
    let all = [ACL, "system.nfs4_acl", "user.text"].map(|name| (name.into(), "bob".into()));
    for op in [
        xattr("/b/f", XattrChange::Replace(Xattrs(all.into()))),
        put_object("/b/f", "new", Supersede),
    ] {
        shard.op(op);
        let found = read::xattrs(&shard.keyspace, &path("/b/f")).unwrap().0;
        assert_eq!(Vec::from_iter(found.keys()), [ACL, "user.text"]);
        assert_eq!(found[ACL][..], [1]);
    }
}

#[test]
fn a_sticky_directory_protects_a_subdirectory_from_locks() {
    let mut shard = shard_with(&["/tmp/ann/"]);
    shard.op(chmod("/tmp", 0o1777));
    shard.user = bob();
    let lock = lease(acquire("/tmp/ann", LockScope::Name, 1));
    shard.rejected_with(lock, Reason::StickyDir);
    shard.hold(acquire("/tmp/free", LockScope::Name, 2));
}

#[test]
fn a_later_deletion_by_another_user_does_not_block_an_undelete() {
    let mut shard = TestShard::default();
    for (user, text) in [(ann(), "old"), (ann(), "ann"), (bob(), "bob")] {
        shard.user = user;
        shard.put("/f", text, Absent);
        shard.op(remove("/f", Removal::File));
    }
    shard.user = ann();
    shard.op(undelete("/f"));
    assert_eq!(shard.text("/f"), "ann");
}

#[test]
fn an_upload_is_not_moved_beyond_the_limits_of_a_path() {
    let long = format!("/{}", "n".repeat(250));
    for (below, reason) in [
        ("/d".repeat(254), Reason::TooDeep),
        (long.repeat(16), Reason::PathTooLong),
    ] {
        let mut shard = shard_with(&["/up/", &format!("{below}/")]);
        let upload = shard.start_upload(&format!("/up{long}"), 1);
        let op = rename("/up", &format!("{below}/up"), Never);
        shard.rejected_with(op.clone(), reason);
        shard.op(Op::Abort(upload));
        shard.op(op);
    }
}

#[test]
fn no_file_is_committed_beyond_the_depth_limit() {
    let mut shard = TestShard::default();
    let deep = "/d".repeat(255);
    shard.op(mkdir_all(&deep));
    let mut op = put("/f", "", Absent);
    if let Op::Write(write) = &mut op {
        write.target = Target::Entry(EntryRef {
            dir: shard.inode(&deep),
            name: path("/f").name().unwrap(),
        });
    }
    shard.rejected_with(op, Reason::TooDeep);
}

fn sparse(at: &str) -> Op {
    replace(at, data(vec![Extent::Hole(FILE_BYTES_MAX)]), Absent)
}

#[test]
fn a_total_size_saturates_and_becomes_exact_again() {
    let mut shard = shard_with(&["/a/d/", "/b/", "/a/d/f"]);
    let totals = |shard: &TestShard| ["/", "/a", "/b"].map(|at| shard.dir(at).stats.bytes);
    let failing = shard.atomic(vec![sparse("/a/d/1"), sparse("/a/d/2"), mkdir("/a")]);
    shard.send(failing);
    assert_eq!(totals(&shard), [6, 6, 0]);
    shard.op(sparse("/a/d/1"));
    shard.op(sparse("/a/d/2"));
    assert_eq!(totals(&shard), [u64::MAX, u64::MAX, 0]);
    shard.op(rename("/a/d", "/b/d", Never));
    assert_eq!(totals(&shard), [u64::MAX, 0, u64::MAX]);
    shard.op(rename("/b/d/1", "/a/1", Never));
    assert_eq!(
        totals(&shard),
        [u64::MAX, FILE_BYTES_MAX, FILE_BYTES_MAX + 6]
    );
    shard.op(sparse("/b/d/3"));
    shard.op(purge("/b/d"));
    shard.purge_all();
    shard.op(sparse("/b/4"));
    shard.put("/b/f", "ab", Absent);
    assert_eq!(
        totals(&shard),
        [u64::MAX, FILE_BYTES_MAX, FILE_BYTES_MAX + 2]
    );
}

/// Returns a shard in which `/b/d/f` is in the trash for a month, and all else would be for a day.
fn with_long_trash() -> TestShard {
    let mut shard = shard_with(&["/b/", "/other/"]);
    let trash_for = |ms| {
        set_policy(
            "/b",
            Policy {
                trash_ms: Some(ms),
                ..Policy::default()
            },
        )
    };
    shard.op(trash_for(MONTH_MS));
    shard.op(put_object("/b/d/f", "precious", Absent));
    shard.op(remove("/b/d/f", Removal::File));
    shard.op(trash_for(GRACE_MS_DEFAULT));
    shard
}

/// Purges what is due at this time, and returns whether any deletion is left.
fn has_trash_at(shard: &mut TestShard, time: u64) -> bool {
    shard.time = time;
    shard.run_task(MaintenanceTask::Purge {
        rows: shard.keys(keys::DELETED),
        records: 100,
        now: false,
    });
    shard.header().deletions > 0
}

#[test]
fn no_removal_of_a_directory_cuts_the_trash_time_below_it() {
    for ops in [
        vec![
            remove("/b/d", Removal::EmptyDir),
            remove("/b", Removal::EmptyDir),
        ],
        vec![remove("/b", Removal::Tree)],
        vec![on_key("/b", ObjectStep::DeleteBucket)],
        vec![put_object("/b/d", "", Absent)],
        vec![rename("/other", "/b/d", Posix)],
        vec![
            rename("/b", "/other/b", Never),
            remove("/other", Removal::Tree),
        ],
    ] {
        let mut shard = with_long_trash();
        let due = shard.time + MONTH_MS;
        for op in &ops {
            shard.op(op.clone());
        }
        assert!(has_trash_at(&mut shard, due - 1), "{ops:?}");
        assert!(!has_trash_at(&mut shard, due), "{ops:?}");
    }
}

#[test]
fn a_removal_reports_the_longer_time_and_a_purge_ignores_it() {
    for (op, trash_ms) in [(remove("/b", Removal::Tree), MONTH_MS), (purge("/b"), 0)] {
        assert_eq!(
            with_long_trash().op(op).effect,
            Effect::Removed { trash_ms }
        );
    }
}

#[test]
fn the_encodings_of_the_subtree_fields_are_stable() {
    let mut fields = Extensions::default();
    fields.set(&SubtreeFields {
        bytes_high: 1,
        trash_due: ShardTime(2),
    });
    fields.set(&ChildTrash([(GroupId(3), 4)].into()));
    golden::value("shard-subtree-fields", &fields);
}
