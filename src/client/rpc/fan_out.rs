//! Fans out changes whose paths belong to several shards, or whose route is stale, as one request
//! per shard. A shard permanently rejects just the operations that it does not own (see "Exactly
//! once" in the `dfs_shard` documentation), and its routes name the owner.
//!
//! With a supplied or generated id, each shard receives all operations and executes its own. A
//! repeated request is therefore identical for each shard, even if some paths have moved to another
//! shard meanwhile. A new shard inherits the stored replies of the shard that it was split from.
//!
//! A rejection under an id is permanent, even if the shard later comes to own that path. A
//! generated id has no other sender, so the remaining operations go to such a shard without the id.
//!
//! With an automatic id, each shard receives only its own operations, on a session slot whose
//! record the next request overwrites. That is cheap, but each request has a different id. If one
//! id must cover all of them, it is generated first ([`Client::generate_shared_id`]), based on the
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
//!
//! # Limitation of supplied ids
//! A shard stores one reply per request. If two shards merge after one has replied and before the
//! other has, only that reply remains, and the other shard's operations are permanently rejected
//! under this id. They are not executed and need a new id, as the error says. The client does not
//! generate one itself: another sender may meanwhile have had them executed under the first id, by
//! a shard that merges into this one before the second id arrives. They would then be executed
//! twice.

use crate::client::Client;
use crate::conn::retry::{Backoff, Retry};
use crate::error::{unexpected_response, user_error};
use crate::options::OpIds;
use crate::report::OpState;
use crate::rpc::change::{Change, ChangeResponse, is_redirect};
use crate::state::opid::OpId;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, GroupId, SessionId};
use dfs_proto::{Op, OpOutput, WriteTicket, is_rejected, was_redirected};
use futures::stream::{self, StreamExt};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of shards called concurrently.
const CONCURRENT_SHARDS_MAX: usize = 16;

/// For each shard, the ascending indices of the operations that it owns.
type OpsByShard = BTreeMap<GroupId, Vec<usize>>;

/// The state of a fan-out: the results so far and the operations still to send.
struct FanOut<'a> {
    change: &'a Change,
    /// Shards that have responded.
    responded: BTreeSet<GroupId>,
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
    fn new(change: &'a Change) -> FanOut<'a> {
        let count = change.ops.len();
        FanOut {
            change,
            responded: BTreeSet::new(),
            results: vec![None; count],
            failures: vec![None; count],
            ids: vec![None; count],
            pending: BTreeSet::new(),
            last_id: None,
            tickets: Vec::new(),
        }
    }

    /// Returns true if the shard receives all operations under their id, rather than its own on a
    /// session slot.
    fn sends_all_to(&self, shard: GroupId) -> bool {
        match self.change.ids {
            OpIds::Automatic => false,
            OpIds::Given(_) => true,
            OpIds::Generated(_) => !self.responded.contains(&shard),
        }
    }

    /// Returns what to send to a shard that owns the operations at these indices.
    fn change_for(&self, shard: GroupId, indices: &[usize]) -> Cow<'a, Change> {
        match self.sends_all_to(shard) {
            true => Cow::Borrowed(self.change),
            false => Cow::Owned(self.change.select(indices)),
        }
    }

    /// Records the response of a shard that was called for the operations at these indices.
    fn record_response(&mut self, shard: GroupId, indices: &[usize], sent: ChangeResponse) {
        self.last_id = sent.ids.last().copied();
        self.tickets.extend(sent.tickets);
        let covered = match self.sends_all_to(shard) {
            true => (0..self.results.len()).collect(),
            false => indices.to_vec(),
        };
        self.responded.insert(shard);
        let is_generated = matches!(self.change.ids, OpIds::Generated(_));
        for (index, result) in covered.into_iter().zip(sent.results) {
            // Any success under a generated id comes from this call. An operation whose path has
            // just moved to this shard was executed too, and must not be sent again.
            let counts = indices.contains(&index) || (is_generated && result.is_ok());
            if !counts || self.results[index].is_some() {
                continue;
            }
            self.ids[index] = self.last_id;
            if is_redirect(&result) {
                self.pending.insert(index);
            } else {
                self.pending.remove(&index);
                self.results[index] = Some(result);
            }
        }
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
        let failures = self.failures.iter().flatten();
        let failure = failures.min_by_key(|error| !error.may_have_happened);
        if let Some(error) = failure
            && (!some_known || self.change.ids == OpIds::Automatic)
        {
            let error = error.clone();
            // The results of the other shards are dropped, so the outcome is unknown.
            return Err(match some_known {
                true => error.unknown_outcome(),
                false => error,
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
            _ => Err(unexpected_response("one result per operation")),
        }
    }
}

impl Client {
    /// Sends a change to the shards that own its paths, and follows their redirects. Independent
    /// operations go as one request per shard; an atomic change goes to the shard of its first.
    ///
    /// # Errors
    /// A failure of the request as a whole; `unavailable` with `may_have_happened` if the outcome
    /// is unknown at the deadline. Rejections of single operations are in the results.
    pub(crate) async fn send(&self, change: &Change) -> Result<ChangeResponse> {
        change.ensure_op_count()?;
        let all: Vec<usize> = (0..change.ops.len()).collect();
        let mut targets = self.route_ops(change, &all);
        if let OpIds::Given(id) = &change.ids {
            let id = OpId::for_step(id, &change.step)?;
            self.route_to_previous_shards(&mut targets, id).await?;
        }
        let first = targets[0];
        if change.atomic {
            return self.send_atomic(first, change).await;
        }
        if targets.iter().any(|shard| *shard != first) {
            return self.fan_out(FanOut::new(change), &all, targets).await;
        }
        let sent = self.send_to_shard(first, change).await?;
        if !sent.results.iter().any(is_redirect) {
            return Ok(sent);
        }
        let mut fan_out = FanOut::new(change);
        fan_out.record_response(first, &all, sent);
        self.refresh_routes(first).await;
        let left = Vec::from_iter(std::mem::take(&mut fan_out.pending));
        let targets = self.route_ops(change, &left);
        self.fan_out(fan_out, &left, targets).await
    }

    /// Generates one id for changes that span several shards. `None`: they already have an id, or a
    /// single shard owns them all, so the automatic id suffices.
    pub(crate) fn generate_shared_id(&self, change: &Change) -> Option<OpIds> {
        if change.ids != OpIds::Automatic {
            return None;
        }
        let targets = self.route_ops(change, &Vec::from_iter(0..change.ops.len()));
        let are_several = targets.iter().any(|shard| *shard != targets[0]);
        are_several.then(|| OpIds::Generated(SessionId(self.core.env.rng.bytes16()).to_string()))
    }

    /// Sends an atomic change to `shard`, or wherever its first operation belongs by now.
    async fn send_atomic(&self, mut shard: GroupId, change: &Change) -> Result<ChangeResponse> {
        let mut retry = Retry::within(self.core.timeout).with_warning();
        loop {
            let sent = self.send_to_shard(shard, change).await?;
            let cause = sent.cause_of_abort();
            if cause.is_none_or(|(_, error)| error.code != Code::Redirect) {
                return Ok(sent);
            }
            self.refresh_routes(shard).await;
            let paused = retry.pause(
                &*self.core.env.rng,
                no_owner_error(change, 0),
                Backoff::Quick,
            );
            paused.await.map_err(user_error)?;
            shard = self.route_ops(change, &[0])[0];
        }
    }

    /// Sends the operations at `indices` to their `targets`, and then those that were redirected to
    /// their owners, until each has a result.
    async fn fan_out(
        &self,
        mut fan_out: FanOut<'_>,
        indices: &[usize],
        mut targets: Vec<GroupId>,
    ) -> Result<ChangeResponse> {
        let mut indices = indices.to_vec();
        let mut retry = Retry::within(self.core.timeout).with_warning();
        loop {
            let mut by_shard = OpsByShard::new();
            for (shard, index) in targets.into_iter().zip(indices) {
                by_shard.entry(shard).or_default().push(index);
            }
            let called: Vec<GroupId> = by_shard.keys().copied().collect();
            self.send_round(&mut fan_out, by_shard).await;
            indices = Vec::from_iter(std::mem::take(&mut fan_out.pending));
            let Some(first) = indices.first() else {
                return fan_out.finish();
            };
            for shard in called {
                self.refresh_routes(shard).await;
            }
            let cause = no_owner_error(fan_out.change, *first);
            let rng = &*self.core.env.rng;
            if let Err(error) = retry.pause(rng, cause, Backoff::Quick).await {
                for index in indices {
                    fan_out.results[index] = Some(Err(user_error(error.clone())));
                }
                return fan_out.finish();
            }
            targets = self.route_ops(fan_out.change, &indices);
        }
    }

    /// Routes each operation that a shard has already executed under a caller-supplied id to that
    /// shard again, even if its path now belongs to another.
    async fn route_to_previous_shards(&self, targets: &mut [GroupId], id: OpId) -> Result<()> {
        let shards = self.core.pool.routes(|routes| routes.shards());
        if shards.len() < 2 {
            return Ok(());
        }
        // Query the current owners first: they were nearly always the owners before, too.
        let current: BTreeSet<GroupId> = targets.iter().copied().collect();
        let (first, others): (Vec<_>, Vec<_>) = shards
            .into_iter()
            .partition(|shard| current.contains(shard));
        let mut unresolved = vec![true; targets.len()];
        for shards in [first, others] {
            let query = |shard| async move { (shard, self.op_state(shard, id).await) };
            let mut states = stream::iter(shards)
                .map(query)
                .buffer_unordered(CONCURRENT_SHARDS_MAX);
            while let Some((shard, state)) = states.next().await {
                let state = state.map_err(|error| {
                    error.hint("without --op-id, only the shard that owns the path is contacted")
                })?;
                let results = match state {
                    OpState::Applied(results) if !was_redirected(&results) => results,
                    _ => continue,
                };
                if results.len() != targets.len() {
                    return Err(Reason::OpIdReused.into());
                }
                for (index, result) in results.iter().enumerate() {
                    if !is_rejected(result, Reason::WrongShard) {
                        (targets[index], unresolved[index]) = (shard, false);
                    }
                }
            }
            if !unresolved.contains(&true) {
                break;
            }
        }
        Ok(())
    }

    /// Sends one request to each of these shards.
    async fn send_round(&self, fan_out: &mut FanOut<'_>, mut by_shard: OpsByShard) {
        while !by_shard.is_empty() {
            let mut requests = Vec::new();
            for (shard, mut indices) in take_ready(&fan_out.change.ops, &mut by_shard) {
                // Skip operations that another shard has just executed.
                indices.retain(|index| fan_out.results[*index].is_none());
                if indices.is_empty() {
                    continue;
                }
                let change = fan_out.change_for(shard, &indices);
                requests.push(async move {
                    let sent = self.send_to_shard(shard, &change).await;
                    (shard, indices, sent)
                });
            }
            let mut responses = stream::iter(requests).buffer_unordered(CONCURRENT_SHARDS_MAX);
            while let Some((shard, indices, sent)) = responses.next().await {
                match sent {
                    Ok(sent) => fan_out.record_response(shard, &indices, sent),
                    Err(error) => fan_out.record_failure(&indices, &error),
                }
            }
        }
    }

    /// Returns the shard that owns each of the operations at these indices.
    fn route_ops(&self, change: &Change, indices: &[usize]) -> Vec<GroupId> {
        self.core.pool.routes(|routes| {
            let target = |op: &Op| match (op, change.path_of(op)) {
                // The attributes and the policy of a shard's root are in that shard; everything
                // else is in the parent directory's shard.
                (Op::SetAttrs { .. } | Op::SetPolicy { .. }, Some(path)) => routes.shard_of(path),
                (_, Some(path)) => routes.shard_of_entry(path),
                (_, None) => GroupId::FIRST,
            };
            let ops = indices.iter().map(|index| &change.ops[*index]);
            ops.map(target).collect()
        })
    }
}

/// Returns the error for an operation that every shard redirects.
fn no_owner_error(change: &Change, index: usize) -> Error {
    let why = "the nodes disagree on which shard owns the path; it may be moving";
    let error = Error::unavailable(why);
    let error = match change.ids {
        OpIds::Given(_) => error.hint(
            "try again; if it keeps failing, check whether the change was applied, and if not, \
             send it with another --op-id",
        ),
        OpIds::Automatic | OpIds::Generated(_) => error,
    };
    match change.path_of(&change.ops[index]) {
        Some(path) => error.at(path),
        None => error,
    }
}

/// Removes and returns the shards that can be called now, because they depend on none of the
/// others.
fn take_ready(ops: &[Op], by_shard: &mut OpsByShard) -> Vec<(GroupId, Vec<usize>)> {
    let is_free = |(shard, own): &(&GroupId, &Vec<usize>)| {
        let mut others = by_shard.iter().filter(|(other, _)| other != shard);
        !others.any(|(_, other)| depends_on(ops, own, other))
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
fn depends_on(ops: &[Op], these: &[usize], others: &[usize]) -> bool {
    let overlap = |a: &DfsPath, b: &DfsPath| a.is_at_or_below(b) || b.is_at_or_below(a);
    let concerns =
        |op: &Op, other: &Op| op_paths(op).any(|a| op_paths(other).any(|b| overlap(a, b)));
    these.iter().any(|index| {
        let mut earlier = others.iter().filter(|other| *other < index);
        earlier.any(|other| concerns(&ops[*index], &ops[*other]))
    })
}

/// Returns the paths that an operation accesses.
fn op_paths(op: &Op) -> impl Iterator<Item = &DfsPath> {
    let to = match op {
        Op::Rename { to, .. } => Some(to),
        _ => None,
    };
    op.path().into_iter().chain(to)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the groups of shards that are called concurrently for these paths, in order.
    fn order(paths: &[(u64, &str)]) -> Vec<Vec<u64>> {
        let (mut ops, mut by_shard) = (Vec::new(), OpsByShard::new());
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
