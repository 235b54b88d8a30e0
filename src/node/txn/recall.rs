//! Recalls delegations in any shard, and waits until they have ended. The state machine stores the
//! recalls, so a leader only waits, and proposes the revocation of what is not returned in time.

use crate::replica::group::Group;
use crate::replica::group::proposer::TxnStepResult;
use crate::storage::GroupView;
use crate::txn::coordinator::Coordinator;
use crate::txn::step::STEP_TIMEOUT;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{GroupId, ReadLevel};
use dfs_proto::delegation::DelegationRequest;
use dfs_shard::delegations;
use dfs_shard::schema::delegations::RECALL_GRACE_MS;
use dfs_shard::schema::steps::{Access, DelegationStep};
use dfs_shard::txn::call;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A request waits this long for recalls, and then gets `busy`. A holder that is still committing its
/// queue may take 25 s.
const RECALL_WAIT_MAX: Duration = Duration::from_secs(30);
/// A leader holds one query for this long. In between, a waiter notices a new leader or a cancellation.
const WAIT_SLICE: Duration = Duration::from_secs(1);

/// Bounds the time that one request waits for recalls, from the first on.
#[derive(Default)]
pub(crate) struct RecallWait(Option<Instant>);

/// Returns whether an error means that a delegation is being recalled.
pub(crate) fn is_delegated(error: &Error) -> bool {
    matches!(error.reason, Some(Reason::Delegated { .. }))
}

impl Coordinator {
    /// Waits for the end of the delegation that `blocked` names.
    ///
    /// # Errors
    /// `blocked` itself if it names none, if the time is up, or once `is_cancelled`; `busy` or
    /// `unavailable` if the shard does not respond.
    pub(crate) fn await_recall<'a>(
        &'a self,
        blocked: Error,
        wait: &'a mut RecallWait,
        is_cancelled: &'a (dyn Fn() -> bool + Sync),
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some(Reason::Delegated { shard, fence }) = blocked.reason else {
                return Err(blocked);
            };
            let deadline = *wait
                .0
                .get_or_insert_with(|| Instant::now() + RECALL_WAIT_MAX);
            while Instant::now() < deadline && !is_cancelled() {
                let response = self.send_query(shard, call::DelegationEnded(fence)).await?;
                if response != Ok(false) {
                    return Ok(());
                }
            }
            Err(blocked)
        })
    }

    /// Recalls the delegations of a shard that conflict with an access, and waits until none is left.
    /// Returns whether there was any. Fails like [`Self::await_recall`].
    pub(crate) fn recall(&self, shard: GroupId, access: Access) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let mut wait = RecallWait::default();
            loop {
                let step = DelegationStep::Recall(access.clone()).into();
                match self.send_before_decision(shard, step, STEP_TIMEOUT).await? {
                    Ok(_) => return Ok(wait.0.is_some()),
                    Err(why) => {
                        self.await_recall(why.reason.into(), &mut wait, &|| false)
                            .await?
                    }
                }
            }
        })
    }

    /// Executes a step in a shard that this node leads. Logs it only if it changes something.
    ///
    /// # Errors
    /// Those of a read or a proposal.
    pub(crate) async fn execute_delegation_step(
        &self,
        shard: &Group,
        step: DelegationStep,
    ) -> Result<TxnStepResult> {
        // Another client may be waiting for a return, so the usual case skips the read barrier.
        let is_held = match &step {
            DelegationStep::Request(
                user,
                DelegationRequest::Return(token) | DelegationRequest::Renew(token),
            ) => delegations::find_held(&shard.machine.view()?, user.uid, token)
                .is_ok_and(|row| row.is_some()),
            _ => false,
        };
        if !is_held {
            let tried = step.clone();
            let now = shard.proposer.time();
            let read =
                move |view: &GroupView| delegations::outcome_without_change(view, &tried, now);
            if let Some(outcome) = shard.read(ReadLevel::Linearizable, read).await? {
                return Ok(outcome);
            }
        }
        shard.proposer.propose_step(None, step.into(), 0).await
    }

    /// Recalls the write delegations that a query conflicts with, in a shard that this node leads.
    ///
    /// # Errors
    /// `Reason::Delegated` if there is any.
    pub(super) async fn ensure_not_delegated(&self, shard: &Group, access: Access) -> Result<()> {
        // A new leader may not have applied all grants yet.
        if !shard.proposer.leading_for().is_zero()
            && shard.applied_header()?.delegation_counts().write == 0
        {
            return Ok(());
        }
        let recalled = self.execute_delegation_step(shard, DelegationStep::Recall(access));
        Ok(recalled.await?.map(drop).map_err(|why| why.reason)?)
    }

    /// Waits a bounded time for the end of a recalled delegation in a shard that this node leads, and
    /// revokes it when it is due. Returns whether it has ended.
    pub(super) async fn end_delegation(&self, shard: &Group, fence: u64) -> Result<bool> {
        let deadline = Instant::now() + WAIT_SLICE;
        while Instant::now() < deadline {
            let event = shard.machine.watchers.next_delegation_event(fence);
            let row = delegations::find(&shard.machine.view()?, fence);
            let row = row.map_err(|error| shard.handle_read_error(error))?;
            let Some(due) = row.and_then(|row| row.revocable_at()) else {
                return Ok(true);
            };
            let leadership = Some(shard.proposer.leadership());
            // After an outage, the holder must first find the new leader.
            let grace =
                Duration::from_millis(RECALL_GRACE_MS).saturating_sub(shard.proposer.leading_for());
            let left = Duration::from_millis(due.since(shard.proposer.time())).max(grace);
            if left.is_zero() {
                // The step reads the entire table, so many waiters must not all propose it.
                let _only = shard.revoking.lock().await;
                if delegations::find(&shard.machine.view()?, fence)?.is_some() {
                    let _ = shard
                        .proposer
                        .propose_step(leadership, DelegationStep::Revoke.into(), 0)
                        .await?;
                }
            } else {
                let _ = timeout_at(deadline.min(Instant::now() + left), event).await;
            }
        }
        Ok(false)
    }
}
