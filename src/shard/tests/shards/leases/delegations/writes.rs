//! Write delegations and their queued batches.

use super::{assert_blocked, tree};
use crate::schema::command::Request;
use crate::schema::delegations::{Depth, RECALL_GRACE_MS};
use crate::schema::steps::{Access, AccessKind, DelegationStep};
use crate::testing::{
    admin, ann, bob, mkdir, path, put, remove, rename, set_attrs, set_policy, set_quota,
};
use crate::tests::lease_support::{acquire, lease, set_range};
use crate::tests::objects::put_object;
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use crate::{delegations, read};
use dfs_core::error::{Code, Reason};
use dfs_core::types::Precondition::{Absent, Matches};
use dfs_core::types::Replacement::Never;
use dfs_core::types::{Attrs, ETag, FileId, Policy, Quota, Timestamp, Versioning};
use dfs_proto::delegation::DelegationMode::{Read, Write};
use dfs_proto::delegation::{DELEGATION_TTL_MS, DelegationGrant, HolderId, QueuedBatch, Stamp};
use dfs_proto::{
    AttrChanges, EntryInfo, LockScope, Op, OpOutput, PosixOptions, RangeMode, Removal,
};

/// Builds a batch of holder 1. Each operation comes with the offset of its file id in the range.
fn queued(
    set: &mut ShardSet,
    grant: &DelegationGrant,
    time: Timestamp,
    ops: Vec<(Op, Option<u64>)>,
) -> Request {
    let ids = ops
        .iter()
        .map(|(_, at)| at.map(|at| FileId(grant.file_ids.start + at)));
    let stamps = ids.map(|file_id| Stamp { time, file_id }).collect();
    let ops = ops
        .into_iter()
        .map(|(op, _)| op.posix(PosixOptions::default()));
    let mut request = set.request_of(1, ops.collect());
    let token = grant.token.clone();
    let sequence = read::header(&set.state(FIRST)).unwrap().revision.0 + 1;
    request.mutation.atomic = true;
    request.mutation.extensions.set(&QueuedBatch {
        token,
        numbers: sequence..=sequence,
        stamps,
    });
    request
}

fn queue_mkdir(set: &mut ShardSet, grant: &DelegationGrant, dir: &str, id: u64) -> Option<Reason> {
    let request = queued(set, grant, Timestamp::MIN, vec![(mkdir(dir), Some(id))]);
    set.send(FIRST, &request)[0].err().map(|why| why.reason)
}

fn attrs_of(set: &ShardSet, at: &str) -> Attrs {
    match read::stat(&set.state(FIRST), &path(at)).unwrap() {
        EntryInfo::File(file) => file.attrs,
        EntryInfo::Dir(dir) => dir.attrs,
        other => panic!("{other:?}"),
    }
}

fn entry_quota(dir: &str, entries: u64) -> Op {
    set_quota(
        dir,
        Quota {
            bytes: None,
            entries: Some(entries),
        },
    )
}

fn advisory_lock(set: &ShardSet) -> Op {
    let file = ("/b/d/f", attrs_of(set, "/b/d/f").id);
    lease(set_range(file, 1, 0..1, Some(RangeMode::Exclusive)))
}

#[test]
fn a_batch_has_the_ids_and_times_of_its_stamps() {
    let mut set = tree(&[]);
    let first = set.op(put("/sample", "", Absent)).etag;
    let grant = set.delegate("/b/d", 1, Write).unwrap();
    let id = FileId(grant.file_ids.start + 2);
    let time = grant.time.plus_ms(5);
    let ops = vec![
        (mkdir("/b/d/tmp"), Some(0)),
        (put("/b/d/tmp/f", "", Absent), Some(2)),
        (
            put("/b/d/tmp/f", "text", Matches(ETag { id, ..first })),
            None,
        ),
        (rename("/b/d/tmp", "/b/d/new", Never), None),
        (set_attrs("/b/d", AttrChanges::mode(0o700)), None),
    ];
    let request = queued(&mut set, &grant, time, ops);
    let results = set.send(FIRST, &request);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    let file = attrs_of(&set, "/b/d/new/f");
    assert_eq!((file.id, file.ctime), (id, time));
    assert_eq!(attrs_of(&set, "/b/d/new").id.0, grant.file_ids.start);
    assert!(!set.is_recalled(&grant));
    set.give_back(&grant);
    assert_eq!(set.send(FIRST, &request), results);
    set.check();
}

#[test]
fn a_batch_stays_within_its_ids_and_its_directory() {
    let mut set = tree(&[]);
    let grant = set.delegate("/b/d", 1, Write).unwrap();
    assert!(queue_mkdir(&mut set, &grant, "/b/d/sub", 9).is_some());
    assert_eq!(queue_mkdir(&mut set, &grant, "/b/d/new", 5), None);
    assert_eq!(attrs_of(&set, "/b/d/new").ctime, grant.time);
    for (dir, id) in [("/b/d/x", 5), ("/b/d/x", 32_768), ("/b/d2/x", 6)] {
        assert_eq!(
            queue_mkdir(&mut set, &grant, dir, id).map(Reason::code),
            Some(Code::Usage)
        );
    }
}

#[test]
fn a_write_delegation_ends_only_with_its_revocation() {
    let mut set = tree(&[]);
    let grant = set.delegate("/b/d", 1, Write).unwrap();
    let revoke = |set: &mut ShardSet| set.step(FIRST, DelegationStep::Revoke.into()).unwrap();
    set.client.time += 100 * DELEGATION_TTL_MS;
    revoke(&mut set);
    assert_blocked(set.op_of(0, mkdir("/b/d/other")));
    set.client.time += RECALL_GRACE_MS - 1;
    revoke(&mut set);
    assert_eq!(queue_mkdir(&mut set, &grant, "/b/d/late", 0), None);
    for _ in 0..5 {
        assert!(set.renews(&grant));
        set.client.time += 4_000;
        revoke(&mut set);
    }
    assert!(!set.renews(&grant));
    set.client.time += 1_000;
    revoke(&mut set);
    set.op(mkdir("/b/d/other"));
}

#[test]
fn a_revoked_holder_keeps_its_file_ids_but_no_privilege() {
    let mut set = tree(&[]);
    let grant = set.delegate("/b/d", 1, Write).unwrap();
    assert_blocked(set.op_of(0, mkdir("/b/d/other")));
    set.client.time += 100 * DELEGATION_TTL_MS;
    set.step(FIRST, DelegationStep::Revoke.into()).unwrap();
    set.op(mkdir("/b/d/other"));
    assert!(queue_mkdir(&mut set, &grant, "/b/d/other", 1).is_some());
    assert_eq!(queue_mkdir(&mut set, &grant, "/b/d/late", 1), None);
    let late = attrs_of(&set, "/b/d/late");
    assert_eq!(late.id.0, grant.file_ids.start + 1);
    assert!(late.ctime >= attrs_of(&set, "/b/d/other").ctime && late.ctime > grant.time);
    assert!(queue_mkdir(&mut set, &grant, "/b/d/twin", 1).is_some());
    set.check();
    set.client.user = bob();
    let forgotten = Some(Reason::DelegationRevoked);
    assert_eq!(queue_mkdir(&mut set, &grant, "/b/d/x", 2), forgotten);
    set.client.user = ann();
    set.give_back(&grant);
    assert_eq!(queue_mkdir(&mut set, &grant, "/b/d/x", 2), forgotten);
}

#[test]
fn a_batch_is_applied_once_also_under_another_operation_id() {
    let mut set = tree(&[]);
    let grant = set.delegate("/b/d", 1, Write).unwrap();
    let ops = vec![(rename("/b/d/f", "/b/d/g", Never), None)];
    let [first, second] = [(); 2].map(|()| queued(&mut set, &grant, grant.time, ops.clone()));
    set.send(FIRST, &first)[0].unwrap();
    assert_eq!(set.send(FIRST, &second), [Ok(OpOutput::UNCHANGED)]);
}

#[test]
fn requests_that_change_nothing_wait_for_a_writer_too() {
    let mut set = tree(&[]);
    set.op(set_attrs("/b", AttrChanges::mode(0o700)));
    let grant = set.delegate("/b/d", 1, Write).unwrap();
    set.op_of(1, advisory_lock(&set)).unwrap();
    set.client.user = bob();
    set.op_of(0, mkdir("/b/d/denied")).unwrap_err();
    set.client.user = ann();
    assert!(set.renews(&grant) && !set.is_recalled(&grant));
    for op in [
        mkdir("/b/d/sub"),
        remove("/b/d/missing", Removal::File),
        remove("/b/d", Removal::EmptyDir),
        rename("/out", "/b/d/missing/in", Never),
        advisory_lock(&set),
    ] {
        assert_blocked(set.op_of(0, op));
    }
}

#[test]
fn a_read_conflicts_if_it_could_see_queued_changes() {
    let mut set = tree(&[]);
    let has_tag = |set: &ShardSet, dir| {
        let info = read::stat(&set.state(FIRST), &path(dir)).unwrap();
        matches!(info, EntryInfo::Dir(dir) if dir.subtree_tag().is_some())
    };
    set.delegate("/b/d", 1, Write).unwrap();
    assert!(!has_tag(&set, "/b") && has_tag(&set, "/b/d2"));
    for (at, depth, holder, is_blocked) in [
        ("/b/d/x/y", Depth::Entry, 0, true),
        ("/b/d", Depth::Entry, 0, true),
        ("/b/d", Depth::Entry, 1, false),
        ("/b/d2", Depth::Tree, 0, false),
        ("/b", Depth::Entry, 0, false),
        ("/b", Depth::Children, 0, true),
        ("/", Depth::Children, 0, false),
        ("/", Depth::Tree, 0, true),
    ] {
        let kind = AccessKind::ClientRead(ann(), Some(HolderId([holder; 16])));
        let access = Access {
            paths: vec![path(at)],
            depth,
            kind,
        };
        assert_eq!(
            delegations::is_blocked(&set.state(FIRST), &access),
            Ok(is_blocked),
            "{access:?}"
        );
    }
}

#[test]
fn a_subtree_that_may_reject_changes_gets_no_writer() {
    let versioned = Policy {
        versioning: Some(Versioning::Enabled),
        ..Policy::default()
    };
    for (user, op) in [
        (admin(), mkdir("/b/d/sub/foreign")),
        (ann(), lease(acquire("/b/d/f", LockScope::Name, 1))),
        (ann(), advisory_lock(&tree(&[]))),
        (ann(), set_policy("/b", versioned)),
        (ann(), set_policy("/b/d/sub", versioned)),
        (ann(), put_object("/b/d/implicit/f", "x", Absent)),
        (admin(), entry_quota("/b", 1_000)),
        (admin(), entry_quota("/b/d/sub", 1_000)),
    ] {
        let mut set = tree(&[]);
        set.client.user = user;
        set.op(op.clone());
        set.client.user = ann();
        assert_eq!(set.delegate("/b/d", 1, Write), None, "{op:?}");
        set.delegate("/b/d", 1, Read).unwrap();
    }
}

#[test]
fn a_writer_that_nears_a_quota_is_recalled() {
    for top in ["/b/d", "/b/d/sub"] {
        let mut set = tree(&[]);
        set.client.user = admin();
        set.op(entry_quota("/b/d/sub", 2_049));
        let grant = set.delegate(top, 1, Write).unwrap();
        for id in 0..2 {
            assert!(!set.is_recalled(&grant));
            assert_eq!(
                queue_mkdir(&mut set, &grant, &format!("/b/d/sub/{id}"), id),
                None
            );
        }
        assert!(set.is_recalled(&grant));
    }
}
