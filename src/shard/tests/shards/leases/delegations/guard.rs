//! Which changes a read delegation blocks.

use super::{assert_blocked, tree};
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::testing::{
    admin, ann, bob, create_snapshot, hard_link, mkdir, mkdir_all, put, remove, rename, set_attrs,
    set_policy, set_quota, undelete,
};
use crate::tests::objects::{delete, put_object};
use crate::tests::shards::shard_set::FIRST;
use dfs_core::types::Precondition::{Absent, Any, Supersede};
use dfs_core::types::Replacement::{Exchange, Never};
use dfs_core::types::{Policy, Quota};
use dfs_proto::delegation::DelegationMode::{Read, Write};
use dfs_proto::delegation::{DELEGATION_TTL_MS, RECALL_BACKOFF_MS};
use dfs_proto::{AttrChanges, Op, Removal, Target};

fn changes_inside() -> Vec<Op> {
    let policy = Policy {
        trash_ms: Some(7),
        ..Policy::default()
    };
    vec![
        put("/b/d/f", "new", Supersede),
        mkdir_all(&format!("/b/d/sub{}", "/long-name".repeat(60))),
        remove("/b/d/f", Removal::File),
        undelete("/b/d/gone"),
        rename("/b/d/f", "/moved", Never),
        rename("/out", "/b/d/in", Never),
        rename("/b/d/f", "/out", Exchange),
        hard_link("/b/d/f", "/b/d/g"),
        put_object("/b/d/k/e/y", "x", Absent),
        delete("/b/d/f", Any, None),
        set_attrs("/b/d", AttrChanges::mode(0o700)),
        set_policy("/b/d/sub", policy),
        set_quota(
            "/b/d",
            Quota {
                bytes: Some(99),
                entries: None,
            },
        ),
    ]
}

fn changes_of_the_path() -> Vec<Op> {
    vec![
        rename("/b/d", "/b/e", Never),
        rename("/b/d2", "/b/d", Exchange),
        rename("/b", "/c", Never),
        remove("/b", Removal::Tree),
        set_attrs("/b", AttrChanges::mode(0o700)),
        set_attrs("/", AttrChanges::mode(0o755)),
    ]
}

#[test]
fn every_change_waits_for_all_holders_and_changes_the_validator() {
    for op in changes_inside() {
        let mut set = tree(&[]);
        set.client.user = admin();
        set.op(mkdir("/b/d/gone"));
        set.op(remove("/b/d/gone", Removal::Tree));
        let grants = [("/b/d", 1), ("/b/d", 2), ("/", 3)]
            .map(|(dir, holder)| set.delegate(dir, holder, Read).unwrap());
        let sibling = set.delegate("/b/d2", 4, Read).unwrap();
        let before = set.describe("/", true);
        let request = set.request_of(0, vec![op.clone()]);
        for grant in &grants {
            assert_blocked(set.send(FIRST, &request).remove(0));
            assert!(set.is_recalled(&grants[2]) && !set.renews(grant), "{op:?}");
            set.give_back(grant);
        }
        assert_eq!(set.describe("/", true), before);
        set.send(FIRST, &request)[0].unwrap();
        assert!(set.renews(&sibling));
        set.client.time += RECALL_BACKOFF_MS;
        assert_ne!(
            set.delegate("/b/d", 1, Read).unwrap().validator,
            grants[0].validator,
            "{op:?}"
        );
        assert_eq!(
            set.delegate("/b/d2", 4, Read).unwrap().validator,
            sibling.validator
        );
        set.check();
    }
}

#[test]
fn a_holder_may_change_its_subtree_but_not_its_path() {
    let mut set = tree(&[]);
    let grant = set.delegate("/b/d", 1, Read).unwrap();
    set.op_of(1, mkdir("/b/d/new")).unwrap();
    set.op_of(1, set_attrs("/b/d", AttrChanges::mode(0o777)))
        .unwrap();
    assert!(!set.is_recalled(&grant));
    set.client.user = bob();
    assert_blocked(set.op_of(1, mkdir("/b/d/stolen")));
    for op in changes_of_the_path() {
        let mut set = tree(&[]);
        set.client.user = admin();
        let grant = set.delegate("/b/d", 1, Read).unwrap();
        assert_blocked(set.op_of(1, op.clone()));
        set.give_back(&grant);
        set.delegate("/b/d", 1, Read).unwrap();
        assert_blocked(set.op_of(0, op.clone()));
        set.client.time += DELEGATION_TTL_MS;
        set.op(op);
        set.check();
    }
}

#[test]
fn a_rejected_request_recalls_no_reader() {
    let mut set = tree(&[]);
    let grant = set.delegate("/b/d", 1, Read).unwrap();
    let batch = set
        .client
        .atomic(vec![mkdir("/b/d/new"), mkdir("/b/d/sub")]);
    set.send(FIRST, &batch)[0].unwrap_err();
    set.client.user = bob();
    set.op_of(0, mkdir("/b/d/denied")).unwrap_err();
    set.client.user = ann();
    assert!(set.renews(&grant));
}

#[test]
fn a_write_by_inode_is_blocked() {
    for (mode, precondition) in [(Read, Supersede), (Write, Absent)] {
        let mut set = tree(&[]);
        let upload = set.start_upload("/b/d/f");
        set.delegate("/b/d", 1, mode).unwrap();
        let mut op = put("/b/d/f", "new", precondition);
        if let Op::Write(write) = &mut op {
            write.target = Target::Entry(upload.entry);
        }
        assert_blocked(set.op_of(0, op));
    }
}

#[test]
fn a_participant_checks_when_it_prepares() {
    let mut set = tree(&["/b"]);
    let grant = set.delegate("/b/d", 1, Read).unwrap();
    assert_blocked(set.try_op(rename("/out", "/b/d/in", Never)));
    assert!(set.is_recalled(&grant));
    set.give_back(&grant);
    set.op(rename("/out", "/b/d/in", Never));
}

#[test]
fn a_shard_keeps_its_path_and_its_boundaries() {
    let mut set = tree(&["/b/d"]);
    let grant = set.delegate("/b/d/sub", 1, Read).unwrap();
    set.split("/b").unwrap();
    assert!(!set.is_recalled(&grant));
    assert_blocked(set.try_op(rename("/b", "/c", Never)));
    assert_blocked(set.try_op(set_attrs("/b", AttrChanges::mode(0o700))));
    assert_blocked(set.merge("/b/d"));
    let mut set = tree(&[]);
    set.delegate("/b/d", 1, Read).unwrap();
    for dir in ["/b", "/b/d", "/b/d/sub"] {
        assert_blocked(set.split(dir));
    }
    set.split("/b/d2").unwrap();
    set.check();
}

#[test]
fn a_snapshot_waits_only_for_writers() {
    let mut set = tree(&[]);
    set.client.user = admin();
    set.delegate("/b/d2", 1, Read).unwrap();
    set.op_of(0, create_snapshot("/", "one")).unwrap();
    set.delegate("/b/d", 1, Write).unwrap();
    assert_blocked(set.op_of(1, create_snapshot("/", "two")));
}

#[test]
fn pruning_recalls_first() {
    let mut set = tree(&[]);
    set.op(put_object("/b/d/implicit/f", "x", Absent));
    set.op(rename("/b/d/implicit/f", "/b/f", Never));
    let grant = set.delegate("/b/d", 1, Read).unwrap();
    let dirs = set.tree.0.keys().filter(|key| key[0] == keys::DIRS);
    let prune = MaintenanceTask::PruneDirs(dirs.cloned().collect());
    set.run_task(FIRST, prune.clone());
    assert!(set.has(FIRST, "/b/d/implicit") && set.is_recalled(&grant));
    set.give_back(&grant);
    set.run_task(FIRST, prune);
    assert!(!set.has(FIRST, "/b/d/implicit"));
}
