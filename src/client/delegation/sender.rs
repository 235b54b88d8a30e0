//! Commits the queue in atomic batches, one at a time and in order. That goes on after the delegation
//! was revoked. A change that is rejected then leaves the queue together with those that depend on it.

use super::holder::Holder;
use super::queue::QueuedChange;
use crate::rpc::change::{ChangeRequest, ChangeResponse, OUTCOME_WAIT};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_proto::delegation::{QueuedBatch, Stamp};
use dfs_proto::{OpOutput, RequestContext};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a batch waits for further changes.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Pause after the cluster was unavailable. The request has its own retries.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A batch that was not committed.
struct Rejected {
    cause: Error,
    /// How many of its first changes to try next.
    valid: usize,
}

impl Holder {
    /// Runs until the queue is empty.
    pub(super) async fn send_queue(self) {
        let mut limit = BATCH_ITEMS_MAX;
        loop {
            if limit == BATCH_ITEMS_MAX {
                let _ = timeout(BATCH_DELAY, self.wait_until(|state| state.queue.is_due())).await;
            }
            let batch = self.locked(|state, _| {
                let batch = state.queue.next_batch(limit);
                state.queue.has_sender = !batch.is_empty();
                batch
            });
            let Some(first) = batch.first() else {
                return;
            };
            let started = self.now();
            match self.send_batch(&batch).await {
                Ok(outputs) => {
                    self.record_batch(&batch, &outputs, started);
                    limit = BATCH_ITEMS_MAX.min(2 * limit);
                }
                Err(Rejected { cause, .. }) if rejects_all(&cause) => self.update(|state, _| {
                    state.lose(|it| Arc::ptr_eq(&it.delegation, &first.delegation), cause);
                }),
                // The batch may only be too large. Otherwise this commits all before the culprit.
                Err(Rejected { valid, .. }) if batch.len() > 1 => limit = valid.max(1),
                Err(Rejected { cause, .. }) => {
                    self.update(|state, _| state.lose(|it| it.number == first.number, cause));
                }
            }
        }
    }

    /// Repeats a batch until its outcome is known or the client has given it up, and returns the output
    /// of each change. Its numbers apply it once, also after its operation id has expired.
    #[expect(clippy::result_large_err, reason = "returned once for a whole batch")]
    async fn send_batch(&self, batch: &[QueuedChange]) -> Result<Vec<OpOutput>, Rejected> {
        let mut may_have_happened = false;
        loop {
            let mut rejected = match self.send_once(batch).await {
                Ok(response) => match outputs_of(batch, &response) {
                    Ok(outputs) => return Ok(outputs),
                    Err(rejected) => rejected,
                },
                Err(cause) => Rejected {
                    cause,
                    valid: batch.len() / 2,
                },
            };
            let cause = &mut rejected.cause;
            let is_unknown = cause.may_have_happened || cause.is(Reason::SessionExpired);
            let is_down = matches!(cause.code, Code::Unavailable | Code::Busy | Code::NotStored);
            may_have_happened |= is_unknown;
            if rejects_all(cause) {
                cause.may_have_happened = may_have_happened;
                return Err(rejected);
            }
            if !is_unknown && !is_down || self.locked(|it, _| it.queue.is_past(batch[0].number)) {
                return Err(rejected);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn send_once(&self, batch: &[QueuedChange]) -> Result<ChangeResponse> {
        let delegation = &batch[0].delegation;
        let token = &delegation.grant.token;
        let stamps = batch.iter().flat_map(|change| {
            let of_check = change.check.as_ref().map(|_| Stamp {
                file_id: None,
                ..change.stamp
            });
            of_check.into_iter().chain([change.stamp])
        });
        let request = ChangeRequest {
            atomic: true,
            outcome_wait: OUTCOME_WAIT,
            queued: Some(QueuedBatch {
                token: token.clone(),
                numbers: batch[0].number..=batch[batch.len() - 1].number,
                stamps: stamps.collect(),
            }),
            ..ChangeRequest::new(batch.iter().flat_map(QueuedChange::ops).cloned().collect())
        };
        let mut rpc = self.rpc.as_holder(Some(delegation.holder));
        let role = batch[0].role;
        rpc.set_context(RequestContext { role, facts: None });
        rpc.send_to_shard(token.shard, &request).await
    }

    fn record_batch(&self, batch: &[QueuedChange], outputs: &[OpOutput], started: Duration) {
        self.update(|state, now| {
            state.stats.batches += 1;
            let took = now.saturating_sub(started);
            state.queue.pop(batch[batch.len() - 1].number, took);
            for (change, output) in batch.iter().zip(outputs) {
                // The shard has used its own time: after a revocation, or if its clock has gone back.
                if change.output != *output {
                    debug_assert_ne!(change.output.effect, output.effect, "a wrong prediction");
                    tracing::debug!(predicted = ?change.output, ?output, "a queued change has another result");
                    state.stats.replayed_changes += 1;
                    state.leases.end_all();
                }
            }
        });
    }
}

/// Returns whether no change of the batch's delegation can be committed: the shard has forgotten it, or
/// the user's certificate is no longer accepted.
fn rejects_all(cause: &Error) -> bool {
    cause.is(Reason::DelegationRevoked)
        || cause.code == Code::Redirect
        || cause.code == Code::Denied && cause.reason.is_none()
}

#[expect(clippy::result_large_err, reason = "once for each batch")]
fn outputs_of(
    batch: &[QueuedChange],
    response: &ChangeResponse,
) -> Result<Vec<OpOutput>, Rejected> {
    // The index of each change's own operation.
    let indices = batch.iter().scan(0, |count, change| {
        *count += change.ops().count();
        Some(*count - 1)
    });
    if let Some((culprit, cause)) = response.cause_of_abort() {
        return Err(Rejected {
            cause: cause.clone(),
            valid: indices.take_while(|index| *index < culprit).count(),
        });
    }
    let results = indices.map(|index| &response.results[index]);
    Ok(results.flatten().copied().collect())
}
