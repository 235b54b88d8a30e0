//! Fans out changes whose paths belong to several shards, or whose route is stale, as one request
//! per shard. A shard redirects just the operations that it does not own (see "Exactly
//! once" in the `dfs_shard` documentation), and its routes name the owner.
//!
//! With a supplied or generated id, each shard receives the same request, but with the operations
//! of the others skipped. So an operation is in flight to one shard at a time, and cannot be
//! executed by a second one that has meanwhile moved onto its path. Under a supplied id, each round
//! begins with a lookup of the results that an earlier run has got (`stored_reply`).
//!
//! With an automatic id, each shard receives only its own operations, on a session slot whose
//! record the next request overwrites. That is cheap, but each request has a different id. If one
//! id must cover all of them, it is generated first ([`Rpc::generate_shared_id`]), based on the
//! cached routes.
//!
//! # Order
//! The shards are called concurrently. But a shard waits for another one if its operation has the
//! same path as an earlier operation of that shard, or an ancestor or descendant of it. A
//! directory's entries are thus removed before the directory.
//!
//! # Shard failures
//! With an id, each operation has its own result, so the results of the other shards are reported.
//! Without one, the whole call fails: it is part of a larger task, such as a tree upload, which the
//! failure ends.

use crate::api::error::{invalid_response, user_error};
use crate::api::options::OpIds;
use crate::conn::retry::{Backoff, Retry};
use crate::rpc::change::{ChangeRequest, ChangeResponse, is_redirect};
use crate::rpc::component::Rpc;
use crate::state::opid::OpId;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, GroupId, SessionId};
use dfs_proto::{Op, OpFacts, OpOutput, WriteTicket};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of shards called concurrently.
const CONCURRENT_SHARDS_MAX: usize = 16;

/// For each shard, the ascending indices of the operations that it owns.
type OpsByShard = BTreeMap<GroupId, Vec<usize>>;

/// The state of a fan-out: the results so far and the operations still to send.
struct FanOut<'a> {
    change: &'a ChangeRequest,
    results: Vec<Option<Result<OpOutput>>>,
    /// For each operation, the error of its shard if that returned no result.
    failures: Vec<Option<Error>>,
    /// For each operation, the id of the last request that contained it.
    ids: Vec<Option<OpId>>,
    /// The operations to send in the next round.
    pending: BTreeSet<usize>,
    /// The id of the last request.
    last_id: Option<OpId>,
    tickets: Vec<WriteTicket>,
}

impl<'a> FanOut<'a> {
    fn new(change: &'a ChangeRequest) -> FanOut<'a> {
        let count = change.ops.len();
        FanOut {
            change,
            results: vec![None; count],
            failures: vec![None; count],
            ids: vec![None; count],
            pending: BTreeSet::new(),
            last_id: None,
            tickets: Vec::new(),
        }
    }

    /// Returns what to send to a shard that owns the operations at these indices.
    fn change_for(&self, indices: &[usize]) -> Cow<'a, ChangeRequest> {
        match self.change.ids {
            _ if indices.len() == self.results.len() => Cow::Borrowed(self.change),
            OpIds::Automatic => Cow::Owned(self.change.select(indices)),
            OpIds::Given(_) | OpIds::Generated(_) => Cow::Owned(self.change.restrict(indices)),
        }
    }

    /// Records the response for the operations at these indices.
    fn record_response(&mut self, indices: &[usize], sent: ChangeResponse) {
        self.last_id = sent.ids.last().copied();
        self.tickets.extend(sent.tickets);
        let has_all = sent.results.len() == self.results.len();
        let results = sent.results.into_iter().enumerate();
        let own = results.filter(|(index, _)| !has_all || indices.binary_search(index).is_ok());
        for (&index, (_, result)) in indices.iter().zip(own) {
            self.ids[index] = self.last_id;
            if is_redirect(&result) {
                self.pending.insert(index);
            } else {
                self.pending.remove(&index);
                self.results[index] = Some(result);
            }
        }
    }

    /// Returns the operations to send in the next round.
    fn take_pending(&mut self) -> Vec<usize> {
        Vec::from_iter(std::mem::take(&mut self.pending))
    }

    /// Records the failure of the shard that was called for the operations at these indices.
    fn record_failure(&mut self, indices: &[usize], error: &Error) {
        for index in indices {
            self.failures[*index] = Some(error.clone());
        }
    }

    /// Returns the combined results. Operations of a failed shard get the id of the last request.
    fn finish(self) -> Result<ChangeResponse> {
        let some_known = self.results.iter().any(Option::is_some);
        // The sender of references repeats just the operations that lacked chunks.
        let ends_all = |error: &&Error| !some_known || error.code != Code::NotStored;
        let failures = self.failures.iter().flatten().filter(ends_all);
        let failure = failures.min_by_key(|error| !error.may_have_happened);
        if let Some(error) = failure
            && (!some_known || self.change.ids == OpIds::Automatic)
        {
            let error = error.clone();
            // The results of the other shards are dropped, so the outcome is unknown.
            return Err(if some_known {
                error.unknown_outcome()
            } else {
                error
            });
        }
        let merged = self.results.into_iter().zip(self.failures);
        let merged = merged.map(|(result, failure)| result.or(failure.map(Err)));
        let ids = self.ids.into_iter().map(|id| id.or(self.last_id));
        match (merged.collect(), ids.collect()) {
            (Some(results), Some(ids)) => Ok(ChangeResponse {
                results,
                ids,
                tickets: self.tickets,
            }),
            _ => Err(invalid_response("one result per operation")),
        }
    }
}

impl Rpc {
    /// Sends a change to the shards that own its paths, and follows their redirects. Independent
    /// operations go as one request per shard; an atomic change goes to the shard of its first.
    ///
    /// # Errors
    /// A failure of the request as a whole; `unavailable` with `may_have_happened` if the outcome
    /// is unknown at the deadline. Rejections of single operations are in the results.
    pub(crate) fn send<'a>(
        &'a self,
        change: &'a ChangeRequest,
    ) -> BoxFuture<'a, Result<ChangeResponse>> {
        Box::pin(async move {
            change.ensure_op_count()?;
            if let Some(path) = change.path_of(&change.ops[0]) {
                self.bypass_failed_shard(path.into()).await;
            }
            if change.atomic {
                return Box::pin(self.send_atomic(change)).await;
            }
            let all: Vec<usize> = (0..change.ops.len()).collect();
            let targets = self.route_ops(change, &all);
            let first = targets[0];
            let is_supplied = matches!(change.ids, OpIds::Given(_));
            if is_supplied || targets.iter().any(|shard| *shard != first) {
                return Box::pin(self.fan_out(FanOut::new(change), all)).await;
            }
            let sent = self.send_to_shard(first, change).await?;
            if !sent.results.iter().any(is_redirect) {
                return Ok(sent);
            }
            let mut fan_out = FanOut::new(change);
            fan_out.record_response(&all, sent);
            self.refresh_routes(first).await;
            let left = fan_out.take_pending();
            self.complete_routes_to(first, paths_of(change, &left))
                .await;
            Box::pin(self.fan_out(fan_out, left)).await
        })
    }

    /// Executes one operation in a request of its own, under an automatic id.
    pub(crate) async fn send_one(&self, op: Op) -> Result<OpOutput> {
        let sent = self.send(&ChangeRequest::new(vec![op])).await?;
        Ok(sent.into_single()?.1)
    }

    /// Fetches the missing routes of several changes, whose order and id depend on their shards.
    pub(crate) async fn prepare_routes(&self, change: &ChangeRequest) {
        if change.ops.len() > 1 && self.pool().has_partial_routes() {
            let paths = paths_of(change, &Vec::from_iter(0..change.ops.len()));
            self.complete_routes_to(self.route_ops(change, &[0])[0], paths)
                .await;
        }
    }

    /// Generates one id for changes that span several shards. `None`: they already have an id, or a
    /// single shard owns them all, so the automatic id suffices.
    pub(crate) fn generate_shared_id(&self, change: &ChangeRequest) -> Option<OpIds> {
        if change.ids != OpIds::Automatic {
            return None;
        }
        let targets = self.route_ops(change, &Vec::from_iter(0..change.ops.len()));
        let are_several = targets.iter().any(|shard| *shard != targets[0]);
        are_several.then(|| OpIds::Generated(SessionId(self.env().rng.bytes16()).to_string()))
    }

    /// Sends an atomic change to the shard of its first operation.
    async fn send_atomic(&self, change: &ChangeRequest) -> Result<ChangeResponse> {
        let mut retry = Retry::within(self.timeout()).with_warning();
        loop {
            if let Some(earlier) = self.earlier_response(change).await? {
                return Ok(earlier);
            }
            let shard = self.route_ops(change, &[0])[0];
            let sent = self.send_to_shard(shard, change).await?;
            let cause = sent.cause_of_abort();
            if cause.is_none_or(|(_, error)| error.code != Code::Redirect) {
                return Ok(sent);
            }
            self.refresh_routes(shard).await;
            self.complete_routes_to(shard, paths_of(change, &[0])).await;
            let paused = retry.pause(&*self.env().rng, no_owner_error(change, 0), Backoff::Quick);
            paused.await.map_err(user_error)?;
        }
    }

    /// Sends the operations at `indices` to their owners, and again those that were redirected,
    /// until each has a result.
    async fn fan_out(
        &self,
        mut fan_out: FanOut<'_>,
        mut indices: Vec<usize>,
    ) -> Result<ChangeResponse> {
        let mut retry = Retry::within(self.timeout()).with_warning();
        loop {
            indices = self.drop_executed(&mut fan_out, indices).await;
            let mut by_shard = OpsByShard::new();
            let targets = self.route_ops(fan_out.change, &indices);
            for (shard, index) in targets.into_iter().zip(indices) {
                by_shard.entry(shard).or_default().push(index);
            }
            let called: Vec<GroupId> = by_shard.keys().copied().collect();
            self.send_round(&mut fan_out, by_shard).await;
            indices = fan_out.take_pending();
            let Some(first) = indices.first() else {
                return fan_out.finish();
            };
            let redirecting = self.route_ops(fan_out.change, &[*first])[0];
            for shard in called {
                self.refresh_routes(shard).await;
            }
            self.complete_routes_to(redirecting, paths_of(fan_out.change, &indices))
                .await;
            let cause = no_owner_error(fan_out.change, *first);
            let rng = &*self.env().rng;
            if let Err(error) = retry.pause(rng, cause, Backoff::Quick).await {
                for index in indices {
                    fan_out.results[index] = Some(Err(user_error(error.clone())));
                }
                return fan_out.finish();
            }
        }
    }

    /// Records the results that an earlier run has got for the operations at `indices`, and returns
    /// those that are still to be sent.
    async fn drop_executed(&self, fan_out: &mut FanOut<'_>, indices: Vec<usize>) -> Vec<usize> {
        match self.earlier_response(fan_out.change).await {
            Ok(None) => return indices,
            Ok(Some(earlier)) => fan_out.record_response(&indices, earlier),
            Err(error) => fan_out.record_failure(&indices, &error),
        }
        fan_out.take_pending()
    }

    /// Sends one request to each of these shards.
    async fn send_round(&self, fan_out: &mut FanOut<'_>, mut by_shard: OpsByShard) {
        while !by_shard.is_empty() {
            let mut requests = Vec::new();
            for (shard, indices) in take_ready(&fan_out.change.ops, &mut by_shard) {
                let change = fan_out.change_for(&indices);
                requests.push(async move {
                    let sent = self.send_to_shard(shard, &change).await;
                    (indices, sent)
                });
            }
            let mut responses = stream::iter(requests).buffer_unordered(CONCURRENT_SHARDS_MAX);
            while let Some((indices, sent)) = responses.next().await {
                match sent {
                    Ok(sent) => fan_out.record_response(&indices, sent),
                    Err(error) => fan_out.record_failure(&indices, &error),
                }
            }
        }
    }

    /// Returns the shard that owns each of the operations at these indices.
    pub(super) fn route_ops(&self, change: &ChangeRequest, indices: &[usize]) -> Vec<GroupId> {
        self.pool().routes(|routes| {
            let target = |op: &Op| {
                change
                    .path_of(op)
                    .map_or(GroupId::FIRST, |path| routes.shard_of(op.route_key(path)))
            };
            let ops = indices.iter().map(|index| &change.ops[*index]);
            ops.map(target).collect()
        })
    }
}

/// Returns the paths by which the operations at these indices are routed.
fn paths_of(change: &ChangeRequest, indices: &[usize]) -> Vec<DfsPath> {
    let paths = indices
        .iter()
        .filter_map(|index| change.path_of(&change.ops[*index]));
    paths.cloned().collect()
}

/// Returns the error for an operation that every shard redirects.
fn no_owner_error(change: &ChangeRequest, index: usize) -> Error {
    let why = "the nodes disagree on which shard owns the path; it may be moving";
    let error = Error::unavailable(why);
    match change.path_of(&change.ops[index]) {
        Some(path) => error.at(path),
        None => error,
    }
}

/// Removes and returns the shards that can be called now, because they depend on none of the
/// others.
fn take_ready(ops: &[Op], by_shard: &mut OpsByShard) -> Vec<(GroupId, Vec<usize>)> {
    // All pairs of operations are compared, so each is described only once.
    let facts = Vec::from_iter(ops.iter().map(Op::facts));
    let is_free = |(shard, own): &(&GroupId, &Vec<usize>)| {
        let mut others = by_shard.iter().filter(|(other, _)| other != shard);
        !others.any(|(_, other)| depends_on(&facts, own, other))
    };
    let free = by_shard.iter().filter(is_free);
    let mut first: Vec<GroupId> = free.map(|(shard, _)| *shard).collect();
    if first.is_empty() {
        // The dependencies form a cycle: start with the shard that has the earliest operation.
        let earliest = by_shard.iter().min_by_key(|(_, own)| own.first());
        first.extend(earliest.map(|(shard, _)| *shard));
    }
    let take = |shard: GroupId| by_shard.remove_entry(&shard);
    first.into_iter().filter_map(take).collect()
}

/// Returns true if one of the operations at `these` may depend on an earlier one at `others`.
fn depends_on(ops: &[OpFacts<'_>], these: &[usize], others: &[usize]) -> bool {
    let overlap = |a: &DfsPath, b: &DfsPath| a.is_at_or_below(b) || b.is_at_or_below(a);
    let concerns = |op: &OpFacts<'_>, other: &OpFacts<'_>| {
        op.paths().any(|a| other.paths().any(|b| overlap(a, b)))
    };
    these.iter().any(|index| {
        let mut earlier = others.iter().filter(|other| *other < index);
        earlier.any(|other| concerns(&ops[*index], &ops[*other]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the groups of shards that are called concurrently for these paths, in order.
    fn order(paths: &[(u64, &str)]) -> Vec<Vec<u64>> {
        let mut ops = Vec::new();
        let mut by_shard = OpsByShard::new();
        for (shard, at) in paths {
            by_shard.entry(GroupId(*shard)).or_default().push(ops.len());
            let path = DfsPath::parse(at).unwrap();
            ops.push(Op::Undelete { path });
        }
        let mut order = Vec::new();
        while !by_shard.is_empty() {
            let first = take_ready(&ops, &mut by_shard);
            order.push(first.into_iter().map(|(shard, _)| shard.0).collect());
        }
        order
    }

    #[test]
    fn shard_waits_only_for_operations_that_it_depends_on() {
        let apart = [(1, "/x"), (2, "/ab/c"), (3, "/a/c")];
        assert_eq!(order(&apart), [vec![1, 2, 3]]);
        let child_first = [(1, "/x"), (2, "/a/b"), (3, "/c/d"), (1, "/a")];
        assert_eq!(order(&child_first), [vec![2, 3], vec![1]]);
        let parent_first = [(1, "/a"), (2, "/a/b"), (3, "/a/b/c")];
        assert_eq!(order(&parent_first), [vec![1], vec![2], vec![3]]);
        let cyclic = [(2, "/a/b"), (1, "/a"), (2, "/a/c")];
        assert_eq!(order(&cyclic), [vec![2], vec![1]]);
    }
}
