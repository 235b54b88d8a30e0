//! Has other shards prepare their operations of a request, and does so for another coordinator.

use crate::chunk::confirm::referenced_chunks;
use crate::replica::group::Group;
use crate::replica::group::proposer::{TxnStepResult, weight_of};
use crate::txn::coordinator::Coordinator;
use crate::txn::finish::PreparedTxns;
use crate::txn::plan::Denials;
use crate::txn::prepare::transfer::Parts;
use crate::txn::step::{STEP_TIMEOUT, must_retry, unexpected_response};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::Ack;
use dfs_proto::{LockTokens, Op, OpResult};
use dfs_shard::schema::command::Request;
use dfs_shard::schema::cross_shard::{Move, Reattachment, Role};
use dfs_shard::schema::steps::{Prepare, TxnOutput, TxnStep};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What the participants of a request have responded.
#[derive(Default)]
pub(super) struct Responses {
    /// The coordinator's own halves of renames, by the index of the operation.
    own: BTreeMap<usize, Move>,
    /// The results by the index of the operation. A rename may have one from each side.
    results: Vec<(usize, OpResult)>,
    reattachments: Vec<Reattachment>,
}

impl Responses {
    pub fn results(&self) -> impl Iterator<Item = (usize, &OpResult)> {
        self.results.iter().map(|(index, result)| (*index, result))
    }

    /// Adds the results of operations that no shard was asked to prepare.
    pub fn deny(&mut self, denials: &Denials) {
        let results = denials.iter().map(|(index, why)| (*index, Err(*why)));
        self.results.extend(results);
    }

    pub fn has_rejection(&self) -> bool {
        self.results.iter().any(|(_, result)| result.is_err())
    }

    pub fn reattachments(&self) -> impl Iterator<Item = Reattachment> {
        self.reattachments.iter().cloned()
    }

    /// Returns the coordinator's role in each operation that involves another shard.
    pub fn roles(&self) -> BTreeMap<u32, Role> {
        let mut results = self.results.clone();
        // Of two results the last one counts: a rejection, and rather that of the source.
        results.sort_by_key(|(_, result)| result.err().map(|why| !why.at_target));
        let mut remote: BTreeMap<usize, OpResult> = results.into_iter().collect();
        let mut roles = BTreeMap::new();
        for (index, half) in &self.own {
            let rejection = half
                .rejection
                .or(remote.remove(index).and_then(Result::err));
            let half = Move {
                rejection,
                ..half.clone()
            };
            roles.insert(*index as u32, Role::Move(half));
        }
        let remote = remote.into_iter();
        roles.extend(remote.map(|(index, result)| (index as u32, Role::Remote(result))));
        roles
    }
}

impl Coordinator {
    /// Sends each participant a prepare step with its operations.
    ///
    /// # Errors
    /// `busy` or `unavailable` if one of them cannot validate its part now. `prepared` lists those
    /// that have done so.
    pub(super) async fn prepare_participants(
        self: &Arc<Self>,
        shard: &Group,
        request: &Request,
        mut parts: Parts,
        prepared: &mut PreparedTxns,
    ) -> Result<Responses> {
        let own = parts.ops.remove(&shard.id).into_iter().flatten();
        let mut responses = Responses {
            own: own
                .filter_map(|(index, half)| Some((index, half?)))
                .collect(),
            ..Responses::default()
        };
        // The coordinator rejects a request whose tokens are malformed.
        let LockTokens(tokens) = request.mutation.extensions.get().unwrap_or_default();
        let prepares = parts.ops.into_iter().map(|(participant, part)| {
            let indexes: Vec<usize> = part.keys().copied().collect();
            let ops = part.into_iter();
            let ops = ops.map(|(index, half)| (request.mutation.ops[index].clone(), half));
            let prepare = Box::new(Prepare {
                coordinator: shard.id,
                user: request.user.clone(),
                atomic: request.mutation.atomic,
                pinned_at: None,
                ops: ops.collect(),
                not_empty: request.cross_shard.not_empty.clone(),
                tokens: tokens.clone(),
                piece: parts.piece.take(),
            });
            let step = TxnStep::Prepare(prepare);
            async move {
                let response = self.send_before_decision(participant, step, STEP_TIMEOUT);
                (indexes, response.await)
            }
        });
        let mut pending = prepares.collect::<FuturesUnordered<_>>();
        let mut failed = Ok(());
        // Register each at once: others may take much longer, and it will soon ask for the decision.
        while let Some((indexes, response)) = pending.next().await {
            match response.and_then(|output| output.map_err(must_retry)) {
                Ok(TxnOutput::Prepared {
                    participant,
                    results,
                    reattachments,
                }) => {
                    prepared
                        .waiting
                        .extend(participant.map(|it| self.register(it)));
                    let skipped = std::iter::repeat(Err(Reason::NotExecuted.into()));
                    let results = results.into_iter().chain(skipped);
                    responses.results.extend(indexes.into_iter().zip(results));
                    responses.reattachments.extend(reattachments);
                }
                Ok(_) => failed = Err(unexpected_response()),
                Err(error) => failed = Err(error),
            }
        }
        failed.map(|()| responses)
    }

    /// Prepares operations in a shard that this node leads. Confirms their chunks first.
    ///
    /// # Errors
    /// As [`Self::execute_txn_step`]; `not_stored` for chunks that too few nodes have.
    pub(in crate::txn) async fn prepare_as_participant(
        &self,
        shard: &Group,
        mut prepare: Box<Prepare>,
    ) -> Result<TxnStepResult> {
        let ops: Vec<Op> = prepare.ops.iter().map(|(op, _)| op.clone()).collect();
        self.cluster
            .log_quota_updates(shard, &prepare.user, &ops)
            .await?;
        let _import_guard = shard.import_guard().await;
        let leadership = shard.proposer.leadership();
        let chunks = referenced_chunks(&ops)?;
        let staged = prepare.piece.as_ref().map_or(0, |it| it.records.len());
        let items = weight_of(ops.len() + staged, chunks.len() as u64);
        let mut _commit_guard = None;
        if !chunks.is_empty() {
            // Do not wait for the guard: a ring change may be waiting for the coordinator.
            let busy = || Error::new(Code::Busy, "the ring is changing").hint("try again");
            _commit_guard = Some(self.chunks.try_commit_guard().ok_or_else(busy)?);
            let confirmed = self
                .chunks
                .confirm_for_request(shard, chunks, Ack::default());
            prepare.pinned_at = confirmed.await?;
        }
        let step = TxnStep::Prepare(prepare);
        shard
            .proposer
            .propose_step(Some(leadership), step, items)
            .await
    }
}
