//! Waits for a lock in the queue of its shard's leader.

use crate::api::error::is_transient;
use crate::client::Locks;
use crate::lock::send::millis;
use crate::rpc::call::Destination;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_proto::LeaseOp;
use dfs_proto::call::client as call;
use futures::FutureExt;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Pause before a waiter asks again after a request has failed, as without a quorum.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a waiter tries to leave the queue. Otherwise the leader drops it after a few seconds.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

fn is_held_by_another(error: &Error) -> bool {
    matches!(
        error.reason,
        Some(Reason::Locked { .. } | Reason::RangeLocked { .. })
    )
}

impl Locks<'_> {
    /// Calls `attempt` at once, and again whenever it is this waiter's turn, until it succeeds or
    /// `give_up` completes. `op` returns the operation that an attempt would send.
    ///
    /// An attempt is never abandoned, because it might leave a lease that nothing releases.
    ///
    /// # Errors
    /// The last rejection, or the last failure to reach the shard, once `give_up` completes. Any
    /// other error at once.
    pub(super) async fn in_turn<T, F: Future<Output = Result<T>>>(
        self,
        op: impl Fn() -> LeaseOp,
        attempt: impl Fn() -> F,
        give_up: impl Future<Output = ()>,
    ) -> Result<T> {
        let mut last = match attempt().await {
            Err(error) if is_held_by_another(&error) || is_transient(&error) => error,
            done => return done,
        };
        let mut give_up = pin!(give_up);
        if give_up.as_mut().now_or_never().is_some() {
            return Err(last);
        }
        let arrived = self.client.env().clock.now();
        loop {
            tokio::select! {
                biased;
                () = &mut give_up => break,
                turn = self.await_turn(&op, arrived, &mut last) => turn?,
            }
            match attempt().await {
                Ok(locked) => return Ok(locked),
                // An attempt under the same id finds a lease that an earlier one has got.
                Err(error) if is_held_by_another(&error) || is_transient(&error) => last = error,
                Err(error) => {
                    last = error;
                    break;
                }
            }
        }
        let op = op();
        let leaving = self.query_lock(
            Destination::Path(op.route_key()),
            call::LeaveLockQueue(op.clone()),
        );
        if !matches!(timeout(LEAVE_TIMEOUT, leaving).await, Ok(Ok(_))) {
            tracing::debug!("cannot leave the queue for a lock");
        }
        Err(last)
    }

    /// Polls until this waiter should make an attempt. Keeps the reason for the wait in `last`.
    async fn await_turn(
        self,
        op: &impl Fn() -> LeaseOp,
        arrived: Duration,
        last: &mut Error,
    ) -> Result<()> {
        loop {
            let op = op();

            let path = op.path().clone();
            let waited_ms = millis(self.client.env().clock.now().saturating_sub(arrived));
            let poll = call::WaitForLock {
                op: op.clone(),
                waited_ms,
            };
            match self
                .query_lock(Destination::Path(op.route_key()), poll)
                .await
            {
                Ok(None) => return Ok(()),
                Ok(Some(reason)) => {
                    tracing::debug!(%path, "waiting in the queue for a lock");
                    *last = reason.at(&path);
                }
                Err(error) if is_transient(&error) => {
                    tracing::debug!(%path, %error, "cannot reach the queue for a lock");
                    *last = error.at(&path);
                    sleep(RETRY_PAUSE).await;
                }
                // The file may have been renamed. An attempt follows it, or fails likewise.
                Err(error) if matches!(error.code, Code::NotFound | Code::Conflict) => {
                    sleep(RETRY_PAUSE).await;
                    return Ok(());
                }
                Err(error) => return Err(error.at(&path)),
            }
        }
    }
}
