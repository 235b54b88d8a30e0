//! Sends the decision on a request to its participants, and cleans up after it.
//!
//! Only the coordinator's transaction records say what was committed. The results of a request do
//! not: a cached reply shows the success of an earlier attempt, which had other transactions.

use crate::replica::group::Group;
use crate::txn::coordinator::{ActiveTxnGuard, Coordinator, FORGET_INTERVAL, forget_txn};
use crate::txn::drain::DrainGuard;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, ReadLevel, ShardTime, TxnId};
use dfs_proto::{Mutation, OpResult, RequestId};
use dfs_shard::schema::cross_shard::{Participant, Reattachment, Staging};
use dfs_shard::schema::steps::{Decision, TxnStep};
use dfs_shard::state::transactions::commits;
use futures::{StreamExt, stream};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Shards contacted concurrently.
const SHARD_CONCURRENCY: usize = 64;

/// What other shards have prepared for one attempt at a request, a split or a merge.
#[derive(Default)]
pub(crate) struct PreparedTxns {
    request: Option<RequestId>,
    pub(super) waiting: Vec<Waiting>,
    pub(super) staged: Vec<StagedTree>,
    /// Keeps the home shard of a snapshot free of intents until the decision.
    pub(super) drain: Option<DrainGuard>,
}

/// A participant that waits for the decision.
pub(super) struct Waiting {
    pub participant: Participant,
    /// Set if it is frozen to get another path or parent.
    pub moved: Option<Reattachment>,
    _guard: ActiveTxnGuard,
}

/// A tree that was copied to a shard.
pub(super) struct StagedTree {
    pub shard: GroupId,
    pub staging: Staging,
    /// The index of the operation that consumes it by succeeding. Otherwise it is discarded, which
    /// does nothing to a tree that is in use.
    pub used_by: Option<usize>,
}

impl PreparedTxns {
    pub(super) fn of(mutation: &Mutation) -> PreparedTxns {
        PreparedTxns {
            request: Some(mutation.into()),
            ..PreparedTxns::default()
        }
    }

    pub(super) fn participants(&self) -> Vec<Participant> {
        self.waiting.iter().map(|one| one.participant).collect()
    }
}

impl Coordinator {
    /// Notes that this node is coordinating a participant's transaction, so that recovery leaves it
    /// alone.
    pub(super) fn register(&self, participant: Participant) -> Waiting {
        Waiting {
            participant,
            moved: None,
            _guard: self.coordinating.register(participant.txn),
        }
    }

    /// Sends commit or abort to the participants after a request was proposed. Returns once the
    /// committed changes are visible there, also those of an earlier attempt.
    ///
    /// # Errors
    /// `unavailable` with `may_have_happened` if a participant cannot be reached now. It learns the
    /// decision later.
    pub(crate) async fn finish_cross_shard(
        self: &Arc<Self>,
        shard: &Arc<Group>,
        prepared: PreparedTxns,
        proposed: &Result<(Vec<OpResult>, ShardTime)>,
    ) -> Result<()> {
        let results = proposed.as_ref().map(|(results, _)| &results[..]);
        self.finish(shard, prepared, results).await
    }

    /// Like [`Self::finish_cross_shard`], for any command.
    pub(super) async fn finish(
        self: &Arc<Self>,
        shard: &Arc<Group>,
        mut prepared: PreparedTxns,
        proposed: Result<&[OpResult], &Error>,
    ) -> Result<()> {
        let results = match proposed {
            Ok(results) => results,
            // The participants will ask for the decision.
            Err(error) if error.may_have_happened => return Ok(()),
            Err(_) => {
                self.abort(shard, prepared).await;
                return Ok(());
            }
        };
        let committed = shard.read(ReadLevel::Stale, |view| commits(view)).await;
        let mut committed = committed.map_err(Error::unknown_outcome)?;
        let own: BTreeSet<TxnId> = prepared
            .waiting
            .iter()
            .map(|it| it.participant.txn)
            .collect();
        committed.retain(|txn, commit| {
            own.contains(txn) || commit.request.is_some() && commit.request == prepared.request
        });
        let is_committed = |one: &mut Waiting| committed.contains_key(&one.participant.txn);
        let winners: Vec<Waiting> = prepared.waiting.extract_if(.., is_committed).collect();
        if !winners.is_empty() {
            let has_succeeded = |index| results.get(index).is_some_and(Result::is_ok);
            (prepared.staged).retain(|tree| !tree.used_by.is_some_and(has_succeeded));
        }
        let sent = committed
            .iter()
            .map(|(txn, commit)| self.send_txn_decision(commit.participant, *txn, commit.decision));
        let (sent, ()) = tokio::join!(join_bounded(sent.collect()), self.abort(shard, prepared));
        sent.into_iter()
            .try_for_each(|sent| sent.map_err(Error::unknown_outcome))?;
        let moved = winners.into_iter().filter_map(|one| one.moved).collect();
        self.forget_later(shard, committed.into_keys().collect(), moved);
        Ok(())
    }

    /// Aborts what was prepared for a command that has not committed it, and never will.
    pub(super) async fn abort(self: &Arc<Self>, shard: &Arc<Group>, prepared: PreparedTxns) {
        let PreparedTxns {
            waiting, staged, ..
        } = prepared;
        let aborts = waiting.iter().map(|one| {
            let Participant { shard, txn, .. } = one.participant;
            self.send_txn_decision(shard, txn, Decision::Abort)
        });
        // A participant that misses the abort asks for the decision, and a staged tree expires.
        for error in join_bounded(aborts.collect())
            .await
            .iter()
            .filter_map(|it| it.as_ref().err())
        {
            tracing::debug!(shard = %shard.id, %error, "cannot send an abort");
        }
        if staged.is_empty() {
            return;
        }
        let this = self.clone();
        let discard = async move {
            let discards = staged.into_iter();
            let discards =
                discards.map(|it| this.send_txn_step(it.shard, TxnStep::Discard(it.staging)));
            join_bounded(discards.collect()).await;
        };
        self.env.spawn.spawn("discard staged", Box::pin(discard));
    }

    /// Drops the records of commits that their participants have applied.
    fn forget_later(
        self: &Arc<Self>,
        shard: &Arc<Group>,
        committed: Vec<TxnId>,
        moved: Vec<Reattachment>,
    ) {
        if committed.is_empty() {
            return;
        }
        let this = self.clone();
        let shard = shard.clone();
        let forget = async move {
            // Best effort: updating the root group now gives clients the new routes sooner.
            let this = &this;
            let reports = moved.into_iter().map(|it| async move {
                let names = this.cluster.shard_names(it.shard);
                this.report_junction_location(it.shard, it.to.as_ref(), names)
                    .await
            });
            join_bounded(reports.collect()).await;
            this.env.wait_for_tick(FORGET_INTERVAL).await;
            let forgets = committed.into_iter().map(|txn| forget_txn(&shard, txn));
            join_bounded(forgets.collect()).await;
        };
        self.env.spawn.spawn("forget commits", Box::pin(forget));
    }
}

/// Runs the futures with bounded concurrency and returns their results in order.
pub(super) async fn join_bounded<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let results = stream::iter(futures).buffered(SHARD_CONCURRENCY);
    results.collect().await
}
