//! Serves the waiters for a lock, and keeps newcomers behind them. A waiter polls until it is its
//! turn, and only then sends its operation, so waiting adds no entry to the log.

use crate::caller::Caller;
use crate::meta::component::Meta;
use crate::meta::lock_waiters::queue::Contender;
use crate::meta::locks::query::blocker;
use crate::replica::group::Group;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::ReadLevel;
use dfs_env::worker::{Errors, Worker};
use dfs_proto::{LeaseOp, LockQuery, LockResponse, Op, OpResult};
use dfs_shard::schema::command::Request;
use dfs_shard::schema::delegations::Depth;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// How long the leader holds a poll. Each poll authenticates the user and checks permissions again.
const POLL_DURATION: Duration = Duration::from_secs(1);
/// How long after a poll a waiter stays in the queue: time for a slow round trip and a lost packet.
/// A waiter that dies delays those behind it by at most this and one poll.
const WAITER_GRACE: Duration = Duration::from_secs(2);
/// Interval at which shard time is logged while a shard has waiters. A change of leader delays a
/// waiter by the time that was not logged.
const LOG_TIME_INTERVAL: Duration = Duration::from_secs(1);

impl Meta {
    /// Serves a request about locks on the leader of their shard.
    pub(crate) async fn query_lock(
        &self,
        caller: &Caller,
        query: LockQuery,
    ) -> Result<LockResponse> {
        let route = |op: &LeaseOp| {
            let contender = Contender::new(caller.uid, op);
            let contender = contender.ok_or_else(|| {
                let why = "this operation locks nothing, or its TTL is out of range";
                Error::usage(why).because(Reason::InvalidTtl)
            })?;
            let shard = self.shard_to_read(op.route_key(), ReadLevel::Linearizable)?;
            Ok::<_, Error>((shard, contender))
        };
        if let LockQuery::Wait { op, .. } | LockQuery::Blocker(op) = &query {
            let (shard, _) = route(op)?;
            if shard.applied_header()?.delegation_counts().write > 0 {
                self.coordinator
                    .recall(shard.id, caller.reads([op.path()], Depth::Entry))
                    .await?;
            }
        }
        match query {
            LockQuery::Wait { op, waited_ms } => {
                let (shard, contender) = route(&op)?;
                self.poll_lock(caller, &shard, &op, &contender, waited_ms)
                    .await
            }
            LockQuery::Leave(op) => {
                let (shard, contender) = route(&op)?;
                self.lock_waiters.leave(shard.id, &contender);
                Ok(LockResponse::Left)
            }
            LockQuery::Blocker(op) => {
                let (shard, _) = route(&op)?;
                self.exact_blocker(&shard, caller, &op)
                    .await
                    .map(LockResponse::Blocker)
            }
            LockQuery::Locate { shard, file, id } => {
                let found = self.locate_file(caller, shard, file, id);
                found.await.map(LockResponse::Location)
            }
            LockQuery::List { shard, top, from } => {
                let page = self.list_locks(caller, shard, top, from);
                page.await.map(LockResponse::List)
            }
            LockQuery::Below { dir, top } => {
                let found = self.lock_below(caller, &dir, top);
                found.await.map(LockResponse::Below)
            }
        }
    }

    /// Keeps a waiter in the queue, and waits for its turn for at most `POLL_DURATION`.
    async fn poll_lock(
        &self,
        caller: &Caller,
        shard: &Group,
        op: &LeaseOp,
        contender: &Contender,
        waited_ms: u64,
    ) -> Result<LockResponse> {
        // This read comes first: a user who may not take the lock must not hold up others.
        let is_holder = is_holder(shard, caller, op).await?;
        let waiters = &self.lock_waiters;
        let clock = &self.env.clock;
        let now = clock.now();
        let end = now + POLL_DURATION;
        let woken = waiters.enter(shard.id, contender, waited_ms, now, end + WAITER_GRACE)?;
        loop {
            let ahead = waiters.ahead_of(shard.id, contender, clock.now());
            let held = self.exact_blocker(shard, caller, op).await?.map(|lock| {
                let left = Duration::from_millis(lock.remaining_ms.max(1));
                let reason = contender.claim.rejection(lock.holder, lock.remaining_ms);
                (reason, clock.now() + left)
            });
            let Some((reason, until)) = held.or(ahead.filter(|_| !is_holder)) else {
                return Ok(LockResponse::Turn);
            };
            let now = clock.now();
            if now >= end {
                return Ok(LockResponse::Blocked(reason));
            }
            let pause = until.min(end).saturating_sub(now);
            if tokio::time::timeout(pause, woken.notified()).await.is_err() && until > end {
                return Ok(LockResponse::Blocked(reason));
            }
        }
    }

    /// Returns the results of a request that would take a lock before an earlier waiter, and so is
    /// not proposed. `None`: it may be proposed.
    pub(crate) async fn reject_newcomer(
        &self,
        caller: &Caller,
        shard: &Group,
        request: &Request,
    ) -> Result<Option<Vec<OpResult>>> {
        let ops = &request.mutation.ops;
        for (index, op) in ops.iter().enumerate() {
            let Op::Lease(op) = op else { continue };
            let Some(contender) = Contender::new(caller.uid, op) else {
                continue;
            };
            let now = self.env.clock.now();
            let Some((in_queue, _)) = self.lock_waiters.ahead_of(shard.id, &contender, now) else {
                continue;
            };
            if let Some(results) = shard.cached_reply(request).await? {
                return Ok(Some(results));
            }
            let reason = match is_holder(shard, caller, op).await {
                Ok(true) => continue,
                Ok(false) => match blocker(shard, caller, LeaseOp::clone(op)).await? {
                    Some(lock) => contender.claim.rejection(lock.holder, lock.remaining_ms),
                    None => in_queue,
                },
                // The shard would reject or redirect it.
                Err(error) => match error.reason {
                    Some(reason) if reason.code() != Code::Busy => reason,
                    _ => return Err(error),
                },
            };
            let mut results = vec![Err(Reason::NotExecuted.into()); ops.len()];
            results[index] = Err(reason.into());
            return Ok(Some(results));
        }
        Ok(None)
    }
}

/// Returns whether the caller already has the lease that an operation names. A holder does not queue
/// behind waiters, because they may be waiting for that very lease.
///
/// # Errors
/// As [`blocker`].
async fn is_holder(shard: &Group, caller: &Caller, op: &LeaseOp) -> Result<bool> {
    let is_blocked = blocker(shard, caller, op.clone()).await?.is_some();
    let mut op = op.clone();
    match &mut op {
        LeaseOp::SetRange { fence, .. } => Ok(fence.is_some()),
        // Only its own lease lets this id pass and blocks every other.
        LeaseOp::Acquire { id, .. } if !is_blocked => {
            id.0[0] ^= 1;
            Ok(blocker(shard, caller, op).await?.is_some())
        }
        _ => Ok(false),
    }
}

/// Drops dead waiters, and logs the time of the shards that have waiters.
#[derive(Default)]
pub(crate) struct LockWaiterWorker;

impl Worker for LockWaiterWorker {
    type Component = Meta;
    const NAME: &'static str = "lock waiters";

    async fn wait(&mut self, meta: &Arc<Meta>) {
        meta.env.wait_for_tick(LOG_TIME_INTERVAL).await;
    }

    async fn work(&mut self, meta: &Arc<Meta>, errors: &Errors) {
        let shards = meta.lock_waiters.expire(meta.env.clock.now()).into_iter();
        let shards = shards.filter_map(|id| meta.replicas.local_shard(id));
        let led: Vec<_> = shards.filter(|shard| shard.raft.is_leader()).collect();
        // A shard without a quorum must not hold up the others.
        let log_time = |shard: Arc<Group>| async move {
            tokio::time::timeout(LOG_TIME_INTERVAL, shard.proposer.barrier()).await
        };
        for logged in join_all(led.into_iter().map(log_time)).await {
            if let Ok(Err(error)) = logged
                && !error.code.is_retryable()
            {
                tracing::debug!(%error, "cannot log the time of a shard with lock waiters");
                errors.record(&error);
            }
        }
    }
}
