//! Tests exactly-once execution.

mod budget;

use crate::schema::command::{CHUNK_PIN_MS, MaintenanceTask, Request};
use crate::schema::keys;
use crate::schema::payload::SessionSlots;
use crate::schema::records::SessionSlotRow;
use crate::sessions::{merge_replies, merge_session_slots};
use crate::state::write_batch::WriteBatch;
use crate::testing::{TestShard, admin, mkdir, path, put, remove};
use crate::{apply, read};
use dfs_core::error::{Invalid, Reason};
use dfs_core::limits::{SESSION_HORIZON_MS, SESSION_ROWS_MAX};
use dfs_core::types::{OpSeq, Precondition, SessionId, SessionSlot, ShardTime, Uid};
use dfs_proto::{Mutation, Op, OpResult, Removal};

/// Returns a copy of a request with a changed mutation.
fn edited(request: &Request, edit: impl FnOnce(&mut Mutation)) -> Request {
    let mut request = request.clone();
    edit(&mut request.mutation);
    request
}

/// Asserts that every operation of a request is rejected for this reason.
#[track_caller]
fn assert_rejected(shard: &mut TestShard, request: Request, reason: Reason) {
    let expected = vec![Err(reason.into()); request.mutation.ops.len()];
    assert_eq!(shard.send(request), expected);
}

fn row_of(shard: &TestShard, request: &Request) -> Option<SessionSlotRow> {
    let Mutation { session, slot, .. } = request.mutation;
    read::session_slot(&shard.keyspace, session, slot).unwrap()
}

/// Returns an operation that succeeds and changes nothing.
fn no_op() -> Op {
    Op::Check {
        path: path("/"),
        precondition: Precondition::Any,
        posix: None,
    }
}

#[test]
fn retry_gets_the_cached_reply_including_rejections() {
    let mut shard = TestShard::default();
    let request = shard.request(vec![
        put("/f", "x", Precondition::Absent),
        put("/f", "y", Precondition::Absent),
    ]);
    let first = shard.send(request.clone());
    assert!(first[0].is_ok() && first[1].is_err());
    let before = shard.visible();
    assert_eq!(shard.send(request.clone()), first);
    assert_eq!(shard.visible(), before);
    assert_eq!(row_of(&shard, &request).unwrap().results, first);
}

/// Removals are accepted even on a full disk, so their cached replies must stay small.
#[test]
fn cached_reply_with_many_rejections_is_small() {
    let mut shard = TestShard::default();
    let deep = format!("/{}", "x".repeat(250)).repeat(15);
    let removals = (0..512).map(|at| remove(&format!("{deep}/{at}"), Removal::File));
    let request = shard.request(removals.collect());
    shard.send(request);
    let key = &shard.keys(keys::SESSION_SLOTS)[0];
    assert!(shard.keyspace.0[key].len() < 512 * 5);
}

#[test]
fn rejection_in_an_atomic_batch_undoes_the_other_operations() {
    let mut shard = TestShard::default();
    let before = shard.visible();
    let request = shard.atomic(vec![mkdir("/a"), mkdir("/a"), mkdir("/b")]);
    let reasons = [Reason::NotExecuted, Reason::DirExists, Reason::NotExecuted];
    let expected = reasons.map(|reason| Err(reason.into()));
    assert_eq!(shard.send(request.clone()), expected);
    assert_eq!(shard.visible(), before);
    assert_eq!(row_of(&shard, &request).unwrap().results, expected);
}

#[test]
fn different_request_with_the_same_sequence_is_rejected() {
    let mut shard = TestShard::default();
    let request = shard.request(vec![mkdir("/a")]);
    shard.send(request.clone());
    let other_digest = edited(&request, |it| it.digest += 1);
    assert_rejected(&mut shard, other_digest, Reason::OpIdReused);
    let more_ops = edited(&request, |it| it.ops.push(mkdir("/b")));
    assert_rejected(&mut shard, more_ops, Reason::OpIdReused);
    assert_eq!(shard.names("/"), ["a"]);
}

/// A second run of a command has another upload id, for example.
#[test]
fn retry_is_recognised_by_its_digest_and_not_by_its_operations() {
    let mut shard = TestShard::default();
    let request = shard.request(vec![mkdir("/a")]);
    let first = shard.send(request.clone());
    let again = edited(&request, |it| it.ops = vec![mkdir("/b")]);
    assert_eq!(shard.send(again), first);
    assert_eq!(shard.names("/"), ["a"]);
}

#[test]
fn late_request_is_rejected_without_a_cached_reply() {
    let mut shard = TestShard::default();
    let mut request = shard.request(vec![mkdir("/a")]);
    request.pinned_at = Some(ShardTime(shard.time));
    shard.time += CHUNK_PIN_MS + 1;
    assert_rejected(&mut shard, request.clone(), Reason::ConfirmationExpired);
    request.pinned_at = Some(ShardTime(shard.time));
    assert!(shard.send(request)[0].is_ok());
}

#[test]
fn other_user_cannot_read_or_replace_a_session_slot_invariant_4() {
    let mut shard = TestShard::default();
    let mine = shard.request(vec![mkdir("/a")]);
    let first = shard.send(mine.clone());
    let row = row_of(&shard, &mine);
    for seq in [1, 2, u64::MAX] {
        let mut theirs = edited(&mine, |it| it.seq = OpSeq(seq));
        theirs.user = admin();
        assert_rejected(&mut shard, theirs, Reason::OtherUsersSession);
    }
    assert_eq!(shard.send(mine.clone()), first);
    assert_eq!(row_of(&shard, &mine), row);
}

#[test]
fn older_sequence_is_rejected() {
    let mut shard = TestShard::default();
    let old = shard.request(vec![mkdir("/a")]);
    shard.mkdir("/b");
    assert_rejected(&mut shard, old, Reason::StaleSequence { last: OpSeq(2) });
    assert_eq!(shard.names("/"), ["b"]);
}

#[test]
fn expired_session_is_rejected_with_unknown_outcome() {
    let mut shard = TestShard::default();
    let request = shard.request(vec![mkdir("/a")]);
    shard.send(request.clone());
    shard.time += SESSION_HORIZON_MS + 120_000;
    let done = shard.run_task(MaintenanceTask::ExpireSessionSlots { slots: 10 });
    assert_eq!((done.dropped, done.more), (1, false));
    assert_rejected(&mut shard, request, Reason::SessionExpired);
    // A session with a later first contact is executed, even if its timestamp is in the future.
    let mut later = shard.request(vec![mkdir("/b")]);
    later.mutation.first_contact = ShardTime(u64::MAX);
    assert!(shard.send(later).remove(0).is_ok());
}

#[test]
fn reusing_a_session_slot_adds_no_rows() {
    let mut shard = TestShard::default();
    for _ in 0..3 {
        shard.time += 61_000;
        let name = format!("/d{}", shard.time);
        shard.mkdir(&name);
    }
    assert_eq!(shard.header().session_slots, 1);
}

#[test]
fn malformed_request_is_rejected_without_a_row() {
    let mut shard = TestShard::default();
    let good = shard.request(vec![mkdir("/a")]);
    let too_many = vec![mkdir("/a"); 513];
    let bad = [
        (edited(&good, |it| it.slot = SessionSlot(64)), Invalid::Slot),
        (edited(&good, |it| it.seq = OpSeq(0)), Invalid::Sequence),
        (edited(&good, |it| it.ops = too_many), Invalid::OpCount),
        (edited(&good, |it| it.ops.clear()), Invalid::OpCount),
    ];
    for (request, what) in bad {
        assert_rejected(&mut shard, request, Reason::Invalid(what));
        assert_eq!(shard.header().session_slots, 0);
    }
}

#[test]
fn session_slots_expire_oldest_first_within_the_task_limit() {
    let mut shard = TestShard::default();
    for number in 0..5u8 {
        let mut request = shard.request(vec![no_op()]);
        request.mutation.session = SessionId([number; 16]);
        shard.time += 60_000;
        shard.send(request);
    }
    shard.time += SESSION_HORIZON_MS - 100_000;
    let done = shard.run_task(MaintenanceTask::ExpireSessionSlots { slots: 1 });
    assert_eq!((done.dropped, done.more), (1, true));
    let gone = read::session_slot(&shard.keyspace, SessionId([0; 16]), SessionSlot(0)).unwrap();
    assert_eq!(gone, None);
    let horizon = shard.header().session_horizon;
    assert_eq!(horizon, ShardTime(60_002));
}

/// Builds a request in its own session, which has just made its first contact with the shard.
fn new_session_request(shard: &mut TestShard, id: u8, ops: Vec<Op>) -> Request {
    edited(&shard.request(ops), |it| {
        it.session = SessionId([id; 16]);
        it.seq = OpSeq(1);
        it.first_contact = ShardTime(shard.time);
    })
}

/// Adds a session while the shard is at its row limit, which evicts the oldest slot.
fn evict_oldest(shard: &mut TestShard, id: u8) {
    let rows = shard.header().session_slots;
    shard.edit_header(|header| header.session_slots = SESSION_ROWS_MAX);
    let request = new_session_request(shard, id, vec![no_op()]);
    let command = shard.proposal(vec![request], Vec::new());
    let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
    apply(&mut batch, &command).unwrap();
    let changes = batch.finish().unwrap();
    shard.keyspace.write(changes);
    shard.edit_header(|header| header.session_slots = rows);
    shard.check();
}

#[test]
fn evicted_request_is_not_executed_again_but_a_new_one_is() {
    let mut shard = TestShard::default();
    shard.put("/f", "old", Precondition::Absent);
    let removal = new_session_request(&mut shard, 1, vec![remove("/f", Removal::File)]);
    assert!(shard.send(removal.clone()).remove(0).is_ok());
    evict_oldest(&mut shard, 9);
    assert_eq!(row_of(&shard, &removal), None);
    shard.time += SESSION_HORIZON_MS - 120_000;
    shard.put("/f", "new", Precondition::Absent);
    let again = edited(&removal, |it| it.first_contact = ShardTime(shard.time));
    assert_rejected(&mut shard, again, Reason::SessionExpired);
    assert_eq!(shard.text("/f"), "new");
    // A session that made contact before the eviction but sent nothing is not affected.
    let mut first = new_session_request(&mut shard, 2, vec![remove("/f", Removal::File)]);
    first.mutation.first_contact = ShardTime(0);
    assert!(shard.send(first).remove(0).is_ok());
    assert!(shard.names("/").is_empty());
}

#[test]
fn evicted_request_stays_rejected_after_its_marks_expire() {
    let mut shard = TestShard::default();
    shard.put("/f", "old", Precondition::Absent);
    let removal = new_session_request(&mut shard, 1, vec![remove("/f", Removal::File)]);
    assert!(shard.send(removal.clone()).remove(0).is_ok());
    evict_oldest(&mut shard, 9);
    shard.time += 2 * SESSION_HORIZON_MS;
    shard.put("/f", "new", Precondition::Absent);
    assert_rejected(&mut shard, removal, Reason::SessionExpired);
    assert_eq!(shard.text("/f"), "new");
}

/// The merged child has a reply from before its split, while the parent has evicted a newer one.
#[test]
fn evicted_slot_stays_evicted_when_a_merge_brings_an_older_reply() {
    let mut shard = TestShard::default();
    shard.put("/f", "old", Precondition::Absent);
    let mut removal = new_session_request(&mut shard, 1, vec![remove("/f", Removal::File)]);
    removal.mutation.seq = OpSeq(2);
    assert!(shard.send(removal.clone()).remove(0).is_ok());
    evict_oldest(&mut shard, 9);
    let older = SessionSlotRow {
        seq: OpSeq(1),
        digest: 0,
        last_used: ShardTime(shard.time),
        results: Vec::new(),
        user: removal.user.uid,
    };
    let piece = SessionSlots {
        former_children: Vec::new(),
        time: ShardTime(shard.time),
        slots: vec![(removal.mutation.session, removal.mutation.slot, older)],
        ..SessionSlots::default()
    };
    let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
    merge_session_slots(&mut batch, &piece).unwrap();
    let changes = batch.finish().unwrap();
    shard.keyspace.write(changes);
    shard.put("/f", "new", Precondition::Absent);
    assert_rejected(&mut shard, removal, Reason::SessionExpired);
    assert_eq!(shard.text("/f"), "new");
}

#[test]
fn eviction_marks_are_dropped_when_they_expire() {
    let mut shard = TestShard::default();
    let marks = |shard: &TestShard| shard.keys(keys::EVICTED).len();
    for id in 0..3 {
        evict_oldest(&mut shard, id);
    }
    assert!(marks(&shard) > 0);
    shard.time += 2 * SESSION_HORIZON_MS;
    shard.run_task(MaintenanceTask::ExpireSessionSlots { slots: 10 });
    assert_eq!(marks(&shard), 0);
}

#[test]
fn merged_reply_has_each_result_from_the_shard_that_executed_the_operation() {
    let row = |reasons: [Reason; 2]| SessionSlotRow {
        seq: OpSeq(1),
        digest: 2,
        last_used: ShardTime(3),
        results: reasons.map(|it| OpResult::Err(it.into())).into(),
        user: Uid(4),
    };
    let here = Reason::IsDir;
    let there = Reason::DirExists;
    let redirect = Reason::WrongShard;
    let local = row([here, redirect]);
    let child = row([redirect, there]);
    assert_eq!(merge_replies(&local, &child), Some(row([here, there])));
    assert_eq!(merge_replies(&row([here, here]), &child), None);
    // Of an atomic batch, this shard has executed nothing.
    let skipped = row([redirect, Reason::NotExecuted]);
    let executed = row([there, there]);
    assert_eq!(merge_replies(&skipped, &executed).as_ref(), Some(&executed));
    let other_user = SessionSlotRow {
        user: Uid(5),
        ..child
    };
    assert_eq!(merge_replies(&local, &other_user), None);
}
