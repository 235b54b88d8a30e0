//! Tests expanded locks.

use super::{assert_blocked, tree};
use crate::testing::put;
use crate::tests::lease_support::{TTL, lease, renew, set_range};
use crate::tests::shards::shard_set::ShardSet;
use dfs_core::error::{Invalid, Reason};
use dfs_core::types::Precondition;
use dfs_proto::RangeMode::{Exclusive, Shared};
use dfs_proto::delegation::DelegationMode;
use dfs_proto::{ByteRange, LeaseOp, LockScope, OpResult};

#[track_caller]
fn assert_locked(result: OpResult) {
    assert!(matches!(
        result.unwrap_err().reason,
        Reason::RangeLocked { .. }
    ));
}

#[test]
fn an_expanded_lock_recalls_its_delegation_and_shrinks_only_once_and_to_less() {
    let mut set = tree(&[]);
    let file = (
        "/b/d/db",
        set.op(put("/b/d/db", "", Precondition::Absent)).etag.id,
    );
    let grant = set.delegate("/b", 1, DelegationMode::Read).unwrap();
    let expand = |id, mode| set_range(file, id, 0..ByteRange::EXPANDED.end, Some(mode));
    let token = expand(1, Shared)
        .token(&set.op(lease(expand(1, Shared))))
        .unwrap();
    let lock = |set: &mut ShardSet, at| {
        set.op_of(0, lease(set_range(file, 2, at..at + 1, Some(Exclusive))))
    };
    let shrink = |set: &mut ShardSet, start, end, mode| {
        let token = token.clone();
        let ranges = vec![(ByteRange { start, end }, mode)];
        set.op_of(1, lease(LeaseOp::Shrink { token, ranges }))
    };

    assert_locked(set.op_of(0, lease(expand(2, Exclusive))));
    assert!(!set.is_recalled(&grant));
    assert_blocked(lock(&mut set, 9));
    assert!(set.is_recalled(&grant));
    set.client.user.user.admin = true;
    let force = LeaseOp::ForceRelease {
        path: token.path.clone(),
        scope: LockScope::Name,
    };
    assert_blocked(set.op_of(0, lease(force)));

    for (end, mode) in [(1, Exclusive), (0, Shared), (u64::MAX, Shared)] {
        let reason = shrink(&mut set, 0, end, mode).unwrap_err().reason;
        assert_eq!(reason, Reason::Invalid(Invalid::Range));
    }
    shrink(&mut set, 0, 5, Shared).unwrap();
    shrink(&mut set, 5, 10, Shared).unwrap();
    assert_locked(lock(&mut set, 4));
    lock(&mut set, 9).unwrap();

    set.client.time += TTL + 1;
    assert_locked(set.op_of(0, lease(expand(3, Exclusive))));
    set.op(renew(&token));
    set.check();
}
