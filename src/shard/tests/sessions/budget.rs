//! Tests the work budget: what fits in it, and what happens to the rest.

use super::{edited, row_of};
use crate::apply;
use crate::schema::command::{MaintenanceTask, Request};
use crate::schema::keys;
use crate::schema::records::{Entry, encode};
use crate::sessions::merge_replies;
use crate::state::leases::ranges;
use crate::state::write_batch::WriteBatch;
use crate::testing::{TestShard, bob, mkdir, mkdir_all, put, remove, set_attrs};
use crate::tests::content_support::{append, chunks, costly_ops, data, replace};
use crate::tests::lease_support::set_range;
use crate::tests::objects::on_key;
use dfs_core::error::Reason;
use dfs_core::limits::{ATOMIC_BATCH_OPS_MAX, REQUEST_EXTENTS_MAX, REQUEST_WORK_MAX};
use dfs_core::types::Precondition::{Absent, Supersede};
use dfs_core::types::{Inode, Name, SessionSlot, TxnId, Xattrs};
use dfs_proto::{
    AttrChanges, ObjectStep, Op, OpResult, RangeMode, Removal, is_deferred, is_rejected,
};

/// Applies a request without the slow check of all records. Returns its results and its cost.
fn measure(shard: &mut TestShard, request: Request) -> (Vec<OpResult>, u64) {
    let command = shard.proposal(vec![request], Vec::new());
    let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
    let results = apply(&mut batch, &command).unwrap().requests.remove(0);
    let work = batch.work();
    let changes = batch.finish().unwrap();
    shard.keyspace.write(changes);
    (results, work)
}

/// Returns the cost of a request that must succeed. It is atomic if it has several operations.
#[track_caller]
fn cost(shard: &mut TestShard, ops: Vec<Op>) -> u64 {
    let mut request = shard.request(ops);
    request.mutation.atomic = request.mutation.ops.len() > 1;
    let (results, work) = measure(shard, request);
    assert!(results.iter().all(Result::is_ok), "after {work} units");
    work
}

/// The costs decide results, so replicas of all builds must agree on them.
#[test]
fn the_largest_ordinary_requests_fit_and_their_costs_are_fixed() {
    let mut shard = TestShard::default();
    shard.op(mkdir_all("/home/ann/data"));
    let each = |op: fn(&str) -> Op| {
        let paths = (0..ATOMIC_BATCH_OPS_MAX).map(|at| format!("/home/ann/data/file-{at}"));
        Vec::from_iter(paths.map(|at| op(&at)))
    };
    let extents = data(chunks(0..REQUEST_EXTENTS_MAX as u64));
    let costs = [
        each(|at| put(at, "text", Absent)),
        each(|at| put(at, &"x".repeat(700), Supersede)),
        each(|at| remove(at, Removal::File)),
        each(mkdir),
        vec![replace("/large", extents, Absent)],
    ]
    .map(|ops| cost(&mut shard, ops));
    assert_eq!(
        costs,
        [1_654_203, 4_002_336, 1_822_154, 3_143_364, 1_844_587]
    );
}

#[test]
fn an_atomic_batch_over_the_budget_changes_nothing() {
    let mut shard = TestShard::default();
    let before = shard.visible();
    let request = shard.atomic(costly_ops("/f", 500));
    let (results, work) = measure(&mut shard, request);
    assert!(results.iter().any(|it| is_rejected(it, Reason::OverBudget)));
    assert!(work < REQUEST_WORK_MAX * 11 / 10, "{work}");
    assert_eq!(shard.visible(), before);
}

#[test]
fn one_operation_over_the_budget_is_interrupted_and_fails_alone() {
    let mut shard = TestShard::default();
    let before = shard.visible();
    let huge = replace("/f", data(chunks(0..150_000)), Absent);
    let request = shard.request(vec![mkdir("/d"), huge]);
    let (results, work) = measure(&mut shard, request.clone());
    assert!(results.iter().all(is_deferred));
    assert!(work < REQUEST_WORK_MAX * 11 / 10, "{work}");
    let alone = edited(&request, |it| it.ops[0] = Op::Skip);
    let expected = [Reason::Deferred, Reason::OverBudget].map(|it| Err(it.into()));
    assert_eq!(shard.send(alone), expected);
    assert_eq!(shard.visible(), before);
}

#[test]
fn a_divided_request_executes_each_operation_once_however_often_its_parts_arrive() {
    let mut shard = TestShard::default();
    let request = shard.request(costly_ops("/f", 200));
    let mut results = shard.send(request.clone());
    let paused = row_of(&shard, &request).unwrap();
    let mut parts = vec![request.clone()];
    while let Some(done) = results.iter().position(is_deferred) {
        for duplicate in &parts {
            assert_eq!(shard.send(duplicate.clone()), results);
        }
        let part = edited(&request, |it| it.ops[..done].fill(Op::Skip));
        results = shard.send(part.clone());
        assert!(results[done].is_ok());
        parts.push(part);
    }
    assert!(parts.len() > 2);
    assert!(results.iter().all(Result::is_ok));
    assert_eq!(shard.file("/f").version.0, 200);

    // A child shard may have executed the rest.
    let finished = row_of(&shard, &request).unwrap();
    assert_eq!(merge_replies(&paused, &finished).unwrap().results, results);
}

#[test]
fn a_user_gets_a_share_of_a_log_entry() {
    let mut shard = TestShard::default();
    let costly = shard.atomic(costly_ops("/f", 200));
    let mut own = shard.request(vec![mkdir("/ann")]);
    own.mutation.slot = SessionSlot(1);
    shard.user = bob();
    let other = shard.request(vec![mkdir("/bob")]);
    let entry = shard.proposal(vec![costly, own.clone(), other], Vec::new());
    let results = shard.command(&entry).requests;
    assert!(results[0][0].is_ok() && results[2][0].is_ok());
    assert!(is_rejected(&results[1][0], Reason::RateLimited));
    assert!(shard.send(own)[0].is_ok());
}

#[test]
fn deleting_a_deep_marker_costs_no_more_than_creating_it() {
    let mut shard = TestShard::default();
    shard.mkdir("/b");
    let key = format!("/b{}", "/aaa".repeat(250));
    let precondition = Absent;
    let put = on_key(
        &key,
        ObjectStep::PutDirMarker {
            precondition,
            xattrs: Xattrs::default(),
            acl: None,
        },
    );
    let created = cost(&mut shard, vec![put]);
    let deleted = cost(&mut shard, vec![on_key(&key, ObjectStep::DeleteDirMarker)]);
    assert!(deleted <= created, "{deleted} and {created}");
    assert_eq!(shard.names("/b"), [""; 0]);
    shard.check();
}

#[test]
fn an_intent_that_an_earlier_command_has_dropped_changes_no_cost() {
    let mut shard = TestShard::default();
    shard.op(mkdir_all("/b/c/d"));
    let ops = vec![
        on_key("/b/c/d", ObjectStep::DeleteDirMarker),
        remove("/b", Removal::Tree),
    ];
    let request = shard.request(ops);
    let command = shard.proposal(vec![request], Vec::new());
    let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
    let key = keys::intent(Inode::ROOT, &Name::parse("x").unwrap());
    batch.put_intent(key.clone(), encode(&TxnId(1)));
    batch.delete(key);
    let before = batch.work();
    apply(&mut batch, &command).unwrap();
    let mut alone = WriteBatch::new(&shard.keyspace).unwrap();
    apply(&mut alone, &command).unwrap();
    assert_eq!(batch.work() - before, alone.work());
}

#[test]
fn the_end_of_the_budget_does_not_tell_what_a_private_directory_has() {
    let mut shard = TestShard::default();
    let below = "/d".repeat(250);
    shard.op(mkdir_all(&format!("/p/secret{below}")));
    shard.op(set_attrs("/p", AttrChanges::mode(0o700)));
    shard.user = bob();
    let mut cause = |ops| {
        let request = shard.atomic(ops);
        let results = measure(&mut shard, request).0;
        let at = results
            .iter()
            .position(|it| !is_rejected(it, Reason::NotExecuted));
        (at.unwrap(), results[at.unwrap()].unwrap_err().reason)
    };
    let (fitting, _) = cause(costly_ops("/f", 500));
    for name in ["secret", "none"] {
        let mut ops = costly_ops("/f", fitting);
        ops.push(mkdir(&format!("/p/{name}{below}/x")));
        assert_eq!(cause(ops).1, Reason::NoSearchPermission { depth: 1 });
    }
}

#[test]
fn a_purge_pauses_between_the_versions_of_a_file() {
    for removed in ["/d", "/d/f"] {
        let mut shard = TestShard::default();
        shard.mkdir("/d");
        cost(&mut shard, costly_ops("/d/f", 200));
        let byte = append("/d/f", bytes::Bytes::from("x").into());
        cost(&mut shard, vec![byte; 200]);
        shard.op(remove(removed, Removal::Tree));
        let progress = shard.run_task(MaintenanceTask::Purge {
            rows: shard.keys(keys::DELETED),
            records: u32::MAX,
            now: true,
        });
        assert!(progress.more);
        assert!((1..399).contains(&shard.keys(keys::VERSIONS).len()));
        shard.purge_all();
    }
}

#[test]
fn a_search_for_child_shards_is_counted_but_gets_no_single_operation_rejected() {
    let shard = TestShard::default();
    let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
    for (searches, expected) in [(1, Ok(())), (5, Err(Reason::OverBudget.into()))] {
        batch.start_budget();
        let search = |batch: &mut WriteBatch<'_>| batch.charge(2 * REQUEST_WORK_MAX);
        let op = |batch: &mut WriteBatch<'_>| {
            (0..searches).try_for_each(|_| batch.exempt(search)).map(Ok)
        };
        let result = batch.keep_if(|batch| batch.within_budget(op), |_| false);
        assert_eq!(result, Ok(expected));
        assert!(batch.is_slice_used());
    }
}

#[test]
fn locks_elsewhere_add_no_cost_to_the_rename_of_a_directory_to_another_shard() {
    let mut shard = TestShard::default();
    let id = shard.mkdir("/d").etag.id;
    let inode = shard.inode("/d");
    let [own, both] = ["/d/own", "/other"].map(|at| {
        let file = shard.put(at, "text", Absent).etag.id;
        shard.hold(set_range((at, file), 1, 0..1, Some(RangeMode::Shared)));
        let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
        let hash = ranges::hash_below(&mut batch, &Entry::Dir { inode, id }).unwrap();
        (hash, batch.work())
    });
    assert_ne!(own.0, 0);
    assert_eq!(own, both);
}
