//! Pure: runs operations and rolls them back, to learn their results and which child shards they
//! reattach.

use crate::ops::leases::tokens_of;
use crate::ops::run;
use crate::read::{self, LookupResult};
use crate::schema::command::Request;
use crate::schema::cross_shard::{Blocker, Reattachment, Role};
use crate::schema::keys;
use crate::schema::records::IdRange;
use crate::schema::reject::aborts_request;
use crate::state::caller::Caller;
use crate::state::junctions;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::reattachment_log::ReattachmentLog;
use dfs_core::error::{Code, Reason, Result, VersioningReason};
use dfs_core::types::{DfsPath, GroupId, ShardTime, Timestamp};
use dfs_proto::{LockToken, Op, OpResult, PathRole, Rejection, is_rejected};
use dfs_store::KeyspaceRead;
use std::collections::{BTreeMap, BTreeSet};

/// Path components that are looked up to avoid a trial. Beyond that, the trial is cheaper.
const LOOKUP_NAMES_MAX: usize = 1 << 16;

/// What some operations would do.
#[derive(Debug, Default)]
pub struct Trial {
    /// The results, up to a rejection that fails all operations.
    pub results: Vec<OpResult>,
    /// The reattachments of the operations that have succeeded.
    pub reattachments: Vec<Reattachment>,
    /// The last result is such a rejection.
    pub is_aborted: bool,
}

impl Trial {
    /// Returns the trial of `count` operations that exceed the budget together. All are rejected,
    /// so that a coordinator takes none of them for prepared.
    pub(super) fn over_budget(count: usize) -> Trial {
        Trial {
            results: vec![Err(Reason::OverBudget.into()); count],
            reattachments: Vec::new(),
            is_aborted: true,
        }
    }
}

/// The unused ids of a shard: its current range and its next one.
pub(super) type UnusedIds = (IdRange, Option<IdRange>);

/// Runs `count` operations by calling `run_op` with each index, and rolls them back. Also returns
/// the ids that were left.
pub(super) fn run(
    batch: &mut WriteBatch<'_>,
    count: usize,
    atomic: bool,
    not_empty: &BTreeMap<GroupId, Blocker>,
    mut run_op: impl FnMut(&mut WriteBatch<'_>, usize) -> Result<OpResult>,
) -> Result<(Trial, UnusedIds)> {
    let mut trial = Trial::default();
    let mut left = (batch.header().ids, batch.header().next_ids);
    batch.reattachment_log = ReattachmentLog::new(not_empty.clone());
    batch.attempt_all(|batch| {
        while trial.results.len() < count && !trial.is_aborted {
            let result = batch.within_budget(|batch| run_op(batch, trial.results.len()))?;
            trial.is_aborted = result.is_err_and(|why| atomic || aborts_request(why));
            trial.results.push(result);
            if is_rejected(&result, Reason::OverBudget) {
                trial = Trial::over_budget(count);
                return Ok(None);
            }
        }
        trial.reattachments = junctions::reattachments(batch)?;
        left = (batch.header().ids, batch.header().next_ids);
        Ok(None::<()>)
    })?;
    Ok((trial, left))
}

/// Tries a request on its coordinator's state. Returns an empty trial, at little cost, if the
/// request cannot reattach a child shard.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn of_request(
    view: &dyn KeyspaceRead,
    request: &Request,
    now: ShardTime,
    wall: Timestamp,
) -> Result<Trial> {
    if !may_reattach(view, request)? {
        return Ok(Trial::default());
    }
    let mut batch = WriteBatch::new(view)?;
    batch.start_trial_budget();
    batch.advance_time(now);
    let tokens = tokens_of(&request.mutation).unwrap_or_default();
    let caller = caller_of(request, &tokens, wall);
    let count = request.mutation.ops.len();
    let atomic = request.mutation.atomic;
    let not_empty = &request.cross_shard.not_empty;
    let run_op = |batch: &mut WriteBatch<'_>, at| run::run_op(batch, &caller, request, at);
    Ok(run(&mut batch, count, atomic, not_empty, run_op)?.0)
}

/// Returns the operations of a request that its coordinator would reject at shard time `now` for a
/// lock or a missing permission, before any other shard has a say. The rename of an object or of a
/// mount may also fail the condition on its source.
///
/// Such a rename must not be prepared unless the request is atomic: the request would go on after
/// the rejection, and commit the other half.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn forbidden_ops(
    view: &dyn KeyspaceRead,
    request: &Request,
    now: ShardTime,
    wall: Timestamp,
) -> Result<BTreeSet<usize>> {
    let mut batch = WriteBatch::new(view)?;
    batch.start_trial_budget();
    batch.advance_time(now);
    let tokens = tokens_of(&request.mutation).unwrap_or_default();
    let caller = caller_of(request, &tokens, wall);
    let mut forbidden = BTreeSet::new();
    run::begin(&mut batch, request);
    batch.attempt_all(|batch| {
        for (at, op) in request.mutation.ops.iter().enumerate() {
            let result = batch.within_budget(|batch| run::run_part(batch, &caller, op, None))?;
            if is_rejected(&result, Reason::OverBudget) {
                // The request will be rolled back, and be tried again in parts.
                break;
            }
            let is_forbidden = |why: Rejection| match why.reason.code() {
                Code::Locked | Code::Denied => true,
                Code::Busy | Code::Redirect => false,
                _ if why.reason == VersioningReason::MustCopy.into() => true,
                _ => op.is_for_objects() || why.reason == Reason::StalePath,
            };
            if result.is_err_and(is_forbidden) {
                forbidden.insert(at);
            }
        }
        Ok(None::<()>)
    })?;
    Ok(forbidden)
}

fn caller_of<'a>(request: &'a Request, tokens: &'a [LockToken], wall: Timestamp) -> Caller<'a> {
    let caller = Caller::new(&request.user, wall).checked();
    Caller { tokens, ..caller }
}

/// The present state suffices for this: shards get below a path only through an operation that
/// reattaches them, and the first such operation finds them where they are now.
fn may_reattach(view: &dyn KeyspaceRead, request: &Request) -> Result<bool> {
    let mut roles = request.cross_shard.roles.values();
    if roles.any(|role| matches!(role, Role::Move(half) if half.incoming.is_some())) {
        return Ok(true);
    }
    let table = keys::table(keys::CHILD_SHARDS);
    let mut has_children = false;
    view.scan(&table, keys::after(&table).as_deref(), &mut |_, _| {
        has_children = true;
        Ok(false)
    })?;
    let has_junctions = |path: &DfsPath| match read::lookup(view, path) {
        Ok(LookupResult::Junction { .. }) => true,
        Ok(LookupResult::Dir { record, .. }) => record.stats.junctions > 0,
        Ok(LookupResult::File { .. }) | Err(_) => false,
    };
    let may_reattach = |op: &Op| {
        let facts = op.facts();
        facts.role == PathRole::Restored || facts.reattached_paths().any(has_junctions)
    };
    let ops = &request.mutation.ops;
    let paths = ops.iter().flat_map(|op| op.facts().reattached_paths());
    let depths = paths.map(DfsPath::depth);
    Ok(has_children && (depths.sum::<usize>() > LOOKUP_NAMES_MAX || ops.iter().any(may_reattach)))
}
