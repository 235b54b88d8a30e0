//! Builders that the tests of leases share.

use crate::testing::{TestShard, path};
use dfs_core::types::{FileId, LeaseId};
use dfs_proto::{ByteRange, LeaseOp, LockScope, LockToken, Op, OpResult, RangeMode};

/// The TTL of all these leases, in milliseconds.
pub const TTL: u64 = 60_000;

pub fn lease(op: LeaseOp) -> Op {
    Op::Lease(Box::new(op))
}

/// Builds an `Acquire` whose id is this byte, repeated.
pub fn acquire(at: &str, scope: LockScope, id: u8) -> LeaseOp {
    LeaseOp::Acquire {
        path: path(at),
        scope,
        id: LeaseId([id; 16]),
        ttl_ms: TTL,
    }
}

/// Builds a `SetRange` of a caller who does not rely on earlier ranges.
pub fn set_range(
    (at, file): (&str, FileId),
    id: u8,
    std::ops::Range { start, end }: std::ops::Range<u64>,
    mode: Option<RangeMode>,
) -> LeaseOp {
    LeaseOp::SetRange {
        path: path(at),
        file,
        id: LeaseId([id; 16]),
        fence: None,
        range: ByteRange { start, end },
        mode,
        ttl_ms: TTL,
    }
}

pub fn renew(token: &LockToken) -> Op {
    let token = token.clone();
    let ttl_ms = TTL;
    lease(LeaseOp::Renew { token, ttl_ms })
}

pub fn release(token: &LockToken) -> Op {
    lease(LeaseOp::Release(token.clone()))
}

pub fn check(token: &LockToken) -> Op {
    lease(LeaseOp::Check(token.clone()))
}

impl TestShard {
    /// Applies an operation that must grant a lease.
    #[track_caller]
    pub(super) fn hold(&mut self, op: LeaseOp) -> LockToken {
        op.token(&self.op(lease(op.clone()))).unwrap()
    }

    /// Applies an operation with a token.
    pub(super) fn try_with(&mut self, token: &LockToken, op: Op) -> OpResult {
        self.tokens = vec![token.clone()];
        let result = self.try_op(op);
        self.tokens.clear();
        result
    }
}
