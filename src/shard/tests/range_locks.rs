//! Tests advisory byte-range locks within one shard.

use crate::ops::leases::{blocker, locate_file};
use crate::schema::keys;
use crate::testing::{TestShard, ann, bob, path, put, remove, rename};
use crate::tests::lease_support::{TTL, lease, release, renew, set_range};
use dfs_core::error::{Invalid, Reason};
use dfs_core::limits::{BATCH_ITEMS_MAX, FILE_RANGES_MAX};
use dfs_core::types::Precondition::{Absent, Supersede};
use dfs_core::types::Replacement::Never;
use dfs_core::types::{FileId, ShardTime};
use dfs_proto::RangeMode::{Exclusive, Shared};
use dfs_proto::{FileLocation, Held, LeaseOp, LockToken, Op, RangeMode, Removal};
use proptest::prelude::*;

/// Returns a shard with one file, and that file.
fn with_file() -> (TestShard, (&'static str, FileId)) {
    let mut shard = TestShard::default();
    shard.mkdir("/d");
    let id = shard.put("/d/f", "old", Absent).etag.id;
    (shard, ("/d/f", id))
}

#[test]
fn advisory_locks_stop_no_change_and_follow_their_file() {
    let (mut shard, file) = with_file();
    let token = shard.hold(set_range(file, 1, 0..10, Some(Exclusive)));
    shard.put("/d/f", "new", Supersede);
    shard.op(rename("/d/f", "/d/g", Never));
    shard.op(rename("/d", "/e", Never));
    shard.rejected_with(renew(&token), Reason::LeaseLost);
    let locate = |shard: &TestShard, user| {
        locate_file(&shard.keyspace, user, file.1, token.id, ShardTime(0)).unwrap()
    };
    let path = path("/e/g");
    assert_eq!(
        locate(&shard, ann().uid),
        Some(FileLocation::Here(path.clone()))
    );
    assert_eq!(locate(&shard, bob().uid), None);
    let moved = LockToken { path, ..token };
    shard.op(renew(&moved));
    let other = shard.rejected(lease(set_range(("/e/g", file.1), 2, 9..11, Some(Shared))));
    assert!(matches!(other, Reason::RangeLocked { .. }));
    shard.op(remove("/e", Removal::Tree));
    assert_eq!(locate(&shard, ann().uid), None);
    shard.purge_all();
    assert!(shard.keys(keys::RANGE_LOCKS).is_empty());
}

#[test]
fn a_commit_under_an_advisory_lock_fails_once_that_lease_has_ended() {
    let (mut shard, file) = with_file();
    let token = shard.hold(set_range(file, 1, 0..10, Some(Exclusive)));
    shard.op(rename("/d/f", "/d/g", Never));
    shard.try_with(&token, put("/d/g", "a", Supersede)).unwrap();
    shard.time += TTL;
    let late = shard.try_with(&token, put("/d/g", "b", Supersede));
    assert_eq!(late, Err(Reason::LeaseLost.into()));
    let other_file = shard.try_with(&token, put("/d/f", "b", Absent));
    assert_eq!(other_file, Err(Reason::LeaseLost.into()));

    let mut more = set_range(("/d/g", file.1), 1, 20..30, Some(Shared));
    let again = shard.hold(more.clone());
    assert!(again.fence > token.fence);
    if let LeaseOp::SetRange { fence, .. } = &mut more {
        *fence = Some(token.fence);
    }
    shard.rejected_with(lease(more), Reason::LeaseLost);
    shard.op(release(&again));
    assert!(shard.keys(keys::RANGE_LOCKS).is_empty());
}

#[test]
fn an_expired_lease_is_reclaimed_unless_a_conflicting_lock_came_between() {
    for (range, mode, is_kept) in [
        (9..11, Shared, true),
        (10..11, Exclusive, true),
        (9..11, Exclusive, false),
    ] {
        let (mut shard, file) = with_file();
        let token = shard.hold(set_range(file, 1, 0..10, Some(Shared)));
        shard.time += 2 * TTL;
        let due = crate::read::leases_due(&shard.keyspace, None, ShardTime(shard.time), 9);
        assert!(due.unwrap().found.is_empty());
        let other = shard.hold(set_range(file, 2, range, Some(mode)));
        shard.op(release(&other));
        assert_eq!(shard.try_op(renew(&token)).is_ok(), is_kept);
        let commit = shard.try_with(&token, put("/d/f", "new", Supersede));
        assert_eq!(commit.is_ok(), is_kept);
    }
}

#[test]
fn ranges_need_permission_and_are_bounded() {
    let (mut shard, file) = with_file();
    shard.user = bob();
    let write = lease(set_range(file, 1, 0..1, Some(Exclusive)));
    shard.rejected_with(write, Reason::NoWritePermission);
    let empty = lease(set_range(file, 1, 5..5, Some(Shared)));
    shard.rejected_with(empty, Reason::Invalid(Invalid::Range));
    let max = FILE_RANGES_MAX as u64;
    let ops = (0..max).map(|at| lease(set_range(file, 1, 4 * at..4 * at + 3, Some(Shared))));
    for ops in ops.collect::<Vec<Op>>().chunks(BATCH_ITEMS_MAX) {
        let request = shard.request(ops.to_vec());
        assert!(shard.send(request).iter().all(Result::is_ok));
    }
    let split = lease(set_range(file, 1, 1..2, None));
    shard.rejected_with(split.clone(), Reason::TooManyLeases { max });
    shard.hold(set_range(file, 1, 7..8, Some(Shared)));
    shard.op(split);
}

const BYTES: usize = 10;

fn any_request() -> impl Strategy<Value = (usize, usize, usize, Option<RangeMode>)> {
    let mode = prop_oneof![Just(None), Just(Some(Shared)), Just(Some(Exclusive))];
    (0usize..3, 0..BYTES, 1..BYTES, mode)
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(64)
    })]

    /// The model has one mode for each holder and byte.
    #[test]
    fn ranges_split_and_merge_as_in_posix(requests in prop::collection::vec(any_request(), 0..30)) {
        let (mut shard, file) = with_file();
        let mut model = [[None::<RangeMode>; BYTES]; 3];
        for (holder, start, len, mode) in requests {
            let end = (start + len).min(BYTES);
            let op = set_range(file, holder as u8, start as u64..end as u64, mode);
            let conflicts = |held: &Option<RangeMode>| {
                held.zip(mode).is_some_and(|both| both != (Shared, Shared))
            };
            let mut others = (0..3).filter(|other| *other != holder);
            let is_free = others.all(|other| !model[other][start..end].iter().any(conflicts));
            let found = blocker(&shard.keyspace, &ann(), &op, ShardTime(0)).unwrap();
            prop_assert_eq!(found.is_none(), is_free);
            if let Some(Held::Range(range, held)) = found.map(|it| it.held) {
                let first = range.start as usize;
                let end = range.end as usize;
                let is_whole_run = |bytes: &[Option<RangeMode>; BYTES]| {
                    bytes[first..end].iter().all(|it| *it == Some(held))
                        && (first == 0 || bytes[first - 1] != Some(held))
                        && bytes.get(end) != Some(&Some(held))
                };
                prop_assert!(model.iter().any(is_whole_run));
            }
            prop_assert_eq!(shard.try_op(lease(op)).is_ok(), is_free);
            if is_free {
                model[holder][start..end].fill(mode);
            }
        }
    }
}
