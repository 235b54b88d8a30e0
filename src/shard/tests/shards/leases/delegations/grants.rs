//! What is granted and renewed, and when the rows go.

use super::{assert_blocked, tree};
use crate::schema::command::MaintenanceTask;
use crate::schema::delegations::fence_key;
use crate::schema::keys;
use crate::schema::steps::{RecoveryStep, TxnStep};
use crate::testing::{ann, bob, bucket_policy, mkdir, mkdir_all, path, rename, set_attrs};
use crate::tests::access::acls::give_bob;
use crate::tests::shards::shard_set::FIRST;
use crate::{check, read};
use dfs_access::{AclKind, DocumentKind};
use dfs_core::types::ClusterIncarnation;
use dfs_core::types::Replacement::{Exchange, Never};
use dfs_proto::delegation::DelegationMode::{Read, Write};
use dfs_proto::delegation::{DELEGATION_TTL_MS, RECALL_BACKOFF_MS};
use dfs_proto::{AttrChanges, Op};

#[test]
fn a_subtree_with_shards_or_intents_is_not_delegated() {
    let mut set = tree(&["/b"]);
    assert_eq!(set.delegate("/", 1, Read), None);
    let pending = set
        .prepare(vec![rename("/out", "/b/d/sub/in", Never)], false)
        .unwrap();
    assert_eq!(set.delegate("/b/d", 1, Read), None);
    set.delegate("/b/d2", 1, Read).unwrap();
    set.complete(&pending)[0].unwrap();
    set.delegate("/b", 1, Read).unwrap();
}

#[test]
fn only_a_readable_directory_is_delegated() {
    let mut set = tree(&[]);
    let long = "/long-name".repeat(41);
    set.op(mkdir_all(&long));
    set.op(set_attrs("/b/d", AttrChanges::mode(0o704)));
    set.client.user = bob();
    for dir in ["/b/d", "/b/d/sub", "/out", "/missing", "/.snap", &long] {
        assert_eq!(set.delegate(dir, 1, Read), None, "{dir}");
    }
}

#[test]
fn a_writer_excludes_other_holders() {
    let mut set = tree(&[]);
    let grant = set.delegate("/b/d", 1, Write).unwrap();
    assert_eq!(set.delegate("/b/d", 1, Write), Some(grant));
    set.client.time += 2 * DELEGATION_TTL_MS;
    for dir in ["/b", "/b/d", "/b/d/sub"] {
        assert_eq!(set.delegate(dir, 2, Read), None);
        set.delegate(dir, 1, Read).unwrap();
    }
    assert_eq!(set.delegate("/b/d2", 2, Write), None);
}

#[test]
fn a_renewal_needs_the_same_rights_and_an_unexpired_lease() {
    let mut set = tree(&[]);
    let grant = set.delegate("/b/d", 1, Read).unwrap();
    set.client.user = bob();
    set.give_back(&grant);
    set.client.user = ann();
    set.client.user.user.groups.clear();
    assert!(!set.renews(&grant));
    assert_ne!(
        set.delegate("/b/d", 2, Read).unwrap().validator,
        grant.validator
    );
    set.client.user = ann();
    set.client.time += DELEGATION_TTL_MS - 1;
    assert!(set.renews(&grant));
    set.client.time += DELEGATION_TTL_MS;
    assert!(!set.renews(&grant));
}

#[test]
fn another_tree_at_the_path_has_another_validator() {
    let mut set = tree(&[]);
    // Both directories get the same newest revision.
    set.op(rename("/b/d/f", "/b/d2/f", Never));
    let grant = set.delegate("/b/d", 1, Read).unwrap();
    set.give_back(&grant);
    set.op(rename("/b/d", "/b/d2", Exchange));
    assert_ne!(
        set.delegate("/b/d", 1, Read).unwrap().validator,
        grant.validator
    );
}

#[test]
fn a_contended_path_is_not_delegated_for_a_while() {
    let mut set = tree(&[]);
    let grant = set.delegate("/b", 1, Read).unwrap();
    assert_blocked(set.op_of(0, rename("/b/d", "/b/e", Never)));
    set.give_back(&grant);
    assert_eq!(set.delegate("/b/d/sub", 1, Read), None);
    set.delegate("/b/d2", 1, Read).unwrap();
    set.client.time += RECALL_BACKOFF_MS - 1;
    assert_eq!(set.delegate("/b", 1, Read), None);
    set.delegate("/b/d/sub", 1, Read).unwrap();
    set.client.time += 1;
    set.delegate("/b", 1, Read).unwrap();
}

#[test]
fn slow_returns_add_up_to_a_penalty_and_maintenance_empties_the_table() {
    let mut set = tree(&[]);
    set.op(mkdir("/free"));
    for dir in ["/b/d", "/b/d2"] {
        let grants = [1, 2, 3].map(|holder| set.delegate(dir, holder, Read).unwrap());
        assert_blocked(set.op_of(0, mkdir(&format!("{dir}/new"))));
        set.client.time += 900;
        grants.iter().for_each(|grant| set.give_back(grant));
    }
    set.client.time += 500_000;
    assert_eq!(set.delegate("/free", 1, Read), None);
    set.client.time += 100_000;
    let abandoned = set.delegate("/free", 1, Write).unwrap();
    set.client.time += 3_700_000;
    for _ in 0..2 {
        let due = read::leases_due(&set.state(FIRST), None, set.now(), 100).unwrap();
        set.run_task(FIRST, MaintenanceTask::DropLeases(due.found));
    }
    // That ends the record with which its holder could still have replayed a queue.
    set.give_back(&abandoned);
    assert!(
        set.records(FIRST)
            .0
            .keys()
            .all(|key| key[0] != keys::DELEGATIONS)
    );
    set.check();
}

#[test]
fn a_writer_has_longer_than_a_reader_to_return_without_a_penalty() {
    for (mode, ms, has_penalty) in [
        (Read, 2_000, true),
        (Write, 2_000, false),
        (Write, 3_000, true),
    ] {
        let mut set = tree(&[]);
        set.op(mkdir("/free"));
        let grant = set.delegate("/b/d", 1, mode).unwrap();
        assert_blocked(set.op_of(0, mkdir("/b/d/new")));
        set.client.time += ms;
        set.give_back(&grant);
        assert_eq!(set.delegate("/free", 1, Read).is_none(), has_penalty);
    }
}

#[test]
fn a_recovery_ends_all_delegations() {
    let mut set = tree(&[]);
    let grant = set.delegate("/b/d", 1, Write).unwrap();
    let raise = RecoveryStep::Raise {
        incarnation: ClusterIncarnation(5),
        ids: None,
    };
    set.step(FIRST, TxnStep::Recover(Box::new(raise))).unwrap();
    assert!(!set.renews(&grant));
    assert_ne!(
        set.delegate("/b/d", 2, Read).unwrap().validator,
        grant.validator
    );
}

#[test]
fn the_check_finds_a_lost_index_row() {
    let mut set = tree(&[]);
    let grant = set.delegate("/b/d", 1, Read).unwrap();
    let mut records = set.records(FIRST);
    records.0.remove(&fence_key(grant.token.fence));
    assert_eq!(check::check(&records).unwrap().problems.len(), 1);
}

fn set_bucket_policy(at: &str) -> Op {
    Op::SetDocument {
        path: path(at),
        kind: DocumentKind::Policy,
        text: Some(bucket_policy(&["Deny bob s3:GetObject b/*"])),
    }
}

#[test]
fn a_change_of_permissions_waits_for_a_delegation_and_prevents_the_next() {
    for change in [
        give_bob("/b", AclKind::Access, 0),
        give_bob("/b/d", AclKind::Access, 1),
        set_bucket_policy("/b"),
    ] {
        let mut set = tree(&[]);
        set.client.user = bob();
        let grant = set.delegate("/b/d", 1, Read).unwrap();
        set.client.user = ann();
        assert_blocked(set.op_of(0, change.clone()));
        set.client.user = bob();
        assert!(!set.renews(&grant));
        set.give_back(&grant);
        set.client.user = ann();
        set.op_of(0, change).unwrap();
        set.client.user = bob();
        set.client.time += 100 * RECALL_BACKOFF_MS;
        assert_eq!(set.delegate("/b/d", 1, Read), None);
    }
}

#[test]
fn no_delegation_covers_a_bucket_from_above() {
    let mut set = tree(&[]);
    set.op(mkdir_all("/top/b"));
    let grant = set.delegate("/top", 1, Write).unwrap();
    set.give_back(&grant);
    set.op(set_bucket_policy("/top/b"));
    assert_eq!(set.delegate("/top", 1, Write), None);
    assert_eq!(set.delegate("/top", 1, Read), None);
}

#[test]
fn the_time_of_a_request_is_not_one_of_its_rights() {
    let mut set = tree(&[]);
    let grant = set.delegate("/b/d", 1, Read).unwrap();
    set.client.user.time.0 += 1;
    assert!(set.renews(&grant));
}
