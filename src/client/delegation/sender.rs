//! Commits the queue in atomic batches, one at a time, so the cluster always has a prefix of it.

use super::holder::Holder;
use super::queue::QueuedChange;
use crate::rpc::change::{ChangeRequest, OUTCOME_WAIT};
use dfs_core::error::{Code, Error};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_proto::delegation::QueuedBatch;
use dfs_proto::{OpOutput, RequestContext};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a batch waits for further changes.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Pause after the cluster was unavailable. The request has its own retries.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

impl Holder {
    /// Runs until the queue is empty.
    pub(super) async fn send_queue(self) {
        let mut limit = BATCH_ITEMS_MAX;
        loop {
            let _ = timeout(BATCH_DELAY, self.wait_until(|state| state.queue.is_due())).await;
            let batch = self.locked(|state, _| {
                let batch = state.queue.next_batch(limit);
                state.queue.has_sender = !batch.is_empty();
                batch
            });
            if batch.is_empty() {
                return;
            }
            match self.send_batch(&batch).await {
                Ok(outputs) => {
                    self.record_batch(&batch, &outputs);
                    limit = BATCH_ITEMS_MAX.min(2 * limit);
                }
                Err((_, cause)) if cause.may_have_happened => {
                    self.update(|state, _| state.fail_queue(cause))
                }
                Err((_, cause))
                    if matches!(cause.code, Code::Unavailable | Code::Busy | Code::NotStored) =>
                {
                    sleep(RETRY_PAUSE).await;
                }
                // The batch may only be too large. Otherwise this commits all before the culprit.
                Err((valid, _)) if batch.len() > 1 => limit = valid.max(1),
                Err((_, cause)) => self.update(|state, _| state.fail_queue(cause)),
            }
        }
    }

    /// Returns the outputs, or the cause of the failure and how many changes to try next.
    async fn send_batch(&self, batch: &[QueuedChange]) -> Result<Vec<OpOutput>, (usize, Error)> {
        let delegation = &batch[0].delegation;
        let token = &delegation.grant.token;
        let request = ChangeRequest {
            atomic: true,
            outcome_wait: OUTCOME_WAIT,
            queued: Some(QueuedBatch {
                token: token.clone(),
                stamps: batch.iter().map(|change| change.stamp).collect(),
            }),
            ..ChangeRequest::new(batch.iter().map(|change| change.op.clone()).collect())
        };
        let mut rpc = self.rpc.as_holder(Some(delegation.holder));
        let role = batch[0].role;
        rpc.set_context(RequestContext { role, facts: None });
        let response = rpc.send_to_shard(token.shard, &request).await;
        let response = response.map_err(|error| (batch.len() / 2, error))?;
        match response.cause_of_abort() {
            Some((index, cause)) => Err((index, cause.clone())),
            None => Ok(response.results.into_iter().flatten().collect()),
        }
    }

    fn record_batch(&self, batch: &[QueuedChange], outputs: &[OpOutput]) {
        self.update(|state, _| {
            state.stats.batches += 1;
            for (change, output) in batch.iter().zip(outputs) {
                debug_assert_eq!(change.output.etag, output.etag, "a wrong prediction");
                state.queue.pop();
                // The shard has corrected the time, because the leader's clock has gone back.
                if change.output != *output {
                    tracing::debug!(predicted = ?change.output, ?output, "a queued change has another result");
                    state.leases.end_all();
                }
            }
        });
    }
}
