//! Locks in requests that span shards, as a leader prepares them.

use crate::tests::run;
use crate::tests::support::user::{User, eventually};
use dfs_core::error::Reason;
use dfs_core::types::LeaseId;
use dfs_core::types::Precondition::Absent;
use dfs_core::types::Replacement::Never;
use dfs_proto::{
    ClientRequest, LeaseOp, LockQuery, LockScope, LockToken, LockTokens, Op, OpResult, Removal,
};
use dfs_shard::read;
use dfs_shard::testing::{mkdir, mkdir_all, path, put, remove, rename};

const TTL_MS: u64 = 120_000;

/// Starts a node with the shards `/a`, `/a/b` and `/c`, and the file `/a/b/f`.
async fn start(seed: u64) -> User {
    let mut user = User::start(seed).await;
    for root in ["/a", "/a/b", "/c"] {
        user.change(mkdir_all(root)).await;
        user.split(root).await;
    }
    user.change(put("/a/b/f", "text", Absent)).await;
    user
}

async fn lock(user: &mut User, at: &str) -> LockToken {
    let op = LeaseOp::Acquire {
        path: path(at),
        scope: LockScope::Name,
        id: LeaseId([1; 16]),
        ttl_ms: TTL_MS,
    };
    let output = user.change(Op::Lease(Box::new(op.clone()))).await;
    op.token(&output).unwrap()
}

async fn send(user: &mut User, ops: Vec<Op>, tokens: &[LockToken]) -> Vec<OpResult> {
    let mut request = user.next_request(ops);
    request.extensions.set(&LockTokens(tokens.to_vec()));
    user.mutate(&request, &[]).await.unwrap()
}

#[test]
fn a_cross_shard_rename_needs_the_tokens_of_both_names() {
    run(async {
        let mut user = start(1).await;
        let tokens = [
            lock(&mut user, "/a/b/f").await,
            lock(&mut user, "/c/f").await,
        ];
        let moving = || vec![rename("/a/b/f", "/c/f", Never)];
        for (has, at_target) in [(&tokens[..1], true), (&tokens[1..], false)] {
            let why = send(&mut user, moving(), has).await[0].unwrap_err();
            assert!(matches!(why.reason, Reason::Locked { .. }), "{why:?}");
            assert_eq!(why.at_target, at_target);
        }
        send(&mut user, moving(), &tokens).await[0].unwrap();
        user.stop();
    });
}

#[test]
fn a_lock_two_shards_down_rejects_only_the_operations_that_would_move_it() {
    run(async {
        let mut user = start(2).await;
        lock(&mut user, "/a/b/f").await;
        for op in [rename("/a", "/moved", Never), remove("/a", Removal::Tree)] {
            let results = send(&mut user, vec![op, mkdir_all("/other")], &[]).await;
            assert_eq!(results[0], Err(Reason::LockedBelow.into()));
            assert!(results[1].is_ok());
        }
        let across = user.try_change(rename("/a", "/c/a", Never)).await;
        assert!(across.unwrap_err().is(Reason::LockedBelow));
        user.stop();
    });
}

#[test]
fn a_lock_survives_a_merge_and_is_dropped_when_it_expires() {
    run(async {
        let mut user = start(3).await;
        lock(&mut user, "/a/b/new").await;
        user.merge("/a/b").await;
        let locked = user.try_change(mkdir("/a/b/new")).await.unwrap_err();
        assert!(matches!(locked.reason, Some(Reason::Locked { .. })));
        let shard = user.process.node.replicas.shard_of(&path("/a")).unwrap();
        let locks = || read::stats(&shard.machine.view().unwrap()).unwrap().leases;
        assert_eq!(locks(), 1);
        eventually(2 * TTL_MS / 1_000, async || locks() == 0).await;
        user.change(mkdir("/a/b/new")).await;
        user.stop();
    });
}

/// A new leader continues from the logged time, so what is not logged is added to each lease.
#[test]
fn an_idle_shard_logs_its_time_while_it_has_a_lease_and_sooner_for_a_waiter() {
    run(async {
        let mut user = User::start(4).await;
        let token = lock(&mut user, "/f").await;
        let shard = user.process.shard();
        let locked_at = shard.applied_time();
        eventually(90, async || shard.applied_time().since(locked_at) > 30_000).await;
        let logged = shard.applied_time();
        let op = LeaseOp::Acquire {
            path: token.path,
            scope: LockScope::Name,
            id: LeaseId([2; 16]),
            ttl_ms: TTL_MS,
        };
        let wait = ClientRequest::Lock(LockQuery::Wait { op, waited_ms: 0 });
        user.call(wait).await.unwrap();
        eventually(3, async || shard.applied_time() > logged).await;
        user.stop();
    });
}
