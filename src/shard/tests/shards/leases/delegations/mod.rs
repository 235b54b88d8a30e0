//! Tests delegations. A holder is a number, and 0 is a client without any.

mod grants;
mod guard;
mod locks;
mod writes;

use crate::delegations;
use crate::schema::command::Request;
use crate::schema::steps::{DelegationStep, TxnOutput};
use crate::testing::{path, put};
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use dfs_core::error::Reason;
use dfs_core::types::{GroupId, LeaseId, Precondition};
use dfs_proto::delegation::{
    DelegationGrant, DelegationMode, DelegationRequest, DelegationResponse, HolderId,
};
use dfs_proto::{Op, OpResult, Rejection};
use std::fmt::Debug;

/// Returns a tree with `/b/d/f`, `/b/d/sub`, `/b/d2`, `/out` and these shards.
fn tree(shards: &[&str]) -> ShardSet {
    let mut set = ShardSet::with(&["/b/d/sub", "/b/d2"], shards);
    for file in ["/b/d/f", "/out"] {
        set.op(put(file, "text", Precondition::Absent));
    }
    set
}

#[track_caller]
fn assert_blocked<T: Debug>(result: Result<T, Rejection>) {
    let reason = result.unwrap_err().reason;
    assert!(matches!(reason, Reason::Delegated { .. }), "{reason:?}");
}

impl ShardSet {
    fn ask(&mut self, shard: GroupId, request: DelegationRequest) -> DelegationResponse {
        let step = DelegationStep::Request(self.client.user.clone(), request);
        match self.step(shard, step.into()) {
            Ok(TxnOutput::Delegation(response)) => response,
            other => panic!("{other:?}"),
        }
    }

    fn delegate(&mut self, dir: &str, holder: u8, mode: DelegationMode) -> Option<DelegationGrant> {
        let request = DelegationRequest::Acquire {
            path: path(dir),
            id: LeaseId([holder; 16]),
            holder: HolderId([holder; 16]),
            mode,
        };
        match self.ask(self.at(dir), request) {
            DelegationResponse::Granted(grant) => Some(*grant),
            _ => None,
        }
    }

    fn renews(&mut self, grant: &DelegationGrant) -> bool {
        let request = DelegationRequest::Renew(grant.token.clone());
        matches!(
            self.ask(grant.token.shard, request),
            DelegationResponse::Renewed(_)
        )
    }

    fn give_back(&mut self, grant: &DelegationGrant) {
        self.ask(
            grant.token.shard,
            DelegationRequest::Return(grant.token.clone()),
        );
    }

    fn is_recalled(&self, grant: &DelegationGrant) -> bool {
        let row = delegations::find(&self.state(grant.token.shard), grant.token.fence);
        row.unwrap().unwrap().recalled.is_some()
    }

    fn request_of(&mut self, holder: u8, ops: Vec<Op>) -> Request {
        let mut request = self.client.request(ops);
        request.mutation.extensions.set(&HolderId([holder; 16]));
        request
    }

    fn op_of(&mut self, holder: u8, op: Op) -> OpResult {
        let request = self.request_of(holder, vec![op]);
        self.send(FIRST, &request).remove(0)
    }
}
