//! Sends changes that refer to the chunks of other files. A shard rejects an entire request if one of
//! its chunks has too few copies. That may pass, or the chunk may be lost or offline. Only the
//! operations that need such a chunk then fail, and the others are sent again.

use crate::api::options::OpIds;
use crate::client::Files;
use crate::conn::retry::{Backoff, Retry};
use crate::rpc::change::{ChangeRequest, ChangeResponse};
use crate::state::opid::OpId;
use crate::version::UnreadableChunks;
use dfs_core::error::{Code, Error, Result};
use dfs_proto::{Op, OpOutput, Proof};

impl Files<'_> {
    /// Sends a change that may refer to the chunks of other files. Retries on `not_stored`: a chunk
    /// may briefly have too few copies while an owner is unresponsive or the ring changes.
    ///
    /// An operation with a lost or offline chunk is rejected alone, at its path. The whole change
    /// fails with that error if it is atomic or has an id, which can name only one request.
    pub(crate) async fn send_references(self, change: &ChangeRequest) -> Result<ChangeResponse> {
        let sent = self.rpc.send(change).await;
        let lacks_chunks = match &sent {
            Ok(response) => response.results.iter().any(is_not_stored),
            Err(error) => error.code == Code::NotStored,
        };
        if !lacks_chunks {
            sent
        } else if change.ids == OpIds::Automatic && !change.atomic && change.ops.len() > 1 {
            Box::pin(self.resend_readable(change, sent)).await
        } else {
            Box::pin(self.resend_whole(change, sent)).await
        }
    }

    async fn resend_whole(
        self,
        change: &ChangeRequest,
        mut sent: Result<ChangeResponse>,
    ) -> Result<ChangeResponse> {
        let mut retry = Retry::within(self.rpc.timeout());
        loop {
            let cause = match sent {
                Err(cause) if cause.code == Code::NotStored => cause,
                sent => return sent,
            };
            let unreadable = self.await_copies(&change.proofs, cause, &mut retry).await?;
            let mut ops = change.ops.iter();
            if let Some(error) = ops.find_map(|op| rejection(change, op, &unreadable)) {
                return Err(error);
            }
            sent = self.rpc.send(change).await;
        }
    }

    async fn resend_readable(
        self,
        change: &ChangeRequest,
        sent: Result<ChangeResponse>,
    ) -> Result<ChangeResponse> {
        let mut retry = Retry::within(self.rpc.timeout());
        let mut all = or_failed(sent, change.ops.len());
        loop {
            let mut pending = Vec::from_iter(0..change.ops.len());
            pending.retain(|at| is_not_stored(&all.results[*at]));
            let Some(Err(cause)) = pending.first().map(|at| all.results[*at].clone()) else {
                return Ok(all);
            };
            let proofs = change.select(&pending).proofs;
            let sent = match self.await_copies(&proofs, cause, &mut retry).await {
                Ok(unreadable) => {
                    pending.retain(
                        |at| match rejection(change, &change.ops[*at], &unreadable) {
                            Some(error) => {
                                all.results[*at] = Err(error);
                                retry.reset(self.rpc.timeout());
                                false
                            }
                            None => true,
                        },
                    );
                    if pending.is_empty() {
                        return Ok(all);
                    }
                    self.rpc.send(&change.select(&pending)).await
                }
                Err(error) => Err(error),
            };
            let part = or_failed(sent, pending.len());
            all.tickets.extend(part.tickets);
            for (at, (id, result)) in pending
                .into_iter()
                .zip(part.ids.into_iter().zip(part.results))
            {
                all.ids[at] = id;
                all.results[at] = result;
            }
        }
    }

    /// Handles `not_stored` for a request with these proofs. Returns at once if some of their chunks
    /// are lost or offline, and otherwise after a pause.
    ///
    /// # Errors
    /// `unavailable` at the deadline, if all chunks can be read but still have too few copies.
    pub(super) async fn await_copies(
        self,
        proofs: &[Proof],
        cause: Error,
        retry: &mut Retry,
    ) -> Result<UnreadableChunks> {
        let mut unreadable = self.unreadable_chunks(proofs).await?;
        if !unreadable.has_verdict()
            && let Err(cause) = retry
                .pause(&*self.rpc.env().rng, cause, Backoff::Normal)
                .await
        {
            unreadable.give_up();
            if !unreadable.has_verdict() {
                return Err(as_unavailable(cause));
            }
        }
        Ok(unreadable)
    }
}

fn is_not_stored(result: &Result<OpOutput>) -> bool {
    matches!(result, Err(error) if error.code == Code::NotStored)
}

/// Returns the error of an operation that refers to a lost or offline chunk.
fn rejection(change: &ChangeRequest, op: &Op, unreadable: &UnreadableChunks) -> Option<Error> {
    let error = op.chunks().find_map(|it| unreadable.error_of(it.chunk))?;
    Some(match change.path_of(op) {
        Some(path) => error.at(path),
        None => error,
    })
}

/// Makes the failure of a request the result of each of its operations.
fn or_failed(sent: Result<ChangeResponse>, count: usize) -> ChangeResponse {
    sent.unwrap_or_else(|error| ChangeResponse {
        results: vec![Err(error); count],
        ids: vec![OpId::UNSENT; count],
        tickets: Vec::new(),
    })
}

/// Converts a persistent `not_stored` into the user-facing `unavailable`.
pub(super) fn as_unavailable(mut error: Error) -> Error {
    if error.code == Code::NotStored {
        error.code = Code::Unavailable;
    }
    error
}
