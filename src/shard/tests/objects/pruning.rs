//! When an implicit directory is dropped.

use super::{bucket, put_marker, put_object, reserve_object};
use crate::read;
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::testing::{TestShard, mkdir_all, remove, rename, set_attrs, set_policy};
use crate::tests::lease_support::{acquire, lease};
use dfs_core::types::Precondition::Absent;
use dfs_core::types::{Policy, Replacement};
use dfs_proto::{AttrChanges, LockScope, Removal};

/// Returns a shard in which `/b/d/e` is implicit and holds nothing.
fn emptied() -> TestShard {
    let mut shard = bucket();
    shard.leave_hidden("/b/d/e/f");
    shard.purge_all();
    shard
}

/// Proposes that every directory be pruned, as a leader with a very stale view might.
fn prune_all(shard: &mut TestShard) -> u64 {
    let all = shard.keys(keys::DIRS);
    shard.run_task(MaintenanceTask::PruneDirs(all)).dropped
}

#[test]
fn the_leader_finds_an_empty_directory_once_its_trash_is_purged() {
    let due = |shard: &TestShard| read::dirs_due(&shard.keyspace, None, 100).unwrap().found;
    let mut shard = bucket();
    shard.leave_hidden("/b/d/e/f");
    assert!(due(&shard).is_empty());
    assert_eq!(prune_all(&mut shard), 0);
    shard.purge_all();
    assert_eq!(due(&shard), [keys::dir(shard.inode("/b/d/e"))]);
    let task = MaintenanceTask::PruneDirs(due(&shard));
    assert_eq!(shard.run_task(task.clone()).dropped, 2);
    assert!(shard.names("/b").is_empty());
    assert_eq!(shard.run_task(task).dropped, 0);
}

#[test]
fn a_directory_that_is_in_use_again_is_not_pruned() {
    let trash_ms = Policy {
        trash_ms: Some(1),
        ..Policy::default()
    };
    for op in [
        put_object("/b/d/e/g", "x", Absent),
        reserve_object("/b/d/e/g"),
        put_marker("/b/d/e", Absent),
        lease(acquire("/b/d/e/g", LockScope::Name, 1)),
        lease(acquire("/b/d/e", LockScope::Name, 1)),
        lease(acquire("/b/d/e", LockScope::Entries, 1)),
        mkdir_all("/b/d/e"),
        set_attrs("/b/d/e", AttrChanges::mode(0o700)),
        set_policy("/b/d/e", trash_ms),
        remove("/b/d", Removal::Tree),
    ] {
        let mut shard = emptied();
        shard.op(op.clone());
        assert_eq!(prune_all(&mut shard), 0, "{op:?}");
    }
}

#[test]
fn a_directory_that_was_renamed_is_kept() {
    let mut shard = emptied();
    shard.op(rename("/b/d", "/other-bucket", Replacement::Never));
    assert_eq!(prune_all(&mut shard), 1);
    assert!(shard.names("/other-bucket").is_empty());
}
