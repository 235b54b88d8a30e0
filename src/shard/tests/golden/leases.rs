//! The operations, tokens and records of leases.

use super::values::name;
use super::{golden, golden_variants};
use crate::schema::keys;
use crate::schema::leases::{Lease, LeaseTotals, LockedFile, Place, RangeHolder};
use crate::testing::path;
use dfs_core::types::{Extensions, FileId, GroupId, Inode, LeaseId, ShardTime, Uid};
use dfs_proto::{ByteRange, LeaseOp, LeaseTarget, LockScope, LockToken, LockTokens, RangeMode};

pub const LEASE: Lease = Lease {
    id: LeaseId([1; 16]),
    user: Uid(2),
    fence: 3,
    expires: ShardTime(4),
};
const RANGE: ByteRange = ByteRange { start: 5, end: 6 };

pub fn token() -> LockToken {
    LockToken {
        path: path("/a"),
        target: LeaseTarget::Lock {
            scope: LockScope::Entries,
            dir: FileId(2),
        },
        id: LeaseId([3; 16]),
        fence: 4,
    }
}

pub fn holders() -> Vec<RangeHolder> {
    vec![RangeHolder {
        lease: LEASE,
        ranges: vec![(RANGE, RangeMode::Exclusive)],
    }]
}

#[test]
fn lease_operation_encoding_is_stable() {
    let id = LEASE.id;
    let scope = LockScope::Name;
    let ttl_ms = 7;
    let ops = vec![
        LeaseOp::Acquire {
            path: path("/a"),
            scope,
            id,
            ttl_ms,
        },
        LeaseOp::SetRange {
            path: path("/a"),
            file: FileId(2),
            id,
            fence: Some(3),
            range: RANGE,
            mode: Some(RangeMode::Shared),
            ttl_ms,
        },
        LeaseOp::Renew {
            token: token(),
            ttl_ms,
        },
        LeaseOp::Release(token()),
        LeaseOp::ForceRelease {
            path: path("/a"),
            scope,
        },
        LeaseOp::Check(token()),
        LeaseOp::Shrink {
            token: token(),
            ranges: vec![(RANGE, RangeMode::Shared)],
        },
    ];
    golden_variants("lease-ops", ops);
    let targets = vec![token().target, LeaseTarget::Ranges(FileId(3))];
    golden_variants("lease-targets", targets);
    let mut extensions = Extensions::default();
    extensions.set(&LockTokens(vec![token()]));
    golden("lock-tokens", &extensions);
}

#[test]
fn lease_record_encoding_is_stable() {
    let dir = Inode(1);
    let own = name("n");
    let keys = vec![
        keys::lock(dir, Some(&own)),
        keys::lock(dir, None),
        keys::range_locks(FileId(2), Inode(3)),
        keys::lease_totals(),
        keys::lease_count(Uid(4)),
    ];
    golden("lease-keys", &keys);
    let places = vec![
        Place::Here { dir, name: own },
        Place::Renamed(path("/a")),
        Place::Split(GroupId(2)),
    ];
    let file = LockedFile {
        place: places[0].clone(),
        holders: holders(),
    };
    golden_variants("locked-file-places", places);
    let totals = LeaseTotals {
        leases: 1,
        checksum: 2,
    };
    golden("lease-records", &(LEASE, file, totals));
}
